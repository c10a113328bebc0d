//! TLS on a socket of ours, where a driver speaks none or isn't asked: whose certificate will do, and
//! which is ours. Knows no protocol: how a server is asked for TLS is its connector's business.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error as TlsError, RootCertStore,
    SignatureScheme,
};

mod certificate;

pub use self::certificate::{ClientCertificate, refusal};

/// Whose certificate will do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Trust {
    #[default]
    Anybody,
    /// One that somebody trusted has signed.
    Chain,
    /// That, and it is for this host.
    Name,
}

/// The same, with the certificates that are trusted beside the well-known ones.
#[derive(Clone, Debug, Default)]
pub struct Trusted {
    pub trust: Trust,
    pub roots: Vec<PathBuf>,
    /// What is shown to a server that asks who we are.
    pub own: Option<ClientCertificate>,
}

impl Trusted {
    /// Encrypts what follows on a connection to `host`, whose server is ready for it.
    pub async fn encrypt(&self, socket: TcpStream, host: &str) -> io::Result<TlsStream<TcpStream>> {
        let invalid = |error: &dyn std::fmt::Display| {
            io::Error::new(ErrorKind::InvalidInput, error.to_string())
        };
        let name = ServerName::try_from(host.to_owned()).map_err(|error| invalid(&error))?;
        let settings = self.settings().map_err(|error| invalid(&error))?;
        let connector = TlsConnector::from(Arc::new(settings));
        connector.connect(name, socket).await
    }

    fn settings(&self) -> Result<ClientConfig, Box<dyn std::error::Error>> {
        let provider = Arc::new(ring::default_provider());
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
        let builder = builder.with_safe_default_protocol_versions()?;
        let mut roots = RootCertStore::from_iter(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
        for path in &self.roots {
            for certificate in CertificateDer::pem_file_iter(path)? {
                roots.add(certificate?)?;
            }
        }
        let builder = match self.trust {
            Trust::Name => builder.with_root_certificates(roots),
            lenient => {
                let chain = (lenient == Trust::Chain).then(|| {
                    let (roots, provider) = (Arc::new(roots), Arc::clone(&provider));
                    WebPkiServerVerifier::builder_with_provider(roots, provider).build()
                });
                let chain = chain.transpose()?;
                let lenient = Arc::new(Lenient { chain, provider });
                builder
                    .dangerous()
                    .with_custom_certificate_verifier(lenient)
            }
        };
        Ok(match &self.own {
            Some(own) => {
                let own = SingleCertAndKey::from(own.read()?);
                builder.with_client_cert_resolver(Arc::new(own))
            }
            None => builder.with_no_client_auth(),
        })
    }
}

/// No certificate is looked at, or its name isn't.
#[derive(Debug)]
struct Lenient {
    chain: Option<Arc<WebPkiServerVerifier>>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Lenient {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> std::result::Result<ServerCertVerified, TlsError> {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        let Some(chain) = &self.chain else {
            return Ok(ServerCertVerified::assertion());
        };
        let verified =
            chain.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        match verified {
            Err(TlsError::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, TlsError> {
        let known = &self.provider.signature_verification_algorithms;
        tokio_rustls::rustls::crypto::verify_tls12_signature(message, cert, dss, known)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, TlsError> {
        let known = &self.provider.signature_verification_algorithms;
        tokio_rustls::rustls::crypto::verify_tls13_signature(message, cert, dss, known)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
