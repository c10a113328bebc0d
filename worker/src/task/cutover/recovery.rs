//! Reopens the correct database after every Sterna process was lost during a cutover. It needs no job
//! state, because the write blocks record which of them was enabled last.
//!
//! If both sides are blocked, the side that was blocked last is the old side. It has every write,
//! because the new side has not been opened since. The new side's fencing token is first marked as
//! abandoned, so that a job that resumes later cannot open that side too.

use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::cutover::{Side, WriteBlockMethod};
use common::spec::job::JobSpec;
use connector_base::api::write_block::{InstalledWriteBlock, WriteBlockListing};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{Connector, Error, LeaseCheck, Result, Role, WriteBlockRequest};

use crate::connector;

/// The epoch in the fencing token of an abandoned side. No lease reaches it, and the tasks of a later
/// attempt still have higher tokens.
const ABANDONED_EPOCH: u64 = u32::MAX as u64;

/// Fails if the interrupted attempt that was about to open this side has been abandoned.
pub(super) async fn ensure_not_abandoned(
    connector: &dyn Connector,
    work: &WriteBlockRequest,
) -> Result<()> {
    let token = connector.guardable()?.fencing_token(work).await?;
    if token.is_none_or(|token| token & ABANDONED_EPOCH != ABANDONED_EPOCH) {
        return Ok(());
    }
    let what = format!(
        "the {} stays blocked, because `sterna operator unblock` has reopened the other side",
        work.end.word()
    );
    Err(Error::permanent(Code::CutoverAborted, what))
}

/// The write blocks of a source and its target.
pub struct BlockedPair {
    source: BlockedSide,
    target: BlockedSide,
}

struct BlockedSide {
    connector: Box<dyn Connector>,
    /// The enabled write block, with its current fencing token.
    block: Option<WriteBlockRequest>,
}

impl BlockedSide {
    /// Connects to one side and lists its enabled write blocks.
    async fn list_blocks(
        spec: &JobSpec,
        secrets: &Secrets,
        side: Side,
    ) -> Result<(Box<dyn Connector>, Vec<InstalledWriteBlock>)> {
        let (endpoint, role) = match side {
            Side::Source => (&spec.source, Role::Source),
            Side::Target => (&spec.target, Role::Target),
        };
        let connector = connector::open(endpoint, secrets)?;
        let mut blocks = match connector.guardable()?.gates(role).await? {
            WriteBlockListing::Known(blocks) => blocks,
            WriteBlockListing::Unknown(failure) => return Err(Error::refused(failure)),
        };
        blocks.retain(|block| !block.is_open);
        Ok((connector, blocks))
    }

    async fn inspect(
        spec: &JobSpec,
        side: Side,
        connector: Box<dyn Connector>,
        mut blocks: Vec<InstalledWriteBlock>,
    ) -> Result<BlockedSide> {
        if blocks.len() > 1 {
            return Err(several_jobs_error());
        }
        let mut block = blocks.pop().map(|block| WriteBlockRequest {
            job: JobUid(block.job),
            name: spec.name.clone(),
            end: side.end(),
            turn: 0,
            tables: Vec::new(),
            stop: WriteBlockMethod::Triggers,
            current: LeaseCheck::always(),
        });
        if let Some(work) = &mut block {
            let token = connector.guardable()?.fencing_token(work).await?;
            work.turn = token.ok_or_else(|| work.unguarded())?;
        }
        Ok(BlockedSide { connector, block })
    }
}

fn several_jobs_error() -> Error {
    let what = "the write blocks belong to different jobs, so the active side cannot be determined; \
         nothing was changed";
    let fix = "resume each job, or remove the write blocks as docs/operations/troubleshooting.md describes";
    Error::refused(Failure::new(Code::WrongState, what).fix(fix))
}

impl BlockedPair {
    /// Reads the write blocks of both databases, without changing anything.
    pub async fn inspect(spec: &JobSpec, secrets: &Secrets) -> Result<BlockedPair> {
        let (source, mut at_source) = BlockedSide::list_blocks(spec, secrets, Side::Source).await?;
        let (target, mut at_target) = BlockedSide::list_blocks(spec, secrets, Side::Target).await?;
        // Tenants that moved earlier stay blocked on one side. Only an interrupted job blocks both.
        let jobs = at_source.iter().map(|block| block.job.clone());
        let interrupted =
            Vec::from_iter(jobs.filter(|job| at_target.iter().any(|block| block.job == *job)));
        if !interrupted.is_empty() {
            at_source.retain(|block| interrupted.contains(&block.job));
            at_target.retain(|block| interrupted.contains(&block.job));
        }
        let source = BlockedSide::inspect(spec, Side::Source, source, at_source).await?;
        let target = BlockedSide::inspect(spec, Side::Target, target, at_target).await?;
        match (&source.block, &target.block) {
            (Some(left), Some(right)) if left.job != right.job => Err(several_jobs_error()),
            _ => Ok(BlockedPair { source, target }),
        }
    }

    /// Returns whether neither side accepts writes.
    pub fn are_both_blocked(&self) -> bool {
        self.source.block.is_some() && self.target.block.is_some()
    }

    /// Returns the side that has every write, or `None` if neither is blocked.
    pub fn active_side(&self) -> Option<Side> {
        match (&self.source.block, &self.target.block) {
            (None, None) => None,
            (Some(source), Some(target)) if is_later(source.turn, target.turn) => {
                Some(Side::Source)
            }
            (None, Some(_)) => Some(Side::Source),
            (Some(_), _) => Some(Side::Target),
        }
    }

    /// Allows writes on the active side if both sides are blocked. Idempotent.
    pub async fn reopen(&self) -> Result<()> {
        let (active, inactive) = match self.active_side() {
            Some(Side::Source) => (&self.source, &self.target),
            _ => (&self.target, &self.source),
        };
        let (Some(open), Some(abandoned)) = (&active.block, &inactive.block) else {
            return Ok(());
        };
        let abandoned = WriteBlockRequest {
            turn: abandoned.turn | ABANDONED_EPOCH,
            ..abandoned.clone()
        };
        let guard = inactive.connector.guardable()?;
        guard.raise_fencing_token(&abandoned).await?;
        active.connector.guardable()?.open(open).await
    }
}

/// Compares the task numbers in two fencing tokens.
fn is_later(token: u64, other: u64) -> bool {
    token >> u32::BITS > other >> u32::BITS
}
