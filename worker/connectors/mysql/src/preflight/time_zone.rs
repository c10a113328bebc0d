//! The check `time-zone`: finds the expressions that give other results in Sterna's sessions than in
//! the application's.
//!
//! Sessions must use UTC, because a local time in the repeated hour does not identify a `TIMESTAMP`.
//! The server evaluates generated columns, indexes and constraints in the same zone.

use common::base::error_code::Code;
use common::plan::preflight_result::Check;
use common::schema::inventory::{Consequence, Item, Reason};
use common::schema::{CanonicalType, Column, Engine, TableSchema};
use common::sql::lexer::{Token, TokenKind};
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Result, Role};

use super::check_context::{MysqlCheckContext, column_text};
use crate::connection::quote::quote_ident;

/// Tests whether the server's zone equals UTC in both winter and summer.
const IS_UTC_QUERY: &str = "SELECT CONVERT_TZ('2024-01-15', '+00:00', @@global.time_zone) = TIMESTAMP \
    '2024-01-15 00:00:00' AND CONVERT_TZ('2024-07-15', '+00:00', @@global.time_zone) = TIMESTAMP \
    '2024-07-15 00:00:00'";
/// The number of parentheses around an expression in the definition of an index.
const INDEX_EXPRESSION_DEPTH: usize = 2;

pub(super) async fn check_time_zone(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let zone = ctx.variable("time_zone").await?;
    let system = ctx.variable("system_time_zone").await?;
    let found = format!(
        "the global time_zone is {zone} (system time zone: {system}); Sterna's sessions use UTC"
    );
    let request = ctx.request;
    let other = request.other.as_ref().map(|facts| facts.engine);
    let is_affected = |table: &&TableSchema| match request.role {
        Role::Target => other == Some(Engine::Mysql) && writes_local_times(table),
        // Another engine receives the values of virtual columns.
        Role::Source => {
            other.is_some_and(|engine| engine != Engine::Mysql)
                && table
                    .columns
                    .iter()
                    .any(|column| is_local(table, column, false))
        }
    };
    let names = Vec::from_iter(
        request
            .tables
            .iter()
            .filter(is_affected)
            .map(TableSchema::full_name),
    );
    if names.is_empty() || column_text(&ctx.query_row(IS_UTC_QUERY).await?, 0) == "1" {
        return Ok(ctx.passed("time-zone", found));
    }
    let fix = match request.role {
        Role::Target => {
            "run ALTER TABLE ... FORCE, ALGORITHM = COPY on the target before applications use it"
        }
        Role::Source => "compute the virtual columns again on the target",
    };
    let items = names.iter().map(|name| {
        let note = format!(
            "generated columns, indexes or constraints of table {name} depend on the time zone, and \
             would be evaluated in UTC: after the job, {fix}"
        );
        Item::omitted("time zone of", name, Reason::Unsupported, Consequence::Results)
            .with_parent(name)
            .with_note(note)
    });
    let found = format!(
        "{found}, also for expressions of {}",
        format_name_list(&names)
    );
    Ok(ctx
        .warning("time-zone", Code::CheckFound, found)
        .means("computed values differ, searches miss rows, and constraints may reject valid rows")
        .fix(format!("-- after the job, {fix}"))
        .with_items(items))
}

/// Returns whether the zone of a session that writes to `table` affects what is stored or rejected.
fn writes_local_times(table: &TableSchema) -> bool {
    let functional = table
        .indexes
        .iter()
        .filter(|index| index.columns.is_empty());
    let functional = Vec::from_iter(functional.filter_map(|index| index.native.as_deref()));
    let checks = Vec::from_iter(table.checks.iter().map(|check| check.expression.as_str()));
    let is_used = |column: &Column| {
        let mut keys = table.indexes.iter().flat_map(|index| &index.columns);
        let generated = table
            .columns
            .iter()
            .filter_map(|other| other.generated.as_ref());
        let mut expressions = generated
            .map(|generated| generated.expression.as_str())
            .chain(functional.iter().chain(&checks).copied());
        keys.any(|key| key.name == column.name)
            || expressions.any(|sql| sql.contains(&quote_ident(&column.name)))
    };
    checks.iter().any(|sql| reads_local_time(table, sql, 0))
        || functional
            .iter()
            .any(|sql| reads_local_time(table, sql, INDEX_EXPRESSION_DEPTH))
        || table.columns.iter().any(|column| {
            is_local(table, column, true) || (is_local(table, column, false) && is_used(column))
        })
}

/// Returns whether `column` is a stored or a virtual generated column that depends on the zone.
fn is_local(table: &TableSchema, column: &Column, is_stored: bool) -> bool {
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
