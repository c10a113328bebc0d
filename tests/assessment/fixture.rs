//! A source and a target database, with the commands of an assessed migration.

use serde_json::Value;
use test_support::processes::sterna_command::{CommandOutput, Sterna, TestDir, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait;

use crate::cutover::fixture::CutoverFixture;

pub const TRUNCATE: [&str; 2] = ["--target-mode", "truncate"];

pub struct Migration {
    pub env: TestEnv,
    pub source: Database,
    pub target: Database,
}

impl Migration {
    /// Creates both databases and runs a script in each.
    pub async fn new(
        (from, source_sql): (Kind, &str),
        (to, target_sql): (Kind, &str),
    ) -> Migration {
        let env = TestEnv::new(&[from, to])
            .await
            .expect("these engines are always tested");
        let source = env.database(from, "assessed").await;
        let target = env.database(to, "assessed_copy").await;
        for (database, sql) in [(&source, source_sql), (&target, target_sql)] {
            if !sql.is_empty() {
                database.script(sql).await;
            }
        }
        Migration {
            env,
            source,
            target,
        }
    }

    /// Runs a command with both URLs.
    pub async fn run(&self, command: &str, args: &[&str]) -> CommandOutput {
        Sterna::new(
            self.env.dir.path(),
            &[command, &self.source.url, &self.target.url],
        )
        .args(args)
        .run()
        .await
    }

    /// Runs a command with the written job file.
    pub async fn run_job(&self, command: &str, args: &[&str]) -> CommandOutput {
        Sterna::new(self.env.dir.path(), &[command, "-f", &self.job_path()])
            .args(args)
            .run()
            .await
    }

    pub fn job_path(&self) -> String {
        self.env.dir.file("job.toml")
    }

    /// Assesses the migration, writes its job file and returns the report.
    pub async fn assess(&self, args: &[&str]) -> Value {
        let options = ["--data", "-o", "json", "--write-job", &self.job_path()];
        let output = self.run("check", &[&options, args].concat()).await;
        assert!(output.json()["data"].is_object(), "{output}");
        output.json()
    }

    /// Enables every setting that the job file has commented out.
    pub fn enable_choices(&self) {
        let text = std::fs::read_to_string(self.job_path()).expect("the job file was written");
        let lines = text.lines().map(|line| {
            line.trim_start()
                .strip_prefix('#')
                .filter(|rest| !rest.starts_with(' '))
                .unwrap_or(line)
        });
        std::fs::write(self.job_path(), Vec::from_iter(lines).join("\n")).expect("writable");
    }

    /// Starts a CDC job with `rules` appended to its job file, and waits until it is in sync.
    pub async fn follow(&self, rules: &str, options: &[&str]) -> CutoverFixture {
        CutoverFixture::start_with(
            TestDir::new(),
            (&self.source.url, &self.target.url),
            rules,
            &[],
            options,
        )
        .await
    }
}

/// Lists a report's findings as `table.column code count`.
pub fn summarize(report: &Value) -> Vec<String> {
    let findings = report["data"]["findings"].as_array().expect("a list");
    let line = |finding: &Value| {
        format!(
            "{}.{} {} {}",
            finding["table"], finding["column"], finding["code"], finding["count"]
        )
        .replace('"', "")
        .trim_end_matches(" null")
        .to_owned()
    };
    findings.iter().map(line).collect()
}

/// Asserts that `SELECT condition` is true for each condition.
pub async fn assert_true(database: &Database, conditions: &[&str]) {
    for condition in conditions {
        assert_eq!(
            database.query_bool(&format!("SELECT {condition}")).await,
            Ok(true),
            "{condition}"
        );
    }
}

/// Waits until `SELECT condition` is true.
pub async fn until_true(database: &Database, condition: &str) {
    let query = format!("SELECT {condition}");
    wait::until(condition, short_wait(), async || {
        (database.query_bool(&query).await == Ok(true)).then_some(())
    })
    .await;
}
