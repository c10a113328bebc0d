//! Whether a connection is encrypted, whose certificate will do and which is ours: `sslmode`, `sslrootcert`,
//! `sslcert` and `sslkey` of the URL, as libpq understands them.

use std::path::PathBuf;

use sqlx::postgres::{PgConnectOptions, PgSslMode};

use crate::connector::tls::{ClientCertificate, Trust, Trusted};

/// What the URL says.
#[derive(Clone, Debug, Default)]
pub struct Tls {
    pub wanted: Wanted,
    trust: Trust,
    /// Certificates that are trusted beside the well-known ones.
    pub roots: Option<PathBuf>,
    pub own: Option<ClientCertificate>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wanted {
    Never,
    #[default]
    IfOffered,
    Always,
}

impl Tls {
    /// `sslmode`.
    pub fn set(&mut self, mode: &str) -> Result<(), &'static str> {
        (self.wanted, self.trust) = match mode {
            "disable" => (Wanted::Never, Trust::Anybody),
            // Whichever the server takes.
            "allow" | "prefer" => (Wanted::IfOffered, Trust::Anybody),
            "require" => (Wanted::Always, Trust::Anybody),
            "verify-ca" => (Wanted::Always, Trust::Chain),
            "verify-full" => (Wanted::Always, Trust::Name),
            _ => {
                return Err("sslmode is disable, allow, prefer, require, verify-ca or verify-full");
            }
        };
        Ok(())
    }

    /// Who insists on TLS and says whom to trust wants it looked at.
    fn trust(&self) -> Trust {
        match (self.wanted, self.trust, &self.roots) {
            (Wanted::Always, Trust::Anybody, Some(_)) => Trust::Chain,
            _ => self.trust,
        }
    }

    /// Whose certificate will do on a connection that isn't the driver's.
    pub fn trusted(&self) -> Trusted {
        Trusted {
            trust: self.trust(),
            roots: self.roots.iter().cloned().collect(),
            own: self.own.clone(),
        }
    }

    /// The same for the driver.
    pub fn applied(&self, options: PgConnectOptions) -> PgConnectOptions {
        let mode = match (self.wanted, self.trust()) {
            (Wanted::Never, _) => PgSslMode::Disable,
            (Wanted::IfOffered, _) => PgSslMode::Prefer,
            (Wanted::Always, Trust::Anybody) => PgSslMode::Require,
            (Wanted::Always, Trust::Chain) => PgSslMode::VerifyCa,
            (Wanted::Always, Trust::Name) => PgSslMode::VerifyFull,
        };
        let mut options = options.ssl_mode(mode);
        if let Some(ClientCertificate { certificate, key }) = &self.own {
            options = options.ssl_client_cert(certificate).ssl_client_key(key);
        }
        match &self.roots {
            Some(path) => options.ssl_root_cert(path),
            None => options,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_that_is_named_is_looked_at() {
        let mut tls = Tls::default();
        assert_eq!(
            (tls.wanted, tls.trust()),
            (Wanted::IfOffered, Trust::Anybody)
        );
        tls.set("require").expect("known");
        assert_eq!(tls.trust(), Trust::Anybody);
        tls.roots = Some("ca.pem".into());
        assert_eq!(tls.trust(), Trust::Chain);
        tls.set("verify-full").expect("known");
        assert_eq!(tls.trust(), Trust::Name);
        tls.set("maybe").expect_err("unknown");
    }
}
