//! Opens every connection to MySQL and MariaDB from one [`MysqlConnectOptions`], with the current
//! password.
//!
//! All encrypted connections pass through [`MysqlConnectOptions::send_response`]. The driver's own
//! TLS cannot use Sterna's verifier, so the driver receives encrypted connections through a
//! [relay](crate::connector::relay). It opens unencrypted ones itself, which saves a copy. It must
//! never get those through the relay: it treats a Unix socket as secure, and may send the password
//! there in cleartext.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, PoisonError};

use common::base::error_code::Code;
use connector_base::shared::connection::buffered_socket::{BufferedSocket, KEEPALIVE};
use connector_base::shared::connection::secrets::Password;
use connector_base::shared::connection::socket_relay::{self, LocalSocket};
use connector_base::shared::tls::{self, TlsConfig};
use mysql_async::consts::CapabilityFlags;
use mysql_async::{Compression, Conn, DriverError, Error, OptsBuilder, Result};
use mysql_common::crypto;
use mysql_common::io::ParseBuf;
use mysql_common::packets::{AuthPlugin, AuthSwitchRequest, HandshakePacket, HandshakeResponse};
use mysql_common::proto::MySerialize;
use secrecy::{ExposeSecret, SecretString};

use super::packet_framing::{
    END, ERROR, OK, decompress_frame, parse_error_packet, read_packet, send_packet,
};
use super::tls_options::MysqlSslMode;

/// ER_ACCESS_DENIED_ERROR, which an account with `REQUIRE SSL` also gets without TLS.
const ACCESS_DENIED: u16 = 1045;
/// ER_SECURE_TRANSPORT_REQUIRED: the server rejects unencrypted connections.
const INSECURE_TRANSPORT: u16 = 3159;
/// The `caching_sha2_password` response that reports successful authentication from the cache.
const FAST_AUTH_SUCCESS: &[u8] = &[1, 3];
const PERFORM_FULL_AUTH: &[u8] = &[1, 4];
/// Asks `caching_sha2_password` for the RSA key with which to encrypt the password.
const REQUEST_PUBLIC_KEY: u8 = 2;
/// The first byte of a packet with data from the server's authentication plugin.
const MORE_DATA: u8 = 1;
/// The authentication plugins to which a client sends the password itself. Sterna does that only over TLS.
const CLEARTEXT_PLUGINS: [&[u8]; 2] = [b"mysql_clear_password", b"sha256_password"];
/// An SSLRequest consists of the first bytes of a HandshakeResponse.
const SSL_REQUEST_BYTES: usize = 32;
/// The client's packet size limit. It is the protocol maximum, because one packet holds all values
/// of a row.
const MAX_ALLOWED_PACKET: u32 = 1 << 30;
const RELAY_SOCKET: &str = "mysql.sock";

const BULK_CAPABILITIES: CapabilityFlags = CapabilityFlags::CLIENT_PROTOCOL_41
    .union(CapabilityFlags::CLIENT_SECURE_CONNECTION)
    .union(CapabilityFlags::CLIENT_LONG_PASSWORD)
    .union(CapabilityFlags::CLIENT_TRANSACTIONS)
    .union(CapabilityFlags::CLIENT_MULTI_STATEMENTS)
    .union(CapabilityFlags::CLIENT_MULTI_RESULTS)
    .union(CapabilityFlags::CLIENT_PLUGIN_AUTH)
    .union(CapabilityFlags::CLIENT_CONNECT_WITH_DB);

/// Whether the server at each address offered TLS in its last greeting. The driver must choose before the greeting,
/// and servers log and count each abandoned attempt.
static OFFERS_TLS: Mutex<BTreeMap<String, bool>> = Mutex::new(BTreeMap::new());

/// The resolved connection settings of an endpoint.
#[derive(Clone)]
pub struct MysqlConnectOptions {
    pub host: String,
    pub port: u16,
    /// A Unix socket path, used instead of host and port.
    pub socket: Option<String>,
    pub user: String,
    pub database: String,
    pub password: Password,
    pub mode: MysqlSslMode,
    pub tls: TlsConfig,
    /// Whether the protocol is compressed with zlib.
    pub compress: bool,
}

/// An authenticated connection for bulk reads or a binlog dump.
pub struct AuthenticatedConnection {
    pub wire: BufferedSocket,
    pub capabilities: CapabilityFlags,
}

impl MysqlConnectOptions {
    /// Returns `host:port` or the socket path.
    pub fn address(&self) -> String {
        let socket = self.socket.clone();
        socket.unwrap_or_else(|| format!("{}:{}", self.host, self.port))
    }

