//! Checks and advances `AUTO_INCREMENT` counters, if possible without `ALTER TABLE`, whose lock request
//! deadlocks with a transaction that reads the table and then writes to it.

use common::base::limits;
use common::schema::TableSchema;
use common::schema::counters::{CounterFloor, CounterUsers, LaggingCounter};
use connector_base::{Result, Role};

use super::table_lookup::{NEXT_VALUE, look_up};
use crate::connection::quote::{database_of, quote_ident, table_name, text_literal};
use crate::connection::session::{
    MysqlHost, MysqlSession, SQL_MODE, SQL_MODE_LAX, SessionUse, SqlSession,
};

/// Advances each counter by inserting a row with the preceding value and rolling it back. The new
/// counter survives the rollback and a crash. `ALTER TABLE` would take about 30 ms per table and
/// wait for readers. Each table uses its own transaction, so a concurrent applier waits for at most
/// one.
pub(crate) async fn advance_by_insert(
    session: &mut MysqlSession,
    database: &str,
    counters: &[(&TableSchema, u64)],
) -> Result<()> {
    // In non-strict mode, NOT NULL columns get implicit defaults.
    let lax = format!("SET SESSION sql_mode = '{SQL_MODE_LAX}', autocommit = 0");
    session.run(&lax).await?;
    for counters in counters.chunks(limits::BATCH_TABLES_MAX) {
        let mut statements = Vec::new();
        // A table without transactions would keep the row.
        for (table, next) in counters
            .iter()
            .filter(|(table, _)| !table.non_transactional)
        {
            let Some(column) = table.columns.iter().find(|column| column.auto_increment) else {
                continue;
            };
            let (name, column) = (table_name(database, table), quote_ident(&column.name));
            statements.push(format!(
                "INSERT INTO {name} ({column}) VALUES ({})",
                next - 1
            ));
            statements.push("ROLLBACK".to_owned());
        }
        // The caller detects a rejected insert by reading the counter again.
        session.run_each(&statements).await?;
    }
    session.run("ROLLBACK").await?;
    let strict = format!("SET SESSION sql_mode = '{SQL_MODE}', autocommit = 1");
    session.run(&strict).await?;
    Ok(())
}

/// Returns the floors that their counters have not reached, with the next and the required value.
async fn below_floors<'a>(
    session: &mut MysqlSession,
    database: &str,
    floors: &[CounterFloor<'a>],
) -> Result<Vec<(CounterFloor<'a>, u64, u64)>> {
    let floors = Vec::from_iter(floors.iter().filter(|floor| floor.of_table().is_some()));
    let tables = Vec::from_iter(floors.iter().map(|floor| floor.table));
    if tables.is_empty() {
        return Ok(Vec::new());
    }
    if !session.info.mariadb {
        // MySQL reports the last value as the next one until a table is opened. A table may be gone.
        let open = |table: &&TableSchema| {
            format!(
                "DO (SELECT 1 FROM {} WHERE FALSE)",
                table_name(database, table)
            )
        };
        session
            .run_each(&Vec::from_iter(tables.iter().map(open)))
            .await?;
    }
    let found = look_up(session, database, &tables, NEXT_VALUE).await?;
    let behind = floors.into_iter().zip(found).filter_map(|(floor, found)| {
        let (next, required) = (found.first()?.parse().ok()?, floor.of_table()?);
        (next < required).then_some((*floor, next, required))
    });
    Ok(behind.collect())
}

/// Implements `Counters::lagging_counters`.
pub(crate) async fn find_lagging(
    host: &MysqlHost,
    floors: &[CounterFloor<'_>],
) -> Result<Vec<LaggingCounter>> {
    let mut session = host.open(Role::Target, SessionUse::Read).await?;
    let behind = below_floors(&mut session, &host.database, floors)
        .await?
        .into_iter();
    Ok(Vec::from_iter(behind.map(|(floor, next, required)| {
        LaggingCounter::new(floor.table.full_name(), next.into(), required.into())
    })))
}

/// Advances the counters that are below their floors. A table in use gets a placeholder row if possible,
/// and a table of other tenants is never altered.
pub(crate) async fn advance_to_floors(
    session: &mut MysqlSession,
    database: &str,
    floors: &[CounterFloor<'_>],
) -> Result<()> {
    let (mut behind, mut in_use) = (below_floors(session, database, floors).await?, Vec::new());
    for (floor, _, required) in &behind {
        if floor.users != CounterUsers::Nobody
            && takes_placeholder(session, database, floor.table).await?
        {
            in_use.push((floor.table, *required));
        }
    }
    if !in_use.is_empty() {
        advance_by_insert(session, database, &in_use).await?;
        behind = below_floors(session, database, floors).await?;
    }
    for (floor, _, required) in behind {
        if floor.users != CounterUsers::Tenants {
            let name = table_name(database, floor.table);
            session
                .run(&format!("ALTER TABLE {name} AUTO_INCREMENT = {required}"))
                .await?;
        }
    }
    Ok(())
}

/// Returns whether a row can be inserted and rolled back without firing an application's trigger.
async fn takes_placeholder(
    session: &mut MysqlSession,
    database: &str,
    table: &TableSchema,
) -> Result<bool> {
    let (database, name) = (
        text_literal(database_of(database, table)),
        text_literal(&table.name),
    );
    let sql = format!(
        "SELECT 1 FROM information_schema.tables WHERE table_schema = {database} AND table_name = {name} \
         AND engine = 'InnoDB' AND NOT EXISTS (SELECT 1 FROM information_schema.triggers WHERE \
         event_object_schema = {database} AND event_object_table = {name} AND \
         event_manipulation = 'INSERT' AND LEFT(trigger_name, 7) <> 'sterna_')"
    );
    Ok(session.query_value(&sql).await?.is_some())
}
