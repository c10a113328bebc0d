//! The TLS directory of a test cluster, and the policy of its workers. The certificates come from
//! the tests' own CA, as docs/operations/security.md allows.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::accounts::{Account, PASSWORD_VARIABLE};

/// The host that every certificate names.
pub const CERTIFICATE_HOST: &str = "127.0.0.1";

/// The role of a certificate or token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Coordinator,
    Worker,
    Read,
    Operate,
    Admin,
}

impl Role {
    pub const ALL: [Role; 5] = [
        Role::Coordinator,
        Role::Worker,
        Role::Read,
        Role::Operate,
        Role::Admin,
    ];
    /// The roles of people and their scripts.
    pub const USERS: [Role; 3] = [Role::Admin, Role::Operate, Role::Read];

    pub fn name(self) -> &'static str {
        match self {
            Role::Coordinator => "coordinator",
            Role::Worker => "worker",
            Role::Read => "read",
            Role::Operate => "operate",
            Role::Admin => "admin",
        }
    }
}

/// A CA, with a coordinator, worker and admin certificate in `dir`.
pub struct TestAuthority {
    pub dir: String,
    issuer: Box<CertifiedIssuer<'static, KeyPair>>,
}

pub fn tomorrow() -> SystemTime {
    SystemTime::now() + Duration::from_secs(86_400)
}

/// Returns the parameters of a certificate that is already valid, unless it has expired.
fn parameters(name: &str, not_after: SystemTime) -> CertificateParams {
    let mut parameters =
        CertificateParams::new([CERTIFICATE_HOST.to_owned()]).expect("an IP address");
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.not_after = not_after.into();
    parameters
}

impl TestAuthority {
    pub fn create(dir: String) -> TestAuthority {
        let mut parameters = parameters(&format!("Test CA {}", fastrand::u32(..)), tomorrow());
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(parameters, KeyPair::generate().expect("a key"));
        let issuer = Box::new(issuer.expect("a CA"));
        let authority = TestAuthority { dir, issuer };
        for role in [Role::Coordinator, Role::Worker, Role::Admin] {
            authority.issue(role, &authority.dir, tomorrow());
        }
        authority
    }

    /// Writes `ca.crt`, `ROLE.crt` and `ROLE.key` to `dir`. Returns the last two's path without the extension.
    pub fn issue(&self, role: Role, dir: &str, not_after: SystemTime) -> String {
        let (role, key) = (role.name(), KeyPair::generate().expect("a key"));
        let mut parameters = parameters(role, not_after);
        parameters
            .distinguished_name
            .push(DnType::OrganizationalUnitName, format!("sterna-{role}"));
        parameters.use_authority_key_identifier_extension = true;
        let certificate = parameters
            .signed_by(&key, &self.issuer)
            .expect("a certificate");
        std::fs::create_dir_all(dir).expect("writable");
        for (name, text) in [
            ("ca.crt".to_owned(), self.issuer.pem()),
            (format!("{role}.key"), key.serialize_pem()),
            (format!("{role}.crt"), certificate.pem()),
        ] {
            std::fs::write(Path::new(dir).join(name), text).expect("writable");
        }
        format!("{dir}/{role}")
    }

    /// Returns the TLS settings of a client with the admin certificate.
    pub fn admin(&self) -> Arc<ClientConfig> {
        let file = |name: &str| format!("{}/{name}", self.dir);
        let mut roots = RootCertStore::empty();
        roots
            .add(self.issuer.der().clone())
            .expect("a CA certificate");
        let certificate = CertificateDer::from_pem_file(file("admin.crt")).expect("a certificate");
        let key = PrivateKeyDer::from_pem_file(file("admin.key")).expect("a key");
        let mut config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key)
            .expect("the key matches the certificate");
        config.alpn_protocols = vec![b"h2".to_vec()];
        Arc::new(config)
    }

    pub fn policy_file(&self) -> String {
        format!("{}/worker.policy", self.dir)
    }

    /// Appends a line to the workers' policy.
    pub fn allow(&self, line: &str) {
        let file = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.policy_file());
        file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()))
            .expect("writable");
    }

    /// Lets jobs use `url` with any test account, and shell scripts as hooks.
    pub fn allow_endpoint(&self, url: &str, password_file: &str) {
        self.allow("program sh *");
        let server = url::Url::parse(url).ok().filter(|url| url.port().is_some());
        let Some(mut server) = server else {
            return self.allow("directory /");
        };
        self.allow(&format!("secret file {password_file} to {server}"));
        for account in [
            Account::Reader,
            Account::Source,
            Account::Target,
            Account::Cutover,
        ] {
            server
                .set_username(account.name())
                .expect("the URL has a host");
            self.allow(&format!("secret env {PASSWORD_VARIABLE} to {server}"));
        }
    }
}
