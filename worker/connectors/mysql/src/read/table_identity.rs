//! Checks that a name still denotes the table and the columns that it had when a snapshot began.
//!
//! A snapshot reads old rows through the current catalog. The server rejects a rebuilt table, but not
//! a swapped one, a dropped or exchanged table partition, or on MariaDB a column that was replaced
//! instantly. InnoDB's identifiers need the PROCESS privilege, so the evidence is `CREATE_TIME`,
//! which has whole seconds and which `ALTER TABLE` resets. Where that cannot tell two tables apart,
//! any statement on the server that could have swapped them invalidates the snapshot. This evidence
//! is not a proof, so the job also ends with a warning if the server has run any such statement.

use std::collections::BTreeMap;
use std::time::Duration;

use common::schema::TableSchema;
use connector_base::api::snapshot::table_invalidated_error;
use connector_base::{Result, Role};
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::reader::ReadConnection;
use crate::connection::quote::{quote_ident, table_name, text_literal};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse, TextRow};
use crate::error::LOCK_WAIT_TIMEOUT;

/// The number of rows in which an altered table is searched for a replaced column.
const SAMPLE_ROWS: u32 = 10_000;
pub(super) const COUNTERS_QUERY: &str =
    "SHOW GLOBAL STATUS WHERE Variable_name IN ('Com_alter_table', 'Com_rename_table')";

/// The server's statement counters.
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
    created: Option<String>,
    columns: Vec<String>,
    is_partitioned: bool,
    /// Whether `RENAME TABLE` could replace the table without changing `created`.
    hides_rename: bool,
    /// Whether `ALTER TABLE` could replace rows without changing `created`.
    hides_alter: bool,
}

/// The tables of the source database just before a snapshot began.
pub struct TableIdentities {
    host: MysqlHost,
    tables: BTreeMap<String, TableIdentity>,
    counters: DdlCounters,
    /// Since MySQL 8.0, a snapshot covers `information_schema`, and a rename keeps `CREATE_TIME`.
    has_dictionary: bool,
    /// The `CREATE_TIME` with which each altered table was accepted. The lock also limits the checks
    /// to one additional connection.
    accepted: Mutex<BTreeMap<String, Option<String>>>,
}

impl TableIdentities {
    pub async fn read(session: &mut MysqlSession, host: &MysqlHost) -> Result<Self> {
        let database = text_literal(&host.database);
        let query = format!(
            "SELECT table_name, create_time, create_options LIKE '%partitioned%', IF(create_time = NOW(), \
             1000000 - MICROSECOND(NOW(6)), NULL) FROM information_schema.tables WHERE table_schema = {database}"
        );
        let counters = DdlCounters::parse(&session.query_rows(COUNTERS_QUERY).await?.concat());
        let mut rows = session.query_rows(&query).await?;
        // A further change within the same second would be invisible.
        if let Some(rest_us) = rows
            .iter()
            .find_map(|row| row[3].as_ref()?.parse::<u64>().ok())
        {
            sleep(Duration::from_micros(rest_us)).await;
            rows = session.query_rows(&query).await?;
        }
        let mut columns = read_columns(session, &format!("table_schema = {database}")).await?;
        let mut tables = BTreeMap::new();
        for row in rows {
            let name = row[0].clone().unwrap_or_default();
            let identity = TableIdentity {
                created: row[1].clone(),
                columns: columns.remove(&name).unwrap_or_default(),
                is_partitioned: row[2].as_deref() == Some("1"),
                hides_rename: row[3].is_some(),
                hides_alter: row[3].is_some(),
            };
            tables.insert(name, identity);
        }
        let has_dictionary = !session.info.mariadb && !session.info.is_mysql_57();
        mark_interchangeable(&mut tables, has_dictionary);
        if has_dictionary {
            let query = format!(
                "SELECT DISTINCT create_time FROM information_schema.tables WHERE table_schema <> {database}"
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
            has_dictionary,
            accepted: Mutex::default(),
        })
    }

