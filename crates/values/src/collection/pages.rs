//! Paging of large collections: each tree node is stored as a separate row, called a *page*.
//!
//! A change rewrites only the nodes on its path, regardless of the collection's size, and no row
//! that is migrated, sent or compared is larger than a node. The key's row holds the *root row*, a
//! header that references the roots. All pages of a collection share a *generation* that
//! is unique within the slot, so the pages of a deleted collection can be garbage collected later.
//!
//! # Invariants
//!
//! - Page contents are a function of the log. The assignment of items to nodes depends only on the
//!   sequence of changes, not on restarts or on what a replica has in memory.
//! - A tree updates its pages incrementally only if it derives from the key's current value, which
//!   its slot and the *edition* in its [`PageLocation`] prove. Otherwise it is rewritten under a new
//!   generation.
//!
//! See `docs/internals/formats.md` for the row format.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kontiki_types::Slot;
use kontiki_types::injection::{InjectedBug, injected};

use super::tree::link::{Link, LoadNode, LoadedNodes, NodeRef};
use super::tree::page_mark::{PageMark, Unwritten};
use super::tree::{Child, Node, Rank, Tree, WIDTH};
pub use super::tree::{PageLocation, TreeItem};
use crate::BadBytes;
use crate::encoding::{Cursor, put_varint};

/// An item that can be stored in a page.
pub trait Stored: TreeItem + Debug + Send + Sync + 'static {
    /// Appends the encoded item to `out`.
    fn put(&self, out: &mut Vec<u8>);

    /// Decodes an item from `cursor`, which must be over `encoding`. The item does not keep `encoding`
    /// alive.
    fn take(cursor: &mut Cursor<'_>, encoding: &Bytes) -> Result<Self, BadBytes>;
}

/// A tree node that can be stored as a row.
pub trait Page: Debug + Send + Sync {
    /// Appends the encoded node to `out`.
    fn put(&self, out: &mut Vec<u8>);

    /// Returns the approximate encoded size.
    fn weight(&self) -> usize;
}

/// A write or deletion of a page.
pub struct PageChange {
    /// The page number, starting at 1.
    pub(crate) page: u64,
    /// The new content, or `None` for a deletion.
    pub node: Option<Arc<dyn Page>>,
    /// Whether the page is newly allocated.
    pub is_new: bool,
}

/// A tree whose nodes can have pages.
pub trait Paged {
    /// Returns the slot and location of the tree's pages, if it has any.
    fn location(&self) -> Option<(Slot, PageLocation)>;

    /// Returns whether no pages were allocated or freed since the last write.
    fn has_same_pages(&self) -> bool;

    /// Emits the pages that have changed since the last write.
    fn write(&mut self, put: &mut dyn FnMut(PageChange));

    /// Emits the pages that were allocated or freed, whose numbers must not depend on when the
    /// others are written.
    fn allocate(&mut self, put: &mut dyn FnMut(PageChange)) {
        self.write(put);
    }

    /// After [`Paged::allocate`], emits dirty pages until at most `pages_max` remain, and returns
    /// their number.
    fn write_beyond(&mut self, pages_max: usize, put: &mut dyn FnMut(PageChange)) -> usize {
        let _ = pages_max;
        self.write(put);
        0
    }

    /// Emits all nodes as new pages.
    fn write_whole(&mut self, put: &mut dyn FnMut(PageChange));

    /// Records the location of the tree's pages.
    fn set_location(&mut self, slot: Slot, location: PageLocation);

    /// Loads all pages that are not in memory yet.
    fn read_all(&self);

    /// Returns whether all nodes are known to be in memory.
    fn is_loaded(&self) -> bool;

    /// Drops the clean nodes from memory. `loader` reloads them, as the collection's tree `number`.
    fn unload(&mut self, loader: &Arc<dyn PageLoader>, number: u8) {
        let _ = (loader, number);
    }
}

/// The mean size of a leaf's items from which its row shares them with the tree.
const SHARED_ITEM_BYTES_MIN: usize = 256;

#[derive(Debug)]
struct EncodedPage(Bytes);

impl Page for EncodedPage {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn weight(&self) -> usize {
        self.0.len()
    }
}

