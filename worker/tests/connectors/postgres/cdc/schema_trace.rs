//! Tests of schema traces, and of the projection of earlier rows onto a traced definition.

use common::base::id::TableNo;
use common::cdc::DriftMode;
use common::schema::CellForm;
use common::schema::history::{SchemaHistory, TableTrace};
use common::spec::job::JobSpec;
use connector_base::api::change_stream_and_applier::ChangeEvent;
use connector_base::{CdcSource, ChangeStream, LogPositions, SchemaTracing, StreamRequest};
use connector_postgres::Postgres;

use super::{cdc_server, establish_start, format_events, read_until, stream_request, table_plans};
use crate::postgres::support::{connector, endpoint, new_job_id, plan};

/// A job with `--drift apply` that captures table `t`.
pub struct TracedJob {
    database: String,
    source: Postgres,
    spec: JobSpec,
    pub request: StreamRequest,
    history: SchemaHistory,
}

impl TracedJob {
    pub async fn start(database: &str, setup: &str, form: CellForm) -> TracedJob {
        let server = cdc_server();
        server.create(database);
        server.sql(database, setup);
        let (url, job) = (server.url(database), new_job_id());
        let source = connector(&url);
        let mut plans = table_plans(&source, &url, form).await;
        plans.retain(|plan| plan.source.name == "t");
        let from = establish_start(&source, &job, &plans).await;
        let target = match form {
            CellForm::Native => url.as_str(),
            CellForm::Canonical => "mysql://u@h/d",
        };
        let mut spec = JobSpec::new("trace", endpoint(&url), endpoint(target));
        spec.drift = DriftMode::Apply;
        let mut request = stream_request(&job, &plans, &from);
        request.choice = Some(spec.clone());
        let history = source
            .identify_tables(&request, &SchemaHistory::new())
            .await
            .expect("identified");
        TracedJob {
            database: database.to_owned(),
            source,
            spec,
            request,
            history,
        }
    }

    pub fn sql(&self, sql: &str) {
        cdc_server().sql(&self.database, sql);
    }

    async fn open(&self) -> Box<dyn ChangeStream> {
        let stream = self
            .source
            .projected_changes(self.request.clone(), &self.history);
        stream.await.expect("a stream")
    }

    async fn read(&self, mut stream: Box<dyn ChangeStream>) -> Vec<ChangeEvent> {
        let end = self.source.log_end().await.expect("the end position");
        read_until(stream.as_mut(), &end).await
    }

    /// Reads from the start position to the end of the WAL or the first schema change.
    pub async fn events(&self) -> Vec<ChangeEvent> {
        self.read(self.open().await).await
    }

    async fn changes(&self) -> Vec<String> {
        let mut lines = format_events(&self.request.tables, &self.events().await);
        lines.retain(|line| line != "commit");
        lines
    }

    /// Traces the table and adopts its definition. Returns `None` if it is unchanged.
    pub async fn adopt(&mut self) -> Option<TableTrace> {
        let traced =
            self.source
                .schema_tracing()
                .trace_schema(&self.request, &self.history, &self.spec);
        let (mut trace, _) = traced.await.expect("traced").expect("a trace");
        let table = trace.changed.remove(&TableNo(0))?;
        if let Some(definition) = &table.definition {
            self.request.tables[0] = plan(definition, self.request.tables[0].form);
            self.history.insert(TableNo(0), table.history.clone());
        }
        Some(table)
    }

    pub async fn release(self) {
        self.source
            .release(&self.request.job)
            .await
            .expect("released");
    }
}

