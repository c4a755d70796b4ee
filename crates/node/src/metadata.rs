//! The node's [cluster metadata](kontiki_driver::metadata), shared by its tasks.

use kontiki_driver::metadata::{MetadataView, successor};
use kontiki_net::proto::NodeProfile;
use tokio::sync::watch;

#[derive(Debug)]
pub(crate) struct ClusterMetadata(watch::Sender<MetadataView>);

impl ClusterMetadata {
    pub(crate) fn new(own: NodeProfile) -> Self {
        Self(watch::Sender::new(MetadataView { own, ..MetadataView::default() }))
    }

    pub(crate) fn view(&self) -> MetadataView {
        self.0.borrow().clone()
    }

    /// Returns this node's profile.
    pub(crate) fn own(&self) -> NodeProfile {
        self.0.borrow().own.clone()
    }

    /// Returns a receiver that is notified of every change.
    pub(crate) fn changes(&self) -> watch::Receiver<MetadataView> {
        self.0.subscribe()
    }

    /// Runs `change`, which returns whether it has changed anything.
    pub(crate) fn modify(&self, change: impl FnOnce(&mut MetadataView) -> bool) {
        self.0.send_if_modified(change);
    }

    /// Changes this node's profile.
    pub(crate) fn update(&self, change: impl FnOnce(&mut NodeProfile)) {
        self.modify(|view| {
            let before = view.own.clone();
            change(&mut view.own);
            view.own != before
        });
    }

    /// Sets the cluster's replication factor. 0 unsets it.
    pub(crate) fn set_replicas(&self, replicas: u64) {
        self.update(|own| own.replicas = successor(own.replicas, replicas));
    }
}
