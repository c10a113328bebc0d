//! One page of a job's tables, with those that need attention first.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use common::verify::TableVerdict;
use control::state::{Intent, Job, Phase, State};
use control::status::progress::{is_copied, table_progress};
use control::status::{self, JobStatus, TableStateStatus, TableStatus};
use serde::{Deserialize, Serialize};

use super::paging::{PageFilter, Paging, matches_search};

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TablePage {
    #[serde(flatten)]
    pub paging: Paging,
    #[serde(flatten)]
    pub context: TableContext,
    pub tables: Vec<TableRow>,
}

/// What applies to all tables of a page.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TableContext {
    pub job: String,
    /// Whether the initial copy is done and the job has applied changes since.
    pub has_changes: bool,
    /// Whether the job is past its copy and index builds, and has not begun its final verification.
    pub is_live: bool,
    /// Whether the job or its reverse replication is paused, failed or cancelled.
    pub is_stopped: bool,
    /// Whether the job should be applying changes, but no worker reports that it does.
    pub is_unreported: bool,
    /// Whether tables can be synced and reloaded.
    pub can_rewrite: bool,
    pub unattributed_changes: Option<u64>,
    /// On the first page, the tables that were created after planning and are not in the plan.
    /// At most `limit` of them are listed; the search finds the others.
    pub new_tables: BTreeMap<String, TableStateStatus>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TableRow {
    pub state: CopyProgress,
    /// Set once the job applies changes, or if the table has failed or needs a sync or reload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<TableStateStatus>,
    /// The name on the active side.
    #[serde(default)]
    pub active_name: String,
    /// The differences that this job, or its newest verification, has found. `None` if differences
    /// have stopped the job's own verification, which records no counts.
    #[serde(default)]
    pub rows_differing: Option<u64>,
    pub percent: u64,
    #[serde(flatten)]
    pub table: TableStatus,
}

/// How far a table is copied and verified. Tables are listed in this order, and then by size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum CopyProgress {
    Differs,
    Copying,
    Comparing,
    Waiting,
    Copied,
    Indexed,
    Verified,
    Dropped,
}

fn copy_progress(table: &TableStatus, verdict: Option<&TableVerdict>) -> (CopyProgress, u64) {
    let state = match verdict {
        _ if table.gone => CopyProgress::Dropped,
        Some(verdict) if verdict.counts.differing() > 0 => CopyProgress::Differs,
        Some(verdict) if verdict.ranges_done < verdict.ranges => CopyProgress::Comparing,
        Some(_) => CopyProgress::Verified,
        None if table.verified => CopyProgress::Verified,
        None if is_copied(table) && table.indexed => CopyProgress::Indexed,
        None if is_copied(table) => CopyProgress::Copied,
        None if table.rows_copied + table.rows_in_flight > 0 => CopyProgress::Copying,
        None => CopyProgress::Waiting,
    };
    let compared = |verdict: &TableVerdict| {
        u64::from(verdict.ranges_done) * 100 / u64::from(verdict.ranges.max(1))
    };
    let percent = verdict.map_or_else(|| table_progress(table).percent(), compared);
    (state, percent)
}

/// Returns the later jobs that compare the databases of a migration, oldest first.
pub(super) fn comparisons<'a>(state: &'a State, job: &'a Job) -> impl Iterator<Item = &'a Job> {
    state.jobs().map(|(_, other)| other).filter(move |other| {
        job.spec.moves_rows()
            && !other.spec.moves_rows()
            && other.submitted_at >= job.submitted_at
            && other.spec.source.url == job.spec.source.url
            && other.spec.target.url == job.spec.target.url
    })
}

/// Returns the newest `verify` or `repair` job whose differences no later one has ruled out, and the
/// differing rows of each table. Only the direction in which the job replicates counts.
pub(crate) fn known_differences(
    state: &State,
    status: &JobStatus,
) -> Option<(String, BTreeMap<String, u64>)> {
    let can_switch = matches!(status.phase, Phase::Following | Phase::CutOver);
    let (_, job) = state.stream_of(status.id).filter(|_| can_switch)?;
    let all = Vec::from_iter(
        comparisons(state, job).filter(|comparison| comparison.phase() == Phase::Completed),
    );
    let oldest = all
        .iter()
        .position(|comparison| status::has_differences(comparison))?;
    let (mut found_by, mut tables) = (None::<&String>, BTreeMap::<String, u64>::new());
    for (age, comparison) in all[oldest..].iter().rev().enumerate() {
        let mut own = differences_by_table(comparison);
        own.retain(|name, _| !tables.contains_key(name));
        if !status::has_differences(comparison) {
            own.values_mut().for_each(|rows| *rows = 0);
        } else if age == 0 || own.values().any(|rows| *rows > 0) {
            found_by.get_or_insert(&comparison.spec.name);
        }
        tables.append(&mut own);
    }
    Some((found_by?.clone(), tables))
}

