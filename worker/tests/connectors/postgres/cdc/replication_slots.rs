//! Tests of PostgreSQL as a CDC source: replication slot ownership, server restarts, unmet
//! prerequisites and the visibility of transactions in snapshots.

use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::cdc::{CdcAvailability, LogOrder, StartPosition};
use common::row::batch::RowBatch;
use common::schema::{CellForm, TableSchema};
use common::spec::job::{Endpoint, JobSpec};
use connector_base::api::change_stream_and_applier::ChangeEvent;
use connector_base::{
    CdcSource, ChangeStream, Connector, Error, FetchRequest, LogPositions, ReadRequest, RowSource,
    WaitCondition,
};
use connector_postgres::Postgres;
use test_support::servers::postgres::PgServer;
use tokio::time::{sleep, timeout};

use super::{
    Row, TIMEOUT, batch_rows, cdc_leftovers, cdc_server, establish_start, format_events,
    open_stream, read_table, read_until, start_request, stream_request, table_plans,
};
use crate::postgres::support::{connector, new_job_id};

/// Reads a stream until it fails, and returns the error.
async fn read_until_error(stream: &mut dyn ChangeStream) -> Error {
    let ended = async {
        loop {
            if let Err(error) = stream.next().await {
                return error;
            }
        }
    };
    timeout(TIMEOUT, ended)
        .await
        .expect("the task should finish")
}

#[tokio::test]
async fn newest_owner_takes_the_slot_and_resumes_from_its_position() {
    let server = cdc_server();
    server.create("owners");
    server.sql("owners", "CREATE TABLE t (id int PRIMARY KEY)");
    let source = connector(&server.url("owners"));
    let tables = table_plans(&source, &server.url("owners"), CellForm::Native).await;
    let job = new_job_id();
    let from = establish_start(&source, &job, &tables).await;
    let mut older = open_stream(&source, &job, &tables, &from).await;
    server.sql(
        "owners",
        "INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)",
    );
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    let events = read_until(older.as_mut(), &end).await;
    let commits = events.iter().filter_map(|event| match event {
        ChangeEvent::Commit { position, .. } => Some(position.clone()),
        _ => None,
    });
    let first = commits.clone().next().expect("two commits");
    let begins = events
        .iter()
        .filter(|event| matches!(event, ChangeEvent::Begin(_)));
    assert_eq!((commits.count(), begins.count()), (2, 2));
    let after = StartPosition {
        position: first.clone(),
        identity: from.identity.clone(),
    };
    let mut newer = open_stream(&source, &job, &tables, &after).await;
    let events = read_until(newer.as_mut(), &end).await;
    assert_eq!(format_events(&tables, &events), ["t: insert 2", "commit"]);
    let error = read_until_error(older.as_mut()).await;
    assert_eq!(error.class, ErrorClass::Transient, "{error}");
    source.release(&job).await.expect("released");
    let error = source
        .changes(stream_request(&job, &tables, &after))
        .await
        .err();
    let failure = error.expect("no slot").failure;
    assert_eq!(failure.code, Code::LogLost, "{failure}");
    assert_eq!(cdc_leftovers(server, &job), "");
}

