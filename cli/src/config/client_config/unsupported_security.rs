//! Rejects security requirements in the environment and in client files that Sterna cannot enforce. Ignoring them
//! would make a connection weaker than requested. A TLS mode in the URL overrides them.

use std::path::PathBuf;

use super::file_parsers::ClientOptions;

/// PostgreSQL security settings that Sterna cannot enforce: the service key, the environment
/// variable, and the values that every connection satisfies anyway.
const POSTGRES: [(&str, &str, &[&str]); 5] = [
    ("sslcrl", "PGSSLCRL", &[]),
    ("sslcrldir", "PGSSLCRLDIR", &[]),
    ("require_auth", "PGREQUIREAUTH", &[]),
    ("gssencmode", "PGGSSENCMODE", &["disable", "prefer"]),
    (
        "ssl_min_protocol_version",
        "PGSSLMINPROTOCOLVERSION",
        &["tlsv1", "tlsv1.1", "tlsv1.2"],
    ),
];

/// Rejects PostgreSQL security settings that Sterna cannot enforce. `find` looks up a service key,
/// then an environment variable. libpq reads the revocation list `default_crl` if it exists.
pub fn check_postgres(
    find: &dyn Fn(&str, &str) -> Option<String>,
    default_crl: Option<PathBuf>,
) -> Result<(), String> {
    if let Some(file) = default_crl.filter(|file| file.exists()) {
        return Err(rejection(&file.to_string_lossy(), "sslmode"));
    }
    for (key, variable, satisfied) in POSTGRES {
        let value = find(key, variable).unwrap_or_default().to_ascii_lowercase();
        if !value.is_empty() && !satisfied.contains(&value.as_str()) {
            return Err(rejection(
                &format!("{variable} (or {key} in the service file)"),
                "sslmode",
            ));
        }
    }
    Ok(())
}

pub fn check_mysql(client: &ClientOptions) -> Result<(), String> {
    let unsupported = client.iter().find(|(key, value)| match key.as_str() {
        "ssl-crl" | "ssl-crlpath" | "ssl-fp" | "ssl-fplist" => !value.is_empty(),
        "tls-version" => value.eq_ignore_ascii_case("TLSv1.3"),
        _ => false,
    });
    match unsupported {
        Some((key, _)) => Err(rejection(&format!("{key} in my.cnf"), "ssl-mode")),
        None => Ok(()),
    }
}

/// Formats the error for an unsupported setting, to follow "the source URL" or "the target URL".
fn rejection(setting: &str, mode_option: &str) -> String {
    format!(
        "inherits {setting}, which Sterna cannot enforce: remove that setting, or set {mode_option} in the URL to connect without it"
    )
}
