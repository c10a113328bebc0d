//! `sterna verify`: compares two databases row by row, in this process or on a cluster, and writes
//! the reports.

mod cluster;

use common::change::{DriftMode, FollowMode};
use common::code::{Code, Failure};
use common::job::{Dropped, JobSpec, Purpose, TargetMode, VerifyMode};
use common::status::JobStatus;
use common::verify::VerifyOptions;

use crate::cli::{Global, Output, VerifyArgs};
use crate::error::{self, Result};
use crate::prove::{self, Proof};
use crate::run::{self, Ask, End};
use crate::signals::Signals;
use crate::{html, job, output, repair_plan};

pub async fn run(args: VerifyArgs, global: &Global, signals: Signals) -> Result<u8> {
    refuse_options_of_a_copy(&args)?;
    // Report an unwritable output file now, rather than after hours of comparing.
    for path in [&args.plan, &args.html].into_iter().flatten() {
        html::writable(path)?;
    }
    if args.of.is_some() {
        return cluster::run(&args, global, signals).await;
    }
    let (spec, secrets) = job::asked(&args.job)?;
    let spec = as_verify(spec, options(&args));
    valid(&spec)?;
    let ask = Ask {
        spec: &spec,
        secrets,
        workers: args.job.workers,
        slots: args.job.slots,
        state_dir: args.state_dir.as_deref(),
        progress: args.progress,
        complete: false,
        yes: true,
        reload: &[],
    };
    match run::run(ask, global, signals).await? {
        End::Stopped(stop, held) => {
            let kept = "comparison results so far are kept";
            Ok(run::stopped(stop, kept, held, global))
        }
        End::Done(ended) => {
            run::completed(&ended.status)?;
            let exit = finished(&ended.status, &spec, &args, global)?;
            ended.told();
            Ok(exit)
        }
    }
}

fn options(args: &VerifyArgs) -> VerifyOptions {
    VerifyOptions {
        columns: args.columns.clone(),
        // A 100% sample is a full comparison.
        sample_permille: args.sample.filter(|permille| *permille < 1_000),
        fast: args.fast,
        rows_per_second: args.rate,
        following: None,
        rows_alone: false,
    }
}

/// Converts a job into the verification job for the same tables, resetting the options that apply
/// only to copying.
fn as_verify(spec: JobSpec, options: VerifyOptions) -> JobSpec {
    JobSpec {
        purpose: Purpose::Verify(options),
        target_mode: TargetMode::default(),
        verify: VerifyMode::default(),
        allow_changing_source: false,
        snapshot: Default::default(),
        follow: FollowMode::Off,
        drift: DriftMode::default(),
        dropped: Dropped::default(),
        from: None,
        ..spec
    }
}

fn valid(spec: &JobSpec) -> Result<()> {
    let fast = matches!(&spec.purpose, Purpose::Verify(options) if options.fast);
    let (from, to) = (spec.source.engine(), spec.target.engine());
    let folds = from.is_none_or(|engine| engine.facts().folds_rows);
    if fast && (from != to || !folds) {
        let what = "--fast requires source and target to be servers of the same engine, so that \
             their checksums are comparable";
        let fix = "omit --fast; Sterna then reads the rows and computes the checksums itself";
        return Err(Failure::new(Code::Usage, what).fix(fix));
    }
    let problems = spec.problems();
    let lines = { problems.iter() }.map(|problem| format!("{}: {}", problem.path, problem.message));
    if problems.is_empty() {
        Ok(())
    } else {
        let what = lines.collect::<Vec<_>>().join("\n");
        Err(Failure::new(Code::Usage, what))
    }
}

/// Rejects options that apply only to copying, rather than silently ignoring them.
fn refuse_options_of_a_copy(args: &VerifyArgs) -> Result<()> {
    let job = &args.job;
    let given = [
        (job.follow, "--follow"),
        (job.no_replay, "--no-replay"),
        (job.snapshot, "--snapshot"),
        (job.snapshot_lock, "--snapshot-lock"),
        (job.drift.is_some(), "--drift"),
        (job.dropped.is_some(), "--dropped"),
        (job.target_mode.is_some(), "--target-mode"),
        (job.verify.is_some(), "--verify"),
        (job.allow_changing_source, "--allow-changing-source"),
    ];
    let names: Vec<&str> = { given.iter() }
        .filter(|(given, _)| *given)
        .map(|(_, name)| *name)
        .collect();
    if names.is_empty() {
        return Ok(());
    }
    let what = format!(
        "{}: copy options cannot be used with `sterna verify`",
        names.join(", ")
    );
    Err(Failure::new(Code::Usage, what).fix("remove these options"))
}

/// Writes and prints the reports of a completed verification, and returns the exit status.
fn finished(status: &JobStatus, spec: &JobSpec, args: &VerifyArgs, global: &Global) -> Result<u8> {
    let proof = Proof::of(status, args.plan.as_deref())?;
    if let Some(path) = &args.plan {
        repair_plan::write(path, spec, proof.verify)?;
    }
    if let Some(path) = &args.html {
        html::write(path, &prove::page(&proof))?;
    }
    match global.output {
        Output::Json => output::json(&prove::json(&proof))?,
        Output::Table => output::line(&prove::text(&proof))?,
    }
    if let Some(failure) = proof.failure() {
        // Print to stderr only, because the report on stdout already contains the result.
        error::lines(&failure, crate::telemetry::color(global));
    }
    Ok(proof.exit())
}

#[cfg(test)]
mod tests;
