//! `sterna apply`: submits a job file, or updates the existing job or group to match it.
//!
//! Applying an unchanged file has no effect, so the command can run on a schedule. An existing job
//! with the same name but other database names is an error, because it may belong to another user.
//! Its hosts and accounts can change.

use std::collections::BTreeSet;

use common::base::error_code::{Code, Failure};
use common::engine::server_url::names_same_database;
use common::engine::url_encoding::equal_ignoring_tls;
use common::spec::group::expansion::GroupSpec;
use common::spec::job::{JobSpec, OptionChange, diff_specs, is_same_migration};
use common::spec::job_file::JobDefinition;
use control::state::{Intent, Phase};
use control::status::{JobStatus, SpecStatus};
use serde_json::{Value, json};

use crate::cli::{ApplyArgs, GlobalArgs, OutputFormat};
use crate::cluster_client::{ClusterClient, new_uid};
use crate::config::{job_builder, job_file_reader, job_group};
use crate::output;
use crate::output::error::Result;
use crate::signals::Signals;
use crate::submitted_group::{SubmittedGroup, is_finished};

const COMPLETED_GROUP: &str = "unchanged: the group has already completed; --again runs it again";

/// The result of applying a job file, with a hint for the next command.
struct ApplyOutcome {
    response: Value,
    message: String,
    hint: String,
}

pub async fn run(
    args: ApplyArgs,
    client: &ClusterClient,
    global: &GlobalArgs,
    signals: Signals,
) -> Result<u8> {
    let written = job_file_reader::read_definition(&args.file, &[])?;
    let (spec, group) = match job_builder::resolve_urls(written.clone()) {
        Ok(resolved) if resolved == written => resolved,
        _ if Box::pin(runs_as_written(client, &written, args.again)).await? => written,
        resolved => resolved?,
    };
    let name = &spec.name;
    let done = match &group {
        Some(group) => {
            Box::pin(apply_group(client, &spec, group, args.again, global.quiet)).await?
        }
        None => match find_existing_job(client, &spec).await? {
            None => submit(client, &spec, "submitted").await?,
            Some((job, known)) => reconcile_job(client, &spec, (&job, &known), args.again).await?,
        },
    };
    match (global.output, args.wait_for) {
        // With --wait-for, print only the final status, so that stdout holds one JSON document.
        (OutputFormat::Json, Some(_)) => {}
        (OutputFormat::Json, None) => output::print_json(&done.response)?,
        (OutputFormat::Table, waits) => {
            output::print_line(&format!("job/{name} {}", done.message))?;
            if waits.is_none() {
                // The job is submitted even if its status cannot be read.
                let status = client.job_status(name).await.ok();
                if let Some(queued) = status.and_then(|status| status.queued) {
                    output::print_note(global.quiet, &format!("{name}: {queued}"));
                }
                output::print_note(global.quiet, &done.hint);
            }
        }
    }
    match args.wait_for {
        None => Ok(0),
        Some(phase) => {
            super::wait::wait_for_phase(name, phase, args.timeout, client, global, signals).await
        }
    }
}

/// Returns whether the file describes an existing job or group that inherited no connection settings. Such a job
/// keeps its URLs in every environment, because the workers' policy may allow no others.
async fn runs_as_written(
    client: &ClusterClient,
    (spec, group): &JobDefinition,
    again: bool,
) -> Result<bool> {
    let job = client.find_job(&spec.name).await?;
    let Some(job) = job.filter(|job| job.phase != Phase::Cancelled) else {
        return Ok(false);
    };
    let known = client.spec_status(&spec.name).await?;
    if job.phase == Phase::Completed {
        return Ok(!again && group.is_none() && file_changes(&known, spec).is_empty());
    }
    let mut members = vec![spec.clone()];
    if let Some(group) = group
        && let Some(before) = SubmittedGroup::find(client, &spec.name).await?
    {
        members = before.expand(spec, group, &[])?;
    }
    let (source, target) = (&known.spec.source.url, &known.spec.target.url);
    Ok(members
        .iter()
        .any(|member| member.source.url == *source && member.target.url == *target))
}

/// Returns the status and options of the job with the same name, if it is the same migration and is
/// not cancelled. The cluster reports other name conflicts on submission.
async fn find_existing_job(
    client: &ClusterClient,
    spec: &JobSpec,
) -> Result<Option<(JobStatus, SpecStatus)>> {
    let Some(job) = client.find_job(&spec.name).await? else {
        return Ok(None);
    };
    let known = client.spec_status(&spec.name).await?;
    // A group answers with the options of its primary.
    if known.spec.name != spec.name {
        let what = format!(
            "{:?} is a job group, but the file describes one job",
            spec.name
        );
        return if is_finished(&job) {
            Ok(None)
        } else {
            Err(Failure::new(Code::JobExists, what))
        };
    }
    let is_same = job.phase != Phase::Cancelled && is_same_migration(&known.spec, spec);
    let is_active = !matches!(job.phase, Phase::Completed | Phase::Cancelled);
    if is_active && !is_same && known.spec.moves_rows() {
        return Err(url_conflict(&known.spec, spec));
    }
    // A completed job cannot verify a new URL, which may therefore lead to other data.
    let has_same_urls = equal_ignoring_tls(&known.spec.source.url, &spec.source.url)
        && equal_ignoring_tls(&known.spec.target.url, &spec.target.url);
    Ok((is_same && (is_active || has_same_urls)).then_some((job, known)))
}

