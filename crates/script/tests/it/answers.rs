//! Golden tests of scripts against the replies of Redis 7.4, in `tests/answers/*.txt`.
//!
//! Each line has a script (with `\n` for line breaks), ` => ` and the expected reply.
//! `KONTIKI_REWRITE=1` regenerates the replies from the installed `redis-server`. Otherwise, both
//! Kontiki and Redis are checked against them.

use std::path::{Path, PathBuf};

use crate::redis::{Protocol, Server, to_frame};
use crate::state::run;

#[test]
fn replies_match_golden_files() {
    let mut mismatches = Vec::new();
    for (path, lines) in files() {
        let (texts, expected): (Vec<_>, Vec<_>) =
            lines.iter().map(|line| line.rsplit_once(" => ").expect(line)).unzip();
        let replies = run(texts.iter().map(|text| script(text)).collect());
        for ((text, expected), reply) in texts.iter().zip(expected).zip(replies) {
            let actual = format!("{:?}", to_frame(&reply, Protocol::Resp2));
            if actual != expected {
                mismatches.push(format!(
                    "{}: {text}\n  ours:  {actual}\n  redis: {expected}",
                    path.display()
                ));
            }
        }
    }
    assert!(mismatches.is_empty(), "{} differ\n{}", mismatches.len(), mismatches.join("\n"));
}

#[test]
fn golden_files_match_redis() {
    let Some(server) = Server::start() else { return };
    let rewrite = std::env::var_os("KONTIKI_REWRITE").is_some();
    for (path, lines) in files() {
        let mut redis = server.connect(Protocol::Resp2);
        let recorded = lines.iter().map(|line| {
            let text = line.rsplit_once(" => ").map_or(line.as_str(), |(text, _)| text);
            redis.call(&["FLUSHALL"]);
            let answer = redis.call(&[b"EVAL".as_slice(), &script(text), b"0"]);
            format!("{text} => {answer:?}")
        });
        let recorded: Vec<String> = recorded.collect();
        if rewrite {
            std::fs::write(&path, recorded.join("\n") + "\n").unwrap();
        } else {
            assert_eq!(lines, recorded, "{}", path.display());
        }
    }
}

fn script(line: &str) -> Vec<u8> {
    line.replace("\\n", "\n").into_bytes()
}

fn files() -> Vec<(PathBuf, Vec<String>)> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/answers");
    let mut paths: Vec<_> =
        std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    let file = |path: PathBuf| {
        let text = std::fs::read_to_string(&path).unwrap();
        (path, text.lines().map(str::to_owned).collect())
    };
    paths.into_iter().map(file).collect()
}
