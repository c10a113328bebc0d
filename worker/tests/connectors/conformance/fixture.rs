//! The fixture for conformance tests: a job from an SQLite file to the engine under test, with the
//! target tables already created.

use common::base::id::{JobUid, PartitionNo, TableNo, TaskNo};
use common::plan::{LoadSummary, Plan, TablePlan};
use common::protocol::lease::{Epoch, TxnId};
use common::protocol::task::{ResolveUnit, TaskKind};
use common::schema::TableRef;
use common::spec::job::JobSpec;
use connector_base::{
    Connector, DdlRequest, ReadRequest, RecoveryOutcome, ResolveRequest, Result, TargetConnector,
    TargetWriter,
};

use super::backend::{ScratchDatabase, TestBackend};
use super::job_steps;
use crate::sqlite::support::run_script;

pub const ROWS: u64 = 200;

/// SQL that creates and populates one table with a primary key.
const TABLE: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, c VARCHAR(20));
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200)
    INSERT INTO t SELECT i, 'row ' || i FROM n;";

pub struct ConformanceFixture<'a> {
    pub backend: &'a dyn TestBackend,
    pub job: JobUid,
    pub spec: JobSpec,
    pub plan: Plan,
    pub source: Box<dyn Connector>,
    pub target: Box<dyn Connector>,
    pub from: ScratchDatabase,
    pub to: ScratchDatabase,
}

impl<'a> ConformanceFixture<'a> {
    pub async fn new(backend: &'a dyn TestBackend, name: &str) -> Option<ConformanceFixture<'a>> {
        ConformanceFixture::with_tables(backend, name, TABLE).await
    }

    /// Creates a fixture whose source is built by the SQL script `tables`.
    pub async fn with_tables(
        backend: &'a dyn TestBackend,
        name: &str,
        tables: &str,
    ) -> Option<ConformanceFixture<'a>> {
        let from = ScratchDatabase::sqlite_file("source");
        let path = from.endpoint.url.trim_start_matches("sqlite:").to_owned();
        run_script(path.as_ref(), tables).await;
        let to = backend.empty_database(name).await?;
        let spec = JobSpec::new(name, from.endpoint.clone(), to.endpoint.clone());
        let mut case = ConformanceFixture::between(backend, from, to, spec).await;
        // Use the canonical value format for every target engine, including SQLite.
        for table in &mut case.plan.tables {
            table.form = common::schema::CellForm::Canonical;
        }
        case.create_tables().await;
        Some(case)
    }

    /// Plans a job between two databases without creating any target tables.
    pub async fn between(
        backend: &'a dyn TestBackend,
        from: ScratchDatabase,
        to: ScratchDatabase,
        spec: JobSpec,
    ) -> ConformanceFixture<'a> {
        let (source, target) = (
            job_steps::open(&from.endpoint),
            job_steps::open(&to.endpoint),
        );
        let plan = job_steps::plan_test_job(source.as_ref(), target.as_ref(), &spec).await;
        ConformanceFixture {
            backend,
            job: job_steps::unique_id(),
            spec,
            plan,
            source,
            target,
            from,
            to,
        }
    }

    pub async fn create_tables(&self) {
        let create = self.ddl_work(0, TaskKind::Create);
        let created = job_steps::run_ddl(self.target.as_ref(), create).await;
        created.expect("created");
        let target = self.target.as_ref();
        job_steps::create_deferred_keys(target, &self.job, &self.spec, &self.plan).await;
    }

    pub fn ddl_work(&self, task: u32, kind: TaskKind) -> DdlRequest {
        job_steps::ddl_work(&self.job, task, kind, &self.spec, &self.plan)
    }

    pub fn writable(&self) -> &dyn TargetConnector {
        self.target
            .writable()
            .expect("the engine should be usable as a target")
    }

    /// Returns whether a prepared transaction survives the end of its session.
    pub fn is_durable(&self) -> bool {
        self.plan.target.durable_prepare
    }

    /// Returns whether several sessions can write concurrently. Otherwise, each writer waits for
    /// the previous one.
    pub fn is_multi_writer(&self) -> bool {
        self.plan.target.writers_max > 1
    }

    pub fn table(&self) -> &TablePlan {
        &self.plan.tables[0]
    }

    pub fn txn(&self, epoch: u32) -> TxnId {
        job_steps::txn(&self.job, 0, epoch)
    }

    pub async fn writer(&self, epoch: u32) -> Box<dyn TargetWriter> {
        self.writer_for(0, epoch).await
    }

    pub async fn writer_for(&self, partition: u32, epoch: u32) -> Box<dyn TargetWriter> {
        let txn = job_steps::txn(&self.job, partition, epoch);
        let writer = self.writable().writer(txn, self.table().clone());
        writer.await.expect("opened")
    }

    /// Loads all source rows into a writer on which `begin` has been called.
    pub async fn load(&self, writer: &mut dyn TargetWriter) -> Result<LoadSummary> {
        let request = ReadRequest::whole_source(self.table());
        job_steps::load(self.source.as_ref(), self.table(), request, writer).await
    }

    /// Returns a writer that has loaded all rows but has not prepared its transaction.
    pub async fn loaded_writer(&self, epoch: u32) -> (Box<dyn TargetWriter>, LoadSummary) {
        let mut writer = self.writer(epoch).await;
        let outcome = writer.begin(None).await.expect("begun");
        assert_eq!(outcome, RecoveryOutcome::Absent);
        let loaded = self.load(writer.as_mut()).await.expect("loaded");
        (writer, loaded)
    }

    pub async fn copy_and_commit(&self, epoch: u32) {
        let (mut writer, loaded) = self.loaded_writer(epoch).await;
        writer.prepare(loaded).await.expect("prepared");
        writer.commit().await.expect("committed");
    }

    pub fn table_ref(&self) -> TableRef {
        let target = &self.table().target;
        TableRef {
            schema: target.schema.clone(),
            name: target.name.clone(),
        }
    }

    /// Returns the number of target rows visible to other sessions.
    pub async fn row_count(&self) -> u64 {
        let counted = self.target.count(&self.table_ref(), 10 * ROWS).await;
        counted.expect("counted")
    }

    /// Returns the job's durable prepared transactions.
    pub async fn prepared(&self) -> Vec<TxnId> {
        let mut listed = self.writable().prepared().await.expect("listed");
        listed.retain(|txn| txn.job == self.job);
        listed
    }

    pub async fn leftovers(&self) -> Vec<String> {
        self.backend.leftovers(&self.to, &self.job).await
    }

    /// Resolves a partition as the cleanup task of a failed job does. Returns the numbers of
    /// committed and rolled-back transactions.
    pub async fn resolve(
        &self,
        partition: u32,
        epoch: u32,
        decided: Option<Epoch>,
        drop_bookkeeping: bool,
    ) -> Result<(u32, u32)> {
        let unit = ResolveUnit {
            partition: PartitionNo(partition),
            fence: Epoch(epoch),
            decided,
        };
        let resolve = ResolveRequest {
            job: self.job.clone(),
            task: TaskNo(9),
            epoch: Epoch(1),
            units: vec![unit],
            drop_bookkeeping,
            completes: false,
            partitions: 0,
        };
        self.writable().resolve(resolve).await
    }

    pub fn index_task(&self) -> TaskKind {
        TaskKind::Index { table: TableNo(0) }
    }
}
