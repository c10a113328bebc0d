//! Errors that stop CDC because of the changes to one table.

use common::base::error_code::{Code, ErrorClass};
use common::plan::TablePlan;
use common::spec::job::JobSpec;
use connector_base::Error;

/// Returns the error for a source TRUNCATE of a table whose scope is unknown. The change log does
/// not list the removed rows, so the job cannot delete only its own.
pub(crate) fn shared_table_truncated(plan: &TablePlan) -> Error {
    let message = format!(
        "{} was truncated on the source; truncating {} could delete rows that this job did not write",
        plan.source.full_name(),
        plan.target.full_name()
    );
    Error::permanent(Code::SharedTableTruncated, message)
}

/// Adds the table name and the command that reloads the table to a permanent, table-specific error.
pub(crate) fn with_table_context(job: &JobSpec, plan: &TablePlan, mut error: Error) -> Error {
    let is_table_specific = matches!(
        error.failure.code,
        Code::NotRepresentable
            | Code::ValueChanged
            | Code::RuleFailed
            | Code::TargetRejected
            | Code::ReplayMismatch
            | Code::LogUnusable
    );
    if error.class != ErrorClass::Permanent || !is_table_specific || error.failure.table.is_some() {
        return error;
    }
    let table = plan.source.full_name();
    let is_mismatch = error.failure.code == Code::ReplayMismatch;
    if job.is_reverse() && !job.mirrors_schema() && !is_mismatch {
        error.failure.table = Some(table);
        return error;
    }
    if job.shares_tables()
        && matches!(
            error.failure.code,
            Code::TargetRejected | Code::ReplayMismatch
        )
    {
        let note = "; the table is shared, and the job never replaces a row outside its scope";
        error.failure.what.push_str(note);
    }
    if error.failure.fixes.is_empty() {
        error.failure.add_remedies([error.failure.code.remedy()]);
    }
    let mut reload = job.reload_remedy(&table);
    if is_mismatch {
        reload = reload.effect("makes this table equal to the source and resumes the job");
    }
    error.failure = error.failure.remedy(reload);
    error.failure.table = Some(table);
    error
}
