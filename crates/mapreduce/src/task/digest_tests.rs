//! The digests of map output.

use std::sync::OnceLock;

use kontiki_schedule::MapDigest;

use super::{Attempt, Compiled, Monitor, Program};
use crate::apps::{Indexer, WordCount};
use crate::input::{list, plan};
use crate::streaming::{Commands, Streaming};

#[derive(Default)]
struct DigestMonitor(OnceLock<MapDigest>);

impl Monitor for DigestMonitor {
    fn advanced(&self, _: u64) {}

    fn digested(&self, digest: MapDigest) {
        self.0.set(digest).unwrap();
    }

    fn is_cancelled(&self) -> bool {
        false
    }
}

fn digest(program: &dyn Program, input: &str, memory_bytes: u64) -> MapDigest {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("in");
    std::fs::write(&path, input).unwrap();
    let task = plan(&list(&[path.to_str().unwrap()]).unwrap(), 1 << 30).remove(0);
    let work_dir = dir.path().to_owned();
    let attempt =
        Attempt { job: 1, attempt: 1, reduces: 3, memory_bytes, work_dir, skip: Vec::new() };
    let monitor = DigestMonitor::default();
    program.map(&task, &attempt, &monitor).unwrap();
    monitor.0.into_inner().unwrap()
}

#[test]
fn depends_on_the_pairs_but_not_on_their_order() {
    let first_values = Some("sort -su -k1,1".to_owned());
    for combiner in [None, first_values] {
        let is_combined = combiner.is_some();
        let program = Streaming::new(Commands { combiner, ..Commands::new("cat", "cat") });
        let of = |input| digest(&program, input, 4 << 20);
        let original = of("a\t1\na\t1\nb\t2\n");
        assert_eq!(of("b\t2\na\t1\na\t1\n"), original);
        let other_values = of("a\t2\na\t2\nb\t1\n");
        assert!(other_values.keys == original.keys && other_values.pairs != original.pairs);
        // Keys are counted before combining.
        let other_counts = of("a\t1\nb\t2\nb\t2\n");
        assert_ne!(other_counts.keys, original.keys);
        assert_eq!(other_counts.pairs == original.pairs, is_combined);
    }
}

#[test]
fn digest_of_the_keys_does_not_depend_on_spills() {
    let word =
        |number: u32| number.to_string().bytes().map(|it| char::from(it + 49)).collect::<String>();
    let text: String = (0..40_000).map(|number| word(number % 15_000) + "\n").collect();
    for program in [&Compiled(WordCount) as &dyn Program, &Compiled(Indexer)] {
        let [small, large] = [256 << 10, 64 << 20].map(|bytes| digest(program, &text, bytes));
        assert_eq!(small.keys, large.keys);
        assert_ne!(digest(program, &(text.clone() + "b\n"), 64 << 20).keys, large.keys);
    }
}
