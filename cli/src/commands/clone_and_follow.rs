//! `sterna clone` and `sterna follow`: run one migration on an embedded cluster in this process,
//! and print its report.

use common::archive::is_archive;
use common::base::error_code::{Code, Failure};
use common::base::remedy::RunMode;
use common::cdc::FollowMode;
use common::spec::job::{JobSpec, VerifyMode};
use connector_base::shared::connection::secrets::Secrets;
use control::status::{JobStatus, TableStatus};

use super::backup_selection::find_job_backup;
use super::incremental_backup::{self, IncrementalReport};
use super::verify::resync_dry_run;
use crate::cli::{CloneArgs, GlobalArgs, OutputFormat};
use crate::config::{job_builder, job_group};
use crate::embedded::group::GroupRun;
use crate::embedded::{self, FinishedJob, RunOptions, RunOutcome};
use crate::output::error::Result;
use crate::output::{self, migration_report, omission_file};
use crate::signals::Signals;

pub async fn run(
    args: CloneArgs,
    from: Option<&str>,
    global: &GlobalArgs,
    signals: Signals,
) -> Result<u8> {
    let ((spec, group), secrets) = job_builder::build_definition(&args.job, from)?;
    let Some(group) = group else {
        return run_spec(args, (spec, secrets), global, signals).await;
    };
    group.validate(&spec)?;
    let databases = job_group::list_databases(&spec, &group, &secrets).await;
    let group = GroupRun {
        spec: group,
        databases,
    };
    let options = RunOptions {
        group: Some(&group),
        ..run_options(&args, &spec, &secrets)
    };
    Box::pin(run_or_cancel(&args, options, global, signals)).await
}

/// Runs or cancels a job that was already built from the arguments, and prints the result.
pub async fn run_spec(
    args: CloneArgs,
    (spec, secrets): (JobSpec, Secrets),
    global: &GlobalArgs,
    signals: Signals,
) -> Result<u8> {
    let options = run_options(&args, &spec, &secrets);
    Box::pin(run_or_cancel(&args, options, global, signals)).await
}

async fn run_or_cancel(
    args: &CloneArgs,
    options: RunOptions<'_>,
    global: &GlobalArgs,
    signals: Signals,
) -> Result<u8> {
    let (spec, secrets) = (options.spec, options.secrets.clone());
    if args.complete && spec.follow != FollowMode::Live {
        let what = "--complete applies only to a CDC job: add --follow";
        return Err(Failure::new(Code::Usage, what));
    }
    if args.rewrite.dry_run {
        return Box::pin(resync_dry_run::run_embedded(options, global, signals)).await;
    }
    if args.cancel {
        let ended = embedded::cancel_job(options, global, signals).await?;
        output::print_line(if ended {
            "cancelled: committed rows remain on the target, and the job's resources on the \
             source were released"
        } else {
            "there is no job to cancel for this source and target"
        })?;
        return Ok(0);
    }
    let outcome = embedded::run_job(options, global, signals).await?;
    report_outcome(outcome, (spec, &secrets), global).await
}

pub fn run_options<'a>(
    args: &'a CloneArgs,
    spec: &'a JobSpec,
    secrets: &Secrets,
) -> RunOptions<'a> {
    RunOptions {
        spec,
        secrets: secrets.clone(),
        group: None,
        workers: args.job.workers,
        slots: args.job.slots,
        state_dir: args.state_dir.as_deref(),
        is_named: args.job.file.is_some(),
        progress: args.progress,
        complete: args.complete,
        yes: args.yes,
        reload: &args.reload,
        resync: args.resync,
        overrides: args.rewrite.overrides(args.trust_source),
        not_migrated: args.not_migrated.as_deref(),
        dashboard_port: (!args.no_dashboard).then_some(args.dashboard_port),
    }
}

