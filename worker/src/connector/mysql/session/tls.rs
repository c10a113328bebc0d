//! Whether a connection is encrypted: what `ssl-mode` of the URL means, and what is done where it says
//! nothing and the server insists.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use mysql_async::{ClientIdentity, Conn, DriverError, Error, Opts, OptsBuilder, SslOpts};

use super::Host;
use crate::connector::tls::{ClientCertificate, Trust, Trusted};

/// ER_ACCESS_DENIED_ERROR
const ACCESS_DENIED: u16 = 1045;
/// ER_SECURE_TRANSPORT_REQUIRED
const INSECURE_TRANSPORT: u16 = 3159;

/// Endpoints that took the other way only: a server writes each refusal into its log.
static OTHER: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// `ssl-mode`, with the values that the servers' own clients have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// TLS where the server or the user's account wants it: it costs, and proves nothing.
    Unsaid,
    Disabled,
    /// TLS if the server has it.
    Preferred,
    Required,
    /// By somebody trusted for its certificate.
    VerifyCa,
    /// That, and it is this host's.
    VerifyIdentity,
}

impl Mode {
    pub fn parse(text: &str) -> Result<Mode, &'static str> {
        Ok(match text.to_ascii_lowercase().replace('-', "_").as_str() {
            "disabled" => Mode::Disabled,
            "preferred" => Mode::Preferred,
            "required" => Mode::Required,
            "verify_ca" => Mode::VerifyCa,
            "verify_identity" | "verify_full" => Mode::VerifyIdentity,
            _ => {
                return Err(
                    "ssl-mode is DISABLED, PREFERRED, REQUIRED, VERIFY_CA or VERIFY_IDENTITY",
                );
            }
        })
    }

    /// Whoever names certificates to trust wants them looked at, and who names his own wants it shown, as with the
    /// servers' own clients. A socket's file is as safe, and the driver asks for TLS there without speaking it.
    pub fn with(self, roots: &[PathBuf], own: Option<&ClientCertificate>, by_socket: bool) -> Mode {
        match self {
            _ if by_socket => Mode::Disabled,
            Mode::Unsaid if !roots.is_empty() => Mode::VerifyCa,
            Mode::Unsaid if own.is_some() => Mode::Preferred,
            said => said,
        }
    }

    pub fn trusted(self, roots: Vec<PathBuf>, own: Option<ClientCertificate>) -> Trusted {
        let trust = match self {
            Mode::VerifyCa => Trust::Chain,
            Mode::VerifyIdentity => Trust::Name,
            _ => Trust::Anybody,
        };
        Trusted { trust, roots, own }
    }

    /// How to connect, and how if that is refused.
    pub fn ways(self, builder: OptsBuilder, trusted: &Trusted) -> (Opts, Option<Opts>) {
        let roots = trusted.roots.iter().cloned().map(Into::into);
        let own =
            |own: ClientCertificate| ClientIdentity::new(own.certificate.into(), own.key.into());
        let ssl = SslOpts::default()
            .with_client_identity(trusted.own.clone().map(own))
            .with_root_certs(roots.collect())
            .with_danger_accept_invalid_certs(trusted.trust == Trust::Anybody)
            .with_danger_skip_domain_validation(trusted.trust != Trust::Name);
        let plain: Opts = builder.clone().into();
        let tls: Opts = builder.ssl_opts(Some(ssl)).into();
        match self {
            Mode::Unsaid => (plain, Some(tls)),
            Mode::Disabled => (plain, None),
            Mode::Preferred => (tls, Some(plain)),
            Mode::Required | Mode::VerifyCa | Mode::VerifyIdentity => (tls, None),
        }
    }
}

/// Whether the other way was the one that worked.
pub fn is_other_way(host: &Host) -> bool {
    let other = OTHER.lock().unwrap_or_else(PoisonError::into_inner);
    other.contains(&host.name)
}

/// Connects, the other way if the server wants that.
pub async fn connect(host: &Host) -> mysql_async::Result<Conn> {
    let turned = is_other_way(host);
    let (opts, otherwise) = host.ways();
    let refused = match sign_in(opts.clone()).await {
        Err(refused) if wants_the_other_way(&refused) => refused,
        connected => return connected,
    };
    let Some(otherwise) = otherwise else {
        return Err(refused);
    };
    // The first refusal says more where the other way is closed too.
    let conn = Conn::new(otherwise.clone()).await.map_err(|_| refused)?;
    let mut other = OTHER.lock().unwrap_or_else(PoisonError::into_inner);
    if turned {
        other.remove(&host.name)
    } else {
        other.insert(host.name.clone())
    };
    Ok(conn)
}

/// The driver drops a zero at the end of ed25519's random nonce, so that the right password is refused once in 256 times.
/// One more attempt, no more: servers lock accounts for wrong ones.
async fn sign_in(opts: mysql_async::Opts) -> mysql_async::Result<Conn> {
    match Conn::new(opts.clone()).await {
        Err(Error::Server(refused)) if refused.code == ACCESS_DENIED && opts.pass().is_some() => {
            Conn::new(opts).await
        }
        connected => connected,
    }
}

/// A user that must come over TLS is refused as one with a wrong password is.
fn wants_the_other_way(error: &Error) -> bool {
    match error {
        Error::Server(server) => matches!(server.code, INSECURE_TRANSPORT | ACCESS_DENIED),
        Error::Driver(DriverError::NoClientSslFlagFromServer) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_are_taken_as_the_servers_clients_write_them() {
        let of = |text: &str| {
            let mode = Mode::parse(text).expect(text);
            let (opts, otherwise) = mode.ways(OptsBuilder::default(), &Trusted::default());
            (opts.ssl_opts().is_some(), otherwise.is_some())
        };
        for (text, found) in [
            ("DISABLED", (false, false)),
            ("PREFERRED", (true, true)),
            ("required", (true, false)),
            ("VERIFY_IDENTITY", (true, false)),
            ("verify-full", (true, false)),
        ] {
            assert_eq!(of(text), found, "{text}");
        }
        Mode::parse("perhaps").expect_err("unknown");
    }
}
