//! Tests how the binlog stream classifies the statements in `statements.txt`. Each runs on a real
//! server and must have its listed effect. No statement that changes rows may go unnoticed.
//! An effect may be followed by a colon and the outcome of a schema trace.

use std::time::Duration;

use common::base::id::TableNo;
use common::cdc::Position;
use common::plan::TablePlan;
use common::schema::Engine;
use common::schema::difference::{ChangeAction, TableDifference};
use common::schema::history::{SchemaHistory, TableTrace};
use connector_base::api::change_stream_and_applier::{ChangeEvent, DdlEffect, StreamRequest};
use connector_base::{CatalogReader, CdcSource, LogPositions, Role};
use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use test_support::servers::mysql9::Mysql9;
use tokio::time::timeout;

use super::BinlogFixture;
use crate::mysql::support::{connect_at, plan_of, shared_port, spec};

const STATEMENTS: &str = include_str!("statements.txt");
const DEADLINE: Duration = Duration::from_secs(240);

/// One test case: setup SQL, the statements to test, and the expected effects on MariaDB and MySQL.
struct StatementCase {
    setup: String,
    sql: String,
    expected: [String; 2],
    /// The names of the case's two tables.
    tables: [String; 2],
}

/// Parses `statements.txt` into setup SQL, statements and the expected effects on both servers.
pub fn parse_cases() -> Vec<(&'static str, &'static str, [&'static str; 2])> {
    let (mut found, mut before) = (Vec::new(), "");
    for line in STATEMENTS.lines().filter(|line| !line.is_empty()) {
        if let Some(statements) = line.strip_prefix(": ") {
            before = statements;
            continue;
        }
        let mut parts = line.split(" | ");
        let sql = parts.next().expect("a statement");
        let in_mariadb = parts
            .next()
            .expect("each statement should have an expected effect");
        let in_mysql = parts.next().unwrap_or(in_mariadb);
        found.push((before, sql, [in_mariadb, in_mysql]));
    }
    found
}

fn numbered_cases() -> Vec<StatementCase> {
    let numbered = parse_cases().into_iter().enumerate();
    let line = |(no, (before, sql, effect)): (usize, (&str, &str, [&str; 2]))| StatementCase {
        setup: number_tables(before, no),
        sql: number_tables(sql, no),
        expected: effect.map(|effect| number_tables(effect, no)),
        tables: ["t", "u"].map(|name| format!("{name}{no}")),
    };
    numbered.map(line).collect()
}

/// Adds the case number to table names, so that each case has its own tables.
fn number_tables(sql: &str, no: usize) -> String {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut out = String::new();
    for part in sql.split_inclusive(|c| !is_word(c)) {
        let word = part.trim_end_matches(|c| !is_word(c));
        let renamed = match word {
            "t" | "u" | "u2" | "g_t" | "w_t" => format!("{word}{no}"),
            "_t_gho" | "_t_del" => word.replace("_t_", &format!("_t{no}_")),
            word => word.to_owned(),
        };
        out.push_str(&renamed);
        out.push_str(&part[word.len()..]);
    }
    out
}

async fn run(conn: &mut Conn, statements: &str) {
    for statement in statements.split("; ") {
        let done = conn.query_drop(statement).await;
        done.unwrap_or_else(|error| panic!("{statement}: {error}"));
    }
}

/// Reads a table by its original column names. Returns `None` if the query fails.
async fn table_rows(conn: &mut Conn, table: &str) -> Option<Vec<(String, Option<String>)>> {
    let sql = format!("SELECT CAST(id AS CHAR), CAST(v AS CHAR) FROM {table} ORDER BY id, v");
    conn.query(sql).await.ok()
}

/// Returns the effect that the stream reports between two binlog positions.
async fn observed_effect(fixture: &BinlogFixture, after: Position, end: &Position) -> String {
    let request = StreamRequest {
        choice: Some(spec()),
        ..fixture.request(&after)
    };
    let mut stream = fixture.source.changes(request).await.expect("opened");
    let mut found = "nothing".to_owned();
    loop {
        let event = timeout(DEADLINE, stream.next()).await.expect("in time");
        let position = match event {
            Err(error) => panic!("{error}"),
            Ok(ChangeEvent::Begin(_)) => continue,
            Ok(ChangeEvent::Rows(batch)) => {
                let truncated = batch.ops == [common::cdc::ChangeOp::Truncate];
                found = if truncated { "truncated" } else { "changes" }.to_owned();
                continue;
            }
            Ok(ChangeEvent::Commit { position, .. } | ChangeEvent::Idle { position }) => position,
            Ok(ChangeEvent::Drift(drift)) => {
                let effect = match drift.effect {
                    _ if drift.tables.is_empty() => "",
                    DdlEffect::Beside => "metadata",
                    DdlEffect::Columns => "columns",
                    DdlEffect::Rows => "rows",
                };
                let new = drift.new.iter().map(|name| format!("+{name}"));
                let parts = [effect.to_owned()].into_iter().chain(new);
                let parts: Vec<String> = parts.filter(|part| !part.is_empty()).collect();
                return parts.join(" ");
            }
        };
        if position.order >= end.order {
            return found;
        }
    }
}

/// Returns what a table of the same engine needs after the stream has reported `effect`.
fn outcome(plan: &TablePlan, trace: Option<&TableTrace>, effect: &str) -> &'static str {
    let Some(trace) = trace else {
        return if effect == "rows" { ": sync" } else { "" };
    };
    let Some(current) = &trace.definition else {
        return ": dropped";
    };
    let difference = TableDifference::between(Engine::Mysql, &plan.source, current, &trace.origins);
    let actions = difference
        .changes
        .iter()
        .map(|change| trace.action_for(change));
    match actions.max().unwrap_or(ChangeAction::Ignore) {
        ChangeAction::Rebuild => ": rebuild",
        ChangeAction::Ignore | ChangeAction::Alter if trace.unlogged_rows.is_none() => ": in place",
        _ => ": sync",
    }
}