/// Prints the result of a run and returns the exit status.
pub async fn report_outcome(
    outcome: RunOutcome,
    (spec, secrets): (&JobSpec, &Secrets),
    global: &GlobalArgs,
) -> Result<u8> {
    match outcome {
        RunOutcome::Stopped(stop, held) => {
            let message = "committed rows are kept";
            Ok(embedded::report_stopped(stop, message, held, global))
        }
        RunOutcome::Done(ended) => {
            let backup = if is_archive(&spec.target.url) {
                find_job_backup(&spec.target, secrets, &ended.status.uid).await
            } else {
                None
            };
            let since = match &backup {
                Some(backup) => incremental_backup::incremental_report(spec, secrets, backup).await,
                None => None,
            };
            let exit = report_result(&ended, spec, (backup.as_deref(), since), global)?;
            ended.mark_reported();
            Ok(exit)
        }
    }
}

/// Fails if the requested verification is missing. The exception is a table that is
/// still being written to on the source, which the report mentions.
fn require_verified(status: &JobStatus, spec: &JobSpec) -> Result<()> {
    let unverified = |table: &&TableStatus| !table.verified && !table.written_since && !table.gone;
    let names = Vec::from_iter(
        status
            .tables
            .iter()
            .filter(unverified)
            .map(|table| table.name.as_str()),
    );
    if spec.verify != VerifyMode::Full || names.is_empty() {
        Ok(())
    } else if spec.shares_tables() {
        Err(migration_report::unverified_append(status))
    } else {
        Err(Failure::new(Code::NotVerified, names.join(", ")))
    }
}

/// Prints the report of each member and a summary, and returns the exit status.
fn report_group(ended: &FinishedJob, template: &JobSpec, global: &GlobalArgs) -> Result<u8> {
    let (mut reports, mut text) = (Vec::new(), String::new());
    for status in &ended.members {
        let checked =
            embedded::require_completed(status).and_then(|()| require_verified(status, template));
        checked.map_err(|mut failure| {
            failure.what.insert_str(0, &format!("{}: ", status.job));
            failure
        })?;
        reports.push(migration_report::render_json(status, template.verify));
        let report = migration_report::render_text(status, template.verify);
        text += &format!("== {}\n{report}\n\n", status.job);
    }
    text += &output::group::render_members(&ended.status.members);
    let mut json = serde_json::json!(ended.status);
    json["members"] = reports.into();
    if let Some(path) = &ended.omission_file {
        json["report"]["not_migrated_file"] = path.display().to_string().into();
        text += &format!("\nfile      {}", omission_file::describe(path));
    }
    output::print_result(global, &json, &text)?;
    Ok(ended.status.exit_code)
}

/// Prints the final report and returns the exit status. For a copy into an archive, the tuple holds
/// the backup's name and, if it is incremental, its summary.
fn report_result(
    ended: &FinishedJob,
    spec: &JobSpec,
    (backup_name, since): (Option<&str>, Option<IncrementalReport>),
    global: &GlobalArgs,
) -> Result<u8> {
    let (status, file) = (&ended.status, ended.omission_file.as_deref());
    embedded::require_completed(status).map_err(|mut failure| {
        failure.set_remedies(failure.remedies(), RunMode::Embedded);
        if let Some(hint) = embedded::retained_resources(status, spec) {
            if failure.fixes.is_empty() {
                failure.set_remedies(vec![failure.code.remedy()], RunMode::Embedded);
            }
            failure.fixes.push(hint);
        }
        failure
    })?;
    if !ended.members.is_empty() {
        return report_group(ended, spec, global);
    }
    require_verified(status, spec)?;
    match global.output {
        OutputFormat::Json => {
            let mut report = migration_report::render_json(status, spec.verify);
            if let Some(backup) = backup_name {
                report["report"]["backup"] = backup.into();
            }
            if let Some(since) = since {
                report["report"]["changes"] = since.json;
            }
            if let Some(path) = file {
                report["report"]["not_migrated_file"] = path.display().to_string().into();
            }
            output::print_json(&report)?;
        }
        OutputFormat::Table => {
            let backup = backup_name.map(|backup| format!("\nbackup    {backup}"));
            let report = match since {
                Some(since) => [vec![since.text], migration_report::omission_lines(status)]
                    .concat()
                    .join("\n"),
                None => migration_report::render_text(status, spec.verify),
            };
            output::print_line(&format!("{report}{}", backup.unwrap_or_default()))?;
            if let Some(path) = file {
                output::print_line(&format!("file      {}", omission_file::describe(path)))?;
            }
        }
    }
    Ok(status.exit_code)
}
