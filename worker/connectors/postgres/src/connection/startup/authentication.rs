//! Answers the server's authentication request: SCRAM-SHA-256 with or without channel binding, MD5, or a cleartext
//! password. If channel binding is required, no other exchange is started, so the password is not disclosed.

use std::io;

use bytes::BytesMut;
use common::base::error_code::{Code, Failure};
use connector_base::Error;
use connector_base::shared::connection::buffered_socket::BufferedSocket;
use connector_base::shared::tls;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{
    ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use postgres_protocol::message::frontend;
use secrecy::ExposeSecret;

use super::{ConnectError, HEADER_BYTES, PostgresConnectOptions, protocol_violation, receive};
use crate::connection::tls_options::SecurityPolicy;

/// Types of authentication messages.
const OK: u32 = 0;
const CLEARTEXT: u32 = 3;
const MD5: u32 = 5;
const GSSAPI: u32 = 7;
const SSPI: u32 = 9;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

/// Completes the authentication exchange that begins with the server's `request`.
pub(super) async fn authenticate(
    wire: &mut BufferedSocket,
    link: &PostgresConnectOptions,
    request: &[u8],
) -> Result<(), ConnectError> {
    let (method, data) = parse(request)?;
    let offers = |mechanism: &str| {
        method == SASL
            && data
                .split(|byte| *byte == 0)
                .any(|name| name == mechanism.as_bytes())
    };
    let binding = binding_data(wire, link.tls.channel_binding, offers(SCRAM_SHA_256_PLUS))?;
    let password = link.password.current().map_err(io::Error::other)?;
    let password = password
        .as_ref()
        .map_or("", |password| password.expose_secret())
        .as_bytes();
    match method {
        OK => return Ok(()),
        CLEARTEXT => send_password(wire, password).await?,
        MD5 => {
            let salt = data.try_into().map_err(|_| protocol_violation())?;
            send_password(
                wire,
                md5_hash(link.user.as_bytes(), password, salt).as_bytes(),
            )
            .await?;
        }
        SASL if binding.is_some() || offers(SCRAM_SHA_256) => {
            authenticate_scram(wire, password, binding).await?
        }
        _ => {
            let name = match method {
                GSSAPI => "GSSAPI".to_owned(),
                SSPI => "SSPI".to_owned(),
                SASL => String::from_utf8_lossy(data).replace('\0', " "),
                _ => format!("type {method}"),
            };
            let what = format!(
                "the server requires {:?} authentication, which is not supported",
                name.trim()
            );
            return Err(access_denied(
                what,
                "allow scram-sha-256 or cert for this user in pg_hba.conf",
            ));
        }
    }
    expect_message(wire, OK).await.map(drop)
}

/// Returns the data that binds SCRAM to this TLS connection, or `None` to authenticate without
/// channel binding.
fn binding_data(
    wire: &BufferedSocket,
    policy: SecurityPolicy,
    is_offered: bool,
) -> io::Result<Option<Vec<u8>>> {
    let data = match wire.server_certificate() {
        _ if policy == SecurityPolicy::Disable => return Ok(None),
        None => Err("the connection does not use TLS"),
        Some(_) if !is_offered => Err("the server does not offer SCRAM-SHA-256-PLUS for this user"),
        Some(certificate) => tls::channel_binding_hash(certificate)
            .ok_or("it is not supported for the signature algorithm of the server's certificate"),
    };
    match data {
        Err(cause) if policy == SecurityPolicy::Require => Err(tls::tls_error(
            format!("channel binding is required, but {cause}"),
            "use hostssl with scram-sha-256 in pg_hba.conf, or authenticate the server by its certificate instead: \
             channel_binding=disable&sslmode=verify-full",
        )),
        data => Ok(data.ok()),
    }
}

async fn authenticate_scram(
    wire: &mut BufferedSocket,
    password: &[u8],
    binding: Option<Vec<u8>>,
) -> Result<(), ConnectError> {
    let (mechanism, binding) = match binding {
        Some(hash) => (
            SCRAM_SHA_256_PLUS,
            ChannelBinding::tls_server_end_point(hash),
        ),
        None => (SCRAM_SHA_256, ChannelBinding::unsupported()),
    };
    let failed = |error: io::Error| {
        let fix = "check that the URL leads to the intended server, and that the password was set with \
                   scram_iterations of at most 100000";
        access_denied(format!("SCRAM authentication failed: {error}"), fix)
    };
    let mut exchange = ScramSha256::new(password, binding);
    let mut message = BytesMut::new();
    frontend::sasl_initial_response(mechanism, exchange.message(), &mut message)?;
    wire.send(&message.split()).await?;
    exchange
        .update(&expect_message(wire, SASL_CONTINUE).await?)
        .map_err(failed)?;
    frontend::sasl_response(exchange.message(), &mut message)?;
    wire.send(&message).await?;
    exchange
        .finish(&expect_message(wire, SASL_FINAL).await?)
        .map_err(failed)
}

async fn send_password(wire: &mut BufferedSocket, password: &[u8]) -> io::Result<()> {
    let mut message = BytesMut::new();
    frontend::password_message(password, &mut message)?;
    wire.send(&message).await
}

/// Returns the data of the next message, which must be an authentication message of the `expected`
/// type.
async fn expect_message(wire: &mut BufferedSocket, expected: u32) -> Result<Vec<u8>, ConnectError> {
    match parse(&receive(wire).await?)? {
        (kind, data) if kind == expected => Ok(data.to_vec()),
        _ => Err(protocol_violation().into()),
    }
}

fn parse(message: &[u8]) -> io::Result<(u32, &[u8])> {
    match message[HEADER_BYTES..].split_first_chunk() {
        Some((kind, data)) if message[0] == b'R' => Ok((u32::from_be_bytes(*kind), data)),
        _ => Err(protocol_violation()),
    }
}

fn access_denied(what: String, fix: &str) -> ConnectError {
    io::Error::other(Error::refused(
        Failure::new(Code::AccessDenied, what).fix(fix),
    ))
    .into()
}
