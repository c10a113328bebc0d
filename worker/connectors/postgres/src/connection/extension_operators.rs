//! Lets DDL find the operators of extension types.
//!
//! The server prints `IS DISTINCT FROM`, `NULLIF`, `CASE x WHEN` and `JOIN … USING` without the schema
//! of their operator. If `search_path` lacks that schema, such a definition is rejected, or silently
//! compares `citext` values as `text`. The path is extended only for these statements, because it also
//! decides how the catalog's names are printed.

use std::borrow::Cow;

use common::sql::lexer::Syntax;

/// The schemas of extensions, which contain the operators of their types, as a `search_path` suffix.
pub const EXTENSION_SCHEMAS: &str = "coalesce((SELECT string_agg(', ' || quote_ident(nspname), '' ORDER BY nspname) \
    FROM pg_namespace WHERE nspname <> 'pg_catalog' AND oid IN (SELECT extnamespace FROM pg_extension)), '')";

const IMPLICIT_OPERATOR_KEYWORDS: [&str; 4] = ["DISTINCT", "NULLIF", "CASE", "JOIN"];

/// Returns a script that runs `sql` with the schemas of extensions in `search_path`, if `sql` may need
/// them. The setting is local, so a rollback also restores the path.
pub fn with_extension_operators(sql: &str) -> Cow<'_, str> {
    let syntax = Syntax {
        escape_strings: true,
        ..Syntax::STANDARD
    };
    let has = |keyword: &&str| {
        sql.contains(*keyword) && syntax.tokens(sql).any(|token| token.is_keyword(keyword))
    };
    // A concurrent build cannot be part of a script.
    if !IMPLICIT_OPERATOR_KEYWORDS.iter().any(has) || has(&"CONCURRENTLY") {
        return Cow::Borrowed(sql);
    }
    let opens = sql.starts_with("BEGIN") || sql.starts_with("SAVEPOINT");
    let start = sql.find(';').filter(|_| opens).map_or(0, |at| at + 1);
    let (opening, statements) = sql.split_at(start);
    let mut script = format!(
        "{opening} SELECT set_config('search_path', set_config('sterna.search_path', \
         current_setting('search_path'), true) || {EXTENSION_SCHEMAS}, true); {statements}"
    );
    if !["COMMIT", "ROLLBACK"].iter().any(|end| sql.ends_with(end)) {
        script +=
            "\n; SELECT set_config('search_path', current_setting('sterna.search_path'), true)";
    }
    Cow::Owned(script)
}
