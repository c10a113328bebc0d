//! Deletes outdated partitions from the target, in the same transaction as their ledger rows, so
//! that they can be copied again.

use common::base::id::JobUid;
use common::base::limits;
use common::protocol::snapshot_task::OutdatedPartitions;
use connector_base::shared::read::row_count;
use connector_base::shared::recovery::discard_partitions::ledger_delete_sql;
use connector_base::{ReadRequest, Result};

use super::{metadata_tables, trigger_suppression};
use crate::connection::session::{SqliteSession, args, quote};
use crate::read::reader::request_clause;

pub(crate) async fn delete_partitions(
    mut session: SqliteSession,
    job: &JobUid,
    outdated: &OutdatedPartitions,
    rows: &ReadRequest,
) -> Result<()> {
    trigger_suppression::suppress_triggers(&mut session, &[&rows.table.name]).await?;
    session.begin_write(limits::BEGIN_DEADLINE_MS).await?;
    let mut retracted = 0;
    for sql in ledger_delete_sql(metadata_tables::LEDGER_TABLE, job, outdated) {
        retracted += session.run_timed(&sql, args([])).await?;
    }
    if retracted > 0 {
        for range in row_count::ranges(rows) {
            let (clause, arguments) = request_clause(rows, &range)?;
            let sql = format!("DELETE FROM {} AS s{clause}", quote(&rows.table.name));
            session.run(&sql, arguments).await?;
        }
    }
    session.commit().await?;
    session.close().await;
    Ok(())
}
