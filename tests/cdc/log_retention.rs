//! The source's change log during the copy and the index builds: it is measured, moved to the spool,
//! and its loss is noticed.

use serde_json::Value;
use test_support::processes::fault_hold::FaultHold;
use test_support::test_env::{Database, Kind};
use test_support::wait::until;

use super::fixture::change_log::{SLOT, binlog_files, lose_log, purge_binlogs};
use super::fixture::{CdcFixture, CdcSetup, JOB, WAIT_TIMEOUT};
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

const WAL_SEGMENT_MB: usize = 16;
const WAL_LIMIT_MB: usize = 64;

fn table_with_a_foreign_key(_: &Database) -> Vec<&'static str> {
    vec!["CREATE TABLE node (id INT PRIMARY KEY, up INT, FOREIGN KEY (up) REFERENCES node (id))"]
}

/// Starts a job whose only worker stops at `fault`, under a write load.
async fn held_job(setup: CdcSetup, fault: &str) -> Option<CdcFixture> {
    let setup = setup
        .workers(1)
        .short_lease()
        .setup_sql(table_with_a_foreign_key);
    let mut fixture = setup.worker_fault("w1", fault).start().await?;
    fixture.mark_servers_dirty();
    fixture.until_logged("worker-mid-load").await;
    let is_measured = |status: &Value| status["follow"]["lag_bytes"].is_u64();
    let status = fixture.until("the log to be measured", is_measured).await;
    assert_eq!(status["phase"], "Copying");
    Some(fixture)
}

async fn until_true(database: &Database, what: &str, sql: &str) {
    until(what, WAIT_TIMEOUT, || async {
        (query_strings(database, sql).await == ["true"]).then_some(())
    })
    .await;
}

/// Returns the name of the table that holds the spool.
async fn spool_table(target: &Database) -> String {
    let sql = format!(
        "SELECT concat(table_schema, '.', table_name) FROM information_schema.tables WHERE \
         (table_schema = 'sterna' AND table_name = 'follow') OR \
         (table_schema IN ('public', '{}') AND table_name = 'sterna_follow')",
        target.name
    );
    query_strings(target, &sql).await.remove(0)
}

async fn spooled_rows(target: &Database) -> usize {
    let table = spool_table(target).await;
    let sql = format!("SELECT concat(lane) FROM {table} WHERE lane BETWEEN 65536 AND 4294967294");
    query_strings(target, &sql).await.len()
}

/// Returns the decompressed frames of the spool on a PostgreSQL target.
async fn spooled_text(target: &Database) -> String {
    let sql = format!(
        "SELECT encode(decode(rtrim(mark, '&'), 'base64'), 'hex') FROM {} \
         WHERE lane BETWEEN 65536 AND 4294967294 ORDER BY lane",
        spool_table(target).await
    );
    let hex = query_strings(target, &sql).await.concat();
    let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal");
    let bytes = Vec::from_iter((0..hex.len()).step_by(2).map(byte));
    String::from_utf8_lossy(&zstd::decode_all(bytes.as_slice()).expect("frames")).into_owned()
}

/// Starts a new WAL segment or binlog file, and makes the source discard the older ones as soon as
/// the job no longer needs them.
async fn rotate_log(fixture: &CdcFixture) {
    let source = &fixture.source;
    fixture.run_workload(10).await;
    if source.kind == Kind::Postgres {
        let end = query_strings(source, "SELECT pg_switch_wal()::text")
            .await
            .remove(0);
        let has_moved = format!("SELECT (restart_lsn > '{end}')::text {SLOT}");
        return until("the replication slot to advance", WAIT_TIMEOUT, || async {
            source.exec(&["CHECKPOINT"]).await;
            (query_strings(source, &has_moved).await == ["true"]).then_some(())
        })
        .await;
    }
    source.exec(&["FLUSH BINARY LOGS"]).await;
    let newest = binlog_files(source).await.pop().expect("a binlog file");
    let table = spool_table(&fixture.target).await;
    let has_moved = format!(
        "SELECT CASE WHEN mark LIKE '%{newest}%' THEN 'true' ELSE 'false' END FROM {table} \
         WHERE lane = 65535"
    );
    until_true(&fixture.target, "the spool to advance", &has_moved).await;
    purge_binlogs(source, &newest).await;
}