impl<T: Stored> Page for Node<T> {
    /// Encodes an interior flag, the entry count and the entries. A leaf's entries are items. An
    /// interior node's are child references: the child's item count and page number.
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Leaf(items) => {
                out.push(0);
                put_varint(out, items.len() as u64);
                items.iter().for_each(|item| item.put(out));
            }
            Self::Inner(children) => {
                out.push(1);
                put_varint(out, children.len() as u64);
                children.iter().for_each(|child| child.put(out));
            }
        }
    }

    fn weight(&self) -> usize {
        /// The approximate size of a child reference.
        const CHILD: usize = 4;
        match self {
            Self::Leaf(items) => items.iter().map(TreeItem::bytes).sum(),
            Self::Inner(children) => CHILD * children.len(),
        }
    }
}

/// Encodes a node, unless it is a leaf of large items, which are cheaper to share.
pub(super) fn encode_if_smaller<T: Stored>(node: &Node<T>) -> Option<Bytes> {
    let bytes = node.weight();
    if matches!(node, Node::Leaf(items) if bytes >= SHARED_ITEM_BYTES_MIN * items.len()) {
        return None;
    }
    let mut encoded = Vec::with_capacity(bytes + 2);
    node.put(&mut encoded);
    Some(encoded.into())
}

impl<T> Child<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.count as u64);
        put_varint(out, self.mark.page().unwrap_or_default());
    }
}

impl<T: Stored> Child<T> {
    /// Unshares the nodes that contain a dirty mark. Writing clears those marks, so another copy of
    /// the tree would otherwise mistake its own dirty pages for clean. That copy may be the source
    /// of a `COPY`, or the value that a rollback restores.
    fn unshare_dirty(&mut self) {
        if self.mark.is_dirty() {
            self.children_mut().iter_mut().for_each(Self::unshare_dirty);
        }
    }

    /// Unshares an interior node, and returns its children. A leaf stays shared.
    fn children_mut(&mut self) -> &mut [Self] {
        match (!self.node.children().is_empty()).then(|| self.node.make_mut()) {
            Some(Node::Inner(children)) => children,
            _ => &mut [],
        }
    }

    /// Numbers and emits the new nodes of this subtree, in the order of [`Child::write`]. They stay
    /// dirty.
    fn allocate(&mut self, next: &mut u64, put: &mut dyn FnMut(PageChange)) {
        if !self.mark.has_new() {
            return;
        }
        self.children_mut().iter_mut().for_each(|child| child.allocate(next, put));
        let page = self.mark.page().unwrap_or_else(|| {
            put(PageChange { page: *next, node: Some(self.node.get().clone()), is_new: true });
            std::mem::replace(next, *next + 1)
        });
        self.mark = PageMark::dirty(page);
    }

    /// Writes the first `count` dirty nodes of this subtree, and subtracts their number from it.
    fn write_first(&mut self, count: &mut usize, next: &mut u64, put: &mut dyn FnMut(PageChange)) {
        if *count == 0 || !self.mark.is_dirty() {
            return;
        }
        self.children_mut().iter_mut().for_each(|child| child.write_first(count, next, put));
        if *count > 0 {
            *count -= 1;
            self.write(false, next, put);
        }
    }

    /// Writes the dirty nodes of this subtree, or `all` of them. Goes bottom-up, because a node
    /// contains its children's page numbers.
    fn write(&self, all: bool, next: &mut u64, put: &mut dyn FnMut(PageChange)) {
        if !all && !self.mark.is_dirty() {
            return;
        }
        let children = self.node.children();
        children.iter().for_each(|child| child.write(all, next, put));
        let is_inner = !children.is_empty();
        let existing_page = self.mark.page();
        let page = existing_page.unwrap_or(*next);
        *next = (*next).max(page + 1);
        self.mark.mark_clean(page);
        if injected(InjectedBug::PathUnwritten) && existing_page.is_some() && !all && is_inner {
            return;
        }
        // A row is charged by its encoded size. It must not keep a subtree alive, or short items,
        // which take many times that size.
        let packed = self.node.packed().cloned();
        let node: Arc<dyn Page> = match packed.or_else(|| encode_if_smaller(self.node.get())) {
            Some(encoded) => Arc::new(EncodedPage(encoded)),
            None => self.node.get().clone(),
        };
        put(PageChange { page, node: Some(node), is_new: all || existing_page.is_none() });
    }

    /// Returns the highest page number in this subtree.
    fn max_page(&self) -> u64 {
        let below = self.node.children().iter().map(Self::max_page).max();
        self.mark.page().max(below).unwrap_or_default()
    }

