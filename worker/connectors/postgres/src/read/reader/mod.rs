//! Reads a table's key ranges one after another on one connection, with
//! `COPY (SELECT …) TO STDOUT`. Binary and throttled reads fetch the SELECT from a portal instead.
//!
//! Each range normally has its own snapshot, because a long-lived snapshot holds back vacuum on the
//! source and a throttled range can take minutes. A pinned read uses one snapshot for all ranges
//! and reports it, so that CDC can tell which transactions it includes.

pub(crate) mod row_count;

use std::ops::DerefMut;
use std::pin::Pin;
use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::limits;
use common::row::batch::RowBatch;
use common::schema::RangeKind;
use common::schema::{CellForm, Column};
use connector_base::shared::read::null_count::{NullCheck, ServerCounts};
use connector_base::shared::read::row_count::deadline_ms;
use connector_base::{BatchSize, Error, ReadRequest, Result, Role, SourceReader};
use tokio::sync::mpsc;

use super::bulk_read_client::{FillStatus, PgBulkConnection};
use super::heap_layout::RewriteCheck;
use super::portal_fetch::{BINARY_FORMAT, result_format};
use super::range_condition::range_condition;
use crate::cdc::standby;
use crate::connection::copy_format::text_copy::{CopyField, adopt_row, decode_row};
use crate::connection::copy_format::{binary_copy, column_codec};
use crate::connection::quote::qualified;
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::connection::version::float_text::FloatColumns;
use crate::connection::version::query_rewrite::adapt_fragment;
use crate::connection::version::{Feature, ServerVersion};

/// Statement that restores the database's `lc_monetary`, which determines the scale of `money`
/// values.
pub(crate) const RESET_MONEY_LOCALE: &str = "RESET lc_monetary";
pub(crate) const BEGIN_SNAPSHOT: &str =
    "BEGIN TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY";
/// Query for the current snapshot. As the first statement of a transaction, it establishes the
/// snapshot for all later reads.
/// Returns no row on a standby, whose snapshots do not list the open transactions.
const SNAPSHOT_QUERY: &str =
    "SELECT pg_catalog.pg_current_snapshot()::text WHERE NOT pg_catalog.pg_is_in_recovery()";
/// Whether the server only warns about damaged pages. The SQL driver does not reveal warnings.
pub(super) const TOLERATES_DAMAGE: &str = "(pg_catalog.current_setting('zero_damaged_pages', true) = 'on' \
    OR pg_catalog.current_setting('ignore_checksum_failure', true) = 'on') IS TRUE";
/// Assumed row size until the first rows have been read.
const INITIAL_ROW_BYTES: usize = 1 << 10;
/// Round-trip time per portion in a throttled transfer. Each multiple of this latency adds one more
/// portion per request.
pub(crate) const LATENCY_STEP: Duration = Duration::from_millis(2);

/// The [`SourceReader`] for PostgreSQL tables.
pub(crate) struct PostgresReader {
    counts: NullCheck,
    /// The active read, or `None` once all rows have been returned.
    transport: Option<ReadTransport>,
    snapshot: Option<String>,
}

/// The connection type through which rows are read.
enum ReadTransport {
    Bulk(Box<BulkRead>),
    /// The SQL driver, used if a bulk connection cannot be opened.
    Driver(DriverRead),
}

/// A sequence of SELECT statements read on a bulk connection.
struct BulkRead {
    conn: PgBulkConnection,
    /// Whether the read has yet to commit its transaction.
    in_transaction: bool,
    /// SELECT statements that have not started, in reverse order.
    pending: Vec<String>,
    /// The status of the current statement.
    status: FillStatus,
    decoder: CopyOutDecoder,
    /// For a binary read, the format in which a portal returns all columns, or each column.
    formats: Option<Vec<u16>>,
    portion: BatchSize,
    /// Average row size of the last batch.
    row_bytes: usize,
    rewrite_check: Option<RewriteCheck>,
}

/// A read through the SQL driver. It makes progress only while the caller awaits a batch.
struct DriverRead {
    /// The future that reads the rows, or `None` once it has finished.
    transfer: Option<Pin<Box<dyn Future<Output = Result<()>> + Send>>>,
    batches: mpsc::Receiver<RowBatch>,
}