#[tokio::test]
async fn slot_advances_while_its_tables_are_idle() {
    let server = cdc_server();
    server.create("quiet");
    let sql = "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE other (id int)";
    server.sql("quiet", sql);
    let source = connector(&server.url("quiet"));
    let mut tables = table_plans(&source, &server.url("quiet"), CellForm::Native).await;
    tables.retain(|plan| plan.source.name == "t");
    let job = new_job_id();
    let from = establish_start(&source, &job, &tables).await;
    let mut stream = open_stream(&source, &job, &tables, &from).await;
    server.sql("quiet", "INSERT INTO other SELECT generate_series(1, 1000)");
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    assert_eq!(read_until(stream.as_mut(), &end).await, []);
    let confirmed = format!(
        "SELECT confirmed_flush_lsn >= '{end}' FROM pg_replication_slots WHERE slot_name = \
         'sterna_{job}'"
    );
    let moved = async {
        while server.sql("quiet", &confirmed) != "t" {
            match stream.next().await.expect("an event") {
                ChangeEvent::Idle { position } => {
                    stream.confirm(&position).await.expect("confirmed")
                }
                other => panic!("{other:?}"),
            }
        }
    };
    timeout(TIMEOUT, moved)
        .await
        .expect("the replication slot should advance");
    // Other tests write to the WAL of this shared server concurrently.
    let behind = format!("SELECT pg_wal_lsn_diff(pg_current_wal_insert_lsn(), '{end}')::bigint");
    let behind = || -> u64 { server.sql("quiet", &behind).parse().expect("bytes") };
    let least = behind();
    let state = source.log_state(&job, &end).await.expect("known");
    let near = (least..=behind()).contains(&state.behind_bytes);
    assert!(near && state.headroom_bytes.is_none(), "{state:?}");
    drop(stream);
    // Changes before the confirmed position cannot be streamed again.
    let error = source
        .changes(stream_request(&job, &tables, &from))
        .await
        .err();
    let failure = error.expect("gone").failure;
    assert_eq!(failure.code, Code::LogLost, "{failure}");
    source.release(&job).await.expect("released");
}

#[tokio::test]
async fn stream_resumes_after_a_server_crash() {
    let server = PgServer::start(&[]);
    server.create("killed");
    server.sql("killed", "CREATE TABLE t (id int PRIMARY KEY)");
    let source = connector(&server.url("killed"));
    let tables = table_plans(&source, &server.url("killed"), CellForm::Native).await;
    let job = new_job_id();
    let from = establish_start(&source, &job, &tables).await;
    let mut stream = open_stream(&source, &job, &tables, &from).await;
    server.sql("killed", "INSERT INTO t VALUES (1)");
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    read_until(stream.as_mut(), &end).await;
    server.kill();
    let error = read_until_error(stream.as_mut()).await;
    assert_eq!(error.class, ErrorClass::Transient, "{error}");
    server.restart();
    server.sql("killed", "INSERT INTO t VALUES (2)");
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    let events = read_until(
        open_stream(&source, &job, &tables, &from).await.as_mut(),
        &end,
    )
    .await;
    let all = ["t: insert 1", "commit", "t: insert 2", "commit"];
    assert_eq!(format_events(&tables, &events), all);
    // The position is not valid on a different server.
    let other = PgServer::start(&[]);
    other.create("killed");
    let other = connector(&other.url("killed"));
    let error = other
        .changes(stream_request(&job, &tables, &from))
        .await
        .err();
    assert_eq!(error.expect("another").failure.code, Code::SourceOther);
}

/// The server removes WAL because the replication slot is too far behind.
#[tokio::test]
async fn invalidated_slot_is_reported() {
    let settings = ["max_slot_wal_keep_size=16MB", "min_wal_size=32MB"];
    let server = PgServer::start(&settings);
    server.create("lost");
    server.sql(
        "lost",
        "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE other (v text)",
    );
    let source = connector(&server.url("lost"));
    let mut tables = table_plans(&source, &server.url("lost"), CellForm::Native).await;
    tables.retain(|plan| plan.source.name == "t");
    let job = new_job_id();
    let from = establish_start(&source, &job, &tables).await;
    let state = source.log_state(&job, &from.position).await.expect("known");
    assert!(
        state.headroom_bytes.is_some_and(|bytes| bytes > 0),
        "{state:?}"
    );
    let fill = "INSERT INTO other SELECT repeat('x', 1000) FROM generate_series(1, 20000); SELECT \
                pg_switch_wal(); CHECKPOINT; ";
    server.sql("lost", &fill.repeat(4));
    let error = source
        .changes(stream_request(&job, &tables, &from))
        .await
        .err();
    let failure = error.expect("lost").failure;
    assert_eq!(failure.code, Code::LogLost, "{failure}");
    assert!(failure.what.contains("was invalidated"), "{failure}");
    source.release(&job).await.expect("released");
    assert_eq!(cdc_leftovers(&server, &job), "");
}

