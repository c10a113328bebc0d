//! Remedies for a CDC job that a single table has stopped. Following the error's advice lets the
//! job continue without restarting from scratch.

use crate::harness::hold::Hold;
use crate::harness::lab::{Database, Kind, Lab};
use crate::harness::oracle::values;
use crate::harness::process::{Finished, Sterna, soon};

const APPLY: [&str; 2] = ["--drift", "apply"];

/// A stopped CDC job that has copied the tables `t` and `other`.
struct Stopped {
    lab: Lab,
    source: Database,
    target: Database,
}

impl Stopped {
    async fn new(kind: Kind, args: &[&str]) -> Stopped {
        let lab = Lab::new(&[kind]).await.expect("never off");
        let source = lab.database(kind, "ways").await;
        let target = lab.database(kind, "ways_copy").await;
        source
            .exec(&[
                "CREATE TABLE t (id int PRIMARY KEY, v int)",
                "CREATE TABLE other (id int PRIMARY KEY)",
                "INSERT INTO t VALUES (1, 1)",
            ])
            .await;
        lab.follow_a_while(&source, &target, args).await;
        source.exec(&["INSERT INTO other VALUES (1)"]).await;
        Stopped {
            lab,
            source,
            target,
        }
    }

    async fn complete(&self, args: &[&str]) -> Finished {
        let job = self.lab.follow(&self.source, &self.target, args);
        job.args(&["--complete"]).run().await
    }

    /// Asserts that completing the job fails with an error that contains all of `words`.
    async fn stops(&self, args: &[&str], words: &[&str]) -> Finished {
        let stopped = self.complete(args).await;
        assert_ne!(stopped.code, 0, "{stopped}");
        for word in words {
            assert!(stopped.stderr.contains(word), "{word}: {stopped}");
        }
        stopped
    }