/// The statements, decoder and batch size for a read through the SQL driver.
struct DriverReadPlan {
    decoder: CopyOutDecoder,
    selects: Vec<String>,
    portion: BatchSize,
}

/// Incremental decoder of COPY output. The server currently sends one row per message, but the
/// decoder accepts rows split at any byte.
struct CopyOutDecoder {
    table: String,
    fields: Vec<CopyField>,
    /// The start of a row whose remaining bytes have not arrived yet.
    partial_row: Vec<u8>,
    /// The decoder for the binary COPY format, or `None` for the text format.
    binary: Option<binary_copy::BinaryCopyDecoder>,
    floats: FloatColumns,
}

impl PostgresReader {
    pub(crate) async fn open(host: &PgEndpoint, request: &ReadRequest) -> Result<PostgresReader> {
        if let Some(rows) = PgBulkConnection::open(host, Role::Source).await {
            let reader = PostgresReader::on_bulk(rows, host, request, false).await?;
            // A standby's snapshot takes several statements, for which the SQL driver is needed.
            if !request.pinned || reader.snapshot.is_some() {
                return Ok(reader);
            }
        }
        let session = host.open(Role::Source, PgPurpose::Read).await?;
        PostgresReader::on_session(Box::new(session), host, request, false).await
    }

    /// Makes a binary read cheaper for the server. Not for rows that are copied: text output ends at
    /// a NUL byte in a corrupt string, which the target would otherwise reject.
    pub(crate) fn request_strings_as_text(&mut self, request: &ReadRequest) {
        if let Some(ReadTransport::Bulk(read)) = &mut self.transport
            && let Some(formats) = &mut read.formats
        {
            *formats = request.table.copied_columns().map(result_format).collect();
        }
    }

    /// Creates a reader on a bulk connection. If `in_transaction` is set, the caller has begun the
    /// transaction and the reader commits it.
    pub(crate) async fn on_bulk(
        mut rows: PgBulkConnection,
        host: &PgEndpoint,
        request: &ReadRequest,
        in_transaction: bool,
    ) -> Result<PostgresReader> {
        tracing::debug!(table = %request.table.name, "reading through the bulk connection");
        let (mut lines, selects) = plan_read(host, request, range_conditions(host, request));
        if let Some(query) = float_columns_query(host, request, rows.version) {
            let mut row = rows
                .row_within(&query, limits::TRANSFER_DEADLINE_MS)
                .await?;
            lines.floats = FloatColumns::parse(row.pop().flatten());
        }
        let rows = rows.with_memory_budget(request.room.clone());
        let mut copies = BulkRead::new(rows, lines, selects, request.form == CellForm::Canonical);
        copies.in_transaction = in_transaction || request.pinned || request.counted;
        copies.formats = request.binary.then(|| vec![BINARY_FORMAT]);
        copies.portion = request.portion.clone();
        copies.rewrite_check = RewriteCheck::for_request(host, request);
        copies.conn.set_read_deadline(read_deadline_ms(request));
        let mut snapshot = None;
        if request.pinned {
            snapshot = Some(copies.pin_snapshot(in_transaction).await?)
                .filter(|snapshot| !snapshot.is_empty());
            if in_transaction && snapshot.is_none() {
                return Err(standby::shared_snapshot_error(&request.table.name));
            }
        } else if request.counted && !in_transaction {
            copies.conn.defer(BEGIN_SNAPSHOT);
        }
        let mut server_count = None;
        if request.counted {
            let counted = copies
                .count_and_start(row_count::range_count_queries(host, request))
                .await;
            server_count =
                Some(counted.map_err(|error| with_table_name(&copies.decoder.table, error))?);
        }
        Ok(PostgresReader {
            counts: NullCheck::new(request, server_count),
            transport: Some(ReadTransport::Bulk(Box::new(copies))),
            snapshot,
        })
    }

