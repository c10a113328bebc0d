//! Prevents application triggers on target tables from firing on Sterna's writes. The CDC triggers
//! of a job that reads this database must still fire, and SQLite can only disable all triggers at
//! once.

use common::base::error_code::Code;
use common::schema::ported_object::ON_UPDATE_TRIGGER_PREFIX;
use connector_base::api::write_block::BLOCK_TRIGGER_PREFIX;
use connector_base::{Error, Result};

use crate::connection::session::{SqliteSession, args, cell, quote};

/// Name prefix of Sterna's CDC triggers.
const CDC_TRIGGER_PREFIX: &str = "sterna_";

/// Disables triggers for the session unless `tables` have CDC triggers. Fails if they have both CDC
/// and application triggers. If triggers stay enabled, `begin_bypass` bypasses the write block.
pub async fn suppress_triggers(session: &mut SqliteSession, tables: &[&str]) -> Result<()> {
    let sql = "SELECT name, tbl_name FROM sqlite_master WHERE type = 'trigger' ORDER BY rowid";
    let (mut followed, mut guarded) = (false, false);
    let mut others = Vec::new();
    for row in session.query(sql, args([])).await? {
        let (name, table): (String, String) = (cell(&row, 0)?, cell(&row, 1)?);
        if !tables.iter().any(|one| one.eq_ignore_ascii_case(&table)) {
            continue;
        }
        // An ON UPDATE trigger may stay enabled: the applier reinserts the rows of its table.
        if name.starts_with(BLOCK_TRIGGER_PREFIX) || name.starts_with(ON_UPDATE_TRIGGER_PREFIX) {
            guarded = true;
        } else if name.starts_with(CDC_TRIGGER_PREFIX) {
            followed = true;
        } else {
            others.push(name);
        }
    }
    if !followed && (guarded || !others.is_empty()) {
        session.disable_triggers().await?;
        return Ok(());
    }
    if others.is_empty() {
        return Ok(());
    }
    let what = format!(
        "trigger {} would fire on the rows that this job writes, and cannot be disabled \
         because another job uses CDC triggers on the target tables",
        others.join(", ")
    );
    let mut error = Error::permanent(Code::CheckFound, what);
    let drops = others
        .iter()
        .map(|name| format!("DROP TRIGGER {}", quote(name)));
    error.failure.fixes.extend(drops);
    Err(error)
}
