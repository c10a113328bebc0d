//! End-to-end tests of `sterna backup` and `sterna restore`, with archives in a local folder or an
//! S3 bucket, and of reading archives without Sterna.

mod commands;
mod concurrent_writes;
mod damaged_archives;
mod encryption;
mod external_readers;
mod incremental;
mod mixed_archives;
mod restart;
pub(crate) mod restore;
mod s3_faults;
mod storage_policies;
mod transform_rules;

use test_support::data::dataset::sqlite_exec;
use test_support::processes::sterna_command::{Sterna, TestDir};

/// Two independent tables, each stored as a few files in a backup.
const TABLES: &str = "
CREATE TABLE orders (id INTEGER PRIMARY KEY, price NUMERIC(10,2), note TEXT, placed DATETIME);
CREATE TABLE items (id INTEGER PRIMARY KEY, weight REAL, picture BLOB);
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000)
  INSERT INTO orders SELECT i, i / 4.0, CASE WHEN i % 5 THEN 'Köln ' || i END, '2026-12-18 17:00:00' FROM n;
INSERT INTO items SELECT id, id * 0.5, randomblob(30) FROM orders;
";

/// A SQLite source database and an archive in the same temporary directory.
struct BackupFixture {
    dir: TestDir,
    source: String,
    archive: String,
}

impl BackupFixture {
    async fn new() -> BackupFixture {
        let dir = TestDir::new();
        let file = dir.file("shop.db");
        sqlite_exec(&file, TABLES).await;
        BackupFixture {
            source: format!("sqlite:{file}"),
            archive: format!("file://{}", dir.file("archive")),
            dir,
        }
    }

    /// Builds a `sterna` command with the fixture's state directory and S3 credentials.
    fn sterna(&self, words: &[&str]) -> Sterna {
        Sterna::new(self.dir.path(), words)
            .env("XDG_STATE_HOME", &self.dir.file("state"))
            .env("AWS_ACCESS_KEY_ID", "sterna")
            .env("AWS_SECRET_ACCESS_KEY", "secret")
    }

    fn sterna_json(&self, words: &[&str]) -> Sterna {
        self.sterna(words)
            .args(&["--progress", "none", "-o", "json"])
    }

    /// Makes a backup of `source` and renames it to `day` of January 2020, which fixes the order of names.
    async fn back_up_on(&self, day: u32, source: &str, options: &[&str]) -> String {
        let create = self.sterna_json(&["backup", "create", source, &self.archive]);
        let created = create.args(options).ok().await.json();
        let created = created["report"]["backup"].as_str().expect("a name");
        let name = format!("2020-01-{day:02}T000000Z-00000001");
        let archive = self.dir.path().join("archive");
        std::fs::rename(archive.join(created), archive.join(&name)).expect("renamed");
        name
    }

    fn manifest_path(&self, backup: &str) -> String {
        self.dir.file(&format!("archive/{backup}/manifest.json"))
    }

    /// Runs `prune` with these options and returns the names of the removed backups.
    async fn prune(&self, options: &[&str]) -> Vec<String> {
        let prune = self.sterna(&["backup", "prune", &self.archive, "-o", "json"]);
        let report = prune.args(options).ok().await.json();
        let backups = report["backups"].as_array().expect("a list").iter();
        backups
            .filter(|one| one["removed"] == true)
            .map(|one| one["backup"].as_str().expect("a name").to_owned())
            .collect()
    }

    /// Creates a backup and returns its name.
    async fn back_up(&self) -> String {
        let created = self
            .sterna_json(&["backup", "create", &self.source, &self.archive])
            .ok()
            .await;
        let name = created.json()["report"]["backup"]
            .as_str()
            .map(str::to_owned);
        name.expect("the report names the backup")
    }
}
