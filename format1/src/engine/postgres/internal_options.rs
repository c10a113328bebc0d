//! Removes the server's internal column options from stored table definitions.
//!
//! PostgreSQL reserves the prefix `pg_` for options that it maintains itself, such as `pg_attver`
//! since 15.20. The connector omits them, but archives and plans of earlier Sterna versions have
//! them. Every other byte is kept, so that the result equals a new inspection of the table.

use std::ops::Range;

use crate::sql::lexer::{Syntax, Token};

const INTERNAL_PREFIX: &str = "pg_";

/// Removes internal options from the `ALTER COLUMN … SET (…)` statements that follow CREATE TABLE,
/// and the statements that set nothing else.
pub fn remove_internal_options(mut ddl: String) -> String {
    if !ddl.contains(INTERNAL_PREFIX) || !ddl.contains(";\nALTER TABLE ONLY ") {
        return ddl;
    }
    let tokens = Vec::from_iter(Syntax::STANDARD.tokens(&ddl));
    // Each statement includes the semicolon before it.
    let statements = tokens.chunk_by(|_, next| !next.is_symbol(';'));
    let edits = Vec::from_iter(statements.filter_map(statement_edit));
    for (range, replacement) in edits.into_iter().rev() {
        ddl.replace_range(range, &replacement);
    }
    ddl
}

/// Returns a byte range and its replacement if the statement sets column options.
fn statement_edit(statement: &[Token<'_>]) -> Option<(Range<usize>, String)> {
    let open = statement.iter().position(|token| token.is_symbol('('))?;
    let ([first, .., column, _, _, _, set, _], [open, list @ .., close]) = statement.split_at(open)
    else {
        return None;
    };
    if !column.is_keyword("COLUMN") || !set.is_keyword("SET") || !close.is_symbol(')') {
        return None;
    }
    let kept: Vec<String> = list
        .split(|token| token.is_symbol(','))
        .map(|option| String::from_iter(option.iter().map(|token| token.text)))
        .filter(|option| !option.trim_start().starts_with(INTERNAL_PREFIX))
        .collect();
    Some(if kept.is_empty() {
        (first.start..close.end(), String::new())
    } else {
        (open.end()..close.start, kept.join(",").trim().to_owned())
    })
}
