//! Redis data types and their encodings: in memory, in the state engine, in the Raft log and in RDB
//! files.
//!
//! This crate sits below the commands (`kontiki-commands`) and the state machine (`kontiki-kv`). It
//! does no I/O, and reads neither clocks nor random numbers.
//!
//! | area | modules | contents |
//! |---|---|---|
//! | values | [`value`], [`kind`], [`collection`], [`patched_string`] | A [`Value`] is a string, list, hash, set, sorted set or stream. Large collections are copy-on-write trees, stored as pages. |
//! | derived types | [`geo`], [`hyperloglog`], [`integer`] | Geohashes in sorted sets; sketches and integers in strings. |
//! | storage | [`store`], [`mem_store`], [`layer`], [`layout`], [`page_key`], [`position`], [`sizes`] | The [`Store`] interface to a state engine, the format of each [`Row`], the `SCAN` order, and key sizes for `maxmemory`. |
//! | log codec | [`codec`], [`reply`] | The encoding of commands and of each [`Reply`], in log entries and completion records. |
//! | RDB | [`rdb`] | Redis' serialization format, for `DUMP`, `RESTORE` and reading RDB files. |
//! | versions | [`rules`] | The [`Rules`] by which the entries of each cluster version apply. |
//! | primitives | [`encoding`], [`checksum`] | Varints, bounds-checked reading and the stable hash function. |
//!
//! # Invariants
//!
//! - Encodings are deterministic. A value's bytes depend only on its content, so replicas can
//!   compare checksums of their rows.
//! - Encodings and hashes are persisted and exchanged between releases. Changing one requires a new
//!   tag or version.
//! - Decoding arbitrary bytes returns an error instead of panicking, and never trusts a claimed
//!   length for a large allocation.
//!
//! See `docs/internals/formats.md` for the byte formats.

pub mod checksum;
pub mod codec;
pub mod collection;
pub mod encoding;
pub mod geo;
pub mod hyperloglog;
pub mod integer;
mod key_meta;
pub mod kind;
pub mod layer;
pub mod layout;
pub mod mem_store;
pub mod page_key;
pub mod patched_string;
pub mod position;
pub mod rdb;
pub mod reply;
pub mod rules;
pub mod sizes;
pub mod store;
pub mod value;

pub use checksum::hash64;
pub use collection::{Collection, EncodingLimits};
pub use encoding::BadBytes;
pub use key_meta::KeyMeta;
pub use kind::Kind;
pub use mem_store::{MemStore, MemView};
pub use patched_string::PatchedString;
pub use reply::Reply;
pub use rules::Rules;
pub use store::{PageRows, RowVisitor, Store, StoreError, StoreView, WriteSet};
pub use value::{CollectionRow, Row, RowRef, Value};
