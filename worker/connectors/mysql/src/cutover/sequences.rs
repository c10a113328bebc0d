//! Reads and advances `AUTO_INCREMENT` counters and MariaDB sequences during a cutover. Row
//! replication does not transfer their state.

use std::collections::BTreeMap;

use common::base::id::TableNo;
use common::base::limits;
use common::cutover::SequenceValue;
use common::cutover::block_scope::BlockScope;
use common::cutover::key_generators::KeyGenerator;
use common::cutover::named_sequences::{Sequence, SequenceAdvance, SequenceState};
use common::schema::counters::{CounterFloor, CounterUsers};
use common::schema::{CanonicalType, Column, ColumnDefault, TableRef, TableSchema};
use connector_base::{Result, Role, WriteBlockRequest};

use super::flush_engine_logs;
use super::trigger_ddl::{TriggerStatement, run_with_lock_retries};
use crate::connection::quote::{database_of, quote_ident, table_name, text_literal};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};
use crate::ddl::auto_increment::{advance_by_insert, advance_to_floors};

/// Maximum number of tables that are queried by name; with more, the whole database is queried. The
/// server opens every queried table while writes are blocked.
const MAX_TABLES_BY_NAME: usize = 200;
/// Maximum number of tables or sequences in one statement.
const OBJECTS_PER_STATEMENT: usize = 50;

/// Returns the name of the table's `AUTO_INCREMENT` column.
fn auto_increment_column(table: &TableSchema) -> Option<&str> {
    let mut columns = table.columns.iter();
    let column = columns.find(|column| column.auto_increment)?;
    Some(&column.name)
}

