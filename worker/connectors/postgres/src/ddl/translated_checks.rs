//! Adds the CHECK constraints of a translated table after its rows, which may violate them on the source.
//! A violated constraint stays `NOT VALID`, and so applies to later writes, as it does on the source.

use common::plan::TablePlan;
use common::schema::{CheckConstraint, Engine, TableSchema};
use connector_base::Result;
use connector_base::shared::pending_changes::matching_checks;

use super::{DdlSession, query_each_relation, sql_builder};
use crate::connection::quote::ident;
use crate::error::CHECK_VIOLATION;

/// The SQLSTATE of a violated constraint, and the class of an expression that fails on a row.
const ROW_ERRORS: [&str; 2] = [CHECK_VIOLATION, "22"];

/// Adds the constraints that the tables were created without, unless an earlier attempt has.
pub(crate) async fn add_checks(ddl: &mut DdlSession, tables: &[TablePlan]) -> Result<()> {
    let targets = tables.iter().map(|table| &table.target);
    let tables = Vec::from_iter(targets.filter(|table| table.admits_violations));
    let name = |table: &&TableSchema| sql_builder::qualified_table_name(table, &ddl.schema);
    let names = Vec::from_iter(tables.iter().map(name));
    let query = "SELECT json_build_object('name', conname, 'expression', pg_get_expr(conbin, \
                 conrelid)) FROM pg_catalog.pg_constraint WHERE contype = 'c' AND conrelid = t.oid";
    let found = query_each_relation(&mut ddl.session, &names, query).await?;
    for ((table, name), found) in tables.iter().zip(&names).zip(found) {
        let existing = found
            .iter()
            .filter_map(|row| serde_json::from_str(row).ok());
        let actions = missing_checks(table, existing.collect());
        // One statement scans the table once.
        if actions.is_empty() || try_alter(ddl, name, &actions.join(", ")).await? {
            continue;
        }
        for action in actions {
            if !try_alter(ddl, name, &action).await? {
                tracing::warn!(
                    table = name,
                    action,
                    "copied rows violate a CHECK constraint"
                );
                try_alter(ddl, name, &format!("{action} NOT VALID")).await?;
            }
        }
    }
    Ok(())
}

/// Returns the action that adds each planned constraint for which none of the `existing` ones stands.
fn missing_checks(table: &TableSchema, mut existing: Vec<CheckConstraint>) -> Vec<String> {
    // An unnamed constraint could otherwise take the place of a named one, or its generated name.
    let mut planned = Vec::from_iter(&table.checks);
    planned.sort_by_key(|check| check.name.is_empty());
    let mut actions = Vec::new();
    for check in planned {
        match matching_checks(Engine::Postgres, table, check, &existing).first() {
            Some(found) => {
                let name = found.name.clone();
                existing.retain(|other| other.name != name);
            }
            None => actions.push(format!("ADD {}", check.clause(ident))),
        }
    }
    actions
}

/// Returns false if a row violates one of the constraints.
async fn try_alter(ddl: &mut DdlSession, table: &str, actions: &str) -> Result<bool> {
    match ddl.execute(&format!("ALTER TABLE {table} {actions}")).await {
        Err(failed)
            if ROW_ERRORS
                .iter()
                .any(|code| failed.sqlstate.starts_with(code)) =>
        {
            Ok(false)
        }
        altered => Ok(altered.map(|()| true)?),
    }
}
