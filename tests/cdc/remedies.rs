//! Remedies for a CDC job that a single table has stopped. Following the error's advice lets the
//! job continue without restarting from scratch.

use test_support::oracle::row_diff;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{CommandOutput, Sterna, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};

const APPLY_DRIFT_ARGS: [&str; 2] = ["--drift", "apply"];
/// An index that only the target has, which a table swap would drop.
const OWN_INDEX: &str = "CREATE INDEX own ON t (v)";

/// A stopped CDC job that has copied the tables `t` and `other`.
struct StoppedJob {
    lab: TestEnv,
    source: Database,
    target: Database,
}

impl StoppedJob {
    async fn new(kind: Kind, args: &[&str]) -> StoppedJob {
        let lab = TestEnv::new(&[kind]).await.expect("available");
        let source = lab.database(kind, "ways").await;
        let target = lab.database(kind, "ways_copy").await;
        source
            .exec(&[
                "CREATE TABLE t (id int PRIMARY KEY, v int)",
                "CREATE TABLE other (id int PRIMARY KEY)",
                "INSERT INTO t VALUES (1, 1)",
            ])
            .await;
        lab.follow_until_synced(&source, &target, args).await;
        source.exec(&["INSERT INTO other VALUES (1)"]).await;
        StoppedJob {
            lab,
            source,
            target,
        }
    }

    async fn complete(&self, args: &[&str]) -> CommandOutput {
        let job = self.lab.follow(&self.source, &self.target, args);
        job.args(&["--complete"]).run().await
    }

    /// Asserts that completing the job fails with an error that contains all of `words`.
    async fn assert_stops(&self, args: &[&str], words: &[&str]) -> CommandOutput {
        let stopped = self.complete(args).await;
        assert_ne!(stopped.code, 0, "{stopped}");
        for word in words {
            assert!(stopped.stderr.contains(word), "{word}: {stopped}");
        }
        stopped
    }

