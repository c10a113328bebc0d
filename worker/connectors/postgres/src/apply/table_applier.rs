//! Applies the net changes of one table: deletes by key list, inserts with COPY (or INSERT for a
//! few rows), and partial updates.

use std::collections::BTreeMap;
use std::sync::Arc;

use common::base::error_code::{Code, Failure};
use common::base::limits;
use common::cdc::net_changes::{NetChanges, RowPatch};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use connector_base::shared::recovery::fenced_applier::MissingKeys;
use connector_base::{Error, Result};

use super::row_conditions::{RowMatcher, cell_literal};
use crate::connection::quote::{ident, idents, quote_literal};
use crate::connection::session::{PgEndpoint, PgSession};
use crate::error::is_duplicate_key;
use crate::load::copy_in::CopyInSpec;

/// Maximum number of keys in one statement.
const KEYS_MAX: usize = 5_000;
/// Approximate size limit of one query message.
const MESSAGE_BYTES: usize = 1 << 20;
/// Largest number of rows that is written with INSERT instead of COPY.
const INSERT_ROWS_MAX: usize = 100;
const INSERT_BYTES_MAX: usize = 64 << 10;
const SAVEPOINT: &str = "SAVEPOINT sterna_set; ";

type RowCells<'a> = &'a [Option<&'a [u8]>];

/// The catalog information needed to apply changes to one target table.
pub struct TableApplier {
    load: Arc<CopyInSpec>,
    matcher: RowMatcher,
    /// The table as `[ONLY] schema.table`. ONLY excludes child tables, whose changes are applied
    /// separately.
    pub relation: String,
    /// True for a partitioned table, whose rows are identified by `tableoid` as well as `ctid`.
    partitioned: bool,
    /// True if the table has a deferrable primary key, unique or exclusion constraint.
    deferrable: bool,
    /// Columns declared GENERATED ALWAYS AS IDENTITY, which UPDATE cannot set.
    identity_columns: Vec<String>,
}

/// Returns the error for a change whose row is missing from the target, or already exists there.
fn replay_mismatch(what: String) -> Error {
    Error::permanent(Code::ReplayMismatch, what)
}

impl TableApplier {
    pub async fn new(
        session: &mut PgSession,
        host: &PgEndpoint,
        plan: &TablePlan,
    ) -> Result<TableApplier> {
        let load = Arc::new(CopyInSpec::new(host, plan));
        let oid = format!("{}::regclass", quote_literal(&load.relation));
        let sql = format!(
            "SELECT relkind::text, EXISTS (SELECT FROM pg_catalog.pg_constraint WHERE \
             condeferrable AND contype IN ('p', 'u', 'x') AND conrelid IN (SELECT relid FROM \
             pg_partition_tree({oid}) UNION ALL SELECT {oid}))::text FROM pg_catalog.pg_class \
             WHERE oid = {oid}"
        );
        let facts = session.row(&sql).await?.unwrap_or_default();
        let is = |at: usize, value: &str| facts.get(at).and_then(|f| f.as_deref()) == Some(value);
        let sql = format!(
            "SELECT attname::text FROM pg_catalog.pg_attribute WHERE attrelid = {oid} AND \
             attidentity = 'a'"
        );
        let identities = session.rows(&sql).await?;
        let sql = format!(
            "SELECT DISTINCT a.attname::text FROM pg_catalog.pg_index i JOIN pg_catalog.pg_attribute a ON \
             a.attrelid = i.indrelid AND a.attnum = i.indkey[0] JOIN pg_catalog.pg_opclass o ON o.oid = \
             i.indclass[0] JOIN pg_catalog.pg_am m ON m.oid = o.opcmethod WHERE i.indrelid = {oid} AND \
             i.indisvalid AND i.indpred IS NULL AND m.amname IN ('btree', 'hash')"
        );
        let indexed = session.rows(&sql).await?;
        let indexed: Vec<String> = indexed.into_iter().flatten().flatten().collect();
        let partitioned = is(0, "p");
        let only = if partitioned { "" } else { "ONLY " };
        Ok(TableApplier {
            matcher: RowMatcher::from_plan(plan, &load.fields, &indexed),
            relation: format!("{only}{}", load.relation),
            partitioned,
            deferrable: is(1, "true"),
            identity_columns: identities
                .into_iter()
                .filter_map(|row| row.into_iter().next()?)
                .collect(),
            load,
        })
    }

    fn display_name(&self) -> &str {
        &self.load.table
    }

    /// Returns the quoted table name and whether the table is partitioned.
    pub fn name(&self) -> (&str, bool) {
        (&self.load.relation, self.partitioned)
    }

    pub async fn delete(
        &self,
        session: &mut PgSession,
        begin: &mut String,
        changes: &NetChanges,
    ) -> Result<()> {
        let (width, given) = (self.matcher.column_count(), changes.deletes.columns());
        if given != width {
            let title = self.display_name();
            let what = format!("table {title}: a delete has {given} key values, expected {width}");
            return Err(Error::permanent(Code::Internal, what));
        }
        let cells: Vec<Option<&[u8]>> = changes.deletes.cells().collect();
        if !self.matcher.has_key {
            return self.delete_keyless(session, begin, changes, &cells).await;
        }
        let keys: Vec<RowCells> = cells.chunks(width.max(1)).collect();
        if changes.strict {
            begin.push_str(SAVEPOINT);
        }
        for chunk in statement_chunks(&keys, |key| key) {
            let sql = format!(
                "{begin}DELETE FROM {} AS t USING {} WHERE {}",
                self.relation,
                self.matcher.keys_sql(chunk)?,
                self.matcher.join_condition()
            );
            begin.clear();
            let done = session.run_all(&sql, limits::TRANSFER_DEADLINE_MS).await?;
            if changes.strict && done.last() != Some(&(chunk.len() as u64)) {
                return Err(match self.describe_missing_key(session, &keys).await {
                    Ok(what) => replay_mismatch(what),
                    Err(error) => error,
                });
            }
        }
        Ok(())
    }

    /// Rolls back to the savepoint before the deletes, and describes the first key that does not
    /// match exactly one row.
    async fn describe_missing_key(
        &self,
        session: &mut PgSession,
        keys: &[RowCells<'_>],
    ) -> Result<String> {
        session.run("ROLLBACK TO SAVEPOINT sterna_set").await?;
        let mut rest = keys;
        while rest.len() > 1 {
            let (first, second) = rest.split_at((rest.len() / 2).min(KEYS_MAX));
            rest = if self.count_rows(session, first).await? == first.len() as u64 {
                second
            } else {
                first
            };
        }
        let title = self.display_name();
        let Some(key) = rest.first() else {
            return Ok(format!(
                "table {title}: a row that changed on the source is missing from the target"
            ));
        };
        let hit = self.count_rows(session, &[key]).await?;
        let row = self.matcher.describe_row(key);
        Ok(format!(
            "table {title}: cannot apply a change: {hit} target rows have the key {row}, \
             expected exactly 1"
        ))
    }

    /// Counts the target rows that have one of `keys`.
    async fn count_rows(&self, session: &mut PgSession, keys: &[RowCells<'_>]) -> Result<u64> {
        let sql = format!(
            "SELECT count(*)::text FROM {} AS t, {} WHERE {}",
            self.relation,
            self.matcher.keys_sql(keys)?,
            self.matcher.join_condition()
        );
        let rows = session.rows_within(&sql, limits::TRANSFER_DEADLINE_MS);
        let count = rows.await?.into_iter().next();
        let count = count.and_then(|row| row.into_iter().next()?);
        Ok(count.and_then(|count| count.parse().ok()).unwrap_or(0))
    }

    /// Deletes rows from a table without a key. Each given row removes exactly one of any identical
    /// target rows.
    async fn delete_keyless(
        &self,
        session: &mut PgSession,
        begin: &mut String,
        changes: &NetChanges,
        cells: &[Option<&[u8]>],
    ) -> Result<()> {
        let mut copies: BTreeMap<RowCells, u64> = BTreeMap::new();
        for row in cells.chunks(self.matcher.column_count().max(1)) {
            *copies.entry(row).or_default() += 1;
        }
        if self.matcher.column_count() == 0 && changes.deletes.rows() > 0 {
            copies.insert(&[], changes.deletes.rows() as u64);
        }
        // Rows with NULL in the same columns share one table scan.
        let mut by_nulls: BTreeMap<Vec<bool>, Vec<(RowCells, u64)>> = BTreeMap::new();
        for (row, n) in copies {
            let nulls = row.iter().map(Option::is_none).collect();
            by_nulls.entry(nulls).or_default().push((row, n));
        }
        if changes.strict {
            begin.push_str(SAVEPOINT);
        }
        for rows in by_nulls.values() {
            for chunk in statement_chunks(rows, |(row, _)| row) {
                let sql = format!("{begin}{}", self.delete_keyless_sql(chunk)?);
                begin.clear();
                let done = session.run_all(&sql, limits::TRANSFER_DEADLINE_MS).await?;
                let expected: u64 = chunk.iter().map(|(_, n)| n).sum();
                if changes.strict && done.last() != Some(&expected) {
                    return Err(match self.describe_missing_rows(session, chunk).await {
                        Ok(what) => replay_mismatch(what),
                        Err(error) => error,
                    });
                }
            }
        }
        Ok(())
    }

    fn delete_keyless_sql(&self, rows: &[(RowCells<'_>, u64)]) -> Result<String> {
        let (relation, copies) = (&self.relation, self.matcher.counted_rows_sql(rows)?);
        let condition = self
            .matcher
            .full_row_condition(rows.first().map_or(&[][..], |(row, _)| *row));
        let found = format!(
            "(SELECT t.tableoid AS part, t.ctid AS place, v.copies, row_number() OVER (PARTITION BY v.no) AS \
             at FROM {relation} AS t JOIN {copies} ON {condition}) AS f WHERE f.at <= f.copies"
        );
        Ok(if self.partitioned {
            format!(
                "DELETE FROM {relation} WHERE (tableoid, ctid) IN (SELECT f.part, f.place FROM {found})"
            )
        } else {
            format!("DELETE FROM {relation} WHERE ctid = ANY (ARRAY(SELECT f.place FROM {found}))")
        })
    }

    /// Rolls back to the savepoint before the deletes, and describes a row that has fewer
    /// duplicates on the target than the source deleted.
    async fn describe_missing_rows(
        &self,
        session: &mut PgSession,
        rows: &[(RowCells<'_>, u64)],
    ) -> Result<String> {
        session.run("ROLLBACK TO SAVEPOINT sterna_set").await?;
        let condition = self
            .matcher
            .full_row_condition(rows.first().map_or(&[][..], |(row, _)| *row));
        let sql = format!(
            "SELECT v.no::text, count(t.ctid)::text FROM {} LEFT JOIN {} AS t ON {condition} GROUP BY v.no, \
             v.copies HAVING count(t.ctid) < v.copies LIMIT 1",
            self.matcher.counted_rows_sql(rows)?,
            self.relation
        );
        let found = session
            .rows_within(&sql, limits::TRANSFER_DEADLINE_MS)
            .await?;
        let mut cells = found.into_iter().flatten().flatten();
        let no = cells.next().and_then(|no| no.parse::<usize>().ok());
        let actual = cells.next().unwrap_or_default();
        let title = self.display_name();
        Ok(match no.and_then(|no| rows.get(no)) {
            Some((row, n)) => {
                let row = self.matcher.describe_row(row);
                format!(
                    "table {title}: cannot apply a change: the number of target rows that match {row} is {actual}, \
                     expected at least {n}"
                )
            }
            None => format!(
                "table {title}: a row that changed on the source is missing from the target"
            ),
        })
    }

    pub async fn insert(
        &self,
        session: &mut PgSession,
        begin: &mut String,
        changes: &NetChanges,
    ) -> Result<()> {
        let rows = &changes.inserts;
        let few = rows.rows() <= INSERT_ROWS_MAX
            && rows.bytes() <= INSERT_BYTES_MAX
            && rows.columns() > 0;
        let taken = if few {
            self.insert_values(session, begin, rows).await
        } else {
            flush_begin(session, begin).await?;
            self.load.load_batch(session, rows.clone()).await
        };
        taken.map_err(|mut error| {
            // Unique violation: a row with this key already exists.
            if changes.strict && is_duplicate_key(&error) {
                let what = std::mem::take(&mut error.failure.what);
                error.failure = Failure::new(Code::ReplayMismatch, what);
            }
            error
        })?;
        if self.deferrable && self.matcher.has_key {
            self.check_unique(session, rows).await
        } else {
            Ok(())
        }
    }

    async fn insert_values(
        &self,
        session: &mut PgSession,
        begin: &mut String,
        rows: &RowBatch,
    ) -> Result<()> {
        let (fields, title) = (&self.load.fields, self.display_name());
        if rows.columns() != fields.len() {
            let (given, expected) = (rows.columns(), fields.len());
            let what =
                format!("table {title}: an inserted row has {given} values, expected {expected}");
            return Err(Error::permanent(Code::Internal, what));
        }
        let names = idents(fields.iter().map(|field| field.name.as_str()));
        let mut sql = format!(
            "{begin}INSERT INTO {} ({names}) OVERRIDING SYSTEM VALUE VALUES ",
            self.load.relation
        );
        for (at, cell) in rows.cells().enumerate() {
            let column = at % fields.len();
            sql.push_str(match (at, column) {
                (0, _) => "(",
                (_, 0) => "), (",
                _ => ", ",
            });
            sql.push_str(&cell_literal(title, &fields[column], cell)?);
        }
        sql.push(')');
        begin.clear();
        let done = session.run_all(&sql, limits::TRANSFER_DEADLINE_MS).await;
        let done = done.map_err(|failed| failed.context(&format!("table {title}")))?;
        let (taken, given) = (done.last().copied().unwrap_or(0), rows.rows());
        if taken != given as u64 {
            let what = format!("table {title}: the target inserted {taken} of {given} rows");
            return Err(Error::permanent(Code::TargetRejected, what));
        }
        Ok(())
    }

    /// Fails unless each inserted key occurs exactly once. The server does not enforce deferrable
    /// constraints under `session_replication_role = replica`.
    async fn check_unique(&self, session: &mut PgSession, rows: &RowBatch) -> Result<()> {
        let cells: Vec<Option<&[u8]>> = rows.cells().collect();
        let rows = cells.chunks(rows.columns().max(1));
        let keys: Vec<Vec<Option<&[u8]>>> = rows
            .map(|row| self.matcher.positions.iter().map(|at| row[*at]).collect())
            .collect();
        let keys: Vec<RowCells> = keys.iter().map(Vec::as_slice).collect();
        for chunk in statement_chunks(&keys, |key| key) {
            let actual = self.count_rows(session, chunk).await?;
            if actual != chunk.len() as u64 {
                let (title, inserted) = (self.display_name(), chunk.len());
                let what = format!(
                    "table {title}: {inserted} rows were inserted, but {actual} target rows have \
                     their keys"
                );
                return Err(replay_mismatch(what));
            }
        }
        Ok(())
    }

    pub async fn apply_patches(
        &self,
        session: &mut PgSession,
        begin: &mut String,
        changes: &NetChanges,
    ) -> Result<MissingKeys> {
        let (patches, mut missed) = (&changes.patches, Vec::new());
        let mut at = 0;
        while at < patches.len() {
            let mut sql = std::mem::take(begin);
            let (before, first) = (sql.matches("; ").count(), at);
            while at < patches.len() && (at == first || sql.len() < MESSAGE_BYTES / 4) {
                sql.push_str(if at > first { "; " } else { "" });
                sql.push_str(&self.patch_sql(&patches[at])?);
                at += 1;
            }
            let done = session.run_all(&sql, limits::TRANSFER_DEADLINE_MS).await;
            let done =
                done.map_err(|failed| failed.context(&format!("table {}", self.display_name())))?;
            let done = done.get(before..).unwrap_or(&[]);
            for (patch, hit) in patches[first..at].iter().zip(done) {
                match hit {
                    1 => {}
                    0 if !changes.strict => missed.push(patch.key.clone()),
                    hit => {
                        let key: Vec<_> = patch.key.iter().map(|c| Some(&c[..])).collect();
                        let (title, row) = (self.display_name(), self.matcher.describe_row(&key));
                        return Err(replay_mismatch(format!(
                            "table {title}: cannot apply an update: {hit} target rows have \
                             the key {row}, expected exactly 1"
                        )));
                    }
                }
            }
        }
        Ok(missed)
    }

    fn patch_sql(&self, patch: &RowPatch) -> Result<String> {
        let key: Vec<Option<&[u8]>> = patch.key.iter().map(|c| Some(&c[..])).collect();
        let (relation, condition) = (&self.relation, self.matcher.key_condition(&key)?);
        let fields = &self.load.fields;
        let mut sets = BTreeMap::new();
        for (at, cell) in &patch.cells {
            let Some(field) = fields.get(*at as usize) else {
                let what = format!(
                    "table {} has no copied column at position {at}",
                    self.display_name()
                );
                return Err(Error::permanent(Code::Internal, what));
            };
            sets.insert(
                &field.name,
                cell_literal(self.display_name(), field, cell.as_deref())?,
            );
        }
        if sets.is_empty() {
            return Ok(format!("SELECT FROM {relation} AS t WHERE {condition}"));
        }
        if !sets.keys().any(|name| self.identity_columns.contains(name)) {
            let sets = sets
                .iter()
                .map(|(name, value)| format!("{} = {value}", ident(name)));
            let sets = sets.collect::<Vec<_>>().join(", ");
            return Ok(format!(
                "UPDATE {relation} AS t SET {sets} WHERE {condition}"
            ));
        }
        let names = idents(fields.iter().map(|field| field.name.as_str()));
        let values = fields.iter().map(|field| match sets.get(&field.name) {
            Some(value) => value.clone(),
            None => format!("old.{}", ident(&field.name)),
        });
        Ok(format!(
            "WITH old AS (DELETE FROM {relation} AS t WHERE {condition} RETURNING t.*) INSERT INTO \
             {} ({names}) OVERRIDING SYSTEM VALUE SELECT {} FROM old",
            self.load.relation,
            values.collect::<Vec<_>>().join(", ")
        ))
    }
}

/// Splits rows into chunks that each fit in one statement.
fn statement_chunks<'k, 'c: 'k, T>(
    rows: &'k [T],
    cells: impl Fn(&'k T) -> &'k RowCells<'c>,
) -> Vec<&'k [T]> {
    let (mut chunks, mut first, mut bytes) = (Vec::new(), 0, 0);
    for (at, row) in rows.iter().enumerate() {
        if at > first && (at - first == KEYS_MAX || bytes >= MESSAGE_BYTES) {
            chunks.push(&rows[first..at]);
            (first, bytes) = (at, 0);
        }
        bytes += { cells(row).iter() }
            .map(|cell| cell.map_or(0, <[u8]>::len) + 4)
            .sum::<usize>();
    }
    if first < rows.len() {
        chunks.push(&rows[first..]);
    }
    chunks
}

/// Runs and clears the statements pending in `begin`, such as BEGIN, which are normally sent with
/// the next query.
pub async fn flush_begin(session: &mut PgSession, begin: &mut String) -> Result<()> {
    if !begin.is_empty() {
        session.run(begin.trim_end_matches("; ")).await?;
        begin.clear();
    }
    Ok(())
}