    /// Returns the memory of this subtree's loaded leaves.
    fn resident_bytes(&self) -> usize {
        match self.node.resident().map(Arc::as_ref) {
            Some(Node::Inner(children)) => children.iter().map(Self::resident_bytes).sum(),
            leaf => leaf.map_or(0, Node::memory),
        }
    }

    /// Replaces the clean subtrees by lazy links, and returns the memory of the other nodes.
    fn unload(&mut self, reader: &Arc<NodeLoader>, depth: usize) -> usize {
        if let Some(page) = self.mark.page().filter(|_| !self.mark.is_dirty()) {
            self.node = Link::lazy(NodeRef { page, count: self.count, depth }, reader.clone());
            return 0;
        }
        let below: usize =
            self.children_mut().iter_mut().map(|child| child.unload(reader, depth + 1)).sum();
        below + self.node.get().memory()
    }
}

impl<T: Stored> Paged for Tree<T> {
    fn location(&self) -> Option<(Slot, PageLocation)> {
        self.location
    }

    fn has_same_pages(&self) -> bool {
        !self.unwritten.has_new_nodes && self.unwritten.freed_pages.is_empty()
    }

    fn write(&mut self, put: &mut dyn FnMut(PageChange)) {
        self.delete_freed_pages(put);
        self.unwritten = Unwritten::default();
        self.root.unshare_dirty();
        self.root.write(false, &mut self.next_page, put);
    }

    fn allocate(&mut self, put: &mut dyn FnMut(PageChange)) {
        if self.has_same_pages() {
            return;
        }
        self.delete_freed_pages(put);
        let first = self.next_page;
        self.root.allocate(&mut self.next_page, put);
        self.unwritten.has_new_nodes = false;
        self.unwritten.dirty_pages += (self.next_page - first) as usize;
    }

    fn write_beyond(&mut self, pages_max: usize, put: &mut dyn FnMut(PageChange)) -> usize {
        if pages_max == 0 {
            self.write(put);
        }
        let mut excess = self.unwritten.dirty_pages.saturating_sub(pages_max);
        self.unwritten.dirty_pages -= excess;
        self.root.write_first(&mut excess, &mut self.next_page, put);
        self.unwritten.dirty_pages.max(self.root.mark.is_dirty().into())
    }

    fn write_whole(&mut self, put: &mut dyn FnMut(PageChange)) {
        if self.location.is_none() && !injected(InjectedBug::NodesAsInMemory) {
            // Rebuild the tree, because its shape may depend on what this replica had in memory.
            *self = Self::packed(self.cloned(0..self.len()));
        }
        self.unwritten = Unwritten::default();
        self.next_page = self.root.max_page() + 1;
        self.root.unshare_dirty();
        self.root.write(true, &mut self.next_page, put);
    }

    fn set_location(&mut self, slot: Slot, location: PageLocation) {
        self.location = Some((slot, location));
    }

    fn read_all(&self) {
        self.read_all();
    }

    fn is_loaded(&self) -> bool {
        self.loaded.as_ref().is_none_or(|loaded| loaded.is_complete.load(Ordering::Relaxed))
    }

    fn unload(&mut self, loader: &Arc<dyn PageLoader>, number: u8) {
        let reader = NodeLoader::new(loader, number);
        self.loaded = Some(Arc::clone(&reader.loaded));
        self.growth = self.root.unload(&reader, 0).cast_signed();
    }
}

impl<T: Stored> Tree<T> {
    fn delete_freed_pages(&mut self, put: &mut dyn FnMut(PageChange)) {
        for page in std::mem::take(&mut self.unwritten.freed_pages) {
            if injected(InjectedBug::GonePageStays) {
                break;
            }
            put(PageChange { page, node: None, is_new: false });
        }
    }

    /// Appends the root reference that [`Pages::tree`] reads.
    pub(super) fn put_root(&self, out: &mut Vec<u8>) {
        self.root.put(out);
        put_varint(out, self.next_page);
    }
}

/// The position of the tree number within a collection's page numbers.
const TREE_SHIFT: u32 = 56;

/// Combines a tree number and a page number into a collection-wide page number.
pub(crate) fn page_number(tree: u8, page: u64) -> u64 {
    u64::from(tree) << TREE_SHIFT | page
}

