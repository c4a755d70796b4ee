//! A client command's `--config`, in a shell whose environment describes another store.

use std::fs;
use std::process::Command;

use crate::support::{Cluster, kontiki, run, temp_dir};

#[test]
fn config_flag_never_reaches_the_store_of_the_environment() {
    let ((_first, dir), (_second, other_dir)) = (temp_dir(), temp_dir());
    let staging = Cluster::with_settings(1, &dir, 1, &[("KONTIKI_REQUIREPASS", "staging")]);
    let production = Cluster::with_nodes(1, &other_dir.join("data"), &other_dir, 1);
    production.client(0).text(&["SET", "order", "1"]);
    let credentials = "requirepass = \"staging\"\n";
    let settings = format!("{credentials}listen-grpc = \"{}\"\n", staging.nodes[0].grpc);
    fs::write(dir.join("staging.toml"), settings).expect("a file");
    fs::write(dir.join("credentials.toml"), credentials).expect("a file");
    let tool = |variable: &str, line: &str| {
        let mut command = Command::new(kontiki());
        command.args(line.split(' ')).current_dir(&dir);
        command.env(variable, &production.nodes[0].grpc).env("KONTIKI_PASSWORD", "production");
        run(&mut command).expect("a binary")
    };

    for variable in ["KONTIKI_ADDR", "KONTIKI_LISTEN_GRPC"] {
        for line in [
            "set fixture 1",
            "backup --force fixture.backup",
            "set extra 1",
            "restore fixture.backup --mirror",
        ] {
            let (is_ok, output) = tool(variable, &format!("{line} --config staging.toml"));
            assert!(is_ok, "{variable}, {line}: {output}");
        }
    }
    let (is_ok, output) =
        tool("KONTIKI_ADDR", "restore fixture.backup --mirror --config credentials.toml");
    assert!(!is_ok && output.contains("sets no address"), "{output}");

    assert_eq!(production.client(0).text(&["KEYS", "*"]), "order");
    let mut client = staging.client(0);
    client.text(&["AUTH", "staging"]);
    assert_eq!(client.text(&["KEYS", "*"]), "fixture");
}