#[tokio::test]
async fn altered_or_dropped_publication_is_reported() {
    let server = cdc_server();
    server.create("altered");
    let sql = "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int PRIMARY KEY)";
    server.sql("altered", sql);
    let source = connector(&server.url("altered"));
    let tables = table_plans(&source, &server.url("altered"), CellForm::Native).await;
    let job = new_job_id();
    let from = establish_start(&source, &job, &tables).await;
    for (alter, words) in [
        (
            format!("ALTER PUBLICATION sterna_{job} SET (publish = 'insert')"),
            "does not publish all operations",
        ),
        (format!("DROP PUBLICATION sterna_{job}"), "no longer exists"),
    ] {
        server.sql("altered", &alter);
        let error = source
            .changes(stream_request(&job, &tables, &from))
            .await
            .err();
        let failure = error.expect("altered").failure;
        assert_eq!(failure.code, Code::LogLost, "{failure}");
        assert!(failure.what.contains(words), "{failure}");
    }
    source.release(&job).await.expect("released");
}

const REPLICA_IDENTITY_CASES: &str = "
CREATE TABLE ok (id int PRIMARY KEY);
CREATE TABLE whole (a int); ALTER TABLE whole REPLICA IDENTITY FULL;
CREATE TABLE keyless (a int);
CREATE UNLOGGED TABLE un (id int PRIMARY KEY);
CREATE TABLE late (id int PRIMARY KEY DEFERRABLE);
CREATE TABLE nothing (id int PRIMARY KEY); ALTER TABLE nothing REPLICA IDENTITY NOTHING;
CREATE TABLE other (id int PRIMARY KEY, u int NOT NULL UNIQUE);
ALTER TABLE other REPLICA IDENTITY USING INDEX other_u_key;
CREATE ROLE plain LOGIN; GRANT USAGE ON SCHEMA public TO plain;
";

/// Returns a job specification that does not set replica identities.
fn default_spec() -> JobSpec {
    JobSpec::new(
        "j",
        Endpoint::new("postgres:///a"),
        Endpoint::new("postgres:///b"),
    )
}

