//! Blocked clients, with one fault at a time.

use kontiki_sim::scenarios::Waiting;

#[test]
fn who_has_waited_longest_is_served_first_also_after_a_move_or_an_election() {
    for seed in 1..=30 {
        Waiting.run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}
