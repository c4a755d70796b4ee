//! The Redis hash type, without field deadlines.

use std::sync::Arc;

use bytes::Bytes;

use super::blob::Blob;
use super::members::Members;
use super::pages::{Paged, Pages};
use super::{Collection, EncodingLimits, Typed};
use crate::encoding::Cursor;
use crate::{BadBytes, Kind};

/// A map from fields to values.
#[derive(Clone, Debug, Default)]
pub struct Hash(pub Members<Blob>);

impl Collection for Hash {
    fn kind(&self) -> Kind {
        Self::KIND
    }

    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn weight(&self) -> usize {
        self.0.weight()
    }

    fn resident_bytes(&self) -> usize {
        self.0.resident_bytes()
    }

    fn elements(&self) -> usize {
        self.0.len()
    }

    fn bytes(&self) -> usize {
        self.0.bytes()
    }

    fn is_large(&self) -> bool {
        self.0.is_large()
    }

    fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    fn encoding(&self, limits: &EncodingLimits) -> &'static str {
        if self.0.has_small_encoding(limits.hash) { "listpack" } else { "hashtable" }
    }

    fn each_tree(&mut self, visit: &mut dyn FnMut(&mut dyn Paged)) {
        self.0.each_tree(visit);
    }

    fn put_root_row(&self, out: &mut Vec<u8>) {
        self.0.put_root_row(out);
    }

    fn put_part(&self, from: usize, bytes_max: usize, out: &mut Vec<u8>) -> Option<usize> {
        self.0.put_part(from, bytes_max, out)
    }

    fn copied(&self) -> Arc<dyn Collection> {
        Arc::new(self.clone())
    }
}

impl Typed for Hash {
    const KIND: Kind = Kind::Hash;

    fn take(encoded: &Bytes) -> Result<Self, BadBytes> {
        let mut cursor = Cursor::new(encoded);
        let members = Members::take(&mut cursor, encoded)?;
        if !cursor.is_empty() {
            return Err(BadBytes::new("hash: trailing bytes"));
        }
        Ok(Self(members))
    }

    fn add_part(&mut self, _: usize, part: &Self) {
        self.0.add_part(&part.0);
    }

    fn open(root_row: &mut Cursor<'_>, pages: &mut Pages) -> Result<Self, BadBytes> {
        Members::open(root_row, pages).map(Self)
    }
}
