//! Readers that share their gateway's read rounds.

use kontiki_sim::scenarios::SharedReads;

use crate::each_seed;

#[test]
fn shared_reads_are_linearizable() {
    each_seed("shared_reads_are_linearizable", 10, |seed| {
        SharedReads.run(seed).unwrap_or_else(|violation| panic!("{violation}"));
    });
}
