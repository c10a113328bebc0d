//! Tests of catalog polling for DDL that logical replication reveals late or never. A statement
//! that may have changed rows is reported with its table, even if it ran while no stream was open.
//! Other statements are ignored.

use common::base::id::JobUid;
use common::cdc::{Position, StartPosition};
use common::plan::TablePlan;
use common::schema::CellForm;
use connector_base::api::change_stream_and_applier::{
    ChangeEvent, DdlEffect, SKIP_ALL_CHANGES, SchemaChangeEvent,
};
use connector_base::{CdcSource, ChangeStream, LogPositions};
use tokio::time::timeout;

use super::{
    TIMEOUT, cdc_server, establish_start, format_events, open_stream, read_until, stream_request,
    table_plans, without_partitions,
};
use crate::postgres::support::{connector, new_job_id};

const TABLES: &str = "
CREATE TYPE mood AS ENUM ('calm', 'glad'); CREATE TYPE pair AS (a int, m mood);
CREATE TABLE t (id int PRIMARY KEY, n int, v text DEFAULT 'x', m mood);
CREATE TABLE other (LIKE t INCLUDING ALL); CREATE TABLE c (id int PRIMARY KEY, p pair[]);
CREATE TABLE r (id int, n int, PRIMARY KEY (id)) PARTITION BY RANGE (id);
CREATE TABLE r1 PARTITION OF r FOR VALUES FROM (0) TO (100);
CREATE TABLE r2 PARTITION OF r FOR VALUES FROM (100) TO (200);
CREATE TABLE r_empty (LIKE r INCLUDING ALL); CREATE TABLE r_filled (LIKE r INCLUDING ALL);
INSERT INTO t VALUES (1, 1, 'a', 'calm'); INSERT INTO r VALUES (1, 1), (101, 1);
INSERT INTO r_filled VALUES (501, 1)";

/// Statements to run in order, each with the expected table names and message fragment, or `None`
/// if it must be ignored.
const STATEMENTS: &[(&str, Option<(&str, &str)>)] = &[
    ("ALTER TABLE t ALTER v SET DEFAULT 'y'", None),
    (
        "ALTER TABLE t ALTER v DROP DEFAULT, ALTER v SET NOT NULL, ALTER v SET STATISTICS 50",
        None,
    ),
    (
        "VACUUM FULL t; CLUSTER t USING t_pkey; ANALYZE; GRANT SELECT ON t TO PUBLIC",
        None,
    ),
    (
        "CREATE INDEX ON t (v); ALTER TABLE t ADD CHECK (n > 0), SET (fillfactor = 50)",
        None,
    ),
    (
        "ALTER TABLE t RENAME TO x; ALTER TABLE x RENAME TO t; COMMENT ON TABLE t IS 'c'",
        None,
    ),
    ("ALTER TABLE t ADD x int; ALTER TABLE t DROP x", None),
    ("ALTER TABLE t REPLICA IDENTITY FULL", None),
    ("ALTER TYPE mood ADD VALUE 'new'", None),
    (
        "ALTER TABLE t ALTER n TYPE int USING n * 100",
        Some(("t", "was rewritten")),
    ),
    ("ALTER TABLE t ALTER n TYPE bigint", Some(("t", "n bigint"))),
    (
        "ALTER TABLE t DROP n; ALTER TABLE t ADD n bigint",
        Some(("t", "columns are now")),
    ),
    (
        "ALTER TABLE t DROP n; ALTER TABLE t ADD n bigint",
        Some(("t", "dropped and added again")),
    ),
    ("ALTER TABLE t RENAME v TO w", Some(("t", "w text"))),
    (
        "ALTER TABLE t ADD k int DEFAULT 5",
        Some(("t", "k integer")),
    ),
    ("VACUUM FULL t", None),
    (
        "ALTER TABLE t ADD u float DEFAULT random()",
        Some(("t", "was rewritten")),
    ),
    (
        "ALTER TYPE pair ADD ATTRIBUTE z int",
        Some(("c", "type pair")),
    ),
    (
        "ALTER TYPE mood RENAME VALUE 'calm' TO 'still'",
        Some(("t, other, c", "still, glad")),
    ),
    (
        "ALTER TABLE other RENAME TO x; ALTER TABLE t RENAME TO other; ALTER TABLE x RENAME TO t",
        Some(("t, other", "replaced by another table")),
    ),
    ("DROP TABLE c", Some(("c", "dropped"))),
];

