//! Helpers that run `sterna verify` and assert that it finds no differences.

use test_support::processes::sterna_command::{CommandOutput, Sterna};
use test_support::test_env::{Database, TestEnv};

/// Builds a `sterna verify` command with a new state directory and JSON output.
pub fn verify_command(
    lab: &TestEnv,
    source: &Database,
    target: &Database,
    args: &[&str],
) -> Sterna {
    let state = tempfile::tempdir_in(lab.dir.path()).expect("a directory");
    let state = state.keep().display().to_string();
    Sterna::new(lab.dir.path(), &["verify", &source.url, &target.url])
        .args(&["--state-dir", &state, "--progress", "none", "-o", "json"])
        .args(args)
}

/// Asserts that `sterna verify` finds no differences. `args` must be the options used for the copy.
pub async fn assert_verifies_equal(
    lab: &TestEnv,
    source: &Database,
    target: &Database,
    args: &[&str],
) {
    let finished = verify_command(lab, source, target, args).run().await;
    let (from, to) = (source.kind, target.kind);
    assert_eq!(finished.code, 0, "{from:?} to {to:?}: {finished}");
    assert_no_differences(&finished);
}

/// Asserts that the report covers at least one table and lists no differences.
pub fn assert_no_differences(finished: &CommandOutput) {
    let report = finished.json();
    assert_eq!(report["outcome"], "equal", "{report:#}");
    assert_eq!(report["error"], serde_json::Value::Null, "{report:#}");
    let counts = &report["counts"];
    for class in ["missing", "extra", "different", "in_flight"] {
        assert_eq!(counts[class], 0, "{class}: {report:#}");
    }
    let none = |field: &str| report[field].as_array().is_some_and(Vec::is_empty);
    assert!(none("schema_differences"), "{report:#}");
    let tables = report["tables"].as_array().expect("a list");
    assert!(!tables.is_empty(), "nothing was compared: {report:#}");
    for table in tables {
        assert_eq!(table["digest_source"], table["digest_target"], "{table:#}");
        assert_eq!(table["ranges"], table["ranges_done"], "{table:#}");
    }
}
