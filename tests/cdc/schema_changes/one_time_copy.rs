//! A one-time copy whose source changes at a chosen point in a way that change-log replay cannot
//! reproduce.

use test_support::oracle::{row_diff, schema_dumps};
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{CommandOutput, Sterna, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};

struct ReplayFixture {
    lab: TestEnv,
    source: Database,
    target: Database,
    /// Options passed to every command.
    options: &'static [&'static str],
}

impl ReplayFixture {
    async fn new(kind: Kind, before: &[&str]) -> ReplayFixture {
        ReplayFixture::between(kind, kind, before).await
    }

    async fn between(from: Kind, to: Kind, before: &[&str]) -> ReplayFixture {
        let lab = TestEnv::new(&[from, to]).await.expect("available");
        let source = lab.database(from, "meanwhile").await;
        let target = lab.database(to, "meanwhile_copy").await;
        source.exec(before).await;
        ReplayFixture {
            lab,
            source,
            target,
            options: &[],
        }
    }

    fn job(&self, args: &[&str]) -> Sterna {
        let command = ["clone", &self.source.url, &self.target.url];
        let job = Sterna::new(self.lab.dir.path(), &command);
        job.args(&["--state-dir", &self.lab.dir.file("state")])
            .args(self.options)
            .args(args)
    }

    /// Runs the job, pausing every pass through the fault point until the source has run
    /// `statements`.
    async fn run_held(&self, point: &str, statements: &[&str]) -> CommandOutput {
        self.run_with(|hold| hold.at_each(point), statements).await
    }

    /// Runs the job, pausing the first pass through the fault point until the source has run
    /// `statements`.
    async fn run(&self, point: &str, statements: &[&str]) -> CommandOutput {
        self.run_with(|hold| hold.at(point), statements).await
    }

    async fn run_with(
        &self,
        fault: impl Fn(&FaultHold) -> String,
        statements: &[&str],
    ) -> CommandOutput {
        let hold = FaultHold::new();
        let job = self.job(&[]).env("STERNA_LOG", "warn");
        let mut job = job.env("STERNA_FAULT", &fault(&hold)).spawn();
        job.wait_output("fault point stalls", short_wait()).await;
        self.source.exec(statements).await;
        hold.release();
        job.finish(short_wait()).await
    }

    /// Asserts that the error advises reloading table `t`, and that doing so gives an equal copy.
    async fn assert_reload_recovers(&self, stopped: &CommandOutput) {
        assert!(stopped.stderr.contains("--reload 't'"), "{stopped}");
        self.job(&["--reload", "t"]).ok().await;
        row_diff::assert_same(&self.source, &self.target, &[]).await;
    }
}

/// Replaying by the planned key would merge different rows.
#[tokio::test(flavor = "multi_thread")]
async fn key_change_during_the_copy_requires_a_reload() {
    let widen = "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id, v)";
    let remove = "ALTER TABLE t DROP CONSTRAINT t_pkey, REPLICA IDENTITY FULL";
    let insert = "INSERT INTO t VALUES (1, 2)";
    let restore = "DELETE FROM t WHERE v = 2; ALTER TABLE t ADD PRIMARY KEY (id)";
    for changes in [
        vec![widen, insert],
        vec![remove, insert],
        vec![remove, insert, restore],
    ] {
        let before = [
            "CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL)",
            "INSERT INTO t VALUES (1, 1)",
        ];
        let mut copy = ReplayFixture::new(Kind::Postgres, &before).await;
        copy.options = &["--verify", "none"];
        let stopped = copy.run("worker-after-prepare", &changes).await;
        assert!(!stopped.stderr.contains("same change"), "{stopped}");
        copy.assert_reload_recovers(&stopped).await;
    }
}

/// The column type names do not change.
#[tokio::test(flavor = "multi_thread")]
async fn character_set_change_requires_a_reload() {
    let before = [
        "CREATE TABLE t (id int PRIMARY KEY, v varchar(3) CHARACTER SET latin1)",
        "INSERT INTO t VALUES (1, 'äöü')",
    ];
    let copy = ReplayFixture::new(Kind::Mariadb, &before).await;
    let convert = ["ALTER TABLE t CONVERT TO CHARACTER SET utf8mb4"];
    let stopped = copy.run("worker-before-begin", &convert).await;
    copy.assert_reload_recovers(&stopped).await;
}

