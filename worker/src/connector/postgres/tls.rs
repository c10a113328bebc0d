//! Resolves the TLS options of a PostgreSQL URL, which have the same meaning as in libpq.

use std::path::{Path, PathBuf};

use crate::connector::tls::{ClientCertificate, Roots, TlsConfig, Verify};

/// The requirement level of a security feature: TLS or channel binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    Disable,
    Prefer,
    Require,
}

/// The TLS parameters as given in the URL.
#[derive(Default)]
pub struct TlsOptions {
    pub mode: Option<String>,
    pub channel_binding: Option<String>,
    pub root_certificate: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

/// The validated TLS and channel binding settings of an endpoint.
#[derive(Clone, Debug)]
pub struct Tls {
    pub encryption: Policy,
    pub channel_binding: Policy,
    pub config: TlsConfig,
}

impl TlsOptions {
    /// Validates the TLS parameters and applies defaults. Certificate files that the URL does not
    /// name are taken from the worker's environment variables. The error describes the invalid
    /// parameter.
    pub fn resolve(self) -> Result<Tls, String> {
        let variable = |name| {
            std::env::var_os(name)
                .filter(|value| !value.is_empty())
                .map(PathBuf::from)
        };
        let (mut encryption, mut verify) = match self.mode.as_deref().unwrap_or("prefer") {
            "disable" => (Policy::Disable, Verify::Nothing),
            "allow" | "prefer" => (Policy::Prefer, Verify::Nothing),
            "require" if self.root_certificate.is_none() => (Policy::Require, Verify::Nothing),
            "require" | "verify-ca" => (Policy::Require, Verify::Chain),
            "verify-full" => (Policy::Require, Verify::ChainAndName),
            _ => {
                return Err(
                    "sslmode must be disable, allow, prefer, require, verify-ca or verify-full"
                        .to_owned(),
                );
            }
        };
        let roots = match self.root_certificate.or_else(|| variable("PGSSLROOTCERT")) {
            None => Roots::Public,
            Some(path) if path == Path::new("system") => Roots::System,
            Some(path) => Roots::Named(vec![path]),
        };
        if roots == Roots::System && encryption != Policy::Disable {
            (encryption, verify) = (Policy::Require, Verify::ChainAndName);
        }
        // libpq defaults to `prefer`, which stops no attacker but fails behind a proxy that terminates TLS.
        let channel_binding = match self.channel_binding.as_deref().unwrap_or("disable") {
            "disable" => Policy::Disable,
            "prefer" => Policy::Prefer,
            "require" => Policy::Require,
            _ => return Err("channel_binding must be disable, prefer or require".to_owned()),
        };
        let client = ClientCertificate::of(self.certificate, self.key)?
            .or_else(|| ClientCertificate::of(variable("PGSSLCERT"), variable("PGSSLKEY")).ok()?);
        Ok(Tls {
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
