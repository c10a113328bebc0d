//! Mutual TLS between coordinators, workers and clients. A certificate is trusted for its role, not for its host name,
//! so processes can move and share certificates. Changed files take effect without a restart.

pub mod authority;
pub mod certificate;
pub mod directory;
pub(crate) mod handshake;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use common::access::{Credentials, Role};
use common::base::error_code::{Code, Failure};
use common::base::id::Millis;
use tokio_rustls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, Error};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use self::certificate::{CertificateInfo, ROLE_PREFIX};
use self::directory::{TlsFiles, TlsMaterial};

/// Minimum time between two reads of the TLS directory.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(3_600);

/// The certificates, tokens and revocations of one process. Clones share them.
#[derive(Clone)]
pub struct ClusterTls(Arc<Shared>);

struct Shared {
    dir: PathBuf,
    roles: Vec<Role>,
    allows_plaintext: bool,
    loaded: Mutex<LoadedDirectory>,
    credentials: Mutex<Credentials>,
}

struct LoadedDirectory {
    /// The result of the last read, whether or not it was usable.
    files: Result<TlsFiles, String>,
    read_at: Instant,
    /// The last usable content.
    material: Arc<TlsMaterial>,
}

pub fn now() -> Millis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    Millis(since.map_or(0, |since| since.as_millis() as u64))
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ClusterTls {
    /// Loads `dir` for a process with one of `roles`. A client that uses a token has no roles. With
    /// `allows_plaintext`, the process also talks to peers without TLS, which then have every permission.
    pub fn load(dir: &Path, roles: &[Role], allows_plaintext: bool) -> Result<ClusterTls, Failure> {
        let unusable = |why: String| Failure::new(Code::ClusterTls, why);
        let files = TlsFiles::read(dir, roles).map_err(unusable)?;
        let material = Arc::new(files.parse(roles).map_err(unusable)?);
        Ok(ClusterTls(Arc::new(Shared {
            dir: dir.to_owned(),
            roles: roles.to_vec(),
            allows_plaintext,
            loaded: Mutex::new(LoadedDirectory {
                files: Ok(files),
                read_at: Instant::now(),
                material,
            }),
            credentials: Mutex::default(),
        })))
    }

    pub(crate) fn allows_plaintext(&self) -> bool {
        self.0.allows_plaintext
    }

    /// Returns the directory's current content. Unusable files, as during their replacement, leave the previous
    /// content in use.
    fn material(&self) -> Arc<TlsMaterial> {
        let mut loaded = lock(&self.0.loaded);
        if loaded.read_at.elapsed() >= RELOAD_INTERVAL {
            loaded.read_at = Instant::now();
            let files = TlsFiles::read(&self.0.dir, &self.0.roles);
            if files != loaded.files {
                match files
                    .as_ref()
                    .map_err(String::clone)
                    .and_then(|files| files.parse(&self.0.roles))
                {
                    Ok(material) => {
                        tracing::info!("reloaded the TLS directory");
                        loaded.material = Arc::new(material);
                    }
                    Err(why) => tracing::warn!(
                        why,
                        "the TLS directory is unusable; keeping the previous certificates"
                    ),
                }
                loaded.files = files;
            }
        }
        Arc::clone(&loaded.material)
    }

    /// Replaces the cluster's tokens and revocations.
    pub fn set_credentials(&self, credentials: &Credentials) {
        let mut known = lock(&self.0.credentials);
        if *known != *credentials {
            known.clone_from(credentials);
        }
    }

    /// Returns the name and role of a valid token.
    pub(crate) fn find_token(&self, hash: &str) -> Option<(String, Role)> {
        let credentials = lock(&self.0.credentials);
        credentials
            .find_token(hash, now())
            .map(|(name, role)| (name.to_owned(), role))
    }

    /// Returns this process's certificate and the authority's, labelled `own` and `ca`.
    pub fn certificates(&self) -> Vec<(&'static str, CertificateInfo)> {
        let material = self.material();
        let own = material
            .identity
            .iter()
            .map(|(_, info)| ("own", info.clone()));
        own.chain([("ca", material.authority.clone())]).collect()
    }

    pub fn expiry_warnings(&self) -> Vec<String> {
        self.certificates()
            .iter()
            .filter_map(|(_, info)| info.expiry_warning(now()))
            .collect()
    }

    /// Logs the expiry warnings now and every hour. Never returns.
    pub async fn log_expiry_warnings(&self) {
        loop {
            for warning in self.expiry_warnings() {
                tracing::warn!("{warning}");
            }
            tokio::time::sleep(EXPIRY_WARNING_INTERVAL).await;
        }
    }

    pub(crate) fn acceptor(&self, protocol: &[u8]) -> Result<TlsAcceptor, Error> {
        let (identity, _) = self
            .material()
            .identity
            .clone()
            .ok_or(Error::NoCertificatesPresented)?;
        Ok(Arc::new(handshake::server_config(identity, protocol)?).into())
    }

    pub(crate) fn connector(&self) -> Result<TlsConnector, Error> {
        let identity = self
            .material()
            .identity
            .clone()
            .map(|(identity, _)| identity);
        Ok(Arc::new(handshake::client_config(identity)?).into())
    }

    /// Verifies a client's certificate chain. The error completes the sentence "the certificate …".
    pub(crate) fn verify_client(
        &self,
        chain: &[CertificateDer<'_>],
    ) -> Result<CertificateInfo, String> {
        self.verify(chain, |material, own, issuers| {
            material
                .client_verifier
                .verify_client_cert(own, issuers, UnixTime::now())
                .map(drop)
        })
    }

    /// Like [`ClusterTls::verify_client`], for a server, which must be a coordinator.
    pub(crate) fn verify_server(&self, chain: &[CertificateDer<'_>]) -> Result<(), String> {
        let info = self.verify(chain, |material, own, issuers| {
            let (own, algorithms) = (
                ParsedCertificate::try_from(own)?,
                ring::default_provider().signature_verification_algorithms,
            );
            verify_server_cert_signed_by_trust_anchor(
                &own,
                &material.roots,
                issuers,
                UnixTime::now(),
                algorithms.all,
            )
        })?;
        match info.role {
            Some(Role::Coordinator) => Ok(()),
            _ => Err("does not belong to a coordinator".to_owned()),
        }
    }

    fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        check_chain: impl FnOnce(
            &TlsMaterial,
            &CertificateDer<'_>,
            &[CertificateDer<'_>],
        ) -> Result<(), Error>,
    ) -> Result<CertificateInfo, String> {
        let (own, issuers) = chain.split_first().ok_or("is missing")?;
        let material = self.material();
        check_chain(&material, own, issuers).map_err(describe_rejection)?;
        let info = CertificateInfo::from_der(own)?;
        let serial = &info.serial;
        if material.revoked_serials.contains(serial)
            || lock(&self.0.credentials).revoked_serials.contains(serial)
        {
            return Err("has been revoked".to_owned());
        }
        if lock(&self.0.credentials).revoked_users.contains(&info.name) {
            return Err(format!("belongs to the revoked user {}", info.name));
        }
        if info.role.is_none() {
            return Err(format!(
                "does not name one role in an organizational unit such as {ROLE_PREFIX}{}",
                Role::Read
            ));
        }
        Ok(info)
    }
}

fn describe_rejection(error: Error) -> String {
    use CertificateError::{
        BadSignature, Expired, ExpiredContext, NotValidYet, NotValidYetContext, UnknownIssuer,
    };
    match error {
        Error::InvalidCertificate(Expired | ExpiredContext { .. }) => "has expired".to_owned(),
        Error::InvalidCertificate(NotValidYet | NotValidYetContext { .. }) => {
            "is not valid yet; check the clocks".to_owned()
        }
        Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            "was not issued by a trusted CA".to_owned()
        }
        other => format!("is invalid: {other}"),
    }
}
