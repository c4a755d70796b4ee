//! Lazily loaded tree nodes.

use std::fmt::Debug;
use std::sync::{Arc, OnceLock};

use super::Node;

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

/// A loader of nodes.
pub(in crate::collection) trait LoadNode<T>: Debug + Send + Sync {
    /// Loads a node. Returns an empty leaf if its page cannot be read.
    fn read(self: Arc<Self>, node_ref: NodeRef) -> Node<T>;
}

impl<T: Clone> Link<T> {
    pub(in crate::collection) fn lazy(node_ref: NodeRef, reader: Arc<dyn LoadNode<T>>) -> Self {
        Self::Lazy(Arc::new(LazyNode { node: OnceLock::new(), node_ref, reader }))
    }

    pub(in crate::collection) fn get(&self) -> &Arc<Node<T>> {
        match self {
            Self::Loaded(node) => node,
            Self::Lazy(unread) => unread
                .node
                .get_or_init(|| Arc::new(Arc::clone(&unread.reader).read(unread.node_ref))),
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
