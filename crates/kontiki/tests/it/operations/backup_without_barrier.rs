//! Backups, exports and jobs on a store whose snapshot barrier fails.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, client, server};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;

#[cfg(feature = "s3")]
use crate::support::s3_server;
use crate::support::{Cluster, Nodes, await_probe, kontiki, run, temp_dir, until};

/// Starts a gRPC proxy in front of a node, on which every call for a barrier fails.
fn start_proxy(runtime: &Runtime, node: String) -> SocketAddr {
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
    let address = listener.local_addr().expect("an address");
    runtime.spawn(async move {
        while let Ok((caller, _)) = listener.accept().await {
            tokio::spawn(forward(caller, node.clone()));
        }
    });
    address
}

async fn forward(caller: TcpStream, node: String) -> anyhow::Result<()> {
    let node = TcpStream::connect(node).await?;
    caller.set_nodelay(true).and(node.set_nodelay(true))?;
    let (sender, connection) =
        client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(node)).await?;
    tokio::spawn(connection);
    let service = service_fn(move |mut request: Request<Incoming>| {
        if request.uri().path().ends_with("/Rest") {
            *request.uri_mut() = format!("{}Missing", request.uri()).parse().expect("a URI");
        }
        sender.clone().send_request(request)
    });
    let server = server::conn::http2::Builder::new(TokioExecutor::new());
    Ok(server.serve_connection(TokioIo::new(caller), service).await?)
}

#[test]
fn commands_keep_their_file_but_fail() {
    expect_failures(2);
}

#[test]
#[ignore = "slow"]
fn commands_fail_on_a_store_of_many_groups_too() {
    expect_failures(130);
}

fn expect_failures(groups: u32) {
    let ((_root, dir), runtime) = (temp_dir(), Runtime::new().expect("a runtime"));
    let cluster = Cluster::with_settings(1, &dir, groups, &[]);
    cluster.client(0).fill(100, "v");
    let address = start_proxy(&runtime, cluster.nodes[0].grpc.clone()).to_string();
    let tool = |line: &str| {
        let mut command = Command::new(kontiki());
        command.args(line.split(' ')).env("KONTIKI_ADDR", &address).current_dir(&dir);
        run(&mut command).expect("a binary")
    };
    for line in ["backup torn.backup", "backup -", "export torn.rdb"] {
        let (is_done, output) = tool(line);
        assert!(!is_done && output.contains("error: no snapshot barrier"), "{line}: {output}");
    }
    let (_, checked) = tool("restore --check torn.backup");
    assert!(
        checked.contains("not atomic: 100 keys") && checked.contains("only part of"),
        "{checked}"
    );
    assert!(fs::read(dir.join("torn.rdb")).expect("a file").starts_with(b"REDIS"));
    let (is_done, output) =
        tool(&format!("mr run wc --input kontiki://{address}/ --output counts"));
    assert!(!is_done && output.contains("no snapshot barrier"), "{output}");
}

#[test]
fn force_keeps_a_file_that_may_be_atomic() {
    let ((_root, dir), runtime) = (temp_dir(), Runtime::new().expect("a runtime"));
    let cluster = Cluster::with_settings(1, &dir, 2, &[]);
    let direct = &cluster.nodes[0].grpc;
    let proxy = &start_proxy(&runtime, direct.clone()).to_string();
    #[cfg(feature = "s3")]
    let server = s3_server::S3Server::start();
    let tool = |address: &str, line: &str| {
        let mut command = Command::new(kontiki());
        #[cfg(feature = "s3")]
        s3_server::configure(&mut command, &server.url());
        command.args(line.split(' ')).env("KONTIKI_ADDR", address).current_dir(&dir);
        run(&mut command).expect("a binary")
    };
    let check = |name: &str, contents: &dyn Fn() -> Vec<u8>| {
        for verb in ["backup", "export"] {
            let line = format!("{verb} --force {name}");
            assert!(tool(direct, &line).0, "{line}");
            let good = contents();
            cluster.client(0).text(&["INCR", "writes"]);
            let (is_done, output) = tool(proxy, &line);
            assert!(!is_done && output.contains("is not replaced"), "{line}: {output}");
            assert_eq!(contents(), good, "{line}");
        }
    };
    check("good", &|| fs::read(dir.join("good")).expect("a file"));
    assert!(!dir.join("good.partial").exists());
    #[cfg(feature = "s3")]
    {
        check(&format!("s3://{}/good", s3_server::BUCKET), &|| {
            server.objects("good")["good"].clone()
        });
        assert_eq!(server.uploads_open(), 0);
    }
    for _ in 0..2 {
        let (is_done, output) = tool(proxy, "backup --force torn");
        assert!(!is_done && output.contains("the file is kept"), "{output}");
    }
}

/// A node is its own client here, so no proxy fits in, and each attempt takes the client's timeout.
#[test]
#[ignore = "nightly"]
fn nightly_schedule_degrades_the_verdict_and_downloads_fail() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    let archive = nodes.dir.join("backups");
    let start = |nodes: &mut Nodes, request_timeout| {
        let mut node = nodes.command(1, 1, &["--groups=2", "--request-timeout", request_timeout]);
        node.arg("--backup-to").arg(&archive);
        nodes.spawn(1, node);
    };
    let files = || -> Vec<_> {
        fs::read_dir(&archive).expect("a directory").flatten().map(|it| it.path()).collect()
    };
    let problem = "scheduled backups get no snapshot barrier";

    // The timeout bounds the barrier, and is too short to log its locks on any disk.
    start(&mut nodes, "1us");
    nodes.await_ready();
    let mut client = nodes.client(1);
    client.text(&["REPLCONF", "capa", "eof", "rdb-only", "1"]);
    let download = format!("{:?}", client.run(&["SYNC"]));
    assert!(download.contains("no snapshot barrier"), "{download}");
    await_probe(&nodes.http(1), "/health", 200, problem);
    let torn = files();
    assert_eq!(torn.len(), 1);

    // After a restart, the torn file neither counts as a backup nor is written again.
    nodes.kill(1);
    start(&mut nodes, "1us");
    await_probe(&nodes.http(1), "/health", 200, problem);
    assert_eq!(files(), torn);

    nodes.kill(1);
    start(&mut nodes, "5s");
    until("a backup", || nodes.process(1).stderr().contains("backup completed").then_some(()));
    assert!(!await_probe(&nodes.http(1), "/health", 200, "summary").contains("barrier"));
    assert!(matches!(&files()[..], [sound] if *sound != torn[0]));
}
