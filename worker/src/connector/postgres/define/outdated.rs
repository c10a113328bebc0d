//! Types that the source has replaced since the first copy, as applications do to take a label out of an enum. The old
//! table stays readable with the old type under another name, and its new copy is made with the new one.

use common::plan::TablePlan;
use common::schema::SchemaObject;

use super::super::quote::text;
use super::super::session::Session;
use super::{Target, first_cells};
use crate::connector::Result;

/// What the names of such types begin with.
const OLD: &str = "sterna_old_";

/// Renames the target's type of that name if it is that of one of the tables that these are `copies` of: any other may
/// be a stranger's. Whether it did.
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

/// Drops those on which nothing hangs any more.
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
