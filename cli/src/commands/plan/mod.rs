//! `sterna plan`: inspects source and target, and prints what a job would do. Changes nothing,
//! stores no state and needs no cluster.

mod capability_output;
mod estimate;
mod json_output;
mod plan_and_blockers;
mod scope_output;
mod text_output;

use common::base::error_code::Failure;
use common::base::failure_json::API_VERSION;
use common::plan::objects::omission_script::OmissionScript;
use common::plan::preflight_result::CheckOutcome;
use common::spec::group::GroupKind;
use common::spec::job::JobSpec;
use connector_base::shared::connection::secrets::Secrets;
use serde_json::json;
use worker::preflight::{self, plan_preview};

use self::plan_and_blockers::PlanReport;
use crate::cli::{GlobalArgs, OutputFormat, PlanArgs};
use crate::config::job_group;
use crate::logging;
use crate::output::error::{self, Result};
use crate::output::{self, omission_file};
use crate::signals::Signals;

pub async fn run(args: PlanArgs, global: &GlobalArgs, mut signals: Signals) -> Result<u8> {
    let previewing = async {
        let (jobs, secrets) = job_group::build_jobs(&args.job).await?;
        let reports = preview_all(&jobs, &secrets, args.job.workers * args.job.slots).await?;
        Ok::<_, Failure>((jobs, reports))
    };
    let (jobs, reports) = tokio::select! {
        seen = Box::pin(previewing) => seen?,
        stop = signals.wait_for_stop() => return Ok(stop.exit_code()),
    };
    let group = jobs.first().and_then(|spec| spec.group.as_ref());
    let plans = Vec::from_iter(reports.iter().zip(&jobs));
    if let Some(path) = &args.not_migrated
        && reports.iter().any(|report| report.plan.is_some())
    {
        let is_server = group.is_some_and(|group| matches!(group.kind, GroupKind::Server(_)));
        let mut all = OmissionScript::default();
        for (report, spec) in &plans {
            if let Some(plan) = &report.plan {
                omission_file::append(
                    &mut all,
                    OmissionScript::from_plan(plan),
                    is_server.then_some(spec.name.as_str()),
                );
            }
        }
        omission_file::write(path, &all)?;
        output::print_note(global.quiet, &omission_file::describe(path));
    }
    let mut failures = Vec::from_iter(
        plans
            .iter()
            .filter_map(|(report, spec)| Some((report.combined_failure()?, &spec.name))),
    );
    failures.dedup_by(|a, b| a.0 == b.0);
    let exit = failures
        .first()
        .map_or(0, |(failure, _)| failure.code.exit());
    match group {
        Some(group) => print_group((&group.name, exit), &plans, &args, global)?,
        None => plans
            .iter()
            .try_for_each(|(report, spec)| print_plan(report, spec, &args, global))?,
    }
    // JSON output already includes the problems in the plan.
    for (mut failure, job) in failures {
        if group.is_some() {
            failure.what.insert_str(0, &format!("{job}: "));
        }
        error::print_to_stderr(&failure, logging::use_color(global));
    }
    Ok(exit)
}

/// Plans each job. The primary's report has the findings about a whole group.
async fn preview_all(jobs: &[JobSpec], secrets: &Secrets, slots: u32) -> Result<Vec<PlanReport>> {
    let mut reports = Vec::new();
    for job in jobs {
        let spec = Box::pin(worker::databases::for_preview(job, secrets)).await;
        let group = job.group.as_ref();
        let previewing = Box::pin(plan_preview::preview(&spec, secrets, slots));
        let mut seen = previewing.await.map_err(|error| error.failure)?;
        if group.is_some_and(|member| member.is_primary()) {
            let checks = Box::pin(preflight::group::check_members(jobs, secrets)).await;
            seen.problems.extend(job_group::refusal(&checks));
            seen.warnings.extend(
                checks
                    .into_iter()
                    .filter(|check| check.grade == CheckOutcome::Warning),
            );
        }
        let mut report = PlanReport::from_preview(seen, &spec, slots);
        if let Some(plan) = &report.plan {
            report.ddl = plan_preview::ddl(&spec, secrets, plan).map_err(|error| error.failure)?;
        }
        reports.push(report);
    }
    Ok(reports)
}

fn print_group(
    (name, exit): (&str, u8),
    plans: &[(&PlanReport, &JobSpec)],
    args: &PlanArgs,
    global: &GlobalArgs,
) -> Result<()> {
    if global.output == OutputFormat::Json {
        let members = Vec::from_iter(
            plans
                .iter()
                .map(|(report, spec)| json_output::render_json(report, spec)),
        );
        return output::print_json(&json!({
            "api_version": API_VERSION, "job": name, "members": members, "exit_code": exit,
        }));
    }
    if args.ddl && exit != 0 {
        return Ok(());
    }
    for (index, (report, spec)) in plans.iter().enumerate() {
        let gap = if index == 0 { "" } else { "\n" };
        output::print_line(&format!("{gap}-- {}", spec.name))?;
        print_plan(report, spec, args, global)?;
    }
    Ok(())
}

fn print_plan(
    outcome: &PlanReport,
    spec: &JobSpec,
    args: &PlanArgs,
    global: &GlobalArgs,
) -> Result<()> {
    match (global.output, args.ddl) {
        (OutputFormat::Json, _) => output::print_json(&json_output::render_json(outcome, spec)),
        // Print the DDL only if the plan has no problems, because a partial script must not be run.
        (OutputFormat::Table, true) if outcome.problems.is_empty() => {
            output::print_sql(&text_output::render_ddl(outcome))
        }
        (OutputFormat::Table, true) => Ok(()),
        (OutputFormat::Table, false) => {
            output::print_line(&text_output::render_text(outcome, spec, args.all_columns))
        }
    }
}
