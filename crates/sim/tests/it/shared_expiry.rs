//! Keys of different groups with one deadline.

use kontiki_sim::scenarios::SharedExpiry;

use crate::each_seed;

#[test]
fn keys_with_one_deadline_expire_together() {
    each_seed("keys_with_one_deadline_expire_together", 4, |seed| {
        SharedExpiry.run(seed).unwrap_or_else(|violation| panic!("{violation}"));
    });
}
