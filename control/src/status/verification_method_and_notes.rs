//! Reports how each table of a migration was verified, and collects the notes shown with a job's
//! status.

use serde::{Deserialize, Serialize};

use crate::state::{CopyConsistency, Job, State, TableTotals};
use common::base::id::TableNo;
use common::cdc::refresh_planned_objects::is_fixed_by_revision;
use common::plan::{Plan, TablePlan};
use common::row::batch::StoredAs;
use common::verify::schema_drift_and_failures;

/// The data against which a target table was verified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VerificationBasis {
    /// The table has not been verified.
    #[default]
    None,
    /// The target matches a second read of the source table, which may skip the values of the rows
    /// that neither side has written since the copy.
    Compared,
    /// The target matches the copied rows, and write detection shows that the source table has not
    /// changed since.
    Unchanged,
    /// The target matches the copied rows. The source table may have changed since.
    AsCopied,
    /// The target matches a consistent snapshot of the source, which may have been written to
    /// afterwards.
    Snapshot,
}

pub(super) fn verification_basis(
    job: &Job,
    table: TableNo,
    totals: &TableTotals,
) -> VerificationBasis {
    if !totals.verified {
        return VerificationBasis::None;
    }
    // A backup cannot stop writes, so a table outside the change log is as of its own read.
    let is_unlogged =
        |plan: &Plan| plan.target.archive.is_some() && plan.log_gap(plan.table(table)).is_some();
    match job.copy.consistency {
        CopyConsistency::Replayed if job.plan.as_deref().is_some_and(is_unlogged) => {
            VerificationBasis::AsCopied
        }
        CopyConsistency::Replayed if !job.is_as_copied(table) => VerificationBasis::Compared,
        CopyConsistency::Replayed | CopyConsistency::Unmoved => VerificationBasis::Unchanged,
        CopyConsistency::Reread => VerificationBasis::Compared,
        CopyConsistency::Snapshot if job.may_be_inconsistent(table) => VerificationBasis::AsCopied,
        CopyConsistency::Snapshot => VerificationBasis::Snapshot,
        CopyConsistency::Waived | CopyConsistency::Open => VerificationBasis::AsCopied,
    }
}

/// Returns the row count that the final verification or a cutover has last confirmed.
pub(super) fn verified_rows(job: &Job, table: TableNo) -> Option<u64> {
    let totals = job
        .totals
        .get(table.0 as usize)
        .filter(|totals| totals.verified)?;
    let is_compared = job.is_followed() && !job.holds_copied_rows(table);
    Some(if is_compared {
        totals.rows_compared
    } else {
        totals.digest.rows
    })
}

/// Returns the columns for which verification checks at most whether values are NULL.
pub(super) fn uncompared_columns(job: &Job, table: &TablePlan) -> Vec<String> {
    let stored = table.held().into_iter();
    let skipped = stored.filter(|(_, stored)| matches!(stored, StoredAs::Otherwise));
    let columns = skipped.filter_map(|(index, _)| table.written().nth(index));
    let recomputed = table.rows().columns.iter();
    let recomputed = recomputed
        .filter(|column| table.has_stored_result(column) && table.may_recompute(column, &job.spec));
    columns
        .chain(recomputed)
        .map(|column| column.name.clone())
        .chain(inexact_generated_columns(job, table))
        .collect()
}

/// Returns the generated columns that a point-in-time restore copies as ordinary ones, if the change
/// log can omit their inputs. A backup then has their exact values only at its end.
fn inexact_generated_columns(job: &Job, table: &TablePlan) -> Vec<String> {
    let omits_values = job
        .plan
        .iter()
        .any(|plan| !plan.source.engine.dialect().logs_old_rows());
    table
        .columns
        .iter()
        .filter(|column| column.generated && omits_values && job.spec.has_recovery_target())
        .map(|column| column.column.clone())
        .collect()
}

fn inexact_generated_notes(job: &Job) -> Vec<String> {
    let mut notes = Vec::new();
    for table in job.plan.iter().flat_map(|plan| &plan.tables) {
        for column in inexact_generated_columns(job, table) {
            notes.push(format!(
                "{}.{column}: not verified: a value that is generated from a TOAST value may be of \
                 another time than the restore point; recompute the column",
                table.source.full_name()
            ));
        }
    }
    notes
}

