//! End-to-end tests of `sterna drill`, and of the cluster that it shares with `sterna demo`.

mod groups;
mod live;
mod sample_data;
mod staging;

use serde_json::Value;
use test_support::processes::sterna_command::{CommandOutput, Sterna, TestDir};

const EXIT_FAILED: i32 = 22;

/// Builds a `sterna` command that creates its temporary directory in `dir`.
fn sterna(dir: &TestDir, args: &[&str]) -> Sterna {
    Sterna::new(dir.path(), args).env("TMPDIR", &dir.file(""))
}

/// Builds a `sterna drill run` command with JSON output.
fn drill(dir: &TestDir, args: &[&str]) -> Sterna {
    sterna(dir, &["drill", "run", "-o", "json"]).args(args)
}

/// Returns the process ids and command lines of the coordinators and workers of a drill in `dir`.
fn children(dir: &TestDir) -> Vec<(String, String)> {
    let inside = dir.file("sterna-d");
    let entries = std::fs::read_dir("/proc").expect("readable").flatten();
    let processes = entries.filter_map(|entry| {
        let line = std::fs::read_to_string(entry.path().join("cmdline")).ok()?;
        let pid = entry.file_name().into_string().ok()?;
        line.contains(&inside)
            .then(|| (pid, line.replace('\0', " ")))
    });
    processes.collect()
}

/// Asserts that a drill in `dir` left neither a process nor its directory behind.
fn assert_no_local_leftovers(dir: &TestDir) {
    assert_eq!(children(dir), []);
    let entries = std::fs::read_dir(dir.path()).expect("readable").flatten();
    let mut names = entries.map(|entry| entry.file_name());
    let is_drill = |name: &std::ffi::OsString| name.to_string_lossy().starts_with("sterna-d");
    assert_eq!(names.find(is_drill), None);
}

/// Asserts that every scenario injected a fault, recovered and copied `rows` rows exactly once.
/// Returns the scenarios.
fn assert_passed(finished: &CommandOutput, rows: u64) -> Vec<Value> {
    finished.expect_ok();
    let scenarios = finished.json()["scenarios"].as_array().cloned();
    let scenarios = scenarios.expect("a list");
    for scenario in &scenarios {
        assert_eq!(scenario["passed"], true, "{scenario}");
        assert_eq!(scenario["rows"], rows, "{scenario}");
        assert_eq!(row_counts(scenario), [0, 0, 0], "{scenario}");
        assert!(scenario["recovery_ms"].as_u64() > Some(0), "{scenario}");
        assert!(scenario["faults"][0].is_object(), "{scenario}");
    }
    scenarios
}

/// Returns the lost, duplicated and unexpected rows of a scenario or table.
fn row_counts(result: &Value) -> [u64; 3] {
    let keys = ["rows_lost", "rows_duplicated", "rows_unexpected"];
    keys.map(|key| result[key].as_u64().expect("a count"))
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).expect("readable")
}
