//! Streaming job tests, with a shell pipeline as the oracle.

use std::process::Command;

use super::*;
use crate::input::list;
use crate::task::commit;

fn commands(mapper: &str, combiner: Option<&str>, reducer: &str) -> Streaming {
    let combiner = combiner.map(str::to_owned);
    Streaming::new(Commands { combiner, ..Commands::new(mapper, reducer) })
}

fn attempt(dir: &Path, reduces: u32, memory_bytes: u64) -> Attempt {
    Attempt {
        job: 1,
        attempt: 1,
        reduces,
        memory_bytes,
        work_dir: dir.to_owned(),
        skip: Vec::new(),
    }
}

fn run(
    program: &Streaming,
    input: &Path,
    split_bytes: u64,
    reduces: u32,
) -> Result<(Vec<u8>, Counters), TaskError> {
    let dir = tempfile::tempdir().unwrap();
    let attempt = attempt(dir.path(), reduces, 1 << 18);
    let tasks = plan(&list(&[input.to_str().unwrap()]).unwrap(), split_bytes);
    let mut counters = Counters::default();
    let mut paths = Vec::new();
    for task in &tasks {
        let output = program.map(task, &attempt, &NoMonitor)?;
        counters.add_all(&output.counters);
        paths.push(output.file);
    }
    let fetch = LocalFetch::new(paths);
    let mut combined = Vec::new();
    for number in 0..reduces {
        let task = ReduceTask { number, maps: tasks.len() as u32 };
        let output = program.reduce(task, &fetch, &attempt, &NoMonitor)?;
        counters.add_all(&output.counters);
        let path = commit(&output.file, dir.path(), number).unwrap();
        combined.extend(fs::read(path).unwrap());
    }
    Ok((combined, counters))
}

fn sorted(bytes: &[u8]) -> Vec<Vec<u8>> {
    let mut lines: Vec<Vec<u8>> =
        bytes.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
    lines.sort();
    lines
}

fn input() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("in.txt");
    let lines: String =
        (0..20_000).map(|n| format!("w{} and x{} and\n", n % 97, n % 1013)).collect();
    fs::write(&path, lines + "no newline at the end").unwrap();
    (dir, path)
}

const MAPPER: &str = r#"tr ' ' '\n' | awk '{ print $0 "\t1" }'"#;
const REDUCER: &str = r#"awk -F'\t' '
    $1 != last { if (NR > 1) print last "\t" sum; last = $1; sum = 0 }
    { sum += $2 }
    END { if (NR > 0) print last "\t" sum }'"#;

#[test]
fn matches_shell_pipeline() {
    let (_dir, path) = input();
    let pipe = format!("cat {} | {MAPPER} | LC_ALL=C sort | {REDUCER}", path.display());
    let expected = Command::new("/bin/sh").args(["-c", &pipe]).output().unwrap().stdout;
    assert!(expected.len() > 1000);
    for combiner in [None, Some(REDUCER)] {
        let program = commands(MAPPER, combiner, REDUCER);
        let (actual, _) = run(&program, &path, 100_000, 3).unwrap();
        assert!(sorted(&actual) == sorted(&expected), "combiner {combiner:?}");
        let dir = tempfile::tempdir().unwrap();
        let output = dir.path().join("out");
        program.sequential(&list(&[path.to_str().unwrap()]).unwrap(), &output).unwrap();
        assert!(sorted(&fs::read(output).unwrap()) == sorted(&expected));
    }
}

#[test]
fn lines_pass_through_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("in");
    let bytes = b"no tab\nkey\tvalue\ttwo\n\tno key\n\nkey\t\n\xff\xfe\tbytes\n";
    fs::write(&path, bytes).unwrap();
    let (actual, _) = run(&commands("cat", None, "cat"), &path, 1 << 20, 1).unwrap();
    assert_eq!(sorted(&actual), sorted(bytes));
    assert!(actual.ends_with(b"key\tvalue\ttwo\nkey\t\nno tab\n\xff\xfe\tbytes\n"));
}

#[test]
fn failed_command_reports_stderr() {
    let (_dir, path) = input();
    for program in [
        commands("cat >/dev/null; echo broken >&2; exit 3", None, "cat"),
        commands("cat", None, "head -n 1; echo broken >&2; exit 3"),
        commands("cat", Some("echo broken >&2; exit 3"), "cat"),
    ] {
        let error = run(&program, &path, 1 << 30, 1).unwrap_err();
        let TaskError::User { message, .. } = &error else { panic!("{error}") };
        assert!(message.contains("exit status: 3: broken"), "{message}");
    }
    let error = run(&commands("no-such-command-here", None, "cat"), &path, 1 << 30, 1);
    assert!(error.unwrap_err().to_string().contains("127"));
}

