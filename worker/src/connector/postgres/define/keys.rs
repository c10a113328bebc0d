//! Creates and validates foreign keys after all tables are loaded, and reports the keys that the
//! copied rows violate.

use common::fault::Fault;
use common::plan::TablePlan;
use common::schema::{CellForm, ForeignKey, Member};

use super::super::ddl;
use super::super::error::FOREIGN_KEY_VIOLATION;
use super::super::quote::{ident, qualified, text};
use super::super::session::{Duty, Host, Session};
use super::{Target, first_cells};
use crate::connector::{Result, Role};
use crate::faults;

/// Suffix of a foreign key definition that skips the validation of existing rows. Validating
/// separately avoids long locks on both tables, so several keys can be validated in parallel.
const NOT_VALID: &str = " NOT VALID";

/// Adds a table's missing foreign keys. Each is added as NOT VALID and then validated, so that
/// other tasks can use the referenced table meanwhile; a single step would lock both tables for the
/// whole scan.
pub async fn foreign_keys(at: &mut Target, plan: &TablePlan) -> Result<()> {
    let name = ddl::name(&plan.target, &at.schema);
    let (there, unchecked) = keys(&mut at.session, &name).await?;
    // Partitioned tables do not support NOT VALID foreign keys before PostgreSQL 18.
    let apart = plan.target.member != Some(Member::Root);
    let statements = ddl::foreign_keys(plan, at.same_engine, &at.schema);
    for ((key, sql), planned) in statements.into_iter().zip(&plan.target.foreign_keys) {
        let stays_unchecked = stays_unchecked(&sql);
        let missing = !there.contains(&key);
        if missing && is_dangling(&mut at.session, planned, &at.schema).await? {
            continue;
        }
        match apart && !stays_unchecked {
            true if missing => at.change(&format!("{sql}{NOT_VALID}")).await?,
            false if missing => match at.change(&sql).await {
                Err(failed) if failed.sqlstate == FOREIGN_KEY_VIOLATION => {}
                made => made?,
            },
            _ => {}
        }
        if missing {
            faults::point(Fault::ForeignKeysMidway).await?;
        }
        if apart && !stays_unchecked && (missing || unchecked.contains(&key)) {
            match at.change(&validate(&name, &key)).await {
                // The source has the same violating rows, so the key is kept as NOT VALID.
                Err(failed) if failed.sqlstate == FOREIGN_KEY_VIOLATION => {}
                checked => checked?,
            }
        }
    }
    Ok(())
}

/// Returns whether the target lacks the table that a foreign key references. This happens if that
/// table was created on the source during CDC and was never copied.
async fn is_dangling(session: &mut Session, key: &ForeignKey, home: &str) -> Result<bool> {
    let schema = key.references_schema.as_deref().unwrap_or(home);
    let table = text(&qualified(schema, &key.references_table));
    let found = session
        .cell(&format!("SELECT to_regclass({table})::text"))
        .await?;
    Ok(found.is_none())
}

fn stays_unchecked(sql: &str) -> bool {
    sql.ends_with(NOT_VALID) || sql.ends_with("NOT ENFORCED")
}

fn validate(table: &str, key: &str) -> String {
    format!("ALTER TABLE {table} VALIDATE CONSTRAINT {}", ident(key))
}

/// Returns the names of all foreign keys of a table, and the names of those that are not validated.
async fn keys(session: &mut Session, table: &str) -> Result<(Vec<String>, Vec<String>)> {
    let sql = format!(
        "SELECT conname::text FROM pg_catalog.pg_constraint WHERE contype = 'f' AND conrelid = \
         {}::regclass",
        text(table)
    );
    let there = first_cells(session, &sql).await?;
    let unchecked = first_cells(session, &format!("{sql} AND NOT convalidated")).await?;
    Ok((there, unchecked))
}

/// Describes each planned foreign key that could not be created or validated. Implements
/// `Writable::broken_keys`.
pub async fn broken(host: &Host, plan: &TablePlan) -> Result<Vec<String>> {
    if plan.target.foreign_keys.is_empty() {
        return Ok(Vec::new());
    }
    let mut session = host.open(Role::Target, Duty::Read).await?;
    let name = ddl::name(&plan.target, &host.schema);
    let (there, unchecked) = keys(&mut session, &name).await?;
    let table = plan.target.full_name();
    let mut broken = Vec::new();
    let statements = ddl::foreign_keys(plan, plan.form == CellForm::Native, &host.schema);
    for ((key, sql), planned) in statements.into_iter().zip(&plan.target.foreign_keys) {
        let what =
            format!("foreign key {key} of table {table} is violated by rows copied from the source");
        if !there.contains(&key) && is_dangling(&mut session, planned, &host.schema).await? {
            broken.push(format!(
                "foreign key {key} of table {table} was not created, because it references \
                 {}, which is not copied",
                planned.references_table
            ));
        } else if !there.contains(&key) {
            broken.push(format!(
                "{what}, so it was not created. After fixing the rows, run: {sql}"
            ));
        } else if unchecked.contains(&key) && !stays_unchecked(&sql) {
            let check = validate(&name, &key);
            broken.push(format!(
                "{what}, so it remains NOT VALID and is enforced only for new rows. After \
                 fixing the rows, run: {check}"
            ));
        }
    }
    Ok(broken)
}
