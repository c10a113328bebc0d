//! Lets DDL find the operators of extension types.
//!
//! The server prints `IS DISTINCT FROM`, `NULLIF`, `CASE x WHEN` and `JOIN … USING` without the schema
//! of their operator. If `search_path` lacks that schema, such a definition is rejected, or silently
//! compares `citext` values as `text`. The path is extended only for these statements, because it also
//! decides how the catalog's names are printed.

use std::borrow::Cow;
use std::collections::BTreeSet;

use common::sql::lexer::{Syntax, Token, TokenKind};

use super::quote::quote_literal;

const IMPLICIT_OPERATOR_KEYWORDS: [&str; 4] = ["DISTINCT", "NULLIF", "CASE", "JOIN"];

/// Returns a script that runs `sql` with the schemas of extensions in `search_path`, if `sql` may need
/// them. The setting is local, so a rollback also restores the path.
pub(crate) fn with_extension_operators(sql: &str) -> Cow<'_, str> {
    let syntax = Syntax {
        escape_strings: true,
        dollar_strings: true,
        ..Syntax::STANDARD
    };
    let has = |keyword: &&str| {
        sql.contains(*keyword) && syntax.tokens(sql).any(|token| token.is_keyword(keyword))
    };
    if !IMPLICIT_OPERATOR_KEYWORDS.iter().any(has) {
        return Cow::Borrowed(sql);
    }
    let schemas = operator_schemas_sql(&Vec::from_iter(syntax.tokens(sql)));
    let opens = sql.starts_with("BEGIN") || sql.starts_with("SAVEPOINT");
    let start = sql.find(';').filter(|_| opens).map_or(0, |at| at + 1);
    let (opening, statements) = sql.split_at(start);
    let mut script = format!(
        "{opening} SELECT set_config('search_path', set_config('sterna.search_path', \
         current_setting('search_path'), true) || {schemas}, true); {statements}"
    );
    if !["COMMIT", "ROLLBACK"].iter().any(|end| sql.ends_with(end)) {
        script +=
            "\n; SELECT set_config('search_path', current_setting('sterna.search_path'), true)";
    }
    Cow::Owned(script)
}

/// Returns the expression for a `search_path` suffix with the schemas of extensions that have an equality
/// operator. It omits a schema whose table would stand in for a missing one that `tokens` name.
fn operator_schemas_sql(tokens: &[Token<'_>]) -> String {
    let is_dot = |at: usize| tokens.get(at).is_some_and(|token| token.is_symbol('.'));
    let unqualified = tokens.iter().enumerate().filter(|(at, token)| {
        matches!(token.kind, TokenKind::Word | TokenKind::QuotedIdentifier)
            && !is_dot(at.wrapping_sub(1))
            && !is_dot(at + 1)
    });
    let names = BTreeSet::from_iter(unqualified.map(|(_, token)| quote_literal(&token.value())));
    format!(
        "coalesce((SELECT string_agg(', ' || quote_ident(nspname), '' ORDER BY nspname) FROM pg_namespace n \
         WHERE nspname <> 'pg_catalog' AND n.oid IN (SELECT extnamespace FROM pg_extension) AND EXISTS (SELECT \
         FROM pg_operator WHERE oprname = '=' AND oprnamespace = n.oid) AND NOT EXISTS (SELECT FROM pg_class \
         WHERE relnamespace = n.oid AND relname = ANY (ARRAY[{}]::name[]) AND \
         to_regclass(quote_ident(relname)) IS NULL)), '')",
        Vec::from_iter(names).join(", ")
    )
}