/// A shard's reverse replication may lack the reference tables, and then defers their cascading children.
fn tables_deferred_by_shard(state: &State, job: &Job) -> Option<Vec<String>> {
    let stream = state.job(job.reverse_job().filter(|_| job.spec.fills_shard())?)?;
    let (plan, tables) = (stream.plan.as_ref()?, stream.final_sync_tables());
    Some(Vec::from_iter(
        tables
            .into_iter()
            .map(|no| plan.table(no).target.full_name()),
    ))
}

pub(super) fn hazards(job: &Job) -> Vec<String> {
    let planned = job.plan.as_ref().map(|plan| plan.strategy.hazards.clone());
    planned.unwrap_or_default()
}

/// Returns the plan's notes, followed by the notes that arose while the job ran.
pub(super) fn job_notes(state: &State, job: &Job) -> Vec<String> {
    let planned = job.plan.as_ref().map(|plan| plan.notes.clone());
    let mut notes = planned.unwrap_or_default();
    let tables = { job.plan.iter() }.flat_map(|plan| &plan.tables);
    let written = tables
        .zip(&job.totals)
        .filter(|(_, totals)| totals.written_since);
    notes.extend(written.map(|(table, _)| {
        if job.plan.iter().any(|plan| plan.log_gap(table).is_some()) {
            let name = table.source.full_name();
            return format!(
                "{name}: not verified: the table lacks any changes since its last sync"
            );
        }
        if job.attempt().is_some() && job.verification.unconfirmed.is_empty() {
            let name = table.source.full_name();
            return format!("{name}: not verified: it was not compared at the last cutover");
        }
        format!(
            "{}: not verified: some rows changed on the source after the target's replication \
             position, and their earlier values could not be confirmed; all other rows match",
            table.source.full_name()
        )
    }));
    if let Some(plan) = job.plan.as_ref().filter(|_| !job.active_side().is_source()) {
        let mut names = plan.source_names(job.final_sync_tables());
        names.extend(tables_deferred_by_shard(state, job).unwrap_or_default());
        notes.extend(names.iter().map(|name| {
            format!("{name}: the source's copy may lack changes since the cutover; only a failback syncs it")
        }));
    }
    if let Some(plan) = job.plan.as_ref().filter(|_| !job.is_followed()) {
        let note = "generated values were NOT compared in rows that the source has changed since";
        let names = plan.source_names(job.verification.unconfirmed.iter().copied());
        notes.extend(names.iter().map(|name| format!("{name}: {note}")));
    }
    if job.spec.is_sharded()
        && job.reverse_job().is_some()
        && job.is_group_member()
        && job.cdc.is_completing
        && job.active_side().is_source()
    {
        let note = "completion stops each shard at its own moment: a row that changes its shard \
                    meanwhile can be missing from the target, or be there twice";
        notes.push(note.to_owned());
    }
    notes.extend(job.describe_pending_opening());
    notes.extend(inexact_generated_notes(job));
    notes.extend(job.inconsistency_notes());
    notes.extend(job.ported_objects().filter_map(|object| object.note()));
    notes.extend(job.notes.tables.values().flatten().cloned());
    job.add_late_notes(&mut notes);
    notes.extend(job.notes.dropped_foreign_keys.iter().map(|key| {
        format!("a reload dropped the target's foreign key {key}: add it again if it is needed")
    }));
    notes.extend(drift_notes(job));
    notes.extend(super::cdc::suspended_table_notes(job));
    notes.extend(job.rewrite_notes());
    let reverse = job.reverse_job().and_then(|id| state.job(id));
    notes.extend(reverse.into_iter().flat_map(Job::rewrite_notes));
    notes.extend(
        job.kind
            .cutover()
            .into_iter()
            .flat_map(|cutover| cutover.leftovers.clone()),
    );
    notes
}

/// Omits the objects that a running cutover is about to create or update.
fn drift_notes(job: &Job) -> Vec<String> {
    let plan = job.plan.as_deref().filter(|_| job.is_cutting_over());
    job.verification
        .schema_changes
        .iter()
        .filter(|change| plan.is_none_or(|plan| !is_fixed_by_revision(change, plan, &job.spec)))
        .map(schema_drift_and_failures::drift_note)
        .collect()
}
