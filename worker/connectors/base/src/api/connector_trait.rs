//! The [`Connector`] trait, which every engine implements to inspect, check and read a database.

use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::cutover::block_scope::BlockScope;
use common::cutover::named_sequences::{Sequence, SequenceAdvance, SequenceState};
use common::plan::Plan;
use common::plan::preflight_result::Check;
use common::protocol::observations::IndexProgress;
use common::protocol::server_capacity::ServerCapacity;
use common::row::digest::Digest;
use common::row::key_range::HeapLayout;
use common::schema::access_control::{AccessRule, rules_for_job};
use common::schema::counters::{CounterFloor, LaggingCounter};
use common::schema::inventory::Item;
use common::schema::inventory::reconcile::CatalogEntry;
use common::schema::locale::DatabaseLocale;
use common::schema::{
    EndpointFacts, Engine, InspectedTable, KeySample, SchemaObject, TableRef, TableSchema,
    WriteCounters,
};
use common::spec::job::{JobPurpose, JobSpec, TargetMode};
use common::verify::split::KeyProperties;

use super::cdc_source::CdcSource;
use super::database_identity::{DatabaseIdentity, IdentityMarker};
use super::databases::DatabaseServer;
pub use super::databases::Inspection;
use super::endpoint_role_and_diagnostics::{HostInfo, Role, WaitCondition};
use super::error::{Error, Result};
use super::extension_data::ExtensionData;
use super::large_objects::{LargeObject, LargeObjectChunk, LargeObjectCursor};
use super::load_probe::LoadProbe;
use super::object_editor::ViewRefresh;
use super::row_evaluator::RowEvaluator;
use super::row_reader::{ReadRequest, SourceReader};
use super::snapshot::{Snapshot, SnapshotRequest};
use super::target::TargetConnector;
use super::write_block::WriteBlocker;
use crate::shared::connection::scratch_database::{ScratchServer, ScratchSession};
use crate::shared::connection::server_instance_pin::InstancePin;
use crate::shared::preflight::privileged_query_result::NotVisible;
use crate::shared::read::null_count::ServerCounts;
use crate::shared::read::row_count::Coverage;
use crate::shared::read::row_versions::RowVersionScanner;

/// A handle to a database or archive. It is lightweight: each reader and writer opens its own
/// connection.
#[async_trait]
pub trait Connector: Send + Sync {
    /// Connects, checks that the database can serve as `role`, and reads its catalog. Modifies
    /// nothing: if a test write would leave a trace, a target's writability is queried instead.
    async fn inspect(&self, role: Role, spec: &JobSpec) -> Result<Inspection>;

    /// Inspects a source, and also returns the items that the inspection has left out.
    async fn inspect_source(&self, spec: &JobSpec) -> Result<(Inspection, Vec<Item>)> {
        Ok((self.inspect(Role::Source, spec).await?, Vec::new()))
    }

    /// Lists everything that a source's catalogs hold, without relying on the queries of
    /// [`Connector::inspect`]. An archive has no catalogs.
    async fn enumerate(&self, _spec: &JobSpec) -> Result<Vec<CatalogEntry>> {
        Ok(Vec::new())
    }

    /// Returns the time zone that the server gives new sessions, if it is known.
    async fn default_time_zone(&self) -> Result<Option<String>> {
        Ok(None)
    }

    /// Returns the locale of the database or backup, if it has one.
    async fn locale(&self, _spec: &JobSpec) -> Result<Option<DatabaseLocale>> {
        Ok(None)
    }

    /// Returns whether this database rejected a row because it conflicts with another row.
    fn is_unique_conflict(&self, _error: &Error) -> bool {
        false
    }

    /// Returns the table definitions of a source that [`Connector::inspect`] has already accepted.
    /// A connector may skip the rest of the inspection.
    async fn source_tables(&self, spec: &JobSpec) -> Result<Vec<TableSchema>> {
        Ok(self.inspect(Role::Source, spec).await?.tables)
    }

    /// Raises the size estimates of source tables that may exceed `split_bytes_min` although their
    /// statistics say otherwise.
    async fn correct_size_estimates(
        &self,
        tables: &mut [TableSchema],
        split_bytes_min: u64,
    ) -> Result<()> {
        let _ = (tables, split_bytes_min);
        Ok(())
    }

