//! Counts the rows that a copy lost or duplicated, without trusting the job that made it.
//!
//! This process scans whole tables and hashes their rows with a hash function that jobs do not use.
//! It consults no key ranges, digests or ledger. It shares only the connectors' readers and the
//! conversion of values between engines with the job.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hasher};

use cli::Result;
use common::base::error_code::{Code, Failure};
use common::plan::{Plan, TablePlan};
use common::row::batch::{DigestColumn, RowBatch};
use common::transform::Transform;
use connector_base::{Connector, Error, ReadRequest, TargetTableState};
use serde::Serialize;

use super::databases::Databases;

/// Number of rows that are counted individually in one scan of a table that differs. This limits
/// memory to about 200 MB.
const ROWS_PER_SCAN: u64 = 4_000_000;

/// The number of a table's rows and the sum of their hashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint {
    pub rows: u64,
    sum: u64,
}

/// The result for one table. A row with a changed value counts as lost and as unexpected.
#[derive(Clone, Debug, Default, Serialize)]
pub struct TableComparison {
    pub table: String,
    pub source_rows: u64,
    pub target_rows: u64,
    /// Source rows that the target lacks.
    pub rows_lost: u64,
    /// Surplus copies of source rows.
    pub rows_duplicated: u64,
    /// Target rows that equal no source row.
    pub rows_unexpected: u64,
    #[serde(skip)]
    pub checksum: u64,
}

impl TableComparison {
    pub fn is_equal(&self) -> bool {
        self.rows_lost + self.rows_duplicated + self.rows_unexpected == 0
    }
}

/// Reads the source before a copy, and returns the fingerprint of each table of the plan.
pub async fn read_baseline(databases: &Databases, plan: &Plan) -> Result<Vec<Fingerprint>> {
    let (source, mut baseline) = (databases.source()?, Vec::new());
    for table in &plan.tables {
        let scanned = scan_source(&*source, table, |_| ()).await;
        baseline.push(scanned.map_err(|error| error.failure)?);
    }
    Ok(baseline)
}

/// Compares each target table with its baseline.
///
/// # Errors
///
/// Fails with [`source_changed_failure`] if a table differs and its source has changed too.
pub async fn compare(
    databases: &Databases,
    plan: &Plan,
    baseline: &[Fingerprint],
) -> Result<Vec<TableComparison>> {
    let (source, target) = (databases.source()?, databases.target()?);
    let mut tables = Vec::new();
    for (table, before) in plan.tables.iter().zip(baseline) {
        let compared = compare_table(&*source, &*target, table, *before).await;
        tables.push(compared.map_err(|error| error.failure)?);
    }
    Ok(tables)
}

pub fn source_changed_failure(detail: &str) -> Failure {
    let what = format!(
        "the source was written to during the drill, so lost rows cannot be told from changed \
         rows: {detail}"
    );
    Failure::new(Code::Inconclusive, what).fix(
        "stop the writes to the source, exclude the tables that change (--exclude), or run the \
         drill on a copy of the source",
    )
}

async fn compare_table(
    source: &dyn Connector,
    target: &dyn Connector,
    table: &TablePlan,
    before: Fingerprint,
) -> connector_base::Result<TableComparison> {
    let copied = scan_target(target, table, |_| ()).await?;
    let mut result = TableComparison {
        table: table.source.full_name(),
        source_rows: before.rows,
        target_rows: copied.rows,
        checksum: before.sum,
        ..TableComparison::default()
    };
    if copied == before {
        return Ok(result);
    }
    let scans = (before.rows + copied.rows).div_ceil(ROWS_PER_SCAN);
    for scan in 0..scans {
        // For each row hash, its number of occurrences on the source and on the target.
        let mut counts: HashMap<u64, [u64; 2]> = HashMap::new();
        let mut count = |side: usize, hash: u64| {
            if hash % scans == scan {
                counts.entry(hash).or_default()[side] += 1;
            }
        };
        if scan_source(source, table, |hash| count(0, hash)).await? != before {
            let detail = format!("table {} has changed", result.table);
            return Err(Error::refused(source_changed_failure(&detail)));
        }
        scan_target(target, table, |hash| count(1, hash)).await?;
        for [on_source, on_target] in counts.into_values() {
            result.rows_lost += on_source.saturating_sub(on_target);
            match on_source {
                0 => result.rows_unexpected += on_target,
                _ => result.rows_duplicated += on_target.saturating_sub(on_source),
            }
        }
    }
    Ok(result)
}

async fn scan_source(
    source: &dyn Connector,
    table: &TablePlan,
    visit: impl FnMut(u64),
) -> connector_base::Result<Fingerprint> {
    let request = ReadRequest::whole_source(table);
    let transform = Transform::compile(table, &BTreeMap::new()).map_err(Error::refused)?;
    scan(source, table, request, transform, visit).await
}

/// Scans a target table. A table that does not exist has no rows.
async fn scan_target(
    target: &dyn Connector,
    table: &TablePlan,
    visit: impl FnMut(u64),
) -> connector_base::Result<Fingerprint> {
    let name = [table.target.place()];
    if target.writable()?.occupied(&name).await? == [TargetTableState::Absent] {
        return Ok(Fingerprint::default());
    }
    let scanned = scan(target, table, ReadRequest::target(table), None, visit).await;
    scanned.map_err(Error::of_target)
}

/// Passes the hash of each row to `visit`.
async fn scan(
    database: &dyn Connector,
    table: &TablePlan,
    request: ReadRequest,
    mut transform: Option<Transform>,
    mut visit: impl FnMut(u64),
) -> connector_base::Result<Fingerprint> {
    let columns = table.rows().copied_columns();
    let mut columns = Vec::from_iter(columns.map(|c| DigestColumn::new(&c.canonical, table.form)));
    for (index, stored_as) in table.held() {
        columns[index] = columns[index].clone().held(stored_as);
    }
    let mut reader = database.read(request).await?;
    let mut fingerprint = Fingerprint::default();
    while let Some(mut batch) = reader.next().await? {
        if let Some(transform) = &mut transform {
            batch = transform.apply(batch).map_err(Error::refused)?;
        }
        for hash in row_hashes(&batch, &columns) {
            fingerprint.rows += 1;
            fingerprint.sum = fingerprint.sum.wrapping_add(hash);
            visit(hash);
        }
    }
    Ok(fingerprint)
}

fn row_hashes(batch: &RowBatch, columns: &[DigestColumn]) -> impl Iterator<Item = u64> {
    let mut cells = batch.cells();
    (0..batch.rows()).map(move |_| {
        let mut hasher = DefaultHasher::new();
        for (column, cell) in columns.iter().zip(&mut cells) {
            // The length separates adjacent values, and NULL from an empty value.
            let value = cell.map(|cell| column.canonical(cell));
            hasher.write_usize(value.as_ref().map_or(usize::MAX, |value| value.len()));
            hasher.write(value.as_deref().unwrap_or_default());
        }
        hasher.finish()
    })
}
