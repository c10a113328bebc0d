//! Tests of applying CDC changes to a PostgreSQL target.

use common::change::Mark;
use common::check::End;
use common::epoch::Epoch;
use common::id::{JobUid, TableNo, TaskNo};
use common::job::JobSpec;
use common::plan::TablePlan;
use common::schema::CellForm;
use common::task::TaskKind;
use worker::connector::changes::WATCHED;
use worker::connector::postgres::Postgres;
use worker::connector::{
    ApplyWork, Connector, Current, DefineWork, Others, Role, TargetApplier, WatchWork, Writable,
};

use crate::conformance::types::{copies_go_one_by_one, gets_what_came};
use crate::net::{none, push, text};
use crate::postgres::support::{database, endpoint, job, plan, server};
use crate::writers::guard_work;

struct Case {
    job: JobUid,
    source: Postgres,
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

fn work(job: &JobUid, task: u32, kind: TaskKind, tables: &[TablePlan]) -> DefineWork {
    DefineWork {
        job: job.clone(),
        task: TaskNo(task),
        epoch: Epoch(1),
        kind,
        spec: spec(),
        tables: tables.to_vec(),
        objects: Vec::new(),
        current: Current::always(),
    }
}

impl Case {
    /// Runs `ddl` on the source and creates the named tables and their primary keys on the target.
    async fn new(name: &str, ddl: &str, tables: &[&str]) -> Case {
        let (from, to) = (format!("{name}_s"), format!("{name}_t"));
        let (source, target) = (database(server(), &from), database(server(), &to));
        server().sql(&from, ddl);
        let mut plans = Vec::new();
        for table in tables {
            plans.push(plan_of(&source, table).await);
        }
        let job = job();
        let create = work(&job, 0, TaskKind::Create, &plans);
        target.define(create).await.expect("created");
        for (no, table) in (900..).zip((0..plans.len() as u32).map(TableNo)) {
            let key = work(&job, no, TaskKind::Key { table }, &plans);
            target.define(key).await.expect("the primary key should be created");
        }
        Case {
            job,
            source,
            target,
            plans,
        }
    }

    async fn begun(&self) -> Box<dyn TargetApplier> {
        let work = ApplyWork {
            job: self.job.clone(),
            task: TaskNo(3),
            epoch: Epoch(1),
            lane: 0,
            tables: self.plans.clone(),
            current: Current::always(),
        };
        let mut applier = self.target.applier(work).await.expect("opened");
        applier.begin().await.expect("begun");
        applier
    }
}

#[tokio::test]
async fn copies_without_a_key_go_one_by_one() {
    let ddl = "CREATE TABLE n (a json, b VARCHAR(9), c float8)";
    let case = Case::new("ap_copies", ddl, &["n"]).await;
    let mut applier = case.begun().await;
    copies_go_one_by_one(&case.target, &case.plans[0], applier.as_mut()).await;
}

#[tokio::test]
async fn a_table_gets_what_the_source_added() {
    let ddl = "CREATE TABLE t (id BIGINT PRIMARY KEY, u VARCHAR(30) NOT NULL UNIQUE, a INT, b VARCHAR(50))";
    let case = Case::new("ap_alter", ddl, &["t"]).await;
    server().sql(
        "ap_alter_s",
        "ALTER TABLE t ADD COLUMN c INT NOT NULL DEFAULT 7, ALTER b TYPE VARCHAR(90); CREATE \
             TABLE t2 (id INT PRIMARY KEY, x INT); CREATE INDEX x ON t2 (x)",
    );
    let t = plan_of(&case.source, "t").await;
    let t2 = plan_of(&case.source, "t2").await;
    let mut applier = case.begun().await;
    let (target, before) = (&case.target, &case.plans[0]);
    gets_what_came(target, applier.as_mut(), before, (&t, &t2)).await;
}

/// A partitioned table and each of its table partitions are separate tables of the job.
#[tokio::test]
async fn a_row_of_a_partition_is_no_stranger_s_in_the_table_above_it() {
    let ddl = "CREATE TABLE r (id INT PRIMARY KEY) PARTITION BY RANGE (id); CREATE TABLE r1 PARTITION OF r FOR \
               VALUES FROM (0) TO (9)";
    let case = Case::new("ap_parts", ddl, &["r", "r1"]).await;
    let tables: Vec<_> = case.plans.iter().map(|plan| plan.target.clone()).collect();
    let mut work = guard_work(&case.job, 1, &tables);
    work.end = End::Target;
    let watched = WatchWork {
        job: case.job.clone(),
        unit: "tf0".to_owned(),
        tables,
    };
    let mut applier = case.begun().await;
    let guard = case.target.guardable().expect("the engine should support write blocks");
    let Some(noted) = guard.watch(&watched, None).await.expect("asked") else {
        return;
    };
    let mut net = none(1, 1, 1);
    push(&mut net.inserts, &[text(1)]);
    applier.apply(net).await.expect("applied");
    let mark = Mark {
        touched: [TableNo(1)].into(),
        ..Mark::default()
    };
    let mark = serde_json::to_string(&mark).expect("text");
    let done = applier.commit(&[(0, mark), (WATCHED, noted)]).await;
    done.expect("committed");
    let found = guard.others(&work).await.expect("asked");
    assert!(matches!(found, Others::Nobody(_)), "{found:?}");
}
