//! Enumerates a source's contents from its schema table, independently of inspection.

use common::schema::inventory::reconcile::CatalogEntry;
use connector_base::Result;
use connector_base::api::write_block::BLOCK_TRIGGER_PREFIX;

use super::virtual_tables::VIRTUAL_TABLE_KIND;
use crate::connection::session::{SqliteSession, args, cell};

/// The names of Sterna's tables, after their prefix.
const OWN_TABLES: [&str; 7] = [
    "changes", "fence", "follow", "gate", "ledger", "log", "numbered",
];

/// Implements `CatalogReader::enumerate`. Constraints are part of a table's statement.
pub(crate) async fn enumerate(session: &mut SqliteSession) -> Result<Vec<CatalogEntry>> {
    let sql = "SELECT type, name, name FROM pragma_table_list WHERE schema = 'main' UNION ALL \
               SELECT type, name, tbl_name FROM sqlite_master WHERE type NOT IN ('table', 'view') \
               ORDER BY 1, 2";
    let mut entries = Vec::new();
    for row in session.query(sql, args([])).await? {
        let (kind, name): (String, String) = (cell(&row, 0)?, cell(&row, 1)?);
        let table: String = cell(&row, 2)?;
        entries.push(match kind.as_str() {
            _ if is_implicit(&name) => continue,
            // The module keeps the contents of a virtual table here.
            "shadow" => continue,
            "table" => CatalogEntry::object("table", name, None),
            "virtual" => CatalogEntry::object(VIRTUAL_TABLE_KIND, name, None),
            "view" => CatalogEntry::object("view", name, None),
            "trigger" => CatalogEntry::object("trigger", format!("{name} on {table}"), None),
            "index" => CatalogEntry::TablePart {
                kind: "index",
                name,
                table,
            },
            _ => CatalogEntry::unknown(&kind, &name),
        });
    }
    Ok(entries)
}

/// Returns whether SQLite or Sterna has created the object. Inspection skips every name with
/// Sterna's prefix, so a user's table of such a name is omitted.
fn is_implicit(name: &str) -> bool {
    // Capture triggers and staging tables are named after their job.
    let has_job = |rest: &str| rest.bytes().take_while(u8::is_ascii_hexdigit).count() >= 12;
    let rest = name.strip_prefix("sterna_");
    name.starts_with("sqlite_")
        || name.starts_with(BLOCK_TRIGGER_PREFIX)
        || rest.is_some_and(|rest| OWN_TABLES.contains(&rest) || has_job(rest))
}
