//! Translates PostgreSQL URL options of other drivers and frameworks into Sterna's options.

use crate::engine::theirs::{Said, Theirs};
use crate::engine::url::{decoded, encoded};

pub fn option(option: &Theirs<'_>) -> Said {
    match (option.key.as_str(), option.value) {
        ("sslmode", "no-verify") => Said::As("sslmode=require".to_owned()),
        ("schema" | "service" | "host" | "sslmode" | "sslrootcert" | "sslcert" | "sslkey", _) => {
            Said::Ours
        }
        ("channelbinding", policy) => Said::As(format!("channel_binding={policy}")),
        ("sslaccept", "strict") => Said::As("sslmode=verify-full".to_owned()),
        ("gssencmode", "disable" | "prefer") | ("sslaccept", "accept_invalid_certs") => {
            Said::Nothing
        }
        ("currentschema" | "searchpath" | "schemasearchpath", path) => first_schema(path),
        ("options", text) => {
            let text = decoded(text).replace('+', " ");
            // Neon's endpoint id, which only clients without TLS SNI need.
            if text.starts_with("endpoint=") && !text.contains(' ') {
                return Said::Nothing;
            }
            let path = { text.trim().strip_prefix("-c") }
                .and_then(|rest| rest.trim_start().strip_prefix("search_path="));
            // A space means that further settings follow, which `schema=` cannot express.
            match path.filter(|path| !path.contains(' ')) {
                Some(path) => first_schema(path),
                None => Said::Ours,
            }
        }
        ("ssl", "false" | "0") => Said::Nothing,
        ("ssl", "true" | "1" | "") if option.jdbc => Said::As("sslmode=verify-full".to_owned()),
        ("ssl", "true" | "1" | "") => Said::As("sslmode=require".to_owned()),
        ("ssl", mode) => Said::As(format!("sslmode={mode}")),
        _ => Said::Unknown,
    }
}

/// Converts a search path to a `schema` option, using its first entry other than `$user`.
fn first_schema(path: &str) -> Said {
    let path = decoded(path);
    let names = path.split(',').map(|name| name.trim().trim_matches('"'));
    let mut own = names.filter(|name| !name.is_empty() && *name != "$user");
    match own.next() {
        Some("public") | None => Said::Nothing,
        Some(name) => Said::As(format!("schema={}", encoded(name))),
    }
}
