//! Settings that not every server has, nor every user may set: those stay as they are.

use super::{Duty, Session};
use crate::connector::mysql::error::Failed;

impl Session {
    /// Sets those that are of use for a `purpose`. Fails only if the server doesn't answer.
    pub async fn try_settings(&mut self, purpose: Duty) -> Result<(), Failed> {
        if self.facts.mariadb {
            return Ok(());
        }
        for setting in tried(purpose) {
            match self.run(&format!("SET SESSION {setting}")).await {
                Err(failed) if failed.number == 0 => return Err(failed),
                _ => {}
            }
        }
        Ok(())
    }
}

/// What MySQL 8 and newer may do to tables by themselves, and hide of them. Some of it asks for a right
/// (SESSION_VARIABLES_ADMIN); `sterna check` says where that matters.
fn tried(purpose: Duty) -> &'static [&'static str] {
    match purpose {
        // A key that the log has and the catalogue hides would look like an altered table.
        Duty::Read => &["show_gipk_in_create_table_and_information_schema = 1"],
        Duty::Load => &[],
        Duty::Define => &[
            "show_gipk_in_create_table_and_information_schema = 1",
            "sql_generate_invisible_primary_key = 0",
            "sql_require_primary_key = 0",
            "restrict_fk_on_non_standard_key = 0",
        ],
    }
}