/// The source keeps at most four WAL segments or one binlog file, and writes five times as many.
async fn outlasts_the_retention_limit(from: Engine, to: Engine) {
    let (copy, keys) = (FaultHold::new(), FaultHold::new());
    let faults = format!(
        "{},{}",
        copy.at("worker-mid-load"),
        keys.at("foreign-keys-midway")
    );
    let Some(mut fixture) = held_job(CdcSetup::new(from, to), &faults).await else {
        return;
    };
    let mut rotations = 5;
    if from.kind() == Kind::Postgres {
        let limit = format!("ALTER SYSTEM SET max_slot_wal_keep_size = '{WAL_LIMIT_MB}MB'");
        fixture.source_server().exec(&[&limit]).await;
        fixture
            .source_server()
            .exec(&["SELECT pg_reload_conf()"])
            .await;
        rotations *= WAL_LIMIT_MB / WAL_SEGMENT_MB;
    }
    fixture.workload().run_big_transaction().await;
    for rotation in 0..rotations {
        rotate_log(&fixture).await;
        if rotation == 2 {
            fixture.worker("w1").kill().await;
            fixture.cluster.workers.clear();
            fixture
                .cluster
                .start_worker("w2", &[("STERNA_FAULT", &faults)]);
        }
    }
    assert_eq!(fixture.cluster.status(JOB).await["phase"], "Copying");
    copy.release();

    fixture.until_logged("foreign-keys-midway").await;
    rotate_log(&fixture).await;
    assert_eq!(fixture.cluster.status(JOB).await["phase"], "Indexing");
    keys.release();
    fixture.until_caught_up().await;
    assert_eq!(spooled_rows(&fixture.target).await, 0);
    fixture.run_workload(30).await;
    fixture.drain_and_compare().await;
    fixture.complete().await;
}

async fn notices_a_lost_log(from: Engine, to: Engine) {
    let copy = FaultHold::new();
    let setup = CdcSetup::new(from, to).options("follow.spool = false");
    let Some(fixture) = held_job(setup, &copy.at("worker-mid-load")).await else {
        return;
    };
    lose_log(&fixture.source).await;
    let status = fixture.until_stopped("ST2013").await;
    let partitions = &status["partitions"];
    assert!(partitions["committed"].as_u64() < partitions["total"].as_u64());
}

/// The source discards the log of several migrations before CDC can apply them.
async fn spools_schema_changes(from: Engine, to: Engine) {
    let keys = FaultHold::new();
    let fault = keys.at("foreign-keys-midway");
    let setup = CdcSetup::new(from, to)
        .drift("apply")
        .workers(1)
        .short_lease()
        .worker_fault("w1", &fault);
    let setup = setup.setup_sql(|source| {
        let mut statements = table_with_a_foreign_key(source);
        statements.extend([
            "CREATE TABLE item (id int PRIMARY KEY, a int, b int)",
            "CREATE TABLE price (id int PRIMARY KEY, amount decimal(5, 2))",
        ]);
        statements
    });
    let Some(mut fixture) = setup.start().await else {
        return;
    };
    fixture.mark_servers_dirty();
    fixture.until_logged("foreign-keys-midway").await;
    let first = [
        "BEGIN",
        "INSERT INTO item VALUES (1, 2, 3)",
        "ALTER TABLE item ADD c int NOT NULL DEFAULT 7, DROP a",
        "INSERT INTO item VALUES (2, 4, 5)",
        "COMMIT",
        "INSERT INTO price VALUES (1, 1.25)",
        "CREATE TABLE added (id int PRIMARY KEY)",
        "INSERT INTO added VALUES (1)",
    ];
    fixture.source.exec(&first).await;
    rotate_log(&fixture).await;
    fixture.worker("w1").kill().await;
    fixture.cluster.workers.clear();
    let second = [
        "UPDATE item SET b = 6 WHERE id = 2",
        "ALTER TABLE item RENAME COLUMN b TO a",
        "INSERT INTO item VALUES (3, 8, 9)",
        "INSERT INTO price VALUES (2, 2.75)",
        match from.kind() {
            Kind::Postgres => "ALTER TABLE price ALTER amount TYPE int USING amount * 100",
            _ => "ALTER TABLE price MODIFY amount int",
        },
        "INSERT INTO price VALUES (3, 3)",
    ];
    fixture.source.exec(&second).await;
    // The foreign key already exists when its task runs again.
    let fault = keys.at("worker-after-task");
    fixture
        .cluster
        .start_worker("w2", &[("STERNA_FAULT", &fault)]);
    rotate_log(&fixture).await;
    assert_eq!(fixture.cluster.status(JOB).await["phase"], "Indexing");
    keys.release();
    fixture.until_reloaded().await;
    fixture.until_following().await;
    fixture.drain_and_compare().await;
    let events = serde_json::json!(fixture.cluster.events(JOB).await).to_string();
    assert!(
        !events.contains("item"),
        "neither synced nor reloaded: {events}"
    );
    fixture.complete().await;
}

