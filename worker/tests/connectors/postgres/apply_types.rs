//! Tests of applying changes of every data type in the edge-case database to PostgreSQL.

use common::epoch::Epoch;
use common::id::TaskNo;
use common::schema::{CellForm, Member};
use worker::connector::{ApplyWork, Connector, Current, ReadRequest, Role};

use crate::conformance::types::{Table, read};
use crate::postgres::apply::spec;
use crate::postgres::support::{books, connector, database, job, plan, server};

const TORTURE: &str = include_str!("../../../../tests/torture/pg_torture.sql");

/// SQL that adds the metadata table and column that CDC jobs need.
const MORE_BOOKS: &str = "CREATE TABLE IF NOT EXISTS sterna.follow (job text, lane bigint, mark text \
                          NOT NULL, PRIMARY KEY (job, lane)); ALTER TABLE sterna.ledger ADD COLUMN \
                          IF NOT EXISTS snapshot text";

/// Reads each table in `form`, empties it, and applies its rows back to it as changes.
async fn every_type(form: CellForm) {
    let name = format!("ap_types_{form:?}").to_lowercase();
    database(server(), &name);
    server().sql(&name, TORTURE);
    let end = connector(&server().url(&name));
    let inspected = end.inspect(Role::Source, &spec()).await;
    let inspected = inspected.expect("inspected");
    let (mut tables, mut skipped) = (Vec::new(), Vec::new());
    for table in &inspected.tables {
        let plan = plan(table, form);
        let request = ReadRequest::source(&plan, Vec::new(), Vec::new());
        let is_root = table.member == Some(Member::Root);
        match read(&end, request).await {
            Err(_) => skipped.push(table.name.clone()),
            // The row of `fk_notvalid` predates a constraint that it violates, so it cannot be
            // inserted again.
            Ok(_) if is_root || table.name == "fk_notvalid" => {}
            Ok(rows) => tables.push((plan, rows)),
        }
    }
    let quote = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
    let job = job();
    books(server(), &name, &job);
    server().sql(&name, MORE_BOOKS);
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
        let table = Table {
            target: &end,
            plan,
            // Use only the first rows of large tables. The small tables cover every type.
            rows: &rows[..rows.len().min(150)],
            unique: (!has_unique).then(Vec::new),
        };
        let work = ApplyWork {
            job: job.clone(),
            task: TaskNo(3),
            epoch: Epoch(epoch),
            lane: 0,
            tables: Vec::new(),
            current: Current::always(),
        };
        table.comes_and_goes(&work).await;
    }
    eprintln!("{form:?}: {} tables, not {skipped:?}", tables.len());
    assert!(tables.len() > 30 && skipped.len() < 8, "{skipped:?}");
}

#[tokio::test]
async fn every_type_in_native_form() {
    every_type(CellForm::Native).await;
}

#[tokio::test]
async fn every_type_in_canonical_form() {
    every_type(CellForm::Canonical).await;
}
