//! Smoke tests for the examples, which contain their own assertions.

#[path = "../../examples/snapshots.rs"]
mod snapshots;
#[path = "../../examples/three_replicas.rs"]
mod three_replicas;

#[test]
fn snapshots_example() {
    snapshots::main();
}

#[test]
fn three_replicas_example() {
    three_replicas::main();
}
