//! Sets up a new or pooled connection in one round trip, which also proves that the connection is
//! alive and reaches the pinned server, and returns the connection to the pool after use.

use connector_base::shared::connection::pool::RecentSetup;
use connector_base::shared::connection::server_instance_pin::{
    InstanceObservation, number_column, text_column,
};
use connector_base::shared::lock_yield::SessionWatch;

use super::instance_identity::{self, RUNTIME_ID_QUERY};
use super::{PgEndpoint, PgPurpose, PgServerInfo, PgSession, TextRow};
use crate::connection::quote::{ident, quote_literal};
use crate::connection::session_settings::{
    HAS_SQL_FUNCTIONS, RESET_SESSION, RESTORE_SEARCH_PATH, bypass_cutover_read_only,
    session_settings,
};
use crate::connection::version::{Feature, ServerVersion};
use crate::error::PgError;

/// Not every platform supports this setting. Without it, the server detects a lost client on its
/// next write.
const CHECK_CLIENT: &str = "SET client_connection_check_interval = 5000";

/// The schemas of extensions, which contain the operators of their types, as a `search_path` suffix.
const EXTENSION_SCHEMAS: &str = "coalesce((SELECT string_agg(', ' || quote_ident(nspname), '' ORDER BY nspname) \
    FROM pg_namespace WHERE nspname <> 'pg_catalog' AND oid IN (SELECT extnamespace FROM pg_extension)), '')";

const HAS_EVENT_TRIGGERS: &str = "EXISTS (SELECT FROM pg_catalog.pg_event_trigger t WHERE evtenabled = 'O' AND \
    NOT EXISTS (SELECT FROM pg_catalog.pg_depend WHERE classid = t.tableoid AND objid = t.oid AND deptype = 'e'))";

impl PgSession {
    /// Keeps the user's event triggers from firing for this session's DDL. A row that an audit trigger
    /// writes on the inactive side would collide with a replicated one.
    pub(crate) async fn suppress_event_triggers(&mut self) -> Result<(), PgError> {
        if self.server.has_event_triggers {
            self.try_replica_role().await?;
        }
        Ok(())
    }

    /// Sets `session_replication_role` if the account may.
    pub(crate) async fn try_replica_role(&mut self) -> Result<(), PgError> {
        match self.run("SET session_replication_role = replica").await {
            Err(failed) if failed.is_fatal() => Err(failed),
            _ => Ok(()),
        }
    }

    /// Applies the settings for `purpose`, and returns whether the connection may be pooled.
    pub(super) async fn set_up(
        &mut self,
        host: &PgEndpoint,
        purpose: PgPurpose,
        is_reused: bool,
    ) -> Result<bool, PgError> {
        let supported = self
            .server
            .version_num
            .require(Feature::Source, "by Sterna");
        supported.map_err(|failure| PgError {
            sqlstate: String::new(),
            error: connector_base::Error::refused(failure),
        })?;
        let is_valid = |setup: &RecentSetup| setup.is_valid_for(host.instance.as_ref());
        if purpose == PgPurpose::Read && self.read_setup.as_ref().is_some_and(is_valid) {
            self.watch = SessionWatch::new(host, self.server.pid);
            return Ok(true);
        }
        let mut sql = self.setup_statements(host, purpose, is_reused).join("; ");
        if is_reused {
            sql = format!("{RESET_SESSION}; {sql}");
        }
        let check_client = if self.server.has(Feature::ClientConnectionCheck) {
            CHECK_CLIENT
        } else {
            ""
        };
        let with_optional = format!("{sql}; {check_client}; {RUNTIME_ID_QUERY}");
        let (rows, runtime_id) = match self.rows(&with_optional).await {
            Ok(mut rows) => {
                let runtime_id = rows.pop();
                (rows, runtime_id)
            }
            Err(failed) if failed.is_fatal() => return Err(failed),
            Err(_) => {
                let rows = self.rows(&sql).await?;
                let _ = self.run(CHECK_CLIENT).await;
                (rows, None)
            }
        };
        let info = rows.last().cloned().unwrap_or_default();
        if is_reused && text_column(&info, 8) != "true" {
            let what = format!("{}: a pooled session has an open transaction", self.name);
            return Err(PgError::unreachable(what));
        }
        let is_path_restored = self.server.has_sql_functions;
        self.server = parse_server_info(&info, rows.get(1));
        self.watch = SessionWatch::new(host, self.server.pid);
        if purpose == PgPurpose::Read && !is_path_restored && self.server.has_sql_functions {
            self.run(RESTORE_SEARCH_PATH).await?;
        }
        if purpose == PgPurpose::Ddl {
            Box::pin(self.suppress_event_triggers()).await?;
        }
        let instance = runtime_id.as_deref().filter(|_| purpose == PgPurpose::Read);
        self.read_setup = instance
            .map(InstanceObservation::parse)
            .map(RecentSetup::new);
        instance_identity::confirm_instance(host, self, runtime_id).await?;
        self.needs_cleanup = purpose == PgPurpose::Load;
        // A session that started in a read-only database stays read-only after the database setting
        // is reset.
        Ok(rows.first().is_some_and(|row| text_column(row, 0) == "off"))
    }

