//! Resolves the TLS options of a MySQL or MariaDB URL, which have the same meaning as in the `mysql` client.

use std::path::PathBuf;

use connector_base::shared::tls::{ClientCertificate, TlsConfig, TlsVerification, TrustRoots};

/// The value of `ssl-mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MysqlSslMode {
    Disabled,
    /// TLS if the server offers it.
    Preferred,
    Required,
    VerifyCa,
    VerifyIdentity,
}

impl MysqlSslMode {
    pub fn parse(text: &str) -> Result<MysqlSslMode, &'static str> {
        Ok(match text.to_ascii_lowercase().replace('-', "_").as_str() {
            "disabled" => MysqlSslMode::Disabled,
            "preferred" => MysqlSslMode::Preferred,
            "required" => MysqlSslMode::Required,
            "verify_ca" => MysqlSslMode::VerifyCa,
            "verify_identity" | "verify_full" => MysqlSslMode::VerifyIdentity,
            _ => {
                return Err(
                    "ssl-mode must be DISABLED, PREFERRED, REQUIRED, VERIFY_CA or \
                     VERIFY_IDENTITY",
                );
            }
        })
    }

    /// Returns the effective mode and TLS settings. The default is `VERIFY_CA` with a CA, and
    /// `PREFERRED` without one. A Unix socket is never encrypted.
    pub fn resolve(
        given: Option<MysqlSslMode>,
        authorities: Vec<PathBuf>,
        client: Option<ClientCertificate>,
        is_socket: bool,
    ) -> (MysqlSslMode, TlsConfig) {
        let mode = match given {
            _ if is_socket => MysqlSslMode::Disabled,
            Some(mode) => mode,
            None if authorities.is_empty() => MysqlSslMode::Preferred,
            None => MysqlSslMode::VerifyCa,
        };
        let verify = match mode {
            MysqlSslMode::VerifyCa => TlsVerification::Chain,
            MysqlSslMode::VerifyIdentity => TlsVerification::ChainAndName,
            _ => TlsVerification::Nothing,
        };
        let roots = if authorities.is_empty() {
            TrustRoots::Public
        } else {
            TrustRoots::Named(authorities)
        };
        (
            mode,
            TlsConfig {
                verify,
                roots,
                client,
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ssl_modes_like_the_mysql_client() {
        for (text, mode) in [
            ("DISABLED", MysqlSslMode::Disabled),
            ("PREFERRED", MysqlSslMode::Preferred),
            ("required", MysqlSslMode::Required),
            ("VERIFY_IDENTITY", MysqlSslMode::VerifyIdentity),
            ("verify-full", MysqlSslMode::VerifyIdentity),
        ] {
            assert_eq!(MysqlSslMode::parse(text), Ok(mode), "{text}");
        }
        MysqlSslMode::parse("perhaps").expect_err("unknown");
    }
}
