//! Tests of applying changes of every data type in the edge-case database to PostgreSQL.

use common::base::id::TaskNo;
use common::protocol::lease::Epoch;
use common::schema::{CellForm, PartitionRole};
use connector_base::{ApplierRequest, CatalogReader, LeaseCheck, ReadRequest, Role};

use super::spec;
use crate::conformance::apply_assertions::{ApplyTableCase, read_sorted};
use crate::postgres::support::{connector, create_metadata, database, new_job_id, plan, server};

const EDGE_CASE_SQL: &str = include_str!("../../../../../tests/torture/pg_torture.sql");

/// SQL that adds the metadata table and column that CDC jobs need.
const CDC_METADATA_SQL: &str = "CREATE TABLE IF NOT EXISTS sterna.follow (job text, lane bigint, mark text \
                          NOT NULL, PRIMARY KEY (job, lane)); ALTER TABLE sterna.ledger ADD COLUMN \
                          IF NOT EXISTS snapshot text";

/// Reads each table in `form`, empties it, and applies its rows back to it as changes.
async fn check_every_type(form: CellForm) {
    let name = format!("ap_types_{form:?}").to_lowercase();
    database(server(), &name);
    server().sql(&name, EDGE_CASE_SQL);
    let end = connector(&server().url(&name));
    let inspected = end.inspect(Role::Source, &spec()).await;
    let inspected = inspected.expect("inspected");
    let (mut tables, mut skipped) = (Vec::new(), Vec::new());
    for table in &inspected.tables {
        let plan = plan(table, form);
        let request = ReadRequest::whole_source(&plan);
        let is_root = table.member == Some(PartitionRole::Root);
        match read_sorted(&end, request).await {
            Err(_) => skipped.push(table.name.clone()),
            // The row of `fk_notvalid` predates a constraint that it violates, so it cannot be
            // inserted again.
            Ok(_) if is_root || table.name == "fk_notvalid" => {}
            Ok(rows) => tables.push((plan, rows)),
        }
    }
    let quote = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
    let job = new_job_id();
    create_metadata(server(), &name, &job);
    server().sql(&name, CDC_METADATA_SQL);
    for (epoch, (plan, rows)) in (1..).zip(&tables) {
        let schema = plan.target.schema.as_deref().unwrap_or("public");
        let (schema, table) = (quote(schema), quote(&plan.target.name));
        // Empty the table just before its test, because an ENABLE ALWAYS trigger on one table
        // writes to another.
        server().sql(
            &name,
            &format!("SET session_replication_role = replica; DELETE FROM ONLY {schema}.{table}"),
        );
        let has_unique = plan.source.indexes.iter().any(|index| index.unique);
        let table = ApplyTableCase {
            target: &end,
            plan,
            // Use only the first rows of large tables. The small tables cover every type.
            rows: &rows[..rows.len().min(150)],
            unique: (!has_unique).then(Vec::new),
        };
        let work = ApplierRequest {
            job: job.clone(),
            task: TaskNo(3),
            epoch: Epoch(epoch),
            lane: 0,
            tables: Vec::new(),
            current: LeaseCheck::always(),
        };
        table.check_all_operations(&work).await;
    }
    eprintln!("{form:?}: {} tables, not {skipped:?}", tables.len());
    assert!(tables.len() > 30 && skipped.len() < 8, "{skipped:?}");
}

#[tokio::test]
async fn every_type_in_native_form() {
    check_every_type(CellForm::Native).await;
}

#[tokio::test]
async fn every_type_in_canonical_form() {
    check_every_type(CellForm::Canonical).await;
}
