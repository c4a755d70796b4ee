//! The stored function libraries, and their index.
//!
//! All libraries are stored under one key in the system database, as a hash with one field per
//! library. They are therefore as durable as any value, migrate with their slot, and are included
//! in snapshots and backups. They survive FLUSHALL.
//!
//! From cluster version 7, the hash also has an index, so that a command visits only the libraries
//! that it names. Its fields start with [`INDEX_MARK`], which no library's name contains:
//!
//! | field | value |
//! |---|---|
//! | the mark and a function's name, in lower case | the name of its library |
//! | the mark alone | the [`Totals`] |
//!
//! A hash of an earlier version or of its backup has no index. It is scanned, until the next change
//! builds one.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_types::codec::{fields, from_bytes, to_bytes};
use kontiki_values::Reply;
use kontiki_values::collection::hash::Hash;

use super::library::Library;
use crate::command::framework::system_keys::FUNCTIONS_KEY;
use crate::command::framework::{error, typed};
use crate::{Access, AccessMut};

/// The first byte of the index's fields.
const INDEX_MARK: u8 = 0;

/// The version of the encoded [`Totals`].
const TOTALS_VERSION: u8 = 1;

/// The error for a command that lists the libraries while some of the stored value is unreadable.
const UNREADABLE: &str = "ERR some stored function libraries are unreadable; FUNCTION FLUSH, or the next \
     change of a library, discards them";

/// All libraries, by name.
pub(crate) type Libraries = BTreeMap<Bytes, Library>;

/// The numbers of libraries and functions.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) libraries: u64,
    pub(crate) functions: u64,
}

fields!(Totals { libraries, functions });

/// A working copy of the libraries.
#[derive(Debug)]
pub(crate) enum Catalog {
    Indexed {
        hash: Hash,
        totals: Totals,
    },
    /// The readable libraries of a hash without an index. Storing them discards the others.
    Scanned(Libraries),
}

/// Returns whether a field of the stored hash belongs to the index.
pub(crate) fn is_index_field(field: &[u8]) -> bool {
    field.first() == Some(&INDEX_MARK)
}

fn function_field(function: &[u8]) -> Bytes {
    std::iter::once(INDEX_MARK).chain(function.iter().map(u8::to_ascii_lowercase)).collect()
}

impl Catalog {
    /// Returns a catalog without libraries.
    pub(crate) fn empty(state: &dyn Access) -> Self {
        match state.rules().function_index() {
            true => Self::Indexed { hash: Hash::default(), totals: Totals::default() },
            false => Self::Scanned(Libraries::new()),
        }
    }

    /// Returns the stored libraries.
    pub(crate) fn load(state: &dyn Access) -> Self {
        let Ok(Some(hash)) = stored(state) else { return Self::empty(state) };
        let totals = hash.0.get(&[INDEX_MARK]).filter(|_| state.rules().function_index());
        match totals.and_then(|totals| from_bytes(TOTALS_VERSION, totals).ok()) {
            Some(totals) => Self::Indexed { hash, totals },
            None => Self::Scanned(scan(state, &hash).0),
        }
    }

    /// Returns the library called `name`.
    pub(crate) fn library(&self, name: &[u8]) -> Option<Library> {
        match self {
            Self::Indexed { .. } if is_index_field(name) => None,
            Self::Indexed { hash, .. } => Library::read(&hash.0.get(name)?.into()).ok(),
            Self::Scanned(libraries) => libraries.get(name).cloned(),
        }
    }

    /// Returns the library that defines a function.
    pub(crate) fn library_of(&self, function: &[u8]) -> Option<Library> {
        match self {
            // The field of the empty name holds the totals.
            Self::Indexed { .. } if function.is_empty() => None,
            Self::Indexed { hash, .. } => self.library(hash.0.get(&function_field(function))?),
            Self::Scanned(libraries) => {
                libraries.values().find(|library| library.function(function).is_some()).cloned()
            }
        }
    }

    /// Returns the numbers of libraries and functions.
    pub(crate) fn totals(&self) -> Totals {
        match self {
            Self::Indexed { totals, .. } => *totals,
            Self::Scanned(libraries) => Totals {
                libraries: libraries.len() as u64,
                functions: libraries.values().map(|it| it.functions.len() as u64).sum(),
            },
        }
    }

    /// Adds a library. No other one may define any of its functions.
    pub(crate) fn insert(&mut self, library: &Library) {
        self.remove(&library.name);
        match self {
            Self::Indexed { hash, totals } => {
                hash.0.insert(&library.name, library.to_bytes());
                for function in &library.functions {
                    hash.0.insert(&function_field(&function.name), library.name.clone());
                }
                totals.libraries = totals.libraries.saturating_add(1);
                totals.functions = totals.functions.saturating_add(library.functions.len() as u64);
            }
            Self::Scanned(libraries) => {
                libraries.insert(library.name.clone(), library.clone());
            }
        }
    }

    /// Removes a library. Returns whether it existed.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let Some(library) = self.library(name) else { return false };
        match self {
            Self::Indexed { hash, totals } => {
                hash.0.remove(name);
                for function in &library.functions {
                    hash.0.remove(&function_field(&function.name));
                }
                totals.libraries = totals.libraries.saturating_sub(1);
                totals.functions = totals.functions.saturating_sub(library.functions.len() as u64);
            }
            Self::Scanned(libraries) => drop(libraries.remove(name)),
        }
        true
    }

    /// Writes the libraries back.
    pub(crate) fn store(self, state: &mut dyn AccessMut) -> Result<(), Reply> {
        if self.totals().libraries == 0 {
            state.remove(&FUNCTIONS_KEY);
            return Ok(());
        }
        let hash = match self {
            Self::Indexed { mut hash, totals } => {
                hash.0.insert(&function_field(b""), Bytes::from(to_bytes(TOTALS_VERSION, &totals)));
                hash
            }
            Self::Scanned(libraries) if state.rules().function_index() => {
                let mut indexed = Self::empty(state);
                libraries.values().for_each(|library| indexed.insert(library));
                return indexed.store(state);
            }
            Self::Scanned(libraries) => {
                let mut hash = Hash::default();
                for (name, library) in &libraries {
                    hash.0.insert(name, library.to_bytes());
                }
                hash
            }
        };
        typed::check_size(&hash)?;
        typed::write_back(state, &FUNCTIONS_KEY, &hash, None);
        Ok(())
    }
}

/// Returns all libraries, or an error if the list would be incomplete.
pub(super) fn load_all(state: &dyn Access) -> Result<Libraries, Reply> {
    match stored(state).map(|hash| scan(state, &hash.unwrap_or_default())) {
        Ok((libraries, true)) => Ok(libraries),
        _ => Err(error::fixed(UNREADABLE)),
    }
}

/// Returns the stored hash. Earlier releases let clients write anything to the key, so an unreadable
/// value does not indicate disk corruption.
fn stored(state: &dyn Access) -> Result<Option<Hash>, Reply> {
    Ok(typed::get_collection(state, &FUNCTIONS_KEY)?.map(|(hash, _)| hash))
}

/// Returns the readable libraries, and whether that is all of them.
fn scan(state: &dyn Access, hash: &Hash) -> (Libraries, bool) {
    let (mut libraries, mut is_complete) = (Libraries::new(), true);
    let has_index = state.rules().function_index();
    for (_, bytes) in hash.0.iter().filter(|(field, _)| !(has_index && is_index_field(field))) {
        match Library::read(&Bytes::from(bytes)) {
            Ok(library) => drop(libraries.insert(library.name.clone(), library)),
            Err(_) => is_complete = false,
        }
    }
    (libraries, is_complete)
}
