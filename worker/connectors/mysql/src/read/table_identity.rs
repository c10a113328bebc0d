//! Checks that a name still denotes the table and the columns that it had when a snapshot began.
//!
//! A snapshot reads old rows through the current catalog. The server rejects a rebuilt table, but not
//! a swapped one, a dropped or exchanged table partition, or on MariaDB a column that was replaced
//! instantly. Each read uses the first evidence that applies:
//!
//! 1. A metadata lock that the snapshot has held from its start.
//! 2. `CREATE_TIME`, if the server has counted no `ALTER TABLE` or `RENAME TABLE`.
//! 3. InnoDB's table identifiers, with the `CREATE_TIME` that `ALTER TABLE` resets.
//! 4. The DDL in the binlog.
//!
//! Without evidence, the read invalidates the snapshot, and the next one locks the table.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::base::error_code::ErrorClass;
use common::schema::{TableRef, TableSchema};
use connector_base::api::snapshot::{snapshot_lost_error, table_invalidated_error};
use connector_base::{Error, Result, Role};
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::logged_ddl::SnapshotDdl;
use super::source_write_detection::{COUNTERS_QUERY, none_if_rejected};
use crate::connection::bulk_read_client::TextProtocolClient;
use crate::connection::quote::{database_of, text_literal};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse, TextRow};

/// Each lookup of an identifier lists all tables of the server, so larger servers do without.
const STORAGE_TABLES_MAX: u32 = 2_000;
const STORAGE_TABLES: &str = "information_schema.innodb_sys_tables";
/// The name of a table partition is that of its table, followed by `#` and its own.
const STORAGE_NAME: &str = "SUBSTRING_INDEX(name, '#', 1)";
const STORAGE_ID: &str = "SUM(CRC32(CONCAT(name, ' ', table_id)))";

/// The server's statement counters.
#[derive(PartialEq)]
struct DdlCounters {
    alters: Option<String>,
    renames: Option<String>,
}

impl DdlCounters {
    /// The server sorts the variables by name.
    fn parse(cells: &[Option<String>]) -> Self {
        let [alters, renames] = [1, 3].map(|at: usize| cells.get(at).cloned().flatten());
        Self { alters, renames }
    }
}

struct TableIdentity {
    /// A checksum of InnoDB's identifiers of the table or its table partitions.
    storage_id: Option<String>,
    created: Option<String>,
    columns: Vec<String>,
    is_partitioned: bool,
    /// Whether `created` is the second in which it was read, so that a further change could keep it.
    is_fresh: bool,
    /// Whether `RENAME TABLE` could replace the table without changing `created`.
    hides_rename: bool,
    /// Whether `ALTER TABLE` could replace rows without changing `created`.
    hides_alter: bool,
}

/// The tables of the source database just before a snapshot began.
pub(crate) struct TableIdentities {
    host: MysqlHost,
    tables: BTreeMap<TableRef, TableIdentity>,
    counters: DdlCounters,
    logged: Option<SnapshotDdl>,
    /// Since MySQL 8.0, a snapshot covers `information_schema`, and a rename keeps `CREATE_TIME`.
    has_dictionary: bool,
    /// The tables that the snapshot has kept locked from its start. The mutex also limits the checks
    /// to one additional connection.
    pub(super) locked: Mutex<BTreeSet<TableRef>>,
}

impl TableIdentities {
    pub(crate) async fn read(session: &mut MysqlSession, host: &MysqlHost) -> Result<Self> {
        let query = |database: &str| {
            format!(
                "SELECT table_name, create_time, create_options LIKE '%partitioned%', IF(create_time = NOW(), \
             1000000 - MICROSECOND(NOW(6)), NULL) FROM information_schema.tables WHERE table_schema = {database}"
            )
        };
        let logged = SnapshotDdl::start(host, session).await?;
        let mut counters = DdlCounters::parse(&session.query_rows(COUNTERS_QUERY).await?.concat());
        if Box::pin(may_be_exchanging(session, logged.is_some())).await? {
            // The counter already includes that statement, so no later reading may equal it.
            counters.alters = None;
        }
        let mut rows = session.query_tables(&query).await?;
        // A further change within the same second would be invisible.
        if let Some(rest_us) = rows
            .iter()
            .find_map(|(_, row)| row[3].as_ref()?.parse::<u64>().ok())
        {
            sleep(Duration::from_micros(rest_us)).await;
            rows = session.query_tables(&query).await?;
        }
        let storage_ids = read_storage_ids(session, host).await?;
        let mut columns = read_columns(session).await?;
        let mut tables = BTreeMap::new();
        for (name, row) in rows {
            let identity = TableIdentity {
                storage_id: storage_ids.get(&storage_name(host, &name)).cloned(),
                created: row[1].clone(),
                columns: columns.remove(&name).unwrap_or_default(),
                is_partitioned: row[2].as_deref() == Some("1"),
                is_fresh: row[3].is_some(),
                hides_rename: row[3].is_some(),
                hides_alter: row[3].is_some(),
            };
            tables.insert(name, identity);
        }
        let has_dictionary = has_dictionary(session);
        mark_interchangeable(&mut tables, has_dictionary);
        if has_dictionary {
            let databases = BTreeSet::from_iter(
                tables
                    .keys()
                    .filter_map(|table| table.schema.as_deref())
                    .chain([host.database.as_str()]),
            );
            let databases = Vec::from_iter(databases.into_iter().map(text_literal)).join(", ");
            let query = format!(
                "SELECT DISTINCT create_time FROM information_schema.tables WHERE table_schema NOT IN ({databases})"
            );
            let elsewhere = session.query_rows(&query).await?.concat();
            for table in tables.values_mut() {
                table.hides_rename |= elsewhere.contains(&table.created);
            }
        }
        Ok(Self {
            host: host.clone(),
            tables,
            counters,
            logged,
            has_dictionary,
            locked: Mutex::default(),
        })
    }