    /// Returns `user@host:port/database`, for messages.
    pub fn name(&self) -> String {
        format!("{}@{}/{}", self.user, self.address(), self.database)
    }

    /// Connects the driver. The caller sets the deadline.
    pub(crate) async fn connect_driver(&self) -> Result<Conn> {
        self.negotiate(|encrypt, password| async move {
            let password = password.as_ref().map(|password| password.expose_secret());
            // The driver drops a trailing zero from ed25519's nonce, so the right password is rejected once in 256
            // attempts. Retry only once, and not in a fallback: servers lock accounts after repeated failures.
            let may_retry = password.is_some() && encrypt == self.starts_encrypted();
            match self.open_driver(encrypt, password).await {
                Err(Error::Server(error)) if error.code == ACCESS_DENIED && may_retry => {
                    self.open_driver(encrypt, password).await
                }
                result => result,
            }
        })
        .await
    }

    /// Connects without the driver. The caller sets the deadline.
    pub async fn connect(&self) -> Result<AuthenticatedConnection> {
        self.negotiate(|encrypt, password| async move {
            let password = password.as_ref().map(|password| password.expose_secret());
            self.open_wire(encrypt, password).await
        })
        .await
    }

    fn starts_encrypted(&self) -> bool {
        let offers = OFFERS_TLS.lock().unwrap_or_else(PoisonError::into_inner);
        match self.mode {
            MysqlSslMode::Preferred => offers.get(&self.address()) != Some(&false),
            mode => mode != MysqlSslMode::Disabled,
        }
    }