    /// Creates a reader on a driver session. Any transaction stays open for the lifetime of the
    /// session.
    pub(crate) async fn on_session(
        mut session: impl DerefMut<Target = PgSession> + Send + 'static,
        host: &PgEndpoint,
        request: &ReadRequest,
        in_transaction: bool,
    ) -> Result<PostgresReader> {
        tracing::debug!(table = %request.table.name, "reading through the SQL driver");
        request.room.make_as_estimated().await;
        session.read_deadline_ms = session.read_deadline_ms.max(read_deadline_ms(request));
        if request.form == CellForm::Canonical {
            session.run(RESET_MONEY_LOCALE).await?;
        }
        let (mut snapshot, mut server_count) = (None, None);
        if request.pinned && session.server.in_recovery {
            if in_transaction {
                return Err(standby::shared_snapshot_error(&request.table.name));
            }
            snapshot = Some(standby::begin_with_snapshot(&mut session, BEGIN_SNAPSHOT).await?);
        } else if (request.pinned || request.counted) && !in_transaction {
            session.run(BEGIN_SNAPSHOT).await?;
        }
        if request.pinned && snapshot.is_none() {
            snapshot = session.scalar(SNAPSHOT_QUERY).await?;
        }
        if request.counted {
            server_count = Some(row_count::count_on_session(&mut session, host, request).await?);
        }
        let (mut lines, selects) = plan_read(host, request, range_conditions(host, request));
        if let Some(query) = float_columns_query(host, request, session.server.version_num) {
            lines.floats = FloatColumns::parse(session.scalar(&query).await?);
        }
        let work = DriverReadPlan {
            decoder: lines,
            selects,
            portion: request.portion.clone(),
        };
        let rewrite_check = RewriteCheck::for_request(host, request);
        let (full, batches) = mpsc::channel(1);
        let pump = DriverRead {
            transfer: Some(Box::pin(async move {
                stream_batches(&mut session, work, full).await?;
                let Some(check) = rewrite_check else {
                    return Ok(());
                };
                let row = session.row(&check.query).await?;
                check.evaluate(&row.unwrap_or_default())
            })),
            batches,
        };
        Ok(PostgresReader {
            counts: NullCheck::new(request, server_count),
            transport: Some(ReadTransport::Driver(pump)),
            snapshot,
        })
    }
}

/// Returns the time for which the server may send nothing. A count, a hash slice or a row condition
/// may scan the whole table first.
fn read_deadline_ms(request: &ReadRequest) -> u64 {
    if request.counted || request.key.kind == RangeKind::Conditions || request.condition.is_some() {
        deadline_ms(request)
    } else {
        limits::TRANSFER_DEADLINE_MS
    }
}

/// Returns the text that follows FROM. A partitioned table is read as a whole only if its partitions
/// are not separate job tables. Inheritance children are always separate.
pub(super) fn relation(host: &PgEndpoint, request: &ReadRequest) -> String {
    let table = &request.table;
    let name = qualified(host.schema_of(table.schema.as_deref()), &table.name);
    if request.includes_partitions() {
        name
    } else {
        format!("ONLY {name}")
    }
}

/// Returns the condition of each requested range, or one `None` for the whole table.
pub(super) fn range_conditions(host: &PgEndpoint, request: &ReadRequest) -> Vec<Option<String>> {
    let relation = relation(host, request);
    connector_base::shared::read::row_count::ranges(request)
        .iter()
        .map(|range| request.restrict(range_condition(&relation, &request.key, range)))
        .collect()
}

/// Reads the rows that match each of `conditions`, in the session's open transaction.
pub(crate) async fn read_matching_rows(
    session: &mut PgSession,
    host: &PgEndpoint,
    request: &ReadRequest,
    conditions: Vec<String>,
) -> Result<RowBatch> {
    let conditions = conditions.into_iter().map(Some).collect();
    let (mut lines, selects) = plan_read(host, request, conditions);
    if let Some(query) = float_columns_query(host, request, session.server.version_num) {
        lines.floats = FloatColumns::parse(session.scalar(&query).await?);
    }
    let table = format!("table {}", lines.table);
    let named = |failed: crate::error::PgError| failed.context(&table);
    let mut batch = RowBatch::new(lines.fields.len());
    for select in &selects {
        let mut chunks = session
            .copy_out(&lines.copy_sql(select))
            .await
            .map_err(named)?;
        while let Some(chunk) = chunks.next().await.map_err(named)? {
            lines.decode(&chunk, &mut batch)?;
        }
    }
    Ok(batch)
}