/// A lazy loader of pages.
pub trait PageLoader: Debug + Send + Sync {
    /// Returns a page by its collection-wide number. If the page cannot be read, reports the error
    /// and returns `None`.
    fn page(&self, number: u64) -> Option<Bytes>;

    /// Reports a corrupt page.
    fn report_corruption(&self, damage: BadBytes);

    /// Returns whether a page is cheap to load again, so that a scan need not retain it.
    fn may_reread(&self) -> bool {
        false
    }
}

/// The source of a collection's pages.
pub enum Source {
    /// All pages, preloaded and keyed by number.
    Preloaded(BTreeMap<u64, Bytes>),
    /// Pages loaded on demand.
    Lazy(Arc<dyn PageLoader>),
}

/// The pages of a collection that is being opened.
pub struct Pages {
    location: (Slot, PageLocation),
    source: Source,
    /// The number of trees opened so far.
    trees: u8,
}

impl Pages {
    /// Prepares to open the collection at `location` in `slot` from `source`.
    pub fn new(slot: Slot, location: PageLocation, source: Source) -> Self {
        Self { location: (slot, location), source, trees: 0 }
    }

    /// Opens the next tree, reading its root reference from `cursor`.
    pub(super) fn tree<T: Stored>(&mut self, cursor: &mut Cursor<'_>) -> Result<Tree<T>, BadBytes> {
        let node_ref = NodeRef::take(cursor, 0)?;
        let tree = self.trees;
        self.trees += 1;
        let (node, loaded) = match &mut self.source {
            Source::Preloaded(rows) => (load_subtree(rows, tree, node_ref)?, None),
            Source::Lazy(loader) => {
                let reader = NodeLoader::new(loader, tree);
                (Link::lazy(node_ref, reader.clone()), Some(Arc::clone(&reader.loaded)))
            }
        };
        let root = Child::from_ref(node_ref, node);
        let next_page = cursor.varint()?;
        let growth = root.resident_bytes().cast_signed();
        let location = Some(self.location);
        Ok(Tree { root, location, next_page, unwritten: Unwritten::default(), loaded, growth })
    }

    /// Fails if a preloaded page is not referenced by any tree.
    pub(super) fn finish(&self) -> Result<(), BadBytes> {
        let Source::Preloaded(rows) = &self.source else { return Ok(()) };
        match rows.first_key_value() {
            Some((page, _)) => Err(BadBytes::new(format!("page {page:x} is unreferenced"))),
            None => Ok(()),
        }
    }
}

fn corrupt_page(problem: &str) -> BadBytes {
    BadBytes::new(format!("page: {problem}"))
}

/// A lazy loader for the nodes of one tree.
#[derive(Debug)]
struct NodeLoader {
    loader: Arc<dyn PageLoader>,
    tree: u8,
    loaded: Arc<LoadedNodes>,
}

impl NodeLoader {
    fn new(loader: &Arc<dyn PageLoader>, tree: u8) -> Arc<Self> {
        Arc::new(Self { loader: Arc::clone(loader), tree, loaded: Arc::default() })
    }
}

impl<T: Stored> LoadNode<T> for NodeLoader {
    fn loaded(&self) -> &LoadedNodes {
        &self.loaded
    }

    fn may_reread(&self) -> bool {
        self.loader.may_reread()
    }

    fn read(self: Arc<Self>, node_ref: NodeRef) -> Node<T> {
        let encoded = self.loader.page(page_number(self.tree, node_ref.page));
        let reader: Arc<dyn LoadNode<T>> = self.clone();
        let node = encoded.map(|encoded| {
            read_node(&encoded, node_ref, &mut |node_ref| {
                Ok(Link::lazy(node_ref, Arc::clone(&reader)))
            })
        });
        match node {
            Some(Ok(node)) => return node,
            Some(Err(error)) => self.loader.report_corruption(error),
            None => {}
        }
        Node::Leaf(Vec::new())
    }
}

fn load_subtree<T: Stored>(
    rows: &mut BTreeMap<u64, Bytes>,
    tree: u8,
    node_ref: NodeRef,
) -> Result<Link<T>, BadBytes> {
    // Remove the page, so that a corrupt tree cannot reference it twice.
    let encoded =
        rows.remove(&page_number(tree, node_ref.page)).ok_or_else(|| corrupt_page("missing"))?;
    let node = read_node(&encoded, node_ref, &mut |node_ref| load_subtree(rows, tree, node_ref))?;
    Ok(Link::Loaded(Arc::new(node)))
}

