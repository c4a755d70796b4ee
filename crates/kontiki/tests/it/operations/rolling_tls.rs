//! The documented procedure for enabling TLS node by node.

use std::process::Command;

use crate::support::{Nodes, kontiki, run, until};

const PAGE: &str = include_str!("../../../../../docs/operate/security.md");

const CERTIFICATES: &str =
    "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    $new -subj /CN=ca -keyout ca.key -out ca
    $new -subj /CN=node -keyout key -out certificate -CA ca -CAkey ca.key \
        -addext subjectAltName=DNS:node -addext basicConstraints=CA:FALSE";

const SECRET: &str = "--cluster-secret=0123456789abcdef0123456789abcdef";
const TLS: &str = "--tls-authority=ca --tls-certificate=certificate --tls-key=key \
    --tls-server-name=node --tls-peer-certificates";

/// With two nodes, each write proves that both modes reach each other.
#[test]
#[ignore = "slow"]
fn adjacent_modes_replicate_and_the_last_refuses_plaintext() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    let (is_made, output) =
        run(Command::new("sh").args(["-ec", CERTIFICATES]).current_dir(&nodes.dir)).unwrap();
    assert!(is_made, "{output}");
    (1..=2).for_each(|id| nodes.start(id, 2, &[SECRET]));
    nodes.await_ready();
    for mode in PAGE.split("`tls-mode = \"").skip(1).filter_map(|it| it.split('"').next()) {
        for id in 1..=2 {
            nodes.kill(id);
            let mut node = nodes.command(id, 2, &[SECRET, "--tls-mode", mode]);
            node.args(TLS.split(' ')).current_dir(&nodes.dir);
            nodes.spawn(id, node);
            nodes.await_ready();
            until("a write", || nodes.client(id).run(&["SADD", "rounds", mode]).ok());
        }
        let mut plain = Command::new(kontiki());
        plain.args(["set", "k", "v", "--addr", &nodes.grpc(1), "--timeout"]);
        let (is_ok, output) = run(plain.arg(if mode == "require" { "1" } else { "60" })).unwrap();
        assert_eq!(is_ok, mode != "require", "{mode}: {output}");
    }
    assert_eq!(nodes.client(1).text(&["SCARD", "rounds"]), "3");
}
