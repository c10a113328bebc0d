//! Tests of the PostgreSQL logical replication stream, and shared helpers for it. The stream must
//! report every change with values in the table reader's format, and must report schema changes.

mod data_types;
mod generated_columns;
mod replication_slots;
mod schema_poll;
mod schema_trace;
mod statement_effects;

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use common::base::id::JobUid;
use common::cdc::{ChangeBatch, ChangeOp, Position, StartPosition};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::{CellForm, Engine};
use common::spec::job::JobSpec;
use connector_base::api::change_stream_and_applier::ChangeEvent;
use connector_base::{
    CaptureSetupRequest, CatalogReader, CdcSource, ChangeStream, LeaseCheck, LogPositions,
    ReadRequest, Role, RowSource, StreamRequest,
};
use connector_postgres::Postgres;
use test_support::servers::postgres::PgServer;
use tokio::time::timeout;

use super::support::{connector, endpoint, new_job_id, plan};

pub type Row = Vec<Option<Vec<u8>>>;
/// The old and the new row images of each table.
pub type RowImagesByTable = BTreeMap<String, (Vec<Row>, Vec<Row>)>;

/// Returns the server reserved for CDC tests. Creating a replication slot waits for every open
/// transaction on the server.
pub fn cdc_server() -> &'static PgServer {
    static SERVER: OnceLock<PgServer> = OnceLock::new();
    SERVER.get_or_init(|| PgServer::start_shared(&[]))
}

pub const TIMEOUT: Duration = Duration::from_secs(240);

/// Returns a plan for each inspected table of a database, with values in `form`.
pub async fn table_plans(source: &Postgres, url: &str, form: CellForm) -> Vec<TablePlan> {
    let target = match form {
        CellForm::Native => url,
        CellForm::Canonical => "mysql://u@h/d",
    };
    let spec = JobSpec::new("follow", endpoint(url), endpoint(target));
    let inspection = source.inspect(Role::Source, &spec).await;
    let mut tables = inspection.expect("inspected").tables;
    if form == CellForm::Canonical {
        for table in &mut tables {
            common::plan::mapping::prepare_canonical_read(
                table,
                &spec,
                Engine::Postgres,
                Engine::Mysql,
            );
        }
    }
    tables.iter().map(|table| plan(table, form)).collect()
}

pub async fn establish_start(
    source: &Postgres,
    job: &JobUid,
    plans: &[TablePlan],
) -> StartPosition {
    let work = start_request(job, plans);
    source
        .establish_start_position(work)
        .await
        .expect("the start position should be established")
}

pub fn start_request(job: &JobUid, plans: &[TablePlan]) -> CaptureSetupRequest {
    CaptureSetupRequest {
        job: job.clone(),
        tables: plans.to_vec(),
        skipped: Default::default(),
        may_fail_over: false,
        sets_identity: false,
        publication: None,
        current: LeaseCheck::always(),
    }
}

pub fn stream_request(job: &JobUid, plans: &[TablePlan], from: &StartPosition) -> StreamRequest {
    StreamRequest {
        job: job.clone(),
        tables: plans.to_vec(),
        after: from.position.clone(),
        identity: from.identity.clone(),
        since: Default::default(),
        choice: None,
        strangers: Default::default(),
        kept_from: None,
    }
}

pub async fn open_stream(
    source: &Postgres,
    job: &JobUid,
    plans: &[TablePlan],
    from: &StartPosition,
) -> Box<dyn ChangeStream> {
    let stream = source.changes(stream_request(job, plans, from)).await;
    stream.expect("a stream")
}

/// Collects all events except idle positions, until the stream reaches `end` or reports a schema
/// change.
pub async fn read_until(stream: &mut dyn ChangeStream, end: &Position) -> Vec<ChangeEvent> {
    let mut events = Vec::new();
    let all = async {
        loop {
            let event = stream.next().await.expect("an event");
            let (is_idle, at) = match &event {
                ChangeEvent::Commit { position, .. } => (false, Some(position.order)),
                ChangeEvent::Idle { position } => (true, Some(position.order)),
                ChangeEvent::Drift(_) => (false, Some(end.order)),
                _ => (false, None),
            };
            if !is_idle {
                events.push(event);
            }
            if at.is_some_and(|order| order >= end.order) {
                return;
            }
        }
    };
    timeout(TIMEOUT, all)
        .await
        .expect("the stream should reach the end position");
    events
}

pub fn batch_rows(batch: &RowBatch) -> Vec<Row> {
    let mut cells = batch.cells();
    let mut row = || {
        let cells = (0..batch.columns()).map(|_| cells.next().expect("whole rows"));
        cells.map(|cell| cell.map(<[u8]>::to_vec)).collect()
    };
    (0..batch.rows()).map(|_| row()).collect()
}

