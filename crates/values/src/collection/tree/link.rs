//! Lazily loaded tree nodes.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::{Child, Node, TreeItem};

/// A pointer to a node, which may still have to be loaded from its page.
#[derive(Clone, Debug)]
pub(in crate::collection) enum Link<T> {
    Loaded(Arc<Node<T>>),
    /// A lazily loaded node. Shared between copies of the tree, so that its page is read only once.
    Lazy(Arc<LazyNode<T>>),
}

/// See [`Link::Lazy`].
#[derive(Debug)]
pub(in crate::collection) struct LazyNode<T> {
    node: OnceLock<Arc<Node<T>>>,
    node_ref: NodeRef,
    reader: Arc<dyn LoadNode<T>>,
}

/// A reference to a node's page.
#[derive(Clone, Copy, Debug)]
pub(in crate::collection) struct NodeRef {
    /// The page number.
    pub(in crate::collection) page: u64,
    /// The number of items in the subtree.
    pub(in crate::collection) count: usize,
    /// The node's depth, 0 for the root.
    pub(in crate::collection) depth: usize,
}

/// The lazily loaded nodes of a tree and its copies.
#[derive(Debug, Default)]
pub(in crate::collection) struct LoadedNodes {
    pub(in crate::collection) is_complete: AtomicBool,
    pub(in crate::collection) bytes: AtomicUsize,
}

impl<T: TreeItem> LazyNode<T> {
    fn read(&self) -> Arc<Node<T>> {
        Arc::new(Arc::clone(&self.reader).read(self.node_ref))
    }

    fn charge(&self, node: Arc<Node<T>>) -> Arc<Node<T>> {
        self.reader.loaded().bytes.fetch_add(node.memory(), Ordering::Relaxed);
        node
    }
}

/// A loader of nodes.
pub(in crate::collection) trait LoadNode<T>: Debug + Send + Sync {
    /// Loads a node. Returns an empty leaf if its page cannot be read.
    fn read(self: Arc<Self>, node_ref: NodeRef) -> Node<T>;

    /// Returns the account to which retained nodes are charged.
    fn loaded(&self) -> &LoadedNodes;

    /// Returns whether a node is cheap to read again, so that a scan need not retain it.
    fn may_reread(&self) -> bool;

    /// Returns the encoding of a [packed](super::packed) leaf.
    fn packed(&self) -> Option<&Bytes> {
        None
    }
}

impl<T: TreeItem> Link<T> {
    pub(in crate::collection) fn lazy(node_ref: NodeRef, reader: Arc<dyn LoadNode<T>>) -> Self {
        Self::Lazy(Arc::new(LazyNode { node: OnceLock::new(), node_ref, reader }))
    }

    pub(in crate::collection) fn get(&self) -> &Arc<Node<T>> {
        match self {
            Self::Loaded(node) => node,
            Self::Lazy(unread) => unread.node.get_or_init(|| unread.charge(unread.read())),
        }
    }

    /// Returns the encoding of the node, if it is a [packed](super::packed) leaf.
    pub(in crate::collection) fn packed(&self) -> Option<&Bytes> {
        if let Self::Lazy(lazy) = self { lazy.reader.packed() } else { None }
    }

    /// Returns the children of an interior node. Loads the node, but does not unpack a leaf.
    pub(in crate::collection) fn children(&self) -> &[Child<T>] {
        match self.packed().is_none().then(|| &**self.get()) {
            Some(Node::Inner(children)) => children,
            _ => &[],
        }
    }

    /// Returns the node if it is in memory.
    pub(in crate::collection) fn resident(&self) -> Option<&Arc<Node<T>>> {
        match self {
            Self::Loaded(node) => Some(node),
            Self::Lazy(lazy) => lazy.node.get(),
        }
    }

    /// Returns the node. If it has to be loaded, the tree retains it only if `retains` agrees.
    pub(super) fn peek(&self, retains: impl FnOnce(&Node<T>) -> bool) -> Arc<Node<T>> {
        match self {
            Self::Lazy(lazy) if lazy.node.get().is_none() && lazy.reader.may_reread() => {
                let node = lazy.read();
                if retains(&node) {
                    Arc::clone(lazy.node.get_or_init(|| lazy.charge(node)))
                } else {
                    node
                }
            }
            _ => Arc::clone(self.get()),
        }
    }

    /// Returns the node for modification, cloning it first if it is shared.
    pub(in crate::collection) fn make_mut(&mut self) -> &mut Node<T> {
        if let Self::Lazy(_) = self {
            *self = Self::Loaded(Arc::clone(self.get()));
        }
        match self {
            Self::Loaded(node) => Arc::make_mut(node),
            Self::Lazy(_) => unreachable!("the node was just loaded"),
        }
    }

    pub(in crate::collection) fn into_node(self) -> Node<T> {
        let node = Arc::clone(self.get());
        drop(self);
        Arc::unwrap_or_clone(node)
    }
}