#[tokio::test]
async fn rows_of_every_earlier_layout_are_projected() {
    let setup = "CREATE TABLE t (id varchar(5) PRIMARY KEY, body text, a int, b int)";
    let mut job = TracedJob::start("trace_layouts", setup, CellForm::Native).await;
    job.sql(
        "INSERT INTO t VALUES ('1', '[1]', 10, 20); BEGIN; ALTER TABLE t ADD parsed jsonb; \
         UPDATE t SET parsed = body::jsonb; ALTER TABLE t DROP body; ALTER TABLE t RENAME parsed TO body; \
         INSERT INTO t VALUES ('2', 10, 20, '[2]'); COMMIT; ALTER TABLE t RENAME TO u",
    );
    assert_eq!(job.adopt().await.expect("changed").unlogged_rows, None);
    job.sql(
        "ALTER TABLE u RENAME a TO x; ALTER TABLE u RENAME b TO a; ALTER TABLE u ADD brief int; \
         INSERT INTO u VALUES ('3', 10, 20, '[3]', 7); ALTER TABLE u RENAME x TO b; \
         ALTER TABLE u DROP brief, ADD tags text[] DEFAULT '{old}', ALTER id TYPE varchar(9); \
         ALTER TABLE u ALTER tags SET DEFAULT '{new}'; ALTER TABLE u RENAME id TO code; \
         INSERT INTO u VALUES ('4', 10, 20, '[4]')",
    );
    assert_eq!(job.adopt().await.expect("changed").unlogged_rows, None);
    let expected = [
        "u: insert 1|10|20|NULL|{old}",
        "u: update key 1|NULL|NULL|NULL|NULL -> 1|10|20|[1]|{old}",
        "u: insert 2|10|20|[2]|{old}",
        "u: insert 3|10|20|[3]|{old}",
        "u: insert 4|10|20|[4]|{new}",
    ];
    assert_eq!(job.changes().await, expected);
    assert_eq!(job.adopt().await, None);
    job.release().await;
}

#[tokio::test]
async fn flattened_table_without_a_history_is_projected() {
    let setup = "CREATE TABLE t (id int PRIMARY KEY, gone int, old text, n int) PARTITION BY LIST (id); \
         ALTER TABLE t DROP gone; CREATE TABLE a (n int, old text, id int PRIMARY KEY); \
         ALTER TABLE t ATTACH PARTITION a FOR VALUES IN (1)";
    let mut job = TracedJob::start("trace_flattened", setup, CellForm::Canonical).await;
    job.history.clear();
    job.sql(
        "INSERT INTO t VALUES (1, 'x', 5); ALTER TABLE t DROP old, ADD paid bool DEFAULT true; \
         CREATE TABLE b PARTITION OF t FOR VALUES IN (2); INSERT INTO t VALUES (2, 6, false)",
    );
    assert_eq!(job.adopt().await.expect("changed").unlogged_rows, None);
    assert_eq!(job.changes().await, ["t: insert 1|5|1", "t: insert 2|6|0"]);
    job.release().await;
}

/// The Relation message is the same before and after the statement.
#[tokio::test]
async fn row_that_may_belong_to_a_replaced_column_is_not_delivered() {
    let setup = "CREATE TABLE t (id int PRIMARY KEY, n int)";
    let mut job = TracedJob::start("trace_replaced", setup, CellForm::Native).await;
    let stream = job.open().await;
    job.sql("ALTER TABLE t DROP n, ADD n int; INSERT INTO t VALUES (1, 1)");
    let events = job.read(stream).await;
    assert!(matches!(events[..], [ChangeEvent::Drift(_)]), "{events:?}");
    job.adopt().await.expect("changed");
    let events = job.events().await;
    assert!(matches!(events[..], [ChangeEvent::Drift(_)]), "{events:?}");
    assert_eq!(job.adopt().await, None);
    job.release().await;
}

#[tokio::test]
async fn rows_with_dropped_types_are_delivered() {
    let setup = "CREATE TYPE mood AS ENUM ('ok'); CREATE DOMAIN code AS char(3); \
         CREATE TABLE t (id int PRIMARY KEY, m mood, past mood[], c code)";
    let mut job = TracedJob::start("trace_types", setup, CellForm::Canonical).await;
    job.sql("INSERT INTO t VALUES (1, 'ok', '{ok}', 'a'); DROP SCHEMA public CASCADE");
    assert_eq!(job.changes().await[0], "t: insert 1|ok|{ok}|a");
    job.history.clear();
    assert_eq!(job.changes().await[0], "t: insert 1|ok|{ok}|a");
    job.release().await;
}
