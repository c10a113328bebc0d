//! Reads and advances `AUTO_INCREMENT` counters and MariaDB sequences during a cutover. Row
//! replication does not transfer their state.

use std::collections::BTreeMap;

use common::cutover::Number;
use common::id::TableNo;
use common::limits;
use common::schema::TableSchema;

use super::super::quote::{database_of, ident, table_name, text};
use super::super::session::{Host, SQL_MODE, SQL_MODE_LAX, Session};
use super::flush_all;
use crate::connector::{GuardWork, Result};

/// Maximum number of tables that are queried by name; with more, the whole database is queried. The
/// server opens every queried table while writes are blocked.
const NAMED_MAX: usize = 200;
/// Maximum number of tables or sequences in one statement.
const AT_ONCE: usize = 50;

/// Returns the name of the table's `AUTO_INCREMENT` column.
fn counter(table: &TableSchema) -> Option<&str> {
    let mut columns = table.columns.iter();
    let column = columns.find(|column| column.auto_increment)?;
    Some(&column.name)
}

/// Returns the next `AUTO_INCREMENT` value of each given table that has one.
async fn counters(
    session: &mut Session,
    host: &Host,
    work: &GuardWork,
    these: &[TableNo],
) -> Result<BTreeMap<TableNo, u64>> {
    let mut databases: BTreeMap<&str, BTreeMap<&str, TableNo>> = BTreeMap::new();
    for no in these {
        let table = work.tables.get(no.0 as usize);
        if let Some(table) = table.filter(|table| counter(table).is_some()) {
            let database = database_of(&host.database, table);
            let tables = databases.entry(database).or_default();
            tables.insert(&table.name, *no);
        }
    }
    let mut known: BTreeMap<TableNo, u64> = BTreeMap::new();
    for (database, tables) in databases {
        let mut sql = format!(
            "SELECT table_name, auto_increment FROM information_schema.tables WHERE table_schema = {} AND \
             auto_increment IS NOT NULL",
            text(database)
        );
        if tables.len() <= NAMED_MAX {
            let names: Vec<String> = tables.keys().map(|name| text(name)).collect();
            sql.push_str(&format!(" AND table_name IN ({})", names.join(", ")));
        }
        let rows = session
            .rows_within(&sql, limits::CATALOG_DEADLINE_MS)
            .await?;
        for row in rows {
            let mut cells = row.into_iter().flatten();
            let (Some(name), Some(next)) = (cells.next(), cells.next()) else {
                continue;
            };
            let no = tables.get(name.as_str()).copied();
            known.extend(no.zip(next.parse::<u64>().ok()));
        }
    }
    Ok(known)
}

/// Opens all `AUTO_INCREMENT` tables so that the catalog is accurate. For a table not opened
/// recently, MySQL reports the last value as the next one, which the new side would reuse if that
/// row was deleted.
async fn awaken(session: &mut Session, host: &Host, work: &GuardWork) -> Result<()> {
    let tables = work.tables.iter();
    let tables = tables.filter(|table| counter(table).is_some());
    let each = tables.map(|table| {
        let name = table_name(&host.database, table);
        format!("SELECT 1 FROM {name} WHERE FALSE")
    });
    let each: Vec<String> = each.collect();
    for some in each.chunks(AT_ONCE) {
        let sql = some.join(" UNION ALL ");
        session
            .rows_within(&sql, limits::CATALOG_DEADLINE_MS)
            .await?;
    }
    Ok(())
}

/// Returns the names of the MariaDB sequences in the endpoint's database.
async fn sequences(session: &mut Session, host: &Host) -> Result<Vec<String>> {
    if !session.facts.mariadb {
        return Ok(Vec::new());
    }
    let sql = format!(
        "SELECT table_name FROM information_schema.tables WHERE table_schema = {} AND table_type = \
         'SEQUENCE'",
        text(&host.database)
    );
    let rows = session.rows(&sql).await?;
    Ok(rows.into_iter().flatten().flatten().collect())
}

/// Returns the next value of every `AUTO_INCREMENT` counter and sequence.
pub async fn read(host: &Host, work: &GuardWork) -> Result<Vec<Number>> {
    let mut session = super::open(host, work).await?;
    if !session.facts.mariadb {
        awaken(&mut session, host, work).await?;
    }
    let all: Vec<TableNo> = (0..work.tables.len() as u32).map(TableNo).collect();
    let counters = counters(&mut session, host, work, &all).await?;
    let number = |(table, next): (TableNo, u64)| {
        let name = counter(work.tables.get(table.0 as usize)?)?.to_owned();
        let table = Some(table);
        Some(Number { table, name, next })
    };
    let mut numbers: Vec<Number> = counters.into_iter().filter_map(number).collect();
    let database = ident(&host.database);
    for some in sequences(&mut session, host).await?.chunks(AT_ONCE) {
        let each = some.iter().enumerate().map(|(at, name)| {
            // Skip cached values, which the server may already have issued.
            let name = ident(name);
            format!("SELECT {at}, next_not_cached_value FROM {database}.{name}")
        });
        let sql = each.collect::<Vec<_>>().join(" UNION ALL ");
        for row in session.rows(&sql).await? {
            let cell = |at: usize| row.get(at)?.as_ref()?.parse::<i64>().ok();
            let name = cell(0).and_then(|at| some.get(usize::try_from(at).ok()?));
            numbers.extend(name.zip(cell(1)).map(|(name, next)| Number {
                table: None,
                name: name.clone(),
                next: next.cast_unsigned(),
            }));
        }
    }
    Ok(numbers)
}