/// Returns all rows from the table reader.
pub async fn read_table(source: &Postgres, plan: &TablePlan) -> Vec<Row> {
    let request = ReadRequest::whole_source(plan);
    let mut reader = source.read(request).await.expect("opened");
    let mut all = Vec::new();
    while let Some(batch) = reader.next().await.expect("read") {
        all.extend(batch_rows(&batch));
    }
    all
}

/// Returns each operation of a batch with its row images.
pub fn changes(batch: &ChangeBatch) -> Vec<(ChangeOp, Vec<Row>)> {
    let mut rows = batch_rows(&batch.rows).into_iter();
    let each = batch.ops.iter();
    each.map(|op| (*op, rows.by_ref().take(op.rows()).collect()))
        .collect()
}

/// Collects the old and new row images of all batches. Asserts that every unchanged TOAST value was
/// filled in from the old row.
pub fn row_images(plans: &[TablePlan], events: &[ChangeEvent]) -> RowImagesByTable {
    let mut sides = RowImagesByTable::new();
    for event in events {
        let ChangeEvent::Rows(batch) = event else {
            continue;
        };
        let name = plans[batch.table.0 as usize].source.full_name();
        assert_eq!(batch.unchanged, [], "{name}");
        let (old, new) = sides.entry(name).or_default();
        for (op, mut rows) in changes(batch) {
            match op {
                ChangeOp::Insert => new.append(&mut rows),
                ChangeOp::Delete => old.append(&mut rows),
                ChangeOp::Update => {
                    new.extend(rows.pop());
                    old.extend(rows.pop());
                }
                ChangeOp::Truncate => panic!("unexpected TRUNCATE"),
            }
        }
    }
    sides
}

fn format_row(row: &Row) -> String {
    let cell = |cell: &Option<Vec<u8>>| match cell {
        Some(cell) => String::from_utf8_lossy(cell).into_owned(),
        None => "NULL".to_owned(),
    };
    row.iter().map(cell).collect::<Vec<_>>().join("|")
}

/// Formats each change of a batch, for example as `update key 1|NULL -> 1|b`.
fn format_batch(batch: &ChangeBatch) -> Vec<String> {
    let key = if batch.old_is_key { " key" } else { "" };
    let each = changes(batch).into_iter();
    each.map(|(op, rows)| match op {
        ChangeOp::Insert => format!("insert {}", format_row(&rows[0])),
        ChangeOp::Update => format!(
            "update{key} {} -> {}",
            format_row(&rows[0]),
            format_row(&rows[1])
        ),
        ChangeOp::Delete => format!("delete{key} {}", format_row(&rows[0])),
        ChangeOp::Truncate => "truncate".to_owned(),
    })
    .collect()
}

/// Formats events as one line per row change, commit or schema change.
pub fn format_events(plans: &[TablePlan], events: &[ChangeEvent]) -> Vec<String> {
    let mut story = Vec::new();
    for event in events {
        match event {
            ChangeEvent::Rows(batch) => {
                let name = &plans[batch.table.0 as usize].source.name;
                let lines = format_batch(batch).into_iter();
                story.extend(lines.map(|line| format!("{name}: {line}")));
            }
            ChangeEvent::Commit { .. } => story.push("commit".to_owned()),
            ChangeEvent::Drift(drift) => {
                story.push(format!("drift {}: {}", drift.name, drift.statement))
            }
            _ => {}
        }
    }
    story
}

/// Runs `script` in an existing database while capturing all its tables, and returns the formatted
/// events.
async fn capture_script(
    server: &PgServer,
    name: &str,
    form: CellForm,
    script: &str,
) -> Vec<String> {
    let source = connector(&server.url(name));
    let plans = table_plans(&source, &server.url(name), form).await;
    let plans: Vec<TablePlan> = match form {
        CellForm::Native => plans,
        CellForm::Canonical => without_partitions(plans),
    };
    let job = new_job_id();
    let from = establish_start(&source, &job, &plans).await;
    server.sql(name, script);
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    let mut stream = open_stream(&source, &job, &plans, &from).await;
    let events = read_until(stream.as_mut(), &end).await;
    source.release(&job).await.expect("released");
    assert_eq!(cdc_leftovers(server, &job), "");
    format_events(&plans, &events)
}

/// Removes the plans of table partitions, whose rows are read through their root tables.
pub fn without_partitions(plans: Vec<TablePlan>) -> Vec<TablePlan> {
    let is_leaf =
        |plan: &TablePlan| plan.source.member == Some(common::schema::PartitionRole::Leaf);
    plans.into_iter().filter(|plan| !is_leaf(plan)).collect()
}

