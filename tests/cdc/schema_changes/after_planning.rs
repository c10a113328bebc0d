//! Source changes after a job is planned and before a table is copied or verified. An altered table
//! is reloaded without affecting the others, or the job stops with a remedy that works.

use test_support::oracle::row_diff::{self, CompareMode};
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{CommandOutput, Sterna};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::{secs, until};
use test_support::workload::connection::DbSession;

async fn check_altered_before_copy(from: Kind, to: Kind, alter: &[&str]) {
    let Some(lab) = TestEnv::new(&[from, to]).await else {
        return;
    };
    let source = lab.database(from, "early").await;
    let target = lab.database(to, "early_copy").await;
    let mood = match from {
        Kind::Postgres => "mood",
        _ => "ENUM('calm')",
    };
    let day = format!("CREATE TABLE day (id int PRIMARY KEY, mood {mood}, n int)");
    if from == Kind::Postgres {
        source.exec(&["CREATE TYPE mood AS ENUM ('calm')"]).await;
    }
    source
        .exec(&[
            &day,
            "INSERT INTO day VALUES (1, 'calm', 1)",
            "CREATE TABLE other (id int PRIMARY KEY)",
            "INSERT INTO other VALUES (1)",
        ])
        .await;
    let command = lab.follow(&source, &target, &["--drift", "apply", "--complete"]);
    let (command, hold) = (command.env("STERNA_LOG", "warn"), FaultHold::new());
    let mut job = command
        .env("STERNA_FAULT", &hold.at_each("worker-before-begin"))
        .spawn();
    job.wait_output("fault point stalls", secs(60)).await;
    source.exec(alter).await;
    hold.release();
    job.finish(secs(150)).await.expect_ok();
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_column_is_dropped_before_the_copy() {
    let alter = [
        "ALTER TABLE day DROP COLUMN n",
        "INSERT INTO other VALUES (2)",
    ];
    check_altered_before_copy(Kind::Mariadb, Kind::Mariadb, &alter).await;
}

/// A PostgreSQL target creates the primary key after loading, and a MariaDB target before.
#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_widened_before_its_rows_were_copied() {
    let alter = [
        "ALTER TABLE day DROP PRIMARY KEY, ADD PRIMARY KEY (id, n)",
        "INSERT INTO day VALUES (1, 'calm', 2)",
    ];
    for to in [Kind::Postgres, Kind::Mariadb] {
        check_altered_before_copy(Kind::Mariadb, to, &alter).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_enum_value_is_added_before_the_copy() {
    let alter = [
        "ALTER TYPE mood ADD VALUE 'glad'",
        "INSERT INTO day VALUES (2, 'glad', 2)",
    ];
    check_altered_before_copy(Kind::Postgres, Kind::Postgres, &alter).await;
}

/// The target receives too few bytes for its integer column.
#[tokio::test(flavor = "multi_thread")]
async fn postgres_integer_becomes_text_before_the_copy() {
    check_altered_before_copy(
        Kind::Postgres,
        Kind::Postgres,
        &["ALTER TABLE day ALTER n TYPE text"],
    )
    .await;
}

/// Pauses the job at a fault point, runs `statements` on the source, and lets the job finish.
async fn run_with_changes(
    job: Sterna,
    point: &str,
    source: &Database,
    statements: &[&str],
) -> CommandOutput {
    let (job, hold) = (job.env("STERNA_LOG", "warn"), FaultHold::new());
    let mut job = job.env("STERNA_FAULT", &hold.at(point)).spawn();
    job.wait_output("fault point stalls", secs(60)).await;
    source.exec(statements).await;
    hold.release();
    job.finish(secs(150)).await
}

/// The new rows are copied and verify as equal, so nothing else would reveal that the target
/// generates their keys again.
#[tokio::test(flavor = "multi_thread")]
async fn sequence_advanced_before_the_copy_is_synced_without_replay() {
    for (kind, next) in [
        (Kind::Postgres, "nextval('s')"),
        (Kind::Mariadb, "nextval(s)"),
    ] {
        let lab = TestEnv::new(&[kind]).await.expect("available");
        let source = lab.database(kind, "counted").await;
        let target = lab.database(kind, "counted_copy").await;
        let table = "CREATE TABLE bill (id bigint PRIMARY KEY)";
        let sequences = ["CREATE SEQUENCE s CACHE 1", "CREATE SEQUENCE gone"];
        source.exec(&[sequences[0], sequences[1], table]).await;
        let insert = format!("INSERT INTO bill VALUES ({next})");
        let job = lab.clone(&source, &target, &["--no-replay"]);
        let changes = [insert.as_str(), &insert, "DROP SEQUENCE gone"];
        let ended = run_with_changes(job, "create-midway", &source, &changes).await;
        assert_eq!(ended.code, 0, "{ended}");
        target.exec(&[&insert]).await;
        let continued = "SELECT count(*) = 3 AND max(id) = 3 FROM bill";
        assert_eq!(target.query_bool(continued).await, Ok(true));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn remedy_works_for_a_table_dropped_before_verification() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "gone").await;
    let target = lab.database(Kind::Postgres, "gone_copy").await;
    let table = r#""Other"."Two Words""#;
    let create = format!(
        r#"CREATE SCHEMA "Other"; CREATE TABLE {table} (id int PRIMARY KEY);
        CREATE TABLE t (id int PRIMARY KEY); CREATE VIEW v AS TABLE t"#
    );
    source.exec(&[create]).await;
    let job = lab.clone(&source, &target, &["--no-replay"]);
    let drop = format!("DROP TABLE {table}");
    let ended = run_with_changes(job, "objects-midway", &source, &[&drop]).await;
    let advice = format!("{drop} on the target, then run sterna verify ");
    assert!(ended.stderr.contains(&advice), "{ended}");
    target.exec(&[drop]).await;
    let verify = ["verify", &source.url, &target.url];
    Sterna::new(lab.dir.path(), &verify).ok().await;
}

/// Another table references the dropped table, so it cannot simply be dropped from the target.
#[tokio::test(flavor = "multi_thread")]
async fn one_reload_resolves_a_cdc_table_dropped_before_verification() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "gone").await;
    let target = lab.database(Kind::Postgres, "gone_copy").await;
    source
        .exec(&[
            "CREATE TABLE u (id int PRIMARY KEY)",
            "CREATE TABLE t (id int PRIMARY KEY, u int REFERENCES u)",
            "CREATE VIEW v AS TABLE t",
        ])
        .await;
    let job = || lab.follow(&source, &target, &["--complete"]);
    let ended = run_with_changes(job(), "objects-midway", &source, &["DROP TABLE u CASCADE"]).await;
    assert!(ended.stderr.contains("--reload 'u'"), "{ended}");
    let ended = job().args(&["--reload", "u"]).ok().await;
    let note = "u no longer exists on the source; the target table keeps its rows";
    assert!(ended.stdout.contains(note), "{ended}");
}