/// Advances `AUTO_INCREMENT` counters and sequences to `numbers`, never backwards. InnoDB itself
/// keeps counters above the existing rows.
pub async fn raise(host: &Host, work: &GuardWork, numbers: &[Number]) -> Result<()> {
    let mut session = super::open(host, work).await?;
    let wanted = numbers.iter();
    let wanted = wanted.filter_map(|number| Some((number.table?, number.next)));
    let wanted: BTreeMap<TableNo, u64> = wanted.collect();
    let behind = behind(&mut session, host, work, &wanted).await?;
    if !behind.is_empty() {
        nudge(&mut session, host, work, &behind).await?;
        // Fall back to ALTER TABLE where the dummy row was rejected, for example by a CHECK
        // constraint.
        for (no, next) in self::behind(&mut session, host, work, &behind).await? {
            work.current.still_ours().await?;
            let name = table_name(&host.database, &work.tables[no.0 as usize]);
            let alter = format!("ALTER TABLE {name} AUTO_INCREMENT = {next}");
            session
                .run_within(&alter, limits::TRANSFER_DEADLINE_MS)
                .await?;
        }
    }
    if !wanted.is_empty() {
        // A rolled-back insert is flushed only with the next commit, which may not happen before a
        // crash. This also flushes counters advanced by a worker that failed.
        flush_all(&mut session).await?;
    }
    let loose = numbers.iter().filter(|number| number.table.is_none());
    let loose: Vec<&Number> = loose.collect();
    if loose.is_empty() {
        return Ok(());
    }
    let there = sequences(&mut session, host).await?;
    let database = ident(&host.database);
    let moves = loose.iter().filter(|number| there.contains(&number.name));
    let moves = moves.map(|number| {
        let (name, next) = (ident(&number.name), number.next.cast_signed());
        format!("SETVAL({database}.{name}, {next}, 0)")
    });
    let moves: Vec<String> = moves.collect();
    for some in moves.chunks(AT_ONCE) {
        work.current.still_ours().await?;
        // SETVAL never moves a sequence backwards.
        session.run(&format!("DO {}", some.join(", "))).await?;
    }
    Ok(())
}

/// Returns the entries of `wanted` whose `AUTO_INCREMENT` counter is still too low.
async fn behind(
    session: &mut Session,
    host: &Host,
    work: &GuardWork,
    wanted: &BTreeMap<TableNo, u64>,
) -> Result<BTreeMap<TableNo, u64>> {
    let these: Vec<TableNo> = wanted.keys().copied().collect();
    let now = counters(session, host, work, &these).await?;
    let is_behind = |no: &TableNo, next: u64| {
        let table = work.tables.get(no.0 as usize);
        // A counter that has never been used may not be reported.
        table.is_some_and(|table| counter(table).is_some())
            && now.get(no).copied().unwrap_or(1) < next
    };
    let behind = wanted.iter().filter(|(no, next)| is_behind(no, **next));
    Ok(behind.map(|(no, next)| (*no, *next)).collect())
}

/// Advances each counter by inserting a row with the preceding value and rolling it back. The new
/// counter survives the rollback and a crash. `ALTER TABLE` would take about 30 ms per table and
/// wait for readers. Each table uses its own transaction, so a concurrent applier waits for at most
/// one.
async fn nudge(
    session: &mut Session,
    host: &Host,
    work: &GuardWork,
    behind: &BTreeMap<TableNo, u64>,
) -> Result<()> {
    // In non-strict mode, NOT NULL columns get implicit defaults.
    let lax = format!("SET SESSION sql_mode = '{SQL_MODE_LAX}'");
    session.run(&lax).await?;
    work.current.still_ours().await?;
    for (no, next) in behind {
        let table = &work.tables[no.0 as usize];
        let Some(column) = counter(table) else {
            continue;
        };
        let (name, column) = (table_name(&host.database, table), ident(column));
        let row = format!(
            "BEGIN; INSERT INTO {name} ({column}) VALUES ({}); ROLLBACK",
            next - 1
        );
        match session.run_all(&row, limits::STATEMENT_DEADLINE_MS).await {
            Err(failed) if failed.number == 0 => return Err(failed.into()),
            // The caller detects a rejected insert by reading the counter again.
            _ => {}
        }
    }
    session.run("ROLLBACK").await?;
    let strict = format!("SET SESSION sql_mode = '{SQL_MODE}'");
    session.run(&strict).await?;
    Ok(())
}
