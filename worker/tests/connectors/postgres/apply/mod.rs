//! Tests of applying CDC changes to a PostgreSQL target.

mod data_types;

use common::base::id::{JobUid, TableNo, TaskNo};
use common::cdc::Checkpoint;
use common::plan::TablePlan;
use common::plan::preflight_result::CheckScope;
use common::protocol::lease::Epoch;
use common::protocol::task::TaskKind;
use common::schema::CellForm;
use common::spec::job::JobSpec;
use connector_base::api::change_stream_and_applier::WRITE_BASELINE_LANE;
use connector_base::{
    ApplierRequest, CatalogReader, Connector, DdlRequest, ExternalWrites, LeaseCheck, Role,
    TargetApplier, TargetConnector, TargetDdl, WriteBaselineRequest,
};
use connector_postgres::Postgres;

use super::support::{database, endpoint, new_job_id, plan, server};
use crate::conformance::apply_assertions::check_duplicate_deletes;
use crate::support::concurrent_writers::write_block_work;
use crate::support::net_changes::{ApplyNetChanges, no_changes, push_row, text};

struct PostgresApplyFixture {
    job: JobUid,
    target: Postgres,
    plans: Vec<TablePlan>,
}

pub fn spec() -> JobSpec {
    let nowhere = endpoint("postgres://u@h/d");
    JobSpec::new("apply", nowhere.clone(), nowhere)
}

async fn plan_of(source: &Postgres, table: &str) -> TablePlan {
    let inspected = source.inspect(Role::Source, &spec()).await;
    let inspected = inspected.expect("inspected");
    let found = inspected.tables.iter().find(|found| found.name == table);
    plan(found.expect("the table should exist"), CellForm::Native)
}

fn ddl_work(job: &JobUid, task: u32, kind: TaskKind, tables: &[TablePlan]) -> DdlRequest {
    DdlRequest {
        job: job.clone(),
        task: TaskNo(task),
        epoch: Epoch(1),
        kind,
        spec: spec(),
        tables: tables.to_vec(),
        objects: Vec::new(),
        current: LeaseCheck::always(),
    }
}

impl PostgresApplyFixture {
    /// Runs `ddl` on the source and creates the named tables and their primary keys on the target.
    async fn new(name: &str, ddl: &str, tables: &[&str]) -> PostgresApplyFixture {
        let (from, to) = (format!("{name}_s"), format!("{name}_t"));
        let (source, target) = (database(server(), &from), database(server(), &to));
        server().sql(&from, ddl);
        let mut plans = Vec::new();
        for table in tables {
            plans.push(plan_of(&source, table).await);
        }
        let job = new_job_id();
        let create = ddl_work(&job, 0, TaskKind::Create, &plans);
        target.define(create).await.expect("created");
        for (no, table) in (900..).zip((0..plans.len() as u32).map(TableNo)) {
            let key = ddl_work(&job, no, TaskKind::Key { table }, &plans);
            target
                .define(key)
                .await
                .expect("the primary key should be created");
        }
        PostgresApplyFixture { job, target, plans }
    }

    async fn start_applier(&self) -> Box<dyn TargetApplier> {
        let work = ApplierRequest {
            job: self.job.clone(),
            task: TaskNo(3),
            epoch: Epoch(1),
            lane: 0,
            tables: self.plans.clone(),
            current: LeaseCheck::always(),
        };
        let mut applier = self.target.applier(work).await.expect("opened");
        applier.begin().await.expect("begun");
        applier
    }
}

#[tokio::test]
async fn keyless_duplicates_are_deleted_individually() {
    let ddl = "CREATE TABLE n (a json, b VARCHAR(9), c float8)";
    let case = PostgresApplyFixture::new("ap_copies", ddl, &["n"]).await;
    let mut applier = case.start_applier().await;
    check_duplicate_deletes(&case.target, &case.plans[0], applier.as_mut()).await;
}

/// A partitioned table and each of its table partitions are separate tables of the job.
#[tokio::test]
async fn write_to_a_partition_is_not_an_external_write_to_its_parent() {
    let ddl = "CREATE TABLE r (id INT PRIMARY KEY) PARTITION BY RANGE (id); CREATE TABLE r1 PARTITION OF r FOR \
               VALUES FROM (0) TO (9)";
    let case = PostgresApplyFixture::new("ap_parts", ddl, &["r", "r1"]).await;
    let tables: Vec<_> = case.plans.iter().map(|plan| plan.target.clone()).collect();
    let mut work = write_block_work(&case.job, 1, &tables);
    work.end = CheckScope::Target;
    let watched = WriteBaselineRequest {
        job: case.job.clone(),
        unit: "tf0".to_owned(),
        tables,
    };
    let mut applier = case.start_applier().await;
    let blocker = case
        .target
        .write_blocker()
        .expect("the engine should support write blocks");
    let Some(baseline) = blocker
        .new_write_baseline(&watched, None)
        .await
        .expect("asked")
    else {
        return;
    };
    let mut net = no_changes(1, 1, 1);
    push_row(&mut net.inserts, &[text(1)]);
    applier.apply(net).await.expect("applied");
    let checkpoint = Checkpoint {
        touched: [TableNo(1)].into(),
        ..Checkpoint::default()
    };
    let checkpoint = serde_json::to_string(&checkpoint).expect("text");
    let done = applier
        .commit(&[(0, checkpoint), (WRITE_BASELINE_LANE, baseline)])
        .await;
    done.expect("committed");
    let found = blocker.external_writes(&work).await.expect("asked");
    assert!(matches!(found, ExternalWrites::Nobody(_)), "{found:?}");
}
