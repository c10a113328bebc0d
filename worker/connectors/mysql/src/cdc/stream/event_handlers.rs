//! Dispatches binlog events by type and updates the transaction that is being assembled.

use common::base::error_code::Code;
use connector_base::{Error, Result};
use mysql_common::binlog::consts::{EventFlags, EventType};
use mysql_common::binlog::events::{Event as Raw, FormatDescriptionEvent, RotateEvent};

use super::{BinlogChangeStream, GroupOutcome};
use crate::cdc::binlog::decompression::decompress_event;
use crate::cdc::binlog::gtid_event::{MARIADB_GTID, is_gtid_event, parse_gtid_event};
use crate::cdc::binlog::position::BinlogCoordinates;
use crate::cdc::binlog::query_event::BinlogStatement;
use crate::cdc::decode::transaction_decoder::{self, RowEventKind};
use crate::cdc::statement_classifier::{StatementClass, Xid, classify_statement};

pub(crate) const MARIADB_QUERY_COMPRESSED: u8 = 165;
/// Flag of a [`MARIADB_GTID`] event: the group is a single statement without `BEGIN` and `COMMIT`.
const STANDALONE: u8 = 0x01;
const IN_GROUP_COMMIT: u8 = 0x02;
const PREPARED_XA: u8 = 0x40;
const COMPLETED_XA: u8 = 0x80;
/// Extra GTID flags that mark the start or rollback of a two-phase `ALTER`. Rows logged in the
/// meantime still use the old definition, so only the commit, which repeats the statement, is
/// relevant.
const ALTER_START_OR_ROLLBACK: u8 = 0x02 | 0x08;

fn malformed_event(what: &str) -> Error {
    let what = format!("cannot parse {what} in the binlog");
    Error::permanent(Code::SourceFailed, what)
}

impl BinlogChangeStream {
    /// Processes one binlog event and advances the read position.
    pub(super) async fn handle_event(&mut self, event: &Raw) -> Result<()> {
        let header = event.header();
        let (number, data) = (header.event_type_raw(), event.data());
        let inner = !event.footer().get_checksum_enabled();
        let before = self.cursor.clone();
        if !inner {
            self.advance_position(&header);
        }
        match transaction_decoder::row_event_kind(number) {
            RowEventKind::Map => {
                let found = self.table_ids.note(&self.names, &mut self.decoder, data)?;
                if let (Some((table, misfit)), Some(group)) = (found, &mut self.group) {
                    group.push(number, data);
                    let misfit = misfit.map(|what| (table, what.clone()));
                    group.misfits.extend(misfit);
                }
                return Ok(());
            }
            RowEventKind::Rows | RowEventKind::Partial if self.table_ids.is_ours(data) => {
                let Some(group) = &mut self.group else {
                    let what = format!(
                        "the rows event that ends at binlog position {} is outside any \
                         transaction",
                        self.cursor
                    );
                    return Err(Error::permanent(Code::SourceFailed, what));
                };
                group.push(number, data);
                return self.enforce_memory_limit().await;
            }
            RowEventKind::Rows | RowEventKind::Partial => return Ok(()),
            RowEventKind::Other => {}
        }
        match number {
            _ if is_gtid_event(number) => self.handle_gtid(before, event),
            15 => self.handle_file_start(event),
            16 => {
                self.end_group(GroupOutcome::Commit, header.timestamp())
                    .await
            }
            38 => self.handle_xa_prepare(data, header.timestamp()).await,
            MARIADB_QUERY_COMPRESSED => {
                let (_, plain) = decompress_event(number, data)?;
                self.handle_query(&plain, 0, header.timestamp()).await
            }
            2 => self.handle_query(data, 0, header.timestamp()).await,
            // Statement-based LOAD DATA. Its extra header holds the file ID, the position of the
            // file name and the duplicate handling mode.
            18 => self.handle_query(data, 13, header.timestamp()).await,
            27 => self.handle_heartbeat().await,
            _ => self.handle_other_event(event),
        }
    }

