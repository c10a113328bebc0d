//! Normalizes definitions that MySQL prints differently depending on its version and on how they
//! were created. The result serves only for comparisons.

use crate::schema::Engine;

/// The types whose display width MySQL no longer prints since 8.0.19.
const INTEGER_TYPES: [&str; 6] = ["tinyint", "smallint", "mediumint", "int", "bigint", "year"];

/// Returns the character set whose default this collation is. That of utf8mb4 depends on the version.
fn charset_with_default(collation: &str) -> Option<&str> {
    let (charset, language) = collation.strip_suffix("_ci")?.split_once('_')?;
    let is_default = match charset {
        "utf8mb4" => false,
        "latin1" | "dec8" | "swe7" => language == "swedish",
        "latin5" | "hp8" => true,
        _ => ["general", "japanese", "chinese", "korean", "thai"].contains(&language),
    };
    is_default.then_some(charset)
}

/// Rewrites DDL, a type name or a collation name to one of its equivalent forms.
pub fn normalize_ddl(text: &str) -> String {
    let current = with_current_type_names(text);
    let mut text = current.clone();
    for collation in current.split([' ', '=', ',', '\n']) {
        if let Some(charset) = charset_with_default(collation) {
            text = text.replace(&format!(" COLLATE={collation}"), "").replace(
                &format!(" COLLATE {collation}"),
                &format!(" CHARACTER SET {charset}"),
            );
        }
    }
    // MySQL 5.7 prints a partitioning expression as it was typed.
    if let Some(start) = text.find("/*!50100 PARTITION BY ") {
        let end = text[start..]
            .find("(PARTITION ")
            .map_or(text.len(), |length| start + length);
        let clause = text[start..end].replace('`', "").to_uppercase();
        text.replace_range(start..end, &clause);
    }
    text
}

fn with_current_type_names(text: &str) -> String {
    let (mut current, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(token) = Engine::Mysql.syntax().first_token(rest) {
        // `tinyint(1)` marks a boolean.
        let is_integer = INTEGER_TYPES.contains(&token.text) && !rest.starts_with("tinyint(1)");
        rest = &rest[token.text.len()..];
        match token.text {
            "geometrycollection" => current.push_str("geomcollection"),
            name if name == "utf8" || name.starts_with("utf8_") => {
                current.push_str(&name.replacen("utf8", "utf8mb3", 1))
            }
            other => current.push_str(other),
        }
        if is_integer
            && let Some(width) = rest.strip_prefix('(')
            && let Some(after) = width
                .trim_start_matches(|c: char| c.is_ascii_digit())
                .strip_prefix(')')
            && !after.starts_with(" unsigned zerofill")
        {
            rest = after;
        }
    }
    current
}
