//! Provides the type `citext` to tables whose source does not bring the extension along.
//!
//! A missing extension is created in the job's default schema. An existing one may be in any schema.

use common::plan::TablePlan;
use common::schema::{Engine, TableSchema};
use connector_base::Result;
use connector_base::api::table_alteration::SchemaAlteration;

use crate::connection::session::PgSession;

/// Needs no privilege if the extension exists.
pub(crate) const CREATE: &str = "CREATE EXTENSION IF NOT EXISTS citext";

/// Makes the type and its operators visible. Without the operators, the server compares the values
/// as `text`.
pub(crate) const EXTEND_SEARCH_PATH: &str = "SELECT set_config('search_path', current_setting('search_path') || ', ' || \
    extnamespace::regnamespace, false) FROM pg_extension WHERE extname = 'citext' AND \
    to_regtype('citext') IS NULL";

/// Returns whether only the target table uses the type.
pub(crate) fn is_needed(table: &TablePlan) -> bool {
    let dialect = Engine::Postgres.dialect();
    let has_type = |table: &TableSchema| table.columns.iter().any(|it| dialect.folds_case(it));
    has_type(&table.target) && !has_type(&table.source)
}

/// Returns the statements that must precede the table's CREATE TABLE, if any.
pub(crate) fn preamble(table: &TablePlan) -> String {
    if is_needed(table) {
        format!("{CREATE};\n{EXTEND_SEARCH_PATH};\n")
    } else {
        String::new()
    }
}

/// Makes the type visible to an alteration that uses it. Returns [`CREATE`] if it may be missing.
pub(crate) async fn prepare_alteration(
    session: &mut PgSession,
    alteration: &SchemaAlteration,
) -> Result<Option<String>> {
    if !alteration.tables.iter().any(|it| is_needed(&it.after)) {
        return Ok(None);
    }
    session.run(EXTEND_SEARCH_PATH).await?;
    let exists = alteration.tables.iter().any(|it| is_needed(&it.before));
    Ok((!exists).then(|| CREATE.to_owned()))
}
