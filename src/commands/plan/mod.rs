//! `sterna plan`: inspects source and target, and prints what a job would do. Changes nothing,
//! stores no state and needs no cluster.

mod capability_output;
mod estimate;
mod json_output;
mod plan_and_blockers;
mod scope_output;
mod text_output;

use common::plan::objects::omission_script::OmissionScript;
use common::spec::job::JobSpec;
use worker::preflight::plan_preview;

use self::plan_and_blockers::PlanReport;
use crate::cli::{GlobalArgs, OutputFormat, PlanArgs};
use crate::config::job_builder;
use crate::logging;
use crate::output::error::{self, Result};
use crate::output::{self, omission_file};
use crate::signals::Signals;

pub async fn run(args: PlanArgs, global: &GlobalArgs, mut signals: Signals) -> Result<u8> {
    let (spec, secrets) = job_builder::build_spec(&args.job)?;
    let slots = args.job.workers * args.job.slots;
    let previewing = Box::pin(plan_preview::preview(&spec, &secrets, slots));
    let seen = tokio::select! {
        seen = previewing => seen.map_err(|error| error.failure)?,
        stop = signals.wait_for_stop() => return Ok(stop.exit_code()),
    };
    let mut outcome = PlanReport::from_preview(seen, &spec, slots);
    if let Some(plan) = &outcome.plan {
        let ddl = plan_preview::ddl(&spec, &secrets, plan).map_err(|error| error.failure)?;
        outcome.ddl = ddl;
        if let Some(path) = &args.not_migrated {
            omission_file::write(path, &OmissionScript::from_plan(plan))?;
            output::print_note(global.quiet, &omission_file::describe(path));
        }
    }
    print_plan(&outcome, &spec, &args, global)?;
    Ok(report_problems(&outcome, global))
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

/// Prints the plan's blocking problems on stderr and returns the exit status. JSON output already
/// includes them in the plan.
fn report_problems(outcome: &PlanReport, global: &GlobalArgs) -> u8 {
    let Some(failure) = outcome.combined_failure() else {
        return 0;
    };
    let exit = failure.code.exit();
    error::report_failure(
        &failure,
        exit,
        OutputFormat::Table,
        logging::use_color(global),
    );
    exit
}
