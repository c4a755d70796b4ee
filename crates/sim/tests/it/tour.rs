//! The guided tour's traces. Each command's scenario must print the lines that the page shows.

use kontiki_sim::labs::{FIGURES, LABS, for_course_test};
use kontiki_sim::mapreduce_cluster;
use kontiki_sim::observe::Observation;

const PAGE: &str = include_str!("../../../../docs/internals/tour.md");

#[test]
fn traces_match_the_page() {
    let blocks: Vec<_> = PAGE.split("```console\n$ ").skip(1).collect();
    assert_eq!(blocks.len(), 5);
    for block in blocks {
        let (command, shown) = block.split_once("```").unwrap().0.split_once('\n').unwrap();
        let printed = run(command);
        assert_eq!(events(&printed), events(shown), "{command} prints:\n{printed}");
    }
}

/// Returns the lines without their timestamps, which shift with unrelated changes.
fn events(trace: &str) -> Vec<&str> {
    trace.lines().map(|line| line.trim().split_once(' ').unwrap().1).collect()
}

/// Runs `kontiki sim --scenario NAME --seed N --trace | grep -E 'A|B' [| sed -n 1,Np]`.
fn run(command: &str) -> String {
    let between = |start: &str, end: char| command.split_once(start)?.1.split(end).next();
    let name = between("--scenario ", ' ').unwrap();
    let seed = between("--seed ", ' ').unwrap().parse().unwrap();
    let pattern = between("grep -E '", '\'').unwrap();
    let count = between("sed -n 1,", 'p').map_or(usize::MAX, |count| count.parse().unwrap());

    let mut scenarios = FIGURES.iter().chain(LABS).chain(mapreduce_cluster::SCENARIOS);
    let lab = scenarios.find(|lab| lab.name == name).unwrap_or_else(|| for_course_test(name)[0]);
    let mut observation = Observation::default().with_trace(true);
    observation.run(|| (lab.run)(seed)).unwrap();
    let matches = |line: &&String| pattern.split('|').any(|text| line.contains(text));
    observation.trace().iter().filter(matches).take(count).cloned().collect::<Vec<_>>().join("\n")
}
