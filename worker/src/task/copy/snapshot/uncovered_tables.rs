//! Proves that the tables which no snapshot covers kept their rows from before the snapshot until its
//! end, so that they match the other tables.

use std::collections::BTreeMap;

use common::base::error_code::{Code, Failure};
use common::base::remedy::{Action, Remedy};
use common::plan::Plan;
use common::schema::{PartitionRole, TableSchema};
use connector_base::{Error, ReadRequest, Result};

use crate::runtime::work_unit_context::TaskContext;

/// Checksums by the full name of their table.
type Checksums = BTreeMap<String, String>;

/// Returns the checksums that [`confirm`] compares, or `None` if the job needs none.
pub(super) async fn read_baseline(ctx: &TaskContext) -> Result<Option<String>> {
    let checksums = Box::pin(read_checksums(ctx)).await?;
    Ok((!checksums.is_empty()).then(|| serde_json::json!(checksums).to_string()))
}

/// If the snapshot covers no table, two equal reads of each prove a common state.
fn has_covered_table(plan: &Plan) -> bool {
    let mut tables = plan.tables.iter();
    plan.snapshot && tables.any(|table| !table.source.non_transactional)
}

async fn read_checksums(ctx: &TaskContext) -> Result<Checksums> {
    let (plan, source, mut checksums) = (ctx.plan()?, ctx.source()?, Checksums::new());
    if !has_covered_table(plan) {
        return Ok(checksums);
    }
    for table in &plan.tables {
        // A checksum makes the table's writers wait, which `allow_changing_source` spares them.
        let must_keep_rows = table.source.non_transactional && !ctx.job.spec.allow_changing_source;
        if must_keep_rows || table.source.member == Some(PartitionRole::Root) {
            let request = ReadRequest::whole_source(table);
            let checksum = source
                .queries()
                .checksum_outside_snapshots(&request)
                .await?;
            checksums.extend(checksum.map(|checksum| (table.source.full_name(), checksum)));
        }
    }
    Ok(checksums)
}

/// Returns the uncovered tables that may have changed since the job's last snapshot. Fails if any table
/// may be inconsistent, unless the user has allowed that.
pub(super) async fn confirm(ctx: &TaskContext) -> Result<Vec<String>> {
    let current = Box::pin(ctx.shared.contexts.fetch_current(ctx.lease.job, &ctx.job)).await?;
    let mut changed = Vec::new();
    if let Some(baseline) = &current.ddl_baseline {
        let Ok(before) = serde_json::from_str::<Checksums>(baseline) else {
            // Sterna 0.2 took this snapshot, and could not prove the identity of its tables.
            let tables = ctx.plan()?.tables.iter();
            return Ok(tables.map(|table| table.source.full_name()).collect());
        };
        let after = Box::pin(read_checksums(ctx)).await?;
        let differing = before
            .into_iter()
            .filter(|(name, sum)| after.get(name) != Some(sum));
        changed.extend(differing.map(|(name, _)| name));
    }
    if ctx.job.spec.allow_changing_source {
        let plan = ctx.plan()?;
        if has_covered_table(plan) {
            let tables = plan.tables.iter().map(|table| &table.source);
            let unchecked = tables.filter(|table| table.non_transactional);
            changed.extend(unchecked.map(TableSchema::full_name));
        }
        return Ok(changed);
    }
    let what = match (changed.as_slice(), current.inconsistency_notes.as_slice()) {
        ([], []) => return Ok(changed),
        ([], notes) => notes.join("\n"),
        (names, _) => format!(
            "these tables were written to during the copy, and snapshots do not cover them: {}",
            names.join(", ")
        ),
    };
    let again = |step: &str| Remedy::step(step).then(Action::Recreate);
    let failure = Failure::new(Code::SourceChanged, what)
        .remedy(again(
            "stop the writes to these tables, or exclude them with -x",
        ))
        .remedy(again(
            "to keep only the other tables consistent, add --snapshot --allow-changing-source",
        ));
    Err(Error::refused(failure))
}
