//! Finds the expressions of a table that read a `TIMESTAMP` in the session's time zone.
//!
//! Sterna's sessions must use UTC, because a local time in the repeated hour does not identify a
//! `TIMESTAMP`. The server evaluates generated columns, indexes and constraints in the same zone.

use common::schema::{CanonicalType, Column, Engine, TableSchema};
use common::spec::job::{FollowMode, JobSpec};
use common::sql::lexer::{Token, TokenKind};

use crate::connection::quote::quote_ident;

/// Tests whether the server's zone equals UTC in both winter and summer.
pub(crate) const IS_UTC_QUERY: &str = "SELECT CONVERT_TZ('2024-01-15', '+00:00', @@global.time_zone) = TIMESTAMP \
    '2024-01-15 00:00:00' AND CONVERT_TZ('2024-07-15', '+00:00', @@global.time_zone) = TIMESTAMP \
    '2024-07-15 00:00:00'";
/// The number of parentheses around an expression in the definition of an index.
const INDEX_EXPRESSION_DEPTH: usize = 2;

/// Returns whether the job's index tasks follow its last write, and may rebuild the tables.
pub(crate) fn can_rebuild_indexes(spec: &JobSpec) -> bool {
    spec.loads_live_database()
        && spec.follow != FollowMode::Live
        && !spec.shares_tables()
        && !spec.has_rows()
}

/// Returns whether the zone of a writing session affects the values that are stored or rejected.
pub(crate) fn stores_local_times(table: &TableSchema) -> bool {
    let checks = table.checks.iter().map(|check| check.expression.as_str());
    let generated = table
        .columns
        .iter()
        .filter_map(|column| column.generated.as_ref());
    let expressions =
        Vec::from_iter(checks.chain(generated.map(|generated| generated.expression.as_str())));
    let is_read = |column: &Column| {
        expressions
            .iter()
            .any(|sql| sql.contains(&quote_ident(&column.name)))
    };
    table
        .checks
        .iter()
        .any(|check| reads_local_time(table, &check.expression, 0))
        || table.columns.iter().any(|column| {
            is_local(table, column, true) || (is_local(table, column, false) && is_read(column))
        })
}

/// Returns whether the zone of a writing session affects the entries of an index.
pub(crate) fn indexes_local_times(table: &TableSchema) -> bool {
    let local = table
        .columns
        .iter()
        .filter(|column| is_local(table, column, false));
    let local = Vec::from_iter(local.map(|column| &column.name));
    table.indexes.iter().any(|index| {
        let functional = index.native.as_ref().filter(|_| index.columns.is_empty());
        index.columns.iter().any(|key| local.contains(&&key.name))
            || functional.is_some_and(|sql| {
                reads_local_time(table, sql, INDEX_EXPRESSION_DEPTH)
                    || local.iter().any(|name| sql.contains(&quote_ident(name)))
            })
    })
}

/// Returns whether `column` is a stored or a virtual generated column that depends on the zone.
pub(crate) fn is_local(table: &TableSchema, column: &Column, is_stored: bool) -> bool {
    column.generated.as_ref().is_some_and(|generated| {
        generated.stored == is_stored && reads_local_time(table, &generated.expression, 0)
    })
}

/// Returns whether `sql` reads a `TIMESTAMP` column inside at least `depth` parentheses, other than in a
/// test for NULL, in `UNIX_TIMESTAMP`, or in a comparison with another such column.
fn reads_local_time(table: &TableSchema, sql: &str, depth: usize) -> bool {
    let tokens = Engine::Mysql.syntax().tokens(sql);
    let tokens = Vec::from_iter(tokens.filter(|token| token.kind != TokenKind::Whitespace));
    let is_instant = |token: &Token<'_>| {
        token.kind == TokenKind::QuotedIdentifier
            && table
                .column(&token.value())
                .is_some_and(|column| matches!(column.canonical, CanonicalType::Timestamp { .. }))
    };
    let is_operand = |token: &&Token<'_>| !["<", ">", "=", "!"].contains(&token.text);
    tokens.iter().enumerate().any(|(at, token)| {
        let (before, after) = (&tokens[..at], &tokens[at + 1..]);
        let function = before.iter().nth_back(1);
        let is_independent = after.first().is_some_and(|next| next.is_keyword("is"))
            || function
                .is_some_and(|name| name.is_keyword("unix_timestamp") || name.is_keyword("isnull"))
            || before.iter().rfind(is_operand).is_some_and(is_instant)
            || after.iter().find(is_operand).is_some_and(is_instant);
        token.depth >= depth && is_instant(token) && !is_independent
    })
}
