//! Runs the user's expressions in the database's time zone: constraints, index expressions, generated
//! columns and materialized views.
//!
//! Values and definitions are still exchanged in UTC. Queries switch to UTC for their own duration, and
//! every `timestamptz` value that Sterna writes has an offset.

use std::borrow::Cow;

use common::base::limits;
use connector_base::shared::recovery::StatementOutput;

use super::PgSession;
use crate::connection::version::query_rewrite::adapt_statements;
use crate::error::PgError;

const SET_UTC: &str = "SET TimeZone = 'UTC'";
const SET_DATABASE_ZONE: &str = "SET TimeZone = DEFAULT";

impl PgSession {
    /// Returns the time zone of an ordinary session. Implements `Monitor::default_time_zone`.
    pub(crate) fn default_time_zone(&self) -> String {
        let zone = &self.server.time_zone;
        match zone.trim_start_matches("Etc/") {
            "UTC" | "GMT" | "UCT" | "Universal" | "Zulu" => "UTC".to_owned(),
            // PostgreSQL counts a bare offset west of UTC, so it must not pass for an ISO offset.
            _ if zone.starts_with(['+', '-']) => format!("UTC{zone}"),
            _ => zone.clone(),
        }
    }

    /// Gives statements the time zone of an ordinary session. No transaction may be open, because its
    /// rollback would undo the setting.
    pub(crate) async fn use_database_zone(&mut self) -> Result<(), PgError> {
        if self.default_time_zone() != "UTC" {
            Box::pin(self.run(SET_DATABASE_ZONE)).await?;
            self.is_in_local_zone = true;
        }
        Ok(())
    }

    /// Switches to UTC before a COPY TO STDOUT, or back after it.
    pub(crate) async fn switch_to_utc(&mut self, is_utc: bool) -> Result<(), PgError> {
        if self.is_in_local_zone {
            let sql = if is_utc { SET_UTC } else { SET_DATABASE_ZONE };
            Box::pin(self.run(sql)).await?;
        }
        Ok(())
    }

    /// Makes a query run in UTC. If the query fails, the rollback restores the zone.
    pub(super) fn query_in_utc<'a>(&self, sql: Cow<'a, str>) -> Cow<'a, str> {
        if self.is_in_local_zone && (sql.starts_with("SELECT ") || sql.starts_with("WITH ")) {
            return Cow::Owned(format!("{SET_UTC}; {sql}; {SET_DATABASE_ZONE}"));
        }
        sql
    }

    pub(super) async fn run_queries_in_utc(
        &mut self,
        queries: &[String],
    ) -> Result<Vec<StatementOutput>, PgError> {
        let mut statements = vec![SET_UTC.to_owned()];
        // A script that starts with SET is not adapted to older servers.
        for sql in queries {
            statements.push(adapt_statements(sql, self.server.version_num).into_owned());
        }
        statements.push(SET_DATABASE_ZONE.to_owned());
        let mut outputs = self
            .run_statements(&statements, limits::CATALOG_DEADLINE_MS)
            .await?;
        outputs.pop();
        Ok(outputs.split_off(1))
    }
}
