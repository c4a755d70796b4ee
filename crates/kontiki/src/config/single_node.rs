//! The single node, which runs without any setting about membership.
//!
//! It bootstraps an empty directory unasked. That is safe because it admits no other nodes: a member
//! of a cluster has always been started with one of these settings.

use super::Config;

impl Config {
    /// Returns the first setting that only a member of a cluster needs, or `None` for a single node.
    ///
    /// Members need `id` or `cluster-size`. The others reveal a member whose id is missing.
    pub(crate) fn membership_setting(&self) -> Option<&'static str> {
        let settings = [
            ("id", self.id.is_some()),
            ("cluster-size", self.cluster_size.is_some()),
            ("peer", !self.peer.is_empty()),
            ("peer-template", self.peer_template.is_some()),
            ("join", self.join.is_some()),
            ("hostname", self.hostname.is_some()),
            ("replicas", self.replicas.is_some_and(|replicas| replicas > 1)),
            ("cluster-secret", self.cluster_secret.is_some()),
            ("cluster-secret-file", self.cluster_secret_file.is_some()),
            ("tls-peer-certificates", self.tls_peer_certificates),
        ];
        settings.into_iter().find(|(_, is_set)| *is_set).map(|(name, _)| name)
    }

    pub(crate) fn is_single_node(&self) -> bool {
        self.membership_setting().is_none()
    }
}
