//! Scans the binlog for writes to given tables by clients other than Sterna.
//!
//! Every Sterna transaction also updates the fence table, so a transaction that does not is
//! external. Only table names are decoded. If the binlog is long, only its end is scanned.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use common::base::error_code::Code;
use common::base::id::{JobUid, Millis};
use connector_base::{Error, Result, Role};
use mysql_common::binlog::events::Event;
use tokio::time::Instant;

use super::binlog::decompression::decompress_event;
use super::binlog::gtid_event::is_gtid_event;
use super::binlog::position::{BinlogCoordinates, BinlogPosition, FIRST_EVENT_OFFSET};
use super::binlog::position_validation;
use super::binlog::query_event::BinlogStatement;
use super::binlog::range_scan::BinlogRangeScan;
use super::binlog::server_status::{self, BinlogFile};
use super::binlog::sql_lexer::StatementTokens;
use super::decode::transaction_decoder::{self, RowEventKind};
use super::statement_classifier::{StatementClass, TableResolver, classify_statement};
use crate::connection::session::{MysqlHost, SessionUse};

/// Maximum number of binlog bytes to scan. The scan delays a cutover, although writes are not
/// blocked during it.
const MAX_SCAN_BYTES: u64 = 1 << 30;
const SCAN_TIMEOUT: Duration = Duration::from_secs(20);

const QUERY: u8 = 2;
const FORMAT: u8 = 15;
const XID: u8 = 16;
const XA_PREPARE: u8 = 38;
const MARIADB_QUERY_COMPRESSED: u8 = 165;

/// The tables to watch for writes, grouped by database and matched with the server's case
/// sensitivity.
pub(crate) struct WatchedTables {
    ignores_case: bool,
    names: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum ScannedTable {
    /// A fence table, which identifies a transaction as Sterna's.
    Fence,
    Watched(String),
    Other,
}

/// The external writes that a binlog scan found.
#[derive(Debug, Default)]
pub(crate) struct WriteScanResult {
    /// The number of external transactions that changed the watched tables.
    pub transactions: u64,
    /// One table changed by the latest external transaction, and that transaction's time.
    pub last: Option<(String, Millis)>,
    /// The time of the earliest scanned event, or `None` if the whole requested range was scanned.
    pub only_since: Option<Millis>,
}

impl WatchedTables {
    pub(crate) fn new(
        folds: bool,
        tables: impl Iterator<Item = (String, String)>,
    ) -> WatchedTables {
        let mut names: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (database, table) in tables {
            let fold = |name: String| if folds { name.to_lowercase() } else { name };
            let database = names.entry(fold(database)).or_default();
            database.insert(fold(table));
        }
        WatchedTables {
            ignores_case: folds,
            names,
        }
    }

    fn classify(&self, database: &str, table: &str) -> ScannedTable {
        if table == "sterna_fence" || (database, table) == ("sterna", "fence") {
            return ScannedTable::Fence;
        }
        let is_watched = if self.ignores_case {
            let tables = self.names.get(&database.to_lowercase());
            tables.is_some_and(|tables| tables.contains(&table.to_lowercase()))
        } else {
            let tables = self.names.get(database);
            tables.is_some_and(|tables| tables.contains(table))
        };
        if is_watched {
            ScannedTable::Watched(table.to_owned())
        } else {
            ScannedTable::Other
        }
    }
}

/// Scans the binlog from `from` for external writes to `tables`, within a size limit and a time
/// limit.
pub(crate) async fn scan_external_writes(
    host: &MysqlHost,
    _job: &JobUid,
    (from, identity): (&BinlogCoordinates, &str),
    tables: &WatchedTables,
) -> Result<WriteScanResult> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    position_validation::validate_position(
        &mut session,
        &BinlogPosition::at(from.clone()),
        identity,
    )
    .await?;
    let status = server_status::binlog_status(&mut session)
        .await?
        .ok_or_else(server_status::binlog_disabled_error)?;
    if status.filtered {
        // A filtered binlog may lack external writes, or the fence updates that identify Sterna's
        // writes.
        let what =
            "the server excludes databases from its binlog (binlog_do_db or binlog_ignore_db)";
        return Err(Error::permanent(Code::LogUnusable, what));
    }
    let end = status.end;
    let (start, is_all) =
        choose_scan_start(&server_status::list_binlog_files(&mut session).await?, from);
    let mut scan = WriteScanner::new(tables, session.info.mariadb);
    let mut events = BinlogRangeScan::open(host, session, &start, &end).await?;
    let started = Instant::now();
    while let Some(event) = events.next().await? {
        scan.handle_event(&event);
        if started.elapsed() > SCAN_TIMEOUT {
            let what = format!("scanning the binlog from {from} to {end} timed out");
            return Err(Error::permanent(Code::LogUnusable, what));
        }
    }
    if is_all {
        scan.result.only_since = None;
    }
    Ok(scan.result)
}

