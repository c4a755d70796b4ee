//! Server selection behind a load balancer.
//!
//! A Kubernetes Service, or a DNS name with several records, picks a server for each connection. So
//! a command samples the servers behind its URL, and pins one by its `run_id`. Every later
//! connection checks that id.
//!
//! The nodes of a Redis Cluster are identified by their node ids instead, and those of a Kontiki
//! store are interchangeable. A server that forbids `INFO` cannot be pinned.

use std::time::Duration;

use anyhow::{Result, bail};

use super::connection::{Info, LinkDown};
use super::source::Source;

/// The number of connections that sample a URL. They miss one of two random backends once in 32,768
/// runs.
const SAMPLES: usize = 16;
/// Bounds the sampling, since a backend may be far away or unreachable.
const SAMPLING_TIMEOUT: Duration = Duration::from_secs(5);

/// Pins the best server behind a URL that has not been used yet. See [`repin`].
pub(crate) async fn pin(source: &Source) -> Result<Source> {
    let first = source.probe().await?.info_if_available("default").await?;
    sample(source, first).await
}

/// Pins the primary behind the URL, or else a replica.
///
/// # Errors
/// [`LinkDown`] if the URL reaches servers with different data, as it may during a failover.
pub(crate) async fn repin(source: &Source) -> Result<Source> {
    let first = source.dial().await?.info_if_available("default").await?;
    sample(source, first).await
}

async fn sample(source: &Source, first: Info) -> Result<Source> {
    if first.get("run_id").is_none() || first.is_cluster() || first.is_kontiki() {
        return Ok(source.pinned_to(None));
    }
    let mut servers = vec![first];
    let sample_others = async {
        for _ in 1..SAMPLES {
            // A backend that is down is no candidate.
            servers.extend(async { source.dial().await?.info("default").await }.await);
        }
    };
    let _ = tokio::time::timeout(SAMPLING_TIMEOUT, sample_others).await;
    match choose(&servers) {
        Some(best) => Ok(source.pinned_to(best.get("run_id"))),
        None => bail!(LinkDown(format!(
            "{source} reaches several servers that do not replicate each other\nhint: name one \
             server instead of their load balancer"
        ))),
    }
}

/// Returns the server with the newest data, or `None` if the servers have different histories.
fn choose(servers: &[Info]) -> Option<&Info> {
    let is_primary = |info: &Info| !info.is_replica() || info.is_demoted();
    let best =
        servers.iter().max_by_key(|info| (is_primary(info), !info.is_disconnected_replica()))?;
    let shares = |info: &Info, field| info.get(field) == best.get(field);
    let is_related = |info: &Info| {
        shares(info, "run_id") || shares(info, "master_replid") || info.is_disconnected_replica()
    };
    servers.iter().all(is_related).then_some(best)
}

#[cfg(test)]
mod tests {
    use kontiki_resp::Reply;

    use super::*;

    #[test]
    fn prefers_the_primary_and_refuses_unrelated_servers() {
        let primary = "run_id:primary role:master master_replid:1";
        let replica = "run_id:replica role:slave master_replid:1 master_link_status:up";
        let syncing = "run_id:syncing role:slave master_replid:2 master_link_status:down";
        let demoted = "run_id:demoted role:slave master_replid:1 master_link_status:down \
                       master_host:127.0.0.1 master_port:0";
        let other = "run_id:other role:master master_replid:3";
        for (servers, expected) in [
            (&[replica, primary, syncing][..], Some("primary")),
            (&[replica, syncing], Some("replica")),
            (&[demoted, replica], Some("demoted")),
            (&[syncing], Some("syncing")),
            // The first replica makes a primary change its replication id.
            (&[primary, "run_id:primary role:master master_replid:4"], Some("primary")),
            (&[primary, other], None),
            (&[replica, other], None),
        ] {
            let info = |text: &&str| Info::from(&Reply::Bulk(text.replace(' ', "\r\n").into()));
            let infos: Vec<Info> = servers.iter().map(info).collect();
            assert_eq!(choose(&infos).and_then(|it| it.get("run_id")), expected, "{servers:?}");
        }
    }
}
