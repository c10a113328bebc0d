//! Runs `SHOW CREATE` for objects other than tables, and converts the definition to UTF-8. The
//! server stores a definition in the character set of the client that created it.

use connector_base::Result;
use connector_base::shared::connection::query_batch::QueryBatch;

use crate::connection::quote::quote_ident;
use crate::connection::session::{MysqlSession, TextRow};

/// The result row of a `SHOW CREATE` statement.
pub(crate) struct ShowCreateRow {
    row: TextRow,
}

impl ShowCreateRow {
    pub(crate) fn cell(&self, at: usize) -> Option<&str> {
        self.row.get(at)?.as_deref()
    }
}

/// Server errors for a table, routine, trigger, event or sequence that does not exist.
const OBJECT_NOT_FOUND: [u16; 5] = [1146, 1305, 1360, 1539, 4091];

/// Runs `SHOW CREATE` for an object. Returns `None` if the object was dropped after it was listed.
pub(crate) async fn show_create(
    session: &mut MysqlSession,
    what: &str,
    database: &str,
    name: &str,
) -> Result<Option<ShowCreateRow>> {
    let mut batch = QueryBatch::new([show_create_sql(what, database, name)]);
    next_definition(session, &mut batch, what, database, name).await
}

pub(crate) fn show_create_sql(what: &str, database: &str, name: &str) -> String {
    format!(
        "SHOW CREATE {what} {}.{}",
        quote_ident(database),
        quote_ident(name)
    )
}

/// Like [`show_create`], if the object's [`show_create_sql`] is the next query of `batch`.
pub(crate) async fn next_definition(
    session: &mut MysqlSession,
    batch: &mut QueryBatch,
    what: &str,
    database: &str,
    name: &str,
) -> Result<Option<ShowCreateRow>> {
    let Some(shown) = query_definition(session, batch).await? else {
        return Ok(None);
    };
    // The `character_set_client` column follows the definition column.
    let at = match what {
        "VIEW" => 1,
        "EVENT" => 3,
        _ => 2,
    };
    let cells = shown.cell(at).zip(shown.cell(at + 1));
    if !cells.is_some_and(|(definition, charset)| needs_conversion(definition, charset)) {
        return Ok(Some(shown));
    }
    session.run("SET character_set_results = utf8mb4").await?;
    let mut again = QueryBatch::new([show_create_sql(what, database, name)]);
    let converted = query_definition(session, &mut again).await;
    session.run("SET character_set_results = NULL").await?;
    // A routine's name is already UTF-8 and is corrupted by the conversion. Keep the original in
    // that case.
    let has_name = |row: &ShowCreateRow| {
        row.cell(at)
            .is_some_and(|text| name.is_ascii() || text.contains(name))
    };
    Ok(converted?.filter(has_name).or(Some(shown)))
}

async fn query_definition(
    session: &mut MysqlSession,
    batch: &mut QueryBatch,
) -> Result<Option<ShowCreateRow>> {
    match batch.next_rows(session).await {
        Err(failed) if OBJECT_NOT_FOUND.contains(&failed.number) => Ok(None),
        rows => Ok(Some(ShowCreateRow {
            row: rows?.into_iter().next().unwrap_or_default(),
        })),
    }
}

/// Returns whether a definition must be read again with conversion to UTF-8. Non-UTF-8 literals
/// appear as hexadecimal on the first read. A definition with a character set introducer is not
/// converted, because those bytes must be preserved.
fn needs_conversion(definition: &str, charset: &str) -> bool {
    let is_plain = definition.is_ascii() && !definition.contains("0x");
    let introducers = [
        "_utf8",
        "_utf8mb3",
        "_utf8mb4",
        "_binary",
        &format!("_{charset}"),
    ];
    let mut words = definition.split(|c: char| !c.is_alphanumeric() && c != '_');
    let is_foreign = !charset.starts_with("utf8") && charset != "binary";
    is_foreign && !is_plain && !words.any(|word| introducers.contains(&word))
}
