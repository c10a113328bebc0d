//! Opens sessions, from the pool where possible, and returns them to the pool after use.
//!
//! Setup takes one round trip, which also proves that the connection is alive and reaches the pinned
//! server. It assumes the endpoint's last known [`ServerProfile`], and is repeated if that was wrong.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::JobUid;
use common::base::limits;
use common::base::remedy::{Action, Remedy};
use connector_base::shared::connection::own_statement_counts;
use connector_base::shared::connection::pool::{self, RecentSetup, Reservation};
use connector_base::shared::connection::server_instance_pin::{
    InstanceObservation, number_column, text_column,
};
use connector_base::shared::lock_yield::SessionWatch;
use connector_base::{Error, Role};
use futures::FutureExt;
use mysql_async::Conn;
use mysql_async::consts::StatusFlags;
use tokio::time::timeout;

use super::host_state::check_host;
use super::instance_identity::{self, GALERA_INSTANCE_QUERY, INSTANCE_QUERY};
use super::{
    GALERA_SYNC_WAIT, MysqlHost, MysqlServerInfo, MysqlSession, SessionUse, SqlSession, TextRow,
    may_be_galera, optional_settings, session_setup_sql,
};
use crate::connection::handshake::MysqlConnectOptions;
use crate::connection::quote::quote_ident;
use crate::error::{MysqlError, NO_SUCH_VARIABLE, TOO_MANY_CONNECTIONS, classify};

/// The queries for a [`ServerProfile`]. LIMIT overrides `sql_select_limit`, which may not have been
/// reset yet. Not every server has the variables of the last two.
const PROFILE_QUERIES: [&str; 3] = [
    "SELECT @@version, @@local_infile, @@max_allowed_packet, CONNECTION_ID(), @@log_bin LIMIT 1",
    "SELECT @@SESSION.binlog_format LIMIT 1",
    "SELECT @@wsrep_on, @@wsrep_provider LIMIT 1",
];

/// The properties of a server on which the setup statements depend.
#[derive(Clone, PartialEq, Eq)]
struct ServerProfile {
    version: String,
    logs_statements: bool,
    galera: bool,
}

fn known_profiles() -> MutexGuard<'static, BTreeMap<String, ServerProfile>> {
    static PROFILES: Mutex<BTreeMap<String, ServerProfile>> = Mutex::new(BTreeMap::new());
    PROFILES.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ServerProfile {
    /// Returns the required setup statements, of which the last identifies the server, and the
    /// optional ones.
    fn setup_statements(
        &self,
        host: &MysqlHost,
        purpose: SessionUse,
    ) -> (Vec<String>, Vec<String>) {
        // InnoDB rejects writes in READ COMMITTED with statement-based binary logging.
        let isolation = if purpose != SessionUse::Read && self.logs_statements {
            "REPEATABLE READ"
        } else {
            "READ COMMITTED"
        };
        let mariadb = self.version.contains("MariaDB");
        let mut required = session_setup_sql(mariadb, &self.version, purpose, isolation).to_vec();
        // USE also reloads the account's privileges on the database.
        required.push(format!("USE {}", quote_ident(&host.database)));
        if self.galera {
            required.extend([GALERA_SYNC_WAIT, GALERA_INSTANCE_QUERY].map(str::to_owned));
        } else {
            required.push(INSTANCE_QUERY.to_owned());
        }
        (required, optional_settings(mariadb, purpose))
    }
}

/// A kind of connection that [`MysqlHost::connect_session`] can open.
#[async_trait]
pub(crate) trait Connect: SqlSession + Sized {
    /// Authenticates at one host of the endpoint `host`.
    async fn connect(
        options: &MysqlConnectOptions,
        host: &MysqlHost,
        role: Role,
    ) -> mysql_async::Result<Self>;

    /// Configures the session for `purpose`, with [`apply_settings`].
    async fn set_up(&mut self, host: &MysqlHost, purpose: SessionUse) -> Result<(), MysqlError>;
}

impl MysqlHost {
    /// Returns a session configured for `purpose`, from the pool or newly connected.
    pub async fn open(&self, role: Role, purpose: SessionUse) -> Result<MysqlSession, MysqlError> {
        Box::pin(self.open_reserved(role, purpose, None)).await
    }

    /// Returns a target session that will be recorded in the job's fence. Only the same job can
    /// reuse it, and only for the same purpose.
    pub(crate) async fn open_for_job(
        &self,
        job: &JobUid,
        purpose: SessionUse,
    ) -> Result<MysqlSession, MysqlError> {
        let reservation = match purpose {
            SessionUse::Load => Reservation::Partitions(job.clone()),
            _ => Reservation::Tasks(job.clone()),
        };
        Box::pin(self.open_reserved(Role::Target, purpose, Some(reservation))).await
    }

    /// Closes the pooled connections and opens a session that is not pooled, so that the current
    /// global privileges and server defaults apply.
    pub(crate) async fn open_new(
        &self,
        role: Role,
        purpose: SessionUse,
    ) -> Result<MysqlSession, MysqlError> {
        self.pool.close_idle();
        Box::pin(self.connect_session(role, purpose)).await
    }

