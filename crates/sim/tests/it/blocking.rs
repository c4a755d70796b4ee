//! Blocked clients, with one fault at a time.

use kontiki_sim::scenarios::BlockedClients;

#[test]
fn blocked_clients_are_served_in_order() {
    for seed in 1..=30 {
        BlockedClients.run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}
