//! Dispatches binlog events by type and updates the transaction that is being assembled.

use common::code::Code;
use mysql_common::binlog::consts::{EventFlags, EventType};
use mysql_common::binlog::events::RotateEvent;
use mysql_common::binlog::events::{Event as Raw, FormatDescriptionEvent, GtidEvent};

use super::compress::uncompress;
use super::ddl::{Meaning, Xid, meaning};
use super::facts::unusable;
use super::group::{Group, Gtid, Notice};
use super::position::Point;
use super::rows::{self, Kind};
use super::statement::Statement;
use super::stream::{End, Stream};
use crate::connector::{Error, Result};

/// Type code of MariaDB's GTID event.
const MARIADB_GTID: u8 = 162;
const MARIADB_QUERY_COMPRESSED: u8 = 165;
/// Flag of a [`MARIADB_GTID`] event: the group is a single statement without `BEGIN` and `COMMIT`.
const STANDALONE: u8 = 0x01;
const IN_GROUP_COMMIT: u8 = 0x02;
const PREPARED_XA: u8 = 0x40;
const COMPLETED_XA: u8 = 0x80;
/// Extra GTID flags that mark the start or rollback of a two-phase `ALTER`. Rows logged in the
/// meantime still use the old definition, so only the commit, which repeats the statement, is
/// relevant.
const ATTEMPTS: u8 = 0x02 | 0x08;

fn bad(what: &str) -> Error {
    let what = format!("cannot parse {what} in the binlog");
    Error::permanent(Code::SourceFailed, what)
}

impl Stream {
    /// Processes one binlog event and advances the read position.
    pub(super) async fn take(&mut self, event: &Raw) -> Result<()> {
        let header = event.header();
        let (number, data) = (header.event_type_raw(), event.data());
        let inner = !event.footer().get_checksum_enabled();
        let before = self.here.clone();
        if !inner {
            self.move_to(&header);
        }
        match rows::kind(number) {
            Kind::Map => {
                let found = self.known.note(&self.names, &mut self.rows, data)?;
                if let (Some((table, misfit)), Some(group)) = (found, &mut self.group) {
                    group.push(number, data);
                    let misfit = misfit.map(|what| (table, what.clone()));
                    group.misfits.extend(misfit);
                }
                return Ok(());
            }
            Kind::Rows if self.known.is_ours(data) => {
                let Some(group) = &mut self.group else {
                    let what = format!("the rows event that ends at binlog position {} is outside any \
                         transaction", self.here);
                    return Err(Error::permanent(Code::SourceFailed, what));
                };
                group.push(number, data);
                return self.bound().await;
            }
            Kind::Rows => return Ok(()),
            Kind::Partial if self.known.is_ours(data) => {
                let what = format!(
                    "the binlog contains a partial JSON update before position {}; CDC \
                     requires complete JSON values",
                    self.here
                );
                return Err(unusable(what, "SET GLOBAL binlog_row_value_options = ''"));
            }
            Kind::Partial => return Ok(()),
            Kind::Other => {}
        }
        match number {
            MARIADB_GTID => self.mariadb_gtid(before, data, header.server_id()),
            33 | 34 => self.mysql_gtid(before, data),
            42 => self.tagged_gtid(before, event),
            16 => self.end(End::Commit, header.timestamp()).await,
            38 => {
                let (one_phase, xid) = prepared(data).ok_or_else(|| bad("an XA PREPARE event"))?;
                let how = if one_phase {
                    End::Commit
                } else {
                    End::Prepare(xid)
                };
                self.end(how, header.timestamp()).await
            }
            MARIADB_QUERY_COMPRESSED => {
                let (_, plain) = uncompress(number, data)?;
                self.query(&plain, 0, header.timestamp()).await
            }
            2 => self.query(data, 0, header.timestamp()).await,
            // Statement-based LOAD DATA. Its extra header holds the file ID, the position of the
            // file name and the duplicate handling mode.
            18 => self.query(data, 13, header.timestamp()).await,
            27 => self.at_end().await,
            _ => self.other(event),
        }
    }

    /// Advances the read position to the start of the next event. The event header holds only the
    /// low 32 bits of the offset.
    fn move_to(&mut self, header: &mysql_common::binlog::events::BinlogEventHeader) {
        let end = u64::from(header.log_pos());
        let made_up = header.flags().contains(EventFlags::LOG_EVENT_ARTIFICIAL_F);
        let heartbeat = header.event_type_raw() == EventType::HEARTBEAT_EVENT as u8;
        // A heartbeat reports the server's read position, which can be far ahead if the server
        // skipped events.
        if end == 0 || (made_up && !heartbeat) {
            return;
        }
        let mut offset = (self.here.offset & !0xffff_ffff) | end;
        if offset < self.here.offset && self.here.offset > 0xffff_0000 {
            offset += 1 << 32;
        }
        self.here.offset = self.here.offset.max(offset);
    }

