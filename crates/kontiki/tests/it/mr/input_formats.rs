//! Tables in real-world encodings and archives either give the same result as the clean file, or a
//! clear error.

use std::fs;
use std::io::Write;
use std::process::{Command, Output, Stdio};

use super::{kontiki, union};

const CLEAN: &str = "ann,Köln\nbob,Bergen\ncai,Köln\n";

/// Counts a table's cities with a streaming job.
fn cities(name: &str, bytes: &[u8], more: &[&str]) -> (Output, String) {
    let folder = tempfile::tempdir().expect("a folder");
    let input = folder.path().join(name);
    fs::write(&input, bytes).expect("written");
    let mut run = Command::new(kontiki());
    run.args(["mr", "run", "--quiet", "--mapper", "cut -d, -f2", "--reducer", "uniq -c"])
        .args(more);
    run.arg("--input").arg(&input).arg("--output").arg(folder.path().join("out"));
    let done = run.output().expect("kontiki runs");
    let result = if done.status.success() { union(&folder.path().join("out")) } else { Vec::new() };
    (done, String::from_utf8_lossy(&result).split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Pipes the table through a local program.
fn through(program: &str, arguments: &[&str]) -> Vec<u8> {
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("a program that is everywhere");
    child.stdin.take().expect("its input").write_all(CLEAN.as_bytes()).expect("written");
    child.wait_with_output().expect("it ends").stdout
}

#[test]
fn a_table_gives_the_same_result_however_it_was_saved() {
    let windows = CLEAN.replace('\n', "\r\n");
    let utf16 = |text: &str| -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
    };
    let gzip = through("gzip", &["-c"]);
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
        let (done, result) = cities(name, &bytes, &[]);
        let said = String::from_utf8_lossy(&done.stderr);
        assert_eq!(result, "1 Bergen 2 Köln", "{name}: {said}");
    }
    let (_, raw) = cities("windows.csv", windows.trim_end().as_bytes(), &["--raw-lines"]);
    assert_eq!(raw.matches("Köln").count(), 2, "with and without a carriage return: {raw}");
}

/// Returns the table as compressed by a Python program, in which `text` holds the table.
fn packed(program: &str) -> Vec<u8> {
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
    through("python3", &["-c", &program])
}

#[test]
fn a_packed_table_gives_the_same_result() {
    for (name, program, times) in [
        ("a.csv.xz", "out.write(lzma.compress(text) + lzma.compress(text))", 2),
        ("a.bz2", "out.write(bz2.compress(text) + bz2.compress(text))", 2),
        ("a.tar", "tar('w', ['./x/a.csv', 'x/._a.csv', 'b' * 150])", 2),
        ("a.tgz", "tar('w:gz', ['a.csv'])", 1),
        ("a.zip", "zipped(['a.csv', '__MACOSX/a.csv', 'b/', 'b/c.csv'], zipfile.ZIP_DEFLATED)", 2),
        ("a", "zipped(['a.csv'], zipfile.ZIP_STORED)", 1),
    ] {
        let (done, result) = cities(name, &packed(program), &[]);
        let said = String::from_utf8_lossy(&done.stderr);
        assert_eq!(result, format!("{} Bergen {} Köln", times, 2 * times), "{name}: {said}");
    }
}

#[test]
fn what_cannot_be_read_is_named() {
    let cut = |bytes: Vec<u8>| bytes[..bytes.len() - 30].to_vec();
    for (name, bytes, expect) in [
        ("a.xlsx", packed("zipped(['[Content_Types].xml', 'xl/a'], 0)"), "save its sheet as CSV"),
        ("a.7z", b"7z\xbc\xaf\x27\x1c\0".to_vec(), "7z x"),
        ("a.bz2", cut(packed("out.write(bz2.compress(text))")), "cannot read"),
        ("a.xz", cut(packed("out.write(lzma.compress(text))")), "cannot read"),
        ("a.zip", cut(packed("zipped(['a.csv'], 8)")), "damaged or cut"),
    ] {
        let (done, _) = cities(name, &bytes, &[]);
        let said = String::from_utf8_lossy(&done.stderr);
        assert!(!done.status.success() && said.contains(expect), "{name}: {said}");
    }
}

#[test]
fn latin1_is_read_when_it_is_named() {
    let latin1: Vec<u8> = CLEAN.chars().map(|character| character as u8).collect();
    let (done, result) = cities("a.csv", &latin1, &["--encoding", "latin1"]);
    assert_eq!(result, "1 Bergen 2 Köln", "{}", String::from_utf8_lossy(&done.stderr));
}

#[test]
fn a_mapper_gets_the_columns_that_it_asks_for() {
    let table = "Name;City;Note\nann;Köln;\"a\tb\nc\"\nbob;\"Bergen\";\n";
    let folder = tempfile::tempdir().expect("a folder");
    fs::write(folder.path().join("a.csv"), table).expect("written");
    let run = |more: &[&str]| {
        let output = tempfile::tempdir().expect("a folder");
        let done = Command::new(kontiki())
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
            .arg(folder.path().join("a.csv"))
            .arg("--output")
            .arg(output.path())
            .output()
            .expect("kontiki runs");
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        String::from_utf8(union(output.path())).expect("text")
    };
    assert_eq!(run(&["--columns", "city,note"]), "Bergen\t\nKöln\ta\\tb\\nc\n");
    assert_eq!(
        run(&["--json-rows"]),
        "{\"Name\":\"ann\",\"City\":\"Köln\",\"Note\":\"a\\tb\\nc\"}\n\
         {\"Name\":\"bob\",\"City\":\"Bergen\",\"Note\":\"\"}\n"
    );
}

#[test]
fn a_grep_without_a_hit_is_no_failure() {
    let (done, result) = cities("a.csv", CLEAN.as_bytes(), &["--combiner", "grep nothing"]);
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    assert_eq!(result, "");
}

#[test]
fn commands_read_whole_rows_also_of_cells_with_line_breaks() {
    let rows: String = (0..500).map(|row| format!("{row},\"one\n{row},two\n\",7\n")).collect();
    let folder = tempfile::tempdir().expect("a folder");
    fs::write(folder.path().join("a.csv"), rows).expect("written");
    let done = Command::new(kontiki())
        .current_dir(folder.path())
        .args(["mr", "run", "--quiet", "--split-size", "1KiB", "--reduces", "0"])
        .args(["--mapper", "awk '{n += gsub(/\"/, \"\")} END {print n % 2}'"])
        .args(["--input", "a.csv", "--output", "out"])
        .output()
        .expect("kontiki runs");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    let odd = String::from_utf8(union(&folder.path().join("out"))).expect("text");
    assert!(odd.lines().count() > 5 && odd.lines().all(|odd| odd == "0"), "{odd}");
}
