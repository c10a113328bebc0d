//! Parses a PostgreSQL endpoint URL and opens sessions to it, reusing pooled connections where
//! possible.

use std::time::{Duration, Instant};

use common::base::error_code::Code;
use common::base::id::JobUid;
use common::base::limits;
use common::engine::server_url::{MAINTENANCE_OPTION, SESSION_ATTRS_OPTION};
use common::spec::job::Endpoint;
use connector_base::shared::connection::buffered_socket::Keepalive;
use connector_base::shared::connection::host_list::{HostList, HostRequirement, HostState};
use connector_base::shared::connection::own_statement_counts;
use connector_base::shared::connection::percent_decoding::decode;
use connector_base::shared::connection::pool::{self, ConnectionPool, Reservation};
use connector_base::shared::connection::secrets::Password;
use connector_base::shared::connection::server_instance_pin::text_column;
use connector_base::{Error, Role};
use tokio::time::timeout;
use url::Url;

use super::{PgPurpose, PgSession, pooler_detection};
use crate::connection::quote::ident;
use crate::connection::session_settings::IS_CUTOVER_READ_ONLY;
use crate::connection::startup::PostgresConnectOptions;
use crate::connection::tls_options::TlsOptions;
use crate::error::{PgError, TOO_MANY_CONNECTIONS};

/// A PostgreSQL database and the settings for connecting to it. It does not implement `Debug`,
/// because it holds the password.
#[derive(Clone)]
pub(crate) struct PgEndpoint {
    pub options: HostList<PostgresConnectOptions>,
    pub database: String,
    /// The default schema: the URL's `?schema=` parameter, or `public`.
    pub schema: String,
    /// The roles whose default privileges apply in full: the URL's `?trusted_roles=` parameter.
    pub trusted_roles: Vec<String>,
    /// The endpoint as `user@host:port/database` with every listed host, for messages.
    pub name: String,
    pub pool: ConnectionPool,
    /// The server instance that every connection must reach, or `None` outside a job.
    pub instance: Option<connector_base::InstancePin>,
}

const TRUSTED_ROLES_OPTION: &str = "trusted_roles";

fn parse_trusted_roles(url: &str) -> Vec<String> {
    let query = url.split_once('?').map_or("", |(_, query)| query);
    let mut roles = Vec::new();
    for (key, list) in url::form_urlencoded::parse(query.as_bytes()) {
        if key == TRUSTED_ROLES_OPTION {
            roles.extend(list.split(',').map(str::to_owned));
        }
    }
    roles
}

fn invalid_url(reason: &str) -> Error {
    Error::permanent(Code::Usage, format!("invalid PostgreSQL URL: {reason}"))
}

/// Applies one of libpq's `keepalives` parameters. A time or count of 0 selects the default.
fn set_keepalive(keepalive: &mut Keepalive, name: &str, value: &str) -> Result<(), Error> {
    // The limits are those of Linux.
    let up_to = |max: u32| match value.parse() {
        Ok(0) => Ok(None),
        Ok(number) if number <= max => Ok(Some(number)),
        _ => Err(invalid_url(&format!(
            "{name} must be a number from 0 to {max}"
        ))),
    };
    let seconds = |number: u32| Duration::from_secs(number.into());
    match name {
        "keepalives" => keepalive.is_disabled = value == "0",
        "keepalives_idle" => keepalive.idle = up_to(32_767)?.map(seconds),
        "keepalives_interval" => keepalive.interval = up_to(32_767)?.map(seconds),
        "keepalives_count" => keepalive.probes = up_to(127)?,
        _ => return Err(invalid_url(&format!("unsupported parameter {name:?}"))),
    }
    Ok(())
}

/// Parses a URL with a single host into its connection settings and default schema.
fn parse_host(url: &str, password: Password) -> Result<(PostgresConnectOptions, String), Error> {
    let url = Url::parse(url).map_err(|error| invalid_url(&error.to_string()))?;
    let text = |part: &str| {
        decode(part).ok_or_else(|| invalid_url("a percent-encoded component is not valid UTF-8"))
    };
    let user = match url.username() {
        "" => {
            return Err(invalid_url(
                "the user name is missing (expected postgres://USER@HOST/DATABASE)",
            ));
        }
        user => text(user)?,
    };
    let mut host = match url.host() {
        None => "localhost".to_owned(),
        Some(url::Host::Ipv6(address)) => address.to_string(),
        Some(host) => text(&host.to_string())?,
    };
    let port = url.port().unwrap_or(5432);
    let database = text(url.path().trim_start_matches('/'))?;
    if database.is_empty() {
        return Err(invalid_url(
            "the database name is missing (expected postgres://USER@HOST/DATABASE)",
        ));
    }
    let (mut schema, mut keepalive) = ("public".to_owned(), Keepalive::default());
    let (mut tls, mut address) = (TlsOptions::default(), None);
    for (key, value) in url.query_pairs() {
        match (key.as_ref(), value.as_ref()) {
            ("schema", "") => return Err(invalid_url("the schema parameter is empty")),
            ("schema", name) => schema = name.to_owned(),
            ("host", directory) if directory.starts_with('/') => host = directory.to_owned(),
            ("hostaddr", text) => {
                let invalid = |_| invalid_url("hostaddr is not an IP address");
                address = Some(text.parse().map_err(invalid)?);
            }
            ("sslrootcert", path) => tls.root_certificate = Some(path.into()),
            ("sslcert", path) => tls.certificate = Some(path.into()),
            ("sslkey", path) => tls.key = Some(path.into()),
            ("sslmode", mode) => tls.mode = Some(mode.to_owned()),
            ("channel_binding", policy) => tls.channel_binding = Some(policy.to_owned()),
            (MAINTENANCE_OPTION | SESSION_ATTRS_OPTION | TRUSTED_ROLES_OPTION, _) => {}
            (other, value) => set_keepalive(&mut keepalive, other, value)?,
        }
    }
    let options = PostgresConnectOptions {
        host,
        address,
        port,
        keepalive,
        user,
        database,
        password,
        tls: tls.resolve().map_err(|why| invalid_url(&why))?,
        options: std::env::var("PGOPTIONS").unwrap_or_default(),
    };
    Ok((options, schema))
}

