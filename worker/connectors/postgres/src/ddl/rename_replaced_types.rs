//! Handles types that were replaced on the source since the initial copy, for example to remove an
//! enum value. The target's old type is renamed, which keeps the old table readable while its
//! staging table is created with the new type.

use common::plan::TablePlan;
use common::schema::SchemaObject;
use connector_base::Result;

use super::{DdlSession, query_first_column};
use crate::connection::quote::quote_literal;
use crate::connection::session::PgSession;

/// Name prefix of renamed outdated types.
pub(crate) const OUTDATED_PREFIX: &str = "sterna_old_";

/// Renames the target type that has the name of `new`, and returns whether it did so. The type is
/// renamed only if one of the reloaded tables (`copies`) uses it, because otherwise it may belong
/// to another application.
pub(crate) async fn rename_outdated_type(
    at: &mut DdlSession,
    new: &SchemaObject,
    copies: &[TablePlan],
) -> Result<bool> {
    let names: Vec<String> = copies
        .iter()
        .map(|copy| quote_literal(&copy.target.name))
        .collect();
    let sql = format!(
        "SELECT format('ALTER TYPE %s RENAME TO %I', t.oid::regtype, '{OUTDATED_PREFIX}' || t.oid) FROM pg_catalog.pg_type t \
         WHERE t.oid = pg_catalog.to_regtype({}) AND EXISTS (SELECT FROM pg_catalog.pg_class c JOIN \
         pg_catalog.pg_attribute a ON a.attrelid = c.oid WHERE c.relname = ANY (ARRAY[{}]::name[]) AND \
         (c.reloftype = t.oid OR a.atttypid IN (t.oid, t.typarray)))",
        quote_literal(&new.name),
        names.join(", ")
    );
    let Some(rename) = at.session.scalar(&sql).await? else {
        return Ok(false);
    };
    at.execute(&rename).await?;
    Ok(true)
}

/// Drops the renamed outdated types that have no remaining dependents.
pub(crate) async fn drop_outdated_types(session: &mut PgSession) -> Result<()> {
    let sql = format!(
        "SELECT 'DROP TYPE ' || oid::regtype FROM pg_catalog.pg_type WHERE typname = '{OUTDATED_PREFIX}' || oid"
    );
    for drop in query_first_column(session, &sql).await? {
        if let Err(failed) = session.run(&drop).await {
            tracing::debug!(%drop, error = %failed.error, "cannot drop an outdated type; leaving it in place");
        }
    }
    Ok(())
}
