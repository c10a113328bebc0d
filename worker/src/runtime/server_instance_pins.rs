//! The server instances that a unit of work may connect to.

use common::protocol::messages::WorkOrder;
use common::protocol::task::TaskKind;
use common::schema::Catalog;
use common::schema::server_identity::JobServers;
use common::spec::job::JobSpec;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{Connector, InstancePin, Result, Role};

use crate::connector;

/// The pinned source and target servers of a job. The default accepts any server.
#[derive(Clone, Default)]
pub(crate) struct ServerPins {
    source: Option<InstancePin>,
    target: Option<InstancePin>,
    /// Whether the work unit takes a position in the source's change log although it has no pin.
    takes_position: bool,
}

impl ServerPins {
    pub(crate) fn new(servers: JobServers) -> ServerPins {
        ServerPins {
            source: Some(InstancePin::new(Role::Source, servers.source)),
            target: Some(InstancePin::new(Role::Target, servers.target)),
            takes_position: false,
        }
    }

    /// Returns the pins that apply to `order`. Inspection pins the servers again, and a failover or
    /// resync the source. Cancelling a job and unblocking writes accept any server, because they must
    /// also work after a failover.
    pub(crate) fn for_order(self, order: &WorkOrder) -> ServerPins {
        let WorkOrder::Run { task } = order else {
            return self;
        };
        match task {
            TaskKind::Inspect { .. } => ServerPins::new(JobServers::default()),
            TaskKind::Release
            | TaskKind::Reconcile
            | TaskKind::Resolve {
                drop_bookkeeping: true,
                completes: false,
                ..
            } => ServerPins::default(),
            task if task.pins_source() => ServerPins {
                source: Some(InstancePin::new(Role::Source, None)),
                ..self
            },
            TaskKind::Cutover(step) if step.act.lets_go() => ServerPins::default(),
            TaskKind::Cutover(_) => ServerPins {
                takes_position: true,
                ..self
            },
            _ => self,
        }
    }

    /// Opens the job's source or target.
    pub(crate) fn open(
        &self,
        role: Role,
        spec: &JobSpec,
        secrets: &Secrets,
    ) -> Result<Box<dyn Connector>> {
        let (endpoint, pin) = match role {
            Role::Source => (&spec.source, &self.source),
            Role::Target => (&spec.target, &self.target),
        };
        let mut connector = connector::open(endpoint, secrets)?;
        let generation = match role {
            Role::Source => spec.source_failovers,
            Role::Target => 0,
        };
        // After a cutover no server is pinned, but log positions still need their generation.
        let first_server =
            || (self.takes_position && generation > 0).then(|| InstancePin::new(role, None));
        if let Some(pin) = pin.clone().or_else(first_server) {
            connector.pin_instance(pin.with_generation(generation));
        }
        Ok(connector)
    }

    /// Returns the pinned servers as they were last seen.
    pub(crate) fn servers(&self) -> JobServers {
        JobServers {
            source: self.source.as_ref().and_then(InstancePin::instance),
            target: self.target.as_ref().and_then(InstancePin::instance),
        }
    }

    /// Adds the servers that inspection reached to its result.
    pub(crate) fn record(&self, catalog: &mut Catalog) {
        catalog.servers = Some(self.servers());
        for (end, pin) in [("source", &self.source), ("target", &self.target)] {
            if pin.as_ref().is_some_and(InstancePin::is_unidentified) {
                catalog.notes.push(format!(
                    "the {end} account lacks the privilege to read the server's start time: a \
                     failover or a load-balanced address will not be detected"
                ));
            }
        }
    }
}
