//! The [`TargetSchema`] part of [`TargetConnector`](super::TargetConnector).

use async_trait::async_trait;
use common::base::error_code::Code;
use common::plan::preflight_result::Check;
use common::plan::{Plan, TablePlan};
use common::schema::inventory::Item;
use common::schema::{SchemaObject, TableRef, TableSchema};
use common::spec::job::JobSpec;
use common::verify::SchemaDifference;

use super::{DdlDryRunResult, DdlRequest};
use crate::api::error::{Error, Result};
use crate::api::foreign_keys::ParentTable;
use crate::api::object_editor::{ObjectEditor, ObjectObstacle};
use crate::api::unsupported::Unsupported;

/// Examines and edits the definitions that a target database has. An archive has none.
#[async_trait]
pub trait TargetSchema: Send + Sync {
    /// Returns the definitions of the target's tables, including keys. Empty for an archive, which
    /// enforces no keys.
    async fn definitions(&self) -> Result<Vec<TableSchema>>;

    /// Returns the tables of `schema` if [`Self::definitions`] and inspection do not cover it, because
    /// it is another database.
    async fn other_definitions(&self, schema: &str) -> Result<Vec<TableSchema>>;

    /// Looks up each of `tables`, which the job does not create, as the parent of a foreign key.
    async fn parent_tables(&self, tables: &[TableRef]) -> Result<Vec<ParentTable>>;

    /// Returns for each of `tables` the foreign keys that the target has not created or not validated.
    async fn broken_keys(&self, tables: &[TablePlan]) -> Result<Vec<Vec<Item>>>;

    /// Tests the plan's DDL without leaving any object behind. Returns `None` if this target does
    /// not support a dry run.
    async fn rehearse(&self, plan: &Plan) -> Result<Option<DdlDryRunResult>>;

    /// Reports the existing objects that the first cutover would take for the plan's own, although
    /// their definitions differ.
    async fn check_namesakes(&self, plan: &Plan, spec: &JobSpec) -> Result<Option<Check>>;

    /// Warns if the first cutover would create objects of the plan without their definers.
    async fn check_definers(&self, plan: &Plan, spec: &JobSpec) -> Result<Option<Check>>;

    /// Warns if objects that are replaced because of `changes` may lose their definers or grants.
    async fn check_replacements(&self, changes: &[SchemaDifference]) -> Result<Option<Check>>;

    /// Tries to create the restricted ones of `objects` without leaving a trace. Returns the obstacles
    /// by title.
    async fn object_obstacles(
        &self,
        spec: &JobSpec,
        objects: &[SchemaObject],
    ) -> Result<std::collections::BTreeMap<String, ObjectObstacle>>;

    /// Opens a session for the objects that come from another engine or flavor. It is fenced like
    /// [`Self::define`].
    async fn object_editor(&self, work: DdlRequest) -> Result<Box<dyn ObjectEditor>>;

    /// Prepares the staging tables of `work` to replace their `live` tables without losing what only
    /// the target has. For a create task, it only fails if that is impossible; for an index task, it
    /// builds such indexes and constraints. The swap repeats both. Idempotent.
    async fn keep_target_only(&self, work: DdlRequest, live: &[TablePlan]) -> Result<()>;
}

#[async_trait]
impl TargetSchema for Unsupported {
    async fn definitions(&self) -> Result<Vec<TableSchema>> {
        Ok(Vec::new())
    }

    async fn other_definitions(&self, _: &str) -> Result<Vec<TableSchema>> {
        Ok(Vec::new())
    }

    async fn parent_tables(&self, tables: &[TableRef]) -> Result<Vec<ParentTable>> {
        Ok(tables.iter().map(|_| ParentTable::Missing).collect())
    }

    async fn broken_keys(&self, tables: &[TablePlan]) -> Result<Vec<Vec<Item>>> {
        Ok(vec![Vec::new(); tables.len()])
    }

    async fn rehearse(&self, _: &Plan) -> Result<Option<DdlDryRunResult>> {
        Ok(None)
    }

    async fn check_namesakes(&self, _: &Plan, _: &JobSpec) -> Result<Option<Check>> {
        Ok(None)
    }

    async fn check_definers(&self, _: &Plan, _: &JobSpec) -> Result<Option<Check>> {
        Ok(None)
    }

    async fn check_replacements(&self, _: &[SchemaDifference]) -> Result<Option<Check>> {
        Ok(None)
    }

    async fn object_obstacles(
        &self,
        _: &JobSpec,
        _: &[SchemaObject],
    ) -> Result<std::collections::BTreeMap<String, ObjectObstacle>> {
        Ok(Default::default())
    }

    async fn object_editor(&self, _: DdlRequest) -> Result<Box<dyn ObjectEditor>> {
        let what = "this target cannot store the objects of another engine";
        Err(Error::permanent(Code::NotBuilt, what))
    }

    async fn keep_target_only(&self, _: DdlRequest, _: &[TablePlan]) -> Result<()> {
        Ok(())
    }
}