/// The error for a job file whose databases differ from those of the active job with the same name.
fn url_conflict(existing: &JobSpec, requested: &JobSpec) -> Failure {
    let mut what = format!("job {:?} exists with different URLs", requested.name);
    for (key, old, new) in [
        ("source.url", &existing.source.url, &requested.source.url),
        ("target.url", &existing.target.url, &requested.target.url),
    ] {
        if !names_same_database(old, new) {
            what.push_str(&format!(
                "\n{key} is {old} in the job and {new} in the file"
            ));
        }
    }
    Failure::new(Code::JobExists, what)
        .fix("to update the job, restore the engine, database and schema in its URLs")
        .fix("to start a separate job, choose a different name")
}

/// Returns the options that changed in the file since it was last applied, ignoring overrides from
/// `sterna set`.
fn file_changes(known: &SpecStatus, spec: &JobSpec) -> Vec<OptionChange> {
    let mut declared = known.spec.clone();
    if let Some(throttle) = &known.declared_throttle {
        declared.throttle.clone_from(throttle);
    }
    diff_specs(&declared, spec)
}

/// Updates the job with the file's options. Overrides from `sterna set` remain until the file's
/// throttling settings change.
async fn amend(client: &ClusterClient, known: &SpecStatus, spec: &JobSpec) -> Result<JobStatus> {
    if known.declared_throttle.as_ref() != Some(&spec.throttle) {
        return client.amend(&spec.name, spec).await;
    }
    let amended = JobSpec {
        throttle: known.spec.throttle.clone(),
        ..spec.clone()
    };
    client
        .amend_if(&spec.name, &amended, Some(&known.spec))
        .await
}

async fn submit(client: &ClusterClient, spec: &JobSpec, message: &str) -> Result<ApplyOutcome> {
    let answer = client.submit(spec, &new_uid()).await?;
    let name = &spec.name;
    Ok(ApplyOutcome {
        response: json!(answer),
        message: message.to_owned(),
        hint: format!("next: sterna status -j {name}   or   sterna wait -j {name}"),
    })
}

async fn reconcile_job(
    client: &ClusterClient,
    spec: &JobSpec,
    (job, known): (&JobStatus, &SpecStatus),
    again: bool,
) -> Result<ApplyOutcome> {
    let name = &spec.name;
    let changed = file_changes(known, spec);
    let names: Vec<String> = changed.iter().map(ToString::to_string).collect();
    let names = names.join(", ");
    // Options that affect only how rows are copied do not invalidate a completed copy.
    let as_copied = changed.iter().all(|change| change.at_any_time);
    if job.phase == Phase::Completed && again {
        return submit(client, spec, "submitted again").await;
    }
    if job.phase == Phase::Completed && as_copied {
        let message = match changed.as_slice() {
            [] => "unchanged: the job has already completed".to_owned(),
            _ => format!("has already completed: changing {names} has no effect"),
        };
        let next = format!("to run job {name} again: sterna apply --again -f FILE");
        return Ok(ApplyOutcome {
            response: json!(job),
            message,
            hint: next,
        });
    }
    if job.phase == Phase::Completed {
        let message = format!("submitted again: {names} changed after the job completed");
        return submit(client, spec, &message).await;
    }
    let state = match (job.phase, job.intent) {
        (phase, Intent::Pause) if phase != Phase::Failed => format!("paused ({phase})"),
        (phase, _) => phase.to_string(),
    };
    if changed.is_empty() {
        let next = match (job.phase, job.intent) {
            (Phase::Failed, _) | (_, Intent::Pause) => format!("next: sterna resume -j {name}"),
            _ => format!("next: sterna status -j {name}   or   sterna wait -j {name}"),
        };
        return Ok(ApplyOutcome {
            response: json!(job),
            message: format!("unchanged: the job is {state}"),
            hint: next,
        });
    }
    let answer = amend(client, known, spec)
        .await
        .map_err(add_restart_remedies)?;
    let mut message = format!("changed: {names}");
    if job.phase == Phase::Failed {
        client.set_intent(name, "run").await?;
        message.push_str("; the job was resumed");
    }
    Ok(ApplyOutcome {
        response: json!(answer),
        message,
        hint: format!("next: sterna status -j {name}   or   sterna wait -j {name}"),
    })
}

