//! Handles types that were replaced on the source since the initial copy, for example to remove an
//! enum value. The target's old type is renamed, which keeps the old table readable while its
//! staging table is created with the new type.

use common::plan::TablePlan;
use common::schema::SchemaObject;

use super::super::quote::text;
use super::super::session::Session;
use super::{Target, first_cells};
use crate::connector::Result;

/// Name prefix of renamed outdated types.
const OLD: &str = "sterna_old_";

/// Renames the target type that has the name of `new`, and returns whether it did so. The type is
/// renamed only if one of the reloaded tables (`copies`) uses it, because otherwise it may belong
/// to another application.
pub async fn make_way(at: &mut Target, new: &SchemaObject, copies: &[TablePlan]) -> Result<bool> {
    let names: Vec<String> = copies.iter().map(|copy| text(&copy.target.name)).collect();
    let sql = format!(
        "SELECT format('ALTER TYPE %s RENAME TO %I', t.oid::regtype, '{OLD}' || t.oid) FROM pg_catalog.pg_type t \
         WHERE t.oid = pg_catalog.to_regtype({}) AND EXISTS (SELECT FROM pg_catalog.pg_class c JOIN \
         pg_catalog.pg_attribute a ON a.attrelid = c.oid WHERE c.relname = ANY (ARRAY[{}]::name[]) AND \
         (c.reloftype = t.oid OR a.atttypid IN (t.oid, t.typarray)))",
        text(&new.name),
        names.join(", ")
    );
    let Some(rename) = at.session.cell(&sql).await? else {
        return Ok(false);
    };
    at.change(&rename).await?;
    Ok(true)
}

/// Drops the renamed outdated types that have no remaining dependents.
pub async fn drop_types(session: &mut Session) -> Result<()> {
    let sql = format!(
        "SELECT 'DROP TYPE ' || oid::regtype FROM pg_catalog.pg_type WHERE typname = '{OLD}' || oid"
    );
    for drop in first_cells(session, &sql).await? {
        if let Err(failed) = session.run(&drop).await {
            tracing::debug!(%drop, error = %failed.error, "cannot drop an outdated type; leaving it in place");
        }
    }
    Ok(())
}
