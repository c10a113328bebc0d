//! A source database with an archive, for tests of backup chains.

use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use test_support::oracle::row_diff::assert_same;
use test_support::processes::sterna_command::{CommandOutput, Sterna, short_wait};
use test_support::servers::postgres::bin_dir;
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::{pause, until};

use crate::backup::restore::round_trip::local_archive;

pub struct ChainFixture {
    pub lab: TestEnv,
    pub source: Database,
    pub archive: Database,
}

impl ChainFixture {
    pub async fn new(kind: Kind, setup: &[&str]) -> ChainFixture {
        let lab = TestEnv::new(&[kind]).await.expect("available");
        let source = lab.database(kind, "source").await;
        source.exec(setup).await;
        let archive = local_archive(&lab, kind);
        ChainFixture {
            lab,
            source,
            archive,
        }
    }

    pub fn sterna(&self, words: &[&str]) -> Sterna {
        Sterna::new(self.lab.dir.path(), words).env("XDG_STATE_HOME", &self.lab.dir.file("state"))
    }

    pub fn create(&self, options: &[&str]) -> Sterna {
        self.sterna(&["backup", "create", &self.source.url, &self.archive.url])
            .args(options)
    }

    /// Runs `sterna backup VERB ARCHIVE` and returns the list `key` of its JSON output.
    pub async fn list(&self, verb: &str, options: &[&str], key: &str) -> Vec<Value> {
        let command = self.sterna(&["backup", verb, &self.archive.url, "-o", "json"]);
        command.args(options).ok().await.json()[key]
            .as_array()
            .expect("a list")
            .clone()
    }

    /// Restores into a new database.
    pub async fn restore(&self, options: &[&str]) -> (CommandOutput, Database) {
        let target = self.lab.database(self.source.kind, "restored").await;
        let restore = self.sterna(&["restore", &self.archive.url, &target.url]);
        (restore.args(options).run().await, target)
    }

    /// Returns a time that separates the earlier transactions from the later ones. MariaDB logs whole seconds.
    pub async fn moment(&self) -> String {
        let now = || {
            std::time::UNIX_EPOCH
                .elapsed()
                .expect("a clock")
                .as_millis() as u64
        };
        let moment = now() / 1_000 * 1_000 + 999;
        pause(Duration::from_millis((moment + 20).saturating_sub(now()))).await;
        humantime::format_rfc3339_millis(std::time::UNIX_EPOCH + Duration::from_millis(moment))
            .to_string()
    }

    /// Adds an incremental backup, restores the chain, and frees the slots on the shared server.
    pub async fn assert_continues(&self) {
        self.create(&["--since", "latest"]).ok().await;
        let restored = self.lab.database(self.source.kind, "restored").await;
        self.lab.copy(&self.archive, &restored, &[]).await;
        assert_same(&self.source, &restored, &[]).await;
        let drop = "SELECT count(pg_drop_replication_slot(slot_name)) >= 0 FROM pg_replication_slots WHERE database = current_database()";
        if self.source.kind == Kind::Postgres {
            until("the slots to be dropped", short_wait(), || async {
                self.source.query_bool(drop).await.ok()
            })
            .await;
        }
    }

    /// Asserts that a PostgreSQL source retains WAL for one chain only.
    pub async fn assert_one_slot(&self) {
        let one =
            "SELECT count(*) = 1 FROM pg_replication_slots WHERE database = current_database()";
        assert!(
            self.source.kind != Kind::Postgres || self.source.query_bool(one).await == Ok(true)
        );
    }
}

/// Returns the sorted lines of the engine's own dump, without counters and Sterna's publication.
pub fn dump(database: &Database) -> Vec<String> {
    let output = match database.kind {
        Kind::Postgres => Command::new(bin_dir().join("pg_dump"))
            .args([
                "--column-inserts",
                "--no-owner",
                "--no-publications",
                &database.url,
            ])
            .output(),
        _ => Command::new("mariadb-dump")
            .args([
                "--no-defaults",
                "-h127.0.0.1",
                "-uroot",
                "--compact",
                "--skip-extended-insert",
                "-P",
            ])
            .args([database.port(), &database.name])
            .output(),
    };
    let output = output.expect("the dump program runs");
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    let lines = text
        .lines()
        .filter(|line| !line.starts_with('\\') && !line.contains("setval"));
    let without_counter = |line: &str| {
        let words = line
            .split(' ')
            .filter(|word| !word.starts_with("AUTO_INCREMENT="));
        Vec::from_iter(words).join(" ")
    };
    let mut lines = Vec::from_iter(lines.map(without_counter));
    lines.sort();
    lines
}