/// After the drops the job briefly replicates no table. The table created meanwhile must be
/// reported as new only once.
#[tokio::test(flavor = "multi_thread")]
async fn tables_dropped_before_the_copy_stop_the_job_once() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "going").await;
    let target = lab.database(Kind::Postgres, "going_copy").await;
    let table =
        |name| format!("CREATE TABLE {name} (id int PRIMARY KEY); INSERT INTO {name} VALUES (1)");
    source.exec(&["a", "b", "c"].map(table)).await;
    let job = || {
        lab.follow(
            &source,
            &target,
            &["--complete", "--workers=1", "--slots=1"],
        )
    };
    let change = ["DROP TABLE a, b, c", &table("later")];
    let ended = run_with_changes(job(), "worker-before-begin", &source, &change).await;
    let named = ended.stderr.split("--reload '").nth(1);
    let named = named.and_then(|rest| rest.split('\'').next());
    let mut tables = Vec::from_iter(named.unwrap_or_default().split(','));
    tables.sort_unstable();
    assert_eq!(tables, ["a", "b", "c"], "{ended}");
    let ended = job().args(&["--reload", "a,b,c"]).run().await;
    assert!(ended.stderr.contains("--reload 'later'"), "{ended}");
    job().args(&["--reload", "later"]).ok().await;
    let is_copied = target.query_bool("SELECT count(*) = 1 FROM later").await;
    assert_eq!(is_copied, Ok(true));
}

