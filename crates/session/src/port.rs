//! The kinds of Redis port, and a node's address for each.

use kontiki_routing::NodeInfo;

/// The kind of Redis port that is advertised to a client, which is the kind that it connected to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Port {
    /// Plaintext.
    #[default]
    Plain,
    /// TLS.
    Tls,
}

impl Port {
    /// Returns the node's ordinary address of this kind and that of its cluster port; either may be
    /// empty.
    pub(crate) fn addresses(self, info: &NodeInfo) -> (&str, &str) {
        match self {
            Self::Plain => (&info.resp, &info.resp_cluster),
            Self::Tls => (&info.resp_tls, &info.resp_cluster_tls),
        }
    }

    /// Returns the address that the slot map and `MOVED` name.
    pub(crate) fn address(self, info: &NodeInfo) -> &str {
        match self.addresses(info) {
            (ordinary, "") => ordinary,
            (_, cluster) => cluster,
        }
    }

    /// Returns whether the node has a port of this kind.
    pub(crate) fn exists_on(self, info: &NodeInfo) -> bool {
        !self.address(info).is_empty()
    }
}
