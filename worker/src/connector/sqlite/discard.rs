//! Deletes outdated partitions from the target, in the same transaction as their ledger rows, so
//! that they can be copied again.

use common::id::JobUid;
use common::limits;
use common::snapshot::Outdated;

use super::reader::filter;
use super::session::{Session, args, quote};
use super::{fence, triggers};
use crate::connector::recovery::discard::retraction;
use crate::connector::{ReadRequest, Result, row_count};

pub async fn run(
    mut session: Session,
    job: &JobUid,
    outdated: &Outdated,
    rows: &ReadRequest,
) -> Result<()> {
    triggers::quiet(&mut session, &[&rows.table.name]).await?;
    session.begin_write(limits::BEGIN_DEADLINE_MS).await?;
    let mut retracted = 0;
    for sql in retraction(fence::LEDGER, job, outdated) {
        retracted += session.quick(&sql, args([])).await?;
    }
    if retracted > 0 {
        for range in row_count::ranges(rows) {
            let (clause, arguments) = filter(&rows.table, &rows.key, &range)?;
            let sql = format!("DELETE FROM {} AS s{clause}", quote(&rows.table.name));
            session.run(&sql, arguments).await?;
        }
    }
    session.commit().await?;
    session.close().await;
    Ok(())
}