    async fn ends_equal(&self, args: &[&str]) {
        self.complete(args).await.expect_ok();
        values::assert_same(&self.source, &self.target, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_tables_that_cannot_be_followed_are_named_at_once() {
    let mariadb = [
        "CREATE TABLE a (id int PRIMARY KEY) ENGINE = MyISAM",
        "CREATE TABLE b (id int PRIMARY KEY) WITH SYSTEM VERSIONING",
        "CREATE TABLE c (id float PRIMARY KEY, up float, FOREIGN KEY (up) REFERENCES c (id) ON DELETE CASCADE)",
    ];
    let sqlite = [
        "PRAGMA journal_mode = WAL",
        "CREATE VIRTUAL TABLE a USING fts5(words)",
        "CREATE TABLE b (rowid, oid, _rowid_)",
        "CREATE TABLE c (rowid, oid, _rowid_)",
    ];
    let lab = Lab::new(&[Kind::Mariadb]).await.expect("never off");
    for (kind, tables) in [(Kind::Mariadb, &mariadb[..]), (Kind::Sqlite, &sqlite)] {
        let source = lab.database(kind, "obstacles").await;
        let target = lab.database(kind, "obstacles_copy").await;
        source.exec(&["CREATE TABLE t (id int PRIMARY KEY)"]).await;
        source.exec(tables).await;
        let follow = || lab.follow(&source, &target, &["--complete"]);
        let refused = follow().run().await;
        let way = { refused.stderr.lines() }.find_map(|line| line.split_once("without them: "));
        let (_, options) = way.unwrap_or_else(|| panic!("{refused}"));
        let options: Vec<&str> = options.split(' ').collect();
        assert_eq!(options.len(), 6, "{refused}");
        follow().args(&options).ok().await;
    }
}

/// The excluded table still exists in the source, so `--dropped drop` must keep its copy.
#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_cannot_be_copied_again_is_left_out() {
    let job = Stopped::new(Kind::Postgres, &APPLY).await;
    let keyless = [
        "ALTER TABLE t DROP CONSTRAINT t_pkey",
        "INSERT INTO t VALUES (1, 2)",
    ];
    job.source.exec(&keyless).await;
    job.stops(&APPLY, &["REPLICA IDENTITY FULL", "-x t"]).await;
    let without = [&APPLY[..], &["-x", "t", "--dropped", "drop"]].concat();
    let ended = job.complete(&without).await;
    ended.expect_ok();
    assert!(ended.stdout.contains("t is followed no more"), "{ended}");
    let both = "SELECT (SELECT count(*) FROM other) = 1 AND (SELECT count(*) FROM t) = 1";
    assert_eq!(job.target.says(both).await, Ok(true));
}

/// The binlog records neither the foreign key's earlier definition nor its cascaded changes.
#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_cascades_unlogged_comes_and_goes_with_a_new_copy() {
    let job = Stopped::new(Kind::Mariadb, &[]).await;
    let comes = [
        "ALTER TABLE t ADD CONSTRAINT k FOREIGN KEY (v) REFERENCES other (id) ON DELETE CASCADE",
        "INSERT INTO other VALUES (2), (3)",
        "INSERT INTO t VALUES (2, 2), (3, 3)",
        "DELETE FROM other WHERE id = 1",
    ];
    job.source.exec(&comes).await;
    let (source, target) = (&job.source, &job.target);
    // Omit --complete, because CDC must continue afterwards.
    let stopped = job.lab.follow(source, target, &[]).run().await;
    for words in ["changes rows without logging", "--reload 't'"] {
        assert!(stopped.stderr.contains(words), "{words}: {stopped}");
    }
    job.lab
        .follow_a_while(source, target, &["--reload", "t"])
        .await;
    let goes = [
        "DELETE FROM other WHERE id = 2",
        "ALTER TABLE t DROP FOREIGN KEY k",
        "DELETE FROM other WHERE id = 3",
    ];
    source.exec(&goes).await;
    job.ends_equal(&APPLY).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_stopped_on_its_way_to_the_end_says_that_it_ends() {
    let job = Stopped::new(Kind::Mariadb, &[]).await;
    job.source.exec(&["ALTER TABLE t DROP v"]).await;
    job.stops(&[], &["--reload 't'"]).await;
    let ended = job.lab.follow(&job.source, &job.target, &APPLY).ok().await;
    let said = |words| ended.stderr.contains(words);
    assert!(said("as an earlier run was asked to"), "{ended}");
    assert!(!said("no worker"), "{ended}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_somebody_changed_at_the_target_is_copied_again_alone() {
    for (kind, change, code) in [
        (Kind::Postgres, "DROP TABLE t", "ST3003"),
        (Kind::Postgres, "ALTER TABLE t DROP v", "ST3003"),
        (Kind::Mariadb, "ALTER TABLE t DROP v", "ST3003"),
        (Kind::Mariadb, "DELETE FROM t", "ST6001"),
    ] {
        let job = Stopped::new(kind, &[]).await;
        job.target.exec(&[change]).await;
        job.stops(&[], &[code, "--reload 't'"]).await;
        job.ends_equal(&["--reload", "t"]).await;
    }
}

/// The table's sequence value is read after the replay and before CDC starts.
#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_gets_another_name_while_indexes_are_made_is_copied_by_that() {
    let lab = Lab::new(&[Kind::Postgres]).await.expect("never off");
    let source = lab.database(Kind::Postgres, "counted").await;
    let target = lab.database(Kind::Postgres, "counted_copy").await;
    let tables =
        "CREATE TABLE a (id int PRIMARY KEY, v int UNIQUE); CREATE TABLE t (id serial PRIMARY KEY)";
    let rows = "INSERT INTO a VALUES (1, 1); INSERT INTO t DEFAULT VALUES";
    source.exec(&[tables, rows]).await;
    let hold = Hold::new();
    let options = ["--drift=apply", "--dropped=drop", "--complete"];
    let job = lab.follow(&source, &target, &options);
    let job = job.args(&["--workers=1", "--slots=1"]);
    let job = job.env("STERNA_FAULT", &hold.at("index-midway"));
    let mut job = job.env("STERNA_LOG", "warn").spawn();
    job.says("fault point stalls", soon()).await;
    source.exec(&["ALTER TABLE t RENAME TO u"]).await;
    hold.let_go();
    job.finish(soon()).await.expect_ok();
    values::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_table_without_a_key_says_what_it_needs() {
    let job = Stopped::new(Kind::Postgres, &APPLY).await;
    let new = ["CREATE TABLE w (v int)", "INSERT INTO w VALUES (1), (1)"];
    job.source.exec(&new).await;
    job.stops(&APPLY, &["w could not be copied", "--set-replica-identity"])
        .await;
    job.ends_equal(&[&APPLY[..], &["--set-replica-identity"]].concat())
        .await;
    let as_it_was = "SELECT relreplident = 'd' FROM pg_class WHERE oid = 'w'::regclass";
    assert_eq!(job.source.says(as_it_was).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_that_failed_is_tried_again_when_the_job_goes_on() {
    let job = Stopped::new(Kind::Postgres, &[]).await;
    job.source.exec(&["CREATE TABLE w (v int)"]).await;
    let mend = "ALTER TABLE public.w REPLICA IDENTITY FULL";
    job.stops(&[], &["--reload 'w'"]).await;
    job.stops(&["--reload", "w"], &[mend]).await;
    job.source.exec(&[mend]).await;
    job.ends_equal(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_left_the_publication_is_copied_again() {
    let job = Stopped::new(Kind::Postgres, &APPLY).await;
    let out = "DO $$ BEGIN EXECUTE format('ALTER PUBLICATION %I DROP TABLE t', (SELECT pubname FROM pg_publication)); \
               END $$";
    job.source.exec(&[out, "INSERT INTO t VALUES (2, 2)"]).await;
    job.ends_equal(&APPLY).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_table_stops_its_job_once() {
    let job = Stopped::new(Kind::Mariadb, &[]).await;
    job.source.exec(&["RENAME TABLE t TO w"]).await;
    let stopped = job.stops(&[], &["--reload 't,w'"]).await;
    assert!(
        !stopped.stderr.contains("the same change at the target"),
        "{stopped}"
    );
    job.ends_equal(&["--reload", "t,w", "--dropped", "drop"])
        .await;
}

/// The target table has all of the source's columns, although it was not altered to match.
#[tokio::test(flavor = "multi_thread")]
async fn a_column_that_was_moved_is_not_taken_for_one_that_the_target_has() {
    let job = Stopped::new(Kind::Mariadb, &[]).await;
    job.source.exec(&["ALTER TABLE t MODIFY v int FIRST"]).await;
    job.stops(&[], &["--reload 't'"]).await;
    job.ends_equal(&["--reload", "t"]).await;
}

/// The old table accepts the new table's rows, so nothing shows whether the target table was
/// swapped too.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_the_target_would_not_show_is_not_taken_for_made_there() {
    let job = Stopped::new(Kind::Mariadb, &[]).await;
    let added = ["ALTER TABLE t ADD d int AS (v + 1) VIRTUAL"];
    job.source.exec(&added).await;
    job.target.exec(&added).await;
    job.lab.follow_a_while(&job.source, &job.target, &[]).await;
    let swap = [
        "CREATE TABLE w (id int PRIMARY KEY, v int, d int AS (v + 1) STORED)",
        "INSERT INTO w (id, v) VALUES (1, 2)",
        "RENAME TABLE t TO former, w TO t",
        "DROP TABLE former",
    ];
    job.source.exec(&swap).await;
    let stopped = job.stops(&[], &["ST2015", "--reload 't,former'"]).await;
    assert!(
        !stopped.stderr.contains("the same change at the target"),
        "{stopped}"
    );
    job.ends_equal(&["--reload", "t,former"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_were_logged_in_part_are_copied_again() {
    let job = Stopped::new(Kind::Mariadb, &[]).await;
    let in_part = [
        "SET SESSION binlog_row_image = MINIMAL",
        "UPDATE t SET v = 2",
    ];
    job.source.exec(&in_part).await;
    job.stops(&[], &["ST2012", "the same command again"]).await;
    job.ends_equal(&[]).await;
}

/// A reload would delete the row that the target had before the job.
#[tokio::test(flavor = "multi_thread")]
async fn a_table_with_rows_of_others_is_not_copied_again() {
    let lab = Lab::new(&[Kind::Postgres]).await.expect("never off");
    let source = lab.database(Kind::Postgres, "shared").await;
    let target = lab.database(Kind::Postgres, "shared_copy").await;
    let table = "CREATE TABLE t (id int PRIMARY KEY, v int)";
    source.exec(&[table, "INSERT INTO t VALUES (1, 1)"]).await;
    target
        .exec(&[table, "INSERT INTO t VALUES (100, 100)"])
        .await;
    let appends = [&APPLY[..], &["--target-mode", "append"]].concat();
    lab.follow_a_while(&source, &target, &appends).await;
    source.exec(&["ALTER TABLE t ALTER v TYPE bigint"]).await;
    let job = Stopped {
        lab,
        source,
        target,
    };
    job.stops(&appends, &["would take the place of both", "-x t"])
        .await;
    assert_eq!(
        job.target.says("SELECT count(*) = 2 FROM t").await,
        Ok(true)
    );
}

/// TLS options do not identify the job's endpoints.
#[tokio::test(flavor = "multi_thread")]
async fn a_job_goes_on_with_other_words_for_tls() {
    let lab = Lab::new(&[Kind::Postgres]).await.expect("never off");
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
    first.says("in sync", soon()).await;
    first.signal("INT");
    first.finish(soon()).await;
    let ended = clone()
        .args(&["--complete"])
        .env("PGSSLMODE", "disable")
        .ok()
        .await;
    assert!(ended.stderr.contains("going on where"), "{ended}");
}

/// The transaction is read once per table that it changes. The second time, its PREPARE precedes
/// the saved position.
#[tokio::test(flavor = "multi_thread")]
async fn statements_of_an_xa_transaction_are_all_found() {
    let job = Stopped::new(Kind::Mariadb, &APPLY).await;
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
    job.ends_equal(&APPLY).await;
}

/// A SQLite target enforces UNIQUE from the first row on, and partitions are read at different
/// times.
#[tokio::test(flavor = "multi_thread")]
async fn a_unique_value_that_moves_during_the_copy_costs_its_table_alone() {
    let lab = Lab::new(&[Kind::Sqlite]).await.expect("never off");
    for (name, options) in [("stops", &[][..]), ("applies", &APPLY[..])] {
        let source = lab.database(Kind::Sqlite, name).await;
        let target = lab.database(Kind::Sqlite, &format!("{name}_copy")).await;
        source
            .exec(&[
                "PRAGMA journal_mode = WAL",
                "CREATE TABLE t (id INTEGER PRIMARY KEY, u INTEGER UNIQUE, pad TEXT)",
                "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 999) \
                 INSERT INTO t SELECT i, i, hex(randomblob(50)) FROM n",
            ])
            .await;
        let job = |more: &[&str]| {
            let one_by_one = ["--partition-size=16KiB", "--workers=1", "--slots=1"];
            let job = lab.follow(&source, &target, options).args(&one_by_one);
            job.args(&["--complete"]).args(more)
        };
        let hold = Hold::new();
        let first = job(&[]).env("STERNA_LOG", "warn");
        let second_partition = hold.at("worker-before-begin") + "@2";
        let mut first = first.env("STERNA_FAULT", &second_partition).spawn();
        first.says("fault point stalls", soon()).await;
        let moves = [
            "UPDATE t SET u = -1 - u",
            "UPDATE t SET u = (id + 500) % 1000",
        ];
        source.exec(&moves).await;
        hold.let_go();
        let ended = first.finish(soon()).await;
        if options.is_empty() {
            assert!(ended.stderr.contains("--reload 't'"), "{ended}");
            job(&["--reload", "t"]).ok().await;
        } else {
            ended.expect_ok();
        }
        values::assert_same(&source, &target, &[]).await;
    }
}

/// The old table is dropped after the table swap, which must not drop objects that depend on it.
#[tokio::test(flavor = "multi_thread")]
async fn a_reload_takes_nothing_of_the_target_s_own_along() {
    let job = Stopped::new(Kind::Postgres, &[]).await;
    let own = [
        "CREATE SCHEMA own; CREATE TABLE own.history (was t)",
        "INSERT INTO own.history SELECT t FROM t",
    ];
    job.target.exec(&own).await;
    let rewritten = "ALTER TABLE t ALTER v TYPE bigint USING v + 1";
    job.source.exec(&[rewritten]).await;
    job.stops(&APPLY, &["other objects depend"]).await;
    let kept = "SELECT (was).v = 1 FROM own.history";
    assert_eq!(job.target.says(kept).await, Ok(true));
    job.target.exec(&["DROP SCHEMA own CASCADE"]).await;
    job.ends_equal(&APPLY).await;
}
