//! Golden tests of commands against the replies of Redis 7.4, in `tests/commands/*.txt`.
//!
//! Each line has a request, then ` => `, then the reply. Words may use `"…"` and `\xHH`. With
//! `KONTIKI_REWRITE=1`, the replies are regenerated from the installed `redis-server`. Otherwise,
//! both our replies and those of Redis are compared with the files.

use std::path::Path;

use bytes::Bytes;
use kontiki_commands::command::{Parsed, parse};
use kontiki_types::LogTime;
use kontiki_values::Reply;

use crate::support::model::Model;
use crate::support::redis::{Protocol, Server, to_frame};

#[test]
fn replies_match_golden_files() {
    for (path, lines) in golden_files() {
        // An arbitrary fixed time.
        let mut model = Model::default();
        model.now = LogTime(1_800_000_000_000);
        for line in lines.iter().filter(|line| !line.starts_with('#')) {
            let (request, expected) = line.split_once(" => ").expect(line);
            let reply = match parse(&words(request), 0) {
                Ok(Parsed::Read(read)) => read.execute(&model),
                Ok(Parsed::Write(write)) => write.execute(&mut model),
                Err(error) => error,
            };
            assert_eq!(format_reply(&reply), expected, "{path}: {request}");
        }
    }
}

#[test]
fn golden_files_match_redis() {
    let Some(server) = Server::start() else { return };
    let rewrite = std::env::var_os("KONTIKI_REWRITE").is_some();
    for (path, lines) in golden_files() {
        let mut redis = server.connect(Protocol::Resp2);
        redis.call(&["FLUSHALL"]);
        let mut actual = Vec::new();
        for line in &lines {
            if line.starts_with('#') {
                actual.push(line.clone());
                continue;
            }
            let request = line.split_once(" => ").map_or(line.as_str(), |(request, _)| request);
            let answer = format!("{:?}", redis.call(&words(request)));
            actual.push(format!("{request} => {answer}"));
        }
        if rewrite {
            std::fs::write(&path, actual.join("\n") + "\n").unwrap();
        } else {
            for (line, actual) in lines.iter().zip(&actual) {
                assert_eq!(line, actual, "{path}");
            }
        }
    }
}

fn format_reply(reply: &Reply) -> String {
    format!("{:?}", to_frame(reply, Protocol::Resp2))
}

fn golden_files() -> Vec<(String, Vec<String>)> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/commands");
    let mut paths: Vec<_> =
        std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    let script = |path: std::path::PathBuf| {
        let text = std::fs::read_to_string(&path).unwrap();
        (path.display().to_string(), text.lines().map(str::to_owned).collect())
    };
    paths.into_iter().map(script).collect()
}

/// Splits a request into words.
fn words(line: &str) -> Vec<Bytes> {
    let mut words = Vec::new();
    let mut word: Option<Vec<u8>> = None;
    let mut quoted = false;
    let mut symbols = line.bytes();
    while let Some(symbol) = symbols.next() {
        match symbol {
            b'"' => {
                quoted = !quoted;
                word.get_or_insert_default();
            }
            b' ' if !quoted => words.extend(word.take()),
            b'\\' => {
                let byte = match symbols.next() {
                    Some(b'x') => {
                        let digits = [symbols.next().unwrap(), symbols.next().unwrap()];
                        u8::from_str_radix(std::str::from_utf8(&digits).unwrap(), 16).unwrap()
                    }
                    Some(b'r') => b'\r',
                    Some(b'n') => b'\n',
                    other => panic!("{line}: {other:?} after a backslash"),
                };
                word.get_or_insert_default().push(byte);
            }
            symbol => word.get_or_insert_default().push(symbol),
        }
    }
    words.extend(word);
    words.into_iter().map(Bytes::from).collect()
}
