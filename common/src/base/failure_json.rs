//! The JSON form of an error, which `-o json` and the HTTP API share.

use super::error_code::Failure;

/// Version of all JSON responses. Within one version, fields may be added but are never changed or
/// removed.
pub const API_VERSION: &str = "v1";

/// Renders a failure as one JSON object.
pub fn failure_to_json(failure: &Failure, exit: u8) -> serde_json::Value {
    let code = failure.code;
    let fixes = if failure.fixes.is_empty() {
        vec![code.fix().to_owned()]
    } else {
        failure.fixes.clone()
    };
    serde_json::json!({
        "api_version": API_VERSION,
        "error": {
            "code": code.as_str(),
            "title": code.title(),
            "what": failure.what,
            "effect": code.effect(),
            "do": fixes,
        },
        "exit_code": exit,
    })
}