#[async_trait]
impl SourceReader for PostgresReader {
    async fn next(&mut self) -> Result<Option<RowBatch>> {
        let batch = match &mut self.transport {
            None => None,
            Some(ReadTransport::Bulk(copies)) => copies.next().await?,
            Some(ReadTransport::Driver(pump)) => pump.next().await?,
        };
        if batch.is_none()
            && let Some(ReadTransport::Bulk(mut copies)) = self.transport.take()
            // All rows have been read, so a failed COMMIT only prevents reuse of the connection.
            && (!copies.in_transaction || copies.conn.run("COMMIT").await.is_ok())
        {
            copies.conn.return_to_pool();
        }
        self.counts.pass(batch)
    }

    fn server_count(&self) -> Option<u64> {
        self.counts.server_count()
    }

    fn snapshot(&self) -> Option<String> {
        self.snapshot.clone()
    }
}

impl BulkRead {
    fn new(
        mut rows: PgBulkConnection,
        lines: CopyOutDecoder,
        mut selects: Vec<String>,
        own_locale: bool,
    ) -> BulkRead {
        if own_locale {
            rows.defer(RESET_MONEY_LOCALE);
        }
        selects.reverse();
        BulkRead {
            in_transaction: false,
            conn: rows,
            pending: selects,
            status: FillStatus::Ended,
            decoder: lines,
            formats: None,
            portion: BatchSize::default(),
            row_bytes: INITIAL_ROW_BYTES,
            rewrite_check: None,
        }
    }

    /// Begins the transaction for all following reads if necessary, and returns its snapshot.
    async fn pin_snapshot(&mut self, in_transaction: bool) -> Result<String> {
        let begin = if in_transaction { "" } else { BEGIN_SNAPSHOT };
        let query = adapt_fragment(SNAPSHOT_QUERY, self.conn.version);
        let sql = format!("{begin}; COPY ({query}) TO STDOUT");
        self.conn.send_query(&sql).await?;
        let mut line = Vec::new();
        let reading = self.conn.fill(|chunk| {
            line.extend_from_slice(chunk);
            Ok(false)
        });
        reading.await?;
        Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned())
    }

    /// Returns whether nothing else needs the transaction, so that the caller must send COMMIT after
    /// the statement that it starts.
    fn take_commit(&mut self) -> bool {
        self.pending.is_empty()
            && self.rewrite_check.is_none()
            && std::mem::take(&mut self.in_transaction)
    }

    /// Starts to read the rows of `select`.
    async fn start(&mut self, select: &str) -> Result<()> {
        if self.portion.is_small() {
            self.conn
                .open_portal(select, self.formats.as_deref())
                .await?;
            self.status = FillStatus::Suspended;
            Ok(())
        } else if let Some(formats) = self.formats.clone() {
            let commits = self.take_commit();
            self.conn.send_select(select, &formats, commits).await
        } else {
            let sql = self.copy_statements(select);
            self.conn.send_query(&sql).await
        }
    }

    /// Returns the COPY for `select`, followed by COMMIT if nothing else needs the transaction.
    fn copy_statements(&mut self, select: &str) -> String {
        let mut sql = self.decoder.copy_sql(select);
        if self.take_commit() {
            sql.push_str("; COMMIT");
        }
        sql
    }

    /// Returns the sum of the count queries. Unless the job is throttled, the same round trip starts
    /// the first read.
    async fn count_and_start(&mut self, queries: Vec<String>) -> Result<ServerCounts> {
        let mut statements = Vec::from_iter(
            queries
                .iter()
                .map(|query| format!("COPY ({query}) TO STDOUT")),
        );
        let first = self.pending.pop_if(|_| !self.portion.is_small());
        statements.extend(first.as_ref().map(|select| self.copy_statements(select)));
        self.conn.send_query(&statements.join("; ")).await?;
        let mut counts = Vec::new();
        let reading = self.conn.fill(|line| {
            counts.push(Some(
                String::from_utf8_lossy(line.trim_ascii_end()).into_owned(),
            ));
            Ok(first.is_some() && counts.len() == queries.len())
        });
        self.status = reading.await?;
        counts.resize(queries.len(), None);
        let mut total = ServerCounts::default();
        counts.chunks(1).try_for_each(|row| total.add_row(row))?;
        Ok(total)
    }

    async fn next(&mut self) -> Result<Option<RowBatch>> {
        let mut batch = RowBatch::up_to(self.decoder.fields.len(), self.portion.bytes());
        while !batch.is_full() {
            if self.status == FillStatus::Suspended && !batch.is_empty() {
                // Return the batch, so that throttling can pause before more rows are requested.
                break;
            }
            if self.status == FillStatus::Ended {
                let Some(select) = self.pending.pop() else {
                    break;
                };
                self.start(&select).await?;
            }
            if self.status == FillStatus::Suspended {
                self.conn.request_rows(self.fetch_size()).await?;
                self.portion.on_the_way(self.conn.round_trip());
            }
            let (lines, mut is_undecodable) = (&mut self.decoder, false);
            let read = self.conn.fill(|chunk| {
                let decoded = lines.decode(chunk, &mut batch);
                is_undecodable = decoded.is_err();
                decoded.map(|()| batch.is_full())
            });
            self.status = match read.await {
                // The decoder's errors already name the table.
                Err(error) if !is_undecodable => Err(with_table_name(&self.decoder.table, error)),
                read => read,
            }?;
        }
        if let Some(bytes) = batch.bytes().checked_div(batch.rows()) {
            // Empty values also take space in a batch.
            self.row_bytes = bytes.max(batch.columns() * 8).max(1);
        }
        if let Some(check) = self.rewrite_check.take_if(|_| batch.is_empty()) {
            let row = self
                .conn
                .row_within(&check.query, limits::STATEMENT_DEADLINE_MS)
                .await?;
            check.evaluate(&row)?;
        }
        Ok((!batch.is_empty()).then_some(batch))
    }

    /// Returns the number of rows to request next, or 0 for all remaining rows.
    fn fetch_size(&self) -> u32 {
        if !self.portion.is_small() {
            return 0;
        }
        let times = 1 + (self.conn.round_trip().as_micros() / LATENCY_STEP.as_micros()) as usize;
        let bytes = self.portion.bytes().saturating_mul(times);
        (bytes.min(limits::BATCH_BYTES) / self.row_bytes).max(1) as u32
    }
}

