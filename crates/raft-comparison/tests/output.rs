//! End-to-end test of the benchmark binary.

use std::process::Command;

#[test]
fn prints_row_per_library_and_depth() {
    let output = Command::new(env!("CARGO_BIN_EXE_kontiki-raft-comparison"))
        .args(["--small", "--json"])
        .output()
        .expect("the benchmark starts");
    let rows: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let rows = rows.as_array().expect("a list");
    assert_eq!(rows.len(), if cfg!(target_os = "linux") { 9 } else { 3 });
    for row in rows {
        assert!(row["ns_best"].as_f64() > Some(0.0) && row["allocations"].is_number(), "{row}");
        if row["name"] == kontiki_bench::raft::OURS {
            let limit = if row["depth"] == 1 { 4.0 } else { 1.1 };
            assert!(row["allocations"].as_f64() <= Some(limit), "too many allocations: {row}");
        }
    }
}
