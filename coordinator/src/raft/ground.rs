//! Hooks with which tests replace the network, files and fault injection of a single Raft node.
//! Production uses the defaults.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use common::fault::{Action, Fault};
use redb::{Builder, Database, DatabaseError};
use tonic::transport::{Channel, Endpoint};

use crate::faults;

/// Creates a channel to another coordinator. It must not block; the channel connects on first use.
pub type Connect = Arc<dyn Fn(&Endpoint) -> Channel + Send + Sync>;
/// Opens or creates the redb database at the given path.
pub type OpenFile = Arc<dyn Fn(&Path, &Builder) -> Result<Database, DatabaseError> + Send + Sync>;
/// Returns the action to inject at one of this node's fault points, if any.
pub type Strike = Arc<dyn Fn(Fault) -> Option<Action> + Send + Sync>;

/// I/O overrides for tests. The default uses the real network and file system, and the process-wide
/// fault points.
#[derive(Clone, Default)]
pub struct Ground {
    pub connect: Option<Connect>,
    pub open_file: Option<OpenFile>,
    pub strike: Option<Strike>,
}

impl fmt::Debug for Ground {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IoHooks")
            .field("connect", &self.connect.is_some())
            .field("open_file", &self.open_file.is_some())
            .field("strike", &self.strike.is_some())
            .finish()
    }
}

impl Ground {
    pub(crate) fn connect(&self, endpoint: &Endpoint) -> Channel {
        match &self.connect {
            Some(connect) => connect(endpoint),
            None => endpoint.connect_lazy(),
        }
    }

    /// Runs the action configured for a fault point, if any. Returns true if the caller must
    /// simulate a lost response.
    pub(crate) async fn point(&self, fault: Fault) -> bool {
        match self.strike.as_ref().and_then(|strike| strike(fault)) {
            Some(action) => faults::act(fault, action).await,
            None => faults::point(fault).await,
        }
    }
}
