//! Shared checks for applying inserts, deletes, partial updates and schema changes. Engine-specific
//! tests call them with tables of their own data types.

use common::base::error_code::Code;
use common::cdc::net_changes::{NetChanges, RowPatch};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use connector_base::{ApplierRequest, Connector, ReadRequest, TargetApplier};

use crate::support::net_changes::{
    ApplyNetChanges, Cell, Row, batch_rows, no_changes, push_row, text,
};

/// A batch size small enough to use the applier's code path for small batches.
const SMALL_BATCH_ROWS: usize = 50;
/// The number of rows that each receive an individual partial update.
const PATCHED_ROWS: usize = 20;

/// A target table and the rows to insert into and delete from it.
pub struct ApplyTableCase<'a> {
    pub target: &'a dyn Connector,
    pub plan: &'a TablePlan,
    /// All test rows, sorted.
    pub rows: &'a [Row],
    /// Positions of the columns in unique indexes. `None` means that an index is not on plain
    /// columns, so partial updates are skipped.
    pub unique: Option<Vec<usize>>,
}

/// Reads and sorts the rows of a source or target table. Fails if the reader rejects a value.
pub async fn read_sorted(
    end: &dyn Connector,
    request: ReadRequest,
) -> connector_base::Result<Vec<Row>> {
    let mut all = Vec::new();
    let mut reader = end.read(request).await?;
    while let Some(batch) = reader.next().await? {
        all.extend(batch_rows(&batch));
    }
    all.sort();
    Ok(all)
}

/// Checks deletes from a keyless table with a nullable, a text and a double column. Exactly the
/// requested number of duplicates is deleted, and rows that are equal only by collation remain.
pub async fn check_duplicate_deletes(
    target: &dyn Connector,
    plan: &TablePlan,
    applier: &mut dyn TargetApplier,
) {
    let row = |b: &str| vec![None, text(b), text("-0")];
    let mut net = no_changes(0, 3, 3);
    for b in ["x", "x", "X", "x ", "x"] {
        push_row(&mut net.inserts, &row(b));
    }
    applier.apply(net).await.expect("applied");
    let mut net = no_changes(0, 3, 3);
    (0..2).for_each(|_| push_row(&mut net.deletes, &row("x")));
    applier.apply(net.clone()).await.expect("applied");
    applier.commit(&[]).await.expect("committed");
    let rows = read_sorted(target, ReadRequest::target(plan))
        .await
        .expect("read");
    let left = rows.into_iter().map(|row| row[1].clone());
    assert_eq!(left.collect::<Vec<Cell>>(), ["X", "x", "x "].map(text));
    let error = applier
        .apply(net)
        .await
        .expect_err("only one matching row remains");
    assert_eq!(error.failure.code, Code::ReplayMismatch, "{error}");
}

