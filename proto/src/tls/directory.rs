//! Loads a TLS directory: the trusted authorities, this process's certificate and key, and a revocation list.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use common::access::{Role, canonical_serial};
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer,
};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::sign::CertifiedKey;

use super::certificate::{CertificateInfo, ROLE_PREFIX};

pub const AUTHORITY_FILE: &str = "ca.crt";
const REVOCATION_FILE: &str = "ca.crl";
/// The name of the certificate and key in a Kubernetes TLS secret, which serves any role.
const GENERIC_NAME: &str = "tls";

/// The unparsed files, which are compared to detect a change.
#[derive(PartialEq)]
pub(super) struct TlsFiles {
    authorities: Vec<u8>,
    /// The path and content of the certificate, and the content of its key.
    identity: Option<(PathBuf, Vec<u8>, Vec<u8>)>,
    revocations: Vec<u8>,
}

/// The parsed content of a TLS directory.
pub(super) struct TlsMaterial {
    pub roots: Arc<RootCertStore>,
    pub client_verifier: Arc<dyn ClientCertVerifier>,
    /// The trusted authority that expires last.
    pub authority: CertificateInfo,
    pub identity: Option<(Arc<CertifiedKey>, CertificateInfo)>,
    pub revoked_serials: BTreeSet<String>,
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

impl TlsFiles {
    /// Reads the directory with the certificate of the first of `roles` that it has. Without `roles`, no certificate
    /// is needed.
    pub(super) fn read(dir: &Path, roles: &[Role]) -> Result<TlsFiles, String> {
        let authorities = read(&dir.join(AUTHORITY_FILE))?;
        let names = roles.iter().map(|role| role.name()).chain([GENERIC_NAME]);
        let candidates: Vec<String> = names.map(|name| format!("{name}.crt")).collect();
        let identity = match candidates
            .iter()
            .map(|name| dir.join(name))
            .find(|path| path.exists())
        {
            _ if roles.is_empty() => None,
            Some(path) => Some((
                path.clone(),
                read(&path)?,
                read(&path.with_extension("key"))?,
            )),
            None => {
                return Err(format!(
                    "{} has none of {}",
                    dir.display(),
                    candidates.join(", ")
                ));
            }
        };
        let revocations = match std::fs::read(dir.join(REVOCATION_FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            content => {
                content.map_err(|error| format!("cannot read {REVOCATION_FILE}: {error}"))?
            }
        };
        Ok(TlsFiles {
            authorities,
            identity,
            revocations,
        })
    }

    pub(super) fn parse(&self, roles: &[Role]) -> Result<TlsMaterial, String> {
        let invalid = |error: &dyn std::fmt::Display| format!("{AUTHORITY_FILE}: {error}");
        let (mut roots, mut authorities) = (RootCertStore::empty(), Vec::new());
        for der in CertificateDer::pem_slice_iter(&self.authorities) {
            let der = der.map_err(|error| invalid(&error))?;
            authorities.push(CertificateInfo::from_der(&der).map_err(|error| invalid(&error))?);
            roots.add(der).map_err(|error| invalid(&error))?;
        }
        let authority = authorities
            .into_iter()
            .max_by_key(|authority| authority.not_after);
        let authority = authority.ok_or_else(|| invalid(&"no PEM certificate"))?;
        let roots = Arc::new(roots);
        let verifier = WebPkiClientVerifier::builder_with_provider(
            Arc::clone(&roots),
            Arc::new(ring::default_provider()),
        );
        let identity = self.identity.as_ref().map(|(path, chain, key)| {
            parse_identity(chain, key, roles)
                .map_err(|error| format!("{}: {error}", path.display()))
        });
        Ok(TlsMaterial {
            roots,
            client_verifier: verifier.build().map_err(|error| invalid(&error))?,
            authority,
            identity: identity.transpose()?,
            revoked_serials: parse_revocations(&self.revocations)
                .map_err(|error| format!("{REVOCATION_FILE}: {error}"))?,
        })
    }
}

fn parse_identity(
    chain: &[u8],
    key: &[u8],
    roles: &[Role],
) -> Result<(Arc<CertifiedKey>, CertificateInfo), String> {
    let info = CertificateInfo::from_pem(chain)?;
    if !info.role.is_some_and(|role| roles.contains(&role)) {
        let units: Vec<String> = roles
            .iter()
            .map(|role| format!("{ROLE_PREFIX}{role}"))
            .collect();
        return Err(format!(
            "the subject must name one role, as the organizational unit {}",
            units.join(" or ")
        ));
    }
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
    let key = PrivateKeyDer::from_pem_slice(key)
        .map_err(|error| format!("its key file has no PEM key: {error}"))?;
    let certified = CertifiedKey::from_der(
        chain.map_err(|error| error.to_string())?,
        key,
        &ring::default_provider(),
    );
    Ok((
        Arc::new(certified.map_err(|error| format!("its key is unusable: {error}"))?),
        info,
    ))
}

/// Returns the serial numbers in PEM revocation lists. Their signatures are not checked, because the file is as
/// trusted as the authorities beside it.
fn parse_revocations(pem: &[u8]) -> Result<BTreeSet<String>, String> {
    let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(pem).collect();
    let lists = lists.map_err(|error| error.to_string())?;
    if lists.is_empty() && !pem.is_empty() {
        return Err("no PEM revocation list".to_owned());
    }
    let mut serials = BTreeSet::new();
    for der in &lists {
        let (_, list) = x509_parser::parse_x509_crl(der).map_err(|error| error.to_string())?;
        let revoked = list.iter_revoked_certificates();
        serials
            .extend(revoked.filter_map(|entry| canonical_serial(&hex::encode(entry.raw_serial()))));
    }
    Ok(serials)
}
