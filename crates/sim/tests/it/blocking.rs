//! Blocked clients, with one fault at a time.

use kontiki_sim::scenarios::BlockedClients;

use crate::each_seed;

#[test]
fn blocked_clients_are_served_in_order() {
    each_seed("blocked_clients_are_served_in_order", 30, |seed| {
        BlockedClients.run(seed).unwrap_or_else(|violation| panic!("{violation}"));
    });
}
