//! Optional session settings.

use super::{Duty, Session};
use crate::connector::mysql::error::Failed;

impl Session {
    /// Applies the optional session settings for `purpose`, ignoring those that the server rejects.
    /// Fails only on connection errors.
    pub async fn try_settings(&mut self, purpose: Duty) -> Result<(), Failed> {
        let settings = if self.facts.mariadb {
            tried_mariadb(purpose)
        } else {
            tried(purpose)
        };
        // One round trip is enough unless the server rejects one of them.
        if settings.len() > 1 && self.try_set(&settings.join(", ")).await? {
            return Ok(());
        }
        for setting in settings {
            self.try_set(setting).await?;
        }
        Ok(())
    }

    /// Returns whether the server accepted the assignments.
    async fn try_set(&mut self, assignments: &str) -> Result<bool, Failed> {
        match self.run(&format!("SET SESSION {assignments}")).await {
            Err(failed) if failed.number == 0 => Err(failed),
            result => Ok(result.is_ok()),
        }
    }
}

/// Returns the optional settings for MariaDB, whose variables were added in minor releases or are
/// deprecated.
fn tried_mariadb(purpose: Duty) -> &'static [&'static str] {
    match purpose {
        Duty::Read => &[],
        // A rounded value is only reported as a note.
        Duty::Load => &["note_verbosity = 'basic'"],
        Duty::Define => &[
            "alter_algorithm = 'DEFAULT'",
            "old_mode = 'UTF8_IS_UTF8MB3'",
        ],
    }
}

/// Returns the optional settings that stop MySQL 8 and later from implicitly changing or hiding
/// parts of table definitions. Some require `SESSION_VARIABLES_ADMIN`; `sterna check` reports when
/// that matters.
fn tried(purpose: Duty) -> &'static [&'static str] {
    match purpose {
        // An invisible primary key that is in the binlog but hidden in the catalog would look like
        // schema drift.
        Duty::Read => &[
            "show_gipk_in_create_table_and_information_schema = 1",
            "show_create_table_verbosity = 0",
        ],
        Duty::Load => &["max_error_count = 1024"],
        Duty::Define => &[
            "show_gipk_in_create_table_and_information_schema = 1",
            "sql_generate_invisible_primary_key = 0",
            "sql_require_primary_key = 0",
            "restrict_fk_on_non_standard_key = 0",
        ],
    }
}
