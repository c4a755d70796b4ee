//! Construction of a group's state machine with its slot ownership component.

use std::sync::Arc;

use kontiki_kv::{Machine, MachineError, QueryAnswer};
use kontiki_replica::ownership::{self, CONTROLLER, OwnershipBuilder};
use kontiki_shard::{Answer, Configuration, Query};
use kontiki_types::{GroupId, LogTime};
use kontiki_values::Store;

/// Opens a group's state machine.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn machine<S: Store>(store: S) -> Result<Machine<S>, MachineError> {
    Machine::open(store)?.with_ownership_factory(Box::new(OwnershipBuilder))
}

/// Returns the controller's latest applied slot configuration, or `None` for other groups.
pub fn configuration<S: Store>(group: GroupId, machine: &Machine<S>) -> Option<Arc<Configuration>> {
    if group != CONTROLLER {
        return None;
    }
    let query = ownership::encode_query(&Query::Configuration { at: None });
    let Ok(QueryAnswer::Reply(reply)) = machine.query(&query, LogTime(0)) else { return None };
    match ownership::decode_query_reply(&reply) {
        Ok(Answer::Configuration { found, .. }) => found.map(Arc::new),
        _ => None,
    }
}
