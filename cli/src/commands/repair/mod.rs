//! `sterna repair`: makes the target match the source in the key ranges where `sterna verify` found
//! differences. A CDC job that writes those tables performs the repair itself, as a table sync.

mod owner;

use std::collections::BTreeSet;

use common::base::error_code::{Code, Failure};
use common::base::failure_json::API_VERSION;
use common::protocol::table_sync::{SyncOutcome, SyncRequest};
use common::spec::job::{JobPurpose, JobSpec, SecretRef, TargetMode};
use common::verify::{DifferenceKind, RepairOptions, SchemaDifference, TableVerdict};
use connector_base::shared::connection::secrets::Secrets;
use control::status::JobStatus;

use self::owner::Owner;
use crate::cli::{GlobalArgs, OutputFormat, RepairArgs};
use crate::commands::job::group::for_each_member;
use crate::config::endpoint_url;
use crate::config::repair_plan_file::{self, RepairPlan};
use crate::embedded::{self, RunOptions, RunOutcome};
use crate::output;
use crate::output::error::{self, Result};
use crate::output::migration_report::describe_uncompared;
use crate::signals::Signals;

const SHARED_ROWS_HINT: &str = "a differing row of a shared table may belong to another writer; \
                                to overwrite such rows, add --only different";

/// What a repair has changed, and which differences remain.
#[derive(Default)]
struct Report {
    tables: Vec<(String, TableVerdict)>,
    notes: Vec<String>,
    /// Describes the columns that were not compared.
    uncompared: Option<String>,
    /// Whether the ranges were compared after the repair.
    is_compared: bool,
    /// Whether a CDC job has failed to create a requested key or index.
    lacks_keys: bool,
}

pub async fn run(args: RepairArgs, global: &GlobalArgs, signals: Signals) -> Result<u8> {
    let all = repair_plan_file::read(&args.plan)?;
    let plans = Vec::from_iter(
        all.iter()
            .filter(|plan| args.schema || plan.has_lagging_counters || !plan.ranges.is_empty()),
    );
    let Some(first) = plans.first() else {
        output::print_note(
            global.quiet,
            "the repair plan lists no differences: nothing to do",
        );
        return Ok(0);
    };
    // The other members of a stopped `sterna clone` also run during one member's repair.
    let secrets = resolve_passwords(&all)?;
    let Some(group) = &first.group else {
        return Box::pin(repair(first, secrets, &args, global, signals)).await;
    };
    let members = plans.iter().filter_map(|plan| plan.group.as_ref());
    let names = Vec::from_iter(members.map(|member| member.job_name(member.index)));
    for_each_member(&group.name, &names, global, async |at: usize| {
        let mut args = args.clone();
        args.state_dir = args.state_dir.map(|dir| dir.join(&names[at]));
        Box::pin(repair(
            plans[at],
            secrets.clone(),
            &args,
            global,
            signals.clone(),
        ))
        .await
    })
    .await
}