/// Returns the start of a scan that fits the size limit, and whether that scan covers everything
/// since `from`.
fn choose_scan_start(files: &[BinlogFile], from: &BinlogCoordinates) -> (BinlogCoordinates, bool) {
    let (mut bytes, mut start) = (0, None);
    for file in files.iter().rev() {
        let is_first = file.name == from.file;
        let before = if is_first { from.offset } else { 0 };
        bytes += file.bytes.saturating_sub(before);
        if bytes > MAX_SCAN_BYTES
            && let Some(start) = start
        {
            return (start, false);
        }
        if is_first {
            break;
        }
        start = Some(BinlogCoordinates::new(&file.name, FIRST_EVENT_OFFSET));
    }
    (from.clone(), true)
}

/// The state of a binlog scan: the current transaction and the external writes found so far.
struct WriteScanner<'a> {
    tables: &'a WatchedTables,
    mariadb: bool,
    maps: HashMap<u64, ScannedTable>,
    changed: Option<String>,
    updates_fence: bool,
    result: WriteScanResult,
}

impl<'a> WriteScanner<'a> {
    fn new(tables: &'a WatchedTables, mariadb: bool) -> WriteScanner<'a> {
        WriteScanner {
            tables,
            mariadb,
            maps: HashMap::new(),
            changed: None,
            updates_fence: false,
            result: WriteScanResult::default(),
        }
    }

    fn handle_event(&mut self, event: &Event) {
        let (header, data) = (event.header(), event.data());
        let (number, seconds) = (header.event_type_raw(), header.timestamp());
        if seconds > 0 {
            let first = self
                .result
                .only_since
                .get_or_insert(seconds_to_millis(seconds));
            *first = seconds_to_millis(seconds).min(*first);
        }
        match transaction_decoder::row_event_kind(number) {
            RowEventKind::Map => {
                if let Some((database, table)) = transaction_decoder::table_map_names(data) {
                    let scanned = self.tables.classify(database, table);
                    self.maps
                        .insert(transaction_decoder::table_id(data), scanned);
                }
            }
            RowEventKind::Rows | RowEventKind::Partial => {
                let scanned = self.maps.get(&transaction_decoder::table_id(data)).cloned();
                self.record_write(scanned);
            }
            RowEventKind::Other => match number {
                FORMAT => {
                    self.maps.clear();
                    self.begin();
                }
                XID | XA_PREPARE => self.end(seconds),
                QUERY => self.handle_query(data, seconds),
                MARIADB_QUERY_COMPRESSED => {
                    if let Ok((_, plain)) = decompress_event(number, data) {
                        self.handle_query(&plain, seconds);
                    }
                }
                number if is_gtid_event(number) => self.begin(),
                _ => {}
            },
        }
    }

    fn begin(&mut self) {
        (self.changed, self.updates_fence) = (None, false);
    }

    fn record_write(&mut self, scanned: Option<ScannedTable>) {
        match scanned {
            Some(ScannedTable::Fence) => self.updates_fence = true,
            Some(ScannedTable::Watched(table)) => {
                self.changed.get_or_insert(table);
            }
            Some(ScannedTable::Other) | None => {}
        }
    }

    fn end(&mut self, seconds: u32) {
        if let Some(table) = self.changed.take().filter(|_| !self.updates_fence) {
            self.result.transactions += 1;
            self.result.last = Some((table, seconds_to_millis(seconds)));
        }
        self.begin();
    }

    /// Processes a query event, which may be transaction control, statement-based DML or
    /// `TRUNCATE`.
    fn handle_query(&mut self, data: &[u8], seconds: u32) {
        let Some(statement) = BinlogStatement::read(data, 0, self.mariadb) else {
            return;
        };
        match statement.text.as_str() {
            "BEGIN" => return,
            "COMMIT" => return self.end(seconds),
            "ROLLBACK" => return self.begin(),
            _ => {}
        }
        let words = StatementTokens::tokenize(&statement.text, statement.dialect);
        for (database, table) in written_tables(&statement, &words) {
            self.record_write(Some(self.tables.classify(&database, &table)));
        }
        if words.is_keyword(0, "TRUNCATE") {
            self.end(seconds);
        }
    }
}

/// Returns the tables that a statement writes to, as (database, table). If they cannot be
/// determined, returns every name in the statement.
fn written_tables(statement: &BinlogStatement, words: &StatementTokens) -> Vec<(String, String)> {
    let to = match classify_statement(&TableResolver::new(&[], "", false, None), statement) {
        StatementClass::Written(written) => written.to,
        _ if words.is_keyword(0, "TRUNCATE") => None,
        _ => return Vec::new(),
    };
    let named = |at: usize| {
        let (database, table, _) = words.table_name(at)?;
        let database = database.unwrap_or(&statement.schema);
        Some((database.to_owned(), table.to_owned()))
    };
    to.unwrap_or_else(|| (1..words.len()).filter_map(named).collect())
}

fn seconds_to_millis(seconds: u32) -> Millis {
    Millis(u64::from(seconds) * 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scans_only_the_end_of_a_long_binlog() {
        let file = |no: u32, bytes| BinlogFile {
            name: format!("bin.00000{no}"),
            bytes,
        };
        let from = BinlogCoordinates::new("bin.000002", 100);
        let start = |files: &[BinlogFile]| choose_scan_start(files, &from);
        let short = [
            file(1, MAX_SCAN_BYTES),
            file(2, 200),
            file(3, MAX_SCAN_BYTES - 100),
        ];
        assert_eq!(start(&short), (from.clone(), true));
        let long = [file(2, 200), file(3, MAX_SCAN_BYTES), file(4, 5)];
        assert_eq!(
            start(&long),
            (BinlogCoordinates::new("bin.000004", 4), false)
        );
        // A single file offers no later starting point.
        assert_eq!(start(&[file(2, MAX_SCAN_BYTES * 2)]), (from.clone(), true));
    }

    #[test]
    fn a_table_that_is_only_read_is_not_written_to() {
        let writes = |text: &str| {
            let statement = BinlogStatement {
                schema: "shop".to_owned(),
                text: text.to_owned(),
                ..BinlogStatement::default()
            };
            let words = StatementTokens::tokenize(&statement.text, statement.dialect);
            let bill = ("shop".to_owned(), "bill".to_owned());
            written_tables(&statement, &words).contains(&bill)
        };
        for text in [
            "INSERT INTO bill VALUES (1)",
            "UPDATE shop.bill SET id = 2",
            "DELETE FROM bill WHERE id = 2",
            "DELETE b FROM bill b JOIN other o ON o.id = b.id",
            "TRUNCATE TABLE bill",
        ] {
            assert!(writes(text), "{text}");
        }
        for text in [
            "INSERT INTO day SELECT count(*) FROM bill",
            "UPDATE day SET bill = 1",
            "DELETE FROM day WHERE id IN (SELECT id FROM bill)",
            "ANALYZE TABLE bill",
        ] {
            assert!(!writes(text), "{text}");
        }
    }

    #[test]
    fn recognizes_fence_table_in_any_database() {
        let names = [("shop".to_owned(), "Bill".to_owned())];
        let tables = WatchedTables::new(true, names.into_iter());
        assert_eq!(tables.classify("sterna", "fence"), ScannedTable::Fence);
        assert_eq!(tables.classify("shop", "sterna_fence"), ScannedTable::Fence);
        assert_eq!(
            tables.classify("SHOP", "bill"),
            ScannedTable::Watched("bill".to_owned())
        );
        assert_eq!(tables.classify("shop", "fence"), ScannedTable::Other);
    }
}
