//! Cleans up a target when a job ends: terminates the job's sessions, resolves its prepared
//! transactions, fences out late writes, and optionally removes its metadata.
//!
//! The resolve task may itself be stale and wake up after the job was resumed. It therefore
//! registers in the fence like any task, so that its successor can terminate it, and never touches
//! transactions newer than its own fences.

use common::epoch::{Epoch, TxnId};
use common::fault::Fault;
use common::state::Decision;

use super::books::{Books, Claim};
use super::{
    Cleared, Server, SessionId, clear, deadline, decision_of, end, enroll, kill, look_again,
};
use crate::connector::{Error, ResolveWork, Result};
use crate::faults;

/// Runs a resolve task and returns the numbers of committed and rolled-back transactions.
/// Idempotent.
pub async fn run<S: Server>(
    mut server: S,
    books: Option<Books>,
    work: ResolveWork,
) -> Result<(u32, u32)> {
    let mut ended = Cleared::default();
    if let Some(books) = &books {
        let unit = work.task.to_string();
        enroll(&mut server, books, &work.job, &unit, work.epoch, false).await?;
        for task in books.tasks(&mut server, &work.job).await? {
            kill(&mut server, task.session, deadline()).await?;
        }
        settle(&mut server, books, &work, &mut ended).await?;
    }
    faults::point(Fault::ResolveMidway).await?;
    sweep(&mut server, books.as_ref(), &work, &mut ended).await?;
    if let (true, Some(books)) = (work.drop_bookkeeping, &books) {
        faults::point(Fault::ResolveBeforeForget).await?;
        books.forget(&mut server, &work.job).await?;
        faults::point(Fault::ResolveAfterForget).await?;
    }
    Ok((ended.committed, ended.rolled_back))
}

/// Ends each partition's transactions according to the recorded decision and raises its fence.
async fn settle<S: Server>(
    server: &mut S,
    books: &Books,
    work: &ResolveWork,
    ended: &mut Cleared,
) -> Result<()> {
    for unit in &work.units {
        let deadline = deadline();
        let txn = TxnId {
            job: work.job.clone(),
            partition: unit.partition,
            epoch: unit.fence,
        };
        // The partition has no owner from now on, so the fence records no session.
        let claim = Claim {
            epoch: unit.fence,
            session: SessionId::default(),
        };
        loop {
            let cleared = clear(server, books, &txn, (claim, unit.decided), deadline).await?;
            ended.committed += cleared.committed;
            ended.rolled_back += cleared.rolled_back;
            if cleared.raised.is_some() {
                break;
            }
            look_again(deadline, || format!("transaction {txn} timed out waiting for an older transaction of the same \
                 partition to end")).await?;
        }
    }
    Ok(())
}

/// Ends the job's remaining prepared transactions. These normally belong to partitions that another
/// epoch committed, and are rolled back.
async fn sweep<S: Server>(
    server: &mut S,
    books: Option<&Books>,
    work: &ResolveWork,
    ended: &mut Cleared,
) -> Result<()> {
    let deadline = deadline();
    loop {
        let mut listed = server.list().await?;
        listed.retain(|txn| txn.job == work.job);
        let Some(first) = listed.first().map(TxnId::to_string) else {
            return Ok(());
        };
        for txn in &listed {
            let decided = check_is_older(server, books, work, txn).await?;
            let decision = decision_of(txn, decided);
            match (end(server, txn, decision).await?, decision) {
                (true, Decision::Commit) => ended.committed += 1,
                (true, Decision::Abort) => ended.rolled_back += 1,
                (false, _) => {}
            }
        }
        let all = listed.len();
        look_again(deadline, || {
            format!("timed out committing or rolling back {all} prepared transactions, starting \
                 with {first}")
        })
        .await?;
    }
}

/// Fails if the transaction may belong to a newer owner. Otherwise returns the epoch, if any, in
/// which its partition must be committed.
async fn check_is_older<S: Server>(
    server: &mut S,
    books: Option<&Books>,
    work: &ResolveWork,
    txn: &TxnId,
) -> Result<Option<Epoch>> {
    let mut units = work.units.iter();
    match (units.find(|unit| unit.partition == txn.partition), books) {
        (Some(unit), _) if txn.epoch <= unit.fence => Ok(unit.decided),
        (Some(unit), _) => Err(Error::fenced(txn.epoch, unit.fence)),
        // No worker can be writing if the metadata tables do not exist.
        (None, None) => Ok(None),
        (None, Some(books)) => match books.committed(server, txn).await? {
            Some(_) => Ok(None),
            None => Err(Error::fenced(txn.epoch, Epoch(0))),
        },
    }
}
