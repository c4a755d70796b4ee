//! Passwords in errors and in the process list.

use std::fs;
use std::net::TcpListener;

use kontiki_testkit::skip::lacks_procfs;

use super::fixture::Home;
use crate::support::until;

#[test]
#[ignore = "slow"]
fn errors_do_not_echo_passwords() {
    let home = Home::new();
    let check = "$K config --check --config file";
    for script in [
        &format!("echo 'requirepass = 271828' >file; {check}"),
        &format!("echo 'cluster-secret = 271828mb' >file; {check}"),
        "$K import :271828@127.0.0.1:1",
        "$K import --check redis:/me:271828@127.0.0.1",
        "$K export me:271828@127.0.0.1:1",
        "$K get k --addr redis://:271828@127.0.0.1:1",
        "$K node redis://:271828@127.0.0.1:1",
    ] {
        let output = home.fail(script);
        assert!(output.contains("error") && !output.contains("271828"), "{script}: {output}");
    }
}

#[test]
#[ignore = "slow"]
fn process_list_does_not_show_passwords() {
    if lacks_procfs() {
        return;
    }
    let home = Home::new();
    // It never answers, so that the commands keep running.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let silent = silent.local_addr().expect("an address");
    for arguments in [
        &format!(
            "node --id 1 --peer 2={silent} --dir data --listen 127.0.0.1:0 --requirepass hush \
             --cluster-secret=hush"
        ),
        &format!("import redis://me:hush@{silent} --addr {silent} --password hush --timeout 600"),
    ] {
        let process = home.start("process", arguments);
        let expected = arguments.replace("me:", "***").replace("hush", "****").replace(' ', "\0");
        until(arguments, || {
            let shown = fs::read_to_string(format!("/proc/{}/cmdline", process.id())).ok()?;
            shown.contains(&expected).then_some(())
        });
    }
}
