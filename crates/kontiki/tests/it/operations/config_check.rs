//! `kontiki config --check`.

use std::process::Command;

use crate::support::{kontiki, temp_dir};

/// Checks a file and an environment. Returns whether they are valid, with stdout and stderr.
fn check(file: &str, environment: &[(&str, &str)]) -> (bool, String, String) {
    let (_root, dir) = temp_dir();
    std::fs::write(dir.join("kontiki.toml"), file).expect("a file");
    let mut command = Command::new(kontiki());
    command.args(["config", "--check", "--config", "kontiki.toml"]).current_dir(&dir);
    let output = command.envs(environment.iter().copied()).output().expect("run the command");
    assert_eq!(std::fs::read_dir(&dir).expect("a directory").count(), 1);
    let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
    (output.status.success(), text(output.stdout), text(output.stderr))
}

#[test]
fn prints_effective_settings_without_secrets() {
    let file = "id = 2\nmemory = \"1GiB\"\nrequirepass = \"swordfish\"\n";
    let environment = [("KONTIKI_MEMORY", "256MiB"), ("KONTIKI_HEARTBEET", "1ms")];
    let (is_valid, out, err) = check(file, &environment);
    assert!(is_valid, "{err}");
    for line in ["memory = \"256MiB\"", "listen-grpc = \"127.0.0.1:7102\"", "# requirepass is set"]
    {
        assert!(out.lines().any(|found| found == line), "{line} is not in {out}");
    }
    assert!(!out.contains("swordfish"));
    assert!(err.contains("did you mean KONTIKI_HEARTBEAT?"), "{err}");
    // The output is itself a valid file, with the same meaning.
    assert_eq!(check(&out, &[]).1, out.replace("# requirepass is set\n", ""));
}

#[test]
fn rejects_what_a_node_would_reject() {
    for (file, cause) in [
        ("cluster-secret = \"text\"", "the node id is not set"),
        ("id = 1\nmemroy = 1", "kontiki.toml:2: unknown key"),
        ("id = 1\nlisten = \"192.0.2.1:7001\"", "no client password is set"),
        ("id = 1\nrequirepass-file = \"missing\"", "cannot be read"),
    ] {
        let (is_valid, out, err) = check(file, &[]);
        assert!(!is_valid && out.is_empty() && err.contains(cause), "{file}: {err}");
    }
}
