//! Checks that a table whose definition a reload must keep can store the source's current rows.

use std::collections::BTreeSet;

use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::base::remedy::Remedy;
use common::cdc::DriftMode;
use common::schema::TableSchema;
use common::schema::difference::TableChange;
use common::schema::history::SchemaTrace;
use connector_base::api::table_alteration::{SchemaAlteration, TableAlteration};
use connector_base::{Error, Result};

use super::decision::TargetState;
use super::planning::Planner;
use super::row_effects::ChangedTable;
use super::state::SchemaState;
use super::target_fit::target_state;
use super::trace::trace_by_name;
use crate::runtime::work_unit_context::TaskContext;
use crate::stored_tables::TargetTables;
use crate::task::cdc::apply::target_session::spool_session;

/// Fails with the DDL that the target needs for the current source definitions of `tables`.
pub(crate) async fn ensure_target_fits(
    ctx: &TaskContext,
    tables: &[(TableNo, &TableSchema)],
) -> Result<()> {
    let (plan, spec, mut trace) = (ctx.plan()?, &ctx.job.spec, SchemaTrace::default());
    for &(no, now) in tables {
        trace
            .changed
            .insert(no, trace_by_name(plan.table(no), Some(now)));
    }
    let stored = TargetTables::read(&*ctx.target()?, spec).await?;
    let changes = Planner::new(ctx, &plan.tables, &BTreeSet::new(), &trace)?
        .plan_changes(&SchemaState::default())?;
    let mut request = SchemaAlteration::default();
    for (no, change) in changes {
        // The reload reports its own planning errors.
        let Ok(change) = change else { continue };
        let (before, traced) = (plan.table(no), &trace.changed[&no]);
        let table = ChangedTable {
            no,
            before,
            traced,
            change,
        };
        let state = target_state(plan, &table, &stored, spec.drift != DriftMode::Apply);
        if matches!(state, TargetState::AsBefore | TargetState::Different) {
            let after = table.change.after.definitions();
            request.tables.push(TableAlteration::new(
                before.definitions(),
                after,
                table.change.target,
            ));
        }
    }
    if request.tables.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(
        request
            .tables
            .iter()
            .map(|table| table.before.target.full_name()),
    );
    let what = format!(
        "a reload keeps the target's own definition of {}, which lacks a change of the source",
        names.join(", ")
    );
    // By name, a renamed column looks like one that is dropped, together with the user's indexes.
    let may_rename = request.tables.iter().any(|table| {
        let found = stored.find(&table.before);
        let is_stored = |column: &str| found.is_none_or(|stored| stored.column(column).is_some());
        table
            .difference
            .has(|change| matches!(change, TableChange::DropColumn(column) if is_stored(column)))
            && table
                .difference
                .has(|change| matches!(change, TableChange::AddColumn { .. }))
    });
    let mut session = spool_session(ctx).await?;
    let step = match session.ddl().alteration_sql(&request).await {
        Ok(statements) if !statements.is_empty() && !may_rename => statements.join("; "),
        _ => "make the same change".to_owned(),
    };
    let failure = Failure::new(Code::TargetDiffers, what)
        .remedy(Remedy::on_target(format!("{step} on the target")))
        .fix("or drop the table there, so that a reload creates it from the source's definition");
    Err(Error::refused(failure))
}
