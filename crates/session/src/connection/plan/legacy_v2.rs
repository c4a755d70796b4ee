//! The plans of cluster version 2, which has no coordinators.

use kontiki_commands::command::keyspace::SwapDb;
use kontiki_commands::command::{Parsed, Spread};
use kontiki_types::ClusterVersion;

use super::{Plan, Planner};
use crate::connection::args::is_whole_keyspace;
use crate::connection::cluster::CROSS_SLOT;
use crate::connection::error;
use crate::connection::operation::coordinated::CoordinatedTxn;

/// Returns the closest plan to a coordinated transaction that a store without coordinators has.
pub(super) fn replan(planner: &Planner<'_>, mut txn: CoordinatedTxn) -> Plan {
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
    Plan::Coordinated(Box::new(txn))
}
