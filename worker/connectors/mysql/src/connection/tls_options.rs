//! Resolves the TLS options of a MySQL or MariaDB URL, which have the same meaning as in the `mysql` client.

use std::path::PathBuf;

use connector_base::shared::tls::{ClientCertificate, TlsConfig, TlsVerification, TrustRoots};

/// The value of `ssl-mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MysqlSslMode {
    /// TLS only if the server or the account requires it.
    Unspecified,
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

    /// Returns the effective mode and TLS settings. Without a mode, a CA implies verification and a
    /// client certificate implies TLS. A Unix socket is never encrypted.
    pub fn resolve(
        self,
        authorities: Vec<PathBuf>,
        client: Option<ClientCertificate>,
        is_socket: bool,
    ) -> (MysqlSslMode, TlsConfig) {
        let mode = match self {
            _ if is_socket => MysqlSslMode::Disabled,
            MysqlSslMode::Unspecified if !authorities.is_empty() => MysqlSslMode::VerifyCa,
            MysqlSslMode::Unspecified if client.is_some() => MysqlSslMode::Preferred,
            mode => mode,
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
