//! The commands that `kontiki sim` prints after a violation reproduce it when they are pasted.

use std::time::Duration;

use kontiki_testkit::program::Program;

/// Runs a command line that must find a violation, and returns its output. Unlike a release binary,
/// the one that Cargo builds for the tests can inject bugs.
fn violation_of(command: &str) -> String {
    let output = Program::new(env!("CARGO_BIN_EXE_kontiki"))
        .args(command.split(' ').skip(1))
        .run_with_timeout(Duration::from_secs(600))
        .unwrap();
    let stdout = output.stdout;
    assert_eq!(output.code, Some(1), "{command}\n{stdout}{}", output.stderr);
    stdout
}

fn line_after<'a>(label: &str, output: &'a str) -> &'a str {
    let line = output.lines().find_map(|line| line.strip_prefix(label));
    line.unwrap_or_else(|| panic!("no {label:?} in:\n{output}"))
}

#[test]
fn replays_a_bug_that_the_swarm_does_not_run() {
    let found = violation_of("kontiki sim --inject digest-ignored");
    let replayed = violation_of(line_after("replay: ", &found));
    assert_eq!(line_after("violation: ", &replayed), line_after("violation: ", &found));
}

#[test]
fn replays_the_exercise_of_the_tour() {
    let found = violation_of("kontiki sim --inject ack-before-sync");
    let replayed = violation_of(line_after("replay: ", &found));
    assert_eq!(line_after("violation: ", &replayed), line_after("violation: ", &found));

    let command = line_after("shrunk: ", &found);
    let shrunk = violation_of(command);
    let (_, violation) = line_after("shrunk in ", &found).split_once(" runs to: ").unwrap();
    assert_eq!(line_after("violation: ", &shrunk), violation);
    assert_eq!(line_after("replay: ", &shrunk), command);
}