/// Returns the next `AUTO_INCREMENT` value of each given table that has one.
async fn read_auto_increments(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
    these: &[TableNo],
) -> Result<BTreeMap<TableNo, u64>> {
    let mut databases: BTreeMap<&str, BTreeMap<&str, TableNo>> = BTreeMap::new();
    for no in these {
        let table = work.tables.get(no.0 as usize);
        if let Some(table) = table.filter(|table| auto_increment_column(table).is_some()) {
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
            text_literal(database)
        );
        if tables.len() <= MAX_TABLES_BY_NAME {
            let names: Vec<String> = tables.keys().map(|name| text_literal(name)).collect();
            sql.push_str(&format!(" AND table_name IN ({})", names.join(", ")));
        }
        let rows = session
            .query_with_timeout(&sql, limits::CATALOG_DEADLINE_MS)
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
async fn open_tables(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<()> {
    let tables = work.tables.iter();
    let tables = tables.filter(|table| auto_increment_column(table).is_some());
    let each = tables.map(|table| {
        let name = table_name(&host.database, table);
        format!("SELECT 1 FROM {name} WHERE FALSE")
    });
    let each: Vec<String> = each.collect();
    for some in each.chunks(OBJECTS_PER_STATEMENT) {
        let sql = some.join(" UNION ALL ");
        session
            .query_with_timeout(&sql, limits::CATALOG_DEADLINE_MS)
            .await?;
    }
    Ok(())
}

/// Returns the names of the MariaDB sequences in the endpoint's databases.
async fn list_sequences(session: &mut MysqlSession) -> Result<Vec<TableRef>> {
    if !session.info.mariadb {
        return Ok(Vec::new());
    }
    let sql = |database: &str| {
        format!(
            "SELECT table_name FROM information_schema.tables WHERE table_schema = {database} AND \
             table_type = 'SEQUENCE'"
        )
    };
    let rows = session.query_tables(&sql).await?;
    Ok(rows.into_iter().map(|(name, _)| name).collect())
}

/// Implements `ServerObjects::sequences`.
pub(crate) async fn list_named(host: &MysqlHost, role: Role) -> Result<Vec<Sequence>> {
    let mut session = host.open(role, SessionUse::Read).await?;
    let names = list_sequences(&mut session).await?;
    Ok(Vec::from_iter(names.into_iter().map(|name| {
        let mut sequence = Sequence::standalone(name.name);
        sequence.name.schema = name.schema;
        sequence
    })))
}

fn qualified_name(host: &MysqlHost, relation: &TableRef) -> String {
    let database = relation.schema.as_deref().unwrap_or(&host.database);
    format!("{}.{}", quote_ident(database), quote_ident(&relation.name))
}

/// Runs queries that return one row each, and returns the rows in the same order.
pub(super) async fn query_each(
    session: &mut MysqlSession,
    queries: &[String],
) -> Result<Vec<Vec<Option<String>>>> {
    let mut rows = Vec::new();
    for queries in queries.chunks(OBJECTS_PER_STATEMENT) {
        let numbered = Vec::from_iter(
            queries
                .iter()
                .enumerate()
                .map(|(at, sql)| format!("SELECT q.*, {at} AS sterna_no FROM ({sql}) q")),
        );
        let sql = format!("{} ORDER BY sterna_no", numbered.join(" UNION ALL "));
        // A tied column may have no index.
        rows.extend(
            session
                .query_with_timeout(&sql, limits::DDL_DEADLINE_MS)
                .await?,
        );
    }
    Ok(rows)
}

/// Implements `ServerObjects::sequence_states`.
pub(crate) async fn read_states(
    host: &MysqlHost,
    role: Role,
    names: &[TableRef],
) -> Result<Vec<Option<SequenceState>>> {
    let mut session = host.open(role, SessionUse::Read).await?;
    let queries = Vec::from_iter(names.iter().map(|name| {
        format!(
            "SELECT next_not_cached_value, `increment`, cycle_option FROM {}",
            qualified_name(host, name)
        )
    }));
    let rows = query_each(&mut session, &queries).await?;
    Ok(rows
        .iter()
        .map(|row| SequenceState::from_row(row))
        .collect())
}

/// Implements `ServerObjects::advance_sequences`. `SETVAL` takes only constants, so they are queried first.
pub(crate) async fn advance_named(
    host: &MysqlHost,
    role: Role,
    advances: &[SequenceAdvance],
) -> Result<()> {
    let mut session = host.open_new(role, SessionUse::Ddl).await?;
    let queries = Vec::from_iter(
        advances
            .iter()
            .map(|advance| next_value_query(host, advance)),
    );
    let rows = query_each(&mut session, &queries).await?;
    let moves = Vec::from_iter(advances.iter().zip(rows).filter_map(|(advance, row)| {
        let next = row.into_iter().next().flatten()?;
        Some(format!(
            "SETVAL({}, {next}, 0)",
            qualified_name(host, &advance.name)
        ))
    }));
    for moves in moves.chunks(OBJECTS_PER_STATEMENT) {
        session.run(&format!("DO {}", moves.join(", "))).await?;
    }
    Ok(())
}

/// Implements `Counters::advance_counters`.
pub(crate) async fn advance_counters(host: &MysqlHost, floors: &[CounterFloor<'_>]) -> Result<()> {
    let mut session = host.open_new(Role::Target, SessionUse::Ddl).await?;
    advance_to_floors(&mut session, &host.database, floors).await?;
    advance_past_rows(&mut session, host, floors).await
}

/// Moves MariaDB's sequences past the values of their columns, by whole increments.
async fn advance_past_rows(
    session: &mut MysqlSession,
    host: &MysqlHost,
    floors: &[CounterFloor<'_>],
) -> Result<()> {
    let mut columns = Vec::new();
    for floor in floors
        .iter()
        .filter(|floor| floor.users != CounterUsers::Tenants)
    {
        let table = floor.table;
        for column in &table.columns {
            let is_read = || table.has_index_on(&column.name) || floor.scans(&column.name);
            let sequence = default_sequence(column).filter(|_| is_read());
            columns.extend(sequence.map(|sequence| (table, column, sequence)));
        }
    }
    if columns.is_empty() {
        return Ok(());
    }
    let existing = list_sequences(session).await?;
    let existing = Vec::from_iter(existing.iter().map(|name| qualified_name(host, name)));
    for (table, column, written) in columns {
        let local = format!(
            "{}.{written}",
            quote_ident(database_of(&host.database, table))
        );
        let Some(sequence) = existing
            .iter()
            .find(|sequence| **sequence == local || sequence.as_str() == written)
        else {
            continue;
        };
        let (name, table) = (quote_ident(&column.name), table_name(&host.database, table));
        let sql = format!(
            "SELECT IF(s.`increment` < 0, (SELECT MIN(t.{name}) FROM {table} t), \
             (SELECT MAX(t.{name}) FROM {table} t)), s.minimum_value, s.maximum_value, \
             s.cycle_option, s.next_not_cached_value, s.`increment` FROM {sequence} s"
        );
        let row = session
            .query_with_timeout(&sql, limits::DDL_DEADLINE_MS)
            .await?
            .concat();
        let cell = |at: usize| row.get(at)?.as_ref()?.parse::<i128>().ok();
        let [
            Some(last),
            Some(min),
            Some(max),
            Some(0),
            Some(base),
            Some(step),
        ] = [0, 1, 2, 3, 4, 5].map(cell)
        else {
            continue;
        };
        // The value of the series whose successor is the first one beyond `last`.
        let last =
            last - step.signum() * ((last - base) * step.signum()).rem_euclid(step.abs().max(1));
        if (min..=max).contains(&last) {
            // SETVAL never moves a sequence backwards.
            session
                .run(&format!("DO SETVAL({sequence}, {last})"))
                .await?;
        }
    }
    Ok(())
}

/// Returns the quoted name of the sequence whose next value is the default of an integer column.
fn default_sequence(column: &Column) -> Option<&str> {
    let Some(ColumnDefault::Expression(sql)) = &column.default else {
        return None;
    };
    let argument = sql.trim_start_matches('(').strip_prefix("nextval(")?;
    let is_integer = matches!(
        column.canonical,
        CanonicalType::Int { .. } | CanonicalType::Decimal { scale: 0, .. }
    );
    is_integer.then_some(argument.trim_end_matches(')'))
}

/// Returns the query for the first value of a sequence that satisfies `advance`.
fn next_value_query(host: &MysqlHost, advance: &SequenceAdvance) -> String {
    // Each is the distance from the first uncached value, in the sequence's direction.
    let mut distances = vec!["0".to_owned()];
    if let Some(state) = advance.state {
        distances.push(format!(
            "IF((s.step > 0) = {}, SIGN(s.step) * ({} - s.base), 0)",
            state.ascends, state.next
        ));
    }
    for column in &advance.columns {
        let (name, table) = (
            quote_ident(&column.name),
            qualified_name(host, &column.table),
        );
        let (highest, lowest) = if column.is_negated {
            ("-MIN", "-MAX")
        } else {
            ("MAX", "MIN")
        };
        distances.push(format!(
            "COALESCE(1 + IF(s.step > 0, (SELECT FLOOR({highest}(t.{name})) FROM {table} t) - s.base, \
             s.base - (SELECT CEIL({lowest}(t.{name})) FROM {table} t)), 0)"
        ));
    }
    format!(
        "SELECT s.base + s.step * ((GREATEST(0, {}) + ABS(s.step) - 1) DIV ABS(s.step)) AS next_value FROM \
         (SELECT CAST(next_not_cached_value AS DECIMAL(30)) AS base, IF(`increment` = 0, 1, `increment`) AS step \
         FROM {}) s",
        distances.join(", "),
        qualified_name(host, &advance.name)
    )
}

/// Returns the next value of every `AUTO_INCREMENT` counter and sequence.
pub(crate) async fn read_next_values(
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<Vec<SequenceValue>> {
    let mut session = super::open_session(host, work).await?;
    if !session.info.mariadb {
        open_tables(&mut session, host, work).await?;
    }
    let all: Vec<TableNo> = (0..work.tables.len() as u32).map(TableNo).collect();
    let counters = read_auto_increments(&mut session, host, work, &all).await?;
    let number = |(table, next): (TableNo, u64)| {
        let name = auto_increment_column(work.tables.get(table.0 as usize)?)?.to_owned();
        let table = Some(table);
        Some(SequenceValue { table, name, next })
    };
    let mut numbers: Vec<SequenceValue> = counters.into_iter().filter_map(number).collect();

    for some in list_sequences(&mut session)
        .await?
        .chunks(OBJECTS_PER_STATEMENT)
    {
        let each = some.iter().enumerate().map(|(at, name)| {
            // Skip cached values, which the server may already have issued.
            let name = qualified_name(host, name);
            format!("SELECT {at}, next_not_cached_value FROM {name}")
        });
        let sql = each.collect::<Vec<_>>().join(" UNION ALL ");
        for row in session.query_rows(&sql).await? {
            let cell = |at: usize| row.get(at)?.as_ref()?.parse::<i64>().ok();
            let name = cell(0).and_then(|at| some.get(usize::try_from(at).ok()?));
            numbers.extend(name.zip(cell(1)).map(|(name, next)| SequenceValue {
                table: None,
                name: name.to_string(),
                next: next.cast_unsigned(),
            }));
        }
    }
    Ok(numbers)
}

/// Describes the `AUTO_INCREMENT` and sequence-backed columns under the server's default settings.
pub(crate) async fn read_key_generators(
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<Vec<KeyGenerator>> {
    let mut session = super::open_session(host, work).await?;
    let sql = "SELECT @@GLOBAL.auto_increment_offset, @@GLOBAL.auto_increment_increment";
    let row = session.query_row(sql).await?.unwrap_or_default();
    let cell = |at: usize| row.get(at)?.as_ref()?.parse::<i64>().ok();
    let (offset, increment) = (cell(0).unwrap_or(1), cell(1).unwrap_or(1));
    // The server ignores an offset above the increment.
    let increment = if offset > increment { 1 } else { increment };
    let mut generators = KeyGenerator::for_auto_increment(&work.tables, offset, increment);
    // `SETVAL` keeps the offset only of a sequence with `INCREMENT 0`, which follows these settings.
    let mut sequence_increment = increment;
    for name in list_sequences(&mut session).await? {
        let name = qualified_name(host, &name);
        let sql = format!("SELECT `increment` FROM {name}");
        if session.query_value(&sql).await?.as_deref() != Some("0") {
            sequence_increment = 1;
        }
    }
    for (no, table) in (0u32..).map(TableNo).zip(&work.tables) {
        for column in &table.columns {
            if matches!(&column.default, Some(ColumnDefault::Expression(sql)) if sql.contains("nextval("))
            {
                generators.push(KeyGenerator::new(
                    no,
                    &column.name,
                    offset,
                    sequence_increment,
                    i64::MAX,
                ));
            }
        }
    }
    Ok(generators)
}

/// Advances `AUTO_INCREMENT` counters and sequences to `values`, never backwards. InnoDB itself
/// keeps counters above the existing rows.
pub(crate) async fn advance_next_values(
    host: &MysqlHost,
    work: &WriteBlockRequest,
    values: &[SequenceValue],
    scope: &BlockScope,
) -> Result<()> {
    let mut session = super::open_session(host, work).await?;
    let counters = values.iter();
    let counters = counters.filter_map(|value| Some((value.table?, value.next)));
    let counters: BTreeMap<TableNo, u64> = counters.collect();
    let behind = lagging_counters(&mut session, host, work, &counters).await?;
    if !behind.is_empty() {
        if scope.has_siblings {
            lock_counters(&mut session, host, work).await?;
        }
        work.current.still_ours().await?;
        let wanted = Vec::from_iter(
            behind
                .iter()
                .map(|(no, next)| (&work.tables[no.0 as usize], *next)),
        );
        advance_by_insert(&mut session, &host.database, &wanted).await?;
        // Fall back to ALTER TABLE where the dummy row was rejected, for example by a CHECK
        // constraint.
        let mut statements = Vec::new();
        for (no, next) in lagging_counters(&mut session, host, work, &behind).await? {
            let table = &work.tables[no.0 as usize];
            let name = table_name(&host.database, table);
            statements.push(TriggerStatement {
                table: (
                    database_of(&host.database, table).to_owned(),
                    table.name.clone(),
                ),
                sql: format!("ALTER TABLE {name} AUTO_INCREMENT = {next}"),
            });
        }
        run_with_lock_retries(host, work, "advancing AUTO_INCREMENT", statements).await?;
    }
    if !counters.is_empty() {
        // A rolled-back insert is flushed only with the next commit, which may not happen before a
        // crash. This also flushes counters advanced by a worker that failed.
        flush_engine_logs(&mut session).await?;
    }
    if !scope.keeps_series && !scope.is_shared() {
        let floors = work
            .tables
            .iter()
            .map(|table| CounterFloor::without_scan(table, None));
        let floors = Vec::from_iter(floors);
        advance_past_rows(&mut session, host, &floors).await?;
    }
    continue_sequences(&mut session, host, work, values).await
}

/// Advances MariaDB's sequences to those of `values` that belong to no table.
async fn continue_sequences(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
    values: &[SequenceValue],
) -> Result<()> {
    let sequences = values.iter().filter(|value| value.table.is_none());
    let sequences: Vec<&SequenceValue> = sequences.collect();
    if sequences.is_empty() {
        return Ok(());
    }
    let existing = list_sequences(session).await?;
    let existing = BTreeMap::from_iter(
        existing
            .iter()
            .map(|sequence| (sequence.to_string(), qualified_name(host, sequence))),
    );
    let moves = sequences.iter().filter_map(|value| {
        let (name, next) = (existing.get(&value.name)?, value.next.cast_signed());
        Some(format!("SETVAL({name}, {next}, 0)"))
    });
    let moves: Vec<String> = moves.collect();
    for chunk in moves.chunks(OBJECTS_PER_STATEMENT) {
        work.current.still_ours().await?;
        // SETVAL never moves a sequence backwards.
        session.run(&format!("DO {}", chunk.join(", "))).await?;
    }
    Ok(())
}

/// Excludes the other members of a group until the session ends. Their placeholder rows could deadlock,
/// and `ALTER TABLE` would lower a counter that one of them has just advanced.
async fn lock_counters(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<()> {
    let database = text_literal(&host.database);
    let sql = format!("SELECT GET_LOCK(CONCAT('sterna_counters_', CRC32({database})), 5)");
    match session.query_value(&sql).await?.as_deref() {
        Some("1") => Ok(()),
        _ => Err(work.in_the_way("advancing AUTO_INCREMENT", &["another job".to_owned()])),
    }
}

/// Returns the entries of `counters` whose `AUTO_INCREMENT` counter is still too low.
async fn lagging_counters(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
    counters: &BTreeMap<TableNo, u64>,
) -> Result<BTreeMap<TableNo, u64>> {
    let tables: Vec<TableNo> = counters.keys().copied().collect();
    let now = read_auto_increments(session, host, work, &tables).await?;
    let is_behind = |no: &TableNo, next: u64| {
        let table = work.tables.get(no.0 as usize);
        // A counter that has never been used may not be reported.
        table.is_some_and(|table| auto_increment_column(table).is_some())
            && now.get(no).copied().unwrap_or(1) < next
    };
    let behind = counters.iter().filter(|(no, next)| is_behind(no, **next));
    Ok(behind.map(|(no, next)| (*no, *next)).collect())
}
