//! Cleans up a target when a job ends: terminates the job's sessions, resolves its prepared
//! transactions, fences out late writes, and optionally removes its metadata.
//!
//! The resolve task may itself be stale and wake up after the job was resumed. It therefore
//! registers in the fence like any task, so that its successor can terminate it, and never touches
//! transactions newer than its own fences.

use common::base::fault_injection::Fault;
use common::protocol::lease::Decision;
use common::protocol::lease::{Epoch, TxnId};

use super::metadata_tables::{FenceClaim, MetadataTables};
use super::{
    RecoveryPass, RecoverySession, SessionId, claim_fence, decision_of, end_transaction,
    kill_session, recover_partition, recovery_deadline, wait_before_retry,
};
use crate::shared::fault_injection;
use crate::{Error, ResolveRequest, Result};

/// Runs a resolve task and returns the numbers of committed and rolled-back transactions.
/// Idempotent.
pub async fn run<S: RecoverySession>(
    mut server: S,
    metadata: Option<MetadataTables>,
    work: ResolveRequest,
) -> Result<(u32, u32)> {
    let mut ended = RecoveryPass::default();
    if let Some(metadata) = &metadata {
        let unit = work.task.to_string();
        claim_fence(&mut server, metadata, &work.job, &unit, work.epoch, false).await?;
        for task in metadata.task_owners(&mut server, &work.job).await? {
            kill_session(&mut server, task.session, recovery_deadline()).await?;
        }
        resolve_partitions(&mut server, metadata, &work, &mut ended).await?;
    }
    fault_injection::point(Fault::ResolveMidway).await?;
    resolve_remaining(&mut server, metadata.as_ref(), &work, &mut ended).await?;
    if let (true, Some(metadata)) = (work.drop_bookkeeping, &metadata) {
        fault_injection::point(Fault::ResolveBeforeForget).await?;
        metadata.remove_job(&mut server, &work.job).await?;
        fault_injection::point(Fault::ResolveAfterForget).await?;
    }
    Ok((ended.committed, ended.rolled_back))
}

/// Ends each partition's transactions according to the recorded decision and raises its fence.
async fn resolve_partitions<S: RecoverySession>(
    server: &mut S,
    metadata: &MetadataTables,
    work: &ResolveRequest,
    ended: &mut RecoveryPass,
) -> Result<()> {
    for unit in &work.units {
        let deadline = recovery_deadline();
        let txn = TxnId {
            job: work.job.clone(),
            partition: unit.partition,
            epoch: unit.fence,
        };
        // The partition has no owner from now on, so the fence records no session.
        let claim = FenceClaim {
            epoch: unit.fence,
            session: SessionId::default(),
        };
        loop {
            let cleared =
                recover_partition(server, metadata, &txn, (claim, unit.decided), deadline).await?;
            ended.committed += cleared.committed;
            ended.rolled_back += cleared.rolled_back;
            if cleared.raised.is_some() {
                break;
            }
            wait_before_retry(deadline, || {
                format!(
                    "transaction {txn} timed out waiting for an older transaction of the same \
                 partition to end"
                )
            })
            .await?;
        }
    }
    Ok(())
}

/// Ends the job's remaining prepared transactions. These normally belong to partitions that another
/// epoch committed, and are rolled back.
async fn resolve_remaining<S: RecoverySession>(
    server: &mut S,
    metadata: Option<&MetadataTables>,
    work: &ResolveRequest,
    ended: &mut RecoveryPass,
) -> Result<()> {
    let deadline = recovery_deadline();
    loop {
        let mut listed = server.list_prepared().await?;
        listed.retain(|txn| txn.job == work.job);
        let Some(first) = listed.first().map(TxnId::to_string) else {
            return Ok(());
        };
        for txn in &listed {
            let decided = check_is_older(server, metadata, work, txn).await?;
            let decision = decision_of(txn, decided);
            match (end_transaction(server, txn, decision).await?, decision) {
                (true, Decision::Commit) => ended.committed += 1,
                (true, Decision::Abort) => ended.rolled_back += 1,
                (false, _) => {}
            }
        }
        let all = listed.len();
        wait_before_retry(deadline, || {
            format!(
                "timed out committing or rolling back prepared transactions ({all}), starting \
                 with {first}"
            )
        })
        .await?;
    }
}

/// Fails if the transaction may belong to a newer owner. Otherwise returns the epoch, if any, in
/// which its partition must be committed.
async fn check_is_older<S: RecoverySession>(
    server: &mut S,
    metadata: Option<&MetadataTables>,
    work: &ResolveRequest,
    txn: &TxnId,
) -> Result<Option<Epoch>> {
    let mut units = work.units.iter();
    match (units.find(|unit| unit.partition == txn.partition), metadata) {
        (Some(unit), _) if txn.epoch <= unit.fence => Ok(unit.decided),
        (Some(unit), _) => Err(Error::fenced(txn.epoch, unit.fence)),
        // No worker can be writing if the metadata tables do not exist.
        (None, None) => Ok(None),
        (None, Some(metadata)) => match metadata.committed_epoch(server, txn).await? {
            Some(_) => Ok(None),
            None => Err(Error::fenced(txn.epoch, Epoch(0))),
        },
    }
}
