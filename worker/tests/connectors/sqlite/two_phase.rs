//! Tests of a partition's transaction on SQLite: its ledger row, conflicts with existing rows, and
//! row count mismatches.

use std::path::PathBuf;

use common::code::Code;
use common::plan::{Loaded, TablePlan};
use common::schema::CellForm;
use common::task::TaskKind;
use worker::connector::sqlite::Sqlite;
use worker::connector::{Connector, Recovered, Role, TargetWriter, Writable};

use crate::sqlite::support::*;

struct Job {
    _keep: tempfile::TempDir,
    source: Sqlite,
    target: Sqlite,
    to: PathBuf,
    plan: TablePlan,
}

impl Job {
    /// Creates a source with 100 rows and a target on which the create task has run.
    async fn begun() -> Job {
        let (keep, from, to) = files();
        script(
            &from,
            "CREATE TABLE t (id INTEGER PRIMARY KEY, v TEXT);
             WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 100)
             INSERT INTO t SELECT i, 'v' || i FROM c;",
        )
        .await;
        let (source, target) = (connector(&from), connector(&to));
        let table = source
            .inspect(Role::Source, &any_spec())
            .await
            .expect("a source")
            .tables
            .remove(0);
        let plan = plan(&table, &table, CellForm::Native);
        let create = work(TaskKind::Create, 0, std::slice::from_ref(&plan));
        target.define(create.clone()).await.expect("created");
        target
            .define(create)
            .await
            .expect("the create task should be idempotent");
        Job {
            _keep: keep,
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

    async fn loaded(&self, writer: &mut dyn TargetWriter) -> Loaded {
        assert_eq!(writer.begin(None).await.expect("begun"), Recovered::Absent);
        let request = whole(&self.plan.source, CellForm::Native);
        load(&self.source, request, writer).await.expect("loaded")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ledger_says_what_was_loaded() {
    let job = Job::begun().await;
    let mut writer = job.writer(1).await;
    let loaded = job.loaded(&mut *writer).await;
    writer.prepare(loaded).await.expect("prepared");
    writer.commit().await.expect("committed");
    let ledger =
        "SELECT part || ' ' || epoch || ' ' || row_count || ' ' || digest FROM sterna_ledger";
    let expected = format!("0 1 100 {:032x}", loaded.digest.sum);
    assert_eq!(texts(&job.to, ledger).await, [expected]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_row_that_is_there_already_poisons_the_transaction() {
    let job = Job::begun().await;
    script(&job.to, "INSERT INTO t VALUES (50, 'mine')").await;
    let mut writer = job.writer(1).await;
    assert_eq!(writer.begin(None).await.expect("begun"), Recovered::Absent);
    let request = whole(&job.plan.source, CellForm::Native);
    let refused = load(&job.source, request, &mut *writer)
        .await
        .expect_err("a key twice");
    assert_eq!(refused.failure.code, Code::TargetRejected);
    writer
        .prepare(Loaded::default())
        .await
        .expect_err("poisoned");
    writer.rollback().await.expect("rolled back");
    assert_eq!(texts(&job.to, "SELECT v FROM t").await, ["mine"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_row_is_told_as_a_changed_value() {
    let job = Job::begun().await;
    let mut writer = job.writer(1).await;
    let mut loaded = job.loaded(&mut *writer).await;
    loaded.digest.rows += 1;
    let refused = writer.prepare(loaded).await;
    let refused = refused.expect_err("one row is missing");
    assert_eq!(refused.failure.code, Code::ValueChanged);
}
