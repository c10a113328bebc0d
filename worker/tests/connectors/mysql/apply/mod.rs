//! Tests of applying CDC changes to MySQL and MariaDB targets.

mod key_types;

use common::base::error_code::Code;
use common::base::id::{JobUid, TableNo, TaskNo};
use common::cdc::net_changes::RowPatch;
use common::plan::TablePlan;
use common::protocol::lease::Epoch;
use common::protocol::task::TaskKind;
use common::row::batch::RowBatch;
use common::schema::CellForm;
use connector_base::api::foreign_key_row_search::{RowSearch, SearchCondition};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{
    ApplierRequest, CatalogReader, CdcSource, LeaseCheck, ReadRequest, Role, TargetApplier,
    TargetConnector,
};
use connector_mysql::MysqlConnector;

use super::load::edge_case_database;
use super::load::two_phase_commit::shared_ports;
use super::support::{
    create_pair_at, ddl_work, endpoint_at, new_job_id, plan_of, query_at, run_at, spec,
};
use crate::conformance::apply_assertions::{ApplyTableCase, check_duplicate_deletes, read_sorted};
use crate::conformance::job_steps::run_ddl;
use crate::support::net_changes::{ApplyNetChanges, no_changes, push_row, text};

pub struct MysqlApplyFixture {
    port: u16,
    name: String,
    pub job: JobUid,
    source: MysqlConnector,
    pub target: MysqlConnector,
    pub plans: Vec<TablePlan>,
}

impl MysqlApplyFixture {
    /// Runs `ddl` on the source and creates the named tables on the target with a create task.
    pub async fn new(port: u16, name: &str, ddl: &[&str], tables: &[&str]) -> MysqlApplyFixture {
        let (source, target) = create_pair_at(port, name).await;
        run_at(port, &format!("{name}_s"), ddl).await;
        let inspected = source.inspect(Role::Source, &spec()).await;
        let inspected = inspected.expect("inspected");
        let plans = tables.iter().map(|table| plan_of(&inspected, table));
        let case = MysqlApplyFixture {
            port,
            name: name.to_owned(),
            job: new_job_id(),
            source,
            target,
            plans: plans.collect(),
        };
        case.create().await;
        case
    }

    async fn create(&self) {
        let create = ddl_work(&self.job, 0, 1, TaskKind::Create, &self.plans);
        super::support::run_ddl(&self.target, create).await;
    }

    fn work(&self, epoch: u32, lane: u32) -> ApplierRequest {
        ApplierRequest {
            job: self.job.clone(),
            task: TaskNo(3),
            epoch: Epoch(epoch),
            lane,
            tables: self.plans.clone(),
            current: LeaseCheck::always(),
        }
    }

    async fn applier(&self, epoch: u32, lane: u32) -> Box<dyn TargetApplier> {
        let applier = self.target.applier(self.work(epoch, lane)).await;
        applier.expect("opened")
    }

    pub async fn start_applier(&self, epoch: u32, lane: u32) -> Box<dyn TargetApplier> {
        let mut applier = self.applier(epoch, lane).await;
        applier.begin().await.expect("begun");
        applier
    }

    pub async fn query(&self, sql: &str) -> String {
        query_at(self.port, &format!("{}_t", self.name), sql).await
    }
}

pub const SIMPLE_TABLE: &str = "CREATE TABLE t (id BIGINT PRIMARY KEY, u VARCHAR(30) NOT NULL UNIQUE, \
                      a INT, b VARCHAR(50) COLLATE utf8mb4_general_ci)";

pub fn single_insert(id: u64, strict: bool) -> common::cdc::net_changes::NetChanges {
    let mut net = no_changes(0, 4, 1);
    push_row(&mut net.inserts, &[text(id), text(id), text(1), None]);
    net.strict = strict;
    net
}

