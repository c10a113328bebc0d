//! What a unit of work is given by its worker, and how it ends. Tasks know nothing else of each other.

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

/// What all units of a worker share.
pub struct Shared {
    pub contexts: Contexts,
    pub secrets: Secrets,
    pub metrics: Metrics,
    /// Whether the leader can have given our leases away.
    pub fresh: Freshness,
    pub attending: Attending,
    pub snapshots: Snapshots,
    /// What limits leave to units here, and what this worker asks of databases for all.
    pub paces: Paces,
    pub watching: Watching,
    /// Whether it runs programs that a job names.
    pub exec_hooks: bool,
}

/// How a unit ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    Said(Outcome),
    /// T stays prepared in the target, for whoever is told to end it.
    Left,
}

/// Everything a unit is started with.
pub struct UnitInput {
    pub directive: Directive,
    pub shared: Arc<Shared>,
    pub meter: Arc<Meter>,
    pub word: watch::Receiver<Word>,
    /// Says that T is prepared while the unit goes on to wait for the decision.
    pub prepared: mpsc::Sender<(Lease, Loaded)>,
}

/// What a task works with.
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

/// What went wrong is what came of the unit.
pub fn failed(error: Error) -> Ended {
    let Error { class, failure } = error;
    Ended::Said(Outcome::Failed { class, failure })
}

/// A unit that was lost inside this process.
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

    /// The snapshot in which the source must be read; None unless the job is in snapshot mode.
    pub fn snapshot(&self) -> Result<Option<Arc<dyn Snapshot>>> {
        self.plan()?
            .snapshot
            .then(|| self.shared.snapshots.of_job(self.lease.job))
            .transpose()
    }

    /// One table of the plan.
    pub fn table(&self, no: TableNo) -> Result<TablePlan> {
        let missing = || Error::permanent(Code::Internal, format!("table {no} is not in the job's plan"));
        let table = self.plan()?.tables.get(no.0 as usize);
        table.cloned().ok_or_else(missing)
    }

    /// Says whether the lease is still ours, see [`Current`].
    pub fn current(&self) -> Current {
        self.shared.fresh.of(self.word.clone())
    }

    /// Called once a batch, with the time that went into work since the last call: returns when the
    /// limits of the job allow the next one.
    pub async fn pass(&self, worked: Duration, ends: &[End], size: (u64, u64)) {
        self.pace.pass(&self.shared.fresh, worked, ends, size).await;
    }

    /// T of this unit, if it is a partition.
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

    /// Runs a create, index or foreign-key task at the target.
    pub async fn define(&self, kind: TaskKind) -> Result<TaskResult> {
        let plan = self.plan()?;
        let (tables, objects) = (plan.tables.clone(), plan.objects.clone());
        self.define_with(kind, tables, objects).await
    }

    /// The same, with the plan's tables and objects as they are at the source by now.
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

    /// What a definition task is given.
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

    /// Says `PrepareAck`; the unit goes on.
    pub async fn say_prepared(&self, loaded: Loaded) {
        // The runner is gone only when the whole worker is.
        let _ = self.prepared.send((self.lease, loaded)).await;
    }

    pub fn committed(epoch: Epoch) -> Ended {
        Ended::Said(Outcome::Committed(epoch))
    }
}
