//! Eviction settings: `maxmemory` and `maxmemory-policy`.

/// An eviction policy (`maxmemory-policy`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Policy {
    /// No eviction: writes that need memory are rejected.
    #[default]
    Refuse,
    /// Eviction in a given order.
    Evict {
        /// The order in which victims are chosen.
        order: Order,
        /// Whether only keys with an expiry are evicted (the `volatile-*` policies).
        only_expiring: bool,
    },
}

/// The order in which keys are evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Order {
    /// Least recently used first (LRU).
    Idle,
    /// Least frequently used first (LFU).
    Rare,
    /// Random order.
    Random,
    /// Earliest expiry first.
    Expiry,
}

/// All policies with their Redis names. A policy's index is its wire number.
const POLICIES: [(&str, Policy); 8] = [
    ("volatile-lru", evict(Order::Idle, true)),
    ("volatile-lfu", evict(Order::Rare, true)),
    ("volatile-random", evict(Order::Random, true)),
    ("volatile-ttl", evict(Order::Expiry, true)),
    ("allkeys-lru", evict(Order::Idle, false)),
    ("allkeys-lfu", evict(Order::Rare, false)),
    ("allkeys-random", evict(Order::Random, false)),
    ("noeviction", Policy::Refuse),
];

const fn evict(order: Order, only_expiring: bool) -> Policy {
    Policy::Evict { order, only_expiring }
}

impl Policy {
    /// All policy names, as listed in the error reply of `CONFIG SET`.
    pub const NAMES: &str = "volatile-lru, volatile-lfu, volatile-random, volatile-ttl, allkeys-lru, \
                             allkeys-lfu, allkeys-random, noeviction";

    /// Looks up a policy by name, ignoring case.
    pub fn named(name: &str) -> Option<Self> {
        let entry = POLICIES.iter().find(|(candidate, _)| candidate.eq_ignore_ascii_case(name));
        entry.map(|(_, policy)| *policy)
    }

    /// Returns the policy's Redis name.
    pub fn name(self) -> &'static str {
        POLICIES.iter().find(|(_, policy)| *policy == self).map_or("noeviction", |(name, _)| name)
    }

    /// Returns the number that identifies the policy in messages between nodes.
    pub fn number(self) -> u8 {
        POLICIES.iter().position(|(_, policy)| *policy == self).unwrap_or(POLICIES.len()) as u8
    }

    /// Looks up a policy by number. An unknown number maps to no eviction.
    pub fn numbered(number: u8) -> Self {
        POLICIES.get(usize::from(number)).map_or(Self::Refuse, |(_, policy)| *policy)
    }

    /// Returns the access statistics that the policy needs: `Some(false)` for recency, `Some(true)`
    /// for frequency, or `None`.
    pub fn counts_uses(self) -> Option<bool> {
        match self {
            Self::Evict { order: Order::Idle, .. } => Some(false),
            Self::Evict { order: Order::Rare, .. } => Some(true),
            _ => None,
        }
    }
}

/// The store-wide limit on the total size of keys (`maxmemory`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Limit {
    /// The limit in bytes, or 0 for no limit.
    pub bytes: u64,
    /// The policy that applies above the limit.
    pub policy: Policy,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_names_and_numbers_round_trip() {
        for (number, name) in Policy::NAMES.split(", ").enumerate() {
            let policy = Policy::named(&name.to_uppercase()).unwrap();
            assert_eq!((policy.name(), policy.number()), (name, number as u8));
            assert_eq!(Policy::numbered(number as u8), policy);
        }
        assert_eq!((Policy::named("lru"), Policy::numbered(99)), (None, Policy::Refuse));
    }
}