#[test]
fn command_may_close_stdin_early() {
    let (_dir, path) = input();
    let (actual, _) = run(&commands("head -n 1", None, "cat"), &path, 1 << 30, 1).unwrap();
    assert_eq!(actual, b"w0 and x0 and\n");
}

#[test]
fn stderr_counters_sum_over_tasks() {
    let (_dir, path) = input();
    let mapper =
        "awk '{ print } END { print \"reporter:counter:lines,read,\" NR > \"/dev/stderr\" }'";
    let (_, counters) = run(&commands(mapper, None, "cat"), &path, 50_000, 2).unwrap();
    assert_eq!(counters.get("lines", "read"), 20_001);
}

#[test]
fn commands_get_task_variables() {
    let (_dir, path) = input();
    let mapper = "cat >/dev/null; echo $mapreduce_map_input_file $mapreduce_task_partition \
                  $mapreduce_task_ismap $mapreduce_map_input_start";
    let (actual, _) = run(&commands(mapper, None, "cat"), &path, 200_000, 1).unwrap();
    let name = path.display();
    assert_eq!(
        String::from_utf8(actual).unwrap(),
        format!("{name} 0 true 0\n{name} 1 true 200000\n")
    );
}

struct CancelAfterDelay(std::time::Instant);

impl Monitor for CancelAfterDelay {
    fn advanced(&self, _amount: u64) {}

    fn is_cancelled(&self) -> bool {
        self.0.elapsed() > std::time::Duration::from_millis(200)
    }
}

#[test]
fn cancellation_kills_hung_command() {
    let (_dir, path) = input();
    let dir = tempfile::tempdir().unwrap();
    let tasks = plan(&list(&[path.to_str().unwrap()]).unwrap(), 1 << 30);
    let start = std::time::Instant::now();
    let program = commands("sleep 1000; true", None, "cat");
    let attempt = attempt(dir.path(), 1, 1 << 20);
    let error = program.map(&tasks[0], &attempt, &CancelAfterDelay(start)).unwrap_err();
    assert!(matches!(error, TaskError::Cancelled), "{error}");
    assert!(start.elapsed().as_secs() < 60);
}

#[test]
fn check_command_detects_missing_program() {
    assert!(check_command("cat -n").is_ok());
    assert!(check_command("A=1 cat").is_ok());
    assert!(check_command("no-such-command-here -x").unwrap_err().contains("no-such-command-here"));
    assert!(check_command(" ").is_err());
}

#[test]
fn probes_find_and_skip_bad_record() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("in");
    fs::write(&path, "a\nb\ndie\nc").unwrap();
    let mapper = "while read line; do [ \"$line\" != die ] || exit 9; echo $line; done";
    let program = commands(mapper, None, "cat");
    let tasks = plan(&list(&[path.to_str().unwrap()]).unwrap(), 1000);
    let work = tempfile::tempdir().unwrap();
    let mut attempt = attempt(work.path(), 1, 1 << 20);
    let error = program.map(&tasks[0], &attempt, &NoMonitor).unwrap_err();
    let TaskError::User { suspects: Some(suspects), .. } = &error else { panic!("{error}") };
    assert!(suspects.contains(&2), "{suspects:?}");
    let probe = |records| program.probe(&tasks[0], records, &attempt, &NoMonitor).is_ok();
    assert!(probe(0..2) && probe(3..4) && !probe(2..3));
    attempt.skip = vec![2];
    let output = program.map(&tasks[0], &attempt, &NoMonitor).unwrap();
    assert_eq!(output.figures.records, 3);
    assert_eq!(fs::read(output.skipped.unwrap()).unwrap(), b"die\n");
}

#[test]
fn map_only_job_writes_mapper_output() {
    let (_dir, path) = input();
    let program = commands("cut -d ' ' -f 3; echo reporter:counter:g,runs,1 >&2", None, "");
    let work = tempfile::tempdir().unwrap();
    let mut attempt = attempt(work.path(), 0, 1 << 20);
    let tasks = plan(&list(&[path.to_str().unwrap()]).unwrap(), 100_000);
    let (mut combined, mut lines, mut counters) = (Vec::new(), 0, Counters::default());
    for task in &tasks {
        let output = program.map(task, &attempt, &NoMonitor).unwrap();
        lines += output.figures.output_records;
        counters.add_all(&output.counters);
        combined.extend(fs::read(output.file).unwrap());
    }
    let command = format!("cut -d ' ' -f 3 {}", path.display());
    let expected = Command::new("/bin/sh").args(["-c", &command]).output().unwrap().stdout;
    assert!(tasks.len() > 2 && combined == expected, "{} bytes", combined.len());
    assert_eq!((lines, counters.get("g", "runs")), (20_001, tasks.len() as i64));
    let sequential_output = work.path().join("alone");
    program.sequential_maps(&list(&[path.to_str().unwrap()]).unwrap(), &sequential_output).unwrap();
    assert!(fs::read(sequential_output).unwrap() == expected);
    attempt.attempt = 2;
    let failing = commands("cat; exit 1", None, "");
    assert!(failing.map(&tasks[0], &attempt, &NoMonitor).is_err());
    let leftovers = fs::read_dir(work.path()).unwrap().count();
    assert_eq!(leftovers, tasks.len() + 1, "a failed attempt leaves nothing");
}