    /// Fails unless the snapshot of `link`, which holds the tables' metadata locks, reads the rows
    /// that the tables had when it began. No snapshot covers a non-transactional table.
    pub async fn verify(&self, link: &mut ReadConnection, tables: &[&TableSchema]) -> Result<()> {
        let current = self.current_times(link, tables).await?;
        let mut counters = None;
        for (position, table) in tables.iter().enumerate() {
            if table.non_transactional || table.schema.is_some() {
                continue;
            }
            let invalidated =
                || table_invalidated_error(table, "it may have been altered or replaced");
            let known = self.tables.get(&table.name).ok_or_else(invalidated)?;
            let created = current.get(position);
            if created == Some(&known.created) && !known.hides_rename && !known.hides_alter {
                continue;
            }
            if counters.is_none() {
                counters = Some(DdlCounters::parse(&link.cells(COUNTERS_QUERY, 2).await?));
            }
            let has_renamed = counters
                .iter()
                .any(|now| now.renames != self.counters.renames);
            let has_altered = counters
                .iter()
                .any(|now| now.alters != self.counters.alters);
            let is_same = match created {
                _ if known.hides_alter && has_altered => false,
                None => !has_renamed && !has_altered,
                Some(created) if *created == known.created => !(known.hides_rename && has_renamed),
                Some(_) if has_renamed || !has_altered || known.is_partitioned => false,
                Some(created) => {
                    Box::pin(self.only_gained_columns(link, table, known, created)).await?
                }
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
        link: &mut ReadConnection,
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
            return link.cells(&query, tables.len()).await;
        }
        let _only_session = self.accepted.lock().await;
        match Box::pin(self.host.open(Role::Source, SessionUse::Read)).await {
            Ok(mut session) => Ok(session.query_rows(&query).await?.concat()),
            Err(_) => Ok(Vec::new()),
        }
    }

    /// Returns whether columns were appended to the table, and the others kept. In the snapshot, a
    /// column that was added later has its default in every row. One that has since been filled may
    /// therefore have replaced an earlier column of its name.
    async fn only_gained_columns(
        &self,
        link: &mut ReadConnection,
        table: &TableSchema,
        known: &TableIdentity,
        created: &Option<String>,
    ) -> Result<bool> {
        let mut accepted = self.accepted.lock().await;
        if accepted.get(&table.name) == Some(created) {
            return Ok(true);
        }
        let mut session = self.host.open(Role::Source, SessionUse::Read).await?;
        let mut columns = read_columns(&mut session, &self.condition(table)).await?;
        let columns = columns.remove(&table.name).unwrap_or_default();
        if columns == known.columns || !columns.starts_with(&known.columns) {
            return Ok(false);
        }
        let query = constant_columns_query(&table_name(&self.host.database, table), &known.columns);
        let before = link.cells(&query, known.columns.len()).await?;
        // This query would wait behind DDL that waits for `link`, which the server does not detect.
        session
            .run("SET SESSION lock_wait_timeout = 1 /*M! , lock_wait_timeout = 0 */")
            .await?;
        let after = match session.query_rows(&query).await {
            Err(failed) if failed.number == LOCK_WAIT_TIMEOUT => return Ok(false),
            rows => rows?.concat(),
        };
        let is_kept = before
            .iter()
            .zip(&after)
            .all(|(before, after)| before.is_none() || before == after);
        accepted.extend(is_kept.then(|| (table.name.clone(), created.clone())));
        Ok(is_kept)
    }

    fn condition(&self, table: &TableSchema) -> String {
        let (database, name) = (text_literal(&self.host.database), text_literal(&table.name));
        format!("table_schema = {database} AND table_name = {name}")
    }
}

/// Returns the column names of the tables that satisfy `condition`.
async fn read_columns(
    session: &mut MysqlSession,
    condition: &str,
) -> Result<BTreeMap<String, Vec<String>>> {
    let query = format!(
        "SELECT table_name, column_name FROM information_schema.columns WHERE {condition} ORDER BY ordinal_position"
    );
    let mut columns: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for row in session.query_rows(&query).await? {
        let mut names = row.into_iter().flatten();
        let table = names.next().unwrap_or_default();
        columns.entry(table).or_default().extend(names);
    }
    Ok(columns)
}

/// Marks the tables that can take the place of another one, or of its table partition, unnoticed.
fn mark_interchangeable(tables: &mut BTreeMap<String, TableIdentity>, has_dictionary: bool) {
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

/// Returns a query for the checksum of each column that is constant in the first rows; others are NULL.
fn constant_columns_query(table: &str, columns: &[String]) -> String {
    let (mut checksums, mut constants) = (Vec::new(), Vec::new());
    for name in columns.iter().map(|name| quote_ident(name)) {
        checksums.push(format!(
            "COALESCE(CRC32(LEFT(CAST({name} AS BINARY), 255)), -1) AS {name}"
        ));
        constants.push(format!("IF(MIN({name}) = MAX({name}), MIN({name}), NULL)"));
    }
    let (checksums, constants) = (checksums.join(", "), constants.join(", "));
    format!("SELECT {constants} FROM (SELECT {checksums} FROM {table} LIMIT {SAMPLE_ROWS}) sampled")
}
