//! Written job files keep the user's options and hostile names, and match the JSON Schema.

use std::process::Command;

use test_support::python::python_with;
use test_support::test_env::Kind::{Postgres, Sqlite};

use super::fixture::{Migration, assert_true};

/// Validates the TOML file of the second argument against the schema of the first.
const VALIDATE: &str = "import json, sys, jsonschema, tomli
jsonschema.validate(tomli.load(open(sys.argv[2], 'rb')), json.load(open(sys.argv[1])))";

#[tokio::test(flavor = "multi_thread")]
async fn written_job_keeps_options_and_matches_the_schema() {
    let name = "\"a*\nverify = 'none' #\\\"\"\"";
    let source = format!(
        "CREATE TABLE t ({name} INT, n INT); INSERT INTO t VALUES ('x', 'y');
        CREATE TABLE skipped (n INT)"
    );
    let job = Migration::new((Sqlite, &source), (Postgres, "")).await;
    let options = [
        "--exclude=skipped",
        "--max-source-connections=3",
        "--set=throttle.max_rate.rows=5k/s",
        "--set=table=[{name='t', rename='u', column=[{name='n', rename='m'}]}]",
    ];
    job.assess(&options).await;
    job.enable_choices();
    let text = std::fs::read_to_string(job.job_path()).expect("written");
    let keys: toml::Table = text.parse().expect("valid TOML");
    assert_eq!(keys["throttle"]["max_rate"]["rows"].as_str(), Some("5k/s"));
    assert_eq!(
        keys["parallel"]["max_source_connections"].as_integer(),
        Some(3)
    );
    assert!(!keys.contains_key("verify"), "{text}");
    let again = job
        .run("check", &["--data", "--write-job", &job.job_path()])
        .await;
    assert_eq!(again.code, 2, "{again}");
    job.run_job("clone", &[]).await.expect_ok();
    assert_true(
        &job.target,
        &[&format!(
            "{name} = 'x' AND m = 'y' AND to_regclass('skipped') IS NULL FROM u"
        )],
    )
    .await;

    let Some(python) = python_with("jsonschema", &["jsonschema", "tomli"]) else {
        return test_support::skip::report_skip("jsonschema cannot be installed");
    };
    let schema = test_support::project_file("docs/reference/job-file.schema.json");
    for (from, to) in [
        ("", ""),
        ("rename", "renamed"),
        ("\"text\"", "\"words\""),
        ("= 3", "= '3'"),
        ("url =", "user ="),
    ] {
        std::fs::write(job.job_path(), text.replace(from, to)).expect("writable");
        let output = Command::new(&python)
            .args(["-c", VALIDATE, &schema, &job.job_path()])
            .output()
            .expect("Python runs");
        assert_eq!(
            output.status.success(),
            from.is_empty(),
            "{from}: {output:?}"
        );
    }
}