    /// Returns whether only a lock can prove the table's identity after DDL elsewhere on the server.
    pub(super) fn needs_lock(&self, table: &TableSchema) -> bool {
        let has_id = |known: &TableIdentity| known.storage_id.is_some() && !known.is_fresh;
        self.logged.is_none()
            && is_covered(&self.host, table)
            && !self.tables.get(&table.place()).is_some_and(has_id)
    }

    /// Keeps the scan near the end of the binlog. An error matters only once a read needs the scan.
    pub(crate) async fn follow_binlog(&self) {
        if let Some(logged) = &self.logged
            && let Err(error) = logged.scan_if_due(&self.host).await
        {
            tracing::debug!(%error, "cannot scan the binlog for DDL");
        }
    }

    /// Fails unless the snapshot of `link`, which holds the tables' metadata locks, reads the rows
    /// that the tables had when it began. No snapshot covers a non-transactional table.
    pub(crate) async fn verify(
        &self,
        link: &mut TextProtocolClient,
        tables: &[&TableSchema],
    ) -> Result<()> {
        let current = self.current_times(link, tables).await?;
        let counters = DdlCounters::parse(&link.cells(COUNTERS_QUERY).await?);
        let mut is_scanned = false;
        for (position, table) in tables.iter().enumerate() {
            if !is_covered(&self.host, table) || self.locked.lock().await.contains(&table.place()) {
                continue;
            }
            let invalidated =
                || table_invalidated_error(table, "it may have been altered or replaced");
            let known = self.tables.get(&table.place()).ok_or_else(invalidated)?;
            let created = current.get(position);
            let has_same_time = created.is_none_or(|time| *time == known.created);
            // The counters omit a statement that was already running when the snapshot began.
            let is_ambiguous = created.is_none() || known.hides_rename || known.hides_alter;
            let is_quiet = has_same_time && counters == self.counters;
            if is_quiet && !is_ambiguous {
                continue;
            }
            if known.storage_id.is_some() {
                let name = text_literal(&storage_name(&self.host, &table.place()));
                let query = format!(
                    "SELECT {STORAGE_ID} FROM {STORAGE_TABLES} WHERE CAST({STORAGE_NAME} AS BINARY) = {name}"
                );
                if link.cells(&query).await?.first() != Some(&known.storage_id) {
                    return Err(invalidated());
                }
                if has_same_time && !known.is_fresh {
                    continue;
                }
            }
            let is_same = if let Some(logged) = &self.logged {
                if !is_scanned {
                    logged
                        .scan(&self.host, usize::MAX)
                        .await
                        .map_err(unreadable_binlog_error)?;
                    is_scanned = true;
                }
                logged
                    .keeps(table, &known.columns)
                    .await
                    .unwrap_or(has_same_time)
            } else {
                is_quiet
            };
            if !is_same {
                return Err(invalidated());
            }
        }
        Ok(())
    }

    /// Returns each table's current `CREATE_TIME`, or nothing if the account has no connection left.
    async fn current_times(
        &self,
        link: &mut TextProtocolClient,
        tables: &[&TableSchema],
    ) -> Result<TextRow> {
        let times = Vec::from_iter(tables.iter().map(|table| {
            format!(
                "(SELECT MAX(create_time) FROM information_schema.tables WHERE {})",
                self.condition(table)
            )
        }));
        let query = format!("SELECT {}", times.join(", "));
        if !self.has_dictionary {
            return link.cells(&query).await;
        }
        let _only_session = self.locked.lock().await;
        match Box::pin(self.host.open(Role::Source, SessionUse::Read)).await {
            Ok(mut session) => Ok(session.query_rows(&query).await?.concat()),
            Err(_) => Ok(Vec::new()),
        }
    }

    fn condition(&self, table: &TableSchema) -> String {
        let (database, name) = (
            text_literal(database_of(&self.host.database, table)),
            text_literal(&table.name),
        );
        format!("table_schema = {database} AND table_name = {name}")
    }
}

