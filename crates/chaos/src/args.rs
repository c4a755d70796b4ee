//! The flags of `kontiki chaos`.

use std::path::PathBuf;

use clap::Parser;

/// The settings of a run.
#[derive(Parser, Debug)]
#[command(after_help = "The last line is the verdict. Exits with 1 if a history is not strictly \
                  serializable, a request hangs, a node exits, exceeds its memory or does not \
                  recover, a sick node stops the others, \
                        the replicas differ, or a backup does not restore to the same \
                  data. So does a run that is interrupted or cannot start.\n\n\
                  Example:\n  kontiki chaos --seconds 60 --history history.jsonl")]
pub struct ChaosArgs {
    /// Number of nodes, from 3 to 9.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=9))]
    pub(crate) nodes: u64,
    /// Number of data groups. 1 is an unsharded store.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=64))]
    pub(crate) groups: u64,
    /// Number of replicas of each group [default: one on every node].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=9))]
    pub(crate) replicas: Option<u64>,
    /// Generate operator actions instead of faults: add and remove nodes, change the replication
    /// factor, and empty, return and roll back disks. Ends with `kill -9` of all nodes, and
    /// `recover-with-loss` from a random majority.
    #[arg(long, conflicts_with_all = ["history", "timeline"])]
    pub(crate) operations: bool,
    /// With --operations: adopt `groups = "auto"` and a short `replace-after`, and add lost and
    /// flapping nodes, a lost zone, and pauses.
    #[arg(long, requires = "operations")]
    pub(crate) auto_groups: bool,
    /// Start the nodes with `pipeline-order = "slot"`, the order that cluster clients get.
    #[arg(long)]
    pub(crate) order_per_slot: bool,
    /// The executable that runs the nodes, such as another build [default: this one].
    #[arg(long, value_name = "FILE")]
    pub(crate) binary: Option<PathBuf>,
    /// Duration of the workloads, in seconds. The final checks follow.
    #[arg(long, default_value_t = 60)]
    pub(crate) seconds: u64,
    /// Random seed for settings, faults and commands
    /// [default: different for each run]. Real processes are
    /// not deterministic, so a seed does not reproduce a run exactly.
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Number of concurrent clients on strings, and again on lists.
    #[arg(long, default_value_t = 12)]
    pub(crate) clients: u64,
    /// Write the history of the strings to this file, as JSON lines (see
    /// docs/internals/formats.md).
    #[arg(long, value_name = "FILE")]
    pub(crate) history: Option<PathBuf>,
    /// Write the HTML timeline of a violation to this file [default: a file in --dir].
    #[arg(long, value_name = "FILE")]
    pub(crate) timeline: Option<PathBuf>,
    /// Directory for the nodes' data, which must not exist yet [default: a temporary directory].
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    /// Keep the directory. By default, it is removed after a successful run.
    #[arg(long)]
    pub(crate) keep: bool,
}
