//! Opens every connection to PostgreSQL: socket, TLS, startup and authentication. The bulk reader
//! uses the result directly. The SQL driver and the replication client receive it through a
//! [`Relay`], so they never see the host name or the password.

mod authentication;
pub(crate) mod replication_relay;

use std::io;
use std::net::IpAddr;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;

use bytes::BytesMut;
use connector_base::Role;
use connector_base::shared::connection::buffered_socket::{BufferedSocket, Keepalive};
use connector_base::shared::connection::secrets::Password;
use connector_base::shared::connection::socket_relay::{LocalSocket, Relay};
use connector_base::shared::tls;
use pgwire_replication::protocol::messages::ErrorFields;
use postgres_protocol::message::frontend;
use sqlx::ConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};

use self::replication_relay::FlushReport;
use super::tls_options::{PgTlsSettings, SecurityPolicy};
use super::version::ServerVersion;
use crate::error::{PgError, classify, classify_response};

/// The port in the name of a relay's socket file.
pub(crate) const RELAY_PORT: u16 = 5432;
/// Size of a protocol message header: one type byte and a four-byte length.
const HEADER_BYTES: usize = 5;
const MAX_STARTUP_BYTES: usize = 1 << 20;
const AUTHENTICATION_OK: [u8; 9] = [b'R', 0, 0, 0, 8, 0, 0, 0, 0];
/// The SQLSTATE of a connection that `pg_hba.conf` does not allow.
const INVALID_AUTHORIZATION: &str = "28000";

/// The resolved connection settings of an endpoint.
#[derive(Clone)]
pub(crate) struct PostgresConnectOptions {
    /// A host name, an IP address or a socket directory.
    pub host: String,
    /// `hostaddr`: if set, `host` is used only for TLS.
    pub address: Option<IpAddr>,
    pub port: u16,
    pub keepalive: Keepalive,
    pub user: String,
    pub database: String,
    pub password: Password,
    pub tls: PgTlsSettings,
    /// Server options for the startup message, as in `PGOPTIONS`.
    pub options: String,
}

/// The kind of commands that a connection accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Sql,
    /// Logical replication.
    Replication,
    /// Needs a `replication` line in `pg_hba.conf`.
    PhysicalReplication,
}

/// The cause of a failed connection attempt.
pub(crate) enum ConnectError {
    Client(sqlx::Error),
    /// The body of the server's ErrorResponse.
    Server(Vec<u8>),
}

impl From<io::Error> for ConnectError {
    fn from(error: io::Error) -> ConnectError {
        ConnectError::Client(error.into())
    }
}

impl ConnectError {
    pub(crate) fn classify(&self, endpoint: &str, role: Role) -> PgError {
        match self {
            ConnectError::Client(error) => classify(error, endpoint, role),
            ConnectError::Server(body) => classify_response(body, endpoint, role),
        }
    }

    fn is_hba_rejection(&self) -> bool {
        matches!(self, ConnectError::Server(body)
            if ErrorFields::parse(body).code.as_deref() == Some(INVALID_AUTHORIZATION))
    }
}

/// An authenticated connection that is ready for a query.
pub(crate) struct AuthenticatedConnection {
    pub wire: BufferedSocket,
    /// The messages that followed authentication.
    greeting: Vec<Vec<u8>>,
}

/// A connection of the SQL driver. Dropping it closes the socket.
pub(crate) struct DriverConnection {
    driver: PgConnection,
    _relay: Relay,
    /// The process ID in the BackendKeyData message. A pooler invents one.
    pub announced_pid: Option<i32>,
    pub version: ServerVersion,
}

impl Deref for DriverConnection {
    type Target = PgConnection;

    fn deref(&self) -> &PgConnection {
        &self.driver
    }
}

impl DerefMut for DriverConnection {
    fn deref_mut(&mut self) -> &mut PgConnection {
        &mut self.driver
    }
}

impl PostgresConnectOptions {
    /// Returns the host name, IP address or socket directory to connect to.
    fn destination(&self) -> String {
        self.address
            .map_or_else(|| self.host.clone(), |address| address.to_string())
    }

    pub(crate) fn host_and_port(&self) -> String {
        format!("{}:{}", self.destination(), self.port)
    }

    /// Returns `user@host:port/database`, for messages.
    pub(crate) fn name(&self) -> String {
        format!("{}@{}/{}", self.user, self.host_and_port(), self.database)
    }

    /// Connects and authenticates with the current password. The caller sets the deadline.
    pub(crate) async fn connect(
        &self,
        protocol: Protocol,
    ) -> Result<AuthenticatedConnection, ConnectError> {
        let mut wire = self.open_socket(self.tls.encryption).await?;
        let mut request = self.send_startup(&mut wire, protocol).await;
        // A `hostnossl` rule may match. No credentials have been sent yet.
        if self.tls.encryption == SecurityPolicy::Prefer
            && wire.server_certificate().is_some()
            && request.as_ref().is_err_and(ConnectError::is_hba_rejection)
        {
            wire = self.open_socket(SecurityPolicy::Disable).await?;
            request = self.send_startup(&mut wire, protocol).await.or(request);
        }
        authentication::authenticate(&mut wire, self, &request?).await?;
        let (mut greeting, mut bytes) = (Vec::new(), 0);
        while bytes < MAX_STARTUP_BYTES {
            let message = receive(&mut wire).await?;
            let is_ready = message[0] == b'Z';
            bytes += message.len();
            greeting.push(message);
            if is_ready {
                return Ok(AuthenticatedConnection { wire, greeting });
            }
        }
        Err(protocol_violation().into())
    }

