//! Collects the DDL of the source database from the binlog. A scan continues where the previous one
//! ended, so a backlog is read once.

use std::collections::HashMap;

use common::base::error_code::Code;
use common::base::id::Millis;
use common::base::limits;
use common::cdc::{LogOrder, Position};
use common::spec::group::DatabaseSelection;
use connector_base::shared::connection::server_instance_pin::text_column;
use connector_base::{Error, Result, Role};
use mysql_common::binlog::events::Event;

use crate::cdc::binlog::decompression::decompress_event;
use crate::cdc::binlog::gtid_event::{TransactionStart, is_gtid_event, parse_gtid_event};
use crate::cdc::binlog::gtid_lookup::generation;
use crate::cdc::binlog::gtid_set::Gtid;
use crate::cdc::binlog::position::{BinlogCoordinates, BinlogPosition};
use crate::cdc::binlog::query_event::{BinlogStatement, SessionContext};
use crate::cdc::binlog::range_scan::BinlogRangeScan;
use crate::cdc::binlog::server_status::require_binlog_status;
use crate::cdc::binlog::sql_lexer::StatementTokens;
use crate::cdc::ddl_parser::changed_parts::ChangedPart;
use crate::cdc::ddl_parser::{Ddl, DdlParser, TableName, TableOperation, statement_start};
use crate::cdc::decode::transaction_decoder::{table_id, table_map_names};
use crate::cdc::prerequisites;
use crate::cdc::stream::estimate_commit_ms;
use crate::cdc::stream::event_handlers::{MARIADB_QUERY_COMPRESSED, is_alter_attempt};
use crate::cdc::stream::transaction_buffer::MAX_STATEMENT_CHARS;
use crate::connection::session::database_selection::is_selected;
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};

const QUERY: u8 = 2;
const XID: u8 = 16;
const TABLE_MAP: u8 = 19;
const UPDATE_ROWS: [u8; 5] = [24, 31, 39, 167, 170];
const DELETE_ROWS: [u8; 4] = [25, 32, 168, 171];

/// A row change that can trigger a cascade.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ParentChange {
    Update,
    Delete,
}

/// The properties of the source that determine the meaning of its DDL.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct SourceSettings {
    pub database: String,
    /// The databases that take its place, if they are the job's schemas.
    pub selection: Option<DatabaseSelection>,
    pub generation: u32,
    pub mariadb: bool,
    pub ignores_case: bool,
    pub stores_lower_case: bool,
    pub logs_cascades: bool,
    pub system_time_zone: String,
}

impl SourceSettings {
    pub(crate) async fn read(
        host: &MysqlHost,
        session: &mut MysqlSession,
    ) -> Result<SourceSettings> {
        let sql = "SELECT @@lower_case_table_names, @@system_time_zone";
        let row = session.query_row(sql).await?.unwrap_or_default();
        Ok(SourceSettings {
            database: host.database.clone(),
            selection: host.selection.clone(),
            generation: generation(host),
            mariadb: session.info.mariadb,
            ignores_case: text_column(&row, 0) != "0",
            stores_lower_case: text_column(&row, 0) == "1",
            logs_cascades: prerequisites::logs_cascades(session).await?,
            system_time_zone: text_column(&row, 1),
        })
    }

    /// Compares two table or database names as the server does.
    pub(crate) fn is_same_name(&self, left: &str, right: &str) -> bool {
        left == right || (self.ignores_case && equals_ignoring_case(left, right))
    }

    /// Returns the settings for the tables of one schema, whose names then identify them.
    pub(crate) fn within(&self, schema: Option<&String>) -> SourceSettings {
        SourceSettings {
            database: schema.unwrap_or(&self.database).clone(),
            selection: None,
            system_time_zone: self.system_time_zone.clone(),
            ..*self
        }
    }

    pub(crate) fn is_database(&self, name: &str) -> bool {
        match &self.selection {
            Some(selection) => is_selected(selection, name, self.ignores_case),
            None => self.is_same_name(name, &self.database),
        }
    }

    pub(crate) fn is_table(&self, table: &TableName, name: &str) -> bool {
        self.is_same_name(&table.name, name) && self.is_database(&table.database)
    }

    /// Returns whether `operation` affects the named table, or any table of the source database.
    pub(crate) fn affects(&self, operation: &TableOperation, name: Option<&str>) -> bool {
        match operation {
            TableOperation::DropDatabase(database) => self.is_database(database),
            _ => operation
                .tables()
                .any(|table| self.is_table(table, name.unwrap_or(&table.name))),
        }
    }
}

fn table_key(database: &str, table: &str) -> String {
    format!("{database}.{table}").to_lowercase()
}