/// Only final verification detects the change, after the job has created the triggers on the
/// target.
#[tokio::test(flavor = "multi_thread")]
async fn migrated_triggers_do_not_block_a_reload() {
    let before = [
        "CREATE TABLE t (id int PRIMARY KEY)",
        "CREATE TABLE other (id int PRIMARY KEY, n int)",
        "CREATE TRIGGER counts BEFORE INSERT ON other FOR EACH ROW SET NEW.n = NEW.n + 1",
    ];
    let copy = ReplayFixture::new(Kind::Mariadb, &before).await;
    let wider = ["SET sql_log_bin = 0", "ALTER TABLE t ADD v int"];
    let stopped = copy.run("worker-before-begin", &wider).await;
    let has_trigger =
        "SELECT count(*) = 1 FROM information_schema.triggers WHERE trigger_schema = DATABASE()";
    assert_eq!(
        copy.target.query_bool(has_trigger).await,
        Ok(true),
        "{stopped}"
    );
    copy.source.exec(&["INSERT INTO other VALUES (1, 1)"]).await;
    copy.assert_reload_recovers(&stopped).await;
    assert_eq!(copy.target.query_bool(has_trigger).await, Ok(true));
}

/// The table is dropped after planning and before the publication is created.
#[tokio::test(flavor = "multi_thread")]
async fn table_is_dropped_before_change_capture_starts() {
    let before = [
        "CREATE TABLE t (id int PRIMARY KEY)",
        "CREATE TABLE other (id int PRIMARY KEY)",
        "INSERT INTO other VALUES (1)",
    ];
    let copy = ReplayFixture::new(Kind::Postgres, &before).await;
    // This lock allows reads but blocks creating the publication.
    let mut holder = copy.source.pg().await;
    let lock = sqlx::raw_sql("BEGIN; LOCK t IN SHARE UPDATE EXCLUSIVE MODE");
    lock.execute(&mut holder).await.expect("locked");
    let mut job = copy.job(&["--progress", "plain"]).spawn();
    job.wait_output("Creating", short_wait()).await;
    let drop = sqlx::raw_sql("DROP TABLE t; COMMIT");
    drop.execute(&mut holder).await.expect("dropped");
    let stopped = job.finish(short_wait()).await;
    for words in ["table t was dropped", "--target-mode recreate"] {
        assert!(stopped.stderr.contains(words), "{stopped}");
    }
    copy.job(&["--target-mode", "recreate"]).ok().await;
    let copied = "SELECT count(*) = 1 FROM other";
    assert_eq!(copy.target.query_bool(copied).await, Ok(true));
}

/// Unique keys are created last, when the target already has both rows.
#[tokio::test(flavor = "multi_thread")]
async fn unlogged_delete_of_a_unique_value_requires_a_reload() {
    let before = [
        "CREATE TABLE t (id int PRIMARY KEY, u int UNIQUE)",
        "INSERT INTO t VALUES (1, 1)",
    ];
    let copy = ReplayFixture::new(Kind::Mariadb, &before).await;
    let moves = [
        "SET sql_log_bin = 0",
        "DELETE FROM t",
        "SET sql_log_bin = 1",
        "INSERT INTO t VALUES (2, 1)",
    ];
    let stopped = copy.run("worker-after-prepare", &moves).await;
    copy.assert_reload_recovers(&stopped).await;
}

/// Foreign key creation waits for all tables, including a dropped one that is never copied and has
/// no key to reference.
#[tokio::test(flavor = "multi_thread")]
async fn foreign_keys_are_created_despite_a_dropped_table() {
    let before = [
        "CREATE TABLE t (id int PRIMARY KEY)",
        "CREATE TABLE parent (id int PRIMARY KEY)",
        "CREATE TABLE child (id int PRIMARY KEY REFERENCES parent, t int REFERENCES t)",
    ];
    let copy = ReplayFixture::new(Kind::Postgres, &before).await;
    let stopped = copy
        .run_held("worker-before-begin", &["DROP TABLE t CASCADE"])
        .await;
    assert!(stopped.stderr.contains("--reload 't'"), "{stopped}");
    copy.job(&["--reload", "t"]).ok().await;
    copy.target.exec(&["DROP TABLE t"]).await;
    schema_dumps::assert_same(&copy.source, &copy.target, &[]).await;
}

