//! Packed leaves, which a bulk load keeps encoded until they are used.
//!
//! Decoded, short items take several times their size. A command that builds a whole collection
//! would otherwise need that memory for each tree, and again when its pages are written. Packing is
//! invisible: the tree has the same shape and pages, and is charged as if it were decoded.

use std::sync::Arc;

use bytes::Bytes;

use super::pages::{Stored, decode_leaf, encode_if_smaller};
use super::tree::link::{Link, LoadNode, LoadedNodes, NodeRef};
use super::tree::{Child, Node, Tree};

/// The memory of the leaves that a bulk load does not pack.
const DECODED_BYTES_MAX: usize = 8 << 20;

#[derive(Debug)]
struct PackedLeaf {
    encoded: Bytes,
    /// Unused, since the tree is charged in advance.
    loaded: LoadedNodes,
}

impl<T: Stored> LoadNode<T> for PackedLeaf {
    fn read(self: Arc<Self>, node_ref: NodeRef) -> Node<T> {
        decode_leaf(&self.encoded, node_ref).expect("a packed leaf was encoded by this process")
    }

    fn loaded(&self) -> &LoadedNodes {
        &self.loaded
    }

    fn may_reread(&self) -> bool {
        true
    }

    fn packed(&self) -> Option<&Bytes> {
        Some(&self.encoded)
    }
}

impl<T: Stored> Tree<T> {
    /// Builds a tree like [`Tree::from_iter`], but packs the leaves of a large one.
    pub(super) fn packed(items: impl Iterator<Item = T>) -> Self {
        Self::packed_beyond(DECODED_BYTES_MAX, items)
    }

    fn packed_beyond(decoded_bytes_max: usize, items: impl Iterator<Item = T>) -> Self {
        Self::bulk_load(items, |leaf: &mut Child<T>, bytes| {
            if bytes > decoded_bytes_max
                && let Some(encoded) = encode_if_smaller(leaf.node.get())
            {
                let reader = Arc::new(PackedLeaf { encoded, loaded: LoadedNodes::default() });
                leaf.node = Link::lazy(NodeRef { page: 0, count: leaf.count, depth: 0 }, reader);
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::pages::{PageChange, PageLocation, Paged};
    use crate::collection::sorted_set::Scored;

    fn members() -> impl Iterator<Item = Scored> {
        (0..40_000_usize).map(|nth| {
            let name = format!("{nth}{}", "x".repeat(if nth % 997 == 0 { 9000 } else { nth % 40 }));
            Scored { score: nth as f64, name: Bytes::from(name).into() }
        })
    }

    fn pages(write: impl FnOnce(&mut dyn FnMut(PageChange))) -> Vec<(u64, Vec<u8>)> {
        let mut pages = Vec::new();
        write(&mut |change| {
            let mut encoded = Vec::new();
            change.node.inspect(|node| node.put(&mut encoded));
            pages.push((change.page, encoded));
        });
        pages
    }

    fn decoded_leaves(child: &Child<Scored>) -> usize {
        match child.node.children() {
            [] => child.node.resident().is_some().into(),
            children => children.iter().map(decoded_leaves).sum(),
        }
    }

    #[test]
    fn packing_changes_neither_items_nor_pages() {
        let [decoded, packed] = [usize::MAX, 0].map(|bytes| {
            let mut tree = Tree::packed_beyond(bytes, members());
            // A tree with a location is written as it is.
            tree.set_location(kontiki_types::Slot::of(b""), PageLocation::first(1));
            let whole = pages(|put| tree.write_whole(put));
            assert!(tree.cloned(0..tree.len()).eq(members()));
            assert!(tree.cloned(33..1000).eq(members().take(1000).skip(33)));
            let leaves = decoded_leaves(&tree.root);
            for at in (0..30_000).step_by(701) {
                let item = tree.remove(at).unwrap();
                tree.insert(at / 2, item);
            }
            tree.cut(5000..9000);
            let changed = pages(|put| tree.write(put));
            (leaves, (whole, changed, tree.iter().cloned().collect::<Vec<_>>()))
        });
        assert!(packed.1 == decoded.1);
        assert!(packed.0 < decoded.0 / 2, "{} of {} leaves were decoded", packed.0, decoded.0);
    }
}