pub(crate) fn equals_ignoring_case(left: &str, right: &str) -> bool {
    let [left, right] = [left, right].map(|name| name.chars().flat_map(char::to_lowercase));
    left.eq(right)
}

pub(crate) struct LoggedDdl {
    /// The position just after the statement.
    pub position: LogOrder,
    /// The end of the transaction, which for `CREATE TABLE … SELECT` includes the rows.
    pub commit: Position,
    pub at: Millis,
    pub gtid: Option<Gtid>,
    pub text: String,
    pub session: SessionContext,
    pub operations: Vec<TableOperation>,
    /// The changes in the source database.
    pub parts: Vec<ChangedPart>,
    /// The position of the last scanned row change of the statement's first table.
    pub last_row: LogOrder,
}

impl LoggedDdl {
    /// After a failover, a reader's position may precede transactions that it has passed.
    pub(crate) fn is_passed(&self, reader: &BinlogPosition) -> bool {
        let gtids = reader.executed.as_ref().zip(self.gtid.as_ref());
        gtids.is_some_and(|(executed, gtid)| executed.contains(gtid))
    }
}

/// The DDL in one range of the binlog.
#[derive(Default)]
pub(crate) struct DdlScan {
    pub source: SourceSettings,
    pub statements: Vec<LoggedDdl>,
    start: LogOrder,
    end: BinlogCoordinates,
    transaction_start: LogOrder,
    last_rows: HashMap<String, LogOrder>,
    /// The lower-case names of the current transaction's tables, by table ID.
    mapped_tables: HashMap<u64, String>,
    /// The position of a table's last such change before each statement, and before the end.
    parent_changes: HashMap<(String, ParentChange), Vec<LogOrder>>,
}

impl DdlScan {
    /// Starts an empty range at the end of the binlog. Returns `None` unless the binlog has the DDL
    /// of all databases and replication sources, and the account may read it.
    pub(crate) async fn at_end(
        host: &MysqlHost,
        session: &mut MysqlSession,
    ) -> Result<Option<DdlScan>> {
        if !Box::pin(prerequisites::can_read_ddl(session, host)).await? {
            return Ok(None);
        }
        Ok(Some(DdlScan {
            source: SourceSettings::read(host, session).await?,
            end: require_binlog_status(session).await?.end,
            ..DdlScan::default()
        }))
    }

    /// Returns an empty range that starts at the end of this one.
    pub(crate) fn successor(&self) -> DdlScan {
        DdlScan {
            source: self.source.clone(),
            end: self.end.clone(),
            ..DdlScan::default()
        }
    }

    /// Moves the start of the range to `after`, and keeps what was scanned beyond it.
    pub(crate) fn start_at(&mut self, source: SourceSettings, after: &BinlogPosition) {
        if self.source != source || !(self.start..self.end()).contains(&after.order()) {
            *self = DdlScan {
                source,
                end: after.point.clone(),
                ..DdlScan::default()
            };
        }
        self.start = after.order();
        self.statements
            .retain(|statement| statement.position > after.order());
        for positions in self.parent_changes.values_mut() {
            positions.retain(|position| *position > after.order());
        }
    }

    /// Returns whether the range has such a change of the table before `statement`.
    pub(crate) fn has_change_before(
        &self,
        (database, table): (&str, &str),
        change: ParentChange,
        statement: &LoggedDdl,
    ) -> bool {
        let positions = self
            .parent_changes
            .get(&(table_key(database, table), change));
        positions.is_some_and(|all| all.iter().any(|position| *position < statement.position))
    }

    pub(crate) fn end(&self) -> LogOrder {
        self.end.order_in(self.source.generation)
    }

    fn end_position(&self) -> Position {
        Position {
            order: self.end(),
            text: self.end.to_string(),
        }
    }

    /// Extends the range to `end`. Returns false if it stops earlier, between two transactions,
    /// because it has read `bytes_max`. The scan is unusable after an error.
    pub(crate) async fn extend(
        &mut self,
        host: &MysqlHost,
        end: &BinlogCoordinates,
        bytes_max: usize,
    ) -> Result<bool> {
        if self.end.order() >= end.order() {
            return Ok(true);
        }
        let session = host.open(Role::Source, SessionUse::Read).await?;
        let mut events = Box::pin(BinlogRangeScan::open(host, session, &self.end, end)).await?;
        let (mut transaction, mut bytes, mut silence_ms) = (None, 0, 0);
        while self.end.order() < end.order() {
            // The server may report a position before it can send the events up to it.
            let Some(event) = events.next().await? else {
                silence_ms += limits::LOG_HEARTBEAT_MS;
                if silence_ms > limits::LOG_SILENCE_MS {
                    let what = format!("the binlog ends at {}, before position {end}", self.end);
                    return Err(Error::transient(Code::SourceFailed, what));
                }
                continue;
            };
            if is_gtid_event(event.header().event_type_raw()) {
                if bytes > bytes_max {
                    return Ok(false);
                }
                self.transaction_start = self.end();
                self.mapped_tables.clear();
                transaction = Some(parse_gtid_event(&event)?).filter(|_| !is_alter_attempt(&event));
            }
            bytes += event.data().len();
            self.end.clone_from(events.cursor());
            if let Some(transaction) = &transaction {
                self.record_event(&event, transaction)?;
            }
        }
        Ok(true)
    }