impl DriverRead {
    async fn next(&mut self) -> Result<Option<RowBatch>> {
        while let Some(pump) = &mut self.transfer {
            tokio::select! {
                biased;
                Some(batch) = self.batches.recv() => return Ok(Some(batch)),
                ended = pump => {
                    self.transfer = None;
                    ended?;
                }
            }
        }
        Ok(self.batches.recv().await)
    }
}

impl CopyOutDecoder {
    /// Wraps `select` in a COPY statement with this decoder's format.
    fn copy_sql(&self, select: &str) -> String {
        let options = if self.binary.is_some() {
            " (FORMAT binary)"
        } else {
            ""
        };
        format!("COPY ({select}) TO STDOUT{options}")
    }

    fn decode(&mut self, chunk: &[u8], batch: &mut RowBatch) -> Result<()> {
        if let Some(decoder) = &mut self.binary {
            return decoder.decode(&self.table, chunk, batch);
        }
        let mut rest = chunk;
        while let Some(end) = memchr::memchr(b'\n', rest) {
            let (line, after) = (&rest[..end], &rest[end + 1..]);
            if !self.floats.is_empty() {
                self.partial_row.extend_from_slice(line);
                let line = self
                    .floats
                    .rewrite_line(&std::mem::take(&mut self.partial_row));
                decode_row(&self.table, &self.fields, &line, batch)?;
            } else if self.partial_row.is_empty() {
                decode_row(&self.table, &self.fields, line, batch)?;
            } else {
                self.partial_row.extend_from_slice(line);
                let line = std::mem::take(&mut self.partial_row);
                adopt_row(&self.table, &self.fields, line, batch)?;
            }
            rest = after;
        }
        self.partial_row.extend_from_slice(rest);
        Ok(())
    }
}

fn with_table_name(table: &str, mut error: Error) -> Error {
    error.failure.what = format!("table {table}: {}", error.failure.what);
    error
}

