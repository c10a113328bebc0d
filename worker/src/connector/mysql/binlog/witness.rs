//! Scans the binlog for writes to given tables by clients other than Sterna.
//!
//! Every Sterna transaction also updates the fence table, so a transaction that does not is
//! external. Only table names are decoded. If the binlog is long, only its end is scanned.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use common::code::Code;
use common::id::{JobUid, Millis};
use mysql_common::binlog::consts::EventFlags;
use mysql_common::binlog::events::{Event, RotateEvent};
use tokio::time::Instant;

use super::compress::uncompress;
use super::ddl::{Meaning, Names, meaning};
use super::log::{self, LogFile};
use super::position::{Place, Point};
use super::rows::{self, Kind};
use super::source::Source;
use super::statement::Statement;
use super::words::Words;
use crate::connector::mysql::session::{Duty, Host};
use crate::connector::{Error, Result, Role};

/// Maximum number of binlog bytes to scan. The scan delays a cutover, although writes are not
/// blocked during it.
const BYTES_MAX: u64 = 1 << 30;
const PATIENCE: Duration = Duration::from_secs(20);

const QUERY: u8 = 2;
const ROTATE: u8 = 4;
const FORMAT: u8 = 15;
const XID: u8 = 16;
const HEARTBEAT: u8 = 27;
const XA_PREPARE: u8 = 38;
const MARIADB_QUERY_COMPRESSED: u8 = 165;
/// Event types that start a transaction: MySQL's regular, anonymous and tagged GTID events, and
/// MariaDB's GTID event.
const BEGINS: [u8; 4] = [33, 34, 42, 162];

/// The tables to watch for writes, grouped by database and matched with the server's case
/// sensitivity.
pub struct Tables {
    folds: bool,
    names: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Whose {
    /// A fence table, which identifies a transaction as Sterna's.
    Ours,
    Watched(String),
    Other,
}

/// The external writes that a binlog scan found.
#[derive(Debug, Default)]
pub struct Heard {
    /// The number of external transactions that changed the watched tables.
    pub transactions: u64,
    /// One table changed by the latest external transaction, and that transaction's time.
    pub last: Option<(String, Millis)>,
    /// The time of the earliest scanned event, or `None` if the whole requested range was scanned.
    pub only_since: Option<Millis>,
}

impl Tables {
    pub fn new(folds: bool, tables: impl Iterator<Item = (String, String)>) -> Tables {
        let mut names: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (database, table) in tables {
            let fold = |name: String| if folds { name.to_lowercase() } else { name };
            let database = names.entry(fold(database)).or_default();
            database.insert(fold(table));
        }
        Tables { folds, names }
    }

    fn whose(&self, database: &str, table: &str) -> Whose {
        if table == "sterna_fence" || (database, table) == ("sterna", "fence") {
            return Whose::Ours;
        }
        let is_watched = if self.folds {
            let tables = self.names.get(&database.to_lowercase());
            tables.is_some_and(|tables| tables.contains(&table.to_lowercase()))
        } else {
            let tables = self.names.get(database);
            tables.is_some_and(|tables| tables.contains(table))
        };
        if is_watched {
            Whose::Watched(table.to_owned())
        } else {
            Whose::Other
        }
    }
}

/// Scans the binlog from `from` for external writes to `tables`, within a size limit and a time
/// limit.
pub async fn hear(
    host: &Host,
    job: &JobUid,
    (from, identity): (&Point, &str),
    tables: &Tables,
) -> Result<Heard> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    log::check(&mut session, &Place::at(from.clone()), identity).await?;
    let status = log::status(&mut session).await?.ok_or_else(log::off)?;
    if status.filtered {
        // A filtered binlog may lack external writes, or the fence updates that identify Sterna's
        // writes.
        let what =
            "the server excludes databases from its binlog (binlog_do_db or binlog_ignore_db)";
        return Err(Error::permanent(Code::LogUnusable, what));
    }
    let end = status.end;
    let (start, is_all) = last_part(&log::files(&mut session).await?, from);
    let mut scan = Scan::new(tables, session.facts.mariadb);
    // Use a replica ID other than the CDC stream's, or the server would terminate one of the
    // sessions.
    let reader = JobUid(job.0.chars().rev().collect());
    let mut source = Source::open(host, session, &reader, &start).await?;
    let (began, mut here, mut is_open) = (Instant::now(), start, false);
    while here.order() < end.order() {
        let event = source.next().await?;
        let number = event.header().event_type_raw();
        match number {
            // A heartbeat means that the end of the binlog was reached.
            HEARTBEAT => break,
            // The first rotate event only repeats the requested file name.
            ROTATE if is_open => here = next_file(&event, here),
            ROTATE => {}
            _ => move_to(&mut here, &event),
        }
        is_open |= number == FORMAT;
        scan.take(&event);
        if began.elapsed() > PATIENCE {
            let what = format!("scanning the binlog from {from} to {end} timed out");
            return Err(Error::permanent(Code::LogUnusable, what));
        }
    }
    if is_all {
        scan.heard.only_since = None;
    }
    Ok(scan.heard)
}

