//! Normalizes definitions that MySQL prints differently depending on its version and on how they
//! were created. The result serves only for comparisons.

use crate::schema::Engine;
use crate::sql::lexer::TokenKind;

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
pub(crate) fn normalize_ddl(text: &str) -> String {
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

/// Returns whether the statements of two views, triggers or routines are equivalent. MySQL 5.7 prints
/// the names in a trigger as they were typed, and later versions quote them.
pub(super) fn is_same_object(left: &str, right: &str) -> bool {
    // The start of a `collation_connection` in hexadecimal: `utf8_` and `utf8mb3_`.
    const OLD_COLLATION: &str = "collation_connection = _utf8mb4 X'757466385F";
    const NEW_COLLATION: &str = "collation_connection = _utf8mb4 X'757466386D62335F";
    let words = |text: &str| -> Vec<String> {
        let text = normalize_ddl(&text.replace(OLD_COLLATION, NEW_COLLATION));
        // A cutover stops the enabled events of the inactive side in this way.
        let text = text
            .replacen(" PRESERVE DISABLE ON SLAVE ", " PRESERVE ENABLE ", 1)
            .replacen(" PRESERVE DISABLE ON REPLICA ", " PRESERVE ENABLE ", 1);
        let mut is_header = Engine::Mysql
            .syntax()
            .tokens(&text)
            .any(|token| token.is_keyword("TRIGGER"));
        let tokens = Engine::Mysql
            .syntax()
            .tokens(&text)
            .filter(|token| token.kind != TokenKind::Whitespace);
        tokens
            .map(|token| {
                is_header &= !token.is_keyword("ROW");
                if is_header || token.is_keyword("ROW") {
                    token.value().to_lowercase()
                } else {
                    token.text.to_owned()
                }
            })
            .collect()
    };
    words(left) == words(right)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_meaningless_differences_are_removed() {
        assert_eq!(
            normalize_ddl("a int(11), b text COLLATE utf8_bin"),
            "a int, b text COLLATE utf8mb3_bin"
        );
        let meaningful = "`utf8` tinyint(1), b int(5) unsigned zerofill COMMENT 'int(11)'";
        assert_eq!(normalize_ddl(meaningful), meaningful);
        let typed = "CREATE trigger t before insert on a for each row SET @x = 'a'";
        let printed = "CREATE TRIGGER `t` BEFORE INSERT ON `a` FOR EACH ROW SET @x = 'a'";
        assert!(is_same_object(typed, printed));
        assert!(!is_same_object(typed, &printed.replace("'a'", "'A'")));
    }
}