/// Reads until the stream reaches `end` or reports a schema change. Returns the position reached
/// and the change, if any.
async fn read_until_drift(
    stream: &mut dyn ChangeStream,
    end: &Position,
) -> (Position, Option<SchemaChangeEvent>) {
    let reading = async {
        loop {
            match stream.next().await.expect("an event") {
                ChangeEvent::Drift(drift) => return (drift.position.clone(), Some(drift)),
                ChangeEvent::Commit { position, .. } | ChangeEvent::Idle { position }
                    if position.order >= end.order =>
                {
                    return (position, None);
                }
                _ => {}
            }
        }
    };
    timeout(TIMEOUT, reading)
        .await
        .expect("the stream should reach the end position")
}

struct SchemaPollFixture {
    name: &'static str,
    form: CellForm,
    job: JobUid,
    plans: Vec<TablePlan>,
    resume_from: StartPosition,
}

impl SchemaPollFixture {
    async fn new(name: &'static str, form: CellForm) -> SchemaPollFixture {
        let server = cdc_server();
        server.create(name);
        server.sql(name, TABLES);
        let source = connector(&server.url(name));
        let all = table_plans(&source, &server.url(name), form).await;
        let mut scenario = SchemaPollFixture {
            name,
            form,
            job: new_job_id(),
            plans: all,
            resume_from: StartPosition {
                position: Position::default(),
                identity: String::new(),
            },
        };
        scenario.select_tables();
        scenario.resume_from = establish_start(&source, &scenario.job, &scenario.plans).await;
        scenario
    }

    /// Keeps only the job's tables, in the order in which messages list them.
    fn select_tables(&mut self) {
        if self.form == CellForm::Canonical {
            self.plans = without_partitions(std::mem::take(&mut self.plans));
        }
        let order = ["t", "other", "c", "r", "r1", "r2"];
        let rank = |plan: &TablePlan| order.iter().position(|name| *name == plan.source.name);
        // A table that was a table partition when the job started does not join the job after being
        // detached.
        self.plans
            .retain(|plan| rank(plan).is_some_and(|at| at < 4 || self.form == CellForm::Native));
        self.plans.sort_by_key(rank);
    }

    /// Runs `sql` while no stream is open, resumes from the last position, and returns any reported
    /// schema change.
    async fn run(&mut self, sql: &str) -> Option<SchemaChangeEvent> {
        let server = cdc_server();
        server.sql(self.name, sql);
        let source = connector(&server.url(self.name));
        let mut stream = open_stream(&source, &self.job, &self.plans, &self.resume_from).await;
        let end = source
            .log_end()
            .await
            .expect("the end position should be readable");
        let (position, drift) = read_until_drift(stream.as_mut(), &end).await;
        drop(stream);
        self.resume_from.position = position;
        if drift.is_some() {
            self.plans = table_plans(&source, &server.url(self.name), self.form).await;
            self.select_tables();
        }
        drift
    }

    async fn release(self) {
        let source = connector(&cdc_server().url(self.name));
        source.release(&self.job).await.expect("released");
    }
}

fn assert_drift(sql: &str, drift: Option<&SchemaChangeEvent>, expected: Option<(&str, &str)>) {
    match (drift, expected) {
        (None, None) => {}
        (Some(drift), Some((name, words))) => {
            assert_eq!(drift.name, name, "{sql}: {drift:?}");
            assert!(drift.statement.contains(words), "{sql}: {drift:?}");
        }
        _ => panic!("{sql}: {drift:?} is not {expected:?}"),
    }
}

#[tokio::test]
async fn ddl_that_may_change_rows_is_reported() {
    let mut scenario = SchemaPollFixture::new("looks", CellForm::Native).await;
    for (sql, expected) in STATEMENTS {
        let drift = scenario.run(sql).await;
        assert_drift(sql, drift.as_ref(), *expected);
    }
    scenario.release().await;
}

#[tokio::test]
async fn partition_ddl_is_reported_if_it_affects_rows() {
    let mut scenario = SchemaPollFixture::new("looks_parts", CellForm::Canonical).await;
    let attached = "CREATE TABLE r3 (LIKE r INCLUDING ALL); INSERT INTO r3 VALUES (301, 1); ALTER TABLE r \
                    ATTACH PARTITION r3 FOR VALUES FROM (300) TO (400); COMMIT";
    for (sql, expected) in [
        (
            "CREATE TABLE r4 PARTITION OF r FOR VALUES FROM (400) TO (500); INSERT INTO r VALUES (401, 1)",
            None,
        ),
        (
            "ALTER TABLE r ATTACH PARTITION r_empty FOR VALUES FROM (200) TO (300); INSERT INTO r VALUES (201, 1)",
            None,
        ),
        (
            "ALTER TABLE r ATTACH PARTITION r_filled FOR VALUES FROM (500) TO (600)",
            Some("r_filled was attached"),
        ),
        (&*format!("BEGIN; {attached}"), Some("r3 was attached")),
        (
            "ALTER TABLE r DETACH PARTITION r2",
            Some("dropped or detached"),
        ),
        ("DROP TABLE r1", Some("dropped or detached")),
        (
            "ALTER TABLE r ALTER n TYPE int USING n + 1",
            Some("was rewritten"),
        ),
        ("TRUNCATE r", None),
        (
            "TRUNCATE r_filled",
            Some("not all, of its table partitions were truncated"),
        ),
    ] {
        let drift = scenario.run(sql).await;
        assert_drift(sql, drift.as_ref(), expected.map(|words| ("r", words)));
    }
    scenario.release().await;
}

