//! `sterna verify`: compares two databases row by row, in this process or on a cluster, and writes
//! the reports.

mod on_cluster;
mod reference_copies;
pub(super) mod resync_dry_run;

use common::base::error_code::{Code, Failure};
use common::spec::job::{JobPurpose, JobSpec};
use common::verify::VerifyOptions;
use connector_base::shared::connection::secrets::Secrets;
use control::status::JobStatus;
use control::status::verification_job::to_verify_spec;

use crate::cli::{GlobalArgs, OutputFormat, TargetModeArg, VerifyArgs};
use crate::commands::job::group::{for_each_member, member_path};
use crate::config::job_group;
use crate::config::repair_plan_file::{self, RepairPlan};
use crate::embedded::{self, RunOptions, RunOutcome};
use crate::output::error::{self, Result};
use crate::output::verify_report::{self, VerifyReport};
use crate::output::{self, html};
use crate::signals::Signals;

pub async fn run(args: VerifyArgs, global: &GlobalArgs, signals: Signals) -> Result<u8> {
    reject_copy_options(&args)?;
    // Report an unwritable output file now, rather than after hours of comparing.
    for path in [&args.plan, &args.html].into_iter().flatten() {
        html::check_writable(path)?;
    }
    let mut reporter = Reporter {
        args: &args,
        global,
        member: None,
        plans: Vec::new(),
        unmatched: args.job.tables.clone(),
    };
    if let Some(name) = &args.of {
        return Box::pin(on_cluster::run(name, &mut reporter, signals)).await;
    }
    let (jobs, secrets) = Box::pin(job_group::build_jobs(&args.job)).await?;
    let Some(group) = &jobs[0].group else {
        return Box::pin(run_embedded(&jobs[0], secrets, &mut reporter, signals)).await;
    };
    let names = Vec::from_iter(jobs.iter().map(|spec| spec.name.clone()));
    for_each_member(&group.name, &names, global, async |at: usize| {
        reporter.member = Some(names[at].clone());
        Box::pin(run_embedded(
            &jobs[at],
            secrets.clone(),
            &mut reporter,
            signals.clone(),
        ))
        .await
    })
    .await
}

async fn run_embedded(
    spec: &JobSpec,
    secrets: Secrets,
    reporter: &mut Reporter<'_>,
    signals: Signals,
) -> Result<u8> {
    let (args, global) = (reporter.args, reporter.global);
    let spec = to_verify_spec(spec.clone(), verify_options(args));
    validate_spec(&spec)?;
    let mut state_dir = args.state_dir.clone();
    if let Some(dir) = &mut state_dir {
        dir.extend(&reporter.member);
    }
    let options = RunOptions {
        spec: &spec,
        secrets,
        group: None,
        workers: args.job.workers,
        slots: args.job.slots,
        state_dir: state_dir.as_deref(),
        is_named: false,
        progress: args.progress,
        complete: false,
        yes: true,
        reload: &[],
        resync: false,
        overrides: Default::default(),
        not_migrated: None,
        dashboard_port: None,
    };
    match embedded::run_job(options, global, signals).await? {
        RunOutcome::Stopped(stop, held) => {
            let message = "comparison results so far are kept";
            Ok(embedded::report_stopped(stop, message, held, global))
        }
        RunOutcome::Done(ended) => {
            embedded::require_completed(&ended.status)?;
            let exit = reporter.report(Comparison {
                status: &ended.status,
                spec: &spec,
                shared_tables: ended.shared_tables.clone(),
            })?;
            ended.mark_reported();
            Ok(exit)
        }
    }
}

fn verify_options(args: &VerifyArgs) -> VerifyOptions {
    VerifyOptions {
        columns: args.columns.clone(),
        // A 100% sample is a full comparison.
        sample_permille: args.sample.filter(|permille| *permille < 1_000),
        fast: args.fast,
        rows_per_second: args.rate,
        following: None,
        preview: None,
        ignores_schema: false,
        rows_only: args.rows_only
            || matches!(
                args.job.target_mode,
                Some(TargetModeArg::Truncate | TargetModeArg::Append)
            ),
    }
}