/// Returns the names of the job's replication slot and publication, if they still exist.
pub fn cdc_leftovers(server: &PgServer, job: &JobUid) -> String {
    let sql = format!(
        "SELECT slot_name FROM pg_replication_slots WHERE slot_name = 'sterna_{job}' UNION ALL \
         SELECT pubname FROM pg_publication WHERE pubname = 'sterna_{job}'"
    );
    let databases = "SELECT datname FROM pg_database WHERE datallowconn";
    let databases = server.sql("postgres", databases);
    databases
        .lines()
        .map(|name| server.sql(name, &sql))
        .collect()
}

#[tokio::test]
async fn every_kind_of_change_is_streamed() {
    let server = cdc_server();
    server.create("kinds");
    server.sql(
        "kinds",
        "CREATE TABLE t (id int PRIMARY KEY, v text, big text); ALTER TABLE t ALTER big SET \
         STORAGE EXTERNAL; INSERT INTO t VALUES (1, 'a', repeat('x', 5000)); CREATE TABLE f (a \
         int, b text); ALTER TABLE f REPLICA IDENTITY FULL; CREATE TABLE u (a int, b text NOT NULL, \
         c int, PRIMARY KEY (b, a)); INSERT INTO u VALUES (1, 'x', 5)",
    );
    let events = capture_script(
        server,
        "kinds",
        CellForm::Native,
        "BEGIN; INSERT INTO t VALUES (2, E'tab\\there', NULL); UPDATE t SET v = NULL WHERE id = 2; \
         UPDATE t SET id = 3 WHERE id = 2; DELETE FROM t WHERE id = 3; COMMIT; \
         BEGIN; INSERT INTO t VALUES (9, 'never', ''); ROLLBACK; \
         INSERT INTO f VALUES (1, 'one'), (1, 'one'); UPDATE f SET b = NULL; DELETE FROM f; \
         UPDATE u SET c = 6; UPDATE u SET a = 2; TRUNCATE t, u RESTART IDENTITY CASCADE",
    )
    .await;
    assert_eq!(
        events,
        [
            "t: insert 2|tab\\there|NULL",
            "t: update key 2|NULL|NULL -> 2|NULL|NULL",
            "t: update key 2|NULL|NULL -> 3|NULL|NULL",
            "t: delete key 3|NULL|NULL",
            "commit",
            "f: insert 1|one",
            "f: insert 1|one",
            "commit",
            "f: update 1|one -> 1|NULL",
            "f: update 1|one -> 1|NULL",
            "commit",
            "f: delete 1|NULL",
            "f: delete 1|NULL",
            "commit",
            "u: update key 1|x|NULL -> 1|x|6",
            "commit",
            "u: update key 1|x|NULL -> 2|x|6",
            "commit",
            "t: truncate",
            "u: truncate",
            "commit",
        ]
    );
}

#[tokio::test]
async fn unchanged_toast_values_are_omitted_from_the_wal() {
    let server = cdc_server();
    server.create("toast");
    let sql = "CREATE TABLE t (id int PRIMARY KEY, n int, big text, other text); ALTER TABLE t \
               ALTER big SET STORAGE EXTERNAL, ALTER other SET STORAGE EXTERNAL; INSERT INTO t \
               VALUES (1, 1, repeat('b', 9000), repeat('o', 9000))";
    server.sql("toast", sql);
    let source = connector(&server.url("toast"));
    let plans = table_plans(&source, &server.url("toast"), CellForm::Native).await;
    let job = new_job_id();
    let from = establish_start(&source, &job, &plans).await;
    let script = "UPDATE t SET n = 2; UPDATE t SET other = repeat('p', 9000); ALTER TABLE t \
                  REPLICA IDENTITY FULL; UPDATE t SET n = 3; UPDATE t SET id = 2";
    server.sql("toast", script);
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    let events = read_until(
        open_stream(&source, &job, &plans, &from).await.as_mut(),
        &end,
    )
    .await;
    let batches = events.iter().filter_map(|event| match event {
        ChangeEvent::Rows(batch) => Some(batch),
        _ => None,
    });
    let batches: Vec<&ChangeBatch> = batches.collect();
    let unchanged: Vec<_> = batches
        .iter()
        .map(|batch| batch.unchanged.clone())
        .collect();
    assert_eq!(
        unchanged,
        [vec![(1, 2), (1, 3)], vec![(1, 2)], vec![], vec![]]
    );
    let lengths = |batch: &ChangeBatch| -> Vec<usize> {
        let rows = batch_rows(&batch.rows);
        rows[1]
            .iter()
            .map(|cell| cell.as_ref().map_or(0, Vec::len))
            .collect()
    };
    // With REPLICA IDENTITY FULL, the old row supplies every unchanged value.
    assert_eq!(lengths(batches[1]), [1, 1, 0, 9000]);
    assert_eq!(lengths(batches[2]), [1, 1, 9000, 9000]);
    assert!(batches[0].old_is_key && !batches[3].old_is_key);
    source.release(&job).await.expect("released");
}

