//! Lookup of scenarios by the names of the course's Go tests, such as `TestFigure8Unreliable3C`.
//!
//! A name is `Test`, a case, and an optional lab number and part. Suites share cases, and the labs
//! were renumbered in 2024, so one name may select several scenarios.

use super::{LABS, Lab};

/// The cases whose scenario is not simply the case in kebab case.
const ALIASES: &[(&str, &str)] = &[
    ("Speed", "lab-kvraft-speed-snapshots"),
    ("PutConcurrentReliable", "lab-kvsrv1-put-concurrent"),
    ("MemPutManyClientsReliable", "lab-kvsrv1-mem-put-many-clients"),
    ("JoinLeave", "lab-shardkv-leave"),
    ("JoinLeaveBasic", "lab-shardkv-leave"),
    ("Concurrent1", "lab-shardkv-concurrent-restarts"),
    ("Concurrent2", "lab-shardkv-concurrent-restarts"),
    ("Concurrent3", "lab-shardkv-concurrent-restarts"),
    ("ManyConcurrentClerkReliable", "lab-shardkv-concurrent"),
    ("ManyConcurrentClerkUnreliable", "lab-shardkv-unreliable"),
    ("Unreliable1", "lab-shardkv-unreliable"),
    ("Unreliable2", "lab-shardkv-unreliable"),
    ("Unreliable3", "lab-shardkv-unreliable"),
    ("DeleteBasic", "lab-shardkv-delete"),
    ("Challenge1Delete", "lab-shardkv-delete"),
    ("Challenge2Unaffected", "lab-shardkv-unaffected"),
    ("Challenge2Partial", "lab-shardkv-partial"),
    ("RecoverCtrler", "lab-shardkv-recover-controller"),
];

/// Returns the scenarios that correspond to the course's test `name`, if any.
pub fn for_course_test(name: &str) -> Vec<&'static Lab> {
    let Some(name) = name.strip_prefix("Test") else { return Vec::new() };
    // Only the 2015 persistence lab puts its number first.
    if let Some(case) = name.strip_prefix(['4', '5']) {
        return select(case, &["lab-diskv-"]);
    }
    // A final digit may belong to the case, as in `TestPersist1`, so try both readings.
    let mut labs = select(name, &["lab-"]);
    let numbered = name.strip_suffix(['A', 'B', 'C', 'D']).unwrap_or(name);
    let numbering: [(char, &[&str], &[&str]); 4] = [
        ('2', &["lab-kvsrv"], &["lab-raft-"]),
        ('3', &["lab-raft-"], &["lab-kvraft-"]),
        ('4', &["lab-kvraft-", "lab-rsm-"], &["lab-shard"]),
        ('5', &["lab-shard"], &[]),
    ];
    for (number, since_2024, before_2024) in numbering {
        let Some(case) = numbered.strip_suffix(number) else { continue };
        let case = case.trim_end_matches('_');
        let current = select(case, since_2024);
        labs.extend(if current.is_empty() { select(case, before_2024) } else { current });
    }
    labs
}

/// Returns the scenarios for `case` whose names start with one of `suites`.
fn select(case: &str, suites: &[&str]) -> Vec<&'static Lab> {
    let is_case = |lab: &&Lab| {
        let own_case: String = lab.name.split('-').skip(2).collect();
        // The shard controller's `TestBasic` is split into all the scenarios of its suite.
        let is_part = case == "Basic" && lab.name.starts_with("lab-shardctrler-");
        own_case.eq_ignore_ascii_case(case) || is_part || ALIASES.contains(&(case, lab.name))
    };
    let is_in_suite = |lab: &&Lab| suites.iter().any(|suite| lab.name.starts_with(suite));
    LABS.iter().filter(is_in_suite).filter(is_case).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(test: &str) -> Vec<&'static str> {
        for_course_test(test).iter().map(|lab| lab.name).collect()
    }

    #[test]
    fn accepts_both_numberings() {
        for test in ["TestFigure8", "TestFigure82C", "TestFigure83C"] {
            assert_eq!(names(test), ["lab-raft-figure8"]);
        }
        assert_eq!(names("TestPersist23C"), ["lab-raft-persist2"]);
        assert_eq!(names("TestRPCBytes3B"), ["lab-raft-rpc-bytes"]);
        assert_eq!(names("TestSnapshotRPC"), ["lab-kvraft-snapshot-rpc"]);
        assert_eq!(names("TestConcurrent3_5B"), ["lab-shardkv-concurrent-restarts"]);
    }

    #[test]
    fn lab_number_selects_the_suite() {
        assert_eq!(names("TestBasic2"), ["lab-kvsrv-basic"]);
        assert_eq!(names("TestBasic3A"), ["lab-kvraft-basic"]);
        assert_eq!(names("TestBasic4A"), ["lab-kvraft-basic", "lab-rsm-basic"]);
        assert_eq!(names("Test4Basic"), ["lab-diskv-basic"]);
    }

    #[test]
    fn aliases_name_scenarios() {
        for (case, scenario) in ALIASES {
            assert!(names(&format!("Test{case}")).contains(scenario), "{case}");
        }
    }

    #[test]
    fn rejects_other_names() {
        for test in ["", "Test", "Test3A", "Basic", "TestBackup9Z", "Testé"] {
            assert!(names(test).is_empty(), "{test}");
        }
    }
}
