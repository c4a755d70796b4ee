//! One renderer per table.

use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::fmt::Write as _;
use std::path::Path;

/// Renders the table `name` as Markdown.
pub fn table(root: &Path, name: &str) -> Result<String> {
    let path = root.join("bench/results").join(format!("{name}.json"));
    let Ok(text) = std::fs::read_to_string(&path) else {
        return Ok(format!("*Not measured yet: `bench/results/{name}.json` is not there.*"));
    };
    let results: Value = serde_json::from_str(&text).with_context(|| format!("{name}.json"))?;
    match name {
        "kv-side-by-side" => {
            Ok(relative_to(&results, "etcd", "etcd") + &format_run(&results, "side-by-side.py"))
        }
        "scale-out" => Ok(scale_out(&results)),
        "mr" => Ok(map_reduce(&results)),
        "raft" => Ok(raft(&results)),
        "ratio-to-redis" => Ok(ratio_to_redis(&results)),
        "many-commands" => Ok(many_commands(&results)),
        "network-delay" => Ok(network_delay(&results)),
        _ => bail!("no renderer for the table {name}\nhint: xtask/src/tables/render.rs"),
    }
}

/// The systems of `ratio-to-redis.py`: their names in the results, and their titles.
const SYSTEMS: [(&str, &str); 9] = [
    ("1-node", "1 node"),
    ("1-group", "**3 nodes, 1 group**"),
    ("3-groups", "3 nodes, 3 groups"),
    ("redis", "Redis"),
    ("valkey", "Valkey"),
    ("redis-replicated", "Redis, 2 replicas"),
    ("redis-cluster", "Redis Cluster"),
    ("redis-cluster-wait-1", "Redis Cluster, `WAIT 1`"),
    ("etcd", "etcd"),
];

/// Renders throughput as ratios to the baseline, and then latency, with a column per system.
fn ratio_to_redis(results: &Value) -> String {
    let titles = SYSTEMS.map(|(_, title)| title).join(" | ");
    let header = format!("{titles} |\n|---|{}", "---:|".repeat(SYSTEMS.len()));
    let systems = SYSTEMS.map(|(system, _)| system);
    let mut out = format!("| throughput | baseline, ops/s | {header}---:|\n");
    for workload in results["workloads"].as_array().into_iter().flatten() {
        let ratios = systems.map(|system| format_number(&workload["ratios"][system], 1.0, 2));
        let (name, baseline) =
            (text(&workload["name"]), format_number(&workload["baseline"], 1.0, 0));
        let _ = writeln!(out, "| {name} | {baseline} | {} |", ratios.join(" | "));
    }
    out += &cpu_times(results);
    let setting = &results["setting"];
    let _ = writeln!(out, "\n| ms at {} ops/s | {header}", format_number(&setting["rate"], 1.0, 0));
    for kind in ["writes", "reads"] {
        for (figure, title) in [("p50_us", "p50"), ("p99_us", "p99"), ("p999_us", "p99.9")] {
            let millis = |system| format_number(&results["latency"][kind][system][figure], 1e-3, 2);
            let _ = writeln!(out, "| {kind}, {title} | {} |", systems.map(millis).join(" | "));
        }
    }
    let valkey =
        results["versions"]["valkey"].as_str().map(|version| format!(", Valkey {version}"));
    out + &format!(
        "\n`python3 bench/ratio-to-redis.py`: medians of {} interleaved rounds of at least {} s; \
         etcd {}, Redis {}{}; {}\n",
        setting["rounds"],
        setting["seconds"],
        text(&results["versions"]["etcd"]),
        text(&results["versions"]["redis-cluster"]),
        valkey.unwrap_or_default(),
        format_servers(results),
    )
}

/// Renders the CPU time per request of each system's busiest process, where it was measured.
fn cpu_times(results: &Value) -> String {
    let workloads = results["workloads"].as_array().into_iter().flatten();
    let workloads: Vec<_> = workloads.filter(|it| it["cpu_us"]["redis"].is_number()).collect();
    let Some(first) = workloads.first() else { return String::new() };
    let (systems, titles): (Vec<&str>, Vec<&str>) =
        SYSTEMS.into_iter().filter(|(system, _)| first["cpu_us"][system].is_number()).unzip();
    let (titles, rule) = (titles.join(" | "), "---:|".repeat(systems.len()));
    let mut out =
        format!("\n| µs of CPU time per request at the busiest node | {titles} |\n|---|{rule}\n");
    for workload in workloads {
        let micros = systems.iter().map(|it| format_number(&workload["cpu_us"][it], 1.0, 1));
        let micros = micros.collect::<Vec<_>>().join(" | ");
        let _ = writeln!(out, "| {} | {micros} |", text(&workload["name"]));
    }
    out
}