/// Comparing rows alone would not detect the missing keys.
#[tokio::test(flavor = "multi_thread")]
async fn keys_missing_on_the_target_fail_verification() {
    let before = [
        "CREATE TABLE parent (id int PRIMARY KEY)",
        "CREATE TABLE t (id int PRIMARY KEY, p int, u int, CONSTRAINT up FOREIGN KEY (p) REFERENCES parent (id))",
        "CREATE UNIQUE INDEX once ON t (u)",
        "INSERT INTO t VALUES (1, NULL, 1)",
        "CREATE VIEW last AS SELECT 1 AS n",
    ];
    let drops = [
        (
            Kind::Mariadb,
            "ALTER TABLE t DROP FOREIGN KEY up, DROP INDEX once, DROP PRIMARY KEY",
        ),
        (
            Kind::Postgres,
            "ALTER TABLE t DROP CONSTRAINT up, DROP CONSTRAINT t_pkey; DROP INDEX once",
        ),
    ];
    for (kind, drop) in drops {
        let copy = ReplayFixture::new(kind, &before).await;
        let hold = FaultHold::new();
        let job = copy.job(&[]).env("STERNA_LOG", "warn");
        let mut job = job.env("STERNA_FAULT", &hold.at("objects-midway")).spawn();
        job.wait_output("fault point stalls", short_wait()).await;
        copy.target.exec(&[drop]).await;
        hold.release();
        let stopped = job.finish(short_wait()).await;
        assert_eq!(stopped.code, 10, "{stopped}");
        for words in [
            "ST6004",
            "primary key of t",
            "unique key once",
            "foreign key",
        ] {
            assert!(stopped.stderr.contains(words), "{stopped}");
        }
        copy.assert_reload_recovers(&stopped).await;
        schema_dumps::assert_same(&copy.source, &copy.target, &[]).await;
    }
}

/// The copy already contains the row, so the logged insert is skipped, but the copy lacks the new
/// column.
#[tokio::test(flavor = "multi_thread")]
async fn a_table_without_a_key_gets_a_column_before_it_is_read() {
    let copy = ReplayFixture::new(Kind::Mariadb, &["CREATE TABLE t (n int)"]).await;
    let wider = ["ALTER TABLE t ADD v int", "INSERT INTO t VALUES (1, 7)"];
    let stopped = copy.run("worker-after-begin", &wider).await;
    assert!(stopped.stderr.contains("--drift apply"), "{stopped}");
    copy.job(&["--drift", "apply"]).ok().await;
    row_diff::assert_same(&copy.source, &copy.target, &[]).await;
}

/// The table partition cannot be attached without its renamed parent.
#[tokio::test(flavor = "multi_thread")]
async fn partition_reload_includes_its_renamed_parent() {
    let before = [
        "CREATE TABLE whole (id int PRIMARY KEY, v int) PARTITION BY RANGE (id)",
        "CREATE TABLE t PARTITION OF whole FOR VALUES FROM (0) TO (10)",
        "CREATE TABLE u PARTITION OF whole FOR VALUES FROM (10) TO (20)",
        "INSERT INTO whole VALUES (1, 1), (11, 1)",
    ];
    let copy = ReplayFixture::new(Kind::Postgres, &before).await;
    let since = [
        "ALTER TABLE whole RENAME TO renamed",
        "ALTER TABLE renamed RENAME v TO w",
        "INSERT INTO renamed VALUES (2, 2)",
    ];
    let stopped = copy.run("worker-after-prepare", &since).await;
    assert!(stopped.stderr.contains("ST2015"), "{stopped}");
    let again = copy.job(&["--reload", "whole,t,u"]).run().await;
    // In the source's catalog, a renamed table cannot be distinguished from one that was swapped
    // in.
    if again.code != 0 {
        assert!(again.stderr.contains("--reload 'renamed'"), "{again}");
        copy.job(&["--reload", "renamed"]).ok().await;
    }
    copy.target.exec(&["DROP TABLE whole"]).await;
    row_diff::assert_same(&copy.source, &copy.target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn accepted_loss_of_a_dropped_column_does_not_block_a_reload() {
    let before = [
        "CREATE TABLE t (id int PRIMARY KEY, day date)",
        "INSERT INTO t VALUES (1, NULL)",
    ];
    let mut copy = ReplayFixture::between(Kind::Mariadb, Kind::Postgres, &before).await;
    copy.options = &["--accept", "zero-date:t.day"];
    let stopped = copy
        .run("worker-after-prepare", &["ALTER TABLE t DROP day"])
        .await;
    copy.assert_reload_recovers(&stopped).await;
}