    fn begin(&mut self, start: Point) -> Result<&mut Group> {
        if self.group.is_some() {
            let what =
                format!("a transaction begins at binlog position {start}, but the previous \
                     transaction has not ended");
            return Err(Error::permanent(Code::SourceFailed, what));
        }
        self.idle(&start, false);
        Ok(self.group.insert(Group::new(start)))
    }

    fn mariadb_gtid(&mut self, start: Point, data: &[u8], server: u32) -> Result<()> {
        let number = data.get(..8).and_then(|n| n.try_into().ok());
        let domain = data.get(8..12).and_then(|n| n.try_into().ok());
        let (Some(number), Some(domain), Some(flags)) = (number, domain, data.get(12)) else {
            return Err(bad("a GTID event"));
        };
        let gtid = Gtid::Mariadb(
            u32::from_le_bytes(domain),
            server,
            u64::from_le_bytes(number),
        );
        let group = self.begin(start)?;
        group.gtid = Some(gtid);
        group.begun = flags & STANDALONE == 0;
        group.prepared = flags & PREPARED_XA != 0;
        group.is_attempt = more_flags(data).is_some_and(|flags| flags & ATTEMPTS != 0);
        Ok(())
    }

    fn mysql_gtid(&mut self, start: Point, data: &[u8]) -> Result<()> {
        let (Some(sid), Some(number)) = (data.get(1..17), data.get(17..25)) else {
            return Err(bad("a GTID event"));
        };
        let number = u64::from_le_bytes(number.try_into().map_err(|_| bad("a GTID event"))?);
        let gtid = (number > 0).then(|| Gtid::Mysql(uuid(sid), number));
        // A type byte and two 8-byte logical timestamps precede the 55-bit commit time in
        // microseconds.
        let micros = data.get(42..49).map(|bytes| {
            let mut whole = [0; 8];
            whole[..7].copy_from_slice(bytes);
            u64::from_le_bytes(whole) & ((1 << 55) - 1)
        });
        let group = self.begin(start)?;
        group.gtid = gtid;
        group.at_ms = micros
            .filter(|micros| *micros > 0)
            .map(|micros| micros / 1_000);
        Ok(())
    }

    fn tagged_gtid(&mut self, start: Point, event: &Raw) -> Result<()> {
        let parsed: GtidEvent = event.read_event().map_err(|_| bad("a GTID event"))?;
        let mut source = uuid(&parsed.sid());
        if let Some(tag) = parsed.tag() {
            source = format!("{source}:{tag}");
        }
        let micros = parsed.immediate_commit_timestamp();
        let group = self.begin(start)?;
        group.gtid = (parsed.gno() > 0).then(|| Gtid::Mysql(source, parsed.gno()));
        group.at_ms = (micros > 0).then_some(micros / 1_000);
        Ok(())
    }

    /// Processes a query event. `more` is the number of extra bytes after the standard query
    /// header.
    async fn query(&mut self, data: &[u8], more: usize, seconds: u32) -> Result<()> {
        let statement = Statement::read(data, more, self.rows.mariadb);
        let statement = statement.ok_or_else(|| bad("a query event"))?;
        let sql = &statement.text;
        if self.group.as_ref().is_some_and(|group| group.is_attempt) {
            self.pass(seconds);
            return Ok(());
        }
        let means = match sql.as_str() {
            // Skip the classifier for the two most frequent statements.
            "BEGIN" => Meaning::Begin,
            "COMMIT" => Meaning::Commit,
            _ => meaning(&self.names, &statement),
        };
        let is_begun = self.group.as_ref().is_some_and(|group| group.begun);
        match means {
            Meaning::Begin => {
                if let Some(group) = &mut self.group {
                    group.begun = true;
                    return Ok(());
                }
                // Without GTID events, BEGIN starts the group.
                let here = self.here.clone();
                self.begin(here)?.begun = true;
                Ok(())
            }
            Meaning::Commit => self.end(End::Commit, seconds).await,
            Meaning::Rollback => self.end(End::Rollback, seconds).await,
            Meaning::XaCommit(xid) => self.end_xa(End::XaCommit(xid), seconds).await,
            Meaning::XaRollback(xid) => self.end_xa(End::XaRollback(xid), seconds).await,
            Meaning::Savepoint(name) => {
                if let Some(group) = &mut self.group {
                    group.savepoint(name);
                }
                Ok(())
            }
            Meaning::RollbackTo(name) => match &mut self.group {
                Some(group) => group.rollback_to(&name),
                None => Ok(()),
            },
            Meaning::Truncate(table) => {
                match self.group.as_mut().filter(|_| is_begun) {
                    Some(group) => group.push(rows::TRUNCATE, &u64::from(table.0).to_le_bytes()),
                    None => self.truncate(table, seconds),
                }
                Ok(())
            }
            Meaning::Touched(touched) => {
                // Invalidate the cache: a foreign key may have been added or a table renamed.
                self.programs = None;
                self.notice(Notice::new(touched, sql, true), seconds).await
            }
            Meaning::Written(written) => self.written(&written, sql, seconds).await,
            Meaning::Programs | Meaning::Nothing => {
                if means == Meaning::Programs {
                    self.programs = None;
                }
                if !is_begun {
                    self.pass(seconds);
                }
                Ok(())
            }
        }
    }

