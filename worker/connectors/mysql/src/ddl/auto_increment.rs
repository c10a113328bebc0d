//! Checks and advances `AUTO_INCREMENT` counters, if possible without `ALTER TABLE`, whose lock request
//! deadlocks with a transaction that reads the table and then writes to it.

use common::base::limits;
use common::schema::TableSchema;
use common::schema::counters::{CounterFloor, LaggingCounter};
use connector_base::{Result, Role};

use super::table_lookup::{NEXT_VALUE, look_up};
use crate::connection::quote::{quote_ident, table_name};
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
        for (table, next) in counters.iter().filter(|(it, _)| !it.non_transactional) {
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

/// Returns the tables whose counters are below their floors, with the next value and the floor.
async fn below_floors<'a>(
    session: &mut MysqlSession,
    database: &str,
    floors: &[CounterFloor<'a>],
) -> Result<Vec<(&'a TableSchema, u64, u64)>> {
    let floors = floors
        .iter()
        .filter_map(|(table, floor)| Some((*table, (*floor)?)));
    let (tables, floors): (Vec<_>, Vec<_>) = floors.unzip();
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
    let behind = tables
        .into_iter()
        .zip(found)
        .zip(floors)
        .filter_map(|((table, found), floor)| {
            let next = found.first()?.parse().ok()?;
            (next < floor).then_some((table, next, floor))
        });
    Ok(behind.collect())
}

/// Implements `Connector::lagging_counters`.
pub(crate) async fn find_lagging(
    host: &MysqlHost,
    floors: &[CounterFloor<'_>],
) -> Result<Vec<LaggingCounter>> {
    let mut session = host.open(Role::Target, SessionUse::Read).await?;
    let behind = below_floors(&mut session, &host.database, floors)
        .await?
        .into_iter();
    Ok(Vec::from_iter(behind.map(|(table, next, floor)| {
        LaggingCounter::new(table.full_name(), next.into(), floor.into())
    })))
}

/// Advances the counters that are below their floors. A placeholder row would fire the tables' triggers.
pub(crate) async fn advance_to_floors(host: &MysqlHost, floors: &[CounterFloor<'_>]) -> Result<()> {
    let mut session = host.open(Role::Target, SessionUse::Ddl).await?;
    for (table, _, floor) in below_floors(&mut session, &host.database, floors).await? {
        let name = table_name(&host.database, table);
        session
            .run(&format!("ALTER TABLE {name} AUTO_INCREMENT = {floor}"))
            .await?;
    }
    Ok(())
}