    async fn open_reserved(
        &self,
        role: Role,
        purpose: SessionUse,
        reservation: Option<Reservation>,
    ) -> Result<MysqlSession, MysqlError> {
        let mut pooled = self.pool.take::<MysqlSession>(reservation.as_ref()).await;
        if let Some((session, _)) = &mut pooled {
            session.role = role;
            let setup = timeout(pool::REUSE_TIMEOUT, async {
                if let Some(requirement) = self.options.requirement() {
                    check_host(session, &self.name, &self.database, requirement).await?;
                }
                Ok::<_, Error>(session.set_up(self, purpose).await?)
            });
            let setup = setup.await;
            if !matches!(setup, Ok(Ok(()))) {
                // If one pooled connection is dead, the others probably are too.
                self.pool.close_idle();
                pooled = None;
            }
        }
        let (mut session, mut ticket) = match pooled {
            Some(pooled) => pooled,
            None => (
                self.connect_session(role, purpose).await?,
                self.pool.new_ticket(),
            ),
        };
        ticket.reservation = reservation;
        session.ticket = Some(ticket);
        Ok(session)
    }

    /// Opens a new connection to the first host that qualifies, and configures it for `purpose`.
    pub(crate) async fn connect_session<S: Connect>(
        &self,
        role: Role,
        purpose: SessionUse,
    ) -> Result<S, MysqlError> {
        if let [only] = self.options.all() {
            let mut session: S = self.connect_host(only, role).await?;
            session.set_up(self, purpose).await?;
            return Ok(session);
        }
        let chosen = self.options.choose(|host, requirement| async move {
            let mut session: S = self.connect_host(host, role).await?;
            check_host(&mut session, &host.name(), &self.database, requirement).await?;
            session.set_up(self, purpose).await?;
            Ok(session)
        });
        let chosen = Box::pin(chosen).await;
        chosen.map_err(|error| MysqlError { number: 0, error })
    }

    fn with_creation_remedy(&self, mut error: Error, role: Role) -> Error {
        let name = quote_ident(&self.database);
        if self.selection.is_none() || error.failure.code != Code::NoSuchDatabase {
            return error.or_make(role, &name);
        }
        error.failure.what += "; the job needs this database to move and block the others";
        let fix = format!("CREATE DATABASE {name}; -- it may stay empty");
        error
            .failure
            .add_remedies([Remedy::step(fix).then(Action::Resume)]);
        error
    }

    /// Makes one attempt to open a session that has no settings yet.
    pub(crate) async fn connect_once<S: Connect>(
        &self,
        host: &MysqlConnectOptions,
        role: Role,
    ) -> Result<S, MysqlError> {
        let deadline = Duration::from_millis(limits::CONNECT_DEADLINE_MS);
        let (name, mut options) = (host.name(), host.clone());
        options.database.clone_from(&self.database);
        match timeout(deadline, S::connect(&options, self, role)).await {
            Ok(connected) => connected.map_err(|error| classify(&error, &name, role)),
            Err(_) => Err(MysqlError::timed_out(&name, "connecting")),
        }
    }

    /// Like [`MysqlHost::connect_once`], but waits briefly if the server has too many connections.
    async fn connect_host<S: Connect>(
        &self,
        host: &MysqlConnectOptions,
        role: Role,
    ) -> Result<S, MysqlError> {
        let started = Instant::now();
        loop {
            let failed = match self.connect_once(host, role).await {
                Ok(session) => return Ok(session),
                Err(failed) => failed,
            };
            let is_full = TOO_MANY_CONNECTIONS.contains(&failed.number);
            if !(is_full && self.pool.wait_for_free_slot(&failed.error, started).await) {
                let error = self.with_creation_remedy(failed.error, role);
                return Err(MysqlError { error, ..failed });
            }
        }
    }
}

impl MysqlSession {
    fn new(conn: Conn, name: String, role: Role) -> MysqlSession {
        MysqlSession {
            conn: Some(conn),
            host: None,
            name,
            role,
            is_busy: false,
            watch: SessionWatch::default(),
            global_variables: None,
            info: MysqlServerInfo::default(),
            ticket: None,
            is_modified: false,
            read_setup: None,
            supports_bulk: false,
            may_be_killed: false,
            metadata: None,
            server_start: None,
        }
    }
}

#[async_trait]
impl Connect for MysqlSession {
    async fn connect(
        options: &MysqlConnectOptions,
        host: &MysqlHost,
        role: Role,
    ) -> mysql_async::Result<Self> {
        let conn = options.connect_driver().await?;
        Ok(MysqlSession::new(conn, host.name.clone(), role))
    }