fn validate_spec(spec: &JobSpec) -> Result<()> {
    let fast = matches!(&spec.purpose, JobPurpose::Verify(options) if options.fast);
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
fn reject_copy_options(args: &VerifyArgs) -> Result<()> {
    let job = &args.job;
    let given = [
        (job.follow, "--follow"),
        (job.no_replay, "--no-replay"),
        (job.snapshot, "--snapshot"),
        (job.snapshot_lock, "--snapshot-lock"),
        (job.drift.is_some(), "--drift"),
        (job.dropped.is_some(), "--dropped"),
        (job.auto_resync, "--auto-resync"),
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

/// A completed verification job.
struct Comparison<'a> {
    status: &'a JobStatus,
    spec: &'a JobSpec,
    /// The tables of unknown ownership.
    shared_tables: Vec<String>,
}

/// Reports the verification of a job, or of each member of a group.
struct Reporter<'a> {
    args: &'a VerifyArgs,
    global: &'a GlobalArgs,
    /// The member that is being verified, if the command names a group.
    member: Option<String>,
    /// The repair plans so far, which share one file.
    plans: Vec<RepairPlan>,
    /// The `--table` patterns that no compared table has matched so far.
    unmatched: Vec<String>,
}

impl Reporter<'_> {
    /// Fails after the last database of a server if a pattern has matched in none. A single database
    /// accepts such a pattern, which may be meant for another.
    fn require_matches(&mut self, found: &Comparison<'_>) -> Result<()> {
        if !found.spec.moves_database_of_server() {
            return Ok(());
        }
        self.unmatched.retain(|pattern| {
            let spec = JobSpec {
                include: vec![pattern.clone()],
                ..found.spec.clone()
            };
            !found
                .status
                .tables
                .iter()
                .any(|table| spec.chooses(&table.name))
        });
        let is_last = self.member.is_none()
            || found
                .spec
                .group
                .iter()
                .all(|group| group.index + 1 == group.members.len());
        if !is_last || self.unmatched.is_empty() {
            return Ok(());
        }
        let what = format!(
            "no compared table of any database matches {}",
            self.unmatched.join(", ")
        );
        Err(Failure::new(Code::NoTableMatches, what))
    }

    /// Writes and prints the reports, and returns the exit status.
    fn report(&mut self, found: Comparison<'_>) -> Result<u8> {
        self.require_matches(&found)?;
        let (args, global) = (self.args, self.global);
        // Of two active copies of a reference table, either may be the correct one.
        let is_repairable = self.member.is_none() || found.spec.group.is_some();
        let plan = args.plan.as_deref().filter(|_| is_repairable);
        let mut report = VerifyReport::from_status(found.status, plan)?;
        report.is_repairable = is_repairable;
        report.inventory.clone_from(&found.status.inventory);
        if let Some(path) = plan {
            let cluster = args.of.as_ref().map_or_else(Vec::new, |_| global.cluster());
            self.plans.push(RepairPlan::new(
                found.spec,
                found.shared_tables,
                report.verify,
                cluster,
            ));
            repair_plan_file::write(path, &self.plans)?;
        }
        if let Some(mut path) = args.html.clone() {
            if let Some(member) = &self.member {
                path = member_path(&path, member);
                output::print_note(global.quiet, &format!("report: {}", path.display()));
            }
            html::write_atomically(&path, &verify_report::render_html(&report))?;
        }
        match global.output {
            OutputFormat::Json => output::print_json(&verify_report::render_json(&report))?,
            OutputFormat::Table if self.member.is_some() && report.exit_code() == 0 => {
                output::print_line(&verify_report::render_outcome(&report))?
            }
            OutputFormat::Table => output::print_line(&verify_report::render_text(&report))?,
        }
        if let Some(failure) = report.failure() {
            // Print to stderr only, because the report on stdout already contains the result.
            error::print_to_stderr(&failure, crate::logging::use_color(global));
        }
        Ok(report.exit_code())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use common::spec::job::{FollowMode, TargetMode};

    use super::*;
    use crate::cli::{Cli, Command};
    use crate::config::job_builder;

    fn args(words: &str) -> std::result::Result<VerifyArgs, String> {
        let words = ["sterna", "verify"].into_iter().chain(words.split(' '));
        match Cli::try_parse_from(words).map(|cli| cli.command) {
            Ok(Command::Verify(args)) => Ok(args),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn options_become_part_of_the_job() {
        let words =
            "mysql://u@h/a mysql://u@h/b -t x* --sample 5% --rate 200k --fast --columns x.y";
        let args = args(words).expect("valid");
        let (spec, _) = job_builder::build_spec(&args.job).expect("valid");
        let mut spec = to_verify_spec(spec, verify_options(&args));
        let expected = VerifyOptions {
            columns: vec!["x.y".into()],
            sample_permille: Some(50),
            fast: true,
            rows_per_second: Some(200_000),
            following: None,
            preview: None,
            ignores_schema: false,
            rows_only: false,
        };
        assert_eq!(spec.purpose, JobPurpose::Verify(expected));
        assert_eq!(spec.include, ["x*"]);
        assert!(validate_spec(&spec).is_ok());
        spec.source.url = "postgres://u@h/a".into();
        assert_eq!(validate_spec(&spec).map_err(|f| f.code), Err(Code::Usage));
    }

    #[test]
    fn copy_options_are_reset_or_rejected() {
        let (mut spec, _) =
            job_builder::build_spec(&args("sqlite:a sqlite:b").expect("valid").job).expect("valid");
        spec.follow = FollowMode::Live;
        spec.from = Some("x:1".into());
        spec.target_mode = TargetMode::Append;
        let spec = to_verify_spec(spec, VerifyOptions::default());
        assert_eq!((spec.follow, spec.from.as_deref()), (FollowMode::Off, None));
        let refused = reject_copy_options(&args("sqlite:a sqlite:b --follow").expect("parsed"));
        assert_eq!(refused.map_err(|f| f.code), Err(Code::Usage));
    }

    #[test]
    fn full_sample_disables_sampling() {
        let args = args("sqlite:a sqlite:b --sample 100%").expect("valid");
        assert_eq!(verify_options(&args).sample_permille, None);
    }

    #[test]
    fn requires_a_job_or_two_urls_and_valid_options() {
        assert_eq!(args("-j shop").expect("a job").of.as_deref(), Some("shop"));
        for wrong in [
            "-j shop sqlite:a sqlite:b",
            "sqlite:a",
            "-t x",
            "sqlite:a sqlite:b --sample 0%",
            "sqlite:a sqlite:b --sample 101%",
            "sqlite:a sqlite:b --sample nan",
            "sqlite:a sqlite:b --rate 0",
            "sqlite:a sqlite:b --rate fast",
            "sqlite:a sqlite:b --columns x",
        ] {
            assert!(args(wrong).is_err(), "{wrong}");
        }
    }
}