    /// Advances the read position to the start of the next event. The event header holds only the
    /// low 32 bits of the offset.
    fn advance_position(&mut self, header: &mysql_common::binlog::events::BinlogEventHeader) {
        let end = u64::from(header.log_pos());
        let is_artificial = header.flags().contains(EventFlags::LOG_EVENT_ARTIFICIAL_F);
        let heartbeat = header.event_type_raw() == EventType::HEARTBEAT_EVENT as u8;
        // A heartbeat reports the server's read position, which can be far ahead if the server
        // skipped events.
        if end == 0 || (is_artificial && !heartbeat) {
            return;
        }
        let mut offset = (self.cursor.offset & !0xffff_ffff) | end;
        if offset < self.cursor.offset && self.cursor.offset > 0xffff_0000 {
            offset += 1 << 32;
        }
        self.cursor.offset = self.cursor.offset.max(offset);
    }

    /// Handles the format description event. After a restart, the server has rolled back any
    /// unfinished transaction.
    fn handle_file_start(&mut self, event: &Raw) -> Result<()> {
        let created = event.header().timestamp();
        self.file_times
            .record(&self.progress, &self.cursor.file, created)?;
        let parsed = event.read_event::<FormatDescriptionEvent<'_>>();
        let parsed = parsed.map_err(|_| malformed_event("a format description event"))?;
        self.fde = Some(parsed.into_owned().with_footer(event.footer()));
        self.table_ids.forget();
        self.group = None;
        Ok(())
    }

    fn handle_gtid(&mut self, start: BinlogCoordinates, event: &Raw) -> Result<()> {
        let transaction = parse_gtid_event(event)?;
        let group = self.begin_group(start, transaction.gtid)?;
        group.at_ms = transaction.at_ms;
        if event.header().event_type_raw() == MARIADB_GTID {
            let data = event.data();
            let flags = data
                .get(12)
                .ok_or_else(|| malformed_event("a GTID event"))?;
            group.begun = flags & STANDALONE == 0;
            group.prepared = flags & PREPARED_XA != 0;
            group.is_attempt = is_alter_attempt(event);
        }
        Ok(())
    }

    /// Processes a query event. `more` is the number of extra bytes after the standard query
    /// header.
    async fn handle_query(&mut self, data: &[u8], more: usize, seconds: u32) -> Result<()> {
        let statement = BinlogStatement::read(data, more, self.decoder.mariadb);
        let statement = statement.ok_or_else(|| malformed_event("a query event"))?;
        let sql = &statement.text;
        if self.group.as_ref().is_some_and(|group| group.is_attempt) {
            self.skip_statement(seconds);
            return Ok(());
        }
        let class = match sql.as_str() {
            // Skip the classifier for the two most frequent statements.
            "BEGIN" => StatementClass::Begin,
            "COMMIT" => StatementClass::Commit,
            _ => classify_statement(&self.names, &statement),
        };
        let in_transaction = self.group.as_ref().is_some_and(|group| group.begun);
        match class {
            StatementClass::Begin => self.handle_begin(),
            StatementClass::Commit => self.end_group(GroupOutcome::Commit, seconds).await,
            StatementClass::Rollback => self.end_group(GroupOutcome::Rollback, seconds).await,
            StatementClass::XaCommit(xid) => {
                self.end_xa(GroupOutcome::XaCommit(xid), seconds).await
            }
            StatementClass::XaRollback(xid) => {
                self.end_xa(GroupOutcome::XaRollback(xid), seconds).await
            }
            StatementClass::Savepoint(name) => {
                if let Some(group) = &mut self.group {
                    group.savepoint(name);
                }
                Ok(())
            }
            StatementClass::RollbackTo(name) => match &mut self.group {
                Some(group) => group.rollback_to(&name),
                None => Ok(()),
            },
            StatementClass::Truncate(table) => {
                match self.group.as_mut().filter(|_| in_transaction) {
                    Some(group) => group.push(
                        transaction_decoder::TRUNCATE,
                        &u64::from(table.0).to_le_bytes(),
                    ),
                    None => self.emit_truncate(table, seconds),
                }
                Ok(())
            }
            StatementClass::Touched(touched) => self.handle_ddl(touched, sql, seconds).await,
            StatementClass::Written(written) => {
                self.handle_statement_dml(&written, sql, seconds).await
            }
            StatementClass::Programs | StatementClass::Nothing => {
                // A standalone statement may have changed a view.
                if class == StatementClass::Programs || !in_transaction {
                    self.programs = None;
                }
                if !in_transaction {
                    self.skip_statement(seconds);
                }
                Ok(())
            }
        }
    }

