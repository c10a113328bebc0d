//! The connector API and the code that all connectors share. Only connectors use database drivers.
//!
//! Every engine implements [`Connector`] for inspection, preflight checks and reading. An engine
//! also implements [`TargetConnector`] if it can be a target, [`CdcSource`] if it has a change log,
//! and [`WriteBlocker`] if it can block writes for a cutover. Each consists of small traits, whose
//! methods are required unless they only combine others. An engine without one of the optional parts
//! returns [`Unsupported`] for it.
//!
//! Invariants: every statement has a timeout; every error is classified once, by the engine's
//! connector; no password appears in an error, a log line or a metric.

#![warn(unreachable_pub)]

pub mod api;
pub mod shared;

use common::plan::TablePlan;
use common::spec::job::{Endpoint, ReloadSpec};

pub use self::api::cdc_source::{
    CdcSource, LogContinuity, LogPositions, LookupSnapshot, Publications, SchemaTracing,
    SnapshotRowFetcher, SourceHistory,
};
pub use self::api::change_stream_and_applier::{
    ApplierRequest, CaptureSetupRequest, ChangeStream, FetchRequest, SourceTransaction,
    StreamRequest, TableSwap, TargetApplier,
};
pub use self::api::connector::{
    CatalogReader, CheckRequest, Connector, Counters, Inspection, LargeObjectSource, Monitor,
    Privileges, RowQueries, RowSource, ServerObjects,
};
pub use self::api::database_identity::{DatabaseIdentity, IdentityMarker};
pub use self::api::endpoint_role_and_diagnostics::{CdcResource, HostInfo, Role, WaitCondition};
pub use self::api::error::{Error, Result};
pub use self::api::external_write_check::ExternalWrites;
pub use self::api::load_probe::{LoadProbe, PROBE_LOCK_TIMEOUT};
use self::api::native_value_conversion::ArchiveSupport;
pub use self::api::row_reader::{BatchSize, ReadRequest, SourceReader};
pub use self::api::target_connector::{
    BulkLoader, DdlDryRunResult, DdlRequest, RecoveryOutcome, RejectedDefinition, ResolveRequest,
    TargetConnector, TargetDdl, TargetSchema, TargetTableState, TargetWriter,
};
pub use self::api::unsupported::Unsupported;
pub use self::api::write_block::{
    CutoverCounters, CutoverRole, WriteBaselineRequest, WriteBlockRequest, WriteBlocker,
};
use self::shared::connection::secrets::Secrets;
pub use self::shared::connection::server_instance_pin::InstancePin;
pub use self::shared::lease_validity::LeaseCheck;
pub use self::shared::preflight::privileged_query_result::{NotVisible, Probed};
pub use self::shared::read::large_row_memory_budget::MemoryReservation;
pub use self::shared::read::row_count::Coverage;
pub use self::shared::tls::ClientCertificate;

/// The entry points of an engine's connector, available without a database connection.
pub struct ConnectorDescriptor {
    pub open: fn(&Endpoint, &Secrets) -> Result<Box<dyn Connector>>,
    /// Renames planned tables to their staging names for a reload.
    pub to_staging: fn(&mut [TablePlan], &ReloadSpec),
    pub archive_support: ArchiveSupport,
}
