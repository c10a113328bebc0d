//! Hooks with which tests replace the network, files and fault injection of a single Raft node.
//! Production uses the defaults.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use common::base::fault_injection::{Fault, FaultAction};
use redb::{Builder, Database, DatabaseError};
use tonic::transport::{Channel, Endpoint};

use crate::fault_injection;

/// Creates a channel to another coordinator. It must not block; the channel connects on first use.
pub type ConnectHook = Arc<dyn Fn(&Endpoint) -> Channel + Send + Sync>;
/// Opens or creates the redb database at the given path.
pub type OpenFileHook =
    Arc<dyn Fn(&Path, &Builder) -> Result<Database, DatabaseError> + Send + Sync>;
/// Returns the action to inject at one of this node's fault points, if any.
pub type FaultHook = Arc<dyn Fn(Fault) -> Option<FaultAction> + Send + Sync>;

/// I/O overrides for tests. The default uses the real network and file system, and the process-wide
/// fault points.
#[derive(Clone, Default)]
pub struct IoHooks {
    pub connect: Option<ConnectHook>,
    pub open_file: Option<OpenFileHook>,
    pub strike: Option<FaultHook>,
}

impl fmt::Debug for IoHooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IoHooks")
            .field("connect", &self.connect.is_some())
            .field("open_file", &self.open_file.is_some())
            .field("strike", &self.strike.is_some())
            .finish()
    }
}

impl IoHooks {
    pub(crate) fn connect(&self, endpoint: &Endpoint) -> Channel {
        match &self.connect {
            Some(connect) => connect(endpoint),
            None => endpoint.connect_lazy(),
        }
    }

    /// Runs the action configured for a fault point, if any. Returns true if the caller must
    /// simulate a lost response.
    pub(crate) async fn inject_fault(&self, fault: Fault) -> bool {
        match self.strike.as_ref().and_then(|strike| strike(fault)) {
            Some(action) => fault_injection::run_action(fault, action).await,
            None => fault_injection::inject(fault).await,
        }
    }
}
