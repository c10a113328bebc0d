//! Tests of partition transactions that are specific to PostgreSQL, with and without prepared
//! transactions.

use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::id::{JobUid, TaskNo};
use common::plan::{LoadSummary, TablePlan};
use common::protocol::lease::{Epoch, TxnId};
use common::protocol::task::TaskKind;
use common::row::batch::RowBatch;
use common::schema::CellForm;
use common::spec::job::JobSpec;
use connector_base::{
    BulkLoader, DdlRequest, RecoveryOutcome, ResolveRequest, TargetDdl, TargetWriter,
};
use connector_postgres::Postgres;
use test_support::servers::postgres::PgServer;

use crate::postgres::support::{
    column, connector, create_metadata, database, endpoint, load, load_error, new_job_id, plan,
    server, server_without_prepare, table, text, txn,
};

pub struct PostgresLoadFixture {
    pub server: &'static PgServer,
    pub name: String,
    pub job: JobUid,
    pub source: Postgres,
    pub target: Postgres,
    pub plan: TablePlan,
}

impl PostgresLoadFixture {
    pub fn new(server: &'static PgServer, name: &str) -> PostgresLoadFixture {
        let source_name = format!("{name}_s");
        let source = database(server, &source_name);
        let target = database(server, name);
        let ddl = "CREATE TABLE t (id int PRIMARY KEY, c text);";
        server.sql(name, ddl);
        let fill = "INSERT INTO t SELECT g, 'row ' || g FROM generate_series(1, 1000) g";
        server.sql(&source_name, &format!("{ddl} {fill}"));
        let job = new_job_id();
        create_metadata(server, name, &job);
        let columns = vec![column("id", "integer", text()), column("c", "text", text())];
        PostgresLoadFixture {
            server,
            name: name.to_owned(),
            job,
            source,
            target,
            plan: plan(&table("t", columns), CellForm::Native),
        }
    }

    pub async fn writer(&self, epoch: u32) -> Box<dyn TargetWriter> {
        let txn = txn(&self.job, 0, epoch);
        let writer = self.target.writer(txn, self.plan.clone());
        writer.await.expect("opened")
    }

    /// Returns a writer that has loaded all rows but has not prepared its transaction.
    pub async fn loaded_writer(&self, epoch: u32) -> (Box<dyn TargetWriter>, LoadSummary) {
        let mut writer = self.writer(epoch).await;
        let outcome = writer.begin(None).await.expect("begun");
        assert_eq!(outcome, RecoveryOutcome::Absent);
        let loaded = load(&self.source, &self.plan, writer.as_mut()).await;
        (writer, loaded)
    }

    pub async fn copy_and_commit(&self, epoch: u32) {
        let (mut writer, loaded) = self.loaded_writer(epoch).await;
        writer.prepare(loaded).await.expect("prepared");
        writer.commit().await.expect("committed");
    }

    pub fn row_count(&self) -> String {
        self.server.sql(&self.name, "SELECT count(*) FROM t")
    }

    async fn prepared(&self) -> Vec<TxnId> {
        self.target.prepared().await.expect("listed")
    }

    /// Terminates all of Sterna's sessions in the target database.
    fn terminate(&self) {
        let name = &self.name;
        self.server.sql(
            "postgres",
            &format!(
                "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE datname = \
                 '{name}' AND application_name = 'sterna'"
            ),
        );
    }
}

#[tokio::test]
async fn only_a_prepared_transaction_survives_session_termination() {
    let case = PostgresLoadFixture::new(server(), "tp_killed");
    let (mut owner, loaded) = case.loaded_writer(1).await;
    owner.prepare(loaded).await.expect("prepared");
    case.terminate();
    owner
        .commit()
        .await
        .expect("the prepared transaction should survive");
    assert_eq!(case.row_count(), "1000");
    assert_eq!(case.prepared().await, []);

    let case = PostgresLoadFixture::new(server_without_prepare(), "held_killed");
    let (mut owner, loaded) = case.loaded_writer(1).await;
    owner.prepare(loaded).await.expect("complete");
    assert_eq!(case.row_count(), "0");
    case.terminate();
    let error = owner
        .commit()
        .await
        .expect_err("the transaction was not durably prepared");
    assert_eq!(error.class, ErrorClass::Transient, "{error}");
    owner.rollback().await.expect("rollback should succeed");
    assert_eq!(case.row_count(), "0");
    case.copy_and_commit(2).await;
    assert_eq!(case.row_count(), "1000");
}

#[tokio::test]
async fn prepared_transaction_survives_a_server_crash() {
    // Use a private server, because the test kills it.
    let server: &'static PgServer = Box::leak(Box::new(PgServer::start(&[])));
    let case = PostgresLoadFixture::new(server, "tp_crash");
    let (mut owner, loaded) = case.loaded_writer(1).await;
    owner.prepare(loaded).await.expect("prepared");
    server.kill();
    let error = owner.commit().await.expect_err("the server is unreachable");
    assert_eq!(error.class, ErrorClass::Transient, "{error}");
    server.restart();
    owner
        .commit()
        .await
        .expect("the prepared transaction should survive");
    assert_eq!(case.row_count(), "1000");
    assert_eq!(case.prepared().await, []);
    server.kill();
}

