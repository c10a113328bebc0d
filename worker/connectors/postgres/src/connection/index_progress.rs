//! Reads the progress of index builds from `pg_stat_progress_create_index`, in
//! which every role sees its own sessions.

use common::protocol::observations::IndexProgress;
use common::schema::TableSchema;
use connector_base::Result;

use super::quote::{ident, quote_literal};
use super::session::PgSession;

/// Returns the progress of the task that builds the indexes of `table` in order or, if it has none,
/// its primary key. `name` is the table's qualified name.
pub(crate) async fn read(
    session: &mut PgSession,
    table: &TableSchema,
    name: &str,
) -> Result<Option<IndexProgress>> {
    // A B-tree build spends about half its time on the scan, during which it sorts runs of rows.
    // Other access methods do nearly all their work during the scan.
    let sql = format!(
        "SELECT a.query, p.phase, CASE WHEN p.phase LIKE '%scanning table' THEN 500 * p.blocks_done / \
         nullif(p.blocks_total, 0) WHEN p.phase LIKE '%sorting%' THEN 500 WHEN p.phase LIKE '%in tree' \
         THEN 550 + 450 * p.tuples_done / nullif(p.tuples_total, 0) ELSE 950 * p.blocks_done / \
         nullif(p.blocks_total, 0) END FROM pg_catalog.pg_stat_progress_create_index p JOIN \
         pg_catalog.pg_stat_activity a USING (pid) WHERE p.datname = current_database() AND p.relid = \
         to_regclass({})",
        quote_literal(name)
    );
    let rows = session.rows(&sql).await?;
    Ok(rows.into_iter().find_map(|row| {
        let mut cells = row.into_iter();
        let (statement, stage) = (cells.next()??, cells.next()??);
        let permille = cells.next()?.and_then(|text| text.parse::<u32>().ok());
        // Other tasks may be building other indexes of the table.
        let built = table.indexes.iter().position(|index| {
            [ident(&index.name), index.name.clone()]
                .iter()
                .any(|name| statement.contains(&format!(" {name} ")))
        });
        let built = built.or(table.indexes.is_empty().then_some(0))? as u32;
        let count = table.indexes.len().max(1) as u32;
        Some(IndexProgress::new(
            stage,
            permille.map(|permille| (built * 1_000 + permille) / count),
        ))
    }))
}