    /// Splits `table` into about `buckets` key ranges by sampling its key, or else into hash classes.
    /// The sample is empty if the table cannot be split.
    async fn sample(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable>;

    /// Like [`Connector::sample`], for a table that receives writes during the copy. A key stays in
    /// the same bucket however its row is modified.
    async fn sample_living(&self, table: TableSchema, buckets: u32) -> Result<InspectedTable> {
        self.sample(table, buckets).await
    }

    /// Returns the physical layout of a sampled source table, or `None` if the table cannot be read
    /// by page ranges.
    async fn heap_layout(&self, table: &InspectedTable) -> Result<Option<HeapLayout>> {
        let _ = table;
        Ok(None)
    }

    /// Splits a fully loaded target table, which receives no writes, into about `parts` key ranges
    /// for verification. The sample is empty if the table cannot be split.
    async fn sample_target(&self, table: TableSchema, parts: u32) -> Result<KeySample> {
        let _ = (table, parts);
        Ok(KeySample::default())
    }

    /// Confirms that a source table which [`Connector::inspect`] does not list no longer exists.
    /// Fails if the table may exist but be invisible to the account.
    async fn confirm_gone(&self, table: &TableRef) -> Result<()> {
        let _ = table;
        Ok(())
    }

    /// Returns the current write counters, which show later whether the database was modified.
    /// Returns `None` if they are unavailable.
    async fn mark(&self) -> Result<Option<WriteCounters>>;

    /// Returns the access to row versions, if the engine has them.
    fn row_versions(&self) -> Option<&dyn RowVersionScanner> {
        None
    }

    /// Returns a checksum of the table's current rows that snapshots do not cover, or `None` if they
    /// cover all.
    async fn checksum_outside_snapshots(&self, _: &ReadRequest) -> Result<Option<String>> {
        Ok(None)
    }

    /// Counts the rows of a target table, up to the limit `limit`.
    async fn count(&self, table: &TableRef, limit: u64) -> Result<u64>;

    /// Returns the server's `COUNT(*)` over the ranges of `request`, or `None` for an archive.
    async fn count_rows(&self, request: ReadRequest) -> Result<Option<u64>> {
        let _ = request;
        Ok(None)
    }

    /// Like [`Connector::count_rows`] for each of a few requests without ranges.
    async fn count_tables(&self, requests: &[ReadRequest]) -> Result<Vec<Option<u64>>> {
        let mut counts = Vec::with_capacity(requests.len());
        for request in requests {
            counts.push(self.count_rows(request.clone()).await?);
        }
        Ok(counts)
    }

    /// Like [`Connector::count_tables`], with the NULL counts of [`ReadRequest::counted`] requests.
    /// A server counts the tables in one round trip.
    async fn count_with_nulls(
        &self,
        requests: &[ReadRequest],
    ) -> Result<Vec<Option<ServerCounts>>> {
        let counts = self.count_tables(requests).await?.into_iter();
        Ok(counts
            .map(|rows| {
                rows.map(|rows| ServerCounts {
                    rows,
                    nulls: Vec::new(),
                })
            })
            .collect())
    }

    /// Counts the whole table without relying on the ranges of `request`, whose number suggests how
    /// many statements to use.
    async fn count_table(&self, mut request: ReadRequest) -> Result<Option<u64>> {
        request.ranges.clear();
        self.count_rows(request).await
    }

    /// Returns the facts that decide how the comparison of a table can be split.
    async fn key_properties(&self, _: &TableSchema) -> Result<KeyProperties> {
        Ok(KeyProperties::default())
    }

    /// Counts the whole table and the ranges of `request` in one snapshot. None for an archive.
    async fn count_coverage(&self, request: ReadRequest) -> Result<Option<Coverage>> {
        let _ = request;
        Ok(None)
    }

    /// Opens a reader that returns each row of `request` once, in no particular order.
    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>>;

    /// Like [`Connector::read`], for target rows that are only compared with the digest of their
    /// copy. A corrupt value may be returned incompletely.
    async fn read_back(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        self.read(request).await
    }

    /// Like [`Connector::read`], for all rows of a view or table. The query may return nothing for as
    /// long as `limit`, and does not outlive both that time and the reader.
    async fn read_view(
        &self,
        request: ReadRequest,
        limit: Duration,
    ) -> Result<Box<dyn SourceReader>> {
        let _ = limit;
        self.read(request).await
    }

    /// Opens a consistent snapshot, which needs no privilege beyond reading the tables.
    async fn snapshot(&self, _: &SnapshotRequest) -> Result<Box<dyn Snapshot>> {
        Err(Error::permanent(
            Code::NotBuilt,
            "this engine does not support snapshots",
        ))
    }

    /// Updates `objects` with current state that the change log omits: sequence values and enum
    /// values.
    async fn refresh(&self, objects: &mut Vec<SchemaObject>, spec: &JobSpec) -> Result<()>;

    /// Returns, by object title, the statements that replace the placeholders for passwords in the
    /// inspected definitions. They must be neither stored nor logged.
    async fn object_secrets(&self) -> Result<std::collections::BTreeMap<String, String>> {
        Ok(Default::default())
    }

    /// Lists the first [`LISTED_MAX`](super::large_objects::LISTED_MAX) large objects in a range of OIDs.
    async fn large_objects(&self, _: std::ops::RangeInclusive<u32>) -> Result<Vec<LargeObject>> {
        Ok(Vec::new())
    }

    /// Returns those of the OIDs under which a job has written large objects in this database, each
    /// with the digest that it copied.
    async fn copied_large_objects(
        &self,
        _: &common::base::id::JobUid,
        _: &[u32],
    ) -> Result<std::collections::BTreeMap<u32, String>> {
        Ok(Default::default())
    }

    /// Reads the next chunks of large objects, starting at the given cursor. Returns an empty list
    /// at the end.
    async fn pieces(&self, read: LargeObjectCursor) -> Result<Vec<LargeObjectChunk>> {
        let _ = read;
        Ok(Vec::new())
    }

    /// Returns the next value of the table's auto-increment column. Returns `None` if there is no
    /// such column, if it has not generated a value yet, or if the table was dropped, which the CDC
    /// task detects.
    async fn next_value(&self, table: &TableSchema) -> Result<Option<u64>>;

    /// Returns [`Self::next_value`] for each of `tables`.
    async fn next_values(&self, tables: &[&TableSchema]) -> Result<Vec<Option<u64>>> {
        let mut values = Vec::new();
        for table in tables {
            values.push(self.next_value(table).await?);
        }
        Ok(values)
    }

    /// Returns the target's counters that are below their floors or would repeat a value of their column.
    async fn lagging_counters(&self, floors: &[CounterFloor<'_>]) -> Result<Vec<LaggingCounter>> {
        let tables = Vec::from_iter(floors.iter().map(|floor| floor.table));
        Ok(LaggingCounter::among(
            floors,
            self.next_values(&tables).await?,
        ))
    }

    /// Advances the target's counters to their floors and past the values of their columns. Idempotent.
    async fn advance_counters(&self, _: &[CounterFloor<'_>]) -> Result<()> {
        Ok(())
    }

    /// Lists the sequences, on engines that have them. Without `finds_links`, none counts as linked.
    async fn sequences(&self, _: Role, _finds_links: bool) -> Result<Vec<Sequence>> {
        Ok(Vec::new())
    }

    /// Returns the state of each of the named [`Connector::sequences`].
    async fn sequence_states(&self, _: Role, _: &[TableRef]) -> Result<Vec<Option<SequenceState>>> {
        Ok(Vec::new())
    }

    /// Advances some of the [`Connector::sequences`]. Idempotent.
    async fn advance_sequences(&self, _: Role, _: &[SequenceAdvance]) -> Result<()> {
        Ok(())
    }

    /// Refreshes materialized views, and returns an item for each one that remains outdated.
    async fn refresh_views(&self, _: ViewRefresh) -> Result<Vec<Item>> {
        Ok(Vec::new())
    }

    /// Returns this database's accounts, owners and privileges. Unless the job is a backup, the result
    /// contains password hashes and must never be stored.
    async fn access_rules(&self, spec: &JobSpec) -> Result<Vec<AccessRule>> {
        let _ = spec;
        Ok(Vec::new())
    }

    /// Returns the other accounts that get access to new objects without a `GRANT` on each, through
    /// default privileges or privileges on the whole database.
    async fn automatic_grantees(&self, role: Role) -> Result<Vec<String>> {
        let _ = role;
        Ok(Vec::new())
    }

    /// Returns the statements of the [`Connector::access_rules`] that apply to a plan.
    async fn accounts(&self, plan: &Plan, spec: &JobSpec) -> Result<Vec<SchemaObject>> {
        let rules = self.access_rules(spec).await?;
        let rules = rules_for_job(rules, plan.source.engine, Some(plan), spec);
        Ok(rules.iter().map(AccessRule::to_object).collect())
    }

    /// Runs all preflight checks of this database, even if some fail. A check that cannot run is
    /// reported as failed. Privileges are tested only in ways that leave no trace.
    async fn check(&self, request: CheckRequest) -> Vec<Check> {
        let _ = request;
        Vec::new()
    }

    /// Describes objects that may exist although the account's privileges hide them from
    /// [`Connector::inspect`]. `tables` are the visible tables that the job selected.
    async fn hidden(&self, spec: &JobSpec, tables: &[TableSchema]) -> Result<Vec<NotVisible>> {
        let _ = (spec, tables);
        Ok(Vec::new())
    }

    /// Scans the source's `tables` for a few seconds for rows that violate constraints or are too
    /// long for indexes of the target engine `to`. Returns no checks if the source is unreachable,
    /// which another check reports.
    async fn check_rows(&self, tables: Vec<TableSchema>, to: Engine) -> Vec<Check> {
        let _ = (tables, to);
        Vec::new()
    }

    /// Opens a session that evaluates this target's constraints without storing rows.
    async fn row_evaluator(&self) -> Result<Box<dyn RowEvaluator>> {
        Err(Error::permanent(
            Code::NotBuilt,
            "this target has no constraints",
        ))
    }

    /// Makes every later connection confirm that it reached the pinned server. Files and archives have no server.
    fn pin_instance(&mut self, pin: InstancePin) {
        let _ = pin;
    }

    /// Reads every stored file that the job needs and compares it with its checksum. Only archives have any.
    async fn verify_checksums(&self, spec: &JobSpec) -> Result<()> {
        let _ = spec;
        Ok(())
    }

    /// Returns the markers that identify this database and the servers from which it replicates.
    async fn signs(&self) -> Result<DatabaseIdentity>;

    /// Returns the markers of the servers from which this one is configured to replicate, on engines
    /// whose [`Connector::signs`] omit them while replication is stopped.
    async fn configured_upstream(&self) -> Result<Vec<IdentityMarker>> {
        Ok(Vec::new())
    }

    /// Returns whether an identity marker from another endpoint of the same engine also matches
    /// this database.
    async fn sees(&self, marker: &IdentityMarker) -> Result<bool>;

    /// Describes the sessions that block Sterna's sessions in this database. Returns `None` if
    /// there are none or they cannot be identified.
    async fn waits_for(&self, waiting: WaitCondition) -> Result<Option<String>> {
        let _ = waiting;
        Ok(None)
    }

    /// Returns the progress of this account's build of the indexes of `table` or, if it has none, of
    /// its primary key. Returns `None` if the server does not report it.
    async fn index_progress(&self, _table: &TableSchema) -> Result<Option<IndexProgress>> {
        Ok(None)
    }

    /// Returns the privileges of `PUBLIC` that this account could not revoke after it has created the
    /// extensions among `objects`, as pairs such as `ROUTINE public.f()` and `EXECUTE`. Changes nothing.
    async fn irrevocable_privileges(
        &self,
        _objects: &[SchemaObject],
    ) -> Result<Vec<(String, String)>> {
        Ok(Vec::new())
    }

    /// Returns the grants and settings that this account lacks to see the sessions that wait for its
    /// row locks or DDL.
    async fn lock_visibility_fixes(&self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// Returns the number of further connections that this account can open without using the
    /// reserve for applications. It is negative if the reserve is in use, and `None` without a server.
    async fn spare_connections(&self) -> Result<Option<i64>> {
        Ok(self.server_capacity().await?.spare_connections())
    }

    /// Returns the room under each of the server's limits that apply to this endpoint.
    async fn server_capacity(&self) -> Result<ServerCapacity> {
        Ok(ServerCapacity::default())
    }

    /// Opens a dedicated session for measuring the server's load.
    async fn gauge(&self) -> Result<Box<dyn LoadProbe>> {
        let what = "this engine has no server whose load can be measured";
        Err(Error::permanent(Code::NotBuilt, what))
    }

    /// Returns the server's clock and data directory, if available. The default implementation
    /// describes an embedded database.
    async fn machine(&self) -> Result<HostInfo> {
        Ok(HostInfo::default())
    }

    /// Returns a checksum of the rows of `request` computed by the server, comparable only with one
    /// from the same engine. Returns `None` if the server cannot compute a checksum as strong as
    /// [`Digest`].
    async fn fold(&self, request: ReadRequest) -> Result<Option<Digest>> {
        let _ = request;
        Ok(None)
    }

    /// Returns the interface for writing to this database. Fails if the engine can only be a
    /// source.
    fn writable(&self) -> Result<&dyn TargetConnector> {
        let what = "this engine cannot be used as a target";
        Err(Error::permanent(Code::NotBuilt, what))
    }

    /// Returns the operations on this database's server.
    fn database_server(&self) -> Result<&dyn DatabaseServer> {
        Err(Error::permanent(
            Code::NotBuilt,
            "this engine has no server",
        ))
    }

    /// Returns the access to the rows of extension tables.
    fn extension_data(&self) -> Result<&dyn ExtensionData> {
        Err(Error::permanent(
            Code::NotBuilt,
            "this engine has no extensions",
        ))
    }

    /// Starts the scheduled jobs among a job's `objects`, which were created paused. Opening a write
    /// block does that too. `only_passive` selects the settings that run nothing by themselves, such as
    /// pg_partman's. Returns the statements that would start the jobs that stay paused.
    async fn start_scheduled_jobs(
        &self,
        _objects: &[SchemaObject],
        _only_passive: bool,
    ) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// Returns the interface for change data capture. Fails if the engine has no change log.
    fn followable(&self) -> Result<&dyn CdcSource> {
        let what = "this engine has no change log, so it does not support CDC";
        Err(Error::permanent(Code::NotBuilt, what))
    }

    /// Limits the write blocks of [`Connector::guardable`] to the rows in `scope`.
    fn set_block_scope(&mut self, scope: BlockScope) {
        let _ = scope;
    }

    /// Opens a session that creates and drops the scratch databases of a live drill on this server.
    async fn scratch_server(&self) -> Result<Box<dyn ScratchServer>> {
        let what = "this engine cannot create scratch databases";
        Err(Error::permanent(Code::NotBuilt, what))
    }

    /// Opens a session for the write load of a live drill in this scratch database.
    async fn scratch_session(&self) -> Result<Box<dyn ScratchSession>> {
        let what = "this engine does not support live drills";
        Err(Error::permanent(Code::NotBuilt, what))
    }

    /// Returns the interface for blocking writes during a cutover. Fails if the engine cannot block
    /// writes.
    fn guardable(&self) -> Result<&dyn WriteBlocker> {
        let what = "this engine does not support blocking writes for a cutover";
        Err(Error::permanent(Code::NotBuilt, what))
    }
}

/// The input to a connector's preflight checks ([`Connector::check`]).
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
        match &self.spec.purpose {
            JobPurpose::Migrate => true,
            JobPurpose::Verify(_) | JobPurpose::Assess => false,
            JobPurpose::Repair(options) => !options.dry_run,
        }
    }

    /// Returns whether the job writes rows into existing target tables.
    pub fn fills(&self) -> bool {
        match &self.spec.purpose {
            JobPurpose::Migrate => {
                matches!(
                    self.spec.target_mode,
                    TargetMode::Append | TargetMode::Truncate
                )
            }
            JobPurpose::Verify(_) | JobPurpose::Assess => false,
            JobPurpose::Repair(options) => !options.dry_run,
        }
    }

    /// Returns whether the job drops and recreates existing target tables, with the objects that
    /// belong to them.
    pub fn replaces(&self) -> bool {
        self.spec.purpose.is_migration() && self.spec.target_mode == TargetMode::Recreate
    }
}
