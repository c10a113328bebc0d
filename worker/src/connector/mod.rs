//! The connector API and the code that all connectors share. Only connectors use database drivers.
//!
//! Every engine implements [`Connector`] for inspection, preflight checks and reading. An engine
//! also implements [`Writable`] if it can be a target, [`Followable`] if it has a change log, and
//! [`Guardable`] if it can block writes for a cutover.
//!
//! Invariants: every statement has a timeout; every error is classified once, by the engine's
//! connector; no password appears in an error, a log line or a metric.

mod ahead;
pub(crate) mod answers;
pub mod archive;
mod broken;
pub mod changes;
pub(crate) mod clock;
mod counting;
mod days;
mod end;
mod error;
mod follow;
mod gauge;
pub mod guard;
pub mod identity;
mod instance;
mod long_keys;
mod look;
pub mod mysql;
mod obstacles;
pub mod others;
pub mod own;
mod percent;
pub mod pieces;
pub mod postgres;
mod probe;
mod read;
mod recovery;
mod registry;
mod relay;
mod replaced;
mod room;
mod row_count;
mod scan;
pub mod search;
pub mod snapshot;
mod spelling;
pub(crate) mod spool;
pub mod sqlite;
mod tls;
mod wire;
mod within;
mod write;

use common::job::{Endpoint, Reload};
use common::plan::TablePlan;

pub(crate) use self::answers::{at_target, listed};
pub use self::changes::{
    ApplyWork, ChangeStream, Exchange, FetchRequest, Origin, SecureWork, StreamRequest,
    TargetApplier,
};
pub use self::end::{Kept, Machine, Role, Waiting};
pub use self::error::{Error, Result};
pub use self::follow::{Followable, Held, Past};
pub use self::gauge::{Gauge, LOCK_WAIT};
pub use self::guard::{GuardWork, Guardable, Place, WatchWork};
pub use self::identity::{Sign, Signs};
pub use self::instance::InstancePin;
pub use self::look::{CheckRequest, Connector, Inspection};
pub use self::others::Others;
pub use self::probe::{Probed, Unknown};
pub use self::read::{Portion, ReadRequest, SourceReader};
pub use self::registry::{beside, open};
pub use self::room::Room;
pub use self::row_count::Coverage;
use self::spelling::Archived;
pub use self::sqlite::demo;
pub use self::tls::ClientCertificate;
pub use self::write::{
    DefineWork, Occupied, Recovered, Refused, Rehearsed, ResolveWork, TargetWriter, Writable,
};
pub use crate::fresh::Current;
use crate::secret::Secrets;

/// The entry points of an engine's connector, available without a database connection.
struct Kind {
    open: fn(&Endpoint, &Secrets) -> Result<Box<dyn Connector>>,
    /// Renames planned tables to their staging names for a reload.
    beside: fn(&mut [TablePlan], &Reload),
    archived: Archived,
}
