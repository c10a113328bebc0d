//! Stops CDC at a schema change, or waits until the user has altered the target.

use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::remedy::{Action, Remedy};
use common::cdc::CdcWarning;
use common::cdc::{DriftMode, FollowMode};
use common::protocol::task::CdcStopPoint;
use common::schema::SchemaObject;
use common::schema::history::SchemaTrace;
use common::verify::schema_drift_and_failures::RELOAD_DROPPED_HINT;
use connector_base::api::change_stream_and_applier::SchemaChangeEvent;
use connector_base::api::table_alteration::{SchemaAlteration, TableAlteration};
use connector_base::{Error, Result};
use tokio::time::{Instant, sleep};

use super::reconcile::Resolutions;
use super::resolution::Resolution;
use super::trace::Trigger;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::{ApplyBuffer, CdcTask};

/// The bounds of the pause between two looks at both catalogs while CDC waits for DDL.
const WAIT_INTERVAL_MIN: Duration = Duration::from_secs(1);
const WAIT_INTERVAL_MAX: Duration = Duration::from_secs(60);
const RELOAD_HINT: &str = "reloads only this table, and the job continues";
const KEPT_RELOAD_HINT: &str =
    "reloads the rows; a table that you defined must have the change first";

impl CdcTask<'_> {
    /// Fails if a table stops CDC. Returns whether the task has waited for one instead.
    pub(super) async fn halt_if_needed(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        trigger: Trigger<'_>,
        trace: &SchemaTrace,
        resolutions: &Resolutions,
        objects: &[SchemaObject],
    ) -> Result<bool> {
        let (mut alterations, mut stopped, mut cause) = (Vec::new(), Vec::new(), None);
        let (mut created, mut hint) = (None, RELOAD_HINT);
        for (no, resolution) in resolutions {
            let traced = &trace.changed[no];
            let name = buffer.job_plan().table(*no).source.full_name();
            match resolution {
                Resolution::Wait(alteration) => {
                    alterations.push(TableAlteration::clone(alteration))
                }
                Resolution::Stop(why, alteration) => {
                    alterations.extend(alteration.as_deref().cloned());
                    let event = trigger.event_of(*no);
                    let statement = event.map_or(&traced.statement, |event| &event.statement);
                    cause.get_or_insert((statement, why));
                    let now = traced.definition.as_ref().map(|table| table.full_name());
                    // Under its new name, a table would be copied without its rule.
                    let loses_rule = now.is_some() && buffer.job_plan().table(*no).hides_data();
                    let is_moved = now.as_ref() != Some(&name)
                        || event.is_some_and(|event| !event.new.is_empty());
                    if is_moved && !loses_rule {
                        // The table may have been renamed to one of the new tables.
                        let created =
                            created.get_or_insert(buffer.pending().apart.newcomers.clone());
                        created.extend(now.filter(|name| self.ctx.job.spec.chooses(name)));
                        created.extend(event.iter().flat_map(|event| event.new.clone()));
                    }
                    if !buffer.job_plan().may_rebuild(&self.ctx.job.spec, *no) {
                        hint = KEPT_RELOAD_HINT;
                    }
                    stopped.push(name);
                }
                _ => {}
            }
        }
        let Some((statement, why)) = cause else {
            let waits = !alterations.is_empty();
            if waits {
                self.await_alteration(buffer, alterations, objects.to_vec(), None)
                    .await?;
            }
            return Ok(waits);
        };
        let what = format!(
            "{} was altered on the source: {statement}; {why}",
            stopped.join(", ")
        );
        let effect = created.as_ref().map_or(hint, |_| RELOAD_DROPPED_HINT);
        let mut created = created.unwrap_or_default();
        created.retain(|name| !stopped.contains(name));
        stopped.extend(created);
        let mut error = stop_error(self.ctx, &what, &stopped.join(","), effect);
        if !alterations.is_empty() {
            let advice = match needed_ddl(buffer, alterations, objects.to_vec()).await? {
                Some(ddl) => format!("or make the same change on the target: {ddl}"),
                None => "or make the same change on the target".to_owned(),
            };
            error.failure = error
                .failure
                .remedy(Remedy::on_target(advice).then(Action::Resume));
        }
        Err(error)
    }

    /// Waits for the user to make the alterations, which the target may have `refused` to the job.
    pub(super) async fn await_alteration(
        &mut self,
        buffer: &mut ApplyBuffer<'_>,
        tables: Vec<TableAlteration>,
        objects: Vec<SchemaObject>,
        refused: Option<&Error>,
    ) -> Result<()> {
        buffer.is_outdated = true;
        let names =
            Vec::from_iter(tables.iter().map(|table| table.before.source.full_name())).join(", ");
        let (from, to) = self.side_names();
        let mut what = format!("table {names} was altered on {from}");
        if let Some(error) = refused {
            what += &format!(", and the job cannot follow: {}", error.failure.what);
        }
        if refused.is_some_and(|error| error.failure.code == Code::TargetDiffers) {
            // The same object would block the user's statement.
            return self
                .await_ddl(format!("{what}; drop or change that object on {to}"))
                .await;
        }
        what += &match needed_ddl(buffer, tables, objects).await? {
            Some(ddl) => format!("; run on {to}: {ddl}"),
            None => format!("; make the same change on {to}"),
        };
        self.await_ddl(what).await
    }

    pub(super) fn side_names(&self) -> (&'static str, &'static str) {
        match self.ctx.job.spec.reverse() {
            Some(_) => ("the active side", "the inactive side"),
            None => ("the source", "the target"),
        }
    }

    /// Shows `what` in the status and pauses. Fails instead if anybody waits for the task to end.
    pub(super) async fn await_ddl(&mut self, what: String) -> Result<()> {
        let is_continuous = self.to == CdcStopPoint::Open
            || (!self.strict() && self.ctx.plan()?.follow == FollowMode::Live);
        if !is_continuous || self.checkpoints_when_idle {
            let mut error = Error::permanent(Code::SchemaDrift, what);
            error.failure = error
                .failure
                .remedy(Remedy::on_target("alter the table as described").then(Action::Resume));
            return Err(error);
        }
        self.ctx.meter.update_cdc(|progress| {
            if progress.awaited_ddl() != Some(what.as_str()) {
                tracing::warn!(lease = %self.ctx.lease, "CDC is waiting for DDL: {what}");
            }
            progress.warning = Some(CdcWarning::AwaitingDdl(what));
        });
        // Reading large catalogs must not take most of the time.
        sleep((2 * self.last_progress.elapsed()).clamp(WAIT_INTERVAL_MIN, WAIT_INTERVAL_MAX)).await;
        self.last_progress = Instant::now();
        Ok(())
    }
}

