//! Runs `SHOW CREATE` for objects other than tables, and converts the definition to UTF-8. The
//! server stores a definition in the character set of the client that created it.

use super::super::quote::ident;
use super::super::session::{Session, TextRow};
use crate::connector::Result;

/// The result row of a `SHOW CREATE` statement.
pub struct Shown {
    row: TextRow,
}

impl Shown {
    pub fn cell(&self, at: usize) -> Option<&str> {
        self.row.get(at)?.as_deref()
    }
}

/// Server errors for a table, routine, trigger, event or sequence that does not exist.
const MISSING: [u16; 5] = [1146, 1305, 1360, 1539, 4091];

/// Runs `SHOW CREATE` for an object. Returns `None` if the object was dropped after it was listed.
pub async fn show(
    session: &mut Session,
    what: &str,
    database: &str,
    name: &str,
) -> Result<Option<Shown>> {
    let sql = format!("SHOW CREATE {what} {}.{}", ident(database), ident(name));
    let Some(shown) = ask(session, &sql).await? else {
        return Ok(None);
    };
    // The `character_set_client` column follows the definition column.
    let at = match what {
        "VIEW" => 1,
        "EVENT" => 3,
        _ => 2,
    };
    let told = shown.cell(at).zip(shown.cell(at + 1));
    if !told.is_some_and(|(definition, charset)| needs_conversion(definition, charset)) {
        return Ok(Some(shown));
    }
    session.run("SET character_set_results = utf8mb4").await?;
    let converted = ask(session, &sql).await;
    session.run("SET character_set_results = NULL").await?;
    // A routine's name is already UTF-8 and is corrupted by the conversion. Keep the original in
    // that case.
    let has_name = |one: &Shown| {
        one.cell(at)
            .is_some_and(|text| name.is_ascii() || text.contains(name))
    };
    Ok(converted?.filter(has_name).or(Some(shown)))
}

async fn ask(session: &mut Session, sql: &str) -> Result<Option<Shown>> {
    match session.row(sql).await {
        Err(failed) if MISSING.contains(&failed.number) => Ok(None),
        row => Ok(Some(Shown {
            row: row?.unwrap_or_default(),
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
