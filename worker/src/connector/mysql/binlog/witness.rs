//! Who has written rows of some tables, as the log tells. Every transaction of ours changes a fence of ours beside
//! the rows: whoever changes rows without one is somebody else. Only names are read, no values, and of a long log
//! only its end.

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

/// As much of the log is read, for as long: a cutover waits for it, though nobody's writes do.
const BYTES_MAX: u64 = 1 << 30;
const PATIENCE: Duration = Duration::from_secs(20);

const QUERY: u8 = 2;
const ROTATE: u8 = 4;
const FORMAT: u8 = 15;
const XID: u8 = 16;
const HEARTBEAT: u8 = 27;
const XA_PREPARE: u8 = 38;
const MARIADB_QUERY_COMPRESSED: u8 = 165;
/// GTIDs of MySQL, none, those with a tag, and MariaDB's: a transaction begins.
const BEGINS: [u8; 4] = [33, 34, 42, 162];

/// The tables, by database, as the server compares names.
pub struct Tables {
    folds: bool,
    names: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Whose {
    /// A fence.
    Ours,
    Watched(String),
    Other,
}

/// What was read.
#[derive(Debug, Default)]
pub struct Heard {
    /// Transactions of others that have changed rows of the tables.
    pub transactions: u64,
    /// Of the last of them: one of the tables, and when it was logged.
    pub last: Option<(String, Millis)>,
    /// When the first of what was read was logged; None = everything was.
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

/// Reads what the server has logged since `from`, as far as that is possible in a few seconds.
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
        // Others may be missing there, or the fence by which ours are known.
        let what =
            "the server excludes databases from its binlog (binlog_do_db or binlog_ignore_db)";
        return Err(Error::permanent(Code::LogUnusable, what));
    }
    let end = status.end;
    let (start, is_all) = last_part(&log::files(&mut session).await?, from);
    let mut scan = Scan::new(tables, session.facts.mariadb);
    // A replica of another number than those that follow: the server would end one of them.
    let reader = JobUid(job.0.chars().rev().collect());
    let mut source = Source::open(host, session, &reader, &start).await?;
    let (began, mut here, mut is_open) = (Instant::now(), start, false);
    while here.order() < end.order() {
        let event = source.next().await?;
        let number = event.header().event_type_raw();
        match number {
            // It waits for something to send.
            HEARTBEAT => break,
            // The first one names the file that was asked for.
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

/// The end of the log that can be read, and whether that is everything since `from`.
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
        // Behind the four bytes by which such a file is known.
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

/// Where the next event begins. The header has 32 bits of it; those within a compressed transaction have none.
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

/// The transaction at hand, and what came of those before.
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

    /// Rows may be logged as the statement that wrote them, and TRUNCATE is.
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

/// The tables that a statement writes to, by database and name; where that isn't clear, all that it names.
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
        // There is no later place from which it could be read.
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
