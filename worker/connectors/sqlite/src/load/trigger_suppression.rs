//! Prevents application triggers on target tables from firing on Sterna's writes. The CDC triggers
//! of a job that reads this database must still fire, but SQLite can only disable all triggers at
//! once, except temporary ones. The session therefore gets temporary copies of the CDC triggers.

use std::collections::BTreeSet;

use common::schema::ported_object::ON_UPDATE_TRIGGER_PREFIX;
use connector_base::Result;
use connector_base::api::write_block::BLOCK_TRIGGER_PREFIX;

use crate::connection::session::{SqliteSession, args, cell, quote};

/// Name prefix of Sterna's CDC triggers.
const CDC_TRIGGER_PREFIX: &str = "sterna_";

/// Makes the session fire the current CDC triggers of `tables`, but no application trigger. If
/// triggers stay enabled, `begin_bypass` bypasses the write block.
pub(crate) async fn suppress_triggers(session: &mut SqliteSession, tables: &[&str]) -> Result<()> {
    let tables: BTreeSet<String> = tables
        .iter()
        .map(|table| table.to_ascii_lowercase())
        .collect();
    let (mut captures, mut is_guarded, mut has_others) = (Vec::new(), false, false);
    for (name, sql) in list_triggers(session, "sqlite_master", &tables).await? {
        // An ON UPDATE trigger may stay enabled: the applier reinserts the rows of its table.
        if name.starts_with(BLOCK_TRIGGER_PREFIX) || name.starts_with(ON_UPDATE_TRIGGER_PREFIX) {
            is_guarded = true;
        } else if name.starts_with(CDC_TRIGGER_PREFIX) {
            captures.push(sql.replacen("CREATE", "CREATE TEMP", 1));
        } else {
            has_others = true;
        }
    }
    if has_others || (is_guarded && captures.is_empty()) {
        session.disable_triggers().await?;
    } else if session.fires_triggers().await? {
        return Ok(());
    }
    for (name, _) in list_triggers(session, "sqlite_temp_master", &tables).await? {
        let drop = format!("DROP TRIGGER IF EXISTS temp.{}", quote(&name));
        session.run(&drop, args([])).await?;
    }
    for sql in captures {
        session.run(&sql, args([])).await?;
    }
    Ok(())
}

/// Returns the name and definition of each trigger on `tables`, whose names are in lower case.
async fn list_triggers(
    session: &mut SqliteSession,
    catalog: &str,
    tables: &BTreeSet<String>,
) -> Result<Vec<(String, String)>> {
    let sql = format!(
        "SELECT lower(tbl_name), name, sql FROM {catalog} WHERE type = 'trigger' ORDER BY rowid"
    );
    let mut found = Vec::new();
    for row in session.query(&sql, args([])).await? {
        if tables.contains(&cell::<String>(&row, 0)?) {
            found.push((cell(&row, 1)?, cell(&row, 2)?));
        }
    }
    Ok(found)
}
