//! Registers a DDL task's session in the fence, and terminates the sessions of older epochs.

use common::fault::Fault;
use common::task::TaskKind;

use super::super::fence;
use super::super::session::{Host, Session};
use crate::connector::recovery::books::gone;
use crate::connector::recovery::{self, turn};
use crate::connector::{DefineWork, Result};
use crate::faults;

/// Registers a DDL task's session in the fence, and terminates the sessions of older epochs. A
/// create task first creates the fence and ledger tables if necessary. Any other task fails if
/// those tables or the job's fence rows are missing, which means that the job has ended.
pub async fn register(session: &mut Session, host: &Host, work: &DefineWork) -> Result<()> {
    if !matches!(work.kind, TaskKind::Create) {
        let books = fence::find(session, host).await?.ok_or_else(gone)?;
        recovery::register(session, &books, work).await?;
        return Ok(());
    }
    faults::point(Fault::CreateBeforeBooks).await?;
    turn::take(session, &work.job, &work.current).await?;
    let books = fence::ensure(session, host, &work.current).await?;
    recovery::register(session, &books, work).await?;
    faults::point(Fault::CreateAfterBooks).await
}