/// Fails if the server does not meet `requirement`. The result does not depend on session settings.
async fn check_host(
    session: &mut PgSession,
    name: &str,
    requirement: HostRequirement,
) -> Result<(), Error> {
    let sql = format!(
        "SELECT pg_catalog.pg_is_in_recovery()::text, (reset_val = 'on' AND NOT {IS_CUTOVER_READ_ONLY})::text \
         FROM pg_catalog.pg_settings WHERE name = 'default_transaction_read_only'"
    );
    let row = session.row(&sql).await?.unwrap_or_default();
    let is_standby = text_column(&row, 0) == "true";
    let state = HostState {
        is_standby,
        is_read_only: is_standby || text_column(&row, 1) == "true",
    };
    requirement.check(name, state)
}

impl PgEndpoint {
    /// Parses
    /// `postgres://user@host:port,…/database?schema=…&sslmode=…&sslrootcert=…&host=/socket/dir`.
    pub(crate) fn new(endpoint: &Endpoint, password: Password) -> Result<PgEndpoint, Error> {
        let mut schema = String::new();
        let options = HostList::parse(&endpoint.url, &password, |url, password| {
            let options;
            (options, schema) = parse_host(url, password)?;
            Ok(options)
        })?;
        let addresses = Vec::from_iter(options.all().iter().map(|host| host.host_and_port()));
        Ok(PgEndpoint {
            name: format!(
                "{}@{}/{}",
                options.user,
                addresses.join(","),
                options.database
            ),
            database: options.database.clone(),
            options,
            schema,
            trusted_roles: parse_trusted_roles(&endpoint.url),
            pool: ConnectionPool::new(endpoint, password.current()?.as_ref()),
            instance: None,
        })
    }

    /// Returns `schema`, or the endpoint's default schema for `None`.
    pub(crate) fn schema_of<'a>(&'a self, schema: Option<&'a str>) -> &'a str {
        schema.unwrap_or(&self.schema)
    }

    /// Returns a session configured for `purpose`, from the pool or newly connected.
    pub(crate) async fn open(&self, role: Role, purpose: PgPurpose) -> Result<PgSession, PgError> {
        match self.take_pooled(role, purpose, None).await {
            Some(session) => Ok(session),
            None => self.connect_session(role, purpose).await,
        }
    }

    /// Returns a target session that will be recorded in the job's fence. Only the same job can
    /// reuse it, and only for the same purpose.
    pub(crate) async fn open_for_job(
        &self,
        job: &JobUid,
        purpose: PgPurpose,
    ) -> Result<PgSession, PgError> {
        let job = match purpose {
            PgPurpose::Load => Reservation::Partitions(job.clone()),
            _ => Reservation::Tasks(job.clone()),
        };
        let mut session = match self.take_pooled(Role::Target, purpose, Some(&job)).await {
            Some(session) => session,
            None => self.connect_session(Role::Target, purpose).await?,
        };
        if let Some(ticket) = &mut session.ticket {
            ticket.reservation = Some(job);
        }
        Ok(session)
    }

    async fn take_pooled(
        &self,
        role: Role,
        purpose: PgPurpose,
        job: Option<&Reservation>,
    ) -> Option<PgSession> {
        let (mut session, ticket) = self.pool.take::<PgSession>(job).await?;
        session.role = role;
        let setup = timeout(pool::REUSE_TIMEOUT, async {
            if let Some(requirement) = self.options.requirement() {
                check_host(&mut session, &self.name, requirement).await?;
            }
            Ok::<_, Error>(session.set_up(self, purpose, true).await?)
        });
        let setup = setup.await;
        if !matches!(setup, Ok(Ok(true))) {
            // If one pooled connection is dead, the others probably are too.
            self.pool.close_idle();
            return None;
        }
        session.ticket = Some(ticket);
        Some(session)
    }