    async fn set_up(&mut self, host: &MysqlHost, purpose: SessionUse) -> Result<(), MysqlError> {
        self.host = Some(Box::new(host.clone()));
        let is_valid = |setup: &RecentSetup| setup.is_valid_for(host.instance.as_ref());
        if purpose == SessionUse::Read && self.read_setup.as_ref().is_some_and(is_valid) {
            self.watch = SessionWatch::new(host, self.info.connection_id);
            return Ok(());
        }
        if self.is_modified {
            own_statement_counts::record_statement(&self.name);
            let reset = timeout(pool::REUSE_TIMEOUT, self.conn()?.reset()).await;
            if !self.handle_result(reset, "resetting the session")? {
                self.close();
            }
        }
        let instance;
        (self.info, instance) = apply_settings(self, host, purpose).await?;
        self.read_setup = Some(RecentSetup::new(instance));
        self.watch = SessionWatch::new(host, self.info.connection_id);
        self.is_modified = purpose != SessionUse::Read;
        Ok(())
    }
}

/// Sets the session's variables for `purpose`, and returns the server's properties and identity. Fails
/// if the job expects a different server.
pub(crate) async fn apply_settings(
    session: &mut dyn SqlSession,
    host: &MysqlHost,
    purpose: SessionUse,
) -> Result<(MysqlServerInfo, InstanceObservation), MysqlError> {
    let mut assumed = known_profiles().get(&host.name).cloned();
    // A session's profile is constant, so this ends once all of it has been queried.
    let (mut info, results) = loop {
        let statements = assumed
            .as_ref()
            .map(|profile| profile.setup_statements(host, purpose));
        let (mut statements, optional) = statements.unwrap_or_default();
        let (required, settings) = (statements.len(), statements.len() + optional.len());
        let skips_galera = assumed
            .as_ref()
            .is_some_and(|profile| !may_be_galera(&profile.version));
        let queries = &PROFILE_QUERIES[..PROFILE_QUERIES.len() - usize::from(skips_galera)];
        statements.extend(optional);
        statements.extend(queries.iter().copied().map(str::to_owned));
        let mut results = session.run_each(&statements).await?;
        let (info, found) = parse_profile(&results[settings..])?;
        if assumed.as_ref() == Some(&found) {
            results.truncate(required);
            break (info, results);
        }
        known_profiles().insert(host.name.clone(), found.clone());
        assumed = Some(found);
    };
    let mut rows = results.into_iter().collect::<Result<Vec<_>, _>>()?;
    let instance = rows.pop().unwrap_or_default();
    let sighting = InstanceObservation::parse(&instance);
    instance_identity::verify_instance(host, session, &info, sighting).await?;
    info.local_infile &= !host.no_infile;
    Ok((info, InstanceObservation::parse(&instance)))
}

/// Parses the results of [`PROFILE_QUERIES`].
fn parse_profile(
    results: &[Result<TextRow, MysqlError>],
) -> Result<(MysqlServerInfo, ServerProfile), MysqlError> {
    let row = |at: usize| match results.get(at) {
        Some(Err(failed)) if failed.number == NO_SUCH_VARIABLE => Ok(TextRow::new()),
        Some(result) => result.clone(),
        None => Ok(TextRow::new()),
    };
    let (server, binlog_format, wsrep) = (row(0)?, row(1)?, row(2).unwrap_or_default());
    let version = text_column(&server, 0);
    let info = MysqlServerInfo {
        mariadb: version.contains("MariaDB"),
        version: version.clone(),
        local_infile: text_column(&server, 1) == "1",
        max_allowed_packet: text_column(&server, 2).parse().unwrap_or(1 << 20),
        connection_id: number_column(&server, 3),
        galera: text_column(&wsrep, 0) == "1" && !["", "none"].contains(&&*text_column(&wsrep, 1)),
    };
    let profile = ServerProfile {
        version,
        logs_statements: text_column(&server, 4) == "1"
            && text_column(&binlog_format, 0).eq_ignore_ascii_case("STATEMENT"),
        galera: info.galera,
    };
    Ok((info, profile))
}

impl Drop for MysqlSession {
    fn drop(&mut self) {
        if self.is_busy {
            self.close();
        }
        let metadata = self.cached_metadata();
        let Some(conn) = self.conn.take() else { return };
        let unfinished =
            StatusFlags::SERVER_STATUS_IN_TRANS | StatusFlags::SERVER_MORE_RESULTS_EXISTS;
        let is_idle = conn
            .last_ok_packet()
            .is_some_and(|ok| !ok.status_flags().intersects(unfinished));
        let Some(ticket) = self
            .ticket
            .take()
            .filter(|_| is_idle && !self.may_be_killed)
        else {
            // COM_QUIT keeps the server from logging an aborted connection, and counts in `Questions`.
            own_statement_counts::record_statement(&self.name);
            let _ = conn.disconnect().now_or_never();
            return;
        };
        let mut idle = MysqlSession::new(conn, std::mem::take(&mut self.name), self.role);
        idle.is_modified = self.is_modified;
        idle.read_setup = self.read_setup.take().filter(|_| !self.is_modified);
        idle.info = std::mem::take(&mut self.info);
        idle.supports_bulk = self.supports_bulk;
        idle.metadata = metadata;
        idle.server_start = self.server_start;
        ticket.put(async { Some(idle) });
    }
}
