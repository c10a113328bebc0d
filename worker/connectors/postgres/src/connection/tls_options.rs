//! Resolves the TLS options of a PostgreSQL URL, which have the same meaning as in libpq.

use std::path::{Path, PathBuf};

use connector_base::shared::tls::{ClientCertificate, TlsConfig, TlsVerification, TrustRoots};

/// The requirement level of a security feature: TLS or channel binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SecurityPolicy {
    Disable,
    Prefer,
    Require,
}

/// The TLS parameters as given in the URL.
#[derive(Default)]
pub(super) struct TlsOptions {
    pub mode: Option<String>,
    pub channel_binding: Option<String>,
    pub root_certificate: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

/// The validated TLS and channel binding settings of an endpoint.
#[derive(Clone, Debug)]
pub(crate) struct PgTlsSettings {
    pub encryption: SecurityPolicy,
    pub channel_binding: SecurityPolicy,
    pub config: TlsConfig,
}

impl TlsOptions {
    /// Validates the TLS parameters and applies defaults. Certificate files that the URL does not
    /// name are taken from the worker's environment variables, and the CA finally from
    /// `~/.postgresql/root.crt`. The error describes the invalid parameter.
    pub(super) fn resolve(self) -> Result<PgTlsSettings, String> {
        let variable = |name| {
            std::env::var_os(name)
                .filter(|value| !value.is_empty())
                .map(PathBuf::from)
        };
        let default_root = variable("HOME").map(|home| home.join(".postgresql/root.crt"));
        let root = self.root_certificate.or_else(|| variable("PGSSLROOTCERT"));
        let root = root.or_else(|| default_root.filter(|file| file.exists()));
        let (mut encryption, mut verify) = match self.mode.as_deref().unwrap_or("prefer") {
            "disable" => (SecurityPolicy::Disable, TlsVerification::Nothing),
            "allow" | "prefer" => (SecurityPolicy::Prefer, TlsVerification::Nothing),
            "require" if root.is_none() => (SecurityPolicy::Require, TlsVerification::Nothing),
            "require" | "verify-ca" => (SecurityPolicy::Require, TlsVerification::Chain),
            "verify-full" => (SecurityPolicy::Require, TlsVerification::ChainAndName),
            other => {
                return Err(format!(
                    "sslmode must be disable, allow, prefer, require, verify-ca or verify-full, \
                     not {other:?}"
                ));
            }
        };
        let roots = match root {
            None => TrustRoots::Public,
            Some(path) if path == Path::new("system") => TrustRoots::System,
            Some(path) => TrustRoots::Named(vec![path]),
        };
        if roots == TrustRoots::System && encryption != SecurityPolicy::Disable {
            (encryption, verify) = (SecurityPolicy::Require, TlsVerification::ChainAndName);
        }
        // libpq defaults to `prefer`, which stops no attacker but fails behind a proxy that terminates TLS.
        let channel_binding = match self.channel_binding.as_deref().unwrap_or("disable") {
            "disable" => SecurityPolicy::Disable,
            "prefer" => SecurityPolicy::Prefer,
            "require" => SecurityPolicy::Require,
            other => {
                return Err(format!(
                    "channel_binding must be disable, prefer or require, not {other:?}"
                ));
            }
        };
        let client = ClientCertificate::of(self.certificate, self.key)?
            .or_else(|| ClientCertificate::of(variable("PGSSLCERT"), variable("PGSSLKEY")).ok()?);
        Ok(PgTlsSettings {
            encryption,
            channel_binding,
            config: TlsConfig {
                verify,
                roots,
                client,
            },
        })
    }
}
