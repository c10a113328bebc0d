//! SHOW CREATE of what isn't a table. The server keeps a definition in the character set of the client that made it.

use super::super::quote::ident;
use super::super::session::{Session, TextRow};
use crate::connector::Result;

/// One answer of SHOW CREATE.
pub struct Shown {
    row: TextRow,
}

impl Shown {
    pub fn cell(&self, at: usize) -> Option<&str> {
        self.row.get(at)?.as_deref()
    }
}

/// The server's errors of a table, routine, trigger, event or sequence that isn't there.
const MISSING: [u16; 5] = [1146, 1305, 1360, 1539, 4091];

/// None = it was dropped since it was listed.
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
    // The client's character set follows the definition.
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
    // A routine's own name is in UTF-8 already, and converted all the same.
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

/// A text that is no UTF-8 was read as digits. One behind an introducer means its bytes, which must stay.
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
