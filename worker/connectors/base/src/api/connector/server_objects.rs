//! The [`ServerObjects`] part of [`Connector`](super::Connector).

use async_trait::async_trait;
use common::cutover::named_sequences::{Sequence, SequenceAdvance, SequenceState};
use common::schema::inventory::Item;
use common::schema::{SchemaObject, TableRef};

use crate::api::database_identity::IdentityMarker;
use crate::api::endpoint_role_and_diagnostics::Role;
use crate::api::error::Result;
use crate::api::object_editor::ViewRefresh;
use crate::api::unsupported::Unsupported;

/// The objects of a server that have state besides their definitions.
#[async_trait]
pub trait ServerObjects: Send + Sync {
    /// Lists the sequences, on engines that have them. Without `finds_links`, none counts as linked.
    async fn sequences(&self, role: Role, finds_links: bool) -> Result<Vec<Sequence>>;

    /// Returns the state of each of the named [`ServerObjects::sequences`].
    async fn sequence_states(
        &self,
        role: Role,
        names: &[TableRef],
    ) -> Result<Vec<Option<SequenceState>>>;

    /// Advances some of the [`ServerObjects::sequences`]. Idempotent.
    async fn advance_sequences(&self, role: Role, advances: &[SequenceAdvance]) -> Result<()>;

    /// Refreshes materialized views, and returns an item for each one that remains outdated.
    async fn refresh_views(&self, request: ViewRefresh) -> Result<Vec<Item>>;

    /// Starts the scheduled jobs among a job's `objects`, which were created paused. Opening a write
    /// block does that too. `only_passive` selects the settings that run nothing by themselves, such as
    /// pg_partman's. Returns the statements that would start the jobs that stay paused.
    async fn start_scheduled_jobs(
        &self,
        objects: &[SchemaObject],
        only_passive: bool,
    ) -> Result<Vec<String>>;

    /// Returns, by object title, the statements that replace the placeholders for passwords in the
    /// inspected definitions. They must be neither stored nor logged.
    async fn object_secrets(&self) -> Result<std::collections::BTreeMap<String, String>>;

    /// Returns the markers of the servers from which this one is configured to replicate, on engines
    /// whose [`CatalogReader::identity`] omit them while replication is stopped.
    async fn configured_upstream(&self) -> Result<Vec<IdentityMarker>>;
}

#[async_trait]
impl ServerObjects for Unsupported {
    async fn sequences(&self, _: Role, _: bool) -> Result<Vec<Sequence>> {
        Ok(Vec::new())
    }

    async fn sequence_states(&self, _: Role, _: &[TableRef]) -> Result<Vec<Option<SequenceState>>> {
        Ok(Vec::new())
    }

    async fn advance_sequences(&self, _: Role, _: &[SequenceAdvance]) -> Result<()> {
        Ok(())
    }

    async fn refresh_views(&self, _: ViewRefresh) -> Result<Vec<Item>> {
        Ok(Vec::new())
    }

    async fn start_scheduled_jobs(&self, _: &[SchemaObject], _: bool) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    async fn object_secrets(&self) -> Result<std::collections::BTreeMap<String, String>> {
        Ok(Default::default())
    }

    async fn configured_upstream(&self) -> Result<Vec<IdentityMarker>> {
        Ok(Vec::new())
    }
}
