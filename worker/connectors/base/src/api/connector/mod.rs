//! The [`Connector`] trait, which every engine implements to inspect, check and read a database.

mod catalog;
mod counters;
mod large_object_source;
mod monitor;
mod privileges;
mod row_queries;
mod rows;
mod server_objects;

use async_trait::async_trait;
use common::cutover::block_scope::BlockScope;
use common::plan::Plan;
use common::schema::access_control::{AccessRule, rules_for_job};
use common::schema::{EndpointFacts, SchemaObject, TableSchema};
use common::spec::job::{JobSpec, TargetMode};

pub use self::catalog::CatalogReader;
pub use self::counters::Counters;
pub use self::large_object_source::LargeObjectSource;
pub use self::monitor::Monitor;
pub use self::privileges::Privileges;
pub use self::row_queries::RowQueries;
pub use self::rows::RowSource;
pub use self::server_objects::ServerObjects;
use super::cdc_source::CdcSource;
use super::databases::DatabaseServer;
pub use super::databases::Inspection;
use super::endpoint_role_and_diagnostics::Role;
use super::error::Result;
use super::extension_data::ExtensionData;
use super::row_evaluator::RowEvaluator;
use super::target_connector::TargetConnector;
use super::write_block::WriteBlocker;
use crate::shared::connection::scratch_database::{ScratchServer, ScratchSession};
use crate::shared::connection::server_instance_pin::InstancePin;

/// A handle to a database or archive. It is lightweight: each reader and writer opens its own
/// connection.
#[async_trait]
pub trait Connector: CatalogReader + RowSource + Counters {
    fn queries(&self) -> &dyn RowQueries;

    fn monitor(&self) -> &dyn Monitor;

    fn privileges(&self) -> &dyn Privileges;

    fn server_objects(&self) -> &dyn ServerObjects;

    fn large_object_source(&self) -> &dyn LargeObjectSource;

    /// Returns the statements of the [`CatalogReader::access_rules`] that apply to a plan.
    async fn accounts(&self, plan: &Plan, spec: &JobSpec) -> Result<Vec<SchemaObject>> {
        let rules = self.access_rules(spec).await?;
        let rules = rules_for_job(rules, plan.source.engine, Some(plan), spec);
        Ok(rules.iter().map(AccessRule::to_object).collect())
    }

    /// Opens a session that evaluates this target's constraints without storing rows.
    async fn row_evaluator(&self) -> Result<Box<dyn RowEvaluator>>;

    /// Makes every later connection confirm that it reached the pinned server. Files and archives have no server.
    fn pin_instance(&mut self, pin: InstancePin);

    /// Reads every stored file that the job needs and compares it with its checksum. Only archives have any.
    async fn verify_checksums(&self, spec: &JobSpec) -> Result<()>;

    /// Returns the interface for writing to this database. Fails if the engine can only be a
    /// source.
    fn writable(&self) -> Result<&dyn TargetConnector>;

    /// Returns the operations on this database's server.
    fn database_server(&self) -> Result<&dyn DatabaseServer>;

    /// Returns the access to the rows of extension tables.
    fn extension_data(&self) -> Result<&dyn ExtensionData>;

    /// Returns the interface for change data capture. Fails if the engine has no change log.
    fn change_log(&self) -> Result<&dyn CdcSource>;

    /// Limits the write blocks of [`Connector::write_blocker`] to the rows in `scope`.
    fn set_block_scope(&mut self, scope: BlockScope);

    /// Opens a session that creates and drops the scratch databases of a live drill on this server.
    async fn scratch_server(&self) -> Result<Box<dyn ScratchServer>>;

    /// Opens a session for the write load of a live drill in this scratch database.
    async fn scratch_session(&self) -> Result<Box<dyn ScratchSession>>;

    /// Returns the interface for blocking writes during a cutover. Fails if the engine cannot block
    /// writes.
    fn write_blocker(&self) -> Result<&dyn WriteBlocker>;
}

/// The input to a connector's preflight checks ([`CatalogReader::check`]).
#[derive(Clone, Debug)]
pub struct CheckRequest {
    pub role: Role,
    pub spec: JobSpec,
    /// The job's selected tables with their source definitions; for a target, under their target
    /// names. Empty if the source could not be read.
    pub tables: Vec<TableSchema>,
    /// The other schema objects that the job will create, as defined on the source.
    pub objects: Vec<SchemaObject>,
    /// Facts about the job's other database, if it was reachable.
    pub other: Option<EndpointFacts>,
}

impl CheckRequest {
    /// Returns whether the job writes to its target.
    pub fn writes(&self) -> bool {
        !self.spec.only_reads()
    }

    /// Returns whether the job writes rows into existing target tables.
    pub fn fills(&self) -> bool {
        let keeps_tables = matches!(
            self.spec.target_mode,
            TargetMode::Append | TargetMode::Truncate
        );
        self.writes() && (keeps_tables || !self.spec.moves_rows())
    }

    /// Returns whether the job drops and recreates existing target tables, with the objects that
    /// belong to them.
    pub fn replaces(&self) -> bool {
        self.spec.moves_rows() && self.spec.target_mode == TargetMode::Recreate
    }
}