/// Decodes a node that has no children.
pub(super) fn decode_leaf<T: Stored>(
    encoded: &Bytes,
    node_ref: NodeRef,
) -> Result<Node<T>, BadBytes> {
    read_node(encoded, node_ref, &mut |_| Err(corrupt_page("not a leaf")))
}

/// Decodes a node, using `link` to resolve its children.
fn read_node<T: Stored>(
    encoded: &Bytes,
    node_ref: NodeRef,
    link: &mut dyn FnMut(NodeRef) -> Result<Link<T>, BadBytes>,
) -> Result<Node<T>, BadBytes> {
    /// Deeper than any valid tree, whose item count fits in a word.
    const DEPTH_MAX: usize = 64;
    if node_ref.depth >= DEPTH_MAX {
        return Err(corrupt_page("tree is too deep or cyclic"));
    }
    let mut cursor = Cursor::new(encoded);
    let is_inner = cursor.u8()? > 0;
    let entry_count = cursor.varint()?;
    let node = if is_inner {
        if entry_count == 0 || entry_count > WIDTH as u64 {
            return Err(corrupt_page("invalid child count"));
        }
        let children = (0..entry_count).map(|_| {
            let node_ref = NodeRef::take(&mut cursor, node_ref.depth + 1)?;
            Ok(Child::from_ref(node_ref, link(node_ref)?))
        });
        Node::Inner(children.collect::<Result<_, BadBytes>>()?)
    } else {
        let items = (0..entry_count).map(|_| T::take(&mut cursor, encoded));
        Node::Leaf(items.collect::<Result<_, _>>()?)
    };
    if node.count() != node_ref.count || !cursor.is_empty() {
        return Err(corrupt_page("item count or length mismatch"));
    }
    Ok(node)
}

impl NodeRef {
    /// Decodes a child reference written by [`Child::put`].
    fn take(cursor: &mut Cursor<'_>, depth: usize) -> Result<Self, BadBytes> {
        let count = usize::try_from(cursor.varint()?);
        let count = count.map_err(|_| corrupt_page("item count overflow"))?;
        Ok(Self { count, page: cursor.varint()?, depth })
    }
}

impl<T> Child<T> {
    fn from_ref(node_ref: NodeRef, node: Link<T>) -> Self {
        Self {
            count: node_ref.count,
            node,
            mark: PageMark::clean(node_ref.page),
            rank: Rank::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::sorted_set::Scored;
    use crate::hash64;

    fn recorder(pages: &mut BTreeMap<u64, Vec<u8>>) -> impl FnMut(PageChange) {
        |PageChange { page, node, is_new }| {
            assert_eq!(pages.remove(&page).is_none(), is_new);
            if let Some(node) = node {
                node.put(pages.entry(page).or_default());
            }
        }
    }

    /// Replicas write at different times, and earlier releases did so after each allocation.
    #[test]
    fn pages_do_not_depend_on_when_they_are_written() {
        let (mut eager, mut lazy) = (Tree::<Scored>::default(), Tree::<Scored>::default());
        let (mut eager_pages, mut lazy_pages) = (BTreeMap::new(), BTreeMap::new());
        eager.write_whole(&mut recorder(&mut eager_pages));
        lazy.write_whole(&mut recorder(&mut lazy_pages));
        let mut draws = (0..).map(|seed| hash64(seed, b"") as usize);
        let mut below = |end: usize| draws.next().unwrap() % end;
        for step in 0..900 {
            for _ in 0..below(40) {
                let at = below(eager.len() + 1);
                if below(800) > step {
                    let item = Scored { score: step as f64, name: (&Bytes::new()).into() };
                    eager.insert(at, item.clone());
                    lazy.insert(at, item);
                } else {
                    assert_eq!(eager.remove(at), lazy.remove(at));
                }
            }
            eager.write(&mut recorder(&mut eager_pages));
            lazy.allocate(&mut recorder(&mut lazy_pages));
            assert!(eager_pages.keys().eq(lazy_pages.keys()), "step {step}");
            let pages_max = below(150);
            let dirty = lazy.write_beyond(pages_max, &mut recorder(&mut lazy_pages));
            let outdated = eager_pages.iter().zip(&lazy_pages).filter(|(a, b)| a != b).count();
            assert!(outdated <= dirty && dirty <= pages_max, "step {step}");
        }
    }
}
