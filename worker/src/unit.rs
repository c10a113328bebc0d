//! The inputs, context and result of a work unit. Tasks access the worker only through these types.

use std::sync::Arc;
use std::time::Duration;

use common::code::{Code, ErrorClass, Failure};
use common::directive::{Directive, JobContext, Outcome};
use common::epoch::{Epoch, Lease, TxnId, Unit};
use common::id::TableNo;
use common::plan::{Loaded, Plan, TablePlan};
use common::schema::SchemaObject;
use common::task::{TaskKind, TaskResult};
use common::throttle::End;
use tokio::sync::{mpsc, watch};

use crate::attend::Attending;
use crate::connector::snapshot::Snapshot;
use crate::connector::{Connector, Current, DefineWork, Error, Result, Role};
use crate::context::Contexts;
use crate::fresh::Freshness;
use crate::meter::{Meter, Wait};
use crate::metrics::Metrics;
use crate::pace::{Paces, UnitPace};
use crate::pins::ServerPins;
use crate::secret::Secrets;
use crate::snapshots::Snapshots;
use crate::watching::Watching;
use crate::word::Word;

/// The services shared by all work units of a worker.
pub struct Shared {
    pub contexts: Contexts,
    pub secrets: Secrets,
    pub metrics: Metrics,
    /// The period for which this worker's leases are known to be valid.
    pub fresh: Freshness,
    pub attending: Attending,
    pub snapshots: Snapshots,
    /// The throttles of the jobs that run on this worker.
    pub paces: Paces,
    pub watching: Watching,
    /// Whether this worker may run hook programs specified by jobs.
    pub exec_hooks: bool,
}

/// The way in which a work unit ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    Said(Outcome),
    /// The transaction remains prepared on the target until the leader directs a worker to resolve
    /// it.
    Left,
}

/// The inputs with which a work unit is started.
pub struct UnitInput {
    pub directive: Directive,
    pub shared: Arc<Shared>,
    pub meter: Arc<Meter>,
    pub word: watch::Receiver<Word>,
    /// The channel on which the work unit reports its prepared transaction before it waits for the
    /// commit decision.
    pub prepared: mpsc::Sender<(Lease, Loaded)>,
}

/// The lease, job and worker services available to a running work unit.
pub struct TaskContext {
    pub lease: Lease,
    pub job: Arc<JobContext>,
    pub shared: Arc<Shared>,
    pub meter: Arc<Meter>,
    pub word: watch::Receiver<Word>,
    pub prepared: mpsc::Sender<(Lease, Loaded)>,
    pub pace: Arc<UnitPace>,
    pub pins: ServerPins,
}

/// Converts an error into the failed outcome of a work unit.
pub fn failed(error: Error) -> Ended {
    let Error { class, failure } = error;
    Ended::Said(Outcome::Failed { class, failure })
}

/// Returns the transient failure of a work unit that panicked or was aborted inside this process.
pub fn broken(what: impl Into<String>) -> Ended {
    Ended::Said(Outcome::Failed {
        class: ErrorClass::Transient,
        failure: Failure::new(Code::Internal, what),
    })
}

impl TaskContext {
    pub fn source(&self) -> Result<Box<dyn Connector>> {
        self.pins
            .open(Role::Source, &self.job.spec, &self.shared.secrets)
    }

    pub fn target(&self) -> Result<Box<dyn Connector>> {
        self.pins
            .open(Role::Target, &self.job.spec, &self.shared.secrets)
    }

    pub fn plan(&self) -> Result<&Plan> {
        let missing = || Error::transient(Code::Internal, "the job has no plan yet");
        self.job.plan.as_ref().ok_or_else(missing)
    }

    /// Returns the snapshot in which the source must be read, or `None` unless the job is in
    /// snapshot mode.
    pub fn snapshot(&self) -> Result<Option<Arc<dyn Snapshot>>> {
        self.plan()?
            .snapshot
            .then(|| self.shared.snapshots.of_job(self.lease.job))
            .transpose()
    }

    /// Returns the plan of one table.
    pub fn table(&self, no: TableNo) -> Result<TablePlan> {
        let missing = || Error::permanent(Code::Internal, format!("table {no} is not in the job's plan"));
        let table = self.plan()?.tables.get(no.0 as usize);
        table.cloned().ok_or_else(missing)
    }

    /// Returns a handle for checking that this work unit's lease is still valid.
    pub fn current(&self) -> Current {
        self.shared.fresh.of(self.word.clone())
    }

    /// Waits until the job's throttle allows the next batch. Call it once per batch, with the
    /// working time since the previous call.
    pub async fn pass(&self, worked: Duration, ends: &[End], size: (u64, u64)) {
        self.pace.pass(&self.shared.fresh, worked, ends, size).await;
    }

    /// Returns the transaction id of this work unit. Fails if the unit is not a partition.
    pub fn txn(&self) -> Result<TxnId> {
        match self.lease.unit {
            Unit::Partition(partition) => Ok(TxnId {
                job: self.job.uid.clone(),
                partition,
                epoch: self.lease.epoch,
            }),
            Unit::Task(no) => {
                let what = format!("copying requires a partition lease, but work unit {no} is a task");
                Err(Error::permanent(Code::Internal, what))
            }
        }
    }

    /// Runs a DDL task on the target with the plan's tables and objects.
    pub async fn define(&self, kind: TaskKind) -> Result<TaskResult> {
        let plan = self.plan()?;
        let (tables, objects) = (plan.tables.clone(), plan.objects.clone());
        self.define_with(kind, tables, objects).await
    }

    /// Runs a DDL task on the target with the given tables and objects, which may be newer than the
    /// plan's.
    pub async fn define_with(
        &self,
        kind: TaskKind,
        tables: Vec<TablePlan>,
        objects: Vec<SchemaObject>,
    ) -> Result<TaskResult> {
        let work = self.work(kind, tables, objects)?;
        let target = self.target()?;
        self.meter
            .timed(Wait::Target, target.writable()?.define(work))
            .await?;
        Ok(TaskResult::Done)
    }

    /// Builds the connector request for a DDL task.
    pub fn work(
        &self,
        kind: TaskKind,
        tables: Vec<TablePlan>,
        objects: Vec<SchemaObject>,
    ) -> Result<DefineWork> {
        let Unit::Task(task) = self.lease.unit else {
            let what = format!("DDL requires a task lease, but work unit {} is a partition", self.lease.unit);
            return Err(Error::permanent(Code::Internal, what));
        };
        Ok(DefineWork {
            job: self.job.uid.clone(),
            task,
            epoch: self.lease.epoch,
            kind,
            spec: self.job.spec.clone(),
            tables,
            objects,
            current: self.current(),
        })
    }

    /// Reports the prepared transaction (`PrepareAck`) while the work unit keeps running.
    pub async fn say_prepared(&self, loaded: Loaded) {
        // Sending fails only if the whole worker has stopped.
        let _ = self.prepared.send((self.lease, loaded)).await;
    }

    pub fn committed(epoch: Epoch) -> Ended {
        Ended::Said(Outcome::Committed(epoch))
    }
}
