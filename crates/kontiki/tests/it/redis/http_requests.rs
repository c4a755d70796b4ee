//! HTTP requests to the Redis and Sentinel ports, whose bodies must not execute.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use crate::support::{Nodes, TIMEOUT};

/// Sends `request`, and returns all output up to the server's close.
fn exchange(address: &str, request: &str) -> String {
    let mut socket = TcpStream::connect(address).expect("a connection");
    socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    socket.write_all(request.as_bytes()).expect("sent");
    let mut output = Vec::new();
    if let Err(error) = socket.read_to_end(&mut output) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{request}");
    }
    String::from_utf8(output).expect("text")
}

#[test]
fn http_request_closes_the_connection() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    let sentinel = nodes.sentinel(1);
    nodes.start(1, 1, &["--requirepass", "pw", "--listen-sentinel", &sentinel]);
    nodes.await_ready();
    let mut admin = nodes.client(1);
    admin.text(&["AUTH", "pw"]);
    let body = "RESET\r\nAUTH pw\r\nECHO body\r\nPING body\r\nSET body 1\r\n";
    for line in ["POST / HTTP/1.1", "post", "PUT / HTTP/1.1\r\nhOsT: x", "*1\r\n$5\r\nHost:"] {
        for state in ["", "AUTH pw\r\n", "AUTH pw\r\nMULTI\r\n", "AUTH pw\r\nSUBSCRIBE c\r\n"] {
            for address in [&nodes.resp(1), &sentinel] {
                let output = exchange(address, &format!("{state}{line}\r\n{body}"));
                assert!(!output.contains("body"), "{state}{line}: {output}");
            }
        }
    }
    // Earlier commands of the pipeline keep their replies.
    let output = exchange(&nodes.resp(1), &format!("AUTH pw\r\nINCR n\r\nPOST /\r\n{body}"));
    assert_eq!(output, "+OK\r\n:1\r\n");
    assert_eq!(admin.text(&["EXISTS", "body"]), "0");

    admin.text(&["CLIENT", "PAUSE", "600000"]);
    assert_eq!(exchange(&nodes.resp(1), &format!("POST / HTTP/1.1\r\n{body}")), "");
    let log = nodes.process(1).stderr();
    assert!((1..5).contains(&log.matches("HTTP request").count()), "{log}");
}
