use std::net::TcpListener;

use kontiki_testkit::ports::free_address;

use super::*;
use crate::testing::RespServer;

/// Starts a server that sends each client an empty SETTINGS frame and discards its input.
fn grpc_server() -> SocketAddr {
    use std::io::{Read, Write};
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound");
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || {
                let mut settings = Vec::new();
                http2::frame(&mut settings, http2::SETTINGS, 0, 0, &[]);
                let _ = (&stream).write_all(&settings);
                while (&stream).read(&mut [0; 4096]).is_ok_and(|read| read > 0) {}
            });
        }
    });
    address
}

fn options(server: &RespServer, count: u64) -> GarbageOptions {
    let mut options = GarbageOptions::new(server.address(), grpc_server().to_string(), count, 1);
    (options.half_open, options.unread, options.seconds_max) = (20, 50, 20.0);
    options
}

#[test]
fn healthy_server_passes() {
    let server = RespServer::start();
    let report = run_garbage(&options(&server, 300)).expect("a running server");
    assert_eq!(report.problems, Vec::<String>::new());
    assert_eq!((report.sent, report.half_open), (300, 20));
    assert!(report.witness_ops > 0 && report.rss_peak_bytes.is_some(), "{report:?}");
}

#[test]
fn observers_that_start_late_still_report() {
    let (server, stopped) = (RespServer::start(), AtomicBool::new(true));
    let witness = Witness::open(resolve(&server.address()).unwrap(), None).unwrap();
    let mut report = GarbageReport::default();
    witness.run(&stopped).into_report(&mut report);
    assert_eq!(report.witness_ops, 2);
    assert!(watch_memory(&[std::process::id()], &stopped).is_some());
}

#[test]
fn detects_lost_writes() {
    let server = RespServer::start();
    server.drop_writes();
    let report = run_garbage(&options(&server, 50)).expect("a running server");
    assert!(report.problems.iter().any(|problem| problem.contains("errors")), "{report:?}");
}

#[test]
fn fails_without_server() {
    let free = free_address().expect("a free port").to_string();
    let error = run_garbage(&GarbageOptions::new(&free, &free, 1, 1)).expect_err("no server");
    assert!(error.to_string().starts_with(&format!("cannot use {free}")), "{error}");
}