/// An open stream detects DDL even if no row change follows.
#[tokio::test]
async fn idle_stream_polls_the_catalog() {
    let scenario = SchemaPollFixture::new("looks_open", CellForm::Native).await;
    let source = connector(&cdc_server().url(scenario.name));
    let mut stream = open_stream(
        &source,
        &scenario.job,
        &scenario.plans,
        &scenario.resume_from,
    )
    .await;
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    assert_eq!(read_until_drift(stream.as_mut(), &end).await.1, None);
    cdc_server().sql(scenario.name, "DROP TABLE r2");
    let never = Position {
        order: common::cdc::LogOrder(u64::MAX, 0),
        text: String::new(),
    };
    let (_, drift) = read_until_drift(stream.as_mut(), &never).await;
    let drift = drift.expect("a drift");
    assert_eq!(
        (&*drift.name, drift.effect),
        ("r2", DdlEffect::Rows),
        "{drift:?}"
    );
    drop(stream);
    scenario.release().await;
}

/// If the WAL has rows of a dropped table partition, a schema change is reported for its root
/// table. Once that table is suspended, the other tables continue.
#[tokio::test]
async fn rows_of_a_dropped_partition_are_attributed_to_its_root() {
    let mut scenario = SchemaPollFixture::new("looks_gone", CellForm::Canonical).await;
    let sql = "INSERT INTO r VALUES (2, 1); INSERT INTO t VALUES (2, 2, 'b', NULL); DROP TABLE r1";
    let drift = scenario.run(sql).await;
    assert_drift(sql, drift.as_ref(), Some(("r", "dropped or detached")));
    let source = connector(&cdc_server().url(scenario.name));
    let mut request = stream_request(&scenario.job, &scenario.plans, &scenario.resume_from);
    let drifted = drift.iter().flat_map(|drift| &drift.tables);
    request.since = drifted.map(|no| (*no, SKIP_ALL_CHANGES)).collect();
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    let mut stream = source.changes(request).await.expect("a stream");
    let events = read_until(stream.as_mut(), &end).await;
    assert_eq!(
        format_events(&scenario.plans, &events),
        ["t: insert 2|2|b|NULL", "commit"]
    );
    drop(stream);
    scenario.release().await;
}

/// A renamed table or detached table partition still appears in the WAL. The affected table of the
/// job is reported once, and the other tables continue.
#[tokio::test]
async fn rows_of_renamed_or_detached_tables_are_skipped() {
    let scenario = SchemaPollFixture::new("looks_left", CellForm::Canonical).await;
    let server = cdc_server();
    server.sql(
        scenario.name,
        "INSERT INTO r VALUES (102, 1); ALTER TABLE r DETACH PARTITION r2; ALTER TABLE other RENAME TO elsewhere; \
         INSERT INTO elsewhere VALUES (2, 2, 'e', NULL); INSERT INTO t VALUES (2, 2, 'b', NULL)",
    );
    let source = connector(&server.url(scenario.name));
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    let mut request = stream_request(&scenario.job, &scenario.plans, &scenario.resume_from);
    for name in ["other", "r", "public.r2", "public.elsewhere"] {
        let mut stream = source.changes(request.clone()).await.expect("a stream");
        let (_, drift) = read_until_drift(stream.as_mut(), &end).await;
        let drift = drift.expect("a drift");
        assert_eq!(drift.name, name, "{drift:?}");
        let tables = drift.tables.iter().map(|no| (*no, SKIP_ALL_CHANGES));
        request.since.extend(tables);
        request.strangers.insert(drift.name);
    }
    let mut stream = source.changes(request).await.expect("a stream");
    let events = read_until(stream.as_mut(), &end).await;
    let inserted = ["t: insert 2|2|b|NULL", "commit"];
    assert_eq!(format_events(&scenario.plans, &events), inserted);
    drop(stream);
    scenario.release().await;
}
