//! Moves a running BullMQ queue by the steps of `docs/guide/switch-from-redis.md`.

use std::path::Path;
use std::process::Command;

use kontiki_testkit::form::parameter;
use kontiki_testkit::process::Process;
use kontiki_testkit::procfs;
use kontiki_testkit::program::Program;
use kontiki_testkit::redis::Reference;

use super::fixture::{Migration, await_output, expect_exit};
use super::proxy::Proxy;
use crate::support::libraries::{applications, scripts_dir};
use crate::support::page::{Example, examples, output_matches};
use crate::support::{figure, kontiki, run};

const FILL: &str = "for n = ARGV[1], ARGV[1] + 999 do redis.call('SET', 'key:' .. n, ARGV[2]) end";

#[test]
#[ignore = "nightly"]
fn nightly_running_queue_moves_without_losing_a_job() {
    let Some(home) = applications() else { return };
    let Some(mut migration) = Migration::start(Reference::Redis8, 3, 3) else { return };
    let keys: usize = parameter("KEYS", 2000);
    for first in (0..keys).step_by(1000) {
        migration.source.call(&["EVAL", FILL, "0", &first.to_string(), &"v".repeat(100)]);
    }
    // The proxy stands for the name or load balancer by which applications find their server.
    let service = Proxy::to(&migration.redis.address);
    let mut queue = Program::new("node")
        .args([scripts_dir().join("switch/bullmq_jobs.js")])
        .args([service.address.as_str(), &parameter("JOB_INTERVAL_MS", 150).to_string()])
        .env("NODE_PATH", home.join("node/node_modules"))
        .spawn_logged_with_stdin(&migration.dir.path().join("queue"))
        .expect("a process");
    await_output(&mut queue, "working");

    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guide/switch-from-redis.md");
    let mut importer: Option<Process> = None;
    let page = std::fs::read_to_string(page).expect("the page");
    for Example { command, output } in examples(page.split("## Moving back").next().unwrap()) {
        let localize = |text: &str| {
            let text = text.replace("old:6379", &migration.redis.address);
            text.replace("new:7101", &migration.cluster.nodes[0].grpc)
        };
        let mut line = localize(&command);
        // The default timeouts are too short for a busy machine.
        if !parameter("DEFAULT_TIMEOUTS", false) && command.starts_with("kontiki") {
            line = line.replace("--cutover", "--cutover --pause 120") + " --timeout 120";
        }
        let (program, arguments) = line.split_once(' ').expect("arguments");
        let program = if program == "kontiki" { kontiki() } else { program.into() };
        let actual = if command.contains("--follow") {
            let log = migration.dir.path().join("importer");
            let spawned = Program::new(program).args(arguments.split(' ')).spawn_logged(&log);
            let importer = importer.insert(spawned.expect("a process"));
            await_output(importer, "following");
            figure("importer_peak_rss_bytes", procfs::peak_rss_bytes(importer.id()).unwrap_or(0));
            importer.stderr() + &importer.stdout()
        } else {
            let (success, actual) = run(Command::new(program).args(arguments.split(' '))).unwrap();
            assert!(success, "{line}: {actual}\n{:?}", importer.as_ref().map(Process::stderr));
            actual
        };
        assert!(output_matches(&actual, &localize(&output)), "{line}: {actual}");
        if command.contains("--cutover") {
            service.point_to(&migration.cluster.nodes[0].resp);
            figure("source_paused_ms", milliseconds(&actual, "paused for "));
        }
    }
    expect_exit(&mut importer.expect("the page starts an importer"), 0, "ended");

    queue.close_stdin();
    let report = expect_exit(&mut queue, 0, "jobs completed");
    let stall = milliseconds(&report, "the slowest write took ");
    figure("longest_write_ms", stall);
    let stored: usize = migration.cluster.client(0).text(&["DBSIZE"]).parse().expect("a number");
    assert!(stored > keys, "{stored} keys");
}

fn milliseconds(text: &str, label: &str) -> u64 {
    let number = text.split_once(label).and_then(|(_, rest)| rest.split_once(" ms"));
    number.and_then(|(number, _)| number.parse().ok()).expect(text)
}
