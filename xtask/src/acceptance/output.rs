//! The parser for the output of `cargo test`.

use serde_json::{Map, Value};

/// An item's measurements, by name.
pub(super) type Measurements = Map<String, Value>;

/// Counts the passed tests.
pub(super) fn count_passed(stdout: &str) -> usize {
    let results = stdout.lines().filter_map(|line| line.strip_prefix("test result: ok. "));
    let counts = results.filter_map(|rest| rest.split(' ').next()?.parse::<usize>().ok());
    counts.sum()
}

/// Returns the first report of a skipped test.
pub(super) fn skip_reason(stderr: &str) -> Option<String> {
    stderr.lines().find_map(|line| Some(line.strip_prefix("SKIPPED ")?.to_owned()))
}

/// Parses `figure NAME VALUE` lines, where a value is JSON or text. A test's first such line follows
/// the test's name. Repeated names become arrays.
pub(super) fn measurements(stdout: &str) -> Measurements {
    let mut all = Measurements::new();
    for (name, value) in stdout.lines().filter_map(figure) {
        let value = serde_json::from_str(value).unwrap_or_else(|_| Value::from(value));
        match all.get_mut(name) {
            None => drop(all.insert(name.to_owned(), value)),
            Some(Value::Array(values)) => values.push(value),
            Some(first) => *first = Value::Array(vec![first.clone(), value]),
        }
    }
    all
}

fn figure(line: &str) -> Option<(&str, &str)> {
    let rest = line.split_once(" ... figure ").map(|(_, rest)| rest);
    rest.or(line.strip_prefix("figure "))?.split_once(' ')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_figure_lines() {
        let output = "running 1 test\ntest x::y ... figure a 0.5\nfigure b 2 of 3\nfigure b 4 of 5\nfigures\n";
        let found = measurements(output);
        assert_eq!(found["a"], 0.5);
        assert_eq!(found["b"], serde_json::json!(["2 of 3", "4 of 5"]));
        assert_eq!(found.len(), 2);
    }

    #[test]
    fn counts_passed_tests() {
        let output = "test result: ok. 2 passed; 0 failed\ntest result: ok. 1 passed; 0 failed\n";
        assert_eq!(count_passed(output), 3);
    }
}
