//! Legacy numeric aliases for suites and items, still accepted on the command line.

/// A legacy name and its current name.
type Alias = (&'static str, &'static str);

/// Each suite's number, name and item aliases.
const SUITES: [(&str, &str, &[Alias]); 5] = [
    (
        "2",
        "failover",
        &[
            ("1", "up"),
            ("2a", "power-loss"),
            ("2b", "syncs"),
            ("2c", "without-syncs"),
            ("2d", "emptied-directory"),
            ("3", "words"),
            ("4", "clients"),
            ("5", "leader-killed"),
            ("6", "all-killed"),
            ("7", "minority"),
            ("8", "speed"),
            ("9", "raft"),
            ("10", "garbage"),
            ("11", "readme"),
        ],
    ),
    (
        "3",
        "simulation",
        &[
            ("1", "seeds"),
            ("2", "speed"),
            ("3", "planted-bugs"),
            ("4", "scenarios"),
            ("5", "chaos"),
            ("6", "timeline"),
        ],
    ),
    (
        "4",
        "mapreduce",
        &[
            ("1", "words"),
            ("2", "labs"),
            ("3a", "kills"),
            ("3b", "costs"),
            ("4", "damage"),
            ("5a", "streaming"),
            ("5b", "mrjob"),
            ("6", "speed"),
            ("7a", "large-sort"),
            ("7b", "many-tasks"),
            ("8", "machines"),
        ],
    ),
    (
        "5",
        "moves",
        &[
            ("1", "clients"),
            ("2", "big-move"),
            ("3", "kills"),
            ("4", "back-and-forth"),
            ("5", "nodes"),
            ("6a", "idle-groups"),
            ("6b", "busy-groups"),
            ("7", "speed"),
            ("8", "seeds"),
        ],
    ),
    (
        "6",
        "disks",
        &[
            ("0", "power-loss"),
            ("1", "large-data"),
            ("2", "restart"),
            ("3", "overwrite"),
            ("4", "catch-up"),
            ("5", "lost-disks"),
            ("6", "faults"),
            ("7", "backup"),
            ("8", "amplification"),
        ],
    ),
];

/// Resolves a suite number to its name. Returns any other input unchanged.
pub(super) fn suite(input: &str) -> &str {
    SUITES.iter().find(|(number, ..)| *number == input).map_or(input, |(_, name, _)| name)
}

/// Resolves an item number to item names (`2` matches 2a, 2b, …). Returns an empty list if none
/// matches.
pub(super) fn items(suite: &str, input: &str) -> Vec<&'static str> {
    let all = SUITES.iter().filter(|(_, name, _)| *name == suite).flat_map(|(.., items)| *items);
    let matches_input = |number: &str| {
        number == input || number.trim_end_matches(|c: char| c.is_ascii_lowercase()) == input
    };
    all.filter(|(number, _)| matches_input(number)).map(|(_, name)| *name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_alias_names_an_item() {
        for (number, name, items) in SUITES {
            assert_eq!(suite(number), name);
            let suite = crate::acceptance::suites::SUITES.iter().find(|suite| suite.name == name);
            let known: Vec<&str> =
                suite.expect("a suite").items.iter().map(|item| item.name).collect();
            // Newer items have no number.
            for (number, item) in items {
                assert!(known.contains(item), "{name} {number}: {item}");
            }
        }
    }

    #[test]
    fn number_matches_lettered_items() {
        assert_eq!(items("moves", "6"), ["idle-groups", "busy-groups"]);
        assert_eq!(items("moves", "6b"), ["busy-groups"]);
        assert!(items("moves", "kills").is_empty());
    }
}
