//! The dry run of a resync or adoption: a verification job that also checks lineage and the deletion
//! limit. It changes neither the databases nor the job that would be resynced.

use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::base::failure_json::API_VERSION;
use common::cutover::reverse_replication_plan;
use common::spec::job::{JobSpec, TargetMode};
use common::verify::{RewritePreview, VerifyOptions};
use control::status::JobStatus;
use serde_json::json;

use super::{on_cluster, to_verify_spec};
use crate::cli::{GlobalArgs, OutputFormat, ProgressMode, ResyncArgs};
use crate::cluster_client::ClusterClient;
use crate::commands::job::group::for_each_member;
use crate::embedded::{self, RunOptions, RunOutcome};
use crate::output;
use crate::output::error::Result;
use crate::output::progress::ProgressDisplay;
use crate::signals::Signals;

const WAIT_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Runs `sterna resync --dry-run`.
pub async fn run_on_cluster(
    job: &str,
    args: &ResyncArgs,
    client: &ClusterClient,
    global: &GlobalArgs,
    mut signals: Signals,
) -> Result<u8> {
    let (mut spec, preview) = client.resync_preview(job).await?;
    spec.overrides = args.rewrite.overrides(args.trust_source);
    let spec = comparison_spec(spec, preview);
    let mut progress = ProgressDisplay::new(ProgressMode::Auto, global);
    let spec = on_cluster::submit_or_attach(client, job, spec, &progress).await?;
    let end = tokio::select! {
        status = on_cluster::wait_for_end(client, &spec.name, WAIT_MAX, &mut progress) => Ok(status?),
        stop = signals.wait_for_stop() => Err(stop),
    };
    progress.finish();
    match end {
        Ok(status) => report(&status, global),
        Err(stop) => Ok(on_cluster::report_detached(&spec.name, stop, global)),
    }
}

/// Runs `sterna clone --resync --dry-run`.
pub async fn run_embedded(
    options: RunOptions<'_>,
    global: &GlobalArgs,
    signals: Signals,
) -> Result<u8> {
    let jobs = Box::pin(embedded::resync_preview(&options)).await?;
    let dry_run = async |at: usize| {
        Box::pin(compare(&jobs[at], options.clone(), global, signals.clone())).await
    };
    if options.group.is_none() {
        return dry_run(0).await;
    }
    let names = Vec::from_iter(jobs.iter().map(|(spec, _)| spec.name.clone()));
    for_each_member(&options.spec.name, &names, global, dry_run).await
}

async fn compare(
    (spec, preview): &(JobSpec, RewritePreview),
    options: RunOptions<'_>,
    global: &GlobalArgs,
    signals: Signals,
) -> Result<u8> {
    if let Some(obstacle) = spec.resync_obstacle() {
        return Err(Failure::new(Code::Usage, obstacle));
    }
    let spec = comparison_spec(spec.clone(), preview.clone());
    let state_dir = tempfile::tempdir().map_err(|error| {
        Failure::new(
            Code::StateDirDamaged,
            format!("cannot create a temporary directory: {error}"),
        )
    })?;
    let options = RunOptions {
        spec: &spec,
        state_dir: Some(state_dir.path()),
        complete: false,
        resync: false,
        group: None,
        not_migrated: None,
        dashboard_port: None,
        ..options
    };
    match Box::pin(embedded::run_job(options, global, signals)).await? {
        RunOutcome::Stopped(stop, _) => Ok(embedded::report_stopped(
            stop,
            "nothing was changed",
            None,
            global,
        )),
        RunOutcome::Done(ended) => report(&ended.status, global),
    }
}

fn comparison_spec(mut spec: JobSpec, preview: RewritePreview) -> JobSpec {
    let options = VerifyOptions {
        ignores_schema: spec.is_reverse(),
        preview: Some(preview),
        ..VerifyOptions::default()
    };
    // The expected differences are no reason for an alert.
    spec.notify = None;
    if spec.is_reverse() {
        spec = reverse_replication_plan::verification_spec(spec);
    }
    JobSpec {
        // A resync deletes the extra rows that match a filter, so they must be counted.
        target_mode: TargetMode::default(),
        ..to_verify_spec(spec, options)
    }
}

fn report(status: &JobStatus, global: &GlobalArgs) -> Result<u8> {
    embedded::require_completed(status)?;
    let verdicts = status.verify.iter().flat_map(|verify| &verify.tables);
    let tables = status.tables.iter().zip(verdicts).map(|(table, found)| {
        let counts = found.counts;
        let updated = counts.different + counts.representation + counts.in_flight;
        (
            &table.name,
            [found.at_target.rows, counts.missing, updated, counts.extra],
        )
    });
    if global.output == OutputFormat::Json {
        let tables = Vec::from_iter(tables.map(|(name, [rows, inserted, updated, deleted])| {
            json!({"table": name, "rows": rows, "inserted": inserted, "updated": updated, "deleted": deleted})
        }));
        output::print_json(&json!({
            "api_version": API_VERSION,
            "dry_run": true,
            "source": status.source,
            "target": status.target,
            "tables": tables,
            "notes": status.notes,
            "exit_code": 0,
        }))?;
        return Ok(0);
    }
    let rows = tables.map(|(name, counts)| {
        Vec::from_iter(
            [name.clone()]
                .into_iter()
                .chain(counts.map(output::format_count)),
        )
    });
    let headers = ["TABLE", "#ROWS", "#INSERTED", "#UPDATED", "#DELETED"];
    output::print_line(&output::render_table(&headers, rows.collect()))?;
    for note in &status.notes {
        output::print_line(&format!("note: {note}"))?;
    }
    output::print_line(&format!(
        "\ndry run: nothing was changed in {}",
        status.target
    ))?;
    Ok(0)
}