async fn repair(
    plan: &RepairPlan,
    secrets: Secrets,
    args: &RepairArgs,
    global: &GlobalArgs,
    mut signals: Signals,
) -> Result<u8> {
    let verified = match &plan.spec.purpose {
        JobPurpose::Verify(options) if options.rows_only && args.schema => {
            let what = "--schema needs the plan of a verification that compared the schemas";
            return Err(Failure::new(Code::Usage, what));
        }
        JobPurpose::Verify(options) => options.following.clone().map(|uid| uid.0),
        _ => None,
    };
    let cluster = global.or_cluster(&plan.cluster);
    let mut spec = repair_spec(plan, args);
    let mut owner = Box::pin(owner::find(&spec, &verified.unwrap_or_default(), cluster)).await?;
    let mut synced = None;
    if let Some(owner) = owner
        .as_mut()
        .filter(|owner| owner.status.writes_tables && !args.rewrite.dry_run)
    {
        owner.ensure_ready()?;
        if owner.status.can_sync
            && let JobPurpose::Repair(options) = &mut spec.purpose
        {
            // Afterwards, the repair job only counts the remaining differences.
            options.dry_run = true;
            let request = owner.request(plan, options, args);
            let message = format!(
                "job {} performs the repair; the changes of the repaired tables wait meanwhile",
                owner.status.job
            );
            output::print_note(global.quiet, &message);
            // Each further member of a group occupies a slot with its stream.
            let group = plan.group.as_ref();
            let siblings = group.map_or(0, |group| group.members.len() as u32 - 1);
            let size = (args.workers, args.slots + siblings.div_ceil(args.workers));
            let outcome = tokio::select! {
                outcome = Box::pin(owner.sync(&spec, &request, size, &secrets)) => outcome?,
                stop = signals.wait_for_stop() => return Ok(embedded::report_stopped(stop, &message, None, global)),
            };
            if !owner.is_streaming() && selects_all_rows(&request) {
                // A comparison without CDC would count the source's later writes.
                return report_result(&Report::default().with_sync(outcome), args, global);
            }
            synced = Some(outcome);
        }
    }
    let postponed = owner
        .as_ref()
        .map(|owner| owner.status.postponed_keys.clone());
    if let JobPurpose::Repair(options) = &mut spec.purpose {
        options.knows_cdc_job = owner.is_some();
        let streaming = owner.filter(Owner::is_streaming);
        options.streaming_job = streaming.map(|owner| owner.status.uid);
    }
    Box::pin(run_repair_job(
        &spec,
        secrets,
        synced,
        &postponed.unwrap_or_default(),
        args,
        global,
        signals,
    ))
    .await
}

fn selects_all_rows(request: &SyncRequest) -> bool {
    request.only.is_empty() && request.ranges.iter().all(|range| range.keys.is_empty())
}

async fn run_repair_job(
    spec: &JobSpec,
    secrets: Secrets,
    synced: Option<SyncOutcome>,
    postponed_keys: &BTreeSet<String>,
    args: &RepairArgs,
    global: &GlobalArgs,
    signals: Signals,
) -> Result<u8> {
    let options = RunOptions {
        spec,
        secrets,
        group: None,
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
            let mut report = Report::from_status(&ended.status)?;
            let is_synced = synced.is_some();
            if let Some(outcome) = synced {
                report = report.with_sync(outcome);
            }
            if args.schema {
                let notes = missing_key_notes(&ended.status, postponed_keys);
                report.lacks_keys = is_synced && !notes.is_empty();
                report.notes.extend(notes);
                let rest = "other schema differences may remain; verify again to list them";
                report.notes.push(rest.to_owned());
            }
            let exit = report_result(&report, args, global)?;
            let shares = spec
                .repair()
                .is_some_and(|repair| !repair.shared_tables.is_empty());
            if exit != 0 && args.only.is_empty() && shares {
                output::print_note(global.quiet, SHARED_ROWS_HINT);
            }
            ended.mark_reported();
            Ok(exit)
        }
    }
}

/// Names the keys and indexes that the target lacked when the repair job was planned.
fn missing_key_notes(status: &JobStatus, postponed_keys: &BTreeSet<String>) -> Vec<String> {
    let Some(verify) = &status.verify else {
        return Vec::new();
    };
    let state = if verify.dry_run {
        "the target lacks"
    } else {
        "created"
    };
    let keys = verify
        .schema
        .iter()
        .filter(|difference| {
            difference.kind != "foreign_key" || !postponed_keys.contains(&difference.object)
        })
        .filter_map(SchemaDifference::describe_missing_key);
    keys.map(|key| format!("{state} {key}")).collect()
}

fn repair_spec(plan: &RepairPlan, args: &RepairArgs) -> JobSpec {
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
        ranges: plan
            .ranges
            .iter()
            .map(|planned| planned.range.clone())
            .collect(),
        repairs_schema: args.schema,
        shared_tables: plan.shared_tables.clone(),
        ..RepairOptions::default()
    };
    JobSpec {
        purpose: JobPurpose::Repair(options),
        // The target tables already exist and must be kept.
        target_mode: TargetMode::Append,
        overwrite_active_target: args.overwrite_active_target,
        group: plan.group.clone(),
        ..plan.spec.options()
    }
}