pairs! {
    schema_changes_are_spooled_postgres: spools_schema_changes, PostgresPrepared, PostgresPrepared;
    schema_changes_are_spooled_mariadb: spools_schema_changes, Mariadb, Mariadb;
    copy_outlasts_retention_postgres: outlasts_the_retention_limit, PostgresPrepared, PostgresPrepared;
    copy_outlasts_retention_mariadb: outlasts_the_retention_limit, Mariadb, Mariadb;
    copy_outlasts_retention_mysql9: outlasts_the_retention_limit, Mysql9, Mysql9;
    lost_slot_stops_the_copy: notices_a_lost_log, PostgresPrepared, PostgresPrepared;
    purged_binlog_stops_the_copy: notices_a_lost_log, Mariadb, Mariadb;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gap_in_the_spool_stops_the_job() {
    let (copy, engine) = (FaultHold::new(), Engine::PostgresPrepared);
    let held = held_job(CdcSetup::new(engine, engine), &copy.at("worker-mid-load")).await;
    let fixture = held.expect("PostgreSQL is always available");
    until("three spooled rows", WAIT_TIMEOUT, || async {
        (spooled_rows(&fixture.target).await >= 3).then_some(())
    })
    .await;
    let table = spool_table(&fixture.target).await;
    fixture
        .target
        .exec(&[format!("DELETE FROM {table} WHERE lane = 65537")])
        .await;
    copy.release();
    let status = fixture.until_stopped("ST2013").await;
    assert!(
        status["failure"]["what"].to_string().contains("spooled"),
        "{status:#}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn masked_values_are_not_spooled() {
    const RULE: &str = "table = [{ name = 'person', filter = 'id < 10', column = [\
        { name = 'note', drop = true }, { name = 'phone', mask = { redact = 'masked' } }] }, \
        { name = 'tag', filter = 'n == 1', column = [{ name = 'id', trim = 'both' }] }]";
    let (copy, engine) = (FaultHold::new(), Engine::PostgresPrepared);
    let setup = CdcSetup::new(engine, engine)
        .options(RULE)
        .workers(1)
        .worker_fault("w1", &copy.at("worker-mid-load"))
        .setup_sql(|_| {
            vec![
                "CREATE TABLE person (note text, id int PRIMARY KEY, phone text, name text, cv text)",
                "ALTER TABLE person ALTER cv SET STORAGE EXTERNAL",
                "INSERT INTO person SELECT 'secret', n, 'secret', 'old', repeat('x', 9000) \
                 FROM generate_series(1, 3) n",
                "CREATE TABLE tag (id text PRIMARY KEY, n int, body text)",
                "ALTER TABLE tag ALTER body SET STORAGE EXTERNAL",
                "INSERT INTO tag VALUES (' a ', 0, repeat('x', 9000))",
            ]
        });
    let mut fixture = setup.start().await.expect("PostgreSQL is always available");
    fixture.until_logged("worker-mid-load").await;
    let changes = [
        "INSERT INTO person VALUES ('secret', 4, 'secret', 'new', ''), ('', 10, '', 'secret', '')",
        "UPDATE person SET name = 'visible', id = 5 WHERE id = 1",
        "UPDATE person SET name = 'secret', id = 11 WHERE id = 2",
    ];
    fixture.source.exec(&changes).await;
    rotate_log(&fixture).await;
    let spooled = spooled_text(&fixture.target).await;
    assert!(spooled.contains("visible") && !spooled.contains("secret"));

    copy.release();
    fixture.until_following().await;
    fixture.drain().await;
    let rows = "SELECT concat_ws(' ', id, phone, name, length(cv)) FROM person ORDER BY id";
    assert_eq!(
        query_strings(&fixture.target, rows).await,
        [
            "3 masked old 9000",
            "4 masked new 0",
            "5 masked visible 9000"
        ]
    );

    // The log omits the body, and the trimmed key does not find the source row.
    fixture.source.exec(&["UPDATE tag SET n = 1"]).await;
    let is_whole = "SELECT (length(body) = 9000)::text FROM tag";
    until_true(&fixture.target, "the row to enter the filter", is_whole).await;
    fixture.source.exec(&["UPDATE tag SET id = ' b '"]).await;
    let has_moved = format!("{is_whole} WHERE id = 'b'");
    until_true(&fixture.target, "the key to change", &has_moved).await;
    fixture.cancel().await;
}

/// Final verification must find the changes in flight although the source has discarded them.
#[tokio::test(flavor = "multi_thread")]
async fn a_one_time_copy_is_verified_with_the_spool() {
    let (copy, keys, engine) = (FaultHold::new(), FaultHold::new(), Engine::Mariadb);
    let faults = format!(
        "{},{}",
        copy.at("worker-mid-load"),
        keys.at("foreign-keys-midway")
    );
    // The spool has transformed rows of the first table, and source rows of the others.
    let rule = "table = [{ name = 'wl_uniq', column = [{ name = 'u', drop = true }] }, \
        { name = 'node', column = [{ name = 'up', rename = 'parent' }] }]";
    let setup = CdcSetup::new(engine, engine)
        .mode("point-in-time")
        .options(rule);
    let fixture = held_job(setup, &faults)
        .await
        .expect("MariaDB is always available");
    copy.release();
    fixture.until_logged("foreign-keys-midway").await;
    rotate_log(&fixture).await;
    keys.release();
    let finished = fixture.cluster.wait_completed(JOB, WAIT_TIMEOUT).await;
    finished.expect_ok();
    fixture.discard().await;
}
