//! The transactions of cluster version 2, which gateways run until all nodes are upgraded.

mod gateway;
mod native;

use kontiki_kv::command::keyspace::SwapDb;
use kontiki_kv::command::{Parsed, Spread};
use kontiki_types::ClusterVersion;

use super::args::is_whole_keyspace;
use super::cluster::CROSS_SLOT;
use super::error;
use super::txn::coordinated::CoordinatedTxn;
use super::txn::plan::{Plan, Planner};
pub(crate) use gateway::Gateway;
pub use native::NativeTxn;

/// Returns the closest plan to a coordinated transaction that a store without coordinators has.
pub(crate) fn replan(planner: &Planner<'_>, mut txn: CoordinatedTxn) -> Plan {
    let command = match txn.commands() {
        Some([command]) if txn.unwraps_reply => command.clone(),
        Some(all) if all.iter().any(is_whole_keyspace) => return Plan::Reply(error(CROSS_SLOT)),
        _ => Parsed::Write(txn.write.clone()),
    };
    let lacks_locks =
        planner.routing.laggard.is_some_and(|laggard| laggard.level < ClusterVersion::SECOND);
    if command.data::<SwapDb>().is_some() {
        txn = CoordinatedTxn::from_command(command, planner.routing);
    } else if is_whole_keyspace(&command)
        || lacks_locks && matches!(command.spread(), Spread::BySlot { .. })
    {
        return planner.scatter(command);
    }
    txn.is_pipelined = false;
    Plan::Coordinated(Box::new(txn))
}