/// Returns whether the job replicates to a database, or has failed while doing so.
pub(crate) fn is_replicating(state: &State, status: &JobStatus) -> bool {
    state.stream_of(status.id).is_some_and(|(_, job)| {
        job.is_followed()
            && status.authority.is_some()
            && !job.spec.target.is_archive()
            && job.intent != Intent::Cancel
            && (job.phase() == Phase::Following
                || (job.phase() == Phase::Failed && job.stage >= control::state::Stage::Following))
    })
}

/// Returns whether a cutover or failback is running.
pub(super) fn is_switching(status: &JobStatus) -> bool {
    status
        .cutover
        .iter()
        .any(|cutover| !cutover.step.is_over() && !cutover.dry_run)
}

fn table_context(state: &State, status: &JobStatus) -> TableContext {
    let stream = state.stream_of(status.id);
    let is_own = |job: &Job| !job.spec.has_parent();
    let is_replicating = is_replicating(state, status);
    let is_copied = status.partitions.committed == status.partitions.total;
    let is_counted = status
        .table_states
        .values()
        .any(|table| table.changes.is_some());
    TableContext {
        is_live: is_replicating || matches!(status.phase, Phase::Following | Phase::CutOver),
        job: status.job.clone(),
        has_changes: is_replicating || (is_copied && is_counted),
        is_stopped: status.phase != Phase::Completed
            && stream.is_none_or(|(_, job)| job.phase().is_ended() || job.intent != Intent::Run),
        is_unreported: false,
        can_rewrite: is_replicating
            && !is_switching(status)
            && state.job(status.id).is_some_and(is_own),
        unattributed_changes: status.unattributed_changes,
        new_tables: BTreeMap::new(),
    }
}

fn differences_by_table(comparison: &Job) -> BTreeMap<String, u64> {
    let tables = comparison.plan.iter().flat_map(|plan| &plan.tables);
    let counts = tables.zip(comparison.verdicts());
    counts
        .map(|(table, verdict)| (table.source.full_name(), verdict.counts.differing()))
        .collect()
}

pub(crate) fn table_page(state: &State, status: &JobStatus, filter: &PageFilter) -> TablePage {
    let mut context = table_context(state, status);
    let job = state.job(status.id);
    let differences = match known_differences(state, status) {
        Some((_, tables)) => tables,
        None => job.map(differences_by_table).unwrap_or_default(),
    };
    let is_uncounted = status.phase == Phase::Failed && job.is_some_and(status::has_differences);
    let is_shown = |table: &&TableStateStatus| {
        context.has_changes
            || table.has_failed
            || context.is_live
            || matches!(
                table.state.as_str(),
                "stale" | "syncing" | "suspended" | "reloading"
            )
    };
    let mut rows = Vec::from_iter(status.tables.iter().enumerate().map(|(at, table)| {
        let verdict = status
            .verify
            .as_ref()
            .and_then(|verify| verify.tables.get(at));
        let (state, percent) = copy_progress(table, verdict);
        let name = status.active_name(table);
        TableRow {
            state,
            percent,
            replication: status.table_states.get(name).filter(is_shown).cloned(),
            active_name: name.to_owned(),
            rows_differing: differences
                .get(name)
                .copied()
                .or((!is_uncounted).then_some(0)),
            table: table.clone(),
        }
    }));
    rows.sort_by_cached_key(|row| {
        let health = row
            .replication
            .as_ref()
            .map_or((true, true), |state| (!state.has_failed, state.in_sync));
        let size = Reverse(row.table.bytes_estimated);
        (
            health,
            row.rows_differing.unwrap_or(0) == 0,
            row.state,
            size,
            row.table.name.clone(),
        )
    });
    let planned = BTreeSet::from_iter(rows.iter().map(|row| row.active_name.clone()));
    let (paging, tables) = filter.select(rows, |row| row.table.name.clone());
    let new = status.table_states.iter().filter(|&(name, _)| {
        paging.offset == 0
            && !planned.contains(name)
            && matches_search(&filter.search, || name.clone())
    });
    context.new_tables = new
        .take(paging.limit)
        .map(|(name, state)| (name.clone(), state.clone()))
        .collect();
    TablePage {
        paging,
        context,
        tables,
    }
}
