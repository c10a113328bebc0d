//! Runs a member's group-wide checks: before it is planned, and again before it switches or completes.

use common::cutover::{CutoverTask, Side};
use common::plan::preflight_result::Check;
use common::schema::Catalog;
use common::spec::group::GroupKind;
use common::spec::job::{FollowMode, JobSpec};
use connector_base::Result;

use crate::databases;
use crate::preflight::group::{merge::MergedSource, server};
use crate::preflight::{self, blocking_error};
use crate::runtime::work_unit_context::TaskContext;

/// Fails if one of the member's checks does, and otherwise returns them.
pub(crate) async fn require_checks(ctx: &TaskContext) -> Result<Vec<Check>> {
    let (job, secrets) = (&ctx.job, &ctx.shared.secrets);
    let members = job.starting_members.iter().cloned();
    let members = Vec::from_iter(members.map(|(source, target)| JobSpec {
        source,
        target,
        ..job.spec.clone()
    }));
    let mut checks = Box::pin(preflight::group::check_endpoints(&members, secrets)).await;
    checks.extend(preflight::group::check_member(&job.spec, secrets).await);
    blocking_error(&checks).map_or(Ok(checks), Err)
}

/// Records the target's other databases, so that a failback can recognize new ones.
pub(crate) async fn record_unrelated_databases(
    ctx: &TaskContext,
    catalog: &mut Catalog,
) -> Result<()> {
    let spec = &ctx.job.spec;
    if let Some(member) = &ctx.job.spec.group
        && let GroupKind::Server(selection) = &member.kind
        && member.is_primary()
        && spec.loads_live_database()
        && spec.follow == FollowMode::Live
    {
        let names = databases::list(&spec.target, selection, &ctx.shared.secrets).await?;
        catalog.findings.unrelated_databases = names;
    }
    Ok(())
}

/// Looks for new databases and diverged reference tables, in a cutover `step` or at completion.
pub(crate) async fn check_again(
    ctx: &TaskContext,
    step: Option<&CutoverTask>,
) -> Result<Option<Check>> {
    let (spec, secrets) = (&ctx.job.spec, &ctx.shared.secrets);
    let active = step.map_or(Side::Source, |step| step.to.other());
    let applies = ctx
        .job
        .spec
        .group
        .as_ref()
        .is_some_and(|member| match &member.kind {
            GroupKind::Server(_) => member.is_primary() && spec.moves_database_of_server(),
            GroupKind::Merge(map) => {
                !member.is_primary() && !map.reference.is_empty() && active == Side::Source
            }
            _ => false,
        });
    if !applies || !spec.loads_live_database() || spec.follow != FollowMode::Live {
        return Ok(None);
    }
    // The group and the addresses of its members change without a new revision of this job.
    let current = Box::pin(ctx.shared.contexts.fetch_current(ctx.lease.job, &ctx.job)).await?;
    let (Some(member), plan) = (&current.spec.group, ctx.plan()?) else {
        return Ok(None);
    };
    match &member.kind {
        GroupKind::Server(selection) => {
            let (side, unrelated) = (
                (active, current.has_switched),
                &plan.strategy.unrelated_databases,
            );
            server::check_new_databases(spec, (member, selection), side, unrelated, secrets).await
        }
        GroupKind::Merge(map) => {
            let sources = current.spec.merged_sources.as_slice();
            let tables = Vec::from_iter(plan.tables.iter().map(|table| &table.source));
            let merge = MergedSource {
                spec,
                member,
                map,
                sources,
                secrets,
            };
            merge.check_reference_tables(&tables).await
        }
        _ => Ok(None),
    }
}

/// Fails if [`check_again`] does.
pub(crate) async fn require_unchanged(ctx: &TaskContext, step: Option<&CutoverTask>) -> Result<()> {
    let check = Box::pin(check_again(ctx, step)).await?;
    blocking_error(check.as_slice()).map_or(Ok(()), Err)
}
