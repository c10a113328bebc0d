//! Resolves the TLS options of a MySQL or MariaDB URL, which have the same meaning as in the `mysql` client.

use std::path::PathBuf;

use crate::connector::tls::{ClientCertificate, Roots, TlsConfig, Verify};

/// The value of `ssl-mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// TLS only if the server or the account requires it.
    Unspecified,
    Disabled,
    /// TLS if the server offers it.
    Preferred,
    Required,
    VerifyCa,
    VerifyIdentity,
}

impl Mode {
    pub fn parse(text: &str) -> Result<Mode, &'static str> {
        Ok(match text.to_ascii_lowercase().replace('-', "_").as_str() {
            "disabled" => Mode::Disabled,
            "preferred" => Mode::Preferred,
            "required" => Mode::Required,
            "verify_ca" => Mode::VerifyCa,
            "verify_identity" | "verify_full" => Mode::VerifyIdentity,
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
    ) -> (Mode, TlsConfig) {
        let mode = match self {
            _ if is_socket => Mode::Disabled,
            Mode::Unspecified if !authorities.is_empty() => Mode::VerifyCa,
            Mode::Unspecified if client.is_some() => Mode::Preferred,
            mode => mode,
        };
        let verify = match mode {
            Mode::VerifyCa => Verify::Chain,
            Mode::VerifyIdentity => Verify::ChainAndName,
            _ => Verify::Nothing,
        };
        let roots = if authorities.is_empty() {
            Roots::Public
        } else {
            Roots::Named(authorities)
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
    fn modes_are_taken_as_the_servers_clients_write_them() {
        for (text, mode) in [
            ("DISABLED", Mode::Disabled),
            ("PREFERRED", Mode::Preferred),
            ("required", Mode::Required),
            ("VERIFY_IDENTITY", Mode::VerifyIdentity),
            ("verify-full", Mode::VerifyIdentity),
        ] {
            assert_eq!(Mode::parse(text), Ok(mode), "{text}");
        }
        Mode::parse("perhaps").expect_err("unknown");
    }
}