#[tokio::test]
async fn a_failed_transaction_is_neither_prepared_nor_committed() {
    for (server, name) in [(server(), "tp_dup"), (server_without_prepare(), "held_dup")] {
        let case = PostgresLoadFixture::new(server, name);
        let (mut writer, loaded) = case.loaded_writer(1).await;
        let mut batch = RowBatch::new(2);
        batch.push(b"7");
        batch.push_null();
        let error = load_error(writer.as_mut(), batch, loaded).await;
        assert_eq!(error.failure.code, Code::TargetRejected);
        assert!(error.failure.what.contains("(id)=(7)"), "{error}");
        writer
            .prepare(loaded)
            .await
            .expect_err("the transaction has already failed");
        writer
            .commit()
            .await
            .expect_err("the transaction has already failed");
        writer.rollback().await.expect("rolled back");
        assert_eq!(case.row_count(), "0");
        assert_eq!(case.prepared().await, []);
    }
}

/// Loads enough data that the writer ends one COPY and starts another.
#[tokio::test]
async fn load_spanning_several_copy_statements_is_complete() {
    let case = PostgresLoadFixture::new(server(), "tp_many");
    let mut writer = case.writer(1).await;
    writer.begin(None).await.expect("begun");
    let mut loaded = LoadSummary::default();
    for id in 0..70 {
        let mut batch = RowBatch::new(2);
        batch.push(id.to_string().as_bytes());
        batch.push(&vec![b'x'; 1 << 20]);
        loaded.digest.rows += 1;
        writer.load(batch).await.expect("loaded");
    }
    writer.prepare(loaded).await.expect("prepared");
    writer.commit().await.expect("committed");
    let totals_sql = "SELECT count(*) || ' ' || sum(id) FROM t WHERE length(c) = 1048576";
    assert_eq!(case.server.sql("tp_many", totals_sql), "70 2415");
}

#[tokio::test]
async fn a_deferred_constraint_fails_before_the_prepare() {
    for (server, name) in [
        (server(), "tp_defer"),
        (server_without_prepare(), "held_defer"),
    ] {
        let case = PostgresLoadFixture::new(server, name);
        case.server.sql(
            name,
            "ALTER TABLE t ADD EXCLUDE USING btree (length(c) WITH =) DEFERRABLE INITIALLY DEFERRED",
        );
        let (mut writer, loaded) = case.loaded_writer(1).await;
        let error = writer.prepare(loaded).await.expect_err("not exclusive");
        assert_eq!(error.failure.code, Code::TargetRejected, "{error}");
        writer.rollback().await.expect("rolled back");
        assert_eq!(case.row_count(), "0");
        assert_eq!(case.prepared().await, []);
    }
}

#[tokio::test]
async fn metadata_tables_fall_back_to_the_target_schema() {
    let server = server();
    let mut case = PostgresLoadFixture::new(server, "tp_beside");
    server.sql(
        "tp_beside",
        "DROP SCHEMA sterna CASCADE; CREATE ROLE humble LOGIN; GRANT ALL ON TABLE t TO humble;
         GRANT ALL ON SCHEMA public TO humble",
    );
    let url = format!("postgres://humble@127.0.0.1:{}/tp_beside", server.port);
    case.target = connector(&url);
    let spec = JobSpec::new("test", endpoint(&url), endpoint(&url));
    let work = DdlRequest {
        job: case.job.clone(),
        task: TaskNo(0),
        epoch: Epoch(1),
        kind: TaskKind::Create,
        spec,
        tables: Vec::new(),
        objects: Vec::new(),
        current: connector_base::LeaseCheck::always(),
    };
    case.target.define(work).await.expect("created");
    let (mut writer, loaded) = case.loaded_writer(1).await;
    writer.prepare(loaded).await.expect("prepared");
    drop(writer);
    let mut next = case.writer(2).await;
    let outcome = next.begin(Some(Epoch(1))).await.expect("begun");
    assert_eq!(outcome, RecoveryOutcome::Committed(Epoch(1)));
    let count_sql = "SELECT count(*) FROM pg_class WHERE relkind = 'r' AND relname IN \
                 ('sterna_fence', 'sterna_ledger')";
    assert_eq!(server.sql("tp_beside", count_sql), "2");
    let end = ResolveRequest {
        job: case.job.clone(),
        task: TaskNo(9),
        epoch: Epoch(1),
        units: Vec::new(),
        drop_bookkeeping: true,
        completes: false,
        partitions: 0,
    };
    assert_eq!(case.target.resolve(end).await.expect("resolved"), (0, 0));
    assert_eq!(server.sql("tp_beside", count_sql), "0");
    assert_eq!(case.row_count(), "1000");
}

#[tokio::test]
async fn target_triggers_do_not_fire_during_a_load() {
    let case = PostgresLoadFixture::new(server(), "tp_trigger");
    case.server.sql(
        "tp_trigger",
        "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.c := 'changed'; \
         RETURN NEW; END $$; CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION f();
         CREATE TABLE other (id int PRIMARY KEY); ALTER TABLE t ADD FOREIGN KEY (id) REFERENCES \
         other",
    );
    case.copy_and_commit(1).await;
    let changed = "SELECT count(*) FROM t WHERE c = 'changed'";
    assert_eq!(case.server.sql("tp_trigger", changed), "0");
}

#[tokio::test]
async fn interrupted_load_can_be_rolled_back() {
    let case = PostgresLoadFixture::new(server(), "tp_cut");
    let mut writer = case.writer(1).await;
    writer.begin(None).await.expect("begun");
    let mut batch = RowBatch::new(2);
    batch.push(b"1");
    batch.push(&vec![b'x'; 30 << 20]);
    let load = writer.load(batch);
    let cut = tokio::time::timeout(Duration::from_millis(3), load).await;
    cut.expect_err("30 MiB take longer");
    writer.rollback().await.expect("rolled back");
    case.copy_and_commit(2).await;
    assert_eq!(case.row_count(), "1000");
}
