//! A chain of pipelined writes that travel separately, over a lossy network.
//!
//! A gateway of 0.6.0 sends such chains if `output-bytes-max` is too small for runs. Each write names
//! its predecessor, and the state machine must defer it until that one is applied. No current
//! gateway sends chains, so this scenario builds them itself.

use std::time::Duration;

use kontiki_commands::command::{Parsed, parse};
use kontiki_commands::{Proposal, WriteRequest};
use kontiki_routing::{RETENTION_MILLIS, RequestBody, Response, SessionWrite};
use kontiki_types::{ClientId, ClusterVersion, Incarnation, LogTime, Seq, Slot};
use kontiki_values::Reply;

use crate::invariants::{Checked, Violation};
use crate::network::Quality;
use crate::store_cluster::{StoreCluster, StoreConfig};

const LENGTH: u64 = 8;

/// Increments a counter in a chain. Each reply must be the position of its write.
pub(super) fn keeps_its_order(seed: u64) -> Checked {
    let config = StoreConfig { newest: ClusterVersion::SIXTH, ..StoreConfig::default() };
    let mut cluster = StoreCluster::new(config, seed);
    cluster.run(Duration::from_secs(1))?;
    cluster.network().set_quality(Quality::unreliable());
    let gateway = cluster.node_ids()[0];
    let now = cluster.log_time_of(gateway).unwrap_or(LogTime(0));
    let mut tickets = Vec::new();
    for position in 1..=LENGTH {
        tickets.push(cluster.request(gateway, increment(position, now)));
        cluster.run(Duration::from_millis(2))?;
    }
    cluster.run(Duration::from_secs(5))?;
    for response in cluster.take_responses() {
        let Some(Response::Reply(reply)) = response.answer else { continue };
        let position = 1 + tickets.iter().take_while(|it| **it != Some(response.ticket)).count();
        if reply != Reply::Integer((position as u64).cast_signed()) {
            let message = format!("increment {position} returns {reply:?}");
            return Err(Violation::new("Commands of a connection keep their order", message));
        }
    }
    Ok(())
}

fn increment(position: u64, now: LogTime) -> RequestBody {
    let Ok(Parsed::Write(write)) = parse(&["INCR".into(), "counter".into()], 0) else {
        unreachable!("INCR is a write")
    };
    let mut command = Vec::new();
    write.encode(&mut command);
    let client = ClientId { incarnation: Incarnation(1), boot: 0, connection: 0 };
    let seq = Seq(position);
    let request = WriteRequest {
        client,
        seq,
        low: Seq(1),
        deadline: LogTime(now.0 + RETENTION_MILLIS),
        precondition: (position > 1)
            .then(|| Seq(position - 1))
            .map(kontiki_commands::Precondition::After),
        slot: Slot::default(),
        command: command.into(),
    };
    let proposal = Proposal::write(LogTime(0), request).to_bytes();
    RequestBody::Write(SessionWrite { client, seq, proposal })
}
