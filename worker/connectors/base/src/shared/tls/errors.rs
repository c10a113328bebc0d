//! Turns TLS errors into failures that name the cause and the remedy.
//!
//! While a connection is being opened, a classified [`Error`] travels inside an [`Error`],
//! which is the type that the drivers' errors can carry. [`extract_tls_failure`] extracts it.

use std::io;

use common::base::error_code::{Code, Failure};
use tokio_rustls::rustls::{AlertDescription as Alert, CertificateError, Error as TlsError};

use crate::Error;

/// Returns a permanent error for a failure to establish TLS as requested.
pub fn tls_error(what: impl Into<String>, fix: &str) -> io::Error {
    io::Error::other(Error::refused(Failure::new(Code::TlsFailed, what).fix(fix)))
}

/// Returns the error for a server that does not support TLS although it is required.
pub fn not_offered_error() -> io::Error {
    tls_error(
        "TLS is required, but the server does not offer it",
        "enable TLS on the server, or allow unencrypted connections with sslmode or ssl-mode in the URL",
    )
}

/// Classifies the error of a handshake with `host`. Network errors are returned unchanged, and are retried.
pub(crate) fn classify_handshake_error(error: io::Error, host: &str) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        None | Some(TlsError::AlertReceived(Alert::InternalError)) => error,
        Some(TlsError::AlertReceived(alert)) if client_rejection(*alert).is_some() => error,
        Some(TlsError::InvalidCertificate(cause)) => invalid_certificate(cause, host),
        Some(cause) => tls_error(
            format!("the TLS handshake failed: {cause}"),
            "enable TLS 1.3, or TLS 1.2 with ECDHE and AES-GCM or ChaCha20, on the server; its key must be RSA (2048 \
             bits or more), P-256, P-384 or Ed25519; or connect without encryption, with sslmode=disable or \
             ssl-mode=DISABLED in the URL",
        ),
    }
}

fn invalid_certificate(cause: &CertificateError, host: &str) -> io::Error {
    use CertificateError as Cause;
    match cause {
        Cause::UnknownIssuer => tls_error(
            "the server's certificate is not signed by a trusted CA",
            "name the CA that signed it in the URL, with sslrootcert=FILE or ssl-ca=FILE; for a self-signed \
             certificate, name the certificate itself",
        ),
        Cause::NotValidForName | Cause::NotValidForNameContext { .. } => tls_error(
            format!("the server's certificate does not match the host name {host:?}"),
            "connect by a name that the certificate lists, or name its CA and verify only the chain, with \
             sslmode=verify-ca or ssl-mode=VERIFY_CA",
        ),
        Cause::Expired | Cause::ExpiredContext { .. } => tls_error(
            "the server's certificate or its CA has expired",
            "renew the certificate, or correct this machine's clock",
        ),
        Cause::NotValidYet | Cause::NotValidYetContext { .. } => tls_error(
            "the server's certificate or its CA is not valid yet",
            "correct this machine's clock, or reissue the certificate",
        ),
        _ => tls_error(
            format!("the server's certificate cannot be verified: {cause}"),
            "check that sslrootcert or ssl-ca names the right CA, and that the certificate allows server \
             authentication, is signed with SHA-256 or stronger, and has no RSA key shorter than 2048 bits",
        ),
    }
}

/// Extracts the classified TLS failure from `error` and adds `endpoint` to its message. Returns
/// `None` for an ordinary network error.
pub fn extract_tls_failure(error: &io::Error, endpoint: &str) -> Option<Error> {
    let inner = error.get_ref()?;
    if let Some(mut classified) = inner.downcast_ref::<Error>().cloned() {
        classified.failure.what = format!("{endpoint}: {}", classified.failure.what);
        return Some(classified);
    }
    // With TLS 1.3, the server rejects a client certificate only after the handshake.
    let TlsError::AlertReceived(alert) = inner.downcast_ref()? else {
        return None;
    };
    let what = format!(
        "{endpoint}: the server {} ({alert:?})",
        client_rejection(*alert)?
    );
    let fix = "specify a client certificate that the server accepts, and its key, in the URL \
         (docs/setup/connections.md), then run the same command to resume";
    Some(Error::refused(
        Failure::new(Code::AccessDenied, what).fix(fix),
    ))
}

fn client_rejection(alert: Alert) -> Option<&'static str> {
    Some(match alert {
        Alert::UnknownCA => "does not trust the CA that signed the client certificate",
        Alert::CertificateExpired => "reports that the client certificate has expired",
        Alert::CertificateRequired => "requires a client certificate",
        Alert::BadCertificate
        | Alert::UnsupportedCertificate
        | Alert::CertificateRevoked
        | Alert::CertificateUnknown => "rejects the client certificate",
        _ => return None,
    })
}
