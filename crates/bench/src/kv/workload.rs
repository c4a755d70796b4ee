//! Deterministic workload generation from a seed.

use crate::random::Random;

/// A read or a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Read,
    Write,
}

/// An operation on a numbered key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation {
    pub kind: Kind,
    pub key: u64,
}

/// Length of every key: `key:` and twelve digits.
pub(crate) const KEY_BYTES: usize = 16;

/// Formats a key number as a key.
pub(crate) fn key(number: u64) -> [u8; KEY_BYTES] {
    let mut key = *b"key:000000000000";
    let mut rest = number;
    for digit in key[4..].iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    key
}

/// Size of the value pool beyond one value. Values are random slices of the pool, which makes them
/// free to generate, varied and incompressible.
const POOL_EXTRA_BYTES: usize = 64 * 1024;

/// One client's operation generator.
#[derive(Debug)]
pub(crate) struct Workload {
    random: Random,
    keys: u64,
    read_share: f64,
    value_bytes: usize,
    pool: std::rc::Rc<[u8]>,
}

/// Creates the shared pool of random bytes for [`Workload::value`].
pub(crate) fn value_pool(seed: u64, value_bytes: usize) -> std::rc::Rc<[u8]> {
    let mut random = Random::new(seed ^ 0x76616c7565);
    let mut pool = vec![0; value_bytes + POOL_EXTRA_BYTES];
    random.fill(&mut pool);
    pool.into()
}

impl Workload {
    pub(crate) fn new(options: &super::KvOptions, client: usize, pool: std::rc::Rc<[u8]>) -> Self {
        Self {
            random: Random::new(options.seed.wrapping_mul(0x1_0000_0001) ^ client as u64),
            keys: options.keys,
            read_share: options.read_share,
            value_bytes: options.value_bytes,
            pool,
        }
    }

    /// Returns the next random operation.
    pub(crate) fn next(&mut self) -> Operation {
        let read = self.read_share > 0.0 && self.random.unit() < self.read_share;
        let kind = if read { Kind::Read } else { Kind::Write };
        Operation { kind, key: self.random.below(self.keys) }
    }

    /// Returns a random value.
    pub(crate) fn value(&mut self) -> &[u8] {
        let start = self.random.below(POOL_EXTRA_BYTES as u64) as usize;
        &self.pool[start..start + self.value_bytes]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{KvOptions, Target};

    fn operations(seed: u64, client: usize, read_share: f64) -> Vec<(Kind, u64)> {
        let mut options = KvOptions::new(Target::Redis, Vec::new());
        (options.seed, options.read_share, options.keys) = (seed, read_share, 100);
        let mut workload = Workload::new(&options, client, value_pool(seed, 128));
        (0..1000)
            .map(|_| workload.next())
            .map(|operation| (operation.kind, operation.key))
            .collect()
    }

    #[test]
    fn keys_have_sixteen_bytes() {
        assert_eq!(&key(0), b"key:000000000000");
        assert_eq!(&key(123_456), b"key:000000123456");
    }

    #[test]
    fn operations_depend_on_seed_and_client() {
        assert_eq!(operations(7, 3, 0.5), operations(7, 3, 0.5));
        assert_ne!(operations(7, 3, 0.5), operations(8, 3, 0.5));
        assert_ne!(operations(7, 3, 0.5), operations(7, 4, 0.5));
    }

    #[test]
    fn respects_read_share_and_key_range() {
        let reads = |share| {
            let operations = operations(1, 0, share);
            assert!(operations.iter().all(|(_, key)| *key < 100));
            operations.iter().filter(|(kind, _)| *kind == Kind::Read).count()
        };
        assert_eq!(reads(0.0), 0);
        assert_eq!(reads(1.0), 1000);
        assert!((200..300).contains(&reads(0.25)));
    }
}