impl ApplyTableCase<'_> {
    /// Returns the positions of the named columns among the copied columns.
    pub fn column_positions<'n>(
        plan: &TablePlan,
        names: impl Iterator<Item = &'n String>,
    ) -> Vec<usize> {
        let copied = || plan.source.copied_columns();
        let index_of = |name: &String| copied().position(|column| column.name == *name);
        names.filter_map(index_of).collect()
    }

    /// Inserts all rows in small and large batches, deletes them by key and applies partial
    /// updates. Then repeats the inserts and deletes with matching on whole rows.
    pub async fn check_all_operations(&self, work: &ApplierRequest) {
        let key = self.plan.change_key();
        let key = ApplyTableCase::column_positions(self.plan, key.iter());
        for keyed in [true, false] {
            if keyed && key.is_empty() {
                continue;
            }
            let mut plan = self.plan.clone();
            if !keyed {
                plan.source.primary_key.clear();
                plan.source.indexes.clear();
            }
            let mut work = work.clone();
            (work.lane, work.tables) = (u32::from(keyed), vec![plan]);
            let writable = self.target.writable().expect("a target");
            let mut applier = writable.applier(work).await.expect("opened");
            applier.begin().await.expect("begun");
            let key_columns = keyed.then_some(key.as_slice());
            self.check_inserts_and_deletes(applier.as_mut(), key_columns)
                .await;
            if let (Some(key), Some(_)) = (key_columns, &self.unique) {
                self.check_patches(applier.as_mut(), key).await;
            }
            assert_eq!(
                self.row_count().await,
                0,
                "{}: some rows were not deleted",
                self.name()
            );
        }
    }

    fn name(&self) -> &str {
        &self.plan.source.name
    }

    async fn row_count(&self) -> usize {
        let rows = read_sorted(self.target, ReadRequest::target(self.plan)).await;
        rows.expect("read").len()
    }

    async fn assert_rows(&self, rows: &[Row], what: &str) {
        let actual = read_sorted(self.target, ReadRequest::target(self.plan)).await;
        assert!(actual.expect("read") == rows, "{}: {what}", self.name());
    }

    /// Returns an empty change set whose deletes hold the `key` columns, or whole rows if there is
    /// no key.
    fn empty_changes(&self, key: Option<&[usize]>) -> NetChanges {
        let width = self.plan.source.copied_columns().count();
        let mut net = no_changes(0, width, key.map_or(0, <[usize]>::len));
        net.deletes = RowBatch::new(key.map_or(width, <[usize]>::len));
        net
    }

    async fn apply(&self, applier: &mut dyn TargetApplier, net: NetChanges) {
        let applied = applier.apply(net).await;
        applied.unwrap_or_else(|error| panic!("{}: {error}", self.name()));
    }

    /// Inserts and then deletes all rows. If `key` is `None`, deletes match on whole rows.
    async fn check_inserts_and_deletes(
        &self,
        applier: &mut dyn TargetApplier,
        key: Option<&[usize]>,
    ) {
        let sizes = if self.rows.len() > SMALL_BATCH_ROWS {
            &[SMALL_BATCH_ROWS, usize::MAX][..]
        } else {
            &[SMALL_BATCH_ROWS]
        };
        for size in sizes {
            for part in self.rows.chunks(*size) {
                let mut net = self.empty_changes(key);
                part.iter().for_each(|row| push_row(&mut net.inserts, row));
                self.apply(applier, net).await;
            }
            applier.commit(&[]).await.expect("committed");
            self.assert_rows(self.rows, "the target rows differ from the inserted rows")
                .await;
            for part in self.rows.chunks(300) {
                let mut net = self.empty_changes(key);
                for row in part {
                    match key {
                        Some(key) => {
                            let key: Row = key.iter().map(|at| row[*at].clone()).collect();
                            push_row(&mut net.deletes, &key);
                        }
                        None => push_row(&mut net.deletes, row),
                    }
                }
                self.apply(applier, net).await;
            }
            applier.commit(&[]).await.expect("committed");
        }
    }

    /// Inserts rows with their own keys but another row's values, corrects them with partial
    /// updates, and finally truncates the table.
    async fn check_patches(&self, applier: &mut dyn TargetApplier, key: &[usize]) {
        let some = &self.rows[..self.rows.len().min(PATCHED_ROWS)];
        let unique = self.unique.as_deref().unwrap_or_default();
        for (at, row) in some.iter().enumerate() {
            let mut first = some[(at + 1) % some.len()].clone();
            let own = key.iter().chain(unique);
            own.for_each(|at| first[*at] = row[*at].clone());
            let mut net = self.empty_changes(Some(key));
            push_row(&mut net.inserts, &first);
            net.patches.push(RowPatch {
                came: false,
                key: key.iter().filter_map(|at| row[*at].clone()).collect(),
                cells: (0..row.len())
                    .filter(|at| !key.contains(at))
                    .map(|at| (at as u32, row[at].clone()))
                    .collect(),
            });
            self.apply(applier, net).await;
        }
        applier.commit(&[]).await.expect("committed");
        self.assert_rows(some, "the target rows differ from the patched rows")
            .await;
        let mut net = self.empty_changes(Some(key));
        net.truncate = true;
        self.apply(applier, net).await;
        applier.commit(&[]).await.expect("committed");
    }
}
