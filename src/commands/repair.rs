//! `sterna repair`: makes the target match the source in the key ranges where `sterna verify` found
//! differences.

use common::code::{Code, Failure};
use common::job::{JobSpec, Purpose, SecretRef, TargetMode};
use common::status::{API_VERSION, JobStatus, VerifyStatus};
use common::verify::{Class, RepairOptions};
use worker::secret::Secrets;

use crate::cli::{Global, Output, RepairArgs};
use crate::error::{self, Result};
use crate::prove::total;
use crate::repair_plan::{self, RepairPlan};
use crate::run::{self, Ask, End};
use crate::signals::Signals;
use crate::{endpoint, output};

pub async fn run(args: RepairArgs, global: &Global, signals: Signals) -> Result<u8> {
    let plan = repair_plan::read(&args.plan)?;
    if plan.ranges.is_empty() {
        output::note(global.quiet, "the repair plan lists no differences: nothing to do");
        return Ok(0);
    }
    let spec = as_repair(plan, &args);
    let secrets = secrets(&spec)?;
    let ask = Ask {
        spec: &spec,
        secrets,
        workers: args.workers,
        slots: args.slots,
        state_dir: args.state_dir.as_deref(),
        progress: args.progress,
        complete: false,
        yes: true,
        reload: &[],
    };
    match run::run(ask, global, signals).await? {
        End::Stopped(stop, held) => {
            let kept = "repairs made so far are kept";
            Ok(run::stopped(stop, kept, held, global))
        }
        End::Done(ended) => {
            run::completed(&ended.status)?;
            let exit = finished(&ended.status, &args, global)?;
            ended.told();
            Ok(exit)
        }
    }
}

fn as_repair(plan: RepairPlan, args: &RepairArgs) -> JobSpec {
    let named = |class: &&Class| args.only.iter().any(|name| name == class.name());
    let options = RepairOptions {
        dry_run: args.dry_run,
        only: Class::ALL.iter().filter(named).copied().collect(),
        ranges: plan.ranges.into_iter().map(|range| range.range).collect(),
    };
    JobSpec {
        purpose: Purpose::Repair(options),
        // The target tables already exist and must be kept.
        target_mode: TargetMode::Append,
        ..plan.spec
    }
}

/// Looks up the passwords again, because a repair plan does not store those that were given to
/// `sterna verify`.
fn secrets(spec: &JobSpec) -> Result<Secrets> {
    let mut secrets = Secrets::default();
    for end in [&spec.source, &spec.target] {
        let Some(SecretRef::Session(role)) = &end.password else {
            continue;
        };
        let Some(password) = endpoint::password_of(role, &end.url) else {
            let variable = endpoint::password_variable(role);
            let what = format!("the {role} password is required, because repair plans do not store passwords");
            let fix = format!("export {variable}=… and run the same command again");
            return Err(Failure::new(Code::AccessDenied, what).fix(fix));
        };
        endpoint::track_password(&mut secrets, role, &end.url, password);
    }
    Ok(secrets)
}

fn finished(status: &JobStatus, args: &RepairArgs, global: &Global) -> Result<u8> {
    let missing = || Failure::new(Code::Internal, "the repair job returned no result");
    let verify = status.verify.as_deref().ok_or_else(missing)?;
    let left = total(verify).differing();
    let exit = match (args.dry_run, left) {
        (true, _) | (false, 0) => 0,
        _ => Code::RepairFailed.exit(),
    };
    match global.output {
        Output::Json => output::json(&serde_json::json!({
            "api_version": API_VERSION,
            "dry_run": args.dry_run,
            "tables": tables(status, verify),
            "left": left,
            "exit_code": exit,
        }))?,
        Output::Table => output::line(&text(status, verify, args.dry_run))?,
    }
    if exit != 0 && args.only.is_empty() {
        let what = format!("{left} rows");
        error::lines(
            &Failure::new(Code::RepairFailed, what),
            crate::telemetry::color(global),
        );
    }
    Ok(exit)
}

fn tables(status: &JobStatus, verify: &VerifyStatus) -> Vec<serde_json::Value> {
    let pairs = status.tables.iter().zip(&verify.tables);
    let told = pairs.filter(|(_, found)| found.ranges > 0);
    told.map(|(table, found)| {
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

fn text(status: &JobStatus, verify: &VerifyStatus, dry_run: bool) -> String {
    let pairs = status.tables.iter().zip(&verify.tables);
    let told = pairs.filter(|(_, found)| found.ranges > 0);
    let rows = told.map(|(table, found)| {
        let left = found.counts.differing();
        let mut row = vec![table.name.clone()];
        row.extend([found.inserted, found.updated, found.deleted, left].map(output::count));
        row
    });
    let headers = ["TABLE", "#INSERTED", "#UPDATED", "#DELETED", "#LEFT"];
    let closing = match (dry_run, total(verify).differing()) {
        (true, _) => "dry run: nothing was changed".to_owned(),
        (false, 0) => match crate::report::uncompared(status) {
            Some(left_out) => format!("repaired: the compared columns are equal; {left_out}"),
            None => "repaired: source and target now match for all rows in the plan".to_owned(),
        },
        (false, left) => format!("{left} rows still differ"),
    };
    format!("{}\n\n{closing}", output::table(&headers, rows.collect()))
}