async fn check_every_statement(port: u16, is_mysql: bool) {
    let (mut fixture, _) = BinlogFixture::begin(port, "stated", &[]).await;
    let database = fixture.database.clone();
    let mut conn = connect_at(port, &database).await;
    run(
        &mut conn,
        "SET NAMES utf8mb4; SET sql_mode = 'STRICT_ALL_TABLES'",
    )
    .await;
    let mut all = numbered_cases();
    all.retain(|line| line.expected[usize::from(is_mysql)] != "-");
    for line in &all {
        run(&mut conn, &line.setup).await;
    }
    let inspected = fixture.source.inspect(Role::Source, &spec()).await;
    let inspected = inspected.expect("inspected");
    let tables = inspected.tables.iter();
    let plans: Vec<TablePlan> = tables.map(|t| plan_of(&inspected, &t.name)).collect();
    let (mut observed, mut wrong) = (Vec::new(), Vec::new());
    let first = fixture.source.log_end().await.expect("known");
    for line in &all {
        let of_line = |plan: &&TablePlan| line.tables.contains(&plan.source.name);
        fixture.tables = plans.iter().filter(of_line).cloned().collect();
        let before = table_rows(&mut conn, &line.tables[0]).await;
        let start = fixture.source.log_end().await.expect("known");
        let mut session = connect_at(port, &database).await;
        run(&mut session, "SET sql_mode = 'STRICT_ALL_TABLES'").await;
        run(&mut session, &line.sql).await;
        let end = fixture.source.log_end().await.expect("known");
        let found = observed_effect(&fixture, start, &end).await;
        let changed = table_rows(&mut conn, &line.tables[0]).await != before;
        observed.push((found, changed));
    }
    fixture.tables.clone_from(&plans);
    let trace = fixture.adopt_trace(&first, &mut SchemaHistory::new()).await;
    for (line, (mut found, changed)) in all.iter().zip(observed) {
        let expected = &line.expected[usize::from(is_mysql)];
        let missed = changed && ["nothing", "metadata", "columns"].contains(&found.as_str());
        let no = plans
            .iter()
            .position(|plan| plan.source.name == line.tables[0])
            .expect("planned");
        found.push_str(outcome(
            &plans[no],
            trace.changed.get(&TableNo(no as u32)),
            &found,
        ));
        if found != *expected || missed {
            let rows = if changed {
                "rows changed"
            } else {
                "the same rows"
            };
            wrong.push(format!("{}: {found}, not {expected}; {rows}", line.sql));
        }
    }
    assert!(wrong.is_empty(), "port {port}:\n{}", wrong.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_stream_detects_every_row_changing_statement() {
    check_every_statement(shared_port(), false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql_stream_detects_every_row_changing_statement() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    check_every_statement(server.port, true).await;
}
