//! Lazy loading of the pages of large collections.
//!
//! Commands get a collection whose pages are loaded on first access, so a single-element command
//! reads a few pages regardless of the collection's size. A page changes in the store only after
//! its node has been loaded, so an unloaded node always matches its page. A caller that keeps a
//! collection while entries are applied must first load all its pages
//! ([`Value::read_all`](kontiki_values::Value::read_all)).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_types::Slot;

use crate::MachineError;
use crate::state::overlay::Rows;
pub(crate) use kontiki_values::collection::pages::{Home, Pages, Shelf, Source};
use kontiki_values::layout::{self, behind, read_data_key};
use kontiki_values::page_key::PageKey;
use kontiki_values::{BadBytes, PageRows, Row, StoreError};

/// Pages per range read.
const AT_ONCE: usize = 256;

/// Decodes a row of the given slot and incarnation into the in-memory form that commands operate
/// on. Returns `None` if it is already in that form.
///
/// `lazy_rows` provides a handle for loading pages lazily. If it returns `None`, all pages are
/// loaded now.
pub(crate) fn unfold(
    rows: &impl Rows,
    (slot, incarnation): (Slot, u64),
    row: &Row,
    lazy_rows: impl FnOnce(Home) -> Option<Arc<dyn PageRows>>,
) -> Result<Option<Row>, MachineError> {
    row.unfolded(|home| {
        let source = match lazy_rows(home) {
            Some(rows) => {
                Source::Shelf(Arc::new(PageLoader { rows, slot, incarnation, life: home.life }))
            }
            None => Source::All(read_pages(rows, (slot, incarnation), home)?),
        };
        Ok(Pages::new(home, source))
    })
}

fn read_pages(
    rows: &impl Rows,
    (slot, incarnation): (Slot, u64),
    home: Home,
) -> Result<BTreeMap<u64, Bytes>, MachineError> {
    let mut pages = BTreeMap::new();
    let (mut from, to) = layout::pages_of(slot, incarnation, home.life);
    loop {
        let chunk = rows.range(&from, &to, AT_ONCE)?;
        for (row_key, row) in &chunk {
            let (_, _, key) = read_data_key(row_key)?;
            let page = PageKey::read(&key).filter(|page| page.life == home.life);
            if let Some(page) = page {
                pages.insert(page.page, layout::value(&row.to_bytes()));
            }
        }
        match chunk.last() {
            Some((last, _)) if chunk.len() == AT_ONCE => from = behind(last),
            _ => return Ok(pages),
        }
    }
}

/// A lazy loader for the pages of one collection.
#[derive(Debug)]
struct PageLoader {
    rows: Arc<dyn PageRows>,
    slot: Slot,
    incarnation: u64,
    life: u64,
}

impl Shelf for PageLoader {
    fn page(&self, number: u64) -> Option<Bytes> {
        let page = PageKey { slot: self.slot, life: self.life, page: number };
        let row = layout::page(page, self.incarnation);
        match self.rows.get(&row) {
            Ok(Some(row)) => Some(layout::value(&row.to_bytes())),
            Ok(None) => {
                self.is_damaged(BadBytes::new("page: missing"));
                None
            }
            Err(error) => {
                self.rows.has_failed(error);
                None
            }
        }
    }

    fn is_damaged(&self, error: BadBytes) {
        self.rows.has_failed(StoreError::damage(error));
    }
}