    /// Closes the pooled connections and opens a new session, so that the current role and database
    /// settings apply.
    pub(crate) async fn open_new(
        &self,
        role: Role,
        purpose: PgPurpose,
    ) -> Result<PgSession, PgError> {
        self.pool.close_idle();
        self.connect_session(role, purpose).await
    }

    /// Returns the listed hosts that the job does not use. They share this endpoint's pool, so their
    /// sessions must come from [`PgEndpoint::open_bare`].
    pub(crate) fn other_hosts(&self) -> Vec<PgEndpoint> {
        Vec::from_iter(self.options.others().into_iter().map(|options| PgEndpoint {
            name: options.name(),
            options,
            instance: None,
            ..self.clone()
        }))
    }

    /// Opens a session without settings, which does not affect the pool or the choice of a host.
    pub(crate) async fn open_bare(&self) -> Result<PgSession, PgError> {
        let connected = Box::pin(self.options.connect_driver()).await;
        let conn = connected.map_err(|error| error.classify(&self.name, Role::Source))?;
        Ok(PgSession::new(conn, self.name.clone(), Role::Source))
    }

    async fn connect_session(&self, role: Role, purpose: PgPurpose) -> Result<PgSession, PgError> {
        if let [only] = self.options.all() {
            let session = self.connect_host(only, role).await?;
            return self.set_up_new(session, only, purpose).await;
        }
        let chosen = self.options.choose(|host, requirement| async move {
            let mut session = self.connect_host(host, role).await?;
            check_host(&mut session, &host.name(), requirement).await?;
            Ok(self.set_up_new(session, host, purpose).await?)
        });
        Box::pin(chosen).await.map_err(|error| PgError {
            sqlstate: String::new(),
            error,
        })
    }

    /// Opens a session that has no settings yet.
    async fn connect_host(
        &self,
        host: &PostgresConnectOptions,
        role: Role,
    ) -> Result<PgSession, PgError> {
        let deadline = Duration::from_millis(limits::CONNECT_DEADLINE_MS);
        let (name, started) = (host.name(), Instant::now());
        let attempt = || async {
            // The server counts session startup as a transaction.
            own_statement_counts::record_statement(&self.name);
            let connected = Box::pin(host.connect_driver()).await;
            connected.map_err(|error| error.classify(&name, role))
        };
        let mut conn = loop {
            let failed = match timeout(deadline, attempt()).await {
                Err(_) => return Err(PgError::timed_out(&name, "the connection attempt")),
                Ok(Err(failed)) => failed,
                Ok(Ok(conn)) => break conn,
            };
            self.pool.close_idle();
            let is_full = failed.sqlstate == TOO_MANY_CONNECTIONS;
            if !(is_full && self.pool.wait_for_free_slot(&failed.error, started).await) {
                let error = failed.error.or_make(role, &ident(&self.database));
                return Err(PgError { error, ..failed });
            }
        };
        pooler_detection::reject_transaction_pooler(&name, &mut conn, attempt()).await?;
        Ok(PgSession::new(conn, self.name.clone(), role))
    }

    async fn set_up_new(
        &self,
        mut session: PgSession,
        host: &PostgresConnectOptions,
        purpose: PgPurpose,
    ) -> Result<PgSession, PgError> {
        let is_reusable = Box::pin(session.set_up(self, purpose, false)).await?;
        if is_reusable && pooler_detection::has_dedicated_sessions(&host.name()) {
            session.ticket = Some(self.pool.new_ticket());
        }
        Ok(session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_endpoint(url: &str) -> Result<PgEndpoint, Error> {
        let endpoint = Endpoint::new(url);
        PgEndpoint::new(&endpoint, Password::default())
    }

    #[test]
    fn decodes_percent_escapes_in_urls() {
        let found = parse_endpoint("postgresql://a%40b@[::1]/my%20db?schema=S%22x&sslmode=disable");
        let found = found.expect("valid");
        let read = (found.name.as_str(), found.schema.as_str());
        assert_eq!(read, ("a@b@::1:5432/my db", "S\"x"));
        let socket =
            parse_endpoint("postgres://u@localhost/db?host=/run/postgresql").expect("valid");
        assert_eq!(socket.name, "u@/run/postgresql:5432/db");
    }

    #[test]
    fn invalid_urls_are_usage_errors() {
        for url in [
            "postgres://h/db",
            "postgres://u@h",
            "postgres://u@a,/db",
            "postgres://u@a,b/db?hostaddr=127.0.0.1",
            "postgres://u@a,b/db?target_session_attrs=leader",
            "postgres://u@h/db?colour=red",
            "postgres://u@h/db?keepalives_idle=soon",
            "postgres://u@h/db?sslmode=maybe",
        ] {
            let error = parse_endpoint(url).err().expect(url);
            assert_eq!(error.failure.code, Code::Usage, "{url}");
        }
    }
}
