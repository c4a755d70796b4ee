//! The lineage of a cluster: the clusters whose backups were restored into it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_net::proto::{Ancestor, FinishRestoreRequest, MergeLineageRequest};
use tonic::{Code, Response};

use crate::client::Client;
use crate::error::Error;
use crate::nodes::NodeChannel;
use crate::retry::CallKind;

/// The most ancestors that are kept. Those restored first are forgotten first.
const ANCESTORS_MAX: usize = 64;

/// The id that stands for every cluster.
const ANY_CLUSTER: u64 = 0;

/// The direct and indirect ancestors of a cluster, each with the time at which its backup was
/// restored, in Unix milliseconds. Merging keeps the later time, so copies converge in any order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage(BTreeMap<u64, u64>);

impl Lineage {
    /// Returns the lineage of data whose origin was not recorded before `time_ms`. It may descend
    /// from any cluster that had ended by then.
    pub fn unknown_before(time_ms: u64) -> Self {
        Self::from_iter([(ANY_CLUSTER, time_ms)])
    }

    /// Returns whether this lineage continues `cluster`, whose last backup has this time. An
    /// ancestor that took a backup after it was restored elsewhere is a fork instead.
    pub fn supersedes(&self, cluster: u64, last_backup_ms: u64) -> bool {
        [cluster, ANY_CLUSTER]
            .iter()
            .filter_map(|id| self.0.get(id))
            .any(|at| last_backup_ms <= *at)
    }

    /// Returns each ancestor's cluster id and time of restore.
    pub fn iter(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().map(|(cluster, time)| (*cluster, *time))
    }

    #[doc(hidden)]
    pub fn from_proto(ancestors: &[Ancestor]) -> Self {
        ancestors.iter().map(|it| (it.cluster_id, it.restored_at_ms)).collect()
    }

    #[doc(hidden)]
    pub fn to_proto(&self) -> Vec<Ancestor> {
        self.iter()
            .map(|(cluster_id, restored_at_ms)| Ancestor { cluster_id, restored_at_ms })
            .collect()
    }
}

impl FromIterator<(u64, u64)> for Lineage {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(ancestors: I) -> Self {
        let mut ancestors: Vec<_> = ancestors.into_iter().collect();
        ancestors.sort_unstable_by_key(|&(cluster, time)| (Reverse(time), cluster));
        let mut lineage = BTreeMap::new();
        for (cluster, time) in ancestors {
            if lineage.len() < ANCESTORS_MAX {
                lineage.entry(cluster).or_insert(time);
            }
        }
        Self(lineage)
    }
}

impl Client {
    /// Durably adds `ancestors` to the cluster's lineage, and returns the whole of it.
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// # Cancel safety
    /// Cancel safe: the call is idempotent.
    pub async fn merge_lineage(&self, ancestors: &Lineage) -> Result<Lineage, Error> {
        let attempt =
            |node: NodeChannel, request| async move { node.kv().merge_lineage(request).await };
        let request = MergeLineageRequest { ancestors: ancestors.to_proto(), is_relayed: false };
        let response = self.call(CallKind::Idempotent, request, attempt).await?;
        Ok(Lineage::from_proto(&response.ancestors))
    }

    /// Ends a restore, given the value of the backup's settings key. Returns `false` if the store is
    /// not upgraded from 0.6.0 yet.
    ///
    /// # Errors
    /// See [`Error`].
    #[doc(hidden)]
    pub async fn finish_restore(
        &self,
        settings: Bytes,
        adopts_settings: bool,
    ) -> Result<bool, Error> {
        let request =
            |session| FinishRestoreRequest { session: Some(session), settings, adopts_settings };
        let attempt = |node: NodeChannel, request| async move {
            match node.kv().finish_restore(request).await {
                Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(false)),
                response => response.map(|response| response.map(|_| true)),
            }
        };
        self.write(0, None, request, attempt).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_latest_restores() {
        let lineage: Lineage = (1..=100).map(|id| (id, id)).chain([(1, 500), (100, 7)]).collect();
        assert_eq!(lineage.iter().count(), ANCESTORS_MAX);
        assert!(lineage.supersedes(1, 500) && lineage.supersedes(100, 100));
        assert!(!lineage.supersedes(1, 501) && !lineage.supersedes(2, 0));
    }
}