/// Returns the start of a scan that fits the size limit, and whether that scan covers everything
/// since `from`.
fn last_part(files: &[LogFile], from: &Point) -> (Point, bool) {
    let (mut bytes, mut start) = (0, None);
    for file in files.iter().rev() {
        let is_first = file.name == from.file;
        let before = if is_first { from.offset } else { 0 };
        bytes += file.bytes.saturating_sub(before);
        if bytes > BYTES_MAX
            && let Some(start) = start
        {
            return (start, false);
        }
        if is_first {
            break;
        }
        // Skip the file's four-byte magic number.
        start = Some(Point::new(file.name.clone(), 4));
    }
    (from.clone(), true)
}

fn next_file(event: &Event, here: Point) -> Point {
    match event.read_event::<RotateEvent<'_>>() {
        Ok(next) if next.name() != here.file => Point::new(next.name(), next.position()),
        _ => here,
    }
}

/// Advances `here` to the start of the next event. The header holds only the low 32 bits of the
/// offset, and events inside a compressed transaction have no offset.
fn move_to(here: &mut Point, event: &Event) {
    let header = event.header();
    let made_up = header.flags().contains(EventFlags::LOG_EVENT_ARTIFICIAL_F);
    let end = u64::from(header.log_pos());
    if made_up || end == 0 || !event.footer().get_checksum_enabled() {
        return;
    }
    let offset = (here.offset & !0xffff_ffff) | end;
    here.offset = if offset < here.offset && here.offset & 0xffff_ffff > 0xf000_0000 {
        offset + (1 << 32)
    } else {
        offset.max(here.offset)
    };
}

/// The state of a binlog scan: the current transaction and the external writes found so far.
struct Scan<'a> {
    tables: &'a Tables,
    mariadb: bool,
    maps: HashMap<u64, Whose>,
    changed: Option<String>,
    is_ours: bool,
    heard: Heard,
}

