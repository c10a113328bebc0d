//! Reports the source's NULL counts of whole tables to the leader, which compares them with the
//! NULLs that are read back from the target.

use std::collections::BTreeMap;
use std::slice::from_ref;

use common::base::error_code::ErrorClass;
use common::base::id::TableNo;
use common::plan::{Plan, TablePlan};
use common::protocol::snapshot_task::TableCount;
use common::protocol::task::TaskResult;
use connector_base::api::snapshot::Snapshot;
use connector_base::{Error, ReadRequest, Result};

/// The source's NULL counts of each table's counted columns.
pub(crate) type SourceNulls = BTreeMap<TableNo, Vec<u64>>;

/// Returns the request to count a source table, with its NULLs if the job checks them.
pub(crate) fn count_request(plan: &Plan, table: &TablePlan) -> ReadRequest {
    ReadRequest {
        counted: plan.strategy.checks_columns,
        ..ReadRequest::whole_source(table)
    }
}

/// Adds the counts, if there are any, to the result of their task.
pub(crate) fn attach(plan: &Plan, result: TaskResult, nulls: &SourceNulls) -> TaskResult {
    let counted = nulls.iter().filter(|(_, nulls)| !nulls.is_empty());
    let digests = counted.map(|(no, nulls)| (*no, plan.table(*no).source_null_digest(nulls)));
    result.with_findings(|findings| findings.source_nulls.extend(digests))
}

/// Counts tables in a snapshot. Of a table whose columns have been renamed or dropped since, only
/// the rows can be counted.
pub(crate) async fn count_in_snapshot(
    snapshot: &dyn Snapshot,
    requests: Vec<ReadRequest>,
) -> Result<Vec<(TableCount, Vec<u64>)>> {
    let may_be_ddl =
        |error: &Error| error.class == ErrorClass::Permanent || error.failure.table.is_some();
    match snapshot.count_with_nulls(&requests).await {
        Err(error) if may_be_ddl(&error) => {}
        counts => return counts,
    }
    let mut counts = Vec::with_capacity(requests.len());
    for mut request in requests {
        let mut counted = snapshot.count_with_nulls(from_ref(&request)).await;
        if counted.as_ref().is_err_and(may_be_ddl) {
            let table = request.table.full_name();
            tracing::warn!(%table, "cannot count NULLs in the snapshot; counting only rows");
            request.counted = false;
            counted = snapshot.count_with_nulls(from_ref(&request)).await;
        }
        counts.extend(counted?);
    }
    Ok(counts)
}
