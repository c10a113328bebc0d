//! The [`CatalogReader`] part of [`Connector`](super::Connector).

use async_trait::async_trait;
use common::plan::preflight_result::Check;
use common::schema::access_control::AccessRule;
use common::schema::inventory::Item;
use common::schema::inventory::reconcile::CatalogEntry;
use common::schema::locale::DatabaseLocale;
use common::schema::{SchemaObject, TableSchema, WriteCounters};
use common::spec::job::JobSpec;

use super::CheckRequest;
use crate::api::database_identity::{DatabaseIdentity, IdentityMarker};
use crate::api::databases::Inspection;
use crate::api::endpoint_role_and_diagnostics::Role;
use crate::api::error::Result;

/// Reads the definitions and the identity of a database or archive.
#[async_trait]
pub trait CatalogReader: Send + Sync {
    /// Connects, checks that the database can serve as `role`, and reads its catalog. Modifies
    /// nothing: if a test write would leave a trace, a target's writability is queried instead.
    async fn inspect(&self, role: Role, spec: &JobSpec) -> Result<Inspection>;

    /// Inspects a source, and also returns the items that the inspection has left out.
    async fn inspect_source(&self, spec: &JobSpec) -> Result<(Inspection, Vec<Item>)>;

    /// Returns the table definitions of a source that [`CatalogReader::inspect`] has already accepted.
    /// A connector may skip the rest of the inspection.
    async fn source_tables(&self, spec: &JobSpec) -> Result<Vec<TableSchema>>;

    /// Lists everything that a source's catalogs hold, without relying on the queries of
    /// [`CatalogReader::inspect`]. An archive has no catalogs.
    async fn enumerate(&self, spec: &JobSpec) -> Result<Vec<CatalogEntry>>;

    /// Returns the locale of the database or backup, if it has one.
    async fn locale(&self, spec: &JobSpec) -> Result<Option<DatabaseLocale>>;

    /// Updates `objects` with current state that the change log omits: sequence values and enum
    /// values.
    async fn refresh_objects(&self, objects: &mut Vec<SchemaObject>, spec: &JobSpec) -> Result<()>;

    /// Returns this database's accounts, owners and privileges. Unless the job is a backup, the result
    /// contains password hashes and must never be stored.
    async fn access_rules(&self, spec: &JobSpec) -> Result<Vec<AccessRule>>;

    /// Runs all preflight checks of this database, even if some fail. A check that cannot run is
    /// reported as failed. Privileges are tested only in ways that leave no trace.
    async fn check(&self, request: CheckRequest) -> Vec<Check>;

    /// Returns the markers that identify this database and the servers from which it replicates.
    async fn identity(&self) -> Result<DatabaseIdentity>;

    /// Returns whether an identity marker from another endpoint of the same engine also matches
    /// this database.
    async fn matches_marker(&self, marker: &IdentityMarker) -> Result<bool>;

    /// Returns the current write counters, which show later whether the database was modified.
    /// Returns `None` if they are unavailable.
    async fn write_counters(&self) -> Result<Option<WriteCounters>>;
}
