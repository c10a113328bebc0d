//! TLS for every database connection; the drivers' own TLS is never used. Each connector negotiates TLS in its
//! protocol and then calls [`TlsConfig::encrypt`].
//!
//! A named CA replaces the public roots. Public roots always imply host name verification, because anybody can obtain
//! a publicly issued certificate for some name.

mod client_certificate;
mod errors;
mod verifier;
mod x509;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

pub use self::client_certificate::ClientCertificate;
pub use self::errors::{extract_tls_failure, not_offered_error, tls_error};
use self::verifier::CertificateVerifier;
pub use self::x509::channel_binding_hash;

/// The operating system's trust store, or what `SSL_CERT_FILE` and `SSL_CERT_DIR` name.
static SYSTEM_ROOTS: LazyLock<Vec<CertificateDer<'static>>> =
    LazyLock::new(|| rustls_native_certs::load_native_certs().certs);

/// The level of verification of the server's certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsVerification {
    #[default]
    Nothing,
    Chain,
    ChainAndName,
}

/// The trusted certificate authorities.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum TrustRoots {
    /// Mozilla's roots, which are compiled in, and the system's.
    #[default]
    Public,
    System,
    /// Only the authorities in these files or directories, which are read for each connection.
    Named(Vec<PathBuf>),
}

/// The resolved TLS settings of an endpoint.
#[derive(Clone, Debug, Default)]
pub struct TlsConfig {
    pub verify: TlsVerification,
    pub roots: TrustRoots,
    pub client: Option<ClientCertificate>,
}

impl TlsConfig {
    /// Performs the TLS handshake with `host`. [`extract_tls_failure`] classifies the error.
    pub async fn encrypt(&self, socket: TcpStream, host: &str) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(|_| {
            tls_error(
                format!("{host:?} is not a valid TLS server name"),
                "use a DNS name or an IP address in the URL",
            )
        })?;
        let connector = TlsConnector::from(Arc::new(self.client_config()?));
        let handshake = Box::pin(connector.connect(name, socket));
        handshake
            .await
            .map_err(|error| errors::classify_handshake_error(error, host))
    }

    fn client_config(&self) -> io::Result<ClientConfig> {
        let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self.verifier()?));
        let Some(client) = &self.client else {
            return Ok(builder.with_no_client_auth());
        };
        // The files were valid when the endpoint was opened, so they may be in the middle of a renewal: retry.
        let key = client.read().map_err(io::Error::other)?;
        Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))))
    }

    fn verifier(&self) -> io::Result<CertificateVerifier> {
        let mut store = RootCertStore::empty();
        let mut authorities = Vec::new();
        let mut verify = self.verify;
        match &self.roots {
            _ if verify == TlsVerification::Nothing => {}
            TrustRoots::Named(paths) => {
                for path in paths {
                    authorities.extend(read_authorities(path)?);
                }
            }
            TrustRoots::Public | TrustRoots::System => {
                verify = TlsVerification::ChainAndName;
                authorities.clone_from(&SYSTEM_ROOTS);
                if self.roots == TrustRoots::Public {
                    store.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
                }
            }
        }
        store.add_parsable_certificates(authorities.iter().cloned());
        let algorithms = ring::default_provider().signature_verification_algorithms;
        Ok(CertificateVerifier {
            verify,
            store,
            authorities,
            algorithms,
        })
    }
}

/// Reads a PEM file, a DER file or a directory of PEM files.
fn read_authorities(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let unusable = |cause: String| {
        let fix = "set sslrootcert or ssl-ca to a PEM file that every worker can read";
        tls_error(
            format!("cannot use the CA file {}: {cause}", path.display()),
            fix,
        )
    };
    let certificates = if path.is_dir() {
        rustls_native_certs::load_certs_from_paths(None, Some(path)).certs
    } else {
        let bytes = std::fs::read(path).map_err(|error| unusable(error.to_string()))?;
        if x509::Certificate::parse(&bytes).is_some() {
            return Ok(vec![bytes.into()]);
        }
        let parsed: Result<_, _> = CertificateDer::pem_slice_iter(&bytes).collect();
        parsed.map_err(|_| unusable("it is not valid PEM".to_owned()))?
    };
    if certificates.is_empty() {
        return Err(unusable("it contains no certificate".to_owned()));
    }
    Ok(certificates)
}
