//! Repeated power loss of all three nodes, on disks that lose unsynced writes.
//!
//! `KONTIKI_ROUNDS` sets the number of rounds.

use kontiki_sim::scenarios::{DataLoss, LOST, PowerLoss};
use kontiki_sim::seeds::count;
use kontiki_testkit::form::scaled;

use crate::each_seed;

fn rounds() -> u64 {
    count("KONTIKI_ROUNDS", scaled(500, 10))
}

fn scenario() -> PowerLoss {
    PowerLoss {
        rounds: rounds(),
        clients: 16,
        sync_taken_out: false,
        forgets: DataLoss::EverythingOrParts,
    }
}

#[test]
fn power_loss_loses_nothing_acknowledged() {
    each_seed("power_loss_loses_nothing_acknowledged", 1, |seed| {
        let stats = scenario().run(seed).unwrap_or_else(|loss| panic!("{loss}"));
        println!("{stats:?}");
        assert!(stats.acknowledged > 50 * stats.rounds, "too little load: {stats:?}");
        assert!(stats.unknown > 0, "no call was cut off: {stats:?}");
    });
}

/// With syncs disabled, the scenario must detect a lost write.
#[test]
fn disabled_sync_loses_writes() {
    each_seed("disabled_sync_loses_writes", 5, |seed| {
        let scenario =
            PowerLoss { sync_taken_out: true, forgets: DataLoss::Everything, ..scenario() };
        let loss = scenario.run(seed).expect_err("acknowledged writes were kept without a sync");
        println!("{loss}");
        assert_eq!(loss.property, LOST);
    });
}

/// If parts of the unsynced data survive, log recovery may itself detect the missing durable data
/// and refuse to start.
#[test]
fn disabled_sync_with_torn_writes_is_detected() {
    each_seed("disabled_sync_with_torn_writes_is_detected", 5, |seed| {
        let loss = PowerLoss { sync_taken_out: true, ..scenario() }.run(seed);
        println!("{}", loss.expect_err("acknowledged writes were kept without a sync"));
    });
}