async fn prerequisite_failure(
    source: &Postgres,
    schemas: &[TableSchema],
) -> common::base::error_code::Failure {
    match source
        .availability(schemas, &default_spec())
        .await
        .expect("known")
    {
        CdcAvailability::Unusable(failure) => failure,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn unmet_cdc_prerequisites_are_reported_with_fixes() {
    let server = cdc_server();
    server.create("facts");
    server.sql("facts", REPLICA_IDENTITY_CASES);
    let source = connector(&server.url("facts"));
    let tables = table_plans(&source, &server.url("facts"), CellForm::Native).await;
    let schemas: Vec<TableSchema> = tables.iter().map(|plan| plan.source.clone()).collect();
    let found = prerequisite_failure(&source, &schemas).await;
    assert_eq!(found.code, Code::LogUnusable);
    let named = [
        "keyless has no",
        "un is unlogged",
        "late has no",
        "nothing has no",
        "other (u) does",
    ];
    for name in named {
        assert!(found.what.contains(name), "{name}: {found}");
    }
    // The last fix is a job option, not SQL.
    let (option, statements) = found.fixes.split_last().expect("some");
    assert!(option.contains("--set-replica-identity"), "{option}");
    assert_eq!(statements.len(), named.len(), "{statements:?}");
    let plain = connector(&server.url("facts").replace("postgres@", "plain@"));
    let denied = prerequisite_failure(&plain, &schemas[..1]).await;
    for name in [
        "REPLICATION",
        "lacks the CREATE privilege",
        "only its owner",
    ] {
        assert!(denied.what.contains(name), "{name}: {denied}");
    }
    let job = new_job_id();
    let error = source
        .establish_start_position(start_request(&job, &tables))
        .await
        .expect_err("refused");
    assert_eq!(error.failure.code, Code::LogUnusable);
    assert_eq!(cdc_leftovers(server, &job), "");
    for statement in statements {
        server.sql("facts", statement);
    }
    let facts = source
        .availability(&schemas, &default_spec())
        .await
        .expect("known");
    assert_eq!(facts, CdcAvailability::Usable);
}

#[tokio::test]
async fn rows_fetched_by_key_match_the_reader() {
    let server = cdc_server();
    server.create("fetch");
    server.sql(
        "fetch",
        r"CREATE TABLE t (b bytea, z timestamptz, w bit(5), c char(4), f bool, v text, PRIMARY KEY
          (b, z, w, c, f)); INSERT INTO t SELECT decode(lpad(to_hex(g), 4, '0') || '5c27', 'hex'),
          timestamptz '2020-01-01 00:00:00.5+00' + g * interval '1 h', g::bit(5), E'\\''' || g, g % 2
          = 0, E'\n' || g FROM generate_series(1, 30) g",
    );
    let source = connector(&server.url("fetch"));
    for form in [CellForm::Native, CellForm::Canonical] {
        let plan = table_plans(&source, &server.url("fetch"), form)
            .await
            .remove(0);
        let mut all = read_table(&source, &plan).await;
        all.sort();
        let mut keys = RowBatch::new(5);
        for cell in all.iter().skip(10).flat_map(|row| &row[..5]) {
            keys.push(cell.as_ref().expect("a key"));
        }
        // Add a key that does not exist.
        for cell in all[0][..4].iter().chain(&all[1][4..5]) {
            keys.push(cell.as_ref().expect("a key"));
        }
        let request = FetchRequest {
            table: plan,
            no: TableNo(0),
            keys,
        };
        let mut held = source
            .open_lookup_snapshot()
            .await
            .expect("kept")
            .expect("a snapshot");
        server.sql("fetch", "DELETE FROM t WHERE b IN (SELECT b FROM t ORDER BY b DESC LIMIT 3); ALTER TABLE t ADD x int");
        let mut found = batch_rows(&held.fetch(request.clone()).await.expect("fetched"));
        found.sort();
        let expected: Vec<Row> = all.iter().skip(10).cloned().collect();
        assert_eq!(
            found, expected,
            "{form:?}: the rows must be as of the snapshot"
        );
        server.sql("fetch", "ALTER TABLE t DROP x; VACUUM FULL t");
        let refused = held
            .fetch(request)
            .await
            .expect_err("the table was rewritten after the snapshot");
        assert_eq!(
            refused.class,
            common::base::error_code::ErrorClass::Transient
        );
    }
}

#[tokio::test]
async fn pinned_read_identifies_the_transactions_in_its_snapshot() {
    let server = cdc_server();
    server.create("pinned");
    server.sql(
        "pinned",
        "CREATE TABLE t (a int); ALTER TABLE t REPLICA IDENTITY FULL",
    );
    let source = connector(&server.url("pinned"));
    let tables = table_plans(&source, &server.url("pinned"), CellForm::Native).await;
    let job = new_job_id();
    let from = establish_start(&source, &job, &tables).await;
    server.sql(
        "pinned",
        "INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)",
    );
    let mut pinned = ReadRequest::whole_source(&tables[0]);
    pinned.pinned = true;
    let mut reader = source.read(pinned).await.expect("opened");
    let mut read = 0;
    while let Some(batch) = reader.next().await.expect("read") {
        read += batch.rows();
    }
    let snapshot = reader.snapshot().expect("pinned");
    drop(reader);
    server.sql("pinned", "INSERT INTO t VALUES (3)");
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    let events = read_until(
        open_stream(&source, &job, &tables, &from).await.as_mut(),
        &end,
    )
    .await;
    let held: Vec<bool> = events
        .iter()
        .filter_map(|event| match event {
            ChangeEvent::Begin(origin) => {
                Some(source.is_in_snapshot(origin, &snapshot).expect("known"))
            }
            _ => None,
        })
        .collect();
    assert_eq!((read, held), (2, vec![true, true, false]));
    source.release(&job).await.expect("released");
}

#[tokio::test]
async fn slot_creation_waits_for_open_transactions_and_is_repeatable() {
    let server = PgServer::start(&[]);
    server.create("open");
    server.sql("open", "CREATE TABLE t (id int PRIMARY KEY)");
    let source = connector(&server.url("open"));
    let tables = table_plans(&source, &server.url("open"), CellForm::Native).await;
    let job = new_job_id();
    let first = establish_start(&source, &job, &tables).await;
    let prepare = "BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'held'";
    server.sql("open", prepare);
    let (other, again) = (connector(&server.url("open")), start_request(&job, &tables));
    let setup = tokio::spawn(async move { other.establish_start_position(again).await });
    // Wait until slot creation blocks on the prepared transaction.
    let waits = async {
        let sql = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'transactionid'";
        while server.sql("open", sql) != "1" {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, waits).await.expect("the task is pending");
    assert!(!setup.is_finished());
    for waiting in [WaitCondition::Open, WaitCondition::Lock] {
        let named = source
            .queries()
            .describe_blockers(waiting)
            .await
            .expect("asked");
        let named = named.expect("a blocking transaction should be reported");
        assert!(named.contains("prepared transaction 'held'"), "{named}");
    }
    server.sql("open", "COMMIT PREPARED 'held'");
    let start = timeout(TIMEOUT, setup)
        .await
        .expect("the task should finish");
    let start = start
        .expect("no panic")
        .expect("the start position should be established");
    assert!(start.position.order > first.position.order);
    assert_eq!(start.identity, first.identity);
    let LogOrder(file, _) = start.position.order;
    assert_eq!(file, 0);
    source.release(&job).await.expect("released");
    source.release(&job).await.expect("nothing there");
    assert_eq!(cdc_leftovers(&server, &job), "");
}

#[tokio::test]
async fn user_supplied_position_is_a_slot_name_and_lsn() {
    let server = cdc_server();
    server.create("from");
    server.sql(
        "from",
        "CREATE TABLE t (id int PRIMARY KEY); CREATE PUBLICATION mine FOR TABLE t; SELECT \
         pg_create_logical_replication_slot('mine', 'pgoutput'); SELECT \
         pg_create_logical_replication_slot('bare', 'pgoutput'); INSERT INTO t VALUES (1)",
    );
    let source = connector(&server.url("from"));
    let tables = table_plans(&source, &server.url("from"), CellForm::Native).await;
    let position_sql = "SELECT slot_name || '@' || confirmed_flush_lsn FROM pg_replication_slots WHERE \
                 slot_name = ";
    let mine = server.sql("from", &format!("{position_sql} 'mine'"));
    let from = source.log_position(&mine).await.expect("a position");
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    let events = read_until(
        open_stream(&source, &new_job_id(), &tables, &from)
            .await
            .as_mut(),
        &end,
    )
    .await;
    assert_eq!(format_events(&tables, &events), ["t: insert 1", "commit"]);
    let bare = server.sql("from", &format!("{position_sql} 'bare'"));
    for (wrong, code) in [
        ("mine", Code::Usage),
        ("mine@x", Code::Usage),
        ("it's@0/1", Code::Usage),
        ("none@0/1", Code::LogLost),
        ("mine@0/1", Code::LogLost),
        (bare.as_str(), Code::Usage),
    ] {
        let error = source.log_position(wrong).await.expect_err(wrong);
        assert_eq!(error.failure.code, code, "{wrong}: {error}");
    }
    for slot in ["mine", "bare"] {
        let drop = format!(
            "SELECT pg_terminate_backend(active_pid, 60000) FROM pg_replication_slots WHERE \
             slot_name = '{slot}' AND active; SELECT pg_drop_replication_slot('{slot}')"
        );
        server.sql("from", &drop);
    }
}