    fn handle_begin(&mut self) -> Result<()> {
        if let Some(group) = &mut self.group {
            group.begun = true;
            return Ok(());
        }
        // Without GTID events, BEGIN starts the group.
        let cursor = self.cursor.clone();
        self.begin_group(cursor, None)?.begun = true;
        Ok(())
    }

    async fn handle_xa_prepare(&mut self, data: &[u8], seconds: u32) -> Result<()> {
        let (one_phase, xid) =
            parse_xa_prepare(data).ok_or_else(|| malformed_event("an XA PREPARE event"))?;
        let outcome = if one_phase {
            GroupOutcome::Commit
        } else {
            GroupOutcome::Prepare(xid)
        };
        self.end_group(outcome, seconds).await
    }

    async fn end_xa(&mut self, outcome: GroupOutcome, seconds: u32) -> Result<()> {
        if self.group.is_none() {
            let cursor = self.cursor.clone();
            self.begin_group(cursor, None)?;
        }
        self.end_group(outcome, seconds).await
    }

    fn handle_other_event(&mut self, event: &Raw) -> Result<()> {
        let header = event.header();
        match header.event_type_raw() {
            4 => self.handle_rotate(event),
            26 => {
                let what = format!(
                    "an incident event before position {} reports that changes are missing \
                     from the binlog",
                    self.cursor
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
                    self.cursor
                );
                Err(Error::permanent(Code::NotBuilt, what))
            }
        }
    }

    fn handle_rotate(&mut self, event: &Raw) -> Result<()> {
        // The first rotate event only repeats the requested file name, and has a checksum that no
        // format description has announced yet.
        if self.fde.is_none() {
            return Ok(());
        }
        let parsed = event.read_event::<RotateEvent<'_>>();
        let parsed = parsed.map_err(|_| malformed_event("a rotate event"))?;
        let file = parsed.name().into_owned();
        if file != self.cursor.file {
            self.cursor = BinlogCoordinates::new(file, parsed.position());
        }
        Ok(())
    }
}

/// Returns whether a GTID event marks the start or rollback of a two-phase `ALTER`.
pub(crate) fn is_alter_attempt(event: &Raw) -> bool {
    event.header().event_type_raw() == MARIADB_GTID
        && extra_gtid_flags(event.data()).is_some_and(|flags| flags & ALTER_START_OR_ROLLBACK != 0)
}

/// Returns the extra flags of a [`MARIADB_GTID`] event, which follow the optional group commit ID
/// and XID.
fn extra_gtid_flags(data: &[u8]) -> Option<u8> {
    let flags = *data.get(12)?;
    let mut at = 13 + if flags & IN_GROUP_COMMIT != 0 { 8 } else { 0 };
    if flags & (PREPARED_XA | COMPLETED_XA) != 0 {
        at += 6 + usize::from(*data.get(at + 4)?) + usize::from(*data.get(at + 5)?);
    }
    data.get(at).copied()
}

/// Parses an `XA_PREPARE` event into its one-phase commit flag and XID.
fn parse_xa_prepare(data: &[u8]) -> Option<(bool, Xid)> {
    let number = |at: usize| Some(u32::from_le_bytes(data.get(at..at + 4)?.try_into().ok()?));
    let (gtrid, bqual) = (number(5)? as usize, number(9)? as usize);
    let xid = Xid {
        format: i64::from(number(1)? as i32),
        gtrid: data.get(13..13 + gtrid)?.to_vec(),
        bqual: data.get(13 + gtrid..13 + gtrid + bqual)?.to_vec(),
    };
    Some((*data.first()? != 0, xid))
}
