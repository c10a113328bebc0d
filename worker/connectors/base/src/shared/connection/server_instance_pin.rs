//! Keeps all connections of a job to one endpoint on one server instance.
//!
//! Every connection asks for the server's runtime id. Only a driver session examines an unknown id and can accept it as
//! a restart; a bulk connection with an unknown id is discarded in favor of a driver session.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use common::base::error_code::Code;
use common::base::remedy::{Action, Remedy};
use common::schema::server_identity::ServerInstance;

use crate::api::endpoint_role_and_diagnostics::Role;
use crate::api::error::{Error, Result};

/// The server that an endpoint must lead to. Clones share their state.
#[derive(Clone, Debug)]
pub struct InstancePin {
    role: Role,
    expected: Arc<Mutex<Option<ServerInstance>>>,
    unidentified: Arc<AtomicBool>,
    generation: u32,
}

impl InstancePin {
    /// Creates a pin for the `expected` server, or for the first server that responds if none is
    /// given.
    pub fn new(role: Role, expected: Option<ServerInstance>) -> InstancePin {
        let expected = Arc::new(Mutex::new(expected));
        InstancePin {
            role,
            expected,
            unidentified: Arc::default(),
            generation: 0,
        }
    }

    /// Sets the value of [`InstancePin::generation`].
    pub fn with_generation(self, generation: u32) -> InstancePin {
        InstancePin { generation, ..self }
    }

    /// Returns the number of servers that the job has followed before this one. Log positions of
    /// this server must sort after those of earlier generations.
    pub fn generation(&self) -> u32 {
        self.generation
    }

    /// Returns the pinned server as it was last seen.
    pub fn instance(&self) -> Option<ServerInstance> {
        self.lock().clone()
    }

    /// Returns whether the account lacks the privilege to identify the server, so that connections
    /// cannot be confirmed.
    pub fn is_unidentified(&self) -> bool {
        self.unidentified.load(Ordering::Relaxed)
    }

    pub fn set_unidentified(&self) {
        self.unidentified.store(true, Ordering::Relaxed);
    }

    /// Returns whether `sighting` comes from the pinned server.
    pub fn recognizes(&self, sighting: &InstanceObservation) -> bool {
        match &mut *self.lock() {
            Some(expected) if expected.runtime_id == sighting.runtime_id => {
                expected.seen_at_ms = expected.seen_at_ms.max(sighting.seen_at_ms);
                true
            }
            _ => false,
        }
    }

    /// Accepts the first server, and that server after a restart. Any other is a permanent error.
    pub fn confirm(&self, endpoint: &str, found: ServerInstance) -> Result<()> {
        let mut expected = self.lock();
        match &*expected {
            Some(known) if !known.is_same_server(&found) => {
                return Err(self.mismatch(endpoint, known, &found));
            }
            // An answer from before a restart can be processed late.
            Some(known) if known.seen_at_ms > found.seen_at_ms => {}
            _ => *expected = Some(found),
        }
        Ok(())
    }

    fn mismatch(&self, endpoint: &str, expected: &ServerInstance, found: &ServerInstance) -> Error {
        let what = format!(
            "{endpoint} led to a different server ({}) than the job's earlier connections ({}): the address is \
             load-balanced, or a failover occurred",
            found.runtime_id, expected.runtime_id
        );
        let (code, after_failover) = match self.role {
            Role::Source => (
                Code::SourceOther,
                Remedy::step("after a failover, wait for the new primary").then(Action::Resync),
            ),
            Role::Target => (
                Code::TargetOther,
                Remedy::step("after a failover, wait for the new primary")
                    .then(Action::Resume)
                    .effect("the job completes only if that server has every committed partition"),
            ),
        };
        let mut error = Error::permanent(code, what);
        error.failure = error
            .failure
            .fix("use an address that leads to a single server")
            .remedy(after_failover);
        error
    }

    fn lock(&self) -> MutexGuard<'_, Option<ServerInstance>> {
        self.expected.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The runtime id and clock that every connection reads from its server. The fields are those of
/// [`ServerInstance`].
pub struct InstanceObservation {
    pub runtime_id: String,
    pub seen_at_ms: u64,
}

impl InstanceObservation {
    /// Parses the first two columns of a result row.
    pub fn parse(row: &[Option<String>]) -> InstanceObservation {
        InstanceObservation {
            runtime_id: text_column(row, 0),
            seen_at_ms: number_column(row, 1),
        }
    }

    pub fn into_instance(self, persistent_id: String, started_at_ms: u64) -> ServerInstance {
        ServerInstance {
            persistent_id,
            runtime_id: self.runtime_id,
            started_at_ms,
            seen_at_ms: self.seen_at_ms,
        }
    }
}

pub fn text_column(row: &[Option<String>], column: usize) -> String {
    row.get(column).cloned().flatten().unwrap_or_default()
}

pub fn number_column(row: &[Option<String>], column: usize) -> u64 {
    text_column(row, column).parse().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_time_distinguishes_a_restart_from_a_replica() {
        let instance = |system: &str, started_at_ms: u64, seen_at_ms| ServerInstance {
            persistent_id: system.to_owned(),
            runtime_id: started_at_ms.to_string(),
            started_at_ms,
            seen_at_ms,
        };
        let pin = InstancePin::new(Role::Source, Some(instance("a", 10, 20)));
        for (what, found, accepted) in [
            ("a replica that was running", instance("a", 15, 30), false),
            ("an unrelated server", instance("b", 25, 30), false),
            ("a restart", instance("a", 25, 30), true),
            (
                "a late answer from before the restart",
                instance("a", 10, 22),
                true,
            ),
            (
                "the first server, still running",
                instance("a", 10, 40),
                false,
            ),
        ] {
            assert_eq!(pin.confirm("db", found).is_ok(), accepted, "{what}");
        }
    }
}
