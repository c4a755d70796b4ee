//! The settings by which a node manages its cluster: membership, placement, Sentinel, backups,
//! auditing and the console.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use kontiki_client::Options;
use kontiki_replica::membership::AutomationSettings;
use kontiki_session::host::PipelineOrder;
use tokio::sync::watch;

/// The management settings of a node. By default, it changes nothing on its own.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Management {
    /// The number of nodes, which enables automatic membership. Their ids start at 1, and
    /// [`Settings::peers`](crate::Settings::peers) has their addresses.
    pub cluster_size: Option<u64>,
    /// Whether the node stays alone: it admits no other nodes, and rejects a directory that knows
    /// any. Settings that bootstrap by default can then never be those of a cluster's member.
    pub is_single_node: bool,
    /// The configured replication factor. It becomes the cluster's once all nodes have it.
    pub replicas: watch::Sender<Option<usize>>,
    /// The settings `groups = "auto"` and `replace-after`, which may change while the node runs. With
    /// the former, [`Settings::groups`](crate::Settings::groups) is ignored.
    pub automation: watch::Sender<AutomationSettings>,
    /// The node's failure domain; empty if it has none.
    pub zone: String,
    /// The initial order of plain connections' pipelines, which an operator can change at runtime.
    pub pipeline_order: PipelineOrder,
    /// The name by which Sentinel clients ask for the master.
    pub sentinel_name: String,
    /// The listen address for clients that need a dedicated Sentinel port.
    pub sentinel_listen: Option<SocketAddr>,
    /// The file to which audit records are appended.
    pub audit_log: Option<PathBuf>,
    /// The schedule of backups.
    pub backups: Option<BackupSchedule>,
    /// The backup that a new cluster restores before it serves clients.
    pub restore: Option<Arc<dyn RestoreSource>>,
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
            is_single_node: false,
            replicas: watch::Sender::new(None),
            automation: watch::Sender::default(),
            zone: String::new(),
            pipeline_order: PipelineOrder::default(),
            sentinel_name: "mymaster".to_owned(),
            sentinel_listen: None,
            audit_log: None,
            backups: None,
            restore: None,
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

    /// Returns whether there is a backup with this prefix that is no older than `timestamp`. If not,
    /// one is taken at once. Runs on a thread of its own.
    fn has_backup_since(&self, _prefix: &str, _timestamp: &str) -> bool {
        true
    }

    /// Returns warnings about the stored backups, as of the last one. They appear in the health
    /// verdict, which needs no credentials.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns whether the last backup failed for lack of a snapshot barrier.
    fn lacks_barrier(&self) -> bool {
        false
    }

    /// Returns whether the retention policy could not be applied after the last backup.
    fn is_retention_blocked(&self) -> bool {
        false
    }
}

/// The source of the restore at bootstrap. Its methods run on a thread of their own.
pub trait RestoreSource: Debug + Send + Sync {
    /// Chooses and verifies a backup. Returns a line of text that identifies it across restarts.
    ///
    /// # Errors
    /// Returns the reason why there is no usable backup. The call is retried.
    fn choose(&self) -> Result<String, String>;

    /// Returns why the last call failed, in one line for clients without credentials. It must not
    /// name a location.
    fn public_reason(&self) -> Option<String> {
        None
    }

    /// Writes the chosen backup to the store at these addresses, which accepts only
    /// [stored keys](kontiki_client::Client::load_stored). Must be idempotent.
    ///
    /// # Errors
    /// Returns the reason why the restore is incomplete. The call is retried.
    fn restore(&self, backup: &str, addresses: &[String], options: Options) -> Result<(), String>;
}
