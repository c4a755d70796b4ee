//! The planner's choice for each kind of request and setting.

use kontiki_commands::command::scripts::{exec, needs_leader};
use kontiki_commands::command::{Parsed, parse};

use super::*;
use crate::connection::plan::{Plan, RequestPlanner};

/// Returns the strategy for a command, or for the `EXEC` of commands that each end with `;`.
fn strategy(request: &str, routing: &RoutingTable, may_span: bool) -> &'static str {
    let parse = |line: &str| {
        let args: Vec<Bytes> = line.split_whitespace().map(|arg| arg.to_owned().into()).collect();
        parse(&args, 0).unwrap()
    };
    let commands: Vec<Parsed> = request.split_terminator(';').map(parse).collect();
    let planner = RequestPlanner {
        routing,
        may_span,
        node: None,
        entry_bytes: 256,
        reply_bytes: usize::MAX,
        coordinator: None,
    };
    let plan = match request.ends_with(';') {
        true => planner.alone(Parsed::Write(exec(Vec::new(), commands)), None),
        false => planner.alone(commands[0].clone(), commands[0].slot()),
    };
    match plan {
        Plan::Reply(_) => "refused",
        Plan::SingleGroup(_, operation::GATEWAY) => "gateway",
        Plan::SingleGroup(..) => "single",
        Plan::SnapshotRead(_) => "snapshot",
        Plan::Scatter(_) => "scatter",
        Plan::Coordinated(_) => "coordinated",
    }
}

#[test]
fn strategy_follows_request_and_setting() {
    // By default, and with `cross-slot = "refuse"`.
    let cases = [
        ("SET a 1", ["single", "single"]),
        ("MGET {a}1 {a}2", ["single", "single"]),
        ("EVAL return 0", ["coordinated", "coordinated"]),
        ("MGET a b", ["snapshot", "scatter"]),
        ("SUNION a b", ["snapshot", "refused"]),
        ("DEL a b", ["single", "scatter"]),
        ("MSET a 1 b 2", ["single", "refused"]),
        // The keys take more than a quarter of an entry of this planner.
        ("DEL a b c d", ["single", "scatter"]),
        ("MGET a b c d", ["snapshot", "scatter"]),
        ("SORT a BY w*", ["coordinated", "single"]),
        ("SORT a BY {a}*", ["coordinated", "single"]),
        ("SORT a GET {a}* STORE {a}b", ["coordinated", "single"]),
        ("SORT a BY {a}*;", ["coordinated", "single"]),
        ("SORT a BY nosort GET #", ["single", "single"]),
        ("FCALL f 1 a", ["coordinated", "coordinated"]),
        ("FCALL f 2 a b", ["coordinated", "refused"]),
        ("DBSIZE", ["gateway", "gateway"]),
        ("KEYS *", ["gateway", "gateway"]),
        ("RANDOMKEY", ["scatter", "scatter"]),
        ("SCAN 0", ["scatter", "scatter"]),
        ("FLUSHALL", ["coordinated", "scatter"]),
        ("SCRIPT FLUSH", ["coordinated", "scatter"]),
        ("SWAPDB 0 1", ["coordinated", "refused"]),
        ("INCR a; GET a;", ["single", "single"]),
        ("GET a; GET b;", ["snapshot", "refused"]),
        ("INCR a; GET b;", ["single", "refused"]),
        ("EVAL return 1 a;", ["coordinated", "coordinated"]),
        ("DBSIZE;", ["coordinated", "refused"]),
    ];
    let routing = routing_table([1, 2, 3]);
    for (request, expected) in cases {
        let found = [true, false].map(|may_span| strategy(request, &routing, may_span));
        assert_eq!(found, expected, "{request}");
        assert_eq!(strategy(request, &RoutingTable::default(), true), "single", "{request}");
    }
}

/// An apply-time budget cannot depend on the rows that a scan steps over, since replicas differ there.
#[test]
fn leader_executes_whole_keyspace_transactions_of_one_group() {
    let is_speculative = |request: &'static str, routing: &RoutingTable| {
        let args: Vec<Bytes> = request.split(' ').map(Bytes::from).collect();
        let planner = RequestPlanner {
            routing,
            may_span: true,
            node: None,
            entry_bytes: 256,
            reply_bytes: usize::MAX,
            coordinator: None,
        };
        match planner.alone(Parsed::Write(exec(Vec::new(), vec![parse(&args, 0).unwrap()])), None) {
            Plan::SingleGroup(Parsed::Write(write), _) => needs_leader(&write),
            plan => panic!("{plan:?}"),
        }
    };
    for request in ["DBSIZE", "KEYS *", "SCAN 0", "RANDOMKEY", "FLUSHDB", "SWAPDB 0 1"] {
        assert!(is_speculative(request, &RoutingTable::default()), "{request}");
    }
    assert!(!is_speculative("INCR a", &RoutingTable::default()));
}