    /// Connects, and hands the connection to the SQL driver.
    pub(crate) async fn connect_driver(&self) -> Result<DriverConnection, ConnectError> {
        let connection = self.connect(Protocol::Sql).await?;
        let key_data = connection
            .greeting
            .iter()
            .find(|message| message[0] == b'K');
        let announced_pid = key_data
            .and_then(|message| Some(i32::from_be_bytes(*message[HEADER_BYTES..].first_chunk()?)));
        let version = connection.version();
        let (directory, relay) = connection.relay(None)?;
        let options = PgConnectOptions::new_without_pgpass()
            .socket(directory)
            .port(RELAY_PORT)
            .ssl_mode(PgSslMode::Disable)
            .statement_cache_capacity(0)
            .disable_statement_logging();
        let relay = async { relay.await.map_err(sqlx::Error::from) };
        let (relay, driver) =
            tokio::try_join!(relay, Box::pin(options.connect())).map_err(ConnectError::Client)?;
        Ok(DriverConnection {
            driver,
            _relay: relay,
            announced_pid,
            version,
        })
    }

    async fn open_socket(&self, encryption: SecurityPolicy) -> io::Result<BufferedSocket> {
        let destination = self.destination();
        if destination.starts_with('/') {
            return BufferedSocket::unix(&format!("{destination}/.s.PGSQL.{}", self.port)).await;
        }
        let mut wire = BufferedSocket::tcp_with(&destination, self.port, self.keepalive).await?;
        if encryption == SecurityPolicy::Disable {
            return Ok(wire);
        }
        let mut request = BytesMut::new();
        frontend::ssl_request(&mut request);
        wire.send(&request).await?;
        wire.fill_to(1).await?;
        let response = wire.buffered()[0];
        wire.consume(1);
        match response {
            b'S' => wire.upgrade_to_tls(&self.host, &self.tls.config).await,
            b'N' if encryption == SecurityPolicy::Prefer => Ok(wire),
            b'N' => Err(tls::not_offered_error()),
            _ => Err(protocol_violation()),
        }
    }

    /// Sends the startup message and returns the server's response.
    async fn send_startup(
        &self,
        wire: &mut BufferedSocket,
        protocol: Protocol,
    ) -> Result<Vec<u8>, ConnectError> {
        // Poolers reject most other parameters; sessions set those with statements. A TimeZone here
        // would hide the database's own.
        let mut parameters = vec![
            ("user", self.user.as_str()),
            ("database", &self.database),
            ("application_name", "sterna"),
            ("client_encoding", "UTF8"),
            ("DateStyle", "ISO, MDY"),
        ];
        let mut options = self.options.clone();
        if protocol != Protocol::Sql {
            let is_logical = protocol == Protocol::Replication;
            parameters.push(("replication", if is_logical { "database" } else { "true" }));
            // A timeout configured for the role or database would end an idle replication stream.
            options.push_str(" -c statement_timeout=0");
        }
        if !options.is_empty() {
            parameters.push(("options", options.trim_start()));
        }
        let mut message = BytesMut::new();
        frontend::startup_message(parameters, &mut message)?;
        wire.send(&message).await?;
        receive(wire).await
    }
}

impl AuthenticatedConnection {
    /// Returns the major version that the server announced. A proxy that announces none is taken to be current.
    pub(crate) fn version(&self) -> ServerVersion {
        let mut parameters = self.greeting.iter().filter(|message| message[0] == b'S');
        let text = parameters
            .find_map(|message| message[HEADER_BYTES..].strip_prefix(b"server_version\0"));
        text.and_then(|text| ServerVersion::parse(&String::from_utf8_lossy(text)))
            .unwrap_or(ServerVersion(u32::MAX))
    }

    /// Returns a socket directory for a driver, and a future that completes once the driver has connected there. To
    /// the driver, the relay looks like a server that requires no password. Only a replication connection has `flush`.
    pub(crate) fn relay(
        self,
        flush: Option<FlushReport>,
    ) -> io::Result<(PathBuf, impl Future<Output = io::Result<Relay>>)> {
        let socket = LocalSocket::bind(&format!(".s.PGSQL.{RELAY_PORT}"))?;
        Ok((socket.directory(), async move {
            let mut driver = socket.accept().await?;
            let startup_length = wait_for_message(&mut driver, 0).await?;
            driver.consume(startup_length);
            driver
                .send(&[&AUTHENTICATION_OK[..], &self.greeting.concat()].concat())
                .await?;
            let version = self.version();
            Ok(match flush {
                Some(flush) => Relay::run(replication_relay::forward(
                    driver, self.wire, version, flush,
                )),
                None => Relay::start(driver, self.wire),
            })
        }))
    }
}

/// Receives the next message, including its header. Skips notices.
pub(crate) async fn receive(wire: &mut BufferedSocket) -> Result<Vec<u8>, ConnectError> {
    loop {
        let length = wait_for_message(wire, 1).await?;
        let mut message = wire.buffered()[..length].to_vec();
        wire.consume(length);
        match message[0] {
            b'E' => return Err(ConnectError::Server(message.split_off(HEADER_BYTES))),
            b'N' => {}
            _ => return Ok(message),
        }
    }
}

/// Waits for a whole message whose length field is at `offset`, and returns its size in bytes.
async fn wait_for_message(wire: &mut BufferedSocket, offset: usize) -> io::Result<usize> {
    wire.fill_to(offset + 4).await?;
    let length = wire.buffered()[offset..]
        .first_chunk()
        .map(|field| u32::from_be_bytes(*field) as usize)
        .filter(|length| (4..=MAX_STARTUP_BYTES).contains(length))
        .ok_or_else(protocol_violation)?;
    wire.fill_to(offset + length).await?;
    Ok(offset + length)
}

fn protocol_violation() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "unexpected response during startup: this may not be a PostgreSQL server",
    )
}