/// The old target table holds index names that the renamed table needs.
#[tokio::test(flavor = "multi_thread")]
async fn swapped_tables_are_recreated_together_without_replay() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "swapped").await;
    let target = lab.database(Kind::Postgres, "swapped_copy").await;
    let table = "CREATE TABLE item (id int PRIMARY KEY); INSERT INTO item VALUES (1)";
    let child = "CREATE TABLE part (item int REFERENCES item)";
    source.exec(&[table, child]).await;
    let swap = [
        "CREATE TABLE next (id int PRIMARY KEY)",
        "INSERT INTO next VALUES (2)",
        "ALTER TABLE item RENAME TO former",
        "ALTER TABLE next RENAME TO item",
    ];
    let state = lab.dir.file("state");
    let clone = [
        "clone",
        &source.url,
        &target.url,
        "--no-replay",
        // Only the first partition is held: in another slot the second might be read before the swap.
        "--slots=1",
        "--state-dir",
        &state,
    ];
    let job = || Sterna::new(lab.dir.path(), &clone);
    let ended = run_with_changes(job(), "worker-before-begin", &source, &swap).await;
    let recreate = |tables| job().args(&["-t", tables, "--target-mode", "recreate"]);
    assert!(
        ended.stderr.contains("-t 'former' --target-mode recreate"),
        "{ended}"
    );
    let refused = recreate("former").run().await;
    assert!(
        refused
            .stderr
            .contains("-t '{former,item,part}' --target-mode recreate"),
        "{refused}"
    );
    recreate("{former,item,part}").ok().await;
    row_diff::assert_same(&source, &target, &[]).await;
}

