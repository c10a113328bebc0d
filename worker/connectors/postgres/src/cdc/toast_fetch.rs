//! Fetches source rows by key from a held snapshot, for changes that the WAL does not contain in
//! full, such as unchanged TOAST values. Between fetches, the transaction holds no lock that would
//! block ALTER TABLE.

use async_trait::async_trait;
use common::base::error_code::Code;
use common::cdc::LogOrder;
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::{CellForm, Column};
use connector_base::{
    Error, FetchRequest, LookupSnapshot, ReadRequest, Result, Role, SnapshotRowFetcher,
};

use super::decode::tuple_decoder::source_key;
use super::position;
use crate::catalog::value_format::pgoutput_text_conversion::{self, TextConversion};
use crate::connection::copy_format::column_codec::{self, TypeCategory};
use crate::connection::quote::{idents, qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::read::reader;

/// Maximum number of keys in one statement.
const KEYS_MAX: usize = 500;

/// Opens a repeatable-read transaction from which rows can be fetched, and returns its snapshot and
/// LSN. Implements `CdcSource::open_lookup_snapshot`.
pub(crate) async fn hold_snapshot(host: &PgEndpoint) -> Result<LookupSnapshot> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let begin = "BEGIN TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY";
    // Read the LSN immediately after the snapshot is taken.
    let (snapshot, lsn) = if session.server.in_recovery {
        let snapshot = super::standby::begin_with_snapshot(&mut session, begin).await?;
        (snapshot, super::standby::replayed_lsn(&mut session).await?)
    } else {
        session.run(begin).await?;
        let sql = "SELECT pg_catalog.pg_current_snapshot()::text, \
                   pg_catalog.pg_current_wal_insert_lsn()::text";
        let mut cells = session.row(sql).await?.unwrap_or_default().into_iter();
        let snapshot = cells.next().flatten().unwrap_or_default();
        (snapshot, position::require_lsn(cells.next().flatten())?)
    };
    let end = LogOrder(0, lsn);
    let host = host.clone();
    Ok(LookupSnapshot {
        snapshot,
        end,
        past: Box::new(SnapshotTransaction { host, session }),
    })
}

/// The open transaction that holds the snapshot.
struct SnapshotTransaction {
    host: PgEndpoint,
    session: PgSession,
}

#[async_trait]
impl SnapshotRowFetcher for SnapshotTransaction {
    async fn fetch(&mut self, request: FetchRequest) -> Result<RowBatch> {
        let conditions = key_conditions(&request)?;
        let read = ReadRequest::whole_source(&request.table);
        self.session.run("SAVEPOINT sterna_rows").await?;
        if read.form == CellForm::Canonical {
            self.session.run(reader::RESET_MONEY_LOCALE).await?;
        }
        let rows =
            reader::read_matching_rows(&mut self.session, &self.host, &read, conditions).await?;
        self.ensure_not_rewritten(&request.table).await?;
        let end = "ROLLBACK TO SAVEPOINT sterna_rows; RELEASE SAVEPOINT sterna_rows";
        self.session.run(end).await?;
        Ok(rows)
    }
}

impl SnapshotTransaction {
    /// Fails if TRUNCATE or a table rewrite has hidden the table's rows from the snapshot. The lock
    /// taken by the preceding read prevents both from happening during this check.
    async fn ensure_not_rewritten(&mut self, plan: &TablePlan) -> Result<()> {
        let schema = self.host.schema_of(plan.source.schema.as_deref());
        let table = quote_literal(&qualified(schema, &plan.source.name));
        let sql = format!(
            "SELECT 1::text FROM (SELECT {table}::regclass::oid AS oid UNION SELECT relid FROM \
             pg_catalog.pg_partition_tree({table}::regclass)) now LEFT JOIN pg_catalog.pg_class c \
             ON c.oid = now.oid WHERE CASE WHEN c.relkind IN ('p', 'f') THEN 0::oid ELSE \
             c.relfilenode END IS DISTINCT FROM \
             coalesce(pg_catalog.pg_relation_filenode(now.oid), 0) LIMIT 1"
        );
        if self.session.scalar(&sql).await?.is_none() {
            return Ok(());
        }
        let table = plan.source.full_name();
        let what = format!(
            "table {table} was truncated or rewritten on the source while its changes \
                 were being applied"
        );
        Err(Error::transient(Code::SourceFailed, what))
    }
}

/// Returns WHERE conditions that together select exactly the rows with the requested keys.
fn key_conditions(request: &FetchRequest) -> Result<Vec<String>> {
    let plan = &request.table;
    let key = source_key(plan);
    let columns: Vec<&Column> = key
        .iter()
        .filter_map(|name| plan.source.column(name))
        .collect();
    if columns.is_empty() || request.keys.columns() != columns.len() {
        let what = format!(
            "table {}: cannot fetch rows by key, because the table has no key or the number \
             of key columns differs",
            plan.source.full_name()
        );
        return Err(Error::permanent(Code::Internal, what));
    }
    let renders: Result<Vec<TextConversion>> = columns
        .iter()
        .map(|column| key_conversion(plan, column))
        .collect();
    let renders = renders?;
    let mut literals = Vec::with_capacity(request.keys.rows());
    let mut cells = request.keys.cells();
    for _ in 0..request.keys.rows() {
        let row: Vec<String> = columns
            .iter()
            .zip(&renders)
            .filter_map(|(column, render)| {
                let cell = cells.next()?.unwrap_or_default();
                Some(pgoutput_text_conversion::to_sql_literal(
                    *render,
                    column_codec::bit_width(&column.native_type),
                    cell,
                ))
            })
            .collect();
        literals.push(format!("({})", row.join(", ")));
    }
    let conditions = literals.chunks(KEYS_MAX).map(|keys| {
        let names = idents(key.iter().map(String::as_str));
        format!("({names}) IN ({})", keys.join(", "))
    });
    Ok(conditions.collect())
}

/// Returns the conversion that was applied to a key column, so that its values can be turned back
/// into literals. Domains are not resolved.
fn key_conversion(plan: &TablePlan, column: &Column) -> Result<TextConversion> {
    use common::schema::CanonicalType as C;
    if plan.form == CellForm::Native {
        return Ok(TextConversion::Escaped);
    }
    let kind = column_codec::type_category(&column.native_type);
    Ok(match (&column.canonical, kind) {
        (C::Bytes { .. }, _) => TextConversion::Hex,
        (C::Bit { .. }, _) => TextConversion::Bits,
        (C::Timestamp { .. }, TypeCategory::TimestampTz) => TextConversion::UtcTimestamp,
        (C::Numeric | C::Decimal { .. }, TypeCategory::Money) => TextConversion::Money(2),
        _ => TextConversion::Plain,
    })
}
