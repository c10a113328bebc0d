//! Translates MySQL and MariaDB URL options of other drivers and frameworks into Sterna's options.

use crate::engine::driver_url_conversion::{OptionTranslation, RawUrlOption};

/// Rewrites the TLS options of a MariaDB Connector/J URL, in which `useSsl=true` means verified TLS
/// unless other options relax it.
pub(crate) fn jdbc_query(scheme: &str, query: &str) -> String {
    const SWITCHES: [&str; 3] = [
        "usessl",
        "trustservercertificate",
        "disablesslhostnameverification",
    ];
    let key = |pair: &str| pair.split('=').next().unwrap_or(pair).to_ascii_lowercase();
    let is_on = |pair: &str| {
        pair.split_once('=').is_none_or(|(_, value)| {
            ["", "1", "true"].contains(&value.to_ascii_lowercase().as_str())
        })
    };
    let mut pairs: Vec<&str> = query.split('&').collect();
    let [use_tls, skip_chain, skip_name] =
        SWITCHES.map(|name| pairs.iter().any(|pair| key(pair) == name && is_on(pair)));
    if scheme != "mariadb" || !use_tls {
        return query.to_owned();
    }
    pairs.retain(|pair| !SWITCHES.contains(&key(pair).as_str()));
    if !pairs
        .iter()
        .any(|pair| ["sslmode", "ssl-mode"].contains(&key(pair).as_str()))
    {
        pairs.push(match (skip_chain, skip_name) {
            (true, _) => "ssl-mode=REQUIRED",
            (false, true) => "ssl-mode=VERIFY_CA",
            (false, false) => "ssl-mode=VERIFY_IDENTITY",
        });
    }
    pairs.join("&")
}

const OWN_OPTIONS: [&str; 5] = [
    "socket",
    "ssl-mode",
    "ssl-ca",
    "local-infile",
    "storage-engine",
];

pub(crate) fn translate_option(option: &RawUrlOption<'_>) -> OptionTranslation {
    let value = option.value;
    if OWN_OPTIONS.contains(&option.typed) {
        return OptionTranslation::Ours;
    }
    let lower = value.to_ascii_lowercase();
    let (on, off) = (
        ["1", "true", "on", ""].contains(&lower.as_str()),
        ["0", "false", "off"].contains(&lower.as_str()),
    );
    match option.key.as_str() {
        "unixsocket" | "socketpath" | "socket" => OptionTranslation::As(format!("socket={value}")),
        "sslca" | "serversslcert" => OptionTranslation::As(format!("ssl-ca={value}")),
        "sslcert" => OptionTranslation::As(format!("ssl-cert={value}")),
        "sslkey" => OptionTranslation::As(format!("ssl-key={value}")),
        "sslmode" => {
            let mode = match lower.as_str() {
                "disable" => "DISABLED".to_owned(),
                "prefer" => "PREFERRED".to_owned(),
                "require" | "trust" => "REQUIRED".to_owned(),
                "verify-full" => "VERIFY_IDENTITY".to_owned(),
                _ => lower.to_ascii_uppercase().replace('-', "_"),
            };
            OptionTranslation::As(format!("ssl-mode={mode}"))
        }
        "ssl" if on => OptionTranslation::As("ssl-mode=REQUIRED".to_owned()),
        // MySQL Connector/J falls back to plaintext unless `requireSSL` is set too.
        "usessl" if on => OptionTranslation::As("ssl-mode=PREFERRED".to_owned()),
        "usessl" | "ssl" if off => OptionTranslation::As("ssl-mode=DISABLED".to_owned()),
        // The forms used by the Node.js driver and by Prisma.
        "ssl" if lower.contains("rejectunauthorized") => {
            OptionTranslation::As(if lower.contains("false") {
                "ssl-mode=REQUIRED".to_owned()
            } else {
                "ssl-mode=VERIFY_IDENTITY".to_owned()
            })
        }
        "sslaccept" if lower == "strict" => {
            OptionTranslation::As("ssl-mode=VERIFY_IDENTITY".to_owned())
        }
        "sslaccept" if lower == "accept_invalid_certs" => {
            OptionTranslation::As("ssl-mode=PREFERRED".to_owned())
        }
        "verifyservercertificate" if on => OptionTranslation::As("ssl-mode=VERIFY_CA".to_owned()),
        "verifyservercertificate" if off => OptionTranslation::Nothing,
        "requiressl" if on => OptionTranslation::As("ssl-mode=REQUIRED".to_owned()),
        "requiressl" if off => OptionTranslation::Nothing,
        "localinfile" | "allowloadlocalinfile" if on => {
            OptionTranslation::As("local-infile=on".to_owned())
        }
        "localinfile" | "allowloadlocalinfile" if off => {
            OptionTranslation::As("local-infile=off".to_owned())
        }
        "compress" | "compression" | "usecompression" if on => {
            OptionTranslation::As("compress=on".to_owned())
        }
        "compress" | "compression" | "usecompression" if off => {
            OptionTranslation::As("compress=off".to_owned())
        }
        key if key.starts_with("keepalives") => OptionTranslation::Nothing,
        _ => OptionTranslation::Unknown,
    }
}
