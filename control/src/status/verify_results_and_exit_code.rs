//! Results of `verify` and `repair` jobs, and the exit status of completed jobs.

use serde::{Deserialize, Serialize};

use crate::state::{Job, Phase};
use common::base::error_code::Code;
use common::schema::counters::LaggingCounter;
use common::schema::ported_object::PortState;
use common::spec::job::{JobPurpose, VerifyMode};
use common::verify::{DifferenceCounts, RowDifference, SchemaDifference, TableRange, TableVerdict};

/// Differences that a `verify` or `repair` job has found so far. Final once the job has completed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VerifyStatus {
    /// Result for each table, in the order of `JobStatus::tables`.
    pub tables: Vec<TableVerdict>,
    pub schema: Vec<SchemaDifference>,
    /// Key ranges that contain differences, with the information needed to repair them.
    pub differing: Vec<DifferingRangeStatus>,
    /// Number of differing rows that are counted but not listed in `differing`, because the lists
    /// are limited in length.
    pub untold: u64,
    /// True if only a sample of the key ranges was compared (`--sample`).
    pub sampled: bool,
    pub dry_run: bool,
    /// If not empty, only the keys and the columns that match these patterns were compared.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub selected_columns: Vec<String>,
}

/// A key range in which source and target differ.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DifferingRangeStatus {
    #[serde(flatten)]
    pub range: TableRange,
    pub counts: DifferenceCounts,
    pub listed: Vec<RowDifference>,
}

pub(super) fn verify_status(job: &Job) -> Option<VerifyStatus> {
    let findings = job.kind.findings()?;
    let differing = findings.differing.values().filter_map(|found| {
        Some(DifferingRangeStatus {
            range: job.range(found.range)?,
            counts: found.counts,
            listed: found.listed.clone(),
        })
    });
    let all = total_counts(job);
    let listed: u64 = { findings.differing.values().flat_map(|found| &found.listed) }
        .map(|row| row.copies.max(1))
        .sum();
    let sampled = matches!(&job.spec.purpose, JobPurpose::Verify(o) if o.sample_permille.is_some());
    Some(VerifyStatus {
        tables: job.verdicts().cloned().collect(),
        schema: schema_differences(job),
        differing: differing.collect(),
        untold: (all.differing() + all.in_flight + all.representation).saturating_sub(listed),
        sampled,
        dry_run: matches!(&job.spec.purpose, JobPurpose::Repair(options) if options.dry_run),
        selected_columns: match &job.spec.purpose {
            JobPurpose::Verify(options) => options.columns.clone(),
            _ => Vec::new(),
        },
    })
}

/// Returns whether verification has found differences, and so ended the job or its last cutover
/// attempt.
pub fn has_differences(job: &Job) -> bool {
    let failure = match job.phase() {
        Phase::Completed if job.spec.moves_rows() => None,
        Phase::Completed => return completed_exit_code(job) == Code::Differences.exit(),
        Phase::Failed => job.failure(),
        Phase::Cancelled => None,
        _ => job.attempt().and_then(|cutover| cutover.failure.as_ref()),
    };
    failure.is_some_and(|failure| failure.code == Code::Differences)
}

/// Returns the differences in definitions, counters and the rows of translated views.
fn schema_differences(job: &Job) -> Vec<SchemaDifference> {
    let Some(plan) = &job.plan else {
        return Vec::new();
    };
    // Rows that have not arrived explain a lagging counter, and their repair advances it.
    let counts = total_counts(job);
    let lacks_rows = counts.missing + counts.in_flight > 0;
    let planned = plan.schema_differences.iter();
    let planned =
        planned.filter(|difference| !lacks_rows || difference.kind != LaggingCounter::KIND);
    let views = plan.ported.iter();
    let views = views.filter(|view| view.state == PortState::Different);
    let views = views.map(|view| SchemaDifference {
        object: view.source.name.clone(),
        kind: view.source.kind.clone(),
        name: view.source.name.clone(),
        expected: Some("the rows of the source's view".to_owned()),
        found: Some(view.detail.clone()),
        is_target_only: false,
    });
    planned.cloned().chain(views).collect()
}

fn total_counts(job: &Job) -> DifferenceCounts {
    let mut all = DifferenceCounts::default();
    job.verdicts()
        .for_each(|verdict| all.merge(&verdict.counts));
    all
}

/// Returns the exit status of a completed job, determined by its most severe verification result.
pub(super) fn completed_exit_code(job: &Job) -> u8 {
    if job.spec.moves_rows() {
        // Without CDC, appended rows stay unverified if the source has changed. A cutover has its own
        // verification.
        let skipped = job.spec.verify == VerifyMode::Full
            && !job.identifies_copied_rows()
            && !(job.is_verifiable() && job.is_followed())
            && job.reverse_job().is_none()
            && job.active_side().is_source();
        let unverified = skipped && job.totals.iter().any(|totals| !totals.verified);
        return if unverified {
            Code::NotVerified.exit()
        } else {
            0
        };
    }
    let all = total_counts(job);
    let compares = matches!(job.spec.purpose, JobPurpose::Verify(_));
    if all.differing() > 0 || (compares && !schema_differences(job).is_empty()) {
        Code::Differences.exit()
    } else if all.in_flight > 0 {
        Code::Inconclusive.exit()
    } else {
        0
    }
}