/// When read with its old type, the column is equally wrong in the copy and in verification.
#[tokio::test(flavor = "multi_thread")]
async fn column_type_change_fails_the_job_without_replay() {
    let lab = TestEnv::new(&[Kind::Postgres, Kind::Mariadb])
        .await
        .expect("available");
    let float = (Kind::Postgres, "int", "1", "ALTER v TYPE real");
    let latin = "varchar(9) CHARSET latin1";
    let wider = (
        Kind::Mariadb,
        latin,
        "'é'",
        "MODIFY v varchar(9) CHARSET utf8mb4",
    );
    let allowed = ["--no-replay", "--allow-changing-source"];
    for ((kind, declared, value, change), options) in [
        (float, &allowed[..1]),
        (float, &allowed),
        (wider, &allowed[..1]),
    ] {
        let source = lab.database(kind, "retyped").await;
        let target = lab.database(kind, "retyped_copy").await;
        let table = format!("CREATE TABLE t (id int PRIMARY KEY, v {declared})");
        let row = format!("INSERT INTO t VALUES (1, {value})");
        source.exec(&[&table, &row]).await;
        let state = lab.dir.file(&target.name);
        let clone = ["clone", &source.url, &target.url, "--state-dir", &state];
        let job = || Sterna::new(lab.dir.path(), &clone).args(options);
        let change = format!("ALTER TABLE t {change}");
        let ended = run_with_changes(job(), "worker-before-begin", &source, &[&change]).await;
        let named = ended
            .stderr
            .contains("type or character set of column t.v changed");
        assert!(ended.code == 1 && named, "{ended}");
        job().args(&["--target-mode", "recreate"]).ok().await;
        row_diff::assert_same(&source, &target, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unlogged_column_type_change_fails_the_job() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    for (declared, value, change) in [
        (
            "varchar(9) CHARSET latin1",
            "'é'",
            "varchar(9) CHARSET utf8mb4",
        ),
        ("float", "1", "double"),
    ] {
        let source = lab.database(Kind::Mariadb, "unlogged").await;
        let target = lab.database(Kind::Mariadb, "unlogged_copy").await;
        let table = format!("CREATE TABLE t (id int PRIMARY KEY, v {declared})");
        let row = format!("INSERT INTO t VALUES (1, {value})");
        source.exec(&[&table, &row]).await;
        let job = || lab.follow(&source, &target, &["--complete"]);
        let change = [
            "SET sql_log_bin = 0",
            &format!("ALTER TABLE t MODIFY v {change}"),
        ];
        let ended = run_with_changes(job(), "worker-before-begin", &source, &change).await;
        let named = ended
            .stderr
            .contains("type or character set of column t.v changed");
        assert!(named && ended.stderr.contains("--reload 't'"), "{ended}");
        job().args(&["--reload", "t"]).ok().await;
        row_diff::assert_same(&source, &target, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn column_type_change_stops_an_append() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "retyped").await;
    let target = lab.database(Kind::Postgres, "retyped_copy").await;
    let table = "CREATE TABLE t (id int PRIMARY KEY, v int)";
    source.exec(&[table, "INSERT INTO t VALUES (1, 1)"]).await;
    target.exec(&[table]).await;
    let job = || lab.follow(&source, &target, &["--target-mode", "append"]);
    let change = ["ALTER TABLE t ALTER v TYPE real"];
    let ended = run_with_changes(job(), "inspect-midway", &source, &change).await;
    let named = ended
        .stderr
        .contains("type or character set of column t.v changed");
    assert!(ended.code == 1 && named, "{ended}");
    assert!(
        ended.stderr.contains("drops rows from other sources"),
        "{ended}"
    );
    assert_eq!(
        target.query_bool("SELECT count(*) = 0 FROM t").await,
        Ok(true)
    );
    job().args(&["--cancel"]).ok().await;
    lab.no_leftovers(&target).await;
}

/// Each replaced row gets a new highest rowid, after the first partition is read and before the
/// last.
#[tokio::test(flavor = "multi_thread")]
async fn sqlite_rows_replaced_during_the_copy_arrive_once() {
    for to in [Kind::Postgres, Kind::Mariadb] {
        let lab = TestEnv::new(&[Kind::Sqlite, to]).await.expect("available");
        let source = lab.database(Kind::Sqlite, "replaced").await;
        let target = lab.database(to, "replaced_copy").await;
        source
            .exec(&[
                "PRAGMA journal_mode = WAL",
                "CREATE TABLE setting (name varchar(20) PRIMARY KEY, v int)",
                "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 9000) \
                 INSERT INTO setting SELECT 'k' || i, i FROM n",
            ])
            .await;
        let one_by_one = [
            "--partition-size",
            "16KiB",
            "--slots",
            "1",
            "--workers",
            "1",
        ];
        let job = lab
            .follow(&source, &target, &one_by_one)
            .args(&["--complete"]);
        let replace = ["REPLACE INTO setting SELECT name, -v FROM setting WHERE v % 50 = 0"];
        let ended = run_with_changes(job, "worker-before-prepare", &source, &replace).await;
        ended.expect_ok();
        row_diff::assert_same(&source, &target, &[]).await;
    }
}

/// SQLite's change-log triggers are generated from the plan, which has the old column name.
#[tokio::test(flavor = "multi_thread")]
async fn sqlite_column_renamed_before_cdc_starts_is_reported() {
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    let source = lab.database(Kind::Sqlite, "src").await;
    let target = lab.database(Kind::Sqlite, "tgt").await;
    let table = [
        "PRAGMA journal_mode = WAL",
        "CREATE TABLE t (id int, v int)",
        "INSERT INTO t VALUES (1, 1)",
    ];
    source.exec(&table).await;
    let job = || lab.follow(&source, &target, &["--complete"]);
    let change = ["ALTER TABLE t RENAME COLUMN v TO w"];
    let ended = run_with_changes(job(), "inspect-midway", &source, &change).await;
    let named = ended.stderr.contains("column t.v was dropped or renamed");
    assert!(ended.code == 1 && named, "{ended}");
    // The target tables exist by now, and must not block a rerun after the source is fixed.
    source.exec(&["ALTER TABLE t RENAME COLUMN w TO v"]).await;
    job().ok().await;
    row_diff::assert_same(&source, &target, &[]).await;
}

/// A query waits for the lock of the relation. After the commit, the size of a table is NULL, and the
/// name of a sequence is undefined.
#[tokio::test(flavor = "multi_thread")]
async fn ddl_that_commits_during_an_inspection_does_not_fail_the_job() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    for (name, ddl) in [
        ("dropping", "DROP TABLE going"),
        ("renaming", "ALTER TABLE going_id_seq RENAME TO gone"),
    ] {
        let source = lab.database(Kind::Postgres, name).await;
        let target = lab.database(Kind::Postgres, &format!("{name}_copy")).await;
        let tables =
            "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE going (id serial PRIMARY KEY)";
        source.exec(&[tables]).await;
        let mut other = DbSession::open(&source).await.expect("the server responds");
        let begin = format!("BEGIN; {ddl}");
        other.run(&begin).await.expect("the operation is permitted");
        let job = lab.clone(&source, &target, &[]).spawn();
        let waits = "SELECT count(*) > 0 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
        let is_waiting = || async { source.query_bool(waits).await.ok().filter(|waits| *waits) };
        until("the job to block on the lock", secs(60), is_waiting).await;
        other
            .run("COMMIT")
            .await
            .expect("the operation is permitted");
        job.finish(secs(150)).await.expect_ok();
        row_diff::assert_same(&source, &target, &[]).await;
    }
}

/// Swaps a source table after planning and before the start position is established, without
/// `--drift apply`. Asserts that the rows match and returns the target.
async fn copy_with_swap_after_planning(lab: &TestEnv, kind: Kind, columns: &str) -> Database {
    let source = lab.database(kind, "outdated").await;
    let target = lab.database(kind, "outdated_copy").await;
    if kind == Kind::Sqlite {
        source.exec(&["PRAGMA journal_mode = WAL"]).await;
    }
    source
        .exec(&[
            "CREATE TABLE day (id int PRIMARY KEY, a int, b int)",
            "INSERT INTO day VALUES (1, 2, 3)",
        ])
        .await;
    let swap = [
        &format!("CREATE TABLE next (id int PRIMARY KEY, {columns})"),
        "INSERT INTO next (id, a, b) VALUES (1, 4, 5)",
        "ALTER TABLE day RENAME TO former",
        "ALTER TABLE next RENAME TO day",
        "DROP TABLE former",
    ];
    let job = lab.follow(&source, &target, &["--complete"]);
    let ended = run_with_changes(job, "inspect-midway", &source, &swap).await;
    ended.expect_ok();
    row_diff::assert_same(&source, &target, &[]).await;
    target
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_is_swapped_after_the_plan_gets_its_new_definition() {
    let kinds = [Kind::Mariadb, Kind::Sqlite, Kind::Postgres];
    let lab = TestEnv::new(&kinds).await.expect("available");
    for kind in [Kind::Mariadb, Kind::Sqlite] {
        let copy = copy_with_swap_after_planning(&lab, kind, "b int, a int").await;
        let tables = row_diff::tables(&copy, CompareMode::Exact).await;
        let columns = tables.iter().flat_map(|table| &table.columns);
        let columns: Vec<&str> = columns.map(|column| column.name.as_str()).collect();
        assert_eq!(columns, ["id", "b", "a"], "{kind:?}");
    }
    // Only the primary key's name differs, which matters because a later table may use the old
    // name.
    let copy = copy_with_swap_after_planning(&lab, Kind::Postgres, "a int, b int").await;
    let renamed = "SELECT to_regclass('day_pkey') IS NULL AND to_regclass('next_pkey') IS NOT NULL";
    assert_eq!(copy.query_bool(renamed).await, Ok(true));
}

/// While the first table is being verified, the second becomes unreadable with its planned columns.
#[tokio::test(flavor = "multi_thread")]
async fn column_dropped_during_final_verification_causes_a_reload() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "proving").await;
    let target = lab.database(Kind::Mariadb, "proving_copy").await;
    let tables = ["a", "t"].map(|name| format!("CREATE TABLE {name} (id int PRIMARY KEY, v int)"));
    source.exec(&[&tables[0], &tables[1]]).await;
    lab.follow_until_synced(&source, &target, &[]).await;
    let rows = ["INSERT INTO a VALUES (1, 1)", "INSERT INTO t VALUES (1, 1)"];
    source.exec(&rows).await;
    let options = ["--drift=apply", "--complete", "--workers=1", "--slots=1"];
    let job = lab.follow(&source, &target, &options);
    let ended = run_with_changes(job, "verify-midway", &source, &["ALTER TABLE t DROP v"]).await;
    ended.expect_ok();
    row_diff::assert_same(&source, &target, &[]).await;
}
