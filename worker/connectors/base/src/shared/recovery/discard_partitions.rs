//! The statements that delete committed partitions from a target.
//!
//! A transaction first deletes the ledger rows, by partition and epoch, and deletes table rows only if it found any. A
//! new copy has a higher epoch, so a repeated or late discard finds none and deletes nothing.

use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::protocol::snapshot_task::OutdatedPartitions;
use common::schema::KeyRange;
use common::schema::RangeKey;

use super::RecoverySession;
use super::metadata_tables::MetadataTables;
use crate::shared::read::row_count;
use crate::{Error, ReadRequest, Result};

/// Maximum number of ledger rows or key ranges in one statement.
const TERMS_MAX: usize = 200;

/// Returns the statements that delete the partitions' ledger rows.
pub fn ledger_delete_sql(ledger: &str, job: &JobUid, outdated: &OutdatedPartitions) -> Vec<String> {
    let terms: Vec<String> = outdated
        .partitions
        .iter()
        .map(|(no, epoch)| format!("(part = {} AND epoch = {})", no.0, epoch.0))
        .collect();
    let delete = |terms: &[String]| {
        format!(
            "DELETE FROM {ledger} WHERE job = '{job}' AND ({})",
            terms.join(" OR ")
        )
    };
    terms.chunks(TERMS_MAX).map(delete).collect()
}

/// Deletes the partitions' ledger rows and returns whether any existed.
pub async fn delete_ledger_rows<S: RecoverySession>(
    server: &mut S,
    metadata: &MetadataTables,
    job: &JobUid,
    outdated: &OutdatedPartitions,
) -> Result<bool> {
    let mut retracted = 0;
    for sql in ledger_delete_sql(&metadata.ledger, job, outdated) {
        retracted += server.execute(&sql).await?;
    }
    Ok(retracted > 0)
}

/// Returns the statements that delete `rows` from `table`, a quoted name.
pub fn row_delete_sql(
    table: &str,
    rows: &ReadRequest,
    condition: impl Fn(&RangeKey, &KeyRange) -> Option<String>,
) -> Vec<String> {
    let term = |range: &KeyRange| {
        rows.restrict(condition(&rows.key, range))
            .unwrap_or_else(|| "TRUE".to_owned())
    };
    let terms: Vec<String> = row_count::ranges(rows).iter().map(term).collect();
    let delete = |terms: &[String]| format!("DELETE FROM {table} WHERE ({})", terms.join(") OR ("));
    terms.chunks(TERMS_MAX).map(delete).collect()
}

/// Returns the error for a table from which rows cannot be deleted without firing triggers or
/// foreign key actions.
pub fn would_fire_triggers(rows: &ReadRequest) -> Error {
    let what = format!(
        "the source snapshot was lost and table {} has changed since; its copied rows cannot be deleted from the \
         target without firing triggers or foreign key actions",
        rows.table.full_name()
    );
    Error::refused(Failure::new(Code::SourceChanged, what).fix("cancel the job and run it again"))
}
