//! Swarm testing of the load: every few seconds, another subset of the clients is active.
//!
//! A constant full load would keep the nodes on the same paths. A saturated apply thread, for one,
//! never hands over to inline work.

use std::time::Duration;

use kontiki_sim::random::{Random, mix};

/// The time for which a subset stays active.
pub(super) const PERIOD: Duration = Duration::from_secs(2);

/// A client's part in the load.
#[derive(Clone, Copy)]
pub(super) enum Role {
    /// The register client with this number, from 1.
    Registers(u64),
    /// The list client with this number, from 1.
    Lists(u64),
    /// A kind of background traffic, and its share of the periods per mille.
    Traffic { kind: u64, permille: u64 },
}

impl Role {
    pub(super) fn is_active(self, seed: u64, period: u64) -> bool {
        let random = |kind| Random::new(mix(mix(seed, period), kind)).fork();
        match self {
            Self::Registers(number) => number <= [1, 1, 3, u64::MAX][random(0).below(4) as usize],
            Self::Lists(number) => {
                number <= [2, 4, u64::MAX, u64::MAX][random(1).below(4) as usize]
            }
            Self::Traffic { kind, permille } => random(2 + kind).chance(permille),
        }
    }
}