/// Tests inserts, deletes by key, partial updates and deletes by whole row for every table of the
/// edge-case database, with values in `form`.
async fn check_every_type(port: u16, form: CellForm) {
    let _guard = edge_case_database::lock_and_load(port).await;
    run_at(
        port,
        "",
        &[
            "DROP DATABASE IF EXISTS ap_types",
            "CREATE DATABASE ap_types",
        ],
    )
    .await;
    let open = |name: &str| {
        MysqlConnector::new(&endpoint_at(port, name), &Secrets::default()).expect("URL")
    };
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
        let all = read_sorted(&source, ReadRequest::whole_source(&plan)).await;
        let case = MysqlApplyFixture {
            port,
            name: "ap_types".into(),
            job: new_job_id(),
            source: source.clone(),
            target: target.clone(),
            plans: vec![plan.clone()],
        };
        let create = ddl_work(&case.job, 0, 1, TaskKind::Create, &case.plans);
        let (Ok(all), Ok(())) = (all, run_ddl(&target, create).await) else {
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
        let table = ApplyTableCase {
            target: &target,
            plan: &plan,
            // Use only the first rows of large tables. The small tables cover every type.
            rows: &all[..all.len().min(150)],
            unique: Some(ApplyTableCase::column_positions(
                &plan,
                unique.map(|column| &column.name),
            )),
        };
        table.check_all_operations(&case.work(1, 0)).await;
        done += 1;
    }
    eprintln!("port {port}, {form:?}: {done} tables, not {skipped:?}");
    assert!(done > 50 && skipped.len() < 6, "{skipped:?}");
}

#[tokio::test]
async fn every_type_in_native_form() {
    for port in shared_ports() {
        check_every_type(port, CellForm::Native).await;
    }
}

#[tokio::test]
async fn every_type_in_canonical_form() {
    // Use reverse order, because each server runs only one such test at a time.
    for port in shared_ports().into_iter().rev() {
        check_every_type(port, CellForm::Canonical).await;
    }
}

#[tokio::test]
async fn keyless_duplicates_are_deleted_individually() {
    for port in shared_ports() {
        let ddl = "CREATE TABLE n (a INT, b VARCHAR(9) COLLATE utf8mb4_general_ci, c DOUBLE)";
        let case = MysqlApplyFixture::new(port, "ap_copies", &[ddl], &["n"]).await;
        let mut applier = case.start_applier(1, 0).await;
        check_duplicate_deletes(&case.target, &case.plans[0], applier.as_mut()).await;
    }
}

#[tokio::test]
async fn rounding_is_accepted_only_in_tables_with_generated_columns() {
    for port in shared_ports() {
        let ddl = [
            "CREATE TABLE g (id INT PRIMARY KEY, a INT, third DECIMAL(9,1) AS (a / 3) STORED)",
            "CREATE TABLE d (id INT PRIMARY KEY, a DECIMAL(9,1))",
        ];
        let case = MysqlApplyFixture::new(port, "ap_rounding", &ddl, &["g", "d"]).await;
        let mut applier = case.start_applier(1, 0).await;
        let (mut few, mut many) = (no_changes(0, 2, 1), no_changes(0, 2, 1));
        push_row(&mut few.inserts, &[text(0), text(1)]);
        // This many rows take the bulk load path.
        for id in 1..=10_000 {
            push_row(&mut many.inserts, &[text(id), text(1)]);
        }
        many.patches.push(RowPatch {
            key: vec![b"0".to_vec()],
            cells: vec![(1, text(2))],
            came: false,
        });
        applier.apply(few).await.expect("inserted");
        applier.apply(many).await.expect("loaded and patched");
        applier.commit(&[]).await.expect("committed");
        assert_eq!(case.query("SELECT SUM(third) FROM g").await, "3000.7");

        let mut rounded = no_changes(1, 2, 1);
        push_row(&mut rounded.inserts, &[text(1), text("0.33")]);
        let error = applier.apply(rounded).await.expect_err("rejected");
        assert_eq!(error.failure.code, Code::ValueChanged);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_found_by_a_non_key_column() {
    const INSERT: &str = "INSERT INTO t VALUES (1, 7, NULL), (2, 8, 'other')";
    for port in shared_ports() {
        let ddl = [
            "CREATE TABLE t (id INT PRIMARY KEY, parent INT, v TEXT)",
            INSERT,
        ];
        let fixture = MysqlApplyFixture::new(port, "search", &ddl, &["t"]).await;
        run_at(port, "search_t", &[INSERT]).await;
        let mut values = RowBatch::new(1);
        values.push(b"7");
        let request = ReadRequest::whole_source(&fixture.plans[0]);
        let columns = ["parent".to_owned()];
        let mut reader = fixture
            .source
            .search_rows(request, &columns, &values)
            .await
            .expect("opened");
        let at_source = reader.next().await.expect("read").expect("a batch");
        let search = RowSearch {
            table: TableNo(0),
            wanted: vec![0, 1, 2],
            by: vec![1],
            among: SearchCondition::Values(values),
            limit: 10,
        };
        let at_target = fixture.start_applier(1, 0).await.search(&search).await;
        for found in [at_source, at_target.expect("searched")] {
            assert_eq!(
                Vec::from_iter(found.cells()),
                [Some(&b"1"[..]), Some(b"7"), None]
            );
        }
    }
}
