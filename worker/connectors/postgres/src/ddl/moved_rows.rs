//! Removes the extra copies of rows that moved between pages while a table was read by page ranges.
//!
//! Every copy is a version of the row from after the CDC start position, and the replay brings any
//! such version up to date. It therefore does not matter which copy stays.

use common::plan::TablePlan;

use super::{DdlSession, sql_builder};
use crate::connection::quote::{idents, quote_literal};
use crate::error::{PgError, UNIQUE_VIOLATION};

/// Runs `add_key`, the statement that adds the table's primary key. If moved rows violate the key,
/// keeps one copy of each and runs the statement again. In a table sync, which may find a dump that
/// was loaded twice, it removes identical rows from any table.
pub(crate) async fn add_key_removing_copies(
    ddl: &mut DdlSession,
    plan: &TablePlan,
    add_key: &str,
    is_sync: bool,
) -> Result<(), PgError> {
    let has_moved_rows = plan.split.reads_live_pages();
    match ddl.execute(add_key).await {
        Err(failed) if failed.sqlstate == UNIQUE_VIOLATION && (has_moved_rows || is_sync) => {}
        result => return result,
    }
    let name = sql_builder::qualified_table_name(&plan.target, &ddl.schema);
    let mut same = idents(plan.target.primary_key.iter().map(String::as_str));
    if !has_moved_rows {
        same.push_str(", ROW(t.*)::text");
    }
    let (only, place) = if plan.target.is_hypertable() {
        ("", "tableoid, ctid")
    } else {
        ("ONLY ", "ctid")
    };
    let mut delete = format!(
        "DELETE FROM {only}{name} WHERE ({place}) IN (SELECT {place} FROM (SELECT {place}, \
         pg_catalog.row_number() OVER (PARTITION BY {same}) AS number FROM {only}{name} t) AS copies \
         WHERE number > 1)"
    );
    // A publication on the target forbids deletes until the table has a replica identity.
    let identity = format!(
        "SELECT relreplident::text FROM pg_catalog.pg_class WHERE oid = {}::regclass",
        quote_literal(&name)
    );
    if ddl.session.scalar(&identity).await?.as_deref() == Some("d") {
        let alter = format!("ALTER TABLE {name} REPLICA IDENTITY");
        delete = format!("{alter} FULL; {delete}; {alter} DEFAULT");
    }
    ddl.execute(&delete).await?;
    ddl.execute(add_key).await
}