    /// The first result row is the read-only default. The second and the last are for
    /// [`parse_server_info`].
    fn setup_statements(
        &self,
        host: &PgEndpoint,
        purpose: PgPurpose,
        is_reused: bool,
    ) -> Vec<String> {
        let mut statements = vec![
            "SHOW default_transaction_read_only".to_owned(),
            "SHOW TimeZone".to_owned(),
            session_settings(purpose, self.role),
        ];
        let mut path = quote_literal(&ident(&host.schema));
        if purpose == PgPurpose::Load {
            path = format!("{path} || {EXTENSION_SCHEMAS}");
        }
        if purpose != PgPurpose::Read {
            // A session with a read-only default is never reused.
            statements.extend((!is_reused).then(bypass_cutover_read_only));
            statements.push(format!("SELECT set_config('search_path', {path}, false)"));
        } else if self.server.has_sql_functions {
            statements.push(RESTORE_SEARCH_PATH.to_owned());
        }
        let has_event_triggers = if purpose == PgPurpose::Read {
            "false"
        } else {
            HAS_EVENT_TRIGGERS
        };
        // Querying the `pg_stat_activity` view would cost more than the rest of the session setup.
        statements.push(format!(
            "SELECT current_setting('server_version'), \
            current_setting('server_version_num'), current_setting('server_encoding'), \
            pg_is_in_recovery()::text, current_setting('max_prepared_transactions'), \
            pg_backend_pid()::text, (SELECT (extract(epoch FROM backend_start) * 1000000)::int8::text \
            FROM pg_catalog.pg_stat_get_activity(pg_backend_pid())), {HAS_SQL_FUNCTIONS}, \
            (transaction_timestamp() = statement_timestamp())::text, {has_event_triggers}::text"
        ));
        statements
    }

    /// Returns the statement that releases advisory locks and flushes statistics, as a disconnect
    /// would. Write detection on the target relies on the statistics.
    pub(crate) fn cleanup_sql(&self) -> &'static str {
        if self.server.has(Feature::StatisticsFlush) {
            "SELECT pg_catalog.pg_advisory_unlock_all(), pg_catalog.pg_stat_force_next_flush()"
        } else {
            "SELECT pg_catalog.pg_advisory_unlock_all()"
        }
    }
}

fn parse_server_info(row: &TextRow, zone: Option<&TextRow>) -> PgServerInfo {
    PgServerInfo {
        version: text_column(row, 0),
        version_num: ServerVersion(number_column(row, 1) as u32),
        server_encoding: text_column(row, 2),
        in_recovery: text_column(row, 3) == "true",
        max_prepared_transactions: number_column(row, 4) as u32,
        pid: number_column(row, 5),
        started_us: number_column(row, 6),
        has_sql_functions: text_column(row, 7) == "true",
        has_event_triggers: text_column(row, 9) == "true",
        time_zone: zone.map(|zone| text_column(zone, 0)).unwrap_or_default(),
    }
}

impl Drop for PgSession {
    fn drop(&mut self) {
        let metadata = self.cached_metadata();
        let (Some(conn), Some(ticket)) = (self.conn.take(), self.ticket.take()) else {
            return;
        };
        if self.busy || self.in_transaction || self.may_be_killed {
            return;
        }
        let cleanup = self.needs_cleanup.then(|| self.cleanup_sql());
        let mut idle = PgSession::new(conn, std::mem::take(&mut self.name), self.role);
        idle.metadata = metadata;
        idle.read_setup = self.read_setup.take();
        idle.server = std::mem::take(&mut self.server);
        ticket.put(async move {
            if let Some(sql) = cleanup {
                idle.run(sql).await.ok()?;
            }
            Some(idle)
        });
    }
}
