//! Computes the digest of a stream of row batches, based on the source's canonical types. The copy
//! and later reads of either side produce the same digest for the same rows.

use common::base::limits;
use common::plan::{LoadSummary, Plan, TablePlan};
use common::row::batch::{DigestColumn, RowBatch};
use common::row::digest::{Digest, RowHasher};
use common::schema::{CanonicalType, CellForm, Column};
use connector_base::{Error, Result};

/// The running digest and size of the rows read so far.
pub(crate) struct DigestBuilder {
    columns: Vec<DigestColumn>,
    hasher: RowHasher,
    digest: Digest,
    bytes: u64,
}

impl DigestBuilder {
    /// Creates an empty digest for the table's rows, valid for both source and target.
    pub(crate) fn new(plan: &Plan, table: &TablePlan) -> DigestBuilder {
        let digested = |column: &Column| {
            if table.binary {
                DigestColumn::as_it_is(&column.canonical)
            } else if plan.strategy.normalizes_json && column.canonical == CanonicalType::Json {
                DigestColumn::new(&column.canonical, CellForm::Canonical)
            } else {
                DigestColumn::new(&column.canonical, table.form)
            }
        };
        let columns = table.rows().copied_columns().map(digested);
        let mut columns: Vec<DigestColumn> = columns.collect();
        for (index, held) in table.held() {
            columns[index] = columns[index].clone().held(held);
        }
        DigestBuilder {
            columns,
            hasher: RowHasher::default(),
            digest: Digest::default(),
            bytes: 0,
        }
    }

    /// Adds a batch to the digest and returns both. A huge batch is hashed on a blocking thread,
    /// because a gigabyte takes 0.1 s or more.
    pub(crate) async fn add(mut self, batch: RowBatch) -> Result<(DigestBuilder, RowBatch)> {
        if batch.columns() != self.columns.len() {
            let what = format!(
                "the reader returned {} columns, but the plan has {}",
                batch.columns(),
                self.columns.len()
            );
            return Err(Error::permanent(
                common::base::error_code::Code::Internal,
                what,
            ));
        }
        if batch.bytes() <= limits::BATCHES_IN_FLIGHT * limits::BATCH_BYTES {
            self.add_blocking(&batch);
            return Ok((self, batch));
        }
        let hashed = tokio::task::spawn_blocking(move || {
            self.add_blocking(&batch);
            (self, batch)
        });
        hashed.await.map_err(|_| {
            Error::transient(
                common::base::error_code::Code::Internal,
                "the task that hashes a row batch panicked or was cancelled",
            )
        })
    }

    pub(crate) fn add_blocking(&mut self, batch: &RowBatch) {
        batch.digest_into(&self.columns, &mut self.hasher, &mut self.digest);
        self.bytes += batch.bytes() as u64;
    }

    pub(crate) fn finish(self) -> LoadSummary {
        LoadSummary {
            bytes: self.bytes,
            digest: self.digest,
        }
    }
}
