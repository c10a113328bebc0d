//! Orders the DDL of a merge's members, which load the same tables.
//!
//! A member defines objects only when all members have reached the same stage, and after the earlier
//! ones. So each object is created once, keys are built and validated on consistent rows, and no
//! trigger fires on a copied row. A cutover has its own barriers, between which the members take turns.
//! Their reloads, which create and fill new tables in place, run one at a time.
//!
//! Shards, split or merged, start their final verification only when all have received their last row.
//! The members of a split or a live server write nothing until the primary has checked the group.

use crate::state::{Job, Phase, Stage, State};
use common::cutover::{CutoverOperation, Side};
use common::protocol::task::TaskKind;
use common::spec::job::FollowMode;

/// Returns the member that must make progress before `job` may start a task.
pub(super) fn awaited_member<'a>(state: &'a State, job: &Job) -> Option<&'a Job> {
    if job.spec.is_reload() && job.spec.is_merged() {
        return member_with_earlier_reload(state, job).filter(|_| job.ending().is_none());
    }
    if job.spec.fills_shard() && job.leads_cutover() && lifts_source(job) {
        // The primary's write block keeps the source from issuing keys that another shard has used.
        let members = state.group_members(&job.group()?.name).into_iter();
        return members
            .skip(1)
            .map(|(_, member)| member)
            .find(|member| lifts_source(member));
    }
    let starts_together = || {
        job.spec.fills_shard() || (job.spec.follow == FollowMode::Live && job.spec.moves_server())
    };
    if job.phase() == Phase::Creating
        && job.is_group_member()
        && job.ending().is_none()
        && starts_together()
    {
        let (_, primary) = *state.group_members(&job.group()?.name).first()?;
        return primary.plan.is_none().then_some(primary);
    }
    let verifies = job.phase() == Phase::Verifying && job.spec.verifies_placement();
    let group = job.group().filter(|_| {
        (job.spec.is_merged() || verifies) && job.is_group_member() && job.ending().is_none()
    })?;
    let index = |other: &Job| other.group().map_or(0, |group| group.index);
    let members = state.group_members(&group.name).into_iter();
    let mut others = members
        .map(|(_, member)| member)
        .filter(|member| index(member) != group.index);
    if job.is_cutting_over() {
        let is_ahead =
            |other: &&Job| runs_ddl(other) || (index(other) < group.index && awaits_ddl(other));
        return others
            .find(is_ahead)
            .filter(|_| awaits_ddl(job) && !runs_ddl(job));
    }
    let mut others = others.filter(|other| !other.is_finished());
    match progress(job) {
        own @ ((Stage::Creating | Stage::Indexing, _) | (Stage::Following, true)) => {
            others.find(|other| (progress(other), index(other)) < (own, group.index))
        }
        (Stage::Verifying, _) if verifies => others.find(|other| other.stage < Stage::Verifying),
        _ => None,
    }
}

/// Returns the member whose reload is the oldest in the group, unless that is `reload` itself.
fn member_with_earlier_reload<'a>(state: &'a State, reload: &Job) -> Option<&'a Job> {
    let own = reload.spec.reloaded_job()?;
    let members = state.members_with(own);
    let first = state
        .active_jobs()
        .filter_map(|(_, job)| job.spec.reload())
        .find(|reload| members.contains(&reload.of))?;
    state.job(first.of).filter(|_| first.of != own)
}

/// Returns the job's stage, and whether it has applied its last change so that only DDL remains.
fn progress(job: &Job) -> (Stage, bool) {
    match job.stage {
        Stage::Indexing if job.syncs.is_running() => (Stage::Copying, false),
        Stage::Following => (
            Stage::Following,
            job.should_finish() && (runs_ddl(job) || awaits_ddl(job)),
        ),
        stage => (stage, false),
    }
}

fn lifts_source(job: &Job) -> bool {
    let lift = CutoverOperation::Lift { side: Side::Source };
    let mut tasks = job.units.waiting_tasks().chain(job.units.leased_tasks());
    tasks.any(|(_, task)| matches!(&task.kind, TaskKind::Cutover(step) if step.act == lift))
}

fn runs_ddl(job: &Job) -> bool {
    job.units.leased_tasks().any(|(_, task)| is_ddl(&task.kind))
}

/// A rollback's other tasks, which reopen the source and resume clients, never wait.
fn awaits_ddl(job: &Job) -> bool {
    let kinds = job.units.waiting_tasks().map(|(_, task)| &task.kind);
    let mut kinds = kinds
        .filter(|kind| !kind.is_endless() && !kind.is_background())
        .peekable();
    kinds.peek().is_some() && kinds.all(is_ddl)
}

fn is_ddl(kind: &TaskKind) -> bool {
    use CutoverOperation::{Arm, CheckDefinitions, Settle, TakeBack};
    match kind.first_member() {
        TaskKind::Cutover(step) => {
            step.to == Side::Target
                && matches!(step.act, CheckDefinitions | Arm | Settle | TakeBack)
        }
        TaskKind::Index { .. }
        | TaskKind::ForeignKeys { .. }
        | TaskKind::Objects
        | TaskKind::LargeObjects { .. }
        | TaskKind::TakeBack => true,
        _ => false,
    }
}
