//! Provides what the columns of a translated table need: the type `citext`, enum types and sequences.
//!
//! What is missing is created in the job's default schema. An existing `citext` may be in any schema.

use common::plan::TablePlan;
use common::plan::mapping::casts;
use common::schema::{Column, Engine, TableSchema};
use common::spec::job::JobSpec;
use connector_base::Result;
use connector_base::api::table_alteration::SchemaAlteration;

use crate::connection::session::PgSession;

/// Needs no privilege if the extension exists.
pub(crate) const CREATE_CITEXT: &str = "CREATE EXTENSION IF NOT EXISTS citext";

/// Makes `citext` and its operators visible. Without the operators, the server compares the values
/// as `text`.
pub(crate) const EXTEND_SEARCH_PATH: &str = "SELECT set_config('search_path', current_setting('search_path') || ', ' || \
    extnamespace::regnamespace, false) FROM pg_extension WHERE extname = 'citext' AND \
    to_regtype('citext') IS NULL";

/// Returns whether only the target table uses `citext`.
fn needs_citext(table: &TablePlan) -> bool {
    let dialect = Engine::Postgres.dialect();
    let has_type = |table: &TableSchema| {
        table
            .columns
            .iter()
            .any(|column| dialect.folds_case(column))
    };
    has_type(&table.target) && !has_type(&table.source)
}

/// Returns whether a table of another engine gets an enum type.
pub(crate) fn needs_enum_type(source: &TableSchema, spec: &JobSpec) -> bool {
    let dialect = Engine::Postgres.dialect();
    let origin = casts::find_origin(spec, source);
    let is_uncast = |column: &&Column| casts::find_cast(spec, &origin, column).is_none();
    source.columns.iter().filter(is_uncast).any(|column| {
        let mapped = dialect.column(source, &[], column);
        let mapped = mapped.map(|(canonical, name)| Column::new(&column.name, &name, canonical));
        mapped.is_some_and(|mapped| dialect.create_type(&mapped).is_some())
    })
}

/// Returns the idempotent statements that create what the table needs.
pub(crate) fn statements(table: &TablePlan) -> Vec<String> {
    let (dialect, columns) = (Engine::Postgres.dialect(), table.target.columns.iter());
    let extension = needs_citext(table).then(|| CREATE_CITEXT.to_owned());
    let types = columns.filter_map(|column| dialect.create_type(column));
    let sequences = table.target.sequence_ddl.iter().cloned();
    extension
        .into_iter()
        .chain(types)
        .chain(sequences)
        .collect()
}

/// Returns the script that must precede the table's CREATE TABLE, if any.
pub(crate) fn preamble(table: &TablePlan) -> String {
    let mut statements = statements(table);
    statements.extend(needs_citext(table).then(|| EXTEND_SEARCH_PATH.to_owned()));
    String::from_iter(statements.into_iter().map(|sql| sql + ";\n"))
}

/// Makes `citext` visible to an alteration that uses it. Returns the statements for what may be missing.
pub(crate) async fn prepare_alteration(
    session: &mut PgSession,
    alteration: &SchemaAlteration,
) -> Result<Vec<String>> {
    if alteration
        .tables
        .iter()
        .any(|table| needs_citext(&table.after))
    {
        session.run(EXTEND_SEARCH_PATH).await?;
    }
    let tables = || alteration.tables.iter();
    let existing = Vec::from_iter(tables().flat_map(|table| statements(&table.before)));
    let needed = tables().flat_map(|table| statements(&table.after));
    Ok(needed.filter(|sql| !existing.contains(sql)).collect())
}
