//! Handles values that are added to a source enum type during CDC.
//!
//! Some engines do not log this change, so the target rejects the first row with the new value.
//! With `--drift apply`, the value is added to the target's type, or the table is reloaded if the
//! target represents enums differently.

use common::base::error_code::ErrorClass;
use common::base::id::TableNo;
use common::cdc::refresh_planned_objects;
use common::protocol::task::TaskKind;
use common::schema::{CanonicalType, Column, SchemaObject, TableSchema};
use common::spec::job::DriftMode;
use connector_base::{Error, Result, Role};

use super::ddl_events;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::{ApplyBuffer, CdcTask};

/// Returns the user-defined types that the job created on the target.
pub fn planned_types(ctx: &TaskContext) -> Vec<SchemaObject> {
    let objects = ctx
        .job
        .plan
        .iter()
        .flat_map(|plan| refresh_planned_objects::former_objects(plan));
    let types = objects.filter(|object| object.kind == "type");
    types.cloned().collect()
}

impl CdcTask<'_> {
    /// Checks whether the target rejected a row because of a new enum value. Returns true if the
    /// type was updated or the table suspended, so that CDC can retry.
    pub(crate) async fn retry_after_enum_change(&mut self, refused: &Error) -> bool {
        let spec = &self.ctx.job.spec;
        let engine = spec.source.engine();
        let unseen = engine.is_some_and(|engine| engine.facts().objects.get_labels_unseen);
        let applies = spec.drift == DriftMode::Apply && unseen;
        let Some(table) = &refused.failure.table else {
            return false;
        };
        if !applies || refused.class != ErrorClass::Permanent {
            return false;
        }
        let found = match self.sync_enum_values().await {
            Ok(false) => self.suspend_if_enum_changed(table).await,
            found => found,
        };
        found.unwrap_or_else(|error| {
            tracing::warn!(lease = %self.ctx.lease, %error, "cannot add the source's new enum values to the target");
            false
        })
    }

    /// Adds the source's new enum values to the target's types. Returns false if there are none.
    async fn sync_enum_values(&mut self) -> Result<bool> {
        let mut types = self.types.clone();
        self.source.refresh(&mut types, &self.ctx.job.spec).await?;
        if types == self.types {
            return Ok(false);
        }
        let (kind, objects) = (TaskKind::Objects, types.clone());
        self.ctx.run_ddl_with(kind, Vec::new(), objects).await?;
        tracing::info!(lease = %self.ctx.lease, "added new enum values to the target's types");
        self.types = types;
        Ok(true)
    }

    /// Suspends a table for a reload if its enum values changed. Returns whether it did so.
    async fn suspend_if_enum_changed(&mut self, table: &str) -> Result<bool> {
        let spec = &self.ctx.job.spec;
        if spec.reload.is_some() {
            return Ok(false);
        }
        let seen = self.source.inspect(Role::Source, spec).await?;
        let mut buffer =
            ApplyBuffer::open(self.ctx, self.strict(), &self.from, &self.suspended).await?;
        let mut plans = (0u32..).map(TableNo).zip(buffer.plans());
        let known = plans.find(|(_, plan)| plan.source.full_name() == table);
        let now = seen.tables.iter().find(|now| now.full_name() == table);
        let Some(((no, plan), now)) = known.zip(now) else {
            return Ok(false);
        };
        if !enum_values_changed(&plan.source, now) {
            return Ok(false);
        }
        let drift = ddl_events::unlogged_change_event(
            &buffer,
            no,
            plan,
            "values were added to an enum type",
            "the target rejected a row with a new enum value",
        );
        self.handle_schema_change(&mut buffer, &drift).await?;
        Ok(true)
    }
}

pub fn enum_values_changed(before: &TableSchema, now: &TableSchema) -> bool {
    let is_enum = |column: &&Column| matches!(column.canonical, CanonicalType::Enum { .. });
    let mut enums = before.columns.iter().filter(is_enum);
    enums.any(|column| {
        let now = now.column(&column.name);
        now.is_some_and(|now| now.canonical != column.canonical)
    })
}
