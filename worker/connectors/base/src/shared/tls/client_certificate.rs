//! Loads and validates a TLS client certificate and its private key.

use std::path::{Path, PathBuf};

use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;

use super::x509::Certificate;

/// The PEM files of a client certificate and its key. They are read for each connection, because a
/// job may outlive a certificate.
#[derive(Clone, Debug)]
pub struct ClientCertificate {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl ClientCertificate {
    /// Validates the certificate and key files given in a URL; one file may contain both. Returns
    /// `None` if neither is given. Unlike a driver's error, the error explains why a file is
    /// unusable.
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

    /// Reads the current contents of the files and checks that the key matches the certificate.
    pub fn read(&self) -> Result<CertifiedKey, String> {
        let (certificate, key) = (self.certificate.display(), self.key.display());
        let chain = CertificateDer::pem_file_iter(&self.certificate).and_then(Iterator::collect);
        let chain: Vec<CertificateDer<'static>> =
            chain.map_err(|error| describe_pem_error(&self.certificate, &error))?;
        if chain.is_empty() {
            return Err(format!("{certificate} contains no PEM certificate"));
        }
        let locked = || {
            let hint = if self.key == self.certificate {
                "specify the key file too; if this file is the server's CA certificate, which \
                 Prisma calls sslcert, pass it as sslrootcert or ssl-ca"
            } else {
                "convert the key or remove its passphrase with `openssl pkey`"
            };
            format!("{key} contains no unencrypted PEM private key ({hint})")
        };
        let secret = PrivateKeyDer::from_pem_file(&self.key).map_err(|error| match error {
            pem::Error::Io(_) => describe_pem_error(&self.key, &error),
            _ => locked(),
        })?;
        let signer = ring::sign::any_supported_type(&secret).map_err(|_| {
            format!(
                "private key {key} has an unsupported type; use RSA (2048 to 4096 bits), \
                 P-256, P-384 or Ed25519"
            )
        })?;
        // `CertifiedKey::from_der` makes the same comparison, but rejects X.509 version 1.
        let leaf = Certificate::parse(&chain[0])
            .ok_or_else(|| format!("{certificate} is not a valid X.509 certificate"))?;
        if signer
            .public_key()
            .is_some_and(|public| public.as_ref() != leaf.key_info)
        {
            return Err(format!(
                "private key {key} does not match certificate {certificate}"
            ));
        }
        Ok(CertifiedKey::new(chain, signer))
    }
}

fn describe_pem_error(file: &Path, error: &pem::Error) -> String {
    match error {
        pem::Error::Io(error) => format!("cannot read {}: {error}", file.display()),
        _ => format!("{} is not a valid PEM file", file.display()),
    }
}
