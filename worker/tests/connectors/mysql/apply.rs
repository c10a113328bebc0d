//! Tests of applying CDC changes to MySQL and MariaDB targets.

use common::epoch::Epoch;
use common::id::{JobUid, TaskNo};
use common::plan::TablePlan;
use common::schema::CellForm;
use common::task::TaskKind;
use worker::connector::mysql::Mysql;
use worker::connector::{
    ApplyWork, Connector, Current, ReadRequest, Role, TargetApplier, Writable,
};

use crate::conformance::job::define;
use crate::conformance::types::{Table, copies_go_one_by_one, gets_what_came, read};
use crate::mysql::server::{ask_at, endpoint_at, job, pair_at, plan_of, run_at, spec, work};
use crate::mysql::torture;
use crate::mysql::two_phase::servers;
use crate::net::{none, push, text};
use worker::secret::Secrets;

pub struct Case {
    port: u16,
    name: String,
    pub job: JobUid,
    source: Mysql,
    pub target: Mysql,
    pub plans: Vec<TablePlan>,
}

impl Case {
    /// Runs `ddl` on the source and creates the named tables on the target with a create task.
    pub async fn new(port: u16, name: &str, ddl: &[&str], tables: &[&str]) -> Case {
        let (source, target) = pair_at(port, name).await;
        run_at(port, &format!("{name}_s"), ddl).await;
        let inspected = source.inspect(Role::Source, &spec()).await;
        let inspected = inspected.expect("inspected");
        let plans = tables.iter().map(|table| plan_of(&inspected, table));
        let case = Case {
            port,
            name: name.to_owned(),
            job: job(),
            source,
            target,
            plans: plans.collect(),
        };
        case.create().await;
        case
    }

    async fn create(&self) {
        let create = work(&self.job, 0, 1, TaskKind::Create, &self.plans);
        crate::mysql::server::define(&self.target, create).await;
    }

    fn work(&self, epoch: u32, lane: u32) -> ApplyWork {
        ApplyWork {
            job: self.job.clone(),
            task: TaskNo(3),
            epoch: Epoch(epoch),
            lane,
            tables: self.plans.clone(),
            current: Current::always(),
        }
    }

    async fn applier(&self, epoch: u32, lane: u32) -> Box<dyn TargetApplier> {
        let applier = self.target.applier(self.work(epoch, lane)).await;
        applier.expect("opened")
    }

    pub async fn begun(&self, epoch: u32, lane: u32) -> Box<dyn TargetApplier> {
        let mut applier = self.applier(epoch, lane).await;
        applier.begin().await.expect("begun");
        applier
    }

    pub async fn ask(&self, sql: &str) -> String {
        ask_at(self.port, &format!("{}_t", self.name), sql).await
    }
}

pub const SIMPLE: &str = "CREATE TABLE t (id BIGINT PRIMARY KEY, u VARCHAR(30) NOT NULL UNIQUE, \
                      a INT, b VARCHAR(50) COLLATE utf8mb4_general_ci)";

pub fn one(id: u64, strict: bool) -> common::change::net::NetChanges {
    let mut net = none(0, 4, 1);
    push(&mut net.inserts, &[text(id), text(id), text(1), None]);
    net.strict = strict;
    net
}

/// Tests inserts, deletes by key, partial updates and deletes by whole row for every table of the
/// edge-case database, with values in `form`.
async fn every_type(port: u16, form: CellForm) {
    let _turn = torture::loaded(port).await;
    run_at(
        port,
        "",
        &[
            "DROP DATABASE IF EXISTS ap_types",
            "CREATE DATABASE ap_types",
        ],
    )
    .await;
    let open = |name: &str| Mysql::new(&endpoint_at(port, name), &Secrets::default()).expect("URL");
    let (source, target) = (open("torture"), open("ap_types"));
    let inspected = source.inspect(Role::Source, &spec()).await;
    let inspected = inspected.expect("inspected");
    let (mut done, mut skipped) = (0, Vec::new());
    for table in &inspected.tables {
        if table.schema.is_some() {
            continue;
        }
        let mut plan = plan_of(&inspected, &table.name);
        plan.form = form;
        plan.target.indexes.clear();
        let all = read(&source, ReadRequest::source(&plan, Vec::new(), Vec::new())).await;
        let case = Case {
            port,
            name: "ap_types".into(),
            job: job(),
            source: source.clone(),
            target: target.clone(),
            plans: vec![plan.clone()],
        };
        let create = work(&case.job, 0, 1, TaskKind::Create, &case.plans);
        let (Ok(all), Ok(())) = (all, define(&target, create).await) else {
            skipped.push(table.name.clone());
            continue;
        };
        // Skip tables with invalid ENUM values, which a copy also rejects.
        let strays = ["pk_enum", "t_enumset"].contains(&table.name.as_str());
        if form == CellForm::Canonical && strays {
            skipped.push(table.name.clone());
            continue;
        }
        let unique = plan.source.indexes.iter().filter(|index| index.unique);
        let unique = unique.flat_map(|index| &index.columns);
        let table = Table {
            target: &target,
            plan: &plan,
            // Use only the first rows of large tables. The small tables cover every type.
            rows: &all[..all.len().min(150)],
            unique: Some(Table::places(&plan, unique.map(|column| &column.name))),
        };
        table.comes_and_goes(&case.work(1, 0)).await;
        done += 1;
    }
    eprintln!("port {port}, {form:?}: {done} tables, not {skipped:?}");
    assert!(done > 50 && skipped.len() < 6, "{skipped:?}");
}

#[tokio::test]
async fn every_type_in_native_form() {
    for port in servers() {
        every_type(port, CellForm::Native).await;
    }
}

#[tokio::test]
async fn every_type_in_canonical_form() {
    // Use reverse order, because each server runs only one such test at a time.
    for port in servers().into_iter().rev() {
        every_type(port, CellForm::Canonical).await;
    }
}

#[tokio::test]
async fn copies_without_a_key_go_one_by_one() {
    for port in servers() {
        let ddl = "CREATE TABLE n (a INT, b VARCHAR(9) COLLATE utf8mb4_general_ci, c DOUBLE)";
        let case = Case::new(port, "ap_copies", &[ddl], &["n"]).await;
        let mut applier = case.begun(1, 0).await;
        copies_go_one_by_one(&case.target, &case.plans[0], applier.as_mut()).await;
    }
}

#[tokio::test]
async fn a_table_gets_what_the_source_added() {
    for port in servers() {
        let case = Case::new(port, "ap_alter", &[SIMPLE], &["t"]).await;
        run_at(
            port,
            "ap_alter_s",
            &[
                "ALTER TABLE t ADD COLUMN c INT NOT NULL DEFAULT 7 AFTER u, MODIFY b VARCHAR(90)",
                "CREATE TABLE t2 (id INT PRIMARY KEY, x INT, KEY x (x))",
            ],
        )
        .await;
        let inspected = case.source.inspect(Role::Source, &spec()).await;
        let inspected = inspected.expect("inspected");
        let (t, t2) = (plan_of(&inspected, "t"), plan_of(&inspected, "t2"));
        let mut applier = case.begun(1, 0).await;
        let (target, before) = (&case.target, &case.plans[0]);
        gets_what_came(target, applier.as_mut(), before, (&t, &t2)).await;
    }
}