#[test]
fn honours_separator_options() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("in");
    fs::write(&path, "b.2.x.y\na.1.z\nb.2.w\nb.1.v\nalone\n").unwrap();
    let mut program = commands("cat", None, "cat; echo $COLOUR");
    program.commands.fields =
        Fields { map_output: b".".to_vec(), key_fields: 2, reduce_input: b" => ".to_vec() };
    program.commands.environment = vec![("COLOUR".into(), "blue".into())];
    let expected = "a.1 => z\nalone\nb.1 => v\nb.2 => x.y\nb.2 => w\nblue\n";
    let (actual, _) = run(&program, &path, 1 << 20, 1).unwrap();
    assert_eq!(String::from_utf8(actual).unwrap(), expected);
    let sequential_output = dir.path().join("alone");
    program.sequential(&list(&[path.to_str().unwrap()]).unwrap(), &sequential_output).unwrap();
    assert_eq!(fs::read_to_string(sequential_output).unwrap(), expected);
}

#[derive(Default)]
struct StatusRecorder(std::sync::Mutex<Vec<String>>);

impl Monitor for StatusRecorder {
    fn advanced(&self, _amount: u64) {}

    fn set_status(&self, status: &str) {
        self.0.lock().unwrap().push(status.to_owned());
    }

    fn is_cancelled(&self) -> bool {
        false
    }
}

#[test]
fn status_reaches_monitor() {
    let (_dir, path) = input();
    let tasks = plan(&list(&[path.to_str().unwrap()]).unwrap(), 1 << 30);
    let work = tempfile::tempdir().unwrap();
    let program = commands("cat >/dev/null; echo 'reporter:status:half done' >&2", None, "cat");
    let listener = StatusRecorder::default();
    program.map(&tasks[0], &attempt(work.path(), 1, 1 << 20), &listener).unwrap();
    assert_eq!(listener.0.into_inner().unwrap(), ["half done"]);
}

/// With more files than tasks, a task has several files and runs the mapper once for each.
#[test]
fn mapper_runs_once_per_file() {
    let dir = tempfile::tempdir().unwrap();
    for number in 0..600 {
        fs::write(dir.path().join(format!("f{number:03}")), format!("{number:03}\n")).unwrap();
    }
    let tasks = plan(&list(&[dir.path().to_str().unwrap()]).unwrap(), 1 << 20);
    let task = &tasks[1];
    assert!(task.parts.len() > 1);
    let mapper = "[ ! -e mine ] && : >mine && while read -r line; do \
                  echo \"$line ${mapreduce_map_input_file##*/f}\"; done";
    let mut program = commands(mapper, None, "");
    let script = dir.path().join("_files");
    fs::write(&script, "").unwrap();
    program.commands.files = ShippedFile::read(&[script]).unwrap();
    let work = tempfile::tempdir().unwrap();
    let mut attempt = attempt(work.path(), 0, 1 << 20);
    let output = program.map(task, &attempt, &NoMonitor).unwrap();
    let text = fs::read_to_string(output.file).unwrap();
    assert_eq!(text.lines().count(), task.parts.len());
    assert!(text.lines().all(|line| line[..3] == line[4..]), "{text}");
    assert_eq!(output.figures.input_records, task.parts.len() as u64);
    // Record numbers span all files, even if the mapper does not read the first file to its end.
    attempt.skip = vec![1];
    let output = program.map(task, &attempt, &NoMonitor).unwrap();
    let skipped = fs::read_to_string(output.skipped.unwrap()).unwrap();
    assert_eq!(skipped, text.lines().nth(1).unwrap()[..3].to_owned() + "\n");
    let runs = work.path().join("runs");
    let probed = commands(&format!("echo run >>{}; cat", runs.display()), None, "");
    probed.probe(task, 1..2, &attempt, &NoMonitor).unwrap();
    assert_eq!(fs::read_to_string(runs).unwrap(), "run\n", "only the file with the record");
}

#[test]
fn reducer_works_as_combiner_with_custom_separator() {
    let (_dir, path) = input();
    let mapper = "tr ' ' '\\n' | awk '{ print $0 \",1\" }'";
    let fields = Fields { map_output: b",".to_vec(), ..Fields::default() };
    let actual = [None, Some(REDUCER)].map(|combiner| {
        let mut program = commands(mapper, combiner, REDUCER);
        program.commands.fields = fields.clone();
        sorted(&run(&program, &path, 100_000, 3).unwrap().0)
    });
    assert!(actual[0].len() > 1000 && actual[0] == actual[1]);
}
