//! The certificate by which a server knows its client, and what can be wrong with it.

use std::path::{Path, PathBuf};

use common::code::{Code, ErrorClass, Failure};
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{AlertDescription as Alert, Error as TlsError};

use crate::connector::Error;

/// Files in PEM. They are read for each connection: a job may last longer than a certificate.
#[derive(Clone, Debug)]
pub struct ClientCertificate {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl ClientCertificate {
    /// Of the files that a URL names, of which one may hold both; None = it names none. An error says why they are of
    /// no use, which no driver would.
    pub fn of(
        certificate: Option<PathBuf>,
        key: Option<PathBuf>,
    ) -> Result<Option<ClientCertificate>, String> {
        let Some(certificate) = certificate.or_else(|| key.clone()) else {
            return Ok(None);
        };
        let key = key.unwrap_or_else(|| certificate.clone());
        let own = ClientCertificate { certificate, key };
        own.read()?;
        Ok(Some(own))
    }

    /// What the files hold by now.
    pub fn read(&self) -> Result<CertifiedKey, String> {
        let (certificate, key) = (self.certificate.display(), self.key.display());
        let chain = CertificateDer::pem_file_iter(&self.certificate).and_then(Iterator::collect);
        let chain: Vec<_> = chain.map_err(|error| unreadable(&self.certificate, &error))?;
        if chain.is_empty() {
            return Err(format!("{certificate} holds no certificate in PEM"));
        }
        let locked = || {
            let way = if self.key == self.certificate {
                "name the key's file too; the server's authority, which Prisma calls sslcert, is sslrootcert or ssl-ca"
            } else {
                "`openssl pkey` writes one"
            };
            format!("{key} holds no private key in PEM that is without a passphrase ({way})")
        };
        let secret = PrivateKeyDer::from_pem_file(&self.key).map_err(|error| match error {
            pem::Error::Io(_) => unreadable(&self.key, &error),
            _ => locked(),
        })?;
        CertifiedKey::from_der(chain, secret, &ring::default_provider()).map_err(|error| match error {
            TlsError::InconsistentKeys(_) => format!("{key} is not the key of {certificate}"),
            TlsError::InvalidCertificate(_) => format!(
                "{certificate} is no certificate of X.509 version 3 (`openssl x509 -req` makes one of version 1 \
                 unless its -extfile has a line like extendedKeyUsage=clientAuth)"
            ),
            _ => format!("{key} is no key of RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519"),
        })
    }
}

/// What it means if `endpoint` has ended a connection for the client's certificate, which drivers take for a network
/// that failed. None = it is another error.
pub fn refusal(error: &std::io::Error, endpoint: &str) -> Option<Error> {
    let TlsError::AlertReceived(alert) = error.get_ref()?.downcast_ref()? else {
        return None;
    };
    let why = match alert {
        Alert::UnknownCA => "doesn't know who signed the client's certificate",
        Alert::CertificateExpired => "says that the client's certificate has expired",
        Alert::CertificateRequired => "wants a certificate of its client",
        Alert::BadCertificate
        | Alert::UnsupportedCertificate
        | Alert::CertificateRevoked
        | Alert::CertificateUnknown => "refuses the client's certificate",
        _ => return None,
    };
    let what = format!("{endpoint}: the server {why} ({alert:?})");
    let fix = "name a certificate that the server takes, and its key, in the URL (docs/operations.md), then run the \
               same command to resume";
    Some(Error {
        class: ErrorClass::Permanent,
        failure: Failure::new(Code::AccessDenied, what).fix(fix),
    })
}

fn unreadable(file: &Path, error: &pem::Error) -> String {
    match error {
        pem::Error::Io(error) => format!("{} can't be read: {error}", file.display()),
        _ => format!("{} is damaged: it is no PEM", file.display()),
    }
}