/// Runs the COPY statements and sends their rows to `full` in batches. Dropping the future before
/// it completes makes the connection unusable.
async fn stream_batches(
    session: &mut PgSession,
    mut work: DriverReadPlan,
    full: mpsc::Sender<RowBatch>,
) -> Result<()> {
    let table = format!("table {}", work.decoder.table);
    let named = |failed: crate::error::PgError| failed.context(&table);
    let tolerates = format!("SELECT 'on'::text WHERE {TOLERATES_DAMAGE}");
    if session.scalar(&tolerates).await?.is_some() {
        let what = format!(
            "{table}: this connection would not notice damaged pages; turn off zero_damaged_pages \
             and ignore_checksum_failure"
        );
        return Err(Error::permanent(Code::SourceFailed, what));
    }
    let (columns, portion) = (work.decoder.fields.len(), work.portion);
    let empty = || RowBatch::up_to(columns, portion.bytes());
    let mut batch = empty();
    for select in &work.selects {
        let copy = work.decoder.copy_sql(select);
        let mut chunks = session.copy_out(&copy).await.map_err(named)?;
        while let Some(chunk) = chunks.next().await.map_err(named)? {
            work.decoder.decode(&chunk, &mut batch)?;
            if batch.is_full() {
                let ready = std::mem::replace(&mut batch, empty());
                if full.send(ready).await.is_err() {
                    return Ok(());
                }
                // Let the consumer take the batch before more rows are read.
                tokio::task::yield_now().await;
            }
        }
    }
    if !batch.is_empty() {
        // A closed channel means that the reader was dropped.
        let _ = full.send(batch).await;
    }
    Ok(())
}

/// Returns the row decoder and the SELECT statements for a read request.
fn plan_read(
    host: &PgEndpoint,
    request: &ReadRequest,
    conditions: Vec<Option<String>>,
) -> (CopyOutDecoder, Vec<String>) {
    let pairs: Vec<(&Column, &Column)> = request
        .table
        .copied_columns()
        .zip(request.canonical.copied_columns())
        .collect();
    let fields = pairs.iter().map(|(column, rows)| CopyField {
        name: column.name.clone(),
        shape: column_codec::codec_for(column, &rows.canonical, request.form),
    });
    let lines = CopyOutDecoder {
        table: request.table.full_name(),
        fields: fields.collect(),
        partial_row: Vec::new(),
        floats: FloatColumns::default(),
        binary: request.binary.then(binary_copy::BinaryCopyDecoder::default),
    };
    (lines, select_statements(host, request, &pairs, conditions))
}

/// Returns the query for the [`FloatColumns`] of a read, or `None` if its text needs no rewriting.
fn float_columns_query(
    host: &PgEndpoint,
    request: &ReadRequest,
    version: ServerVersion,
) -> Option<String> {
    if request.binary || version.has(Feature::ShortestFloats) {
        return None;
    }
    let pairs = request
        .table
        .copied_columns()
        .zip(request.canonical.copied_columns());
    let types = Vec::from_iter(pairs.map(|(column, rows)| {
        let value = column_codec::select_expression(column, &rows.canonical, request.form);
        // A cast to text prints the numbers of the original type.
        format!("pg_typeof({})", value.trim_end_matches("::text"))
    }));
    Some(FloatColumns::query(&format!(
        "(SELECT ARRAY[{}]::oid[] FROM (SELECT) one LEFT JOIN {} t ON false)",
        types.join(", "),
        relation(host, request)
    )))
}

/// Returns one SELECT per condition. A `None` condition selects all rows.
fn select_statements(
    host: &PgEndpoint,
    request: &ReadRequest,
    pairs: &[(&Column, &Column)],
    conditions: Vec<Option<String>>,
) -> Vec<String> {
    let list: Vec<String> = pairs
        .iter()
        .map(|(column, rows)| {
            column_codec::select_expression(column, &rows.canonical, request.form)
        })
        .collect();
    let select = format!(
        "SELECT {} FROM {}",
        list.join(", "),
        relation(host, request)
    );
    let query_for = |condition: Option<String>| match condition {
        None => select.clone(),
        Some(condition) => format!("{select} WHERE {condition}"),
    };
    conditions.into_iter().map(query_for).collect()
}