/// Renders the workloads on which one node is furthest behind, and the mean of all.
fn many_commands(results: &Value) -> String {
    const WORST_ROWS: usize = 12;
    let mut workloads: Vec<_> = results["workloads"].as_array().into_iter().flatten().collect();
    let ratio = |workload: &Value| workload["ratios"]["1-node"].as_f64().unwrap_or_default();
    workloads.sort_by(|a, b| ratio(a).total_cmp(&ratio(b)));
    let cells = |ratios: &Value| ["1-node", "1-group"].map(|it| format_number(&ratios[it], 1.0, 2));
    let mut out = String::from(
        "| throughput | Redis, ops/s | 1 node | 3 nodes, 1 group |\n|---|---:|---:|---:|\n",
    );
    for workload in workloads.iter().take(WORST_ROWS) {
        let (name, ratios) = (text(&workload["name"]), cells(&workload["ratios"]).join(" | "));
        let baseline = format_number(&workload["baseline"], 1.0, 0);
        let _ = writeln!(out, "| {name} | {baseline} | {ratios} |");
    }
    out + &format!(
        "| **geometric mean of all {}** | | {} |\n\n\
         `python3 bench/many-commands.py`: medians of {} interleaved rounds; Redis {}; {}\n",
        workloads.len(),
        cells(&results["means"]).join(" | "),
        results["setting"]["rounds"],
        text(&results["versions"]["redis"]),
        format_servers(results),
    )
}

/// Renders throughput as ratios to the baseline, with a column per system and round-trip time.
fn network_delay(results: &Value) -> String {
    let delays = results["setting"]["round_trips_ms"].as_array().into_iter().flatten().map(text);
    let columns: Vec<(&str, &str)> = ["Kontiki", "etcd"]
        .into_iter()
        .flat_map(|system| delays.clone().map(move |ms| (system, ms)))
        .collect();
    let mut out = String::from("| throughput | baseline, ops/s |");
    for (system, ms) in &columns {
        let _ = write!(out, " {system}, {ms} ms |");
    }
    let _ = writeln!(out, "\n|---|{}", "---:|".repeat(1 + columns.len()));
    for workload in results["workloads"].as_array().into_iter().flatten() {
        let baseline = format_number(&workload["baseline"], 1.0, 0);
        let _ = write!(out, "| {} | {baseline} |", text(&workload["name"]));
        for (system, ms) in &columns {
            let ratio = &workload["ratios"][format!("{}-{ms}", system.to_lowercase())];
            let _ = write!(out, " {} |", format_number(ratio, 1.0, 2));
        }
        out.push('\n');
    }
    out + &format!(
        "\n`python3 bench/network-delay.py`: medians of {} interleaved rounds of at least {} s; {}\n",
        results["setting"]["rounds"],
        results["setting"]["seconds"],
        format_servers(results),
    )
}

/// Renders a row per Raft implementation and a column per depth.
fn raft(results: &Value) -> String {
    let rows: Vec<&Value> = results["rows"].as_array().into_iter().flatten().collect();
    let depths: Vec<u64> = distinct(rows.iter().filter_map(|row| row["depth"].as_u64()));
    let names: Vec<&str> = distinct(rows.iter().map(|row| text(&row["name"])));
    let mut out = String::from("| ns per entry (allocations per entry) |");
    for depth in &depths {
        let _ = write!(out, " depth {depth} |");
    }
    out += &format!("\n|---|{}\n", "---:|".repeat(depths.len()));
    for name in names {
        let _ = write!(out, "| {name} |");
        for depth in &depths {
            let is_match = |row: &&&Value| text(&row["name"]) == name && row["depth"] == *depth;
            let found = rows.iter().find(is_match).copied().unwrap_or(&Value::Null);
            let (time, allocations) =
                (format_number(&found["ns"], 1.0, 0), format_number(&found["allocations"], 1.0, 1));
            let _ = write!(out, " {time} ({allocations}) |");
        }
        out.push('\n');
    }
    out + "\n`python3 bench/raft-core.py`: medians of five runs of 200,000 entries."
        + &format_origin(results)
}

/// Returns the distinct values in order of first appearance.
fn distinct<T: PartialEq>(values: impl Iterator<Item = T>) -> Vec<T> {
    let mut seen = Vec::new();
    for value in values {
        if !seen.contains(&value) {
            seen.push(value);
        }
    }
    seen
}

/// Formats the machine, date and commit of a run.
fn format_origin(results: &Value) -> String {
    let machine = &results["machine"];
    format!(
        "\n{}, {} cores, {} GiB, Linux {}; {}; commit {:.12}.\n",
        text(&machine["cpu"]),
        machine["cpus"],
        machine["memory_gib"],
        text(&machine["kernel"]),
        text(&results["date"]),
        text(&results["commit"]),
    )
}