/// Returns whether an `EXCHANGE PARTITION` is running. Without `PROCESS`, the sessions of other accounts
/// are hidden; one is then assumed to run it if the binlog can settle the question.
async fn may_be_exchanging(session: &mut MysqlSession, has_binlog: bool) -> Result<bool> {
    const NEEDS_PROCESS: &str = "SELECT 1 FROM information_schema.innodb_cmp LIMIT 1";
    if has_binlog && none_if_rejected(session.query_value(NEEDS_PROCESS).await)?.is_none() {
        return Ok(true);
    }
    let sessions = none_if_rejected(session.query_rows("SHOW FULL PROCESSLIST").await.map(Some))?;
    let is_exchange = |cell: &String| {
        let sql = cell.to_ascii_uppercase();
        sql.contains("EXCHANGE") && sql.contains("PARTITION") && sql.contains("ALTER")
    };
    Ok(sessions.map_or(has_binlog, |rows| {
        rows.iter().flatten().flatten().any(is_exchange)
    }))
}

fn is_covered(host: &MysqlHost, table: &TableSchema) -> bool {
    !table.non_transactional && table.schema.is_some() == host.selection.is_some()
}

fn has_dictionary(session: &MysqlSession) -> bool {
    !session.info.mariadb && !session.info.is_mysql_57()
}

/// A new snapshot starts a new scan, or does without the binlog.
fn unreadable_binlog_error(error: Error) -> Error {
    match error.class {
        ErrorClass::Permanent => snapshot_lost_error(&error.failure.what),
        _ => error,
    }
}

/// Returns the storage identifiers by [`storage_name`]. There are none without the `PROCESS`
/// privilege, and none with a data dictionary, whose list of them opens every table of the server.
async fn read_storage_ids(
    session: &mut MysqlSession,
    host: &MysqlHost,
) -> Result<BTreeMap<String, String>> {
    if has_dictionary(session) {
        return Ok(BTreeMap::new());
    }
    let prefix = match host.selection {
        Some(_) => String::new(),
        None => storage_name(host, &host.table_ref(&host.database, "")),
    };
    let query = format!(
        "SELECT MIN({STORAGE_NAME}), {STORAGE_ID} FROM {STORAGE_TABLES} WHERE INSTR(name, {}) = 1 \
         AND (SELECT COUNT(*) FROM {STORAGE_TABLES}) <= {STORAGE_TABLES_MAX} \
         GROUP BY CAST({STORAGE_NAME} AS BINARY)",
        text_literal(&prefix)
    );
    let rows = none_if_rejected(session.query_rows(&query).await.map(Some))?;
    let rows = rows.into_iter().flatten();
    Ok(rows
        .filter_map(|row| row[0].clone().zip(row[1].clone()))
        .collect())
}

/// Returns InnoDB's name of a table. The server encodes accented and some other letters differently,
/// so tables with those have no storage identifier.
fn storage_name(host: &MysqlHost, table: &TableRef) -> String {
    let encode = |character: char| match character {
        '0'..='9' | 'a'..='z' | 'A'..='Z' | '_' => character.to_string(),
        _ => format!("@{:04x}", u32::from(character)),
    };
    let names = [table.schema.as_ref().unwrap_or(&host.database), &table.name];
    names
        .map(|name| String::from_iter(name.chars().map(encode)))
        .join("/")
}

/// Returns the column names of all tables.
async fn read_columns(session: &mut MysqlSession) -> Result<BTreeMap<TableRef, Vec<String>>> {
    let query = |database: &str| {
        format!(
            "SELECT table_name, column_name FROM information_schema.columns WHERE table_schema = {database} \
             ORDER BY ordinal_position"
        )
    };
    let mut columns: BTreeMap<TableRef, Vec<String>> = BTreeMap::new();
    for (table, mut row) in session.query_tables(&query).await? {
        columns
            .entry(table)
            .or_default()
            .extend(row.pop().flatten());
    }
    Ok(columns)
}

/// Marks the tables that can take the place of another one, or of its table partition, unnoticed.
fn mark_interchangeable(tables: &mut BTreeMap<TableRef, TableIdentity>, has_dictionary: bool) {
    let mut tables = Vec::from_iter(tables.values_mut());
    tables.sort_by(|left, right| {
        (&left.columns, &left.created).cmp(&(&right.columns, &right.created))
    });
    for alike in tables.chunk_by_mut(|left, right| left.columns == right.columns) {
        let may_exchange = alike
            .iter()
            .any(|table| table.is_partitioned != alike[0].is_partitioned);
        for same_age in alike.chunk_by_mut(|left, right| left.created == right.created) {
            let may_swap = has_dictionary && same_age.len() > 1;
            for table in same_age {
                table.hides_alter |= may_exchange;
                table.hides_rename |= may_swap;
            }
        }
    }
}
