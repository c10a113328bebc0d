//! Tests of a partition's transaction on SQLite: its ledger row, conflicts with existing rows, and
//! row count mismatches.

use std::path::PathBuf;

use common::base::error_code::Code;
use common::plan::{LoadSummary, TablePlan};
use common::protocol::task::TaskKind;
use common::schema::CellForm;
use connector_base::{BulkLoader, CatalogReader, RecoveryOutcome, Role, TargetDdl, TargetWriter};
use connector_sqlite::SqliteConnector;

use crate::sqlite::support::*;

struct SqliteLoadFixture {
    _dir: tempfile::TempDir,
    source: SqliteConnector,
    target: SqliteConnector,
    to: PathBuf,
    plan: TablePlan,
}

impl SqliteLoadFixture {
    /// Creates a source with 100 rows and a target on which the create task has run.
    async fn new() -> SqliteLoadFixture {
        let (keep, from, to) = temp_paths();
        run_script(
            &from,
            "CREATE TABLE t (id INTEGER PRIMARY KEY, v TEXT);
             WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 100)
             INSERT INTO t SELECT i, 'v' || i FROM c;",
        )
        .await;
        let (source, target) = (connector(&from), connector(&to));
        let table = source
            .inspect(Role::Source, &dummy_spec())
            .await
            .expect("a source")
            .tables
            .remove(0);
        let plan = plan(&table, &table, CellForm::Native);
        let create = ddl_work(TaskKind::Create, 0, std::slice::from_ref(&plan));
        target.define(create.clone()).await.expect("created");
        target
            .define(create)
            .await
            .expect("the create task should be idempotent");
        SqliteLoadFixture {
            _dir: keep,
            source,
            target,
            to,
            plan,
        }
    }

    async fn writer(&self, epoch: u32) -> Box<dyn TargetWriter> {
        let writer = self.target.writer(txn(0, epoch), self.plan.clone()).await;
        writer.expect("a writer")
    }

    async fn load_all(&self, writer: &mut dyn TargetWriter) -> LoadSummary {
        assert_eq!(
            writer.begin(None).await.expect("begun"),
            RecoveryOutcome::Absent
        );
        let request = full_scan(&self.plan.source, CellForm::Native);
        load(&self.source, request, writer).await.expect("loaded")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ledger_records_the_row_count_and_digest() {
    let job = SqliteLoadFixture::new().await;
    let mut writer = job.writer(1).await;
    let loaded = job.load_all(&mut *writer).await;
    writer.prepare(loaded).await.expect("prepared");
    writer.commit().await.expect("committed");
    let ledger =
        "SELECT part || ' ' || epoch || ' ' || row_count || ' ' || digest FROM sterna_ledger";
    let expected = format!("0 1 100 {:032x}", loaded.digest.sum);
    assert_eq!(query_column(&job.to, ledger).await, [expected]);
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicate_key_fails_the_transaction() {
    let job = SqliteLoadFixture::new().await;
    run_script(&job.to, "INSERT INTO t VALUES (50, 'mine')").await;
    let mut writer = job.writer(1).await;
    assert_eq!(
        writer.begin(None).await.expect("begun"),
        RecoveryOutcome::Absent
    );
    let request = full_scan(&job.plan.source, CellForm::Native);
    let refused = load(&job.source, request, &mut *writer)
        .await
        .expect_err("a key twice");
    assert_eq!(refused.failure.code, Code::TargetRejected);
    writer
        .prepare(LoadSummary::default())
        .await
        .expect_err("poisoned");
    writer.rollback().await.expect("rolled back");
    assert_eq!(query_column(&job.to, "SELECT v FROM t").await, ["mine"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn row_count_mismatch_is_reported_as_a_changed_value() {
    let job = SqliteLoadFixture::new().await;
    let mut writer = job.writer(1).await;
    let mut loaded = job.load_all(&mut *writer).await;
    loaded.digest.rows += 1;
    let refused = writer.prepare(loaded).await;
    let refused = refused.expect_err("one row is missing");
    assert_eq!(refused.failure.code, Code::ValueChanged);
}
