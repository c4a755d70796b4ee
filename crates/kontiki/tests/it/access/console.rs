//! The console's logins and transports.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use super::fixture::{Caller, Home, PASSWORD, address};
use super::probes::{VALUE, exchange, http_request};
use crate::support::{Client, TIMEOUT, until};

#[test]
#[ignore = "slow"]
fn revocation_ends_a_login_and_its_streams() {
    let home = Home::new();
    let node =
        home.serve("node", "node --dir data --listen 127.0.0.1:0 --requirepass-file password");
    let (mut client, http) = (Client::new(&address(&node, "resp")), address(&node, "http"));
    client.text(&["AUTH", PASSWORD]);
    until("a write", || client.run(&["SET", "card", VALUE]).ok());
    let request = |headers| http_request("/api/key?name=card", Some("shop:pw"), headers);
    for (revocation, status) in
        [(&["SETUSER", "shop", "resetkeys"][..], 403), (&["DELUSER", "shop"], 401)]
    {
        client.text(&["ACL", "SETUSER", "shop", "on", ">pw", "~*", "+@read"]);
        let mut stream = TcpStream::connect(&http).expect("a connection");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        stream.write_all(request("Accept: text/event-stream\r\n").as_bytes()).expect("sent");
        let mut lines = BufReader::new(stream).lines().map(|line| line.expect("a line"));
        assert!(lines.any(|line| line.contains(VALUE)));
        client.text(&[&["ACL"], revocation].concat());
        let rest: String = lines.collect();
        assert!(rest.contains("event: failure"), "{rest}");
        let response = exchange(&http, &Caller::default(), &request(""));
        assert!(response.contains(&format!("\"status\":{status}")), "{response}");
    }
}

/// Python 3.13 verifies this strictly.
#[test]
#[ignore = "slow"]
fn documented_authority_passes_strict_verification() {
    Home::with_certificates().succeed("openssl verify -x509_strict -CAfile authority.pem node.pem");
}
