//! The edge to the databases: one folder per engine with the same file names in each (`types reader
//! writer error` and `inspect ddl`). Drivers are named here and nowhere else.
//!
//! An engine is a [`Connector`]: it is looked at, checked and read. One that can be a target is
//! [`Writable`] too, one that keeps a log of changes [`Followable`], one whose writers can be stopped
//! [`Guardable`].
//!
//! Every statement has a deadline; every error is classified once, in the engine's `error.rs`;
//! a password never reaches an error, a log line or a metric.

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

/// What an engine's folder tells before one of its databases is opened.
struct Kind {
    open: fn(&Endpoint, &Secrets) -> Result<Box<dyn Connector>>,
    /// See [`beside`].
    beside: fn(&mut [TablePlan], &Reload),
    archived: Archived,
}
