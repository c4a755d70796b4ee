//! A fixed sequence of flushes and compactions on one thread, whose instruction count is repeatable.

use std::error::Error;
use std::path::Path;

use bytes::Bytes;
use kontiki_storage::engine::{
    Compacted, Effort, Engine, GroupStore, LsmConfig, LsmEngine, Persist,
};
use kontiki_types::{GroupId, Index, LogId, SplitMix64, Term};
use kontiki_values::layer::{KeyedRow, Layer};
use kontiki_values::position::ScanPosition;
use kontiki_values::{Store, layout};

/// The number of flushes, which is enough for a compaction of level 0.
const FLUSHES: u64 = 10;
const WRITES_PER_FLUSH: u64 = 4000;
const KEYS: u64 = 20_000;
const VALUE_WORDS: usize = 16;

/// Writes rows of 128 random bytes to a new state engine in `directory`, and returns their number.
///
/// # Errors
/// The engine has failed, or has not compacted.
pub fn flush_and_compact(directory: &Path) -> Result<u64, Box<dyn Error + Send + Sync>> {
    let mut engine = LsmEngine::open(directory, LsmConfig::default())?;
    let mut store = engine.open_group(GroupId(1))?;
    let (persister, mut random) = (store.persister(), SplitMix64::new(1));
    let (mut rows, mut compactions) = (0, 0);
    for flush in 1..=FLUSHES {
        let mut layer = Layer::default();
        for _ in 0..WRITES_PER_FLUSH {
            let key = format!("key:{:012}", random.number() % KEYS).into_bytes();
            let key = layout::data(ScanPosition::of(&key), 0, &key);
            let value: Bytes =
                (0..VALUE_WORDS).flat_map(|_| random.number().to_le_bytes()).collect();
            layer.insert(layer.hasher().of_row(&key), KeyedRow::new(&key, Some(value.into())));
        }
        rows += layer.len() as u64;
        store.commit_layer(layer, LogId::new(Term(1), Index(flush)))?;
        persister.persist()?;
        while persister.compact(Effort::Needed)? == Compacted::Merged {
            compactions += 1;
        }
    }
    if compactions == 0 { Err("no compaction has run".into()) } else { Ok(rows) }
}
