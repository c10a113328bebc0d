//! Preflight checks that the source can be read completely: standby status, SELECT privileges,
//! row-level security and invalid indexes.

use common::check::Check;
use common::code::{Code, Failure};

use super::super::quote::{ident, idents, text};
use super::ask::{Asker, Need};
use crate::connector::Result;
use crate::connector::answers::{listed, with_fixes};

pub async fn run(ask: &mut Asker<'_>) -> Vec<Check> {
    let mut checks = vec![read_only(ask)];
    let tried = tried(ask).await;
    let (rights, rows) = match tried {
        Ok(tried) => (privileges(ask, &tried).await, Ok(row_security(ask, &tried))),
        Err(error) => (Err(error.clone()), Err(error)),
    };
    checks.push(ask.settled("privileges", rights).await);
    checks.push(ask.settled("row-security", rows).await);
    let answer = indexes(ask).await;
    checks.push(ask.settled("indexes", answer).await);
    checks
}

/// Reports a source that is a standby, which can be copied but cannot be used for CDC.
fn read_only(ask: &Asker<'_>) -> Check {
    let name = "read-only";
    if !ask.session.facts.in_recovery {
        return ask.passed(name, "the server is a primary");
    }
    let found = "the server is a standby";
    let fix = "-- use the primary server in the source URL";
    match ask.need() {
        Need::Nothing => ask
            .warning(name, Code::CheckFound, found)
            .means("a recovery conflict on the standby can cancel long-running reads")
            .fix(fix),
        _ => ask
            .unfollowable(name, found, "CDC can read changes only from a primary")
            .fix(fix),
    }
}

/// The result of testing read access to the job's tables.
struct Tried {
    refused: Vec<Refused>,
    count: usize,
}

struct Refused {
    schema: String,
    /// The quoted, schema-qualified table name.
    table: String,
    said: String,
    row_security: bool,
}

/// Runs `SELECT … LIMIT 0` on every table, which requires the same privileges as reading all rows.
async fn tried(ask: &mut Asker<'_>) -> Result<Tried> {
    let tables: Vec<(String, String, String)> = ask
        .request
        .tables
        .iter()
        .map(|table| {
            let columns = idents(table.copied_columns().map(|column| column.name.as_str()));
            let schema = ask.host.schema_of(table.schema.as_deref()).to_owned();
            let sql = ask.sql_of(table);
            (
                schema,
                sql.clone(),
                format!("SELECT {columns} FROM ONLY {sql} LIMIT 0"),
            )
        })
        .collect();
    let mut refused = Vec::new();
    for (schema, table, sql) in &tables {
        let failed = match ask.session.rows(sql).await {
            Ok(_) => continue,
            Err(failed) => failed,
        };
        let Failure { code, what, .. } = &failed.error.failure;
        if *code != Code::Privileges {
            return Err(failed.into());
        }
        // Row security and a missing privilege share one SQLSTATE.
        let secured = format!(
            "SELECT CASE WHEN has_schema_privilege({}, 'USAGE') THEN row_security_active({}::text) END::text",
            text(schema),
            text(table)
        );
        refused.push(Refused {
            schema: schema.clone(),
            table: table.clone(),
            row_security: ask.line(&secured).await?.is(0),
            said: what.clone(),
        });
    }
    Ok(Tried {
        refused,
        count: tables.len(),
    })
}

async fn privileges(ask: &mut Asker<'_>, tried: &Tried) -> Result<Check> {
    let name = "privileges";
    let refused: Vec<&Refused> = tried
        .refused
        .iter()
        .filter(|one| !one.row_security)
        .collect();
    let user = ident(&ask.host.link.user);
    if refused.is_empty() {
        let found = format!("all tables ({}) are readable", tried.count);
        return Ok(ask.passed(name, found));
    }
    let mut fixes = Vec::new();
    for one in &refused {
        let usage = format!(
            "SELECT has_schema_privilege({}, 'USAGE')::text",
            text(&one.schema)
        );
        if !ask.line(&usage).await?.is(0) {
            let fix = format!("GRANT USAGE ON SCHEMA {} TO {user}", ident(&one.schema));
            if !fixes.contains(&fix) {
                fixes.push(fix);
            }
        }
        // Table privileges cannot be tested without USAGE on the schema, so both grants are
        // suggested.
        fixes.push(format!("GRANT SELECT ON {} TO {user}", one.table));
    }
    let names: Vec<String> = refused.iter().map(|one| one.table.clone()).collect();
    let said = refused.first().map_or("", |one| one.said.as_str());
    let check = ask
        .failed(
            name,
            Code::Privileges,
            format!("role {user} cannot read {} ({said})", listed(&names)),
        )
        .means("these tables cannot be copied or verified");
    Ok(with_fixes(check, fixes))
}

/// Fails if row-level security applies to a job table. Sessions set `row_security = off`, so
/// reading such a table raises an error instead of omitting rows.
fn row_security(ask: &Asker<'_>, tried: &Tried) -> Check {
    let name = "row-security";
    let hidden = tried.refused.iter().filter(|one| one.row_security);
    let names: Vec<String> = hidden.map(|one| one.table.clone()).collect();
    if names.is_empty() {
        return ask.passed(name, "row-level security hides no rows from this role");
    }
    let user = ident(&ask.host.link.user);
    ask.failed(
        name,
        Code::Privileges,
        format!("row-level security policies hide rows of {} from role {user}", listed(&names)),
    )
    .means("Sterna does not read these tables, because the hidden rows would be missing from the \
         copy")
    .fix(format!("ALTER ROLE {user} BYPASSRLS"))
    .fix("-- if BYPASSRLS cannot be granted, connect as the table owner or exclude the tables \
         with -x")
}

async fn indexes(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "indexes";
    let list: Vec<String> = ask
        .request
        .tables
        .iter()
        .map(|table| text(&ask.sql_of(table)))
        .collect();
    if list.is_empty() {
        return Ok(ask.passed(name, "the job has no tables"));
    }
    let sql = format!(
        "SELECT i.indexrelid::regclass::text, format('REINDEX INDEX %s', \
         i.indexrelid::regclass) FROM pg_catalog.pg_index i WHERE NOT (i.indisvalid AND \
         i.indisready) AND i.indrelid = ANY (ARRAY(SELECT to_regclass(n) FROM \
         unnest(ARRAY[{}]::text[]) n)) ORDER BY 1",
        list.join(", ")
    );
    let rows = ask.texts(&sql).await?;
    if rows.is_empty() {
        return Ok(ask.passed(name, "every index is valid"));
    }
    let cell = |row: &[String], at: usize| row.get(at).cloned().unwrap_or_default();
    let names: Vec<String> = rows.iter().map(|row| cell(row, 0)).collect();
    let check = ask
        .warning(name, Code::CheckFound, format!("invalid indexes: {}", listed(&names)))
        .means("an invalid index, usually left by a failed CREATE INDEX CONCURRENTLY, is not \
             migrated; rebuild it on the source if the target needs it");
    Ok(with_fixes(check, rows.iter().map(|row| cell(row, 1))))
}
