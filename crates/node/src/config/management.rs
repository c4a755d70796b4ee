//! The settings by which a node manages its cluster: membership, placement, Sentinel, backups,
//! auditing and the console.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use kontiki_client::Options;
use tokio::sync::watch;

/// The management settings of a node. By default, it changes nothing on its own.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Management {
    /// The number of nodes, which enables automatic membership. Their ids start at 1, and
    /// [`Settings::peers`](crate::Settings::peers) has their addresses.
    pub cluster_size: Option<u64>,
    /// The configured replication factor. A value that is sent while the node runs becomes the
    /// cluster's.
    pub replicas: watch::Sender<Option<usize>>,
    /// The node's failure domain; empty if it has none.
    pub zone: String,
    /// The name by which Sentinel clients ask for the master.
    pub sentinel_name: String,
    /// The listen address for clients that need a dedicated Sentinel port.
    pub sentinel_listen: Option<SocketAddr>,
    /// The file to which audit records are appended.
    pub audit_log: Option<PathBuf>,
    /// The schedule of backups.
    pub backups: Option<BackupSchedule>,
    /// Whether to serve the web console and `/api`.
    pub console: bool,
    /// The host names under which the console may be opened, besides the advertised one.
    pub console_hosts: Vec<String>,
    /// The listen address of the console over TLS, which then leaves the plain HTTP port.
    pub console_tls_listen: Option<SocketAddr>,
    /// A switch for fault injection. While it is set, the node exchanges nothing with its peers but
    /// the console's reports.
    pub isolation: Arc<AtomicBool>,
}

impl Default for Management {
    fn default() -> Self {
        Self {
            cluster_size: None,
            replicas: watch::Sender::new(None),
            zone: String::new(),
            sentinel_name: "mymaster".to_owned(),
            sentinel_listen: None,
            audit_log: None,
            backups: None,
            console: false,
            console_hosts: Vec::new(),
            console_tls_listen: None,
            isolation: Arc::default(),
        }
    }
}

/// A schedule of backups. The nodes that have one agree on which of them takes each backup.
#[derive(Clone, Debug)]
pub struct BackupSchedule {
    /// The time between the starts of two backups.
    pub interval: Duration,
    /// The storage of the backups.
    pub destination: Arc<dyn BackupDestination>,
}

/// The storage of scheduled backups.
pub trait BackupDestination: Debug + Send + Sync {
    /// Backs up the store at these addresses, and then applies the retention policy. The backup's
    /// name is `prefix` followed by `timestamp`. Only backups with that prefix may be deleted.
    /// Returns the backup's location. Runs on a thread of its own.
    ///
    /// # Errors
    /// Returns the reason why there is no new backup.
    fn back_up(
        &self,
        addresses: &[String],
        options: Options,
        prefix: &str,
        timestamp: &str,
    ) -> Result<String, String>;
}
