//! Client certificates that a node refuses.

use std::fs;
use std::process::Command;

use kontiki_testkit::skip::skipped;

use crate::support::{Cluster, run, temp_dir, until};

#[test]
#[ignore = "slow"]
fn refusal_is_logged_with_its_reason() {
    let (_root, dir) = temp_dir();
    let shell = |script: &str| run(Command::new("sh").args(["-ec", script]).current_dir(&dir));
    // From OpenSSL 3.2 on, the client's certificate is of version 3, and only its issuer is wrong.
    let script = "key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost'
        openssl req -x509 $key -addext subjectAltName=IP:127.0.0.1 \
            -addext basicConstraints=CA:FALSE -keyout node.key -out node.pem
        openssl req $key -keyout client.key -out request
        openssl x509 -req -in request -signkey client.key -out client.pem
        openssl x509 -in client.pem -noout -text";
    let Some((true, description)) = shell(script) else {
        return skipped("openssl cannot make a certificate");
    };
    let [certificate, key] =
        ["node.pem", "node.key"].map(|name| dir.join(name).display().to_string());
    let settings = [
        ("KONTIKI_TLS_LISTEN", "127.0.0.1:0"),
        ("KONTIKI_TLS_CERTIFICATE", &certificate),
        ("KONTIKI_TLS_AUTHORITY", &certificate),
        ("KONTIKI_TLS_KEY", &key),
        ("KONTIKI_TLS_CLIENT_CERTIFICATES", "required"),
    ];
    let cluster = Cluster::with_settings(1, &dir, 1, &settings);
    let setting = cluster.client(0).text(&["CONFIG", "GET", "tls-port"]);
    let port = setting.lines().last().expect("a port");
    let connect = format!("openssl s_client -connect 127.0.0.1:{port}");
    shell(&format!("{connect} -cert client.pem -key client.key </dev/null"));
    let log = until("the log line", || {
        let log = fs::read_to_string(dir.join("log")).ok()?;
        log.contains("refused a client certificate").then_some(log)
    });
    assert_eq!(log.contains("X.509 version 1"), description.contains("Version: 1 "), "{log}");
}
