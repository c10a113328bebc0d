//! Tests that an applied change affects exactly the row with its key, for every key type.

use common::base::id::JobUid;
use common::plan::TablePlan;
use common::protocol::task::TaskKind;
use connector_base::{
    ApplierRequest, CatalogReader, LeaseCheck, ReadRequest, Role, RowSource, TargetConnector,
};
use connector_mysql::MysqlConnector;

use crate::mysql::load::two_phase_commit::shared_ports;
use crate::mysql::support::{create_pair_at, ddl_work, new_job_id, plan_of, run_at, run_ddl, spec};
use crate::support::net_changes::{ApplyNetChanges, Row, batch_rows, no_changes, push_row, text};

/// Key types, each with values that are barely distinct in that type.
const KEY_TYPES: [(&str, &[&str]); 22] = [
    ("ENUM('0','1','2')", &["'0'", "'1'", "'2'"]),
    ("ENUM('b','a','')", &["'b'", "'a'", "''"]),
    (
        "ENUM('é','e') CHARACTER SET latin1 COLLATE latin1_bin",
        &["'é'", "'e'"],
    ),
    ("SET('0','1','2')", &["'0'", "'1'", "'0,1'", "'2'", "''"]),
    ("BIT(10)", &["0", "1", "49", "682"]),
    ("TINYINT(1)", &["0", "1", "-1"]),
    ("INT(5) UNSIGNED ZEROFILL", &["1", "10", "4294967295"]),
    ("DECIMAL(12,3)", &["0.1", "0.101", "-1.5", "100000000.001"]),
    ("FLOAT", &["0.1", "0.2", "16777216", "1e-30"]),
    ("DOUBLE", &["0.1", "0.3", "0.30000000000000004"]),
    ("YEAR", &["0", "1901", "2000"]),
    ("DATE", &["'1000-01-01'", "'2000-01-01'", "'9999-12-31'"]),
    (
        "TIME(3)",
        &["0", "'-00:00:01.5'", "'12:00:00.001'", "'838:59:59'"],
    ),
    (
        "DATETIME(6)",
        &["'2000-01-01'", "'2000-01-01 00:00:00.000001'"],
    ),
    (
        "TIMESTAMP(2)",
        &["'2000-01-01 00:00:01'", "'2000-01-01 00:00:01.01'"],
    ),
    (
        "CHAR(5) COLLATE utf8mb4_general_ci",
        &["'A'", "'é'", "'b'", "''"],
    ),
    ("CHAR(5) COLLATE utf8mb4_bin", &["'a'", "'A'", "'é'", "'e'"]),
    (
        "VARCHAR(9) CHARACTER SET latin1 COLLATE latin1_bin",
        &["'a'", "'A'", "'é'", "'e'", "''"],
    ),
    (
        "VARCHAR(9) CHARACTER SET sjis COLLATE sjis_bin",
        &["'表'", "'a'", "'A'"],
    ),
    ("BINARY(3)", &["'a'", "'a '", "X'6100FF'"]),
    ("VARBINARY(5)", &["''", "'a'", "'a '", "X'6100'"]),
    ("BIGINT UNSIGNED", &["0", "18446744073709551615"]),
];

async fn read_sorted(connector: &MysqlConnector, request: ReadRequest) -> Vec<Row> {
    let mut all = Vec::new();
    let mut reader = connector.read(request).await.expect("opened");
    while let Some(batch) = reader.next().await.expect("read") {
        all.extend(batch_rows(&batch));
    }
    all.sort();
    all
}

/// Inserts the rows through an applier, then deletes every second row and updates the others in one
/// change set.
async fn check_key_matching(
    target: &MysqlConnector,
    job: &JobUid,
    plans: &[TablePlan],
    no: usize,
    all: &[Row],
) {
    let plan = &plans[no];
    let key = plan.change_key();
    let index_of = |name: &String| plan.source.columns.iter().position(|c| c.name == *name);
    let indexes: Vec<usize> = key
        .iter()
        .map(|name| index_of(name).expect("there"))
        .collect();
    let key_of = |row: &Row| -> Row { indexes.iter().map(|at| row[*at].clone()).collect() };
    let work = ApplierRequest {
        job: job.clone(),
        task: common::base::id::TaskNo(3),
        epoch: common::protocol::lease::Epoch(1),
        lane: 0,
        tables: plans.to_vec(),
        current: LeaseCheck::always(),
    };
    let mut applier = target.applier(work).await.expect("opened");
    applier.begin().await.expect("begun");
    let mut inserts = no_changes(no as u32, 3, indexes.len());
    all.iter()
        .for_each(|row| push_row(&mut inserts.inserts, row));
    applier
        .apply(inserts)
        .await
        .expect("the changes should be applied");
    let mut changes = no_changes(no as u32, 3, indexes.len());
    let mut left = Vec::new();
    for (at, row) in all.iter().enumerate() {
        if at % 2 == 0 {
            push_row(&mut changes.deletes, &key_of(row));
            continue;
        }
        let mut changed = row.clone();
        changed[2] = text(at);
        changes.patches.push(common::cdc::net_changes::RowPatch {
            key: key_of(row).into_iter().flatten().collect(),
            cells: vec![(2, text(at))],
            came: false,
        });
        left.push(changed);
    }
    applier
        .apply(changes)
        .await
        .expect("each change should match exactly one row");
    applier
        .commit(&[(0, "end".into())])
        .await
        .expect("committed");
    left.sort();
    let actual = read_sorted(target, ReadRequest::target(plan)).await;
    let ddl = &plan.source.native_ddl;
    assert!(
        actual == left,
        "{ddl:?}: found {actual:?}, expected {left:?}"
    );
}

#[tokio::test]
async fn changes_match_the_right_row_for_every_key_type() {
    for port in shared_ports() {
        let (source, target) = create_pair_at(port, "keys").await;
        for (no, (kind, values)) in KEY_TYPES.iter().enumerate() {
            let create = |name: &str, key: &str| {
                format!("CREATE TABLE {name}{no:02} (v INT, k {kind}, n INT, PRIMARY KEY ({key}))")
            };
            let insert = |name: &str, v: u32| {
                let rows: Vec<String> = values.iter().map(|k| format!("({v}, {k}, 0)")).collect();
                format!("INSERT INTO {name}{no:02} VALUES {}", rows.join(", "))
            };
            let statements = [
                create("both", "v, k"),
                create("one", "k"),
                insert("both", 1),
                insert("both", 2),
                insert("one", 1),
            ];
            let statements: Vec<&str> = statements.iter().map(String::as_str).collect();
            run_at(port, "keys_s", &statements).await;
        }
        let inspected = source.inspect(Role::Source, &spec()).await;
        let inspected = inspected.expect("inspected");
        let tables = inspected.tables.iter();
        let plans: Vec<TablePlan> = tables.map(|t| plan_of(&inspected, &t.name)).collect();
        let job = new_job_id();
        run_ddl(&target, ddl_work(&job, 0, 1, TaskKind::Create, &plans)).await;
        for (no, plan) in plans.iter().enumerate() {
            let all = read_sorted(&source, ReadRequest::whole_source(plan)).await;
            assert!(all.len() > 1);
            check_key_matching(&target, &job, &plans, no, &all).await;
        }
    }
}
