//! Creates and validates foreign keys after all tables are loaded, and reports the keys that the
//! copied rows violate.

use common::base::fault_injection::Fault;
use common::plan::TablePlan;
use common::schema::{CellForm, ForeignKey, PartitionRole};
use connector_base::shared::fault_injection;
use connector_base::{Result, Role};

use super::{DdlSession, query_first_column, sql_builder};
use crate::connection::quote::{ident, qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::error::FOREIGN_KEY_VIOLATION;

/// Suffix of a foreign key definition that skips the validation of existing rows. Validating
/// separately avoids long locks on both tables, so several keys can be validated in parallel.
const NOT_VALID: &str = " NOT VALID";

/// Adds a table's missing foreign keys. Each is added as NOT VALID and then validated, so that
/// other tasks can use the referenced table meanwhile; a single step would lock both tables for the
/// whole scan.
pub async fn create_foreign_keys(ddl: &mut DdlSession, plan: &TablePlan) -> Result<()> {
    let name = sql_builder::qualified_table_name(&plan.target, &ddl.schema);
    let (existing, unchecked) = existing_foreign_keys(&mut ddl.session, &name).await?;
    // Partitioned tables do not support NOT VALID foreign keys before PostgreSQL 18.
    let validate_later = plan.target.member != Some(PartitionRole::Root);
    let statements = sql_builder::foreign_key_statements(plan, ddl.same_engine, &ddl.schema);
    for ((key, sql), planned) in statements.into_iter().zip(&plan.target.foreign_keys) {
        let stays_unchecked = skips_validation(&sql);
        let missing = !existing.contains(&key);
        if missing && references_missing_table(&mut ddl.session, planned, &ddl.schema).await? {
            continue;
        }
        match validate_later && !stays_unchecked {
            true if missing => ddl.execute(&format!("{sql}{NOT_VALID}")).await?,
            false if missing => match ddl.execute(&sql).await {
                Err(failed) if failed.sqlstate == FOREIGN_KEY_VIOLATION => {}
                result => result?,
            },
            _ => {}
        }
        if missing {
            fault_injection::point(Fault::ForeignKeysMidway).await?;
        }
        if validate_later && !stays_unchecked && (missing || unchecked.contains(&key)) {
            match ddl.execute(&validate_constraint_sql(&name, &key)).await {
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
async fn references_missing_table(
    session: &mut PgSession,
    key: &ForeignKey,
    default_schema: &str,
) -> Result<bool> {
    let schema = key.references_schema.as_deref().unwrap_or(default_schema);
    let table = quote_literal(&qualified(schema, &key.references_table));
    let found = session
        .scalar(&format!("SELECT to_regclass({table})::text"))
        .await?;
    Ok(found.is_none())
}

fn skips_validation(sql: &str) -> bool {
    sql.ends_with(NOT_VALID) || sql.ends_with("NOT ENFORCED")
}

fn validate_constraint_sql(table: &str, key: &str) -> String {
    format!("ALTER TABLE {table} VALIDATE CONSTRAINT {}", ident(key))
}

/// Returns the names of all foreign keys of a table, and the names of those that are not validated.
async fn existing_foreign_keys(
    session: &mut PgSession,
    table: &str,
) -> Result<(Vec<String>, Vec<String>)> {
    let sql = format!(
        "SELECT conname::text FROM pg_catalog.pg_constraint WHERE contype = 'f' AND conrelid = \
         {}::regclass",
        quote_literal(table)
    );
    let existing = query_first_column(session, &sql).await?;
    let unchecked = query_first_column(session, &format!("{sql} AND NOT convalidated")).await?;
    Ok((existing, unchecked))
}

/// Describes each planned foreign key that could not be created or validated. Implements
/// `TargetConnector::broken_keys`.
pub async fn describe_broken_keys(host: &PgEndpoint, plan: &TablePlan) -> Result<Vec<String>> {
    if plan.target.foreign_keys.is_empty() {
        return Ok(Vec::new());
    }
    let mut session = host.open(Role::Target, PgPurpose::Read).await?;
    let name = sql_builder::qualified_table_name(&plan.target, &host.schema);
    let (existing, unchecked) = existing_foreign_keys(&mut session, &name).await?;
    let table = plan.target.full_name();
    let mut broken = Vec::new();
    let statements =
        sql_builder::foreign_key_statements(plan, plan.form == CellForm::Native, &host.schema);
    for ((key, sql), planned) in statements.into_iter().zip(&plan.target.foreign_keys) {
        let what = format!(
            "foreign key {key} of table {table} is violated by rows copied from the source"
        );
        if !existing.contains(&key)
            && references_missing_table(&mut session, planned, &host.schema).await?
        {
            broken.push(format!(
                "foreign key {key} of table {table} was not created, because it references \
                 {}, which is not copied",
                planned.references_table
            ));
        } else if !existing.contains(&key) {
            broken.push(format!(
                "{what}, so it was not created. After fixing the rows, run: {sql}"
            ));
        } else if unchecked.contains(&key) && !skips_validation(&sql) {
            let check = validate_constraint_sql(&name, &key);
            broken.push(format!(
                "{what}, so it remains NOT VALID and is enforced only for new rows. After \
                 fixing the rows, run: {check}"
            ));
        }
    }
    Ok(broken)
}