    /// Calls `open` with or without TLS, and again the other way if the mode allows it and the server demands it.
    /// A rejected password never causes a fallback to an unencrypted connection.
    async fn negotiate<T, F>(&self, open: impl Fn(bool, Option<SecretString>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let password = self.password.current().map_err(io::Error::other)?;
        let encrypt = self.starts_encrypted();
        let first = match Box::pin(open(encrypt, password.clone())).await {
            Ok(connection) => return Ok(connection),
            Err(error) => error,
        };
        let is_optional = self.mode == MysqlSslMode::Preferred;
        match &first {
            error if lacks_tls(error) && is_optional => {}
            error if lacks_tls(error) => return Err(tls::not_offered_error().into()),
            error if needs_cleartext(error) && is_optional && !encrypt => {}
            error if needs_cleartext(error) => return Err(cleartext_refused_error()),
            Error::Server(error)
                if is_optional
                    && !encrypt
                    && matches!(error.code, ACCESS_DENIED | INSECURE_TRANSPORT) => {}
            _ => return Err(first),
        }
        let second = Box::pin(open(!encrypt, password)).await;
        second.map_err(|second| match (&first, &second) {
            // The likely cause is a wrong password, which a failure to set up TLS must not hide.
            (Error::Server(error), Error::Io(_) | Error::Driver(_))
                if error.code == ACCESS_DENIED =>
            {
                first
            }
            _ if needs_cleartext(&second) => cleartext_refused_error(),
            _ if lacks_tls(&second) && needs_cleartext(&first) => cleartext_refused_error(),
            _ if lacks_tls(&second) => first,
            _ => second,
        })
    }

    async fn open_driver(&self, encrypt: bool, password: Option<&str>) -> Result<Conn> {
        let options = OptsBuilder::default()
            .ip_or_hostname(self.host.clone())
            .tcp_port(self.port)
            .socket(self.socket.clone())
            .user(Some(self.user.clone()))
            .db_name(Some(self.database.clone()))
            .pass(password)
            // The socket path that the server reports may belong to another server on this machine.
            .prefer_socket(false)
            // Affected rows = rows matched, so that an UPDATE that changes nothing counts.
            .client_found_rows(true)
            .tcp_keepalive(Some(KEEPALIVE))
            .compression(self.compress.then(Compression::fast))
            .stmt_cache_size(0)
            .wait_timeout(Some(3_600))
            .max_allowed_packet(Some(MAX_ALLOWED_PACKET as usize));
        if !encrypt {
            return Conn::new(options).await;
        }
        let (server, greeting) = self.open_socket(true).await?;
        let socket = LocalSocket::bind(RELAY_SOCKET)?;
        let path = socket.directory().join(RELAY_SOCKET);
        let driver = Conn::new(options.socket(Some(path.to_string_lossy())));
        let ((), conn) = tokio::try_join!(self.relay(socket, server, &greeting, password), driver)?;
        Ok(conn)
    }

    /// Inserts TLS into the driver's handshake, then starts forwarding.
    async fn relay(
        &self,
        socket: LocalSocket,
        server: BufferedSocket,
        greeting: &[u8],
        password: Option<&str>,
    ) -> Result<()> {
        let mut driver = socket.accept().await?;
        send_packet(&mut driver, 0, greeting).await?;
        let response = read_packet(&mut driver).await?;
        let mut server = self.send_response(server, response, true).await?;
        // The SSLRequest puts the server's sequence numbers ahead of the driver's until authentication ends.
        let (mut to_driver, mut to_server): (u8, u8) = (1, 2);
        loop {
            let request = receive(&mut server).await?;
            to_server = to_server.wrapping_add(1);
            let response = if asks_for_cleartext(&request) {
                // The driver does not implement these plugins over a relay, and sees only their result.
                cleartext(password)
            } else {
                to_driver = to_driver.wrapping_add(1);
                send_packet(&mut driver, to_driver, &request).await?;
                if request.first() == Some(&OK) {
                    // The driver's socket owns this task, which ends when that socket closes. It has to outlive the
                    // session, because a dropped `Conn` still sends COM_QUIT.
                    tokio::spawn(socket_relay::forward(driver, server));
                    return Ok(());
                }
                if request == FAST_AUTH_SUCCESS {
                    continue;
                }
                to_driver = to_driver.wrapping_add(1);
                read_packet(&mut driver).await?
            };
            to_server = to_server.wrapping_add(1);
            send_packet(&mut server, to_server, &response).await?;
        }
    }

    async fn open_wire(
        &self,
        needs_tls: bool,
        password: Option<&str>,
    ) -> Result<AuthenticatedConnection> {
        let (wire, greeting) = self.open_socket(needs_tls).await?;
        let greeting = ParseBuf(&greeting).parse::<HandshakePacket>(())?;
        // The server may have started to offer TLS since its last greeting.
        let offers_tls = greeting
            .capabilities()
            .contains(CapabilityFlags::CLIENT_SSL);
        let encrypt = offers_tls && self.mode != MysqlSslMode::Disabled;
        let mut wanted = BULK_CAPABILITIES;
        wanted.set(CapabilityFlags::CLIENT_COMPRESS, self.compress);
        let capabilities = greeting.capabilities() & wanted;
        let plugin = match greeting.auth_plugin() {
            Some(AuthPlugin::CachingSha2Password) => AuthPlugin::CachingSha2Password,
            _ => AuthPlugin::MysqlNativePassword,
        };
        let mut nonce = [
            greeting.scramble_1_ref(),
            greeting.scramble_2_ref().unwrap_or_default(),
        ]
        .concat();
        nonce.resize(20, 0);
        let auth_data = plugin.gen_data(password, &nonce);
        let mut response = Vec::new();
        HandshakeResponse::new(
            auth_data.as_deref(),
            (5, 5, 5),
            Some(self.user.as_bytes()),
            Some(self.database.as_bytes()),
            Some(plugin),
            capabilities,
            None,
            MAX_ALLOWED_PACKET,
        )
        .serialize(&mut response);
        let mut wire = self.send_response(wire, response, encrypt).await?;
        self.authenticate(&mut wire, encrypt, password, nonce)
            .await?;
        if capabilities.contains(CapabilityFlags::CLIENT_COMPRESS) {
            wire.decode_with(decompress_frame);
        }
        Ok(AuthenticatedConnection { wire, capabilities })
    }

    /// Connects and returns the server's greeting.
    async fn open_socket(&self, needs_tls: bool) -> Result<(BufferedSocket, Vec<u8>)> {
        let mut wire = match &self.socket {
            Some(path) => BufferedSocket::unix(path).await?,
            None => BufferedSocket::tcp(&self.host, self.port).await?,
        };
        let greeting = read_packet(&mut wire).await?;
        if greeting.first() == Some(&ERROR) {
            return Err(parse_error_packet(&greeting, CapabilityFlags::empty()));
        }
        let offered = ParseBuf(&greeting)
            .parse::<HandshakePacket>(())?
            .capabilities();
        let offers_tls = offered.contains(CapabilityFlags::CLIENT_SSL);
        let mut offers = OFFERS_TLS.lock().unwrap_or_else(PoisonError::into_inner);
        offers.insert(self.address(), offers_tls);
        if needs_tls && !offers_tls {
            return Err(DriverError::NoClientSslFlagFromServer.into());
        }
        Ok((wire, greeting))
    }

    /// Sends a HandshakeResponse, after switching to TLS if `encrypt` is set.
    async fn send_response(
        &self,
        mut wire: BufferedSocket,
        mut response: Vec<u8>,
        encrypt: bool,
    ) -> io::Result<BufferedSocket> {
        if encrypt {
            let request = response
                .get_mut(..SSL_REQUEST_BYTES)
                .ok_or(io::ErrorKind::InvalidData)?;
            for (byte, flag) in request
                .iter_mut()
                .zip(CapabilityFlags::CLIENT_SSL.bits().to_le_bytes())
            {
                *byte |= flag;
            }
            send_packet(&mut wire, 1, request).await?;
            wire = wire.upgrade_to_tls(&self.host, &self.tls).await?;
        }
        send_packet(&mut wire, 1 + u8::from(encrypt), &response).await?;
        Ok(wire)
    }

    /// Answers the server's requests after the HandshakeResponse.
    async fn authenticate(
        &self,
        wire: &mut BufferedSocket,
        encrypted: bool,
        password: Option<&str>,
        mut nonce: Vec<u8>,
    ) -> Result<()> {
        let (mut sequence, mut awaits_key) = (1 + u8::from(encrypted), false);
        loop {
            let request = receive(wire).await?;
            let response = match request.as_slice() {
                [OK, ..] => return Ok(()),
                FAST_AUTH_SUCCESS => continue,
                PERFORM_FULL_AUTH if encrypted || self.socket.is_some() => cleartext(password),
                PERFORM_FULL_AUTH => {
                    awaits_key = true;
                    vec![REQUEST_PUBLIC_KEY]
                }
                [MORE_DATA, key @ ..] if awaits_key => {
                    let masked = cleartext(password).into_iter().zip(nonce.iter().cycle());
                    crypto::encrypt(&Vec::from_iter(masked.map(|(byte, mask)| byte ^ mask)), key)
                }
                _ if asks_for_cleartext(&request) && encrypted => cleartext(password),
                _ if asks_for_cleartext(&request) => {
                    return Err(DriverError::CleartextPluginDisabled.into());
                }
                [END, _, ..] => {
                    let switch = ParseBuf(&request).parse::<AuthSwitchRequest>(())?;
                    let plugin = switch.auth_plugin();
                    nonce = switch.plugin_data().to_vec();
                    match plugin {
                        AuthPlugin::MysqlNativePassword | AuthPlugin::CachingSha2Password => {}
                        // The 32-byte nonce is random, and the parser mistakes a trailing zero for
                        // a terminator.
                        AuthPlugin::Ed25519 => nonce.resize(32, 0),
                        _ => {
                            let name = String::from_utf8_lossy(plugin.as_bytes()).into_owned();
                            return Err(DriverError::UnknownAuthPlugin { name }.into());
                        }
                    }
                    plugin
                        .gen_data(password, &nonce)
                        .as_deref()
                        .unwrap_or_default()
                        .to_vec()
                }
                [END] => return Err(DriverError::MysqlOldPasswordDisabled.into()),
                _ => return Err(DriverError::UnexpectedPacket { payload: request }.into()),
            };
            sequence = sequence.wrapping_add(2);
            send_packet(wire, sequence, &response).await?;
        }
    }
}

/// Returns the server's next packet during authentication, or the error that it contains.
async fn receive(wire: &mut BufferedSocket) -> Result<Vec<u8>> {
    let payload = read_packet(wire).await?;
    match payload.first() {
        Some(&ERROR) => Err(parse_error_packet(
            &payload,
            CapabilityFlags::CLIENT_PROTOCOL_41,
        )),
        _ => Ok(payload),
    }
}

fn asks_for_cleartext(request: &[u8]) -> bool {
    let plugin = request
        .strip_prefix(&[END])
        .and_then(|rest| rest.split(|byte| *byte == 0).next());
    plugin.is_some_and(|plugin| CLEARTEXT_PLUGINS.contains(&plugin))
}

fn cleartext(password: Option<&str>) -> Vec<u8> {
    [password.unwrap_or_default().as_bytes(), &[0]].concat()
}

/// Returns whether an unencrypted attempt failed because the server asked for the password itself.
fn needs_cleartext(error: &Error) -> bool {
    match error {
        Error::Driver(DriverError::CleartextPluginDisabled) => true,
        Error::Driver(DriverError::UnknownAuthPlugin { name }) => {
            CLEARTEXT_PLUGINS.contains(&name.as_bytes())
        }
        _ => false,
    }
}

fn cleartext_refused_error() -> Error {
    let what = "the account's authentication plugin needs the password in clear text, which Sterna sends only over TLS";
    io::Error::other(connector_base::Error::permanent(Code::TlsFailed, what)).into()
}

fn lacks_tls(error: &Error) -> bool {
    matches!(error, Error::Driver(DriverError::NoClientSslFlagFromServer))
}