impl<'a> Scan<'a> {
    fn new(tables: &'a Tables, mariadb: bool) -> Scan<'a> {
        Scan {
            tables,
            mariadb,
            maps: HashMap::new(),
            changed: None,
            is_ours: false,
            heard: Heard::default(),
        }
    }

    fn take(&mut self, event: &Event) {
        let (header, data) = (event.header(), event.data());
        let (number, seconds) = (header.event_type_raw(), header.timestamp());
        if seconds > 0 {
            let first = self.heard.only_since.get_or_insert(logged(seconds));
            *first = logged(seconds).min(*first);
        }
        match rows::kind(number) {
            Kind::Map => {
                if let Some((database, table)) = rows::names_of(data) {
                    let whose = self.tables.whose(database, table);
                    self.maps.insert(rows::table_id(data), whose);
                }
            }
            Kind::Rows | Kind::Partial => {
                let whose = self.maps.get(&rows::table_id(data)).cloned();
                self.write(whose);
            }
            Kind::Other => match number {
                FORMAT => {
                    self.maps.clear();
                    self.begin();
                }
                XID | XA_PREPARE => self.end(seconds),
                QUERY => self.statement(data, seconds),
                MARIADB_QUERY_COMPRESSED => {
                    if let Ok((_, plain)) = uncompress(number, data) {
                        self.statement(&plain, seconds);
                    }
                }
                number if BEGINS.contains(&number) => self.begin(),
                _ => {}
            },
        }
    }

    fn begin(&mut self) {
        (self.changed, self.is_ours) = (None, false);
    }

    fn write(&mut self, whose: Option<Whose>) {
        match whose {
            Some(Whose::Ours) => self.is_ours = true,
            Some(Whose::Watched(table)) => {
                self.changed.get_or_insert(table);
            }
            Some(Whose::Other) | None => {}
        }
    }

    fn end(&mut self, seconds: u32) {
        if let Some(table) = self.changed.take().filter(|_| !self.is_ours) {
            self.heard.transactions += 1;
            self.heard.last = Some((table, logged(seconds)));
        }
        self.begin();
    }

    /// Processes a query event, which may be transaction control, statement-based DML or
    /// `TRUNCATE`.
    fn statement(&mut self, data: &[u8], seconds: u32) {
        let Some(statement) = Statement::read(data, 0, self.mariadb) else {
            return;
        };
        match statement.text.as_str() {
            "BEGIN" => return,
            "COMMIT" => return self.end(seconds),
            "ROLLBACK" => return self.begin(),
            _ => {}
        }
        let words = Words::of(&statement.text, statement.dialect);
        for (database, table) in written(&statement, &words) {
            self.write(Some(self.tables.whose(&database, &table)));
        }
        if words.is(0, "TRUNCATE") {
            self.end(seconds);
        }
    }
}

/// Returns the tables that a statement writes to, as (database, table). If they cannot be
/// determined, returns every name in the statement.
fn written(statement: &Statement, words: &Words) -> Vec<(String, String)> {
    let to = match meaning(&Names::new(&[], "", false, None), statement) {
        Meaning::Written(written) => written.to,
        _ if words.is(0, "TRUNCATE") => None,
        _ => return Vec::new(),
    };
    let named = |at: usize| {
        let (database, table, _) = words.table(at)?;
        let database = database.unwrap_or(&statement.schema);
        Some((database.to_owned(), table.to_owned()))
    };
    to.unwrap_or_else(|| (1..words.len()).filter_map(named).collect())
}

fn logged(seconds: u32) -> Millis {
    Millis(u64::from(seconds) * 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_a_long_log_its_end_is_read() {
        let file = |no: u32, bytes| LogFile {
            name: format!("bin.00000{no}"),
            bytes,
        };
        let from = Point::new("bin.000002", 100);
        let start = |files: &[LogFile]| last_part(files, &from);
        let short = [file(1, BYTES_MAX), file(2, 200), file(3, BYTES_MAX - 100)];
        assert_eq!(start(&short), (from.clone(), true));
        let long = [file(2, 200), file(3, BYTES_MAX), file(4, 5)];
        assert_eq!(start(&long), (Point::new("bin.000004", 4), false));
        // A single file offers no later starting point.
        assert_eq!(start(&[file(2, BYTES_MAX * 2)]), (from.clone(), true));
    }

    #[test]
    fn a_table_that_is_only_read_is_not_written_to() {
        let writes = |text: &str| {
            let statement = Statement {
                schema: "shop".to_owned(),
                text: text.to_owned(),
                ..Statement::default()
            };
            let words = Words::of(&statement.text, statement.dialect);
            let bill = ("shop".to_owned(), "bill".to_owned());
            written(&statement, &words).contains(&bill)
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
    fn a_fence_is_ours_wherever_it_is() {
        let names = [("shop".to_owned(), "Bill".to_owned())];
        let tables = Tables::new(true, names.into_iter());
        assert_eq!(tables.whose("sterna", "fence"), Whose::Ours);
        assert_eq!(tables.whose("shop", "sterna_fence"), Whose::Ours);
        assert_eq!(
            tables.whose("SHOP", "bill"),
            Whose::Watched("bill".to_owned())
        );
        assert_eq!(tables.whose("shop", "fence"), Whose::Other);
    }
}
