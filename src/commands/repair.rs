//! `sterna repair`: makes the target match the source in the key ranges where `sterna verify` found
//! differences.

use common::base::error_code::{Code, Failure};
use common::spec::job::{JobPurpose, JobSpec, SecretRef, TargetMode};
use common::status::{API_VERSION, JobStatus, VerifyStatus};
use common::verify::{DifferenceKind, RepairOptions};
use connector_base::shared::connection::secrets::Secrets;

use crate::cli::{GlobalArgs, OutputFormat, RepairArgs};
use crate::config::endpoint_url;
use crate::config::repair_plan_file::{self, RepairPlan};
use crate::embedded::{self, RunOptions, RunOutcome};
use crate::output;
use crate::output::error::{self, Result};
use crate::output::verify_report::total_counts;
use crate::signals::Signals;

const SHARED_ROWS_HINT: &str = "a differing row of a shared table may belong to another writer; \
                                to overwrite such rows, add --only different";

pub async fn run(args: RepairArgs, global: &GlobalArgs, signals: Signals) -> Result<u8> {
    let plan = repair_plan_file::read(&args.plan)?;
    if plan.ranges.is_empty() {
        output::print_note(
            global.quiet,
            "the repair plan lists no differences: nothing to do",
        );
        return Ok(0);
    }
    let shared_tables = plan.shared_tables.clone();
    let spec = repair_spec(plan, &args);
    let secrets = resolve_passwords(&spec)?;
    let options = RunOptions {
        spec: &spec,
        secrets,
        workers: args.workers,
        slots: args.slots,
        state_dir: args.state_dir.as_deref(),
        is_named: false,
        progress: args.progress,
        complete: false,
        yes: true,
        reload: &[],
        resync: false,
        overrides: args.rewrite.overrides(false),
        preview: None,
        shared_tables: &shared_tables,
        not_migrated: None,
        dashboard_port: None,
    };
    match embedded::run_job(options, global, signals).await? {
        RunOutcome::Stopped(stop, held) => {
            let message = "repairs made so far are kept";
            Ok(embedded::report_stopped(stop, message, held, global))
        }
        RunOutcome::Done(ended) => {
            embedded::require_completed(&ended.status)?;
            let exit = report_result(&ended.status, &args, global)?;
            if exit != 0 && args.only.is_empty() && !shared_tables.is_empty() {
                output::print_note(global.quiet, SHARED_ROWS_HINT);
            }
            ended.mark_reported();
            Ok(exit)
        }
    }
}

fn repair_spec(plan: RepairPlan, args: &RepairArgs) -> JobSpec {
    let named = |class: &&DifferenceKind| args.only.iter().any(|name| name == class.name());
    let mut only: Vec<DifferenceKind> = DifferenceKind::ALL.iter().filter(named).copied().collect();
    // A job that was in sync has written every source key, because a collision would have stopped it.
    let was_in_sync =
        matches!(&plan.spec.purpose, JobPurpose::Verify(options) if options.following.is_some());
    if only.is_empty() && was_in_sync && !plan.shared_tables.is_empty() {
        only = vec![
            DifferenceKind::Missing,
            DifferenceKind::Extra,
            DifferenceKind::Different,
        ];
    }
    let options = RepairOptions {
        rows_only: matches!(&plan.spec.purpose, JobPurpose::Verify(options) if options.rows_only),
        dry_run: args.rewrite.dry_run,
        only,
        ranges: plan.ranges.into_iter().map(|range| range.range).collect(),
    };
    JobSpec {
        purpose: JobPurpose::Repair(options),
        // The target tables already exist and must be kept.
        target_mode: TargetMode::Append,
        overwrite_active_target: args.overwrite_active_target,
        ..plan.spec
    }
}

/// Looks up the passwords again, because a repair plan does not store those that were given to
/// `sterna verify`.
fn resolve_passwords(spec: &JobSpec) -> Result<Secrets> {
    let mut secrets = Secrets::default();
    for end in [&spec.source, &spec.target] {
        let Some(SecretRef::Session(role)) = &end.password else {
            continue;
        };
        let Some(password) = endpoint_url::find_password(role, &end.url) else {
            let variable = endpoint_url::password_variable(role);
            let what = format!(
                "the {role} password is required, because repair plans do not store passwords"
            );
            let fix = format!("export {variable}=… and run the same command again");
            return Err(Failure::new(Code::AccessDenied, what).fix(fix));
        };
        endpoint_url::track_password(&mut secrets, role, &end.url, password);
    }
    Ok(secrets)
}

fn report_result(status: &JobStatus, args: &RepairArgs, global: &GlobalArgs) -> Result<u8> {
    let missing = || Failure::new(Code::Internal, "the repair job returned no result");
    let verify = status.verify.as_deref().ok_or_else(missing)?;
    let left = total_counts(verify).differing();
    let exit = match (args.rewrite.dry_run, left) {
        (true, _) | (false, 0) => 0,
        _ => Code::RepairFailed.exit(),
    };
    match global.output {
        OutputFormat::Json => output::print_json(&serde_json::json!({
            "api_version": API_VERSION,
            "dry_run": args.rewrite.dry_run,
            "tables": tables_json(status, verify),
            "left": left,
            "notes": status.notes,
            "exit_code": exit,
        }))?,
        OutputFormat::Table => {
            output::print_line(&render_text(status, verify, args.rewrite.dry_run))?
        }
    }
    for note in &status.notes {
        output::print_note(global.quiet, &format!("note: {note}"));
    }
    if exit != 0 && args.only.is_empty() {
        let what = output::plural(left, "differing row");
        error::print_to_stderr(
            &Failure::new(Code::RepairFailed, what),
            crate::logging::use_color(global),
        );
    }
    Ok(exit)
}

fn tables_json(status: &JobStatus, verify: &VerifyStatus) -> Vec<serde_json::Value> {
    let pairs = status.tables.iter().zip(&verify.tables);
    let repaired = pairs.filter(|(_, found)| found.ranges > 0);
    repaired
        .map(|(table, found)| {
            serde_json::json!({
                "table": table.name,
                "inserted": found.inserted,
                "updated": found.updated,
                "deleted": found.deleted,
                "left": found.counts.differing(),
            })
        })
        .collect()
}

fn render_text(status: &JobStatus, verify: &VerifyStatus, dry_run: bool) -> String {
    let pairs = status.tables.iter().zip(&verify.tables);
    let repaired = pairs.filter(|(_, found)| found.ranges > 0);
    let rows = repaired.map(|(table, found)| {
        let left = found.counts.differing();
        let mut row = vec![table.name.clone()];
        row.extend([found.inserted, found.updated, found.deleted, left].map(output::format_count));
        row
    });
    let headers = ["TABLE", "#INSERTED", "#UPDATED", "#DELETED", "#REMAINING"];
    let closing = match (dry_run, total_counts(verify).differing()) {
        (true, _) => "dry run: nothing was changed".to_owned(),
        (false, 0) => match crate::output::migration_report::describe_uncompared(status) {
            Some(left_out) => format!("repaired: the compared columns are equal; {left_out}"),
            None => "repaired: source and target now match for all rows in the plan".to_owned(),
        },
        (false, 1) => "1 row still differs".to_owned(),
        (false, left) => format!("{left} rows still differ"),
    };
    format!(
        "{}\n\n{closing}",
        output::render_table(&headers, rows.collect())
    )
}
