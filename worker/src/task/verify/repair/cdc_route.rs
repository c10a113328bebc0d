//! The record with which a live CDC job announces itself on its target. It stops a repair that does
//! not know the job, and would write rows that the job then writes again.

use common::base::error_code::{Code, Failure};
use common::cdc::FollowMode;
use common::engine::server_url::names_same_database;
use common::spec::job::Endpoint;
use connector_base::api::change_stream_and_applier::{ROUTE_LANE, StoredCheckpoints};
use connector_base::{Error, Result};

use crate::runtime::work_unit_context::TaskContext;

/// The job's name and the URLs of its source and target, which contain no passwords.
type Route = [String; 3];

/// Returns the lane and text that a CDC task must store, unless they are stored already.
pub(crate) fn missing_record(
    ctx: &TaskContext,
    stored: &StoredCheckpoints,
) -> Option<(u32, String)> {
    let spec = &ctx.job.spec;
    let is_live = spec.follow == FollowMode::Live && !spec.is_reload() && !spec.target.is_archive();
    let route: Route = [&spec.name, &spec.source.url, &spec.target.url].map(String::clone);
    let text = serde_json::to_string(&route).ok()?;
    (is_live && stored.lanes.get(&ROUTE_LANE) != Some(&text)).then_some((ROUTE_LANE, text))
}

/// Fails a repair if a job that its client has not found replicates the same databases.
pub(crate) async fn ensure_no_unknown_job(ctx: &TaskContext) -> Result<()> {
    let spec = &ctx.job.spec;
    let Some(repair) = spec.repair() else {
        return Ok(());
    };
    if repair.dry_run || repair.knows_cdc_job || spec.overwrite_active_target {
        return Ok(());
    }
    // A host has many names, but shards that are merged may differ only in their hosts.
    let may_merge = spec.has_filters() || !repair.shared_tables.is_empty();
    let is_same = |[_, source, target]: &Route| {
        names_same_database(source, &spec.source.url)
            && names_same_database(target, &spec.target.url)
            && (!may_merge || spec.source.is_same_database(&Endpoint::new(source)))
    };
    let target = ctx.target()?;
    let records = target.writable()?.lane_of_all_jobs(ROUTE_LANE).await?;
    let mut routes = records
        .iter()
        .filter_map(|text| serde_json::from_str::<Route>(text).ok());
    let Some([name, ..]) = routes.find(is_same) else {
        return Ok(());
    };
    let what = format!(
        "job {name} replicates to this target and must perform the repair, but its coordinator was not found"
    );
    let failure = Failure::new(Code::WrongState, what)
        .fix(format!(
            "repair with a plan from that job's cluster: sterna -C ADDRESS verify -j {name} --plan repair.json"
        ))
        .fix("if the job will never run again, add --overwrite-active-target");
    Err(Error::refused(failure))
}
