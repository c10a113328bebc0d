//! `sterna check --data`: runs the preflight checks, scans all rows as a job in this process, and
//! proposes the settings that resolve the findings.

use std::collections::BTreeMap;
use std::path::PathBuf;

use common::assessment::behavior::own_schema::is_schema_history;
use common::assessment::behavior::server_zones::TIME_ZONE_CHECK;
use common::assessment::decision::Decision;
use common::assessment::finding::{Finding, Severity};
use common::assessment::planning::{ScannableJob, make_scannable, one_time_copy};
use common::assessment::proposal::make_decisions;
use common::assessment::report::collect_findings;
use common::assessment::scan_result::Resolution;
use common::base::error_code::{Code, Failure};
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::log_gap::LogGap;
use common::spec::job::{JobPurpose, JobSpec};
use common::spec::sequence_tie;
use common::verify::TableVerdict;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use serde::Serialize;
use worker::preflight::assessment_input::{self, AssessmentInput};
use worker::preflight::{OverwrittenTable, TEXT_ENCODING_CHECK};

use super::{CheckResults, Interruptible, run_checks};
use crate::cli::{CheckArgs, GlobalArgs};
use crate::embedded::{self, RunOptions, RunOutcome};
use crate::output::error::{Result, io_failure};
use crate::output::plural;
use crate::signals::Signals;

pub const CHECK_NAME: &str = "data";

/// The result of a complete scan.
#[derive(Serialize)]
pub struct Assessment {
    pub tables: usize,
    pub rows: u64,
    pub findings: Vec<Finding>,
    pub decisions: Vec<Decision>,
    /// The job file that was written.
    #[serde(skip)]
    pub job_file: Option<PathBuf>,
}

impl Assessment {
    /// Returns the decisions that do not summarize findings.
    pub fn further_decisions(&self) -> impl Iterator<Item = &Decision> {
        self.decisions.iter().filter(|decision| {
            self.findings
                .iter()
                .all(|finding| finding.code != decision.code)
        })
    }
}

/// Returns all checks, and the assessment unless the rows could not be scanned.
pub async fn run(
    args: &CheckArgs,
    spec: &JobSpec,
    secrets: &Secrets,
    global: &GlobalArgs,
    mut signals: Signals,
) -> Result<Interruptible<CheckResults>> {
    let inspected = tokio::select! {
        inspected = Box::pin(assessment_input::inspect(spec, secrets)) => inspected,
        stop = signals.wait_for_stop() => return Ok(Err(stop)),
    };
    let prepared = inspected
        .map_err(|error| error.failure)
        .and_then(|input| Ok((make_scannable(&input.catalog, &input.spec)?, input)));
    // Check the job that will run, because a refused plan would hide problems of its definitions.
    let checked = prepared.as_ref().map_or(spec, |(job, _)| &job.spec);
    let mut checks = match run_checks(checked, secrets, signals.clone()).await {
        Ok(checks) => checks,
        Err(stop) => return Ok(Err(stop)),
    };
    let scanning = async {
        let (job, input) = prepared?;
        Ok((
            Box::pin(scan(args, &job, secrets, global, signals)).await?,
            job,
            input,
        ))
    };
    let (scanned, job, input) = match scanning.await {
        Ok((Ok(scanned), job, input)) => (scanned, job, input),
        Ok((Err(stop), ..)) => return Ok(Err(stop)),
        Err(failure) => {
            checks.push(incomplete_scan(failure));
            return Ok(Ok((checks, None)));
        }
    };

    let assessment = Box::pin(assess((spec, secrets), &input, job, &scanned, &checks)).await;
    checks.retain(|check| check.name != assessment_input::BEHAVIOR_CHECK);
    checks.push(summary(&assessment));
    Ok(Ok((checks, Some(assessment))))
}

/// Combines the schemas and the result of the scan.
async fn assess(
    (given, secrets): (&JobSpec, &Secrets),
    input: &AssessmentInput,
    job: ScannableJob,
    scanned: &BTreeMap<String, TableVerdict>,
    checks: &[Check],
) -> Assessment {
    let (catalog, planned) = (&input.catalog, (job.spec.clone(), job.plan.clone()));
    let mut findings = collect_findings(catalog, &input.spec, job, &input.target_tables, scanned);
    findings.splice(..0, target_findings(given, input));
    findings.sort_by_key(|finding| finding.severity);
    let zones = Box::pin(assessment_input::server_zones(given, secrets)).await;
    // The assessment answers these two questions itself, with the settings that it proposes.
    let is_open = |check: &&Check| ![TIME_ZONE_CHECK, TEXT_ENCODING_CHECK].contains(&&*check.name);
    let items = checks.iter().filter(is_open).flat_map(|check| &check.items);
    let items = items.cloned().collect();
    let mut decisions = make_decisions(catalog, planned, &mut findings, scanned, &zones, items);
    if !input.loaded_tables.is_empty() {
        decisions.extend(unlogged_tables(input));
        decisions.extend(idle_sequences(&input.spec, secrets).await);
    }
    Assessment {
        tables: scanned.len(),
        rows: scanned.values().map(|table| table.at_source.rows).sum(),
        findings,
        decisions,
        job_file: None,
    }
}

/// Names the loaded target tables whose changes cannot be replicated back to another engine.
fn unlogged_tables(input: &AssessmentInput) -> Option<Decision> {
    let (from, to) = (input.catalog.source.engine, input.catalog.target.engine);
    let tables = input
        .target_tables
        .iter()
        .filter(|table| from != to && to.dialect().log_gap(table) == Some(LogGap::Unlogged));
    let mut names = Vec::from_iter(tables.map(|table| table.full_name()));
    names.retain(|name| input.loaded_tables.iter().any(|table| table.name == *name));
    let decision = Decision::new(
        "unlogged-target",
        names,
        "unlogged tables on the target prevent failback",
    )?;
    Some(decision.with_choice(
        Vec::new(),
        "exclude them, or run ALTER TABLE ... SET LOGGED",
    ))
}