/// Looks up the passwords again, because a repair plan does not store those that were given to
/// `sterna verify`.
fn resolve_passwords(plans: &[RepairPlan]) -> Result<Secrets> {
    let mut secrets = Secrets::default();
    for end in plans
        .iter()
        .flat_map(|plan| [&plan.spec.source, &plan.spec.target])
    {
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

impl Report {
    fn from_status(status: &JobStatus) -> Result<Report> {
        let missing = || Failure::new(Code::Internal, "the repair job returned no result");
        let verify = status.verify.as_deref().ok_or_else(missing)?;
        let names = status.tables.iter().map(|table| table.name.clone());
        let tables = names.zip(verify.tables.iter().cloned());
        Ok(Report {
            tables: tables.filter(|(_, found)| found.ranges > 0).collect(),
            notes: status.notes.clone(),
            uncompared: describe_uncompared(status),
            is_compared: true,
            lacks_keys: false,
        })
    }

    /// Replaces the changes by those that a CDC job has made.
    fn with_sync(mut self, mut outcome: SyncOutcome) -> Report {
        if self.tables.is_empty() {
            let names = outcome.rows.keys().cloned();
            self.tables
                .extend(names.map(|name| (name, TableVerdict::default())));
        }
        for (name, found) in &mut self.tables {
            let rows = outcome.rows.remove(name.as_str()).unwrap_or_default();
            (found.inserted, found.updated, found.deleted) =
                (rows.inserted, rows.updated, rows.deleted);
        }
        self.notes = outcome.notes;
        if !self.is_compared {
            let note = "the ranges were not compared again; let the job continue, and verify it";
            self.notes.push(note.to_owned());
        }
        self
    }

    fn left(&self) -> u64 {
        self.tables
            .iter()
            .map(|(_, found)| found.counts.differing())
            .sum()
    }
}

fn report_result(report: &Report, args: &RepairArgs, global: &GlobalArgs) -> Result<u8> {
    let left = report.left();
    let exit = match (args.rewrite.dry_run, left) {
        (false, 0) if report.lacks_keys => Code::SchemaDiffers.exit(),
        (true, _) | (false, 0) => 0,
        _ => Code::RepairFailed.exit(),
    };
    match global.output {
        OutputFormat::Json => output::print_json(&serde_json::json!({
            "api_version": API_VERSION,
            "dry_run": args.rewrite.dry_run,
            "tables": tables_json(report),
            "left": left,
            "notes": report.notes,
            "exit_code": exit,
        }))?,
        OutputFormat::Table => output::print_line(&render_text(report, args.rewrite.dry_run))?,
    }
    for note in &report.notes {
        output::print_note(global.quiet, &format!("note: {note}"));
    }
    if exit != 0 && args.only.is_empty() {
        let failure = match left {
            0 => Failure::new(
                Code::SchemaDiffers,
                "the job could not create every key and index; see its log",
            ),
            _ => Failure::new(Code::RepairFailed, output::plural(left, "differing row")),
        };
        error::print_to_stderr(&failure, crate::logging::use_color(global));
    }
    Ok(exit)
}

fn tables_json(report: &Report) -> Vec<serde_json::Value> {
    report
        .tables
        .iter()
        .map(|(table, found)| {
            serde_json::json!({
                "table": table,
                "inserted": found.inserted,
                "updated": found.updated,
                "deleted": found.deleted,
                "left": found.counts.differing(),
            })
        })
        .collect()
}

fn render_text(report: &Report, dry_run: bool) -> String {
    let rows = report.tables.iter().map(|(table, found)| {
        let left = found.counts.differing();
        let mut row = vec![table.clone()];
        row.extend([found.inserted, found.updated, found.deleted, left].map(output::format_count));
        row
    });
    let headers = ["TABLE", "#INSERTED", "#UPDATED", "#DELETED", "#REMAINING"];
    let closing = match (dry_run, report.left()) {
        (true, _) => "dry run: nothing was changed".to_owned(),
        (false, 0) if !report.is_compared => {
            "repaired: the job has rewritten the ranges in the plan".to_owned()
        }
        (false, 0) => match &report.uncompared {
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