#[tokio::test]
async fn partition_changes_map_to_the_root_for_other_engines() {
    let server = cdc_server();
    server.create("parts");
    server.sql(
        "parts",
        "CREATE TABLE r (id int, y int, v text, PRIMARY KEY (id, y)) PARTITION BY RANGE (y); \
         CREATE TABLE r1 PARTITION OF r FOR VALUES FROM (0) TO (10); CREATE TABLE r2 (v text, y int \
         NOT NULL, id int NOT NULL); ALTER TABLE r ATTACH PARTITION r2 FOR VALUES FROM (10) TO \
         (20)",
    );
    let script = "INSERT INTO r VALUES (1, 1, 'a'), (2, 11, 'b'); UPDATE r SET y = 12 WHERE id = 1; \
                  CREATE TABLE r3 PARTITION OF r FOR VALUES FROM (20) TO (30); INSERT INTO r VALUES \
                  (3, 21, 'c'); TRUNCATE r";
    let canonical = capture_script(server, "parts", CellForm::Canonical, script).await;
    assert_eq!(
        canonical,
        [
            "r: insert 1|1|a",
            "r: insert 2|11|b",
            "commit",
            "r: delete key 1|1|NULL",
            "r: insert 1|12|a",
            "commit",
            "r: insert 3|21|c",
            "commit",
            "r: truncate",
            "commit"
        ]
    );
    // When each table partition is copied separately, a new one is a schema change.
    server.sql("parts", "DROP TABLE r3");
    let native = capture_script(server, "parts", CellForm::Native, script).await;
    let expected = [
        "r1: insert 1|1|a",
        "r2: insert b|11|2",
        "commit",
        "r1: delete key 1|1|NULL",
        "r2: insert a|12|1",
        "commit",
        "drift public.r3: the table is not part of the job; it was created, renamed or \
             attached after planning",
    ];
    assert_eq!(native, expected);
}

#[tokio::test]
async fn prepared_transactions_are_streamed_at_commit() {
    let server = PgServer::start(&[]);
    server.create("prepared");
    server.sql("prepared", "CREATE TABLE t (id int PRIMARY KEY)");
    let events = capture_script(
        &server,
        "prepared",
        CellForm::Native,
        "BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'a'; BEGIN; INSERT INTO t VALUES (2); \
         PREPARE TRANSACTION 'b'; INSERT INTO t VALUES (3); ROLLBACK PREPARED 'b'; COMMIT PREPARED \
         'a'",
    )
    .await;
    assert_eq!(events, ["t: insert 3", "commit", "t: insert 1", "commit"]);
}

#[tokio::test]
async fn column_changes_are_reported_before_affected_rows() {
    let server = cdc_server();
    server.create("drift");
    server.sql("drift", "CREATE TABLE t (id int PRIMARY KEY, v varchar(5))");
    let source = connector(&server.url("drift"));
    let tables = table_plans(&source, &server.url("drift"), CellForm::Native).await;
    let job = new_job_id();
    let from = establish_start(&source, &job, &tables).await;
    server.sql(
        "drift",
        "INSERT INTO t VALUES (1, 'a'); ALTER TABLE t ADD c int; INSERT INTO t VALUES (2, 'b', 3)",
    );
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    let mut stream = open_stream(&source, &job, &tables, &from).await;
    let events = read_until(stream.as_mut(), &end).await;
    drop(stream);
    let now = "drift t: columns are now id integer, v character varying(5), c integer";
    assert_eq!(
        format_events(&tables, &events),
        ["t: insert 1|a", "commit", now]
    );
    let Some(ChangeEvent::Drift(drift)) = events.last() else {
        panic!("{events:?}");
    };
    let after = StartPosition {
        position: drift.position.clone(),
        identity: from.identity.clone(),
    };
    let tables = table_plans(&source, &server.url("drift"), CellForm::Native).await;
    let events = read_until(
        open_stream(&source, &job, &tables, &after).await.as_mut(),
        &end,
    )
    .await;
    assert_eq!(
        format_events(&tables, &events),
        ["t: insert 2|b|3", "commit"]
    );
    server.sql(
        "drift",
        "ALTER TABLE t ALTER v TYPE text; INSERT INTO t VALUES (3)",
    );
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    let events = read_until(
        open_stream(&source, &job, &tables, &after).await.as_mut(),
        &end,
    )
    .await;
    let rendered = format_events(&tables, &events);
    assert_eq!(
        rendered[2],
        "drift t: columns are now id integer, v text, c integer"
    );
    source.release(&job).await.expect("released");
}
