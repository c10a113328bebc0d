//! Triggers of tables that rows are written to: they don't act on what is written here. Those by
//! which a job follows this very file must, and SQLite has one switch for all.

use common::code::Code;

use super::session::{Session, args, cell, quote};
use crate::connector::guard::GUARDS;
use crate::connector::{Error, Result};

/// Begins the names of the triggers by which files are followed.
const OURS: &str = "sterna_";

/// Switches the tables' triggers off for the session, or refuses to write where that can't be. Where they
/// stay on, guards are passed by [`super::gate::pass`].
pub async fn quiet(session: &mut Session, tables: &[&str]) -> Result<()> {
    let sql = "SELECT name, tbl_name FROM sqlite_master WHERE type = 'trigger' ORDER BY rowid";
    let (mut followed, mut guarded) = (false, false);
    let mut others = Vec::new();
    for row in session.rows(sql, args([])).await? {
        let (name, table): (String, String) = (cell(&row, 0)?, cell(&row, 1)?);
        if !tables.iter().any(|one| one.eq_ignore_ascii_case(&table)) {
            continue;
        }
        if name.starts_with(GUARDS) {
            guarded = true;
        } else if name.starts_with(OURS) {
            followed = true;
        } else {
            others.push(name);
        }
    }
    if !followed && (guarded || !others.is_empty()) {
        session.switch_triggers_off().await?;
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
