//! The `console` blocks of a documentation page, and the matching of their output.

pub(crate) struct Example {
    pub(crate) command: String,
    pub(crate) output: String,
}

/// Returns the commands in the `console` blocks, each with its expected output.
pub(crate) fn examples(text: &str) -> Vec<Example> {
    let mut found: Vec<Example> = Vec::new();
    let mut is_inside = false;
    for line in text.lines() {
        if let Some(kind) = line.strip_prefix("```") {
            is_inside = !is_inside && kind.trim() == "console";
        } else if let Some(command) = line.strip_prefix("$ ").filter(|_| is_inside) {
            let command = command.split("  #").next().unwrap_or(command).trim().to_owned();
            found.push(Example { command, output: String::new() });
        } else if let Some(example) = found.last_mut().filter(|_| is_inside) {
            if let Some(start) = example.command.strip_suffix('\\') {
                example.command = format!("{start}{}", line.trim());
            } else {
                example.output.push_str(line);
                example.output.push('\n');
            }
        }
    }
    found
}

/// Returns whether the actual output matches the documented one, ignoring repeated spaces.
pub(crate) fn output_matches(actual: &str, documented: &str) -> bool {
    let lines = |text: &str| -> Vec<String> {
        let lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
        lines.filter(|line| !line.is_empty()).collect()
    };
    lines_match(&lines(actual), &lines(documented))
}

fn lines_match(actual: &[String], documented: &[String]) -> bool {
    match documented.split_first() {
        None => actual.is_empty(),
        Some((first, rest)) if first == "..." => {
            (0..=actual.len()).any(|skipped| lines_match(&actual[skipped..], rest))
        }
        Some((first, rest)) => actual
            .split_first()
            .is_some_and(|(line, others)| line_matches(line, first) && lines_match(others, rest)),
    }
}

/// Matches one line against a pattern in which `...` is a wildcard.
fn line_matches(actual: &str, documented: &str) -> bool {
    let mut parts = documented.split("...");
    let Some(mut actual) = parts.next().and_then(|first| actual.strip_prefix(first)) else {
        return false;
    };
    let mut parts = parts.peekable();
    if parts.peek().is_none() {
        return actual.is_empty();
    }
    while let Some(part) = parts.next() {
        if parts.peek().is_none() {
            return actual.ends_with(part);
        }
        let Some((_, after)) = actual.split_once(part) else { return false };
        actual = after;
    }
    true
}

#[test]
fn ellipsis_matches_any_text() {
    assert!(output_matches(
        "node 1  pid 77 resp x:7001\nready\n",
        "node 1 pid ... resp ...:7001\nready"
    ));
    assert!(output_matches("a\nb\nc\n", "a\n...\nc"));
    assert!(output_matches("a\n", "...\na\n..."));
    assert!(!output_matches("a\nb\n", "a"));
    assert!(!output_matches("node 2", "node 1 ..."));
}
