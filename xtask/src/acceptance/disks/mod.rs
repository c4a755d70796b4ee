//! The `disks` suite: large data sets, long runs and disk faults.

mod amplification;
mod backup;
mod catch_up;
mod disk_use;
mod faults;
mod large_data;
mod lost_disks;
mod overwrite;
mod power_loss;
mod restart;

use super::{Item, minutes};

pub static ITEMS: [Item; 9] = [
    Item {
        name: "power-loss",
        title: "all nodes lose power at once 500 times, unsynced bytes of log and state lost",
        timeout: minutes(30),
        run: power_loss::run,
    },
    Item {
        name: "large-data",
        title: "20 million keys in 512 MiB: random reads at half the rate of little data, also in a cgroup",
        timeout: minutes(180),
        run: large_data::run,
    },
    Item {
        name: "restart",
        title: "1 GB written, all nodes killed with -9: first linearizable read within 1.5 s",
        timeout: minutes(40),
        run: restart::run,
    },
    Item {
        name: "overwrite",
        title: "1000 keys overwritten for 10 minutes: disk use flat, within 3 x live data + fixed log",
        timeout: minutes(20),
        run: overwrite::run,
    },
    Item {
        name: "catch-up",
        title: "a follower catches up by snapshot under load, interrupted three times, at 70 % throughput",
        timeout: minutes(20),
        run: catch_up::run,
    },
    Item {
        name: "lost-disks",
        title: "the lab scenarios on disks, in the simulator and as real processes",
        timeout: minutes(30),
        run: lost_disks::run,
    },
    Item {
        name: "faults",
        title: "disk fault matrix: no silent data loss, and every error names a remedy",
        timeout: minutes(30),
        run: faults::run,
    },
    Item {
        name: "backup",
        title: "a backup under load, restored twice: all that was acknowledged; a damaged one refused",
        timeout: minutes(30),
        run: backup::run,
    },
    Item {
        name: "amplification",
        title: "write amplification and per-stage latency agree between metrics and benchmark",
        timeout: minutes(20),
        run: amplification::run,
    },
];
