//! Translates PostgreSQL URL options of other drivers and frameworks into Sterna's options.

use crate::engine::driver_url_conversion::{OptionTranslation, RawUrlOption};
use crate::engine::url_encoding::{decode_component, encode_component};

pub(crate) fn translate_option(option: &RawUrlOption<'_>) -> OptionTranslation {
    match (option.key.as_str(), option.value) {
        ("sslmode", "no-verify") => OptionTranslation::As("sslmode=require".to_owned()),
        ("schema" | "service" | "host" | "sslmode" | "sslrootcert" | "sslcert" | "sslkey", _) => {
            OptionTranslation::Ours
        }
        (
            key @ ("keepalives" | "keepalivesidle" | "keepalivesinterval" | "keepalivescount"),
            value,
        ) => {
            let name = key.replace("keepalives", "keepalives_");
            OptionTranslation::As(format!("{}={value}", name.trim_end_matches('_')))
        }
        ("trustedroles", roles) => OptionTranslation::As(format!("trusted_roles={roles}")),
        ("channelbinding", policy) => OptionTranslation::As(format!("channel_binding={policy}")),
        ("sslaccept", "strict") => OptionTranslation::As("sslmode=verify-full".to_owned()),
        ("gssencmode", "disable" | "prefer") | ("sslaccept", "accept_invalid_certs") => {
            OptionTranslation::Nothing
        }
        ("currentschema" | "searchpath" | "schemasearchpath", path) => first_schema(path),
        ("options", text) => {
            let text = decode_component(text).replace('+', " ");
            // Neon's endpoint id, which only clients without TLS SNI need.
            if text.starts_with("endpoint=") && !text.contains(' ') {
                return OptionTranslation::Nothing;
            }
            let path = { text.trim().strip_prefix("-c") }
                .and_then(|rest| rest.trim_start().strip_prefix("search_path="));
            // A space means that further settings follow, which `schema=` cannot express.
            match path.filter(|path| !path.contains(' ')) {
                Some(path) => first_schema(path),
                None => OptionTranslation::Ours,
            }
        }
        ("ssl", "false" | "0") => OptionTranslation::Nothing,
        ("ssl", "true" | "1" | "") if option.jdbc => {
            OptionTranslation::As("sslmode=verify-full".to_owned())
        }
        ("ssl", "true" | "1" | "") => OptionTranslation::As("sslmode=require".to_owned()),
        ("ssl", mode) => OptionTranslation::As(format!("sslmode={mode}")),
        _ => OptionTranslation::Unknown,
    }
}

/// Converts a search path to a `schema` option, using its first entry other than `$user`.
fn first_schema(path: &str) -> OptionTranslation {
    let path = decode_component(path);
    let names = path.split(',').map(|name| name.trim().trim_matches('"'));
    let mut own = names.filter(|name| !name.is_empty() && *name != "$user");
    match own.next() {
        Some("public") | None => OptionTranslation::Nothing,
        Some(name) => OptionTranslation::As(format!("schema={}", encode_component(name))),
    }
}