    fn record_event(&mut self, event: &Event, transaction: &TransactionStart) -> Result<()> {
        let (header, data) = (event.header(), event.data());
        match header.event_type_raw() {
            TABLE_MAP => {
                if let Some((database, table)) = table_map_names(data)
                    && self.source.is_database(database)
                {
                    self.mapped_tables
                        .insert(table_id(data), table_key(database, table));
                    self.last_rows
                        .insert(table_key(database, table), self.end());
                }
            }
            kind if UPDATE_ROWS.contains(&kind) => self.record_rows(data, ParentChange::Update),
            kind if DELETE_ROWS.contains(&kind) => self.record_rows(data, ParentChange::Delete),
            XID => self.record_commit(),
            QUERY if data.ends_with(b"\0COMMIT") => self.record_commit(),
            QUERY if data.ends_with(b"\0BEGIN") => {}
            QUERY => {
                self.statements
                    .extend(self.parse_query(data, header.timestamp(), transaction))
            }
            MARIADB_QUERY_COMPRESSED => {
                let (_, plain) = decompress_event(MARIADB_QUERY_COMPRESSED, data)?;
                self.statements
                    .extend(self.parse_query(&plain, header.timestamp(), transaction));
            }
            _ => {}
        }
        Ok(())
    }

    fn record_rows(&mut self, data: &[u8], change: ParentChange) {
        let (end, last_statement) = (
            self.end(),
            self.statements.last().map(|statement| statement.position),
        );
        if let Some(table) = self.mapped_tables.get(&table_id(data)) {
            let positions = self
                .parent_changes
                .entry((table.clone(), change))
                .or_default();
            positions.pop_if(|last| Some(*last) > last_statement);
            positions.push(end);
        }
    }

    fn record_commit(&mut self) {
        let earlier = self
            .statements
            .partition_point(|statement| statement.position <= self.transaction_start);
        for at in earlier..self.statements.len() {
            self.statements[at].commit = self.end_position();
        }
    }

    /// Returns `None` for other statements, which the change stream handles by itself.
    fn parse_query(
        &self,
        data: &[u8],
        seconds: u32,
        transaction: &TransactionStart,
    ) -> Option<LoggedDdl> {
        let (statement, mut session) =
            BinlogStatement::read_with_session(data, 0, self.source.mariadb)?;
        let tokens = StatementTokens::tokenize(&statement.text, statement.dialect);
        let parser = DdlParser::new(&statement, &tokens);
        let operations = match parser.parse()? {
            Ddl::Tables(operations) => operations,
            Ddl::Programs => Vec::new(),
        };
        let mut parts = parser.changed_parts(&operations).unwrap_or_default();
        parts.retain(|(_, object, _)| self.source.is_database(&object.database));
        if parts.is_empty()
            && !operations
                .iter()
                .any(|operation| self.source.affects(operation, None))
        {
            return None;
        }
        let last_row = parts
            .first()
            .and_then(|(_, table, _)| self.last_rows.get(&table_key(&table.database, &table.name)));
        session.seconds = seconds;
        if session.time_zone == "SYSTEM" {
            session.time_zone.clone_from(&self.source.system_time_zone);
        }
        let overrides = (0..statement_start(&tokens)).filter_map(|at| tokens.identifier(at));
        session.has_unusual_mode |= overrides
            .map(str::to_lowercase)
            .any(|name| matches!(name.as_str(), "sql_mode" | "time_zone" | "timestamp"));
        // The lexer decodes only the escape sequences that the catalog prints.
        let has_rare_escape = |part: &str| {
            [r"\b", r"\%", r"\_"]
                .iter()
                .any(|escape| part.contains(escape))
        };
        session.has_unusual_mode |= statement.text.split(r"\\").any(has_rare_escape);
        Some(LoggedDdl {
            position: self.end(),
            commit: self.end_position(),
            at: Millis(
                transaction
                    .at_ms
                    .unwrap_or_else(|| estimate_commit_ms(seconds)),
            ),
            gtid: transaction.gtid.clone(),
            text: statement.text.chars().take(MAX_STATEMENT_CHARS).collect(),
            session,
            last_row: last_row.copied().unwrap_or_default(),
            operations,
            parts,
        })
    }
}