async fn apply_group(
    client: &ClusterClient,
    template: &JobSpec,
    group: &GroupSpec,
    again: bool,
    quiet: bool,
) -> Result<ApplyOutcome> {
    let name = &template.name;
    group.validate(template)?;
    let listed = list_databases(template, group).await;
    let before = SubmittedGroup::find(client, name).await?;
    let mut message = None;
    if let Some(before) = &before {
        // The source may be retired by now.
        let wanted = before.expand(template, group, listed.as_deref().unwrap_or_default());
        if before.unfinished().next().is_some() {
            if let Err(failure) = &listed {
                output::print_note(
                    quiet,
                    &format!(
                        "warning: could not look for new databases: {}",
                        failure.what
                    ),
                );
            }
            let updated = Box::pin(update_group(client, before, &wanted?, quiet)).await;
            message = Some(updated.map_err(add_restart_remedies)?);
        } else if before.is_completed()
            && !again
            && Box::pin(is_already_copied(client, &wanted?)).await?
        {
            message = Some(COMPLETED_GROUP.to_owned());
        }
    }
    let message = match message {
        Some(message) => message,
        None => {
            let members = group.expand(template, &listed?)?;
            client.submit_group(&members, &new_uid()).await?;
            format!(
                "submitted with {}",
                output::plural(members.len() as u64, "member")
            )
        }
    };
    let status = client.job_status(name).await?;
    Ok(ApplyOutcome {
        response: json!(status),
        message,
        hint: format!("next: sterna status -j {name}   or   sterna wait -j {name}"),
    })
}

/// Lists a server's databases from this host, which may lack the workers' secrets.
async fn list_databases(template: &JobSpec, group: &GroupSpec) -> Result<Vec<String>> {
    if group.endpoint_role().is_some() {
        return Ok(Vec::new());
    }
    let mut local = (template.clone(), None);
    let reference = local.0.source.password.take();
    let secrets = job_builder::resolve_connections(&mut local)?;
    let (mut local, _) = local;
    if let Some(reference) = reference
        && (local.source.password.is_none() || secrets.find(&reference).is_ok())
    {
        local.source.password = Some(reference);
    }
    let listed = job_group::list_databases(&local, group, &secrets).await;
    listed.map_err(|failure| {
        failure.fix(
            "`sterna apply` lists the databases from this host: set STERNA_SOURCE_PASSWORD, or name \
             each database in `databases.include`, which needs no connection",
        )
    })
}

/// Returns whether the file still describes the copies that the known members have made.
/// A database that was created since then does not make a scheduled `sterna apply` copy all again.
async fn is_already_copied(client: &ClusterClient, wanted: &[JobSpec]) -> Result<bool> {
    let mut completed = false;
    for spec in wanted {
        if client.find_job(&spec.name).await?.is_none() {
            continue;
        }
        match find_existing_job(client, spec).await? {
            Some((job, known))
                if job.phase == Phase::Completed
                    && file_changes(&known, spec)
                        .iter()
                        .all(|change| change.at_any_time) =>
            {
                completed = true
            }
            _ => return Ok(false),
        }
    }
    Ok(completed)
}

/// Updates an unfinished group, and describes the result.
async fn update_group(
    client: &ClusterClient,
    before: &SubmittedGroup,
    wanted: &[JobSpec],
    quiet: bool,
) -> Result<String> {
    let pairs = before.pair_with(wanted)?;
    let mut known = Vec::new();
    for (_, spec) in &pairs {
        known.extend(
            find_existing_job(client, spec)
                .await?
                .map(|(_, known)| (known, *spec)),
        );
    }
    let mut changed = BTreeSet::new();
    for (known, spec) in &known {
        let changes = file_changes(known, spec);
        if !changes.is_empty() {
            amend(client, known, spec).await?;
            changed.extend(changes.iter().map(ToString::to_string));
        }
    }
    let report = |text: &str| output::print_note(quiet, text);
    if before.update_members(client, wanted, report).await? {
        changed.insert("members".to_owned());
    }
    if changed.is_empty() {
        return Ok("unchanged".to_owned());
    }
    let mut message = format!("changed: {}", Vec::from_iter(changed).join(", "));
    for (job, _) in pairs.iter().filter(|(job, _)| job.phase == Phase::Failed) {
        client.set_intent(&job.job, "run").await?;
        message += &format!("; {} was resumed", job.job);
    }
    Ok(message)
}

fn add_restart_remedies(failure: Failure) -> Failure {
    match failure.code {
        Code::OptionFixed => failure
            .fix(
                "to continue the job, restore the original values of these options in the job \
                 file",
            )
            .fix("to start over, cancel the job with `sterna cancel`, then apply the file again"),
        _ => failure,
    }
}
