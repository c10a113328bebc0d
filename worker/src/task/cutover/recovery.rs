//! Reopens the correct database after every Sterna process was lost during a cutover. It needs no job
//! state, because the write blocks record which of them was enabled last.
//!
//! If both sides are blocked, the side that was blocked last is the old side. It has every write,
//! because the new side has not been opened since. The new side's fencing token is first marked as
//! abandoned, so that a job that resumes later cannot open that side too.
//!
//! The members of a group switch in lockstep, so a side that is open for one is the active side of all.

use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::cutover::{Side, WriteBlockMethod};
use common::spec::group::GroupMember;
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
    let token = connector.write_blocker()?.fencing_token(work).await?;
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
    /// Connects to one side and lists its write blocks.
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
        let blocks = match connector.write_blocker()?.gates(role).await? {
            WriteBlockListing::Known(blocks) => blocks,
            WriteBlockListing::Unknown(failure) => return Err(Error::refused(failure)),
        };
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
            active_rows: Default::default(),
            current: LeaseCheck::always(),
        });
        if let Some(work) = &mut block {
            let token = connector.write_blocker()?.fencing_token(work).await?;
            work.turn = token.ok_or_else(|| work.unguarded())?;
        }
        Ok(BlockedSide { connector, block })
    }

    async fn abandon(&self) -> Result<()> {
        let Some(mut work) = self.block.clone() else {
            return Ok(());
        };
        work.turn |= ABANDONED_EPOCH;
        self.connector
            .write_blocker()?
            .raise_fencing_token(&work)
            .await
    }

    async fn open(&self) -> Result<()> {
        match &self.block {
            Some(work) => self.connector.write_blocker()?.open(work).await,
            None => Ok(()),
        }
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
        BlockedPair::inspect_member(spec, None, secrets).await
    }

    async fn inspect_member(
        spec: &JobSpec,
        group: Option<&GroupMember>,
        secrets: &Secrets,
    ) -> Result<BlockedPair> {
        let (source, mut at_source) = BlockedSide::list_blocks(spec, secrets, Side::Source).await?;
        let (target, mut at_target) = BlockedSide::list_blocks(spec, secrets, Side::Target).await?;
        if group.is_some_and(|group| group.delegates_write_block(spec, Side::Source)) {
            at_source.clear();
        } else if group.is_some_and(|group| group.shared_side() == Some(Side::Target)) {
            // The other blocks belong to the other sources.
            at_target.retain(|block| at_source.iter().any(|own| own.job == block.job));
        }
        at_source.retain(|block| !block.is_open);
        at_target.retain(|block| !block.is_open);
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
    fn are_both_blocked(&self) -> bool {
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
        let Some(active) = self.active_side().filter(|_| self.are_both_blocked()) else {
            return Ok(());
        };
        self.side(active.other()).abandon().await?;
        self.side(active).open().await
    }

    fn side(&self, side: Side) -> &BlockedSide {
        match side {
            Side::Source => &self.source,
            Side::Target => &self.target,
        }
    }
}

/// The write blocks of one job, or of all members of a group.
pub struct BlockedJobs {
    pairs: Vec<BlockedPair>,
    active: Option<Side>,
}

impl BlockedJobs {
    /// Reads the write blocks of all databases, without changing anything. The primary comes first.
    pub async fn inspect(jobs: &[JobSpec], secrets: &Secrets) -> Result<BlockedJobs> {
        let (mut pairs, mut open, mut blocked_last) =
            (Vec::<BlockedPair>::new(), Vec::new(), Vec::new());
        for spec in jobs {
            let group = spec.group.as_ref();
            let is_optional = group.is_some_and(|group| group.shared_side().is_none());
            let pair = match BlockedPair::inspect_member(spec, group, secrets).await {
                // The database was created after the group had started.
                Err(error) if is_optional && error.failure.code == Code::NoSuchDatabase => {
                    let (_, blocks) = BlockedSide::list_blocks(spec, secrets, Side::Source).await?;
                    if blocks.iter().any(|block| !block.is_open) {
                        return Err(error);
                    }
                    continue;
                }
                pair => pair?,
            };
            let is_delegated =
                group.is_some_and(|group| group.delegates_write_block(spec, Side::Source));
            let owner = pairs.first().filter(|_| is_delegated).unwrap_or(&pair);
            match (&owner.source.block, &pair.target.block) {
                (None, Some(_)) => open.push(Side::Source),
                (Some(_), None) => open.push(Side::Target),
                _ if pair.are_both_blocked() => blocked_last.extend(pair.active_side()),
                _ => {}
            }
            pairs.push(pair);
        }
        let mut sides = if open.is_empty() { blocked_last } else { open };
        sides.dedup();
        if sides.len() > 1 {
            return Err(several_jobs_error());
        }
        Ok(BlockedJobs {
            pairs,
            active: sides.pop(),
        })
    }

    /// Returns the side that has every write, or `None` if nothing is blocked.
    pub fn active_side(&self) -> Option<Side> {
        self.active
    }

    /// Returns whether a database of the active side rejects writes.
    pub fn is_active_side_blocked(&self) -> bool {
        self.active.is_some_and(|side| {
            self.pairs
                .iter()
                .any(|pair| pair.side(side).block.is_some())
        })
    }

    /// Allows writes in every database of the active side. Idempotent.
    pub async fn reopen(&self) -> Result<()> {
        let Some(active) = self.active.filter(|_| self.is_active_side_blocked()) else {
            return Ok(());
        };
        for pair in &self.pairs {
            pair.side(active.other()).abandon().await?;
        }
        for pair in &self.pairs {
            pair.side(active).open().await?;
        }
        Ok(())
    }
}

/// Compares the task numbers in two fencing tokens.
fn is_later(token: u64, other: u64) -> bool {
    token >> u32::BITS > other >> u32::BITS
}