/// Returns the statements for the alterations, if the target has any. The session may be closed afterwards.
async fn needed_ddl(
    buffer: &mut ApplyBuffer<'_>,
    tables: Vec<TableAlteration>,
    objects: Vec<SchemaObject>,
) -> Result<Option<String>> {
    let mut request = SchemaAlteration::default();
    (request.tables, request.objects) = (tables, objects);
    match buffer.table_editor().alteration_sql(&request).await {
        Ok(statements) => Ok((!statements.is_empty()).then(|| statements.join("; "))),
        Err(error) if error.class == ErrorClass::Permanent => Ok(None),
        Err(error) => Err(error),
    }
}

/// Builds the error that stops CDC at an event. The checkpoint stays before the statement.
pub(crate) fn drift_error(ctx: &TaskContext, drift: &SchemaChangeEvent, why: &str) -> Error {
    let what = format!(
        "{} was altered on the source: {}; {why}",
        drift.name, drift.statement
    );
    stop_error(ctx, &what, &drift.name.replace(", ", ","), RELOAD_HINT)
}

/// Builds an error that advises reloading `tables`, which has the given `effect`.
fn stop_error(ctx: &TaskContext, what: &str, tables: &str, effect: &str) -> Error {
    let what = format!("{what} (all earlier changes are applied, and the checkpoint is saved)");
    let (mut error, spec) = (Error::permanent(Code::SchemaDrift, what), &ctx.job.spec);
    error
        .failure
        .add_remedies([spec.reload_remedy(tables).effect(effect)]);
    error
        .failure
        .add_remedies((spec.drift == DriftMode::Stop).then(Remedy::apply_drift));
    error
}
