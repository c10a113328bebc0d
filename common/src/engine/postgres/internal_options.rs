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
pub(crate) fn remove_internal_options(mut ddl: String) -> String {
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

#[cfg(test)]
mod tests {
    use crate::schema::TableSchema;

    fn stored_and_read(ddl: &str) -> String {
        let table = TableSchema {
            native_ddl: Some(ddl.to_owned()),
            ..TableSchema::default()
        };
        let stored = serde_json::to_string(&table).expect("serializable");
        let read: TableSchema = serde_json::from_str(&stored).expect("readable");
        read.native_ddl.expect("a definition")
    }

    #[test]
    fn stored_definitions_lose_only_internal_options() {
        let create = "CREATE TABLE s.\"t;(\" (\n  \"a b\" text DEFAULT '\\'\n)";
        let set = |options: &str| match options {
            "" => String::new(),
            _ => format!(";\nALTER TABLE ONLY s.\"t;(\" ALTER COLUMN \"a b\" SET ({options})"),
        };
        let comment = format!(";\nCOMMENT ON TABLE t IS '{};'", set("pg_attver=''1''"));
        for (stored, kept) in [
            ("pg_attver='1'", ""),
            ("pg_attver='1', n_distinct='7'", "n_distinct='7'"),
            ("a='1', pg_attver='1', b=', pg_'", "a='1', b=', pg_'"),
        ] {
            for rest in ["", comment.as_str()] {
                let ddl = |options| format!("{create}{0}{0}{rest}", set(options));
                assert_eq!(stored_and_read(&ddl(stored)), ddl(kept));
            }
        }
    }
}