    async fn assert_completes_equal(&self, args: &[&str]) {
        self.complete(args).await.expect_ok();
        row_diff::assert_same(&self.source, &self.target, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_unsupported_tables_are_reported_at_once() {
    let mariadb = [
        "CREATE TABLE a (id float PRIMARY KEY, up float, FOREIGN KEY (up) REFERENCES a (id) ON DELETE CASCADE)",
        "CREATE TABLE b (id float PRIMARY KEY, up float, FOREIGN KEY (up) REFERENCES b (id) ON DELETE CASCADE)",
        "CREATE TABLE c (id float PRIMARY KEY, up float, FOREIGN KEY (up) REFERENCES c (id) ON DELETE CASCADE)",
    ];
    let sqlite = [
        "PRAGMA journal_mode = WAL",
        "CREATE TABLE a (rowid, oid, _rowid_)",
        "CREATE TABLE b (rowid, oid, _rowid_)",
        "CREATE TABLE c (rowid, oid, _rowid_)",
    ];
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    for (kind, tables) in [(Kind::Mariadb, &mariadb[..]), (Kind::Sqlite, &sqlite)] {
        let source = lab.database(kind, "obstacles").await;
        let target = lab.database(kind, "obstacles_copy").await;
        source.exec(&["CREATE TABLE t (id int PRIMARY KEY)"]).await;
        source.exec(tables).await;
        // A cascade is an obstacle only in a table of unknown ownership.
        let mode = if kind == Kind::Mariadb {
            "append"
        } else {
            "require-empty"
        };
        let follow = || lab.follow(&source, &target, &["--complete", "--target-mode", mode]);
        let refused = follow().run().await;
        let remedy = { refused.stderr.lines() }.find_map(|line| line.split_once(" from the job: "));
        let (_, options) = remedy.unwrap_or_else(|| panic!("{refused}"));
        let options: Vec<&str> = options.split(' ').collect();
        assert_eq!(options.len(), 6, "{refused}");
        follow().args(&options).ok().await;
    }
}

/// Without a primary key, CDC identifies rows by a unique index.
#[tokio::test(flavor = "multi_thread")]
async fn dropping_the_identifying_index_requires_a_reload() {
    for (kind, setup, drop_index) in [
        (
            Kind::Postgres,
            "ALTER TABLE t REPLICA IDENTITY FULL",
            "DROP INDEX k",
        ),
        (Kind::Mariadb, "DO 0", "DROP INDEX k ON t"),
        (Kind::Sqlite, "PRAGMA journal_mode = WAL", "DROP INDEX k"),
    ] {
        let lab = TestEnv::new(&[kind]).await.expect("available");
        let source = lab.database(kind, "unkeyed").await;
        let target = lab.database(kind, "unkeyed_copy").await;
        source
            .exec(&[
                "CREATE TABLE t (id int NOT NULL, v int)",
                setup,
                "CREATE UNIQUE INDEX k ON t (id)",
                "INSERT INTO t VALUES (1, 1)",
            ])
            .await;
        lab.follow_until_synced(&source, &target, &[]).await;
        source
            .exec(&[drop_index, "INSERT INTO t VALUES (1, 2)"])
            .await;
        let job = StoppedJob {
            lab,
            source,
            target,
        };
        job.assert_stops(&[], &["--reload 't'"]).await;
        job.assert_completes_equal(&["--reload", "t"]).await;
    }
}

/// The excluded table still exists in the source, so `--dropped drop` must keep its copy.
#[tokio::test(flavor = "multi_thread")]
async fn table_that_cannot_be_reloaded_can_be_excluded() {
    let job = StoppedJob::new(Kind::Postgres, &APPLY_DRIFT_ARGS).await;
    let keyless = [
        "ALTER TABLE t DROP CONSTRAINT t_pkey",
        "INSERT INTO t VALUES (1, 2)",
    ];
    job.source.exec(&keyless).await;
    job.assert_stops(&APPLY_DRIFT_ARGS, &["REPLICA IDENTITY FULL", "-x t"])
        .await;
    let without = [&APPLY_DRIFT_ARGS[..], &["-x", "t", "--dropped", "drop"]].concat();
    let ended = job.complete(&without).await;
    ended.expect_ok();
    assert!(
        ended.stdout.contains("t is no longer replicated"),
        "{ended}"
    );
    let both = "SELECT (SELECT count(*) FROM other) = 1 AND (SELECT count(*) FROM t) = 1";
    assert_eq!(job.target.query_bool(both).await, Ok(true));
}

/// The binlog records neither the foreign key's earlier definition nor its cascaded changes.
#[tokio::test(flavor = "multi_thread")]
async fn cascades_apply_only_while_their_key_exists() {
    let job = StoppedJob::new(Kind::Mariadb, &[]).await;
    let add_key = [
        "ALTER TABLE t ADD CONSTRAINT k FOREIGN KEY (v) REFERENCES other (id) ON DELETE CASCADE",
        "INSERT INTO other VALUES (2), (3)",
        "INSERT INTO t VALUES (2, 2), (3, 3)",
        "DELETE FROM other WHERE id = 1",
    ];
    job.source.exec(&add_key).await;
    let (source, target) = (&job.source, &job.target);
    job.lab.follow_until_synced(source, target, &[]).await;
    row_diff::assert_same(source, target, &[]).await;
    let drop_key = [
        "DELETE FROM other WHERE id = 2",
        "ALTER TABLE t DROP FOREIGN KEY k",
        "DELETE FROM other WHERE id = 3",
    ];
    source.exec(&drop_key).await;
    job.assert_completes_equal(&APPLY_DRIFT_ARGS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resumed_job_reports_a_pending_completion() {
    let job = StoppedJob::new(Kind::Mariadb, &[]).await;
    job.source.exec(&["ALTER TABLE t DROP v"]).await;
    job.assert_stops(&[], &["--reload 't'"]).await;
    let ended = job
        .lab
        .follow(&job.source, &job.target, &APPLY_DRIFT_ARGS)
        .ok()
        .await;
    let reports = |words| ended.stderr.contains(words);
    assert!(reports("as requested by a previous run"), "{ended}");
    assert!(!reports("no worker"), "{ended}");
}

#[tokio::test(flavor = "multi_thread")]
async fn table_changed_on_the_target_is_fixed_by_a_reload() {
    for (kind, change, code) in [
        (Kind::Postgres, "DROP TABLE t", "ST3003"),
        (Kind::Postgres, "ALTER TABLE t DROP v", "ST3003"),
        (Kind::Mariadb, "ALTER TABLE t DROP v", "ST3003"),
        (Kind::Mariadb, "DELETE FROM t", "ST6001"),
    ] {
        let job = StoppedJob::new(kind, &[]).await;
        job.target.exec(&[change]).await;
        job.assert_stops(&[], &[code, "--reload 't'"]).await;
        job.assert_completes_equal(&["--reload", "t"]).await;
    }
}

/// The table's sequence value is read after the replay and before CDC starts.
#[tokio::test(flavor = "multi_thread")]
async fn table_renamed_during_indexing_is_copied_under_its_new_name() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "counted").await;
    let target = lab.database(Kind::Postgres, "counted_copy").await;
    let tables =
        "CREATE TABLE a (id int PRIMARY KEY, v int UNIQUE); CREATE TABLE t (id serial PRIMARY KEY)";
    let rows = "INSERT INTO a VALUES (1, 1); INSERT INTO t DEFAULT VALUES";
    source.exec(&[tables, rows]).await;
    let hold = FaultHold::new();
    let options = ["--drift=apply", "--dropped=drop", "--complete"];
    let job = lab.follow(&source, &target, &options);
    let job = job.args(&["--workers=1", "--slots=1"]);
    let job = job.env("STERNA_FAULT", &hold.at("index-midway"));
    let mut job = job.env("STERNA_LOG", "warn").spawn();
    job.wait_output("fault point stalls", short_wait()).await;
    source.exec(&["ALTER TABLE t RENAME TO u"]).await;
    hold.release();
    job.finish(short_wait()).await.expect_ok();
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_keyless_table_requires_a_replica_identity() {
    let job = StoppedJob::new(Kind::Postgres, &APPLY_DRIFT_ARGS).await;
    let new = ["CREATE TABLE w (v int)", "INSERT INTO w VALUES (1), (1)"];
    job.source.exec(&new).await;
    job.assert_stops(
        &APPLY_DRIFT_ARGS,
        &["w could not be copied", "--set-replica-identity"],
    )
    .await;
    job.assert_completes_equal(&[&APPLY_DRIFT_ARGS[..], &["--set-replica-identity"]].concat())
        .await;
    let as_it_was = "SELECT relreplident = 'd' FROM pg_class WHERE oid = 'w'::regclass";
    assert_eq!(job.source.query_bool(as_it_was).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_reload_is_retried_on_resume() {
    let job = StoppedJob::new(Kind::Postgres, &[]).await;
    job.source.exec(&["CREATE TABLE w (v int)"]).await;
    let fix = "ALTER TABLE public.w REPLICA IDENTITY FULL";
    job.assert_stops(&[], &["--reload 'w'"]).await;
    job.assert_stops(&["--reload", "w"], &[fix]).await;
    job.source.exec(&[fix]).await;
    job.assert_completes_equal(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn table_removed_from_the_publication_is_synced() {
    let job = StoppedJob::new(Kind::Postgres, &APPLY_DRIFT_ARGS).await;
    let out = "DO $$ BEGIN EXECUTE format('ALTER PUBLICATION %I DROP TABLE t', (SELECT pubname FROM pg_publication)); \
               END $$";
    job.source.exec(&[out, "INSERT INTO t VALUES (2, 2)"]).await;
    job.assert_completes_equal(&APPLY_DRIFT_ARGS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_table_stops_its_job_once() {
    let job = StoppedJob::new(Kind::Mariadb, &[]).await;
    job.source.exec(&["RENAME TABLE t TO w"]).await;
    let stopped = job.assert_stops(&[], &["--reload 't,w'"]).await;
    assert!(
        stopped.stderr.contains("the same change on the target"),
        "{stopped}"
    );
    job.assert_completes_equal(&["--reload", "t,w", "--dropped", "drop"])
        .await;
}

/// The target table has all of the source's columns, although it was not altered to match.
#[tokio::test(flavor = "multi_thread")]
async fn reordered_column_is_not_assumed_applied() {
    let job = StoppedJob::new(Kind::Mariadb, &[]).await;
    job.source.exec(&["ALTER TABLE t MODIFY v int FIRST"]).await;
    job.assert_stops(&[], &["--reload 't'"]).await;
    job.assert_completes_equal(&["--reload", "t"]).await;
}

/// The old table accepts the new table's rows, which does not show that the target table was
/// swapped too. The advised DDL would show the change, and a sync would follow it.
#[tokio::test(flavor = "multi_thread")]
async fn undetectable_change_is_not_assumed_applied() {
    let job = StoppedJob::new(Kind::Mariadb, &[]).await;
    let added = ["ALTER TABLE t ADD d int AS (v + 1) VIRTUAL"];
    job.source.exec(&added).await;
    job.target.exec(&added).await;
    job.lab
        .follow_until_synced(&job.source, &job.target, &[])
        .await;
    let swap = [
        "CREATE TABLE w (id int PRIMARY KEY, v int, d int AS (v + 1) STORED)",
        "INSERT INTO w (id, v) VALUES (1, 2)",
        "RENAME TABLE t TO former, w TO t",
        "DROP TABLE former",
    ];
    job.source.exec(&swap).await;
    let stopped = job
        .assert_stops(&[], &["ST2015", "--reload 't,former'"])
        .await;
    assert!(
        stopped.stderr.contains("the same change on the target"),
        "{stopped}"
    );
    job.assert_completes_equal(&["--reload", "t,former"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unusable_log_events_are_synced_in_place() {
    let job = StoppedJob::new(Kind::Mariadb, &[]).await;
    let foreign_row = "INSERT INTO t VALUES (7, 424242)";
    job.target.exec(&[OWN_INDEX, foreign_row]).await;
    let unusable = [
        "SET SESSION binlog_row_image = MINIMAL",
        "UPDATE t SET v = 2",
        "CREATE SQL SECURITY INVOKER VIEW every_other AS SELECT id FROM other",
        "SET SESSION binlog_format = STATEMENT",
        "INSERT INTO every_other VALUES (2)",
    ];
    job.source.exec(&unusable).await;
    job.assert_completes_equal(&[]).await;
    job.target.exec(&["DROP INDEX own ON t"]).await;
    let files = std::fs::read_dir(job.lab.dir.file("saved-rows")).expect("rows were saved");
    let mut saved = files
        .flatten()
        .flat_map(|file| std::fs::read_to_string(file.path()));
    assert!(saved.any(|rows| rows.contains("424242")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conflict_with_another_writer_stops_until_a_sync_is_requested() {
    let job = StoppedJob::new(Kind::Postgres, &[]).await;
    job.target.exec(&[OWN_INDEX, "DELETE FROM t"]).await;
    job.source.exec(&["UPDATE t SET v = 2"]).await;
    job.assert_stops(&[], &["ST4004", "--reload 't'"]).await;
    job.assert_completes_equal(&["--reload", "t"]).await;
    job.target.exec(&["DROP INDEX own"]).await;
}

/// A reload would delete the row that the target had before the job.
#[tokio::test(flavor = "multi_thread")]
async fn appended_table_is_not_reloaded() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "shared").await;
    let target = lab.database(Kind::Postgres, "shared_copy").await;
    let table = "CREATE TABLE t (id int PRIMARY KEY, v int)";
    source.exec(&[table, "INSERT INTO t VALUES (1, 1)"]).await;
    target
        .exec(&[table, "INSERT INTO t VALUES (100, 100)"])
        .await;
    let appends = [&APPLY_DRIFT_ARGS[..], &["--target-mode", "append"]].concat();
    lab.follow_until_synced(&source, &target, &appends).await;
    source.exec(&["ALTER TABLE t ALTER v TYPE bigint"]).await;
    let job = StoppedJob {
        lab,
        source,
        target,
    };
    job.assert_stops(&appends, &["ST2015", "run on the target: ALTER TABLE"])
        .await;
    assert_eq!(
        job.target.query_bool("SELECT count(*) = 2 FROM t").await,
        Ok(true)
    );
}

/// TLS options do not identify the job's endpoints.
#[tokio::test(flavor = "multi_thread")]
async fn job_resumes_with_different_tls_options() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "tls").await;
    let target = lab.database(Kind::Postgres, "tls_copy").await;
    source.exec(&["CREATE TABLE t (id int PRIMARY KEY)"]).await;
    let clone = || {
        let words = [
            "clone",
            &source.url,
            &target.url,
            "--follow",
            "--progress",
            "plain",
        ];
        Sterna::new(lab.dir.path(), &words).env("XDG_STATE_HOME", &lab.dir.file("home"))
    };
    let mut first = clone().spawn();
    first.wait_output("in sync", short_wait()).await;
    first.signal("INT");
    first.finish(short_wait()).await;
    let ended = clone()
        .args(&["--complete"])
        .env("PGSSLMODE", "disable")
        .ok()
        .await;
    assert!(
        ended
            .stderr
            .contains("resuming the job from the previous run"),
        "{ended}"
    );
}

/// The transaction is read once per table that it changes. The second time, its PREPARE precedes
/// the saved position.
#[tokio::test(flavor = "multi_thread")]
async fn statements_of_an_xa_transaction_are_all_found() {
    let job = StoppedJob::new(Kind::Mariadb, &APPLY_DRIFT_ARGS).await;
    job.source
        .exec(&[
            "SET SESSION binlog_format = STATEMENT",
            "XA START 'two'",
            "UPDATE t SET v = 2",
            "INSERT INTO other VALUES (2)",
            "XA END 'two'",
            "XA PREPARE 'two'",
            "XA COMMIT 'two'",
        ])
        .await;
    job.assert_completes_equal(&APPLY_DRIFT_ARGS).await;
}

/// An existing table, and any SQLite table, enforces UNIQUE from the first row on. Partitions are
/// read at different times.
#[tokio::test(flavor = "multi_thread")]
async fn unique_value_moved_during_the_copy_syncs_its_table() {
    const TABLE: &str = "CREATE TABLE t (id bigint PRIMARY KEY, u bigint UNIQUE, pad text)";
    let kinds = [Kind::Sqlite, Kind::Postgres];
    let lab = TestEnv::new(&kinds).await.expect("available");
    for (to, name) in kinds.into_iter().zip(["created", "existing"]) {
        let source = lab.database(Kind::Sqlite, name).await;
        let target = lab.database(to, &format!("{name}_copy")).await;
        let mut options = vec!["--partition-size=16KiB", "--workers=1", "--slots=1"];
        if to != Kind::Sqlite {
            target.exec(&[TABLE]).await;
            options.push("--target-mode=truncate");
        }
        source
            .exec(&[
                "PRAGMA journal_mode = WAL",
                "CREATE TABLE t (id INTEGER PRIMARY KEY, u INTEGER UNIQUE, pad TEXT)",
                "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 999) \
                 INSERT INTO t SELECT i, i, hex(randomblob(50)) FROM n",
            ])
            .await;
        let job = lab.follow(&source, &target, &options).args(&["--complete"]);
        let hold = FaultHold::new();
        let first = job.env("STERNA_LOG", "warn");
        let second_partition = hold.at("worker-before-begin") + "@2";
        let mut first = first.env("STERNA_FAULT", &second_partition).spawn();
        first.wait_output("fault point stalls", short_wait()).await;
        let moves = [
            "UPDATE t SET u = -1 - u",
            "UPDATE t SET u = (id + 500) % 1000",
        ];
        source.exec(&moves).await;
        hold.release();
        first.finish(short_wait()).await.expect_ok();
        row_diff::assert_same(&source, &target, &[]).await;
    }
}

/// The old table is dropped after the table swap, which must not drop objects that depend on it.
#[tokio::test(flavor = "multi_thread")]
async fn reload_does_not_drop_target_only_objects() {
    let job = StoppedJob::new(Kind::Postgres, &[]).await;
    let own = [
        "CREATE SCHEMA own; CREATE TABLE own.history (was t)",
        "INSERT INTO own.history SELECT t FROM t",
    ];
    job.target.exec(&own).await;
    let rewritten = "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id, v)";
    job.source.exec(&[rewritten]).await;
    job.assert_stops(&APPLY_DRIFT_ARGS, &["other objects depend"])
        .await;
    let query = "SELECT (was).v = 1 FROM own.history";
    assert_eq!(job.target.query_bool(query).await, Ok(true));
    job.target.exec(&["DROP SCHEMA own CASCADE"]).await;
    job.assert_completes_equal(&APPLY_DRIFT_ARGS).await;
}

/// SQLite's change reader converts such values itself, so it must know what was accepted.
#[tokio::test(flavor = "multi_thread")]
async fn accepted_losses_apply_to_sqlite_changes() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Sqlite, "src").await;
    let target = lab.database(Kind::Postgres, "tgt").await;
    source
        .exec(&[
            "PRAGMA journal_mode = WAL",
            "CREATE TABLE t (id INTEGER PRIMARY KEY, flag BOOLEAN, body TEXT, code VARCHAR(3))",
            "INSERT INTO t VALUES (1, 0, 'a', 'abc')",
        ])
        .await;
    let accept = [
        "--accept=storage-class:t.flag",
        "--accept=invalid-text:t.body",
        "--accept=text-length:t.code",
    ];
    lab.follow_until_synced(&source, &target, &accept).await;
    source
        .exec(&["INSERT INTO t VALUES (2, 3, CAST(X'C328' AS TEXT), 'abcdef')"])
        .await;
    lab.follow_until_synced(&source, &target, &accept).await;
    let converted = "SELECT flag AND body = '\u{fffd}(' AND code = 'abc' FROM t WHERE id = 2";
    assert_eq!(target.query_bool(converted).await, Ok(true));
}

/// The target's table still has its former name, and holds the name of the primary key.
#[tokio::test(flavor = "multi_thread")]
async fn a_taken_key_name_is_refused_before_tables_are_truncated() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "src").await;
    let target = lab.database(Kind::Postgres, "tgt").await;
    let tables = "CREATE TABLE tag (id int PRIMARY KEY); CREATE TABLE kept AS SELECT 1 AS id";
    source
        .exec(&[tables, "ALTER TABLE tag RENAME TO label"])
        .await;
    target.exec(&[tables]).await;
    let args = ["--target-mode=truncate", "--yes"];
    let refused = lab.clone(&source, &target, &args).run().await;
    assert!(
        refused.to_string().contains("name tag_pkey, which table"),
        "{refused}"
    );
    let untouched = "SELECT to_regclass('label') IS NULL FROM kept";
    assert_eq!(target.query_bool(untouched).await, Ok(true));
    target.exec(&["ALTER TABLE tag RENAME TO label"]).await;
    lab.copy(&source, &target, &args).await;
}
