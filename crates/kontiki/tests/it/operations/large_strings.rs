//! `entry-bytes-max` limits only new writes. A string that it once admitted must get through every
//! other limit.

use std::process::Command;

use crate::support::{Cluster, kontiki, temp_dir};

#[test]
#[ignore = "slow"]
fn string_outlives_raised_entry_limit() {
    let (_root, dir) = temp_dir();
    let start = |limit: &str| {
        let settings = [
            ("KONTIKI_ENTRY_BYTES_MAX", limit),
            ("KONTIKI_UNCOMMITTED_BYTES_MAX", limit),
            ("KONTIKI_SEGMENT_BYTES", limit),
            ("KONTIKI_PEER_QUEUE_BYTES_MAX", "9MiB"),
        ];
        Cluster::with_settings(3, &dir, 3, &settings)
    };
    let value = "0123456789".repeat(1_000_000);

    let raised = start("16MiB");
    let mut client = raised.client(0);
    let slot = client.text(&["CLUSTER", "KEYSLOT", "large"]);
    raised.cluster(0, &["move", "--slots", &slot, "--to", "1"]);
    let leader = raised.leader(0, 1);
    raised.kill((leader + 1) % 3);
    assert_eq!(raised.client(leader).text(&["SET", "large", &value]), "OK");
    raised.stop().unwrap();

    let lowered = start("8MiB");
    lowered.await_healthy(0).unwrap();
    let check = || {
        for node in 0..3 {
            assert!(lowered.client(node).text(&["GET", "large"]) == value, "node {node}");
        }
    };
    check();
    lowered.cluster(0, &["move", "--slots", &slot, "--to", "2"]);
    check();
    for save in ["backup", "export"] {
        let mut command = Command::new(kontiki());
        command.args([save, "--addr", &lowered.nodes[0].grpc]).arg(dir.join(save));
        let output = command.output().unwrap();
        assert!(output.status.success() && output.stdout.starts_with(b"1 key"), "{output:?}");
    }
}