    async fn end_xa(&mut self, how: End, seconds: u32) -> Result<()> {
        if self.group.is_none() {
            let here = self.here.clone();
            self.begin(here)?;
        }
        self.end(how, seconds).await
    }

    fn other(&mut self, event: &Raw) -> Result<()> {
        let header = event.header();
        match header.event_type_raw() {
            // A new binlog file starts. After a restart, the server has rolled back any unfinished
            // transaction.
            15 => {
                let parsed = event.read_event::<FormatDescriptionEvent<'_>>();
                let parsed = parsed.map_err(|_| bad("a format description event"))?;
                self.fde = Some(parsed.into_owned().with_footer(event.footer()));
                self.known.forget();
                self.group = None;
                Ok(())
            }
            4 => self.rotate(event),
            26 => {
                let what = format!(
                    "an incident event before position {} reports that changes are missing \
                     from the binlog",
                    self.here
                );
                Err(Error::permanent(Code::LogLost, what))
            }
            // Irrelevant events: stop, statement context and files, previous GTIDs, statement
            // annotations and Group Replication, plus MariaDB's checkpoints, GTID lists and
            // encryption events.
            3 | 5 | 13 | 14 | 17 | 28 | 29 | 35 | 36 | 37 | 40 | 41 | 160 | 161 | 163 | 164 => {
                Ok(())
            }
            _ if header.flags().contains(EventFlags::LOG_EVENT_IGNORABLE_F) => Ok(()),
            number => {
                let what = format!(
                    "the binlog contains an event of unsupported type {number} before \
                     position {}",
                    self.here
                );
                Err(Error::permanent(Code::NotBuilt, what))
            }
        }
    }

    fn rotate(&mut self, event: &Raw) -> Result<()> {
        // The first rotate event only repeats the requested file name, and has a checksum that no
        // format description has announced yet.
        if self.fde.is_none() {
            return Ok(());
        }
        let parsed = event.read_event::<RotateEvent<'_>>();
        let parsed = parsed.map_err(|_| bad("a rotate event"))?;
        let file = parsed.name().into_owned();
        if file != self.here.file {
            self.here = Point::new(file, parsed.position());
        }
        Ok(())
    }
}

/// Returns the extra flags of a [`MARIADB_GTID`] event, which follow the optional group commit ID
/// and XID.
fn more_flags(data: &[u8]) -> Option<u8> {
    let flags = *data.get(12)?;
    let mut at = 13 + if flags & IN_GROUP_COMMIT != 0 { 8 } else { 0 };
    if flags & (PREPARED_XA | COMPLETED_XA) != 0 {
        at += 6 + usize::from(*data.get(at + 4)?) + usize::from(*data.get(at + 5)?);
    }
    data.get(at).copied()
}

/// Parses an `XA_PREPARE` event into its one-phase commit flag and XID.
fn prepared(data: &[u8]) -> Option<(bool, Xid)> {
    let number = |at: usize| Some(u32::from_le_bytes(data.get(at..at + 4)?.try_into().ok()?));
    let (gtrid, bqual) = (number(5)? as usize, number(9)? as usize);
    let xid = Xid {
        format: i64::from(number(1)? as i32),
        gtrid: data.get(13..13 + gtrid)?.to_vec(),
        bqual: data.get(13 + gtrid..13 + gtrid + bqual)?.to_vec(),
    };
    Some((*data.first()? != 0, xid))
}

fn uuid(sid: &[u8]) -> String {
    use std::fmt::Write;
    let mut text = String::with_capacity(36);
    for (at, byte) in sid.iter().enumerate() {
        if [4, 6, 8, 10].contains(&at) {
            text.push('-');
        }
        let _ = write!(text, "{byte:02x}");
    }
    text
}
