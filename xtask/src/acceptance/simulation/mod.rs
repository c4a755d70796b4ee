//! The `simulation` suite: deterministic simulation with faults, injected bugs and named scenarios.

mod chaos;
pub(super) mod injected_bugs;
mod scenarios;
mod seeds;
mod speed;
mod timeline;

use super::{Item, minutes};
pub(super) use seeds::number_after;

pub static ITEMS: [Item; 6] = [
    Item {
        name: "seeds",
        title: "10,000 seeds with all faults at once pass in two minutes of CPU time, deterministically",
        timeout: minutes(20),
        run: seeds::run,
    },
    Item {
        name: "speed",
        title: "a store under load is simulated 5,000 times as fast as real time, cores faster",
        timeout: minutes(12),
        run: speed::run,
    },
    Item {
        name: "planted-bugs",
        title: "every injected bug is detected, and its seed passes without the bug",
        timeout: minutes(60),
        run: injected_bugs::run,
    },
    Item {
        name: "scenarios",
        title: "every named scenario passes",
        timeout: minutes(20),
        run: scenarios::run,
    },
    Item {
        name: "chaos",
        title: "real processes, killed, stopped and cut off for ten minutes: linearizable",
        timeout: minutes(15),
        run: chaos::run,
    },
    Item {
        name: "timeline",
        title: "a deliberate stale read shows in the timeline",
        timeout: minutes(15),
        run: timeline::run,
    },
];