/// Names the target's sequences that the job does not advance.
async fn idle_sequences(spec: &JobSpec, secrets: &Secrets) -> Option<Decision> {
    let (names, description) =
        match Box::pin(worker::preflight::idle_sequences(spec, secrets)).await {
            Ok(names) => (
                names,
                "the job does not advance these sequences of the target".to_owned(),
            ),
            Err(error) => (
                vec!["the target".to_owned()],
                format!("its sequences were not checked: {}", error.failure.what),
            ),
        };
    let decision = Decision::new("idle-sequence", names, description)?;
    Some(decision.with_choice(Vec::new(), sequence_tie::ADVICE))
}

/// Scans the job's tables and returns the result for each by name.
async fn scan(
    args: &CheckArgs,
    job: &ScannableJob,
    secrets: &Secrets,
    global: &GlobalArgs,
    signals: Signals,
) -> Result<Interruptible<BTreeMap<String, TableVerdict>>> {
    if job.plan.tables.is_empty() {
        return Ok(Ok(BTreeMap::new()));
    }
    let state = tempfile::tempdir()
        .map_err(|error| io_failure(Code::StateDirDamaged, "the temporary directory", &error))?;
    let options = RunOptions {
        spec: &JobSpec {
            purpose: JobPurpose::Assess,
            ..one_time_copy(&job.spec)
        },
        secrets: secrets.clone(),
        group: None,
        workers: args.job.workers,
        slots: args.job.slots,
        state_dir: Some(state.path()),
        is_named: false,
        progress: args.progress,
        complete: false,
        yes: true,
        reload: &[],
        resync: false,
        overrides: Default::default(),
        dashboard_port: None,
        not_migrated: None,
    };
    let status = match embedded::run_job(options, global, signals).await? {
        RunOutcome::Stopped(stop, _) => return Ok(Err(stop)),
        RunOutcome::Done(ended) => ended.status,
    };
    embedded::require_completed(&status)?;
    let results = status.verify.into_iter().flat_map(|verify| verify.tables);
    Ok(Ok(status
        .tables
        .into_iter()
        .map(|table| table.name)
        .zip(results)
        .collect()))
}

fn incomplete_scan(failure: Failure) -> Check {
    let check = Check::failed(CHECK_NAME, CheckScope::Both, failure.code, failure.what)
        .means("the rows were not assessed, and no job file was written");
    failure.fixes.into_iter().fold(check, Check::fix)
}

/// Returns the findings about the rows that the target already has.
fn target_findings(given: &JobSpec, input: &AssessmentInput) -> Vec<Finding> {
    let tables = &input.loaded_tables;
    let mode = (input.spec.target_mode != given.target_mode).then(|| existing_tables(tables));
    let is_history = |table: &&OverwrittenTable| {
        let mut sources = input.catalog.tables.iter().map(|source| &source.schema);
        table.rows > 0
            && sources.any(|source| source.full_name() == table.name && is_schema_history(source))
    };
    mode.into_iter()
        .chain(tables.iter().filter(is_history).map(schema_history))
        .collect()
}

/// Reports that the job needs a target mode. Truncating loses nothing only if the tables are empty.
fn existing_tables(tables: &[OverwrittenTable]) -> Finding {
    let description = format!(
        "the target already has {}, whose types the rows were checked against",
        plural(tables.len() as u64, "table")
    );
    let finding = Finding::new("existing-tables", Severity::Blocking, ("", ""), description);
    match Vec::from_iter(
        tables
            .iter()
            .filter(|table| table.rows > 0)
            .map(|table| table.name.clone()),
    ) {
        filled if filled.is_empty() => Finding {
            resolution: Some(Resolution::TruncateTarget),
            ..finding
        },
        filled => finding.with_choice(
            Resolution::TruncateTarget,
            format!("deletes the target's rows in {}", format_name_list(&filled)),
        ),
    }
}

/// Warns of replacing a table in which the application records its schema version. The source's
/// version describes another schema, and many applications then refuse to start.
fn schema_history(table: &OverwrittenTable) -> Finding {
    let description = "the target's rows record the version of its own schema";
    Finding::new(
        "schema-history",
        Severity::Warning,
        (&table.name, ""),
        description,
    )
    .with_choice(
        Resolution::ExcludeTable,
        "the target keeps its rows, and the source's are not copied",
    )
}

fn summary(assessment: &Assessment) -> Check {
    let count = |severity| {
        let findings = assessment.findings.iter().map(|finding| finding.severity);
        let decisions = assessment
            .further_decisions()
            .map(|decision| decision.severity);
        findings
            .chain(decisions)
            .filter(|other| *other == severity)
            .count() as u64
    };
    let scanned = format!(
        "scanned {} in {}",
        plural(assessment.rows, "row"),
        plural(assessment.tables as u64, "table")
    );
    match (count(Severity::Blocking), count(Severity::Warning)) {
        (0, 0) => Check::passed(CHECK_NAME, CheckScope::Both, scanned),
        (0, warnings) => Check::warning(
            CHECK_NAME,
            CheckScope::Both,
            Code::CheckFound,
            format!("{scanned}: {}", plural(warnings, "warning")),
        ),
        (blocking, _) => Check::failed(
            CHECK_NAME,
            CheckScope::Both,
            Code::NotRepresentable,
            format!(
                "{scanned}: {} would stop the job",
                plural(blocking, "finding")
            ),
        ),
    }
}
