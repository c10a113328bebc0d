//! Fetches source rows by key from a held snapshot, for changes that the WAL does not contain in
//! full, such as unchanged TOAST values. Between fetches, the transaction holds no lock that would
//! block ALTER TABLE.

use async_trait::async_trait;
use common::change::LogOrder;
use common::code::Code;
use common::plan::TablePlan;
use common::schema::{CellForm, Column};
use common::value::RowBatch;

use super::super::quote::{idents, qualified, text};
use super::super::reader;
use super::super::session::{Duty, Host, Session};
use super::super::types::{self, Kind};
use super::cell::{self, Render};
use super::place;
use super::table::source_key;
use crate::connector::{Error, FetchRequest, Held, Past, ReadRequest, Result, Role};

/// Maximum number of keys in one statement.
const KEYS_MAX: usize = 500;

/// Opens a repeatable-read transaction from which rows can be fetched, and returns its snapshot and
/// LSN. Implements `Followable::hold`.
pub async fn hold(host: &Host) -> Result<Held> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    let begin = "BEGIN TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY";
    session.run(begin).await?;
    // Read the LSN immediately after the snapshot is taken.
    let sql = "SELECT pg_catalog.pg_current_snapshot()::text, \
               pg_catalog.pg_current_wal_insert_lsn()::text";
    let mut cells = session.row(sql).await?.unwrap_or_default().into_iter();
    let snapshot = cells.next().flatten().unwrap_or_default();
    let end = LogOrder(0, place::answered(cells.next().flatten())?);
    let host = host.clone();
    Ok(Held {
        snapshot,
        end,
        past: Box::new(Transaction { host, session }),
    })
}

/// The open transaction that holds the snapshot.
struct Transaction {
    host: Host,
    session: Session,
}

#[async_trait]
impl Past for Transaction {
    async fn fetch(&mut self, request: FetchRequest) -> Result<RowBatch> {
        let conditions = conditions(&request)?;
        let read = ReadRequest::source(&request.table, Vec::new(), Vec::new());
        self.session.run("SAVEPOINT sterna_rows").await?;
        if read.form == CellForm::Canonical {
            self.session.run(reader::OWN_LOCALE).await?;
        }
        let rows = reader::rows_on(&mut self.session, &self.host, &read, conditions).await?;
        self.check(&request.table).await?;
        let end = "ROLLBACK TO SAVEPOINT sterna_rows; RELEASE SAVEPOINT sterna_rows";
        let within = common::limits::STATEMENT_DEADLINE_MS;
        self.session.run_all(end, within).await?;
        Ok(rows)
    }
}

impl Transaction {
    /// Fails if TRUNCATE or a table rewrite has hidden the table's rows from the snapshot. The lock
    /// taken by the preceding read prevents both from happening during this check.
    async fn check(&mut self, plan: &TablePlan) -> Result<()> {
        let schema = self.host.schema_of(plan.source.schema.as_deref());
        let table = text(&qualified(schema, &plan.source.name));
        let sql = format!(
            "SELECT 1::text FROM (SELECT {table}::regclass::oid AS oid UNION SELECT relid FROM \
             pg_catalog.pg_partition_tree({table}::regclass)) now LEFT JOIN pg_catalog.pg_class c \
             ON c.oid = now.oid WHERE c.relfilenode IS DISTINCT FROM \
             coalesce(pg_catalog.pg_relation_filenode(now.oid), 0) LIMIT 1"
        );
        if self.session.cell(&sql).await?.is_none() {
            return Ok(());
        }
        let table = plan.source.full_name();
        let what =
            format!("table {table} was truncated or rewritten on the source while its changes \
                 were being applied");
        Err(Error::transient(Code::SourceFailed, what))
    }
}

/// Returns WHERE conditions that together select exactly the rows with the requested keys.
fn conditions(request: &FetchRequest) -> Result<Vec<String>> {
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
    let renders: Result<Vec<Render>> = columns.iter().map(|column| render(plan, column)).collect();
    let renders = renders?;
    let mut literals = Vec::with_capacity(request.keys.rows());
    let mut cells = request.keys.cells();
    for _ in 0..request.keys.rows() {
        let row: Vec<String> = columns
            .iter()
            .zip(&renders)
            .filter_map(|(column, render)| {
                let cell = cells.next()?.unwrap_or_default();
                Some(cell::literal(
                    *render,
                    types::bit_width(&column.native_type),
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
fn render(plan: &TablePlan, column: &Column) -> Result<Render> {
    use common::schema::CanonicalType as C;
    if plan.form == CellForm::Native {
        return Ok(Render::Escaped);
    }
    let kind = types::kind(&column.native_type);
    Ok(match (&column.canonical, kind) {
        (C::Bytes { .. }, _) => Render::Hex,
        (C::Bit { .. }, _) => Render::Bits,
        (C::Timestamp { .. }, Kind::TimestampTz) => Render::Zoned,
        (C::Numeric | C::Decimal { .. }, Kind::Money) => Render::Money(2),
        _ => Render::Plain,
    })
}