/// Labels for the workloads of the side-by-side benchmarks.
const WORKLOADS: [(&str, &str); 4] = [
    ("put-1", "writes, 1 client"),
    ("put-64", "writes, 64 clients"),
    ("put-256", "writes, 256 clients"),
    ("get-64", "reads, 64 clients"),
];

/// Renders Kontiki's figures as ratios to those of the system `other`. Absolute rates stand only in
/// `ratio_to_redis`, since those of different machines and load generators are not comparable.
fn relative_to(results: &Value, other: &str, title: &str) -> String {
    let mut out = format!(
        "| ratio to {title} | throughput | per server CPU second | p99 latency |\n|---|---:|---:|---:|\n"
    );
    for (workload, label) in WORKLOADS {
        for (suffix, at) in [("-leader", " at the leader"), ("-spread", " at all nodes")] {
            let cell = format!("{workload}{suffix}");
            let [ours, theirs] =
                ["kontiki", other].map(|system| &results["results"][system][&cell]);
            if !theirs.is_null() {
                let ratios =
                    ["ops_per_second", "ops_per_server_cpu_second", "p99_us"].map(|figure| {
                        format_number(&ratio(&ours[figure], &theirs[figure]).into(), 1.0, 2)
                    });
                let _ = writeln!(out, "| {label}{at} | {} |", ratios.join(" | "));
            }
        }
    }
    out
}

fn ratio(measured: &Value, baseline: &Value) -> Option<f64> {
    Some(measured.as_f64()? / baseline.as_f64()?)
}

/// Formats the command and parameters of a store benchmark.
fn format_run(results: &Value, script: &str) -> String {
    let (setting, versions) = (&results["setting"], &results["versions"]);
    format!(
        "\n`python3 bench/{script}`: medians of {} interleaved rounds of {} s, {} B values; \
         etcd {}; {}\n",
        setting["rounds"],
        setting["seconds"],
        setting["value_bytes"],
        text(&versions["etcd"]),
        format_servers(results),
    )
}

/// Formats the machine, date and commit of a server benchmark.
fn format_servers(results: &Value) -> String {
    let machine = &results["machine"];
    format!(
        "{}, {} cores, Linux {}, an fdatasync takes {} µs; {}; commit {}.",
        text(&machine["cpu"]),
        machine["cpus"],
        text(&machine["kernel"]),
        machine["fdatasync_us"],
        text(&results["date"]),
        text(&results["commit"]).get(..12).unwrap_or_default(),
    )
}

/// Renders the busiest node's CPU time on three, four and nine nodes, and the ratios to three.
fn scale_out(results: &Value) -> String {
    let mut out = String::from(
        "| µs at the busiest node | 3 nodes | 4 nodes | 5 nodes | 9 nodes | estimated capacity, 4 to 3 | 5 to 3 | 9 to 3 |\n\
         |---|---:|---:|---:|---:|---:|---:|---:|\n",
    );
    for (workload, label) in [
        ("set", "plain clients, `SET`"),
        ("pipelined_set", "plain clients, `SET` in pipelines of 16"),
        ("pipelined_hset", "plain clients, `HSET` in pipelines of 16"),
        ("hot_incr", "plain clients, `INCR` of 2,000 hot keys in pipelines of 4"),
        ("mset", "plain clients, `MSET` of 4 keys"),
        ("pipelined_get", "plain clients, `GET` in pipelines of 16"),
        ("mget", "plain clients, `MGET` of 10 keys"),
        ("cluster_pipelined_set", "cluster clients, `SET` in pipelines of 16"),
        ("cluster_fcall", "cluster clients, `FCALL`"),
        ("cluster_spublish", "cluster clients, `SPUBLISH` in pipelines of 16"),
    ] {
        let cell =
            |section: &str, nodes: &str| format_number(&results[section][nodes][workload], 1.0, 2);
        let micros = ["3", "4", "5", "9"].map(|nodes| cell("micros", nodes)).join(" | ");
        let capacity = ["4", "5", "9"].map(|nodes| cell("capacity", nodes)).join(" | ");
        let _ = writeln!(out, "| {label} | {micros} | {capacity} |");
    }
    out + "\n`python3 bench/scale-out.py`: " + &format_servers(results)
}

/// Labels for the tasks of the MapReduce benchmark.
const TASKS: [(&str, &str); 6] = [
    ("wc", "word count"),
    ("indexer", "inverted index"),
    ("grep", "lines with a word"),
    ("sort", "sort of 100-byte records, 64 MiB a worker"),
    ("keys", "word count of distinct words"),
    ("small", "word count of 3.3 MB"),
];

