//! The TLS directory of a test cluster, and the policy of its workers.

use std::io::Write;
use std::path::Path;
use std::time::{Duration, SystemTime};

use common::access::Role;
use proto::tls::ClusterTls;
use proto::tls::authority::{self, CertificateRequest, PemPair};

use crate::accounts::{Account, PASSWORD_VARIABLE};

/// A CA, with a coordinator, worker and admin certificate in `dir`.
pub struct TestAuthority {
    pub dir: String,
    pair: PemPair,
}

pub fn tomorrow() -> SystemTime {
    SystemTime::now() + Duration::from_secs(86_400)
}

impl TestAuthority {
    pub fn create(dir: String) -> TestAuthority {
        let pair = authority::create_authority(tomorrow()).expect("a CA");
        let authority = TestAuthority { dir, pair };
        for role in [Role::Coordinator, Role::Worker, Role::Admin] {
            authority.issue(role, &authority.dir, tomorrow());
        }
        authority
    }

    /// Writes `ca.crt`, `ROLE.crt` and `ROLE.key` to `dir`. Returns the last two's path without the extension.
    pub fn issue(&self, role: Role, dir: &str, not_after: SystemTime) -> String {
        let request = CertificateRequest {
            role,
            name: role.name(),
            hosts: &["127.0.0.1".to_owned()],
            not_after,
        };
        let pair = authority::issue(&self.pair, &request).expect("a certificate");
        std::fs::create_dir_all(dir).expect("writable");
        for (name, text) in [
            ("ca.crt".to_owned(), &self.pair.certificate),
            (format!("{role}.key"), &pair.key),
            (format!("{role}.crt"), &pair.certificate),
        ] {
            std::fs::write(Path::new(dir).join(name), text).expect("writable");
        }
        format!("{dir}/{role}")
    }

    pub fn admin(&self) -> ClusterTls {
        ClusterTls::load(Path::new(&self.dir), &[Role::Admin], true).expect("a TLS directory")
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
