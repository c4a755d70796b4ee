//! The loader of a collection's pages, from the store or from a view of it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use kontiki_types::Slot;
use kontiki_values::collection::pages::{PageLoader, PageLocation};
use kontiki_values::layer::Layer;
use kontiki_values::page_key::PageKey;
use kontiki_values::{BadBytes, PageRows, Row, StoreError, StoreView, layout};

/// The page loads that have not been charged yet.
#[derive(Debug, Default)]
pub(crate) struct PageLoads {
    bytes: AtomicU64,
    row_keys: Mutex<BTreeSet<Bytes>>,
}

impl PageLoads {
    #[inline]
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Takes the row keys of the collections that have grown.
    pub(super) fn take(&self) -> BTreeSet<Bytes> {
        self.bytes.store(0, Relaxed);
        std::mem::take(&mut self.row_keys.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// A lazy loader for the pages of one collection.
#[derive(Debug)]
pub(crate) struct StoredPages {
    rows: Arc<dyn PageRows>,
    row_key: Bytes,
    slot: Slot,
    incarnation: u64,
    generation: u64,
    /// The pages that `rows` lacked when the collection was opened.
    uncommitted: BTreeMap<u64, Row>,
    loads: Option<Arc<PageLoads>>,
}

impl StoredPages {
    pub(crate) fn new(
        rows: Arc<dyn PageRows>,
        row_key: &[u8],
        location: PageLocation,
    ) -> Result<Self, BadBytes> {
        let row_key = Bytes::copy_from_slice(row_key);
        let (slot, incarnation, _) = layout::read_data_key(&row_key)?;
        Ok(Self {
            rows,
            row_key,
            slot,
            incarnation,
            generation: location.generation,
            uncommitted: BTreeMap::new(),
            loads: None,
        })
    }

    /// Reports each load to `loads`.
    pub(super) fn charged_to(self, loads: &Arc<PageLoads>) -> Self {
        Self { loads: Some(Arc::clone(loads)), ..self }
    }

    /// Adds the collection's pages in `dirty`.
    pub(super) fn with_uncommitted(mut self, dirty: &mut Layer) -> Self {
        let (from, to) = layout::pages_of(self.slot, self.incarnation, self.generation);
        dirty.sort(&from, &to, usize::MAX);
        self.uncommitted.extend(dirty.range(&from, &to).filter_map(|row| {
            let page = PageKey::read(layout::split_data_key(row.key())?.1)?;
            (page.generation == self.generation).then_some((page.page, row.to_row()?))
        }));
        self
    }

    pub(crate) fn shared(self) -> Arc<dyn PageLoader> {
        Arc::new(self)
    }

    fn read(&self, page: u64) -> Result<Row, StoreError> {
        if let Some(row) = self.uncommitted.get(&page) {
            return Ok(row.clone());
        }
        let key = layout::page(
            PageKey { slot: self.slot, generation: self.generation, page },
            self.incarnation,
        );
        self.rows.get(&key)?.ok_or_else(|| StoreError::damage(BadBytes::new("page: missing")))
    }
}

impl PageLoader for StoredPages {
    fn page(&self, number: u64) -> Option<Bytes> {
        let row = self.read(number).map_err(|error| self.rows.has_failed(error)).ok()?.into_bytes();
        if let Some(loads) = &self.loads {
            loads
                .row_keys
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .insert(self.row_key.clone());
            loads.bytes.fetch_add(row.len() as u64, Relaxed);
        }
        Some(layout::value(&row))
    }

    fn report_corruption(&self, error: BadBytes) {
        self.rows.has_failed(StoreError::damage(error));
    }

    fn may_reread(&self) -> bool {
        true
    }
}

/// The pages of a point-in-time view, which stay valid while entries are applied.
pub(crate) struct ViewPages {
    view: Arc<dyn StoreView + Sync>,
    failure: OnceLock<StoreError>,
}

impl ViewPages {
    pub(crate) fn of(view: &impl StoreView) -> Option<Arc<Self>> {
        Some(Arc::new(Self { view: view.share()?, failure: OnceLock::new() }))
    }

    /// Fails if a page could not be loaded, which invalidates all results.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        self.failure.get().map_or(Ok(()), |error| Err(error.again()))
    }
}

impl PageRows for ViewPages {
    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        self.view.get(key)
    }

    fn has_failed(&self, error: StoreError) {
        self.failure.get_or_init(|| error);
    }
}

impl fmt::Debug for ViewPages {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("ViewPages")
    }
}