/// The programs with a column of their own.
const PROGRAMS: [&str; 3] = ["threads", "kontiki", "yardstick"];

/// Labels for the programs that run only some tasks.
const OTHER_PROGRAMS: [(&str, &str); 4] = [
    ("small-memory", "`--memory 32MiB`"),
    ("avx512", "hand-written with AVX-512"),
    ("duckdb", "DuckDB"),
    ("spark", "PySpark"),
];

/// Renders a row per task.
fn map_reduce(results: &Value) -> String {
    let mut out = String::from(
        "| seconds (peak MiB) | 2 threads | 2 processes | hand-written | others |\n|---|---:|---:|---:|---|\n",
    );
    for (task, label) in TASKS {
        let cell = |program: &str| {
            let figures = results["results"][task].get(program)?;
            let seconds = format_number(&figures["seconds"], 1.0, 2);
            let runs = if figures["runs"] == 1 { ", one run" } else { "" };
            Some(format!("{seconds} ({}){runs}", format_number(&figures["peak_mib"], 1.0, 0)))
        };
        let cells = PROGRAMS.map(|program| cell(program).unwrap_or_else(|| "–".to_owned()));
        let others: Vec<String> = OTHER_PROGRAMS
            .iter()
            .filter_map(|(program, title)| Some(format!("{title}: {}", cell(program)?)))
            .collect();
        let _ = writeln!(out, "| {label} | {} | {} |", cells.join(" | "), others.join("; "));
    }
    let (machine, setting) = (&results["machine"], &results["setting"]);
    let _ = writeln!(
        out,
        "\n`python3 bench/mr/side-by-side.py`: medians of {} interleaved rounds, whole processes, input in \
         the page cache; {} of text, {} records or distinct words; {}, {} cores, Linux {}; {}; commit {}.",
        setting["rounds"],
        text(&setting["text"]),
        format_number(&setting["records"], 1.0, 0),
        text(&machine["cpu"]),
        machine["cpus"],
        text(&machine["kernel"]),
        text(&results["date"]),
        text(&results["commit"]).get(..12).unwrap_or_default(),
    );
    out
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Formats `value * factor` with thousands separators, or a dash if the value is missing.
fn format_number(value: &Value, factor: f64, digits: usize) -> String {
    let Some(value) = value.as_f64() else { return "–".to_string() };
    let plain = format!("{:.digits$}", value * factor);
    let (whole, rest) = plain.split_at(plain.find('.').unwrap_or(plain.len()));
    let mut grouped = String::new();
    for (at, digit) in whole.chars().enumerate() {
        if at > 0 && (whole.len() - at).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped + rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn groups_thousands() {
        assert_eq!(format_number(&json!(1234567.4), 1.0, 0), "1,234,567");
        assert_eq!(format_number(&json!(123), 1e-3, 2), "0.12");
        assert_eq!(format_number(&json!(null), 1.0, 0), "–");
    }

    #[test]
    fn renders_ratios_to_another_system() {
        let cell = |rate: u64| json!({"put-64-leader": {"ops_per_second": rate}});
        let results = json!({"results": {"kontiki": cell(300), "etcd": cell(200)}});
        let table = relative_to(&results, "etcd", "etcd");
        let rows: Vec<&str> = table.lines().skip(2).collect();
        assert_eq!(rows, ["| writes, 64 clients at the leader | 1.50 | – | – |"]);
    }

    #[test]
    fn omits_unmeasured_programs() {
        let figures = json!({"seconds": 1.234, "cpu_seconds": 2.0, "peak_mib": 10.4, "runs": 3});
        let results = json!({
            "results": {"wc": {"yardstick": figures}},
            "setting": {"text": "1GiB", "records": 10_000_000},
        });
        let table = map_reduce(&results);
        let row = "| word count | – | – | 1.23 (10) |  |";
        assert!(table.contains(row), "{table}");
        assert!(!table.contains("Spark"));
        assert!(table.contains("1GiB of text, 10,000,000 records"), "{table}");
    }

    #[test]
    fn renders_row_per_raft_implementation() {
        let row = |name: &str, depth: u64, ns: f64| json!({"name": name, "depth": depth, "ns": ns, "allocations": 1.04});
        let rows = [row("a", 1, 1000.0), row("b", 1, 2000.0), row("a", 64, 200.0)];
        let table = raft(&json!({"rows": rows}));
        assert!(table.contains("| depth 1 | depth 64 |"), "{table}");
        assert!(table.contains("| a | 1,000 (1.0) | 200 (1.0) |"), "{table}");
        assert!(table.contains("| b | 2,000 (1.0) | – (–) |"), "{table}");
    }
}
