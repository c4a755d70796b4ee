//! Tables in real-world encodings and archives either give the same result as the clean file, or a
//! clear error.

use std::fs;
use std::io::Write;
use std::process::{Command, Output, Stdio};

use super::support::directory::Directory;
use super::{kontiki, merged_output};

const CLEAN: &str = "ann,Köln\nbob,Bergen\ncai,Köln\n";

/// Counts a table's cities with a streaming job.
fn count_cities(name: &str, bytes: &[u8], more: &[&str]) -> (Output, String) {
    let dir = tempfile::tempdir().expect("a directory");
    let input = dir.path().join(name);
    fs::write(&input, bytes).expect("written");
    let mut run = Command::new(kontiki());
    run.args(["mr", "run", "--quiet", "--mapper", "cut -d, -f2", "--reducer", "uniq -c"])
        .args(more);
    run.arg("--input").arg(&input).arg("--output").arg(dir.path().join("out"));
    let finished = run.output().expect("run kontiki");
    let result =
        if finished.status.success() { merged_output(&dir.path().join("out")) } else { Vec::new() };
    (finished, String::from_utf8_lossy(&result).split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Pipes the table through a local program.
fn pipe_through(program: &str, arguments: &[&str]) -> Vec<u8> {
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("a standard program");
    child.stdin.take().expect("its input").write_all(CLEAN.as_bytes()).expect("written");
    child.wait_with_output().expect("wait for the process").stdout
}

#[test]
fn encodings_and_line_endings_give_same_result() {
    let windows = CLEAN.replace('\n', "\r\n");
    let utf16 = |text: &str| -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
    };
    let gzip = pipe_through("gzip", &["-c"]);
    for (name, bytes) in [
        ("clean.csv", CLEAN.as_bytes().to_vec()),
        ("without-last-newline", CLEAN.trim_end().into()),
        ("windows.csv", windows.clone().into()),
        ("marked.csv", format!("\u{feff}{windows}").into()),
        ("unicode.txt", utf16(&windows)),
        ("table.csv.gz", gzip.clone()),
        ("TABLE.GZ", gzip.clone()),
        ("part-00000", gzip.clone()),
        ("from-tape", [gzip, vec![0; 1024]].concat()),
        ("unpacked-already.gz", CLEAN.into()),
        ("old-mac.csv", CLEAN.replace('\n', "\r").into()),
    ] {
        let (finished, result) = count_cities(name, &bytes, &[]);
        let output = String::from_utf8_lossy(&finished.stderr);
        assert_eq!(result, "1 Bergen 2 Köln", "{name}: {output}");
    }
    let (_, raw) = count_cities("windows.csv", windows.trim_end().as_bytes(), &["--raw-lines"]);
    assert_eq!(raw.matches("Köln").count(), 2, "with and without a carriage return: {raw}");
}

/// Returns the table as compressed by a Python program, in which `text` holds the table.
fn compress(program: &str) -> Vec<u8> {
    let before = "import bz2, io, lzma, sys, tarfile, zipfile
text = sys.stdin.buffer.read()
out = io.BytesIO()
def tar(mode, names):
    with tarfile.open(fileobj=out, mode=mode) as archive:
        for name in names:
            entry = tarfile.TarInfo(name)
            entry.size = len(text)
            archive.addfile(entry, io.BytesIO(text))
def zipped(names, how):
    with zipfile.ZipFile(out, 'w', how) as archive:
        for name in names: archive.writestr(name, text)
";
    let program = format!("{before}{program}\nsys.stdout.buffer.write(out.getvalue())");
    pipe_through("python3", &["-c", &program])
}

#[test]
fn archives_give_same_result() {
    for (name, program, times) in [
        ("a.csv.xz", "out.write(lzma.compress(text) + lzma.compress(text))", 2),
        ("a.bz2", "out.write(bz2.compress(text) + bz2.compress(text))", 2),
        ("a.tar", "tar('w', ['./x/a.csv', 'x/._a.csv', 'b' * 150])", 2),
        ("a.tgz", "tar('w:gz', ['a.csv'])", 1),
        ("a.zip", "zipped(['a.csv', '__MACOSX/a.csv', 'b/', 'b/c.csv'], zipfile.ZIP_DEFLATED)", 2),
        ("a", "zipped(['a.csv'], zipfile.ZIP_STORED)", 1),
    ] {
        let (finished, result) = count_cities(name, &compress(program), &[]);
        let output = String::from_utf8_lossy(&finished.stderr);
        assert_eq!(result, format!("{} Bergen {} Köln", times, 2 * times), "{name}: {output}");
    }
}

#[test]
fn reports_unreadable_input() {
    let truncate = |bytes: Vec<u8>| bytes[..bytes.len() - 30].to_vec();
    for (name, bytes, expected) in [
        ("a.xlsx", compress("zipped(['[Content_Types].xml', 'xl/a'], 0)"), "save its sheet as CSV"),
        ("a.7z", b"7z\xbc\xaf\x27\x1c\0".to_vec(), "7z x"),
        ("a.bz2", truncate(compress("out.write(bz2.compress(text))")), "cannot read"),
        ("a.xz", truncate(compress("out.write(lzma.compress(text))")), "cannot read"),
        ("a.zip", truncate(compress("zipped(['a.csv'], 8)")), "damaged or cut"),
    ] {
        let (finished, _) = count_cities(name, &bytes, &[]);
        let output = String::from_utf8_lossy(&finished.stderr);
        assert!(!finished.status.success() && output.contains(expected), "{name}: {output}");
    }
}

#[test]
fn reads_latin1_on_request() {
    let latin1: Vec<u8> = CLEAN.chars().map(|character| character as u8).collect();
    let (finished, result) = count_cities("a.csv", &latin1, &["--encoding", "latin1"]);
    assert_eq!(result, "1 Bergen 2 Köln", "{}", String::from_utf8_lossy(&finished.stderr));
}

#[test]
fn text_jobs_need_the_encoding() {
    let utf16: Vec<u8> = "word\nplain\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let late = [&b"word\n"[..], &b"a\n".repeat(150_000), b"M\xfcller\n"].concat();
    for (bytes, encoding, word) in [
        (&b"word\nameryka\xf1ski\n"[..], "windows-1250", "amerykański"),
        (b"word\n\x93\x8c\x8b\x9e\n", "shift_jis", "東京"),
        (&utf16, "utf-16le", "plain"),
        (&late, "latin1", "Müller"),
    ] {
        let dir = Directory::with_files(&[]);
        fs::write(dir.path("text"), bytes).expect("written");
        dir.succeed("gzip -k text");
        for job in [
            "wc --input text",
            "wc --sequential --input text",
            "top --input text.gz",
            "indexer --input text",
            "count --by word --input text",
            "--columns word --mapper cat --reduces 0 --input text.gz",
        ] {
            let run = format!("mr run {job} --output-file -");
            dir.fail(&run, &["text", "--encoding"]);
            assert!(dir.succeed(&format!("{run} --encoding {encoding}")).0.contains(word), "{job}");
        }
    }
}

#[test]
fn line_jobs_get_the_bytes() {
    let dir = Directory::with_files(&[]);
    fs::write(dir.path("text"), b"a\0\xf1\n").expect("written");
    for job in ["sort", "grep --pattern a", "--mapper cat --reduces 0"] {
        dir.succeed(&format!("mr run {job} --input text --output-file - | cmp - text"));
    }
}

#[test]
fn byte_order_mark_overrides_the_encoding_on_workers() {
    let dir = Directory::with_files(&[("in/marked", "\u{feff}Łódź\n")]);
    fs::write(dir.path("in/legacy"), b"\xa3\xf3d\x9f\n").expect("written");
    let run = "mr run wc --processes --input in --output-file - --encoding";
    assert_eq!(dir.succeed(&format!("{run} cp1250")).0, "Łódź 2\n");
    dir.fail(&format!("{run} polish"), &["--encoding", "windows-1250"]);
}

#[test]
fn mapper_receives_selected_columns() {
    let table = "Name;City;Note\nann;Köln;\"a\tb\nc\"\nbob;\"Bergen\";\n";
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("a.csv"), table).expect("written");
    let run = |more: &[&str]| {
        let output = tempfile::tempdir().expect("a directory");
        let finished = Command::new(kontiki())
            .args([
                "mr",
                "run",
                "--quiet",
                "--reduces",
                "0",
                "--mapper",
                "cat",
                "--split-size",
                "30",
            ])
            .args(more)
            .arg("--input")
            .arg(dir.path().join("a.csv"))
            .arg("--output")
            .arg(output.path())
            .output()
            .expect("run kontiki");
        assert!(finished.status.success(), "{}", String::from_utf8_lossy(&finished.stderr));
        String::from_utf8(merged_output(output.path())).expect("text")
    };
    assert_eq!(run(&["--columns", "city,note"]), "Bergen\t\nKöln\ta\\tb\\nc\n");
    assert_eq!(
        run(&["--json-rows"]),
        "{\"Name\":\"ann\",\"City\":\"Köln\",\"Note\":\"a\\tb\\nc\"}\n\
         {\"Name\":\"bob\",\"City\":\"Bergen\",\"Note\":\"\"}\n"
    );
}

#[test]
fn grep_without_match_succeeds() {
    let (finished, result) =
        count_cities("a.csv", CLEAN.as_bytes(), &["--combiner", "grep nothing"]);
    assert!(finished.status.success(), "{}", String::from_utf8_lossy(&finished.stderr));
    assert_eq!(result, "");
}

#[test]
fn splits_keep_multiline_rows_intact() {
    let rows: String = (0..500).map(|row| format!("{row},\"one\n{row},two\n\",7\n")).collect();
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("a.csv"), rows).expect("written");
    let finished = Command::new(kontiki())
        .current_dir(dir.path())
        .args(["mr", "run", "--quiet", "--split-size", "1KiB", "--reduces", "0"])
        .args(["--mapper", "awk '{n += gsub(/\"/, \"\")} END {print n % 2}'"])
        .args(["--input", "a.csv", "--output", "out"])
        .output()
        .expect("run kontiki");
    assert!(finished.status.success(), "{}", String::from_utf8_lossy(&finished.stderr));
    let odd = String::from_utf8(merged_output(&dir.path().join("out"))).expect("text");
    assert!(odd.lines().count() > 5 && odd.lines().all(|odd| odd == "0"), "{odd}");
}
