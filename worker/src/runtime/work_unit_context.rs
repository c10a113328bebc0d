//! The inputs, context and result of a work unit. Tasks access the worker only through these types.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::{JobId, TableNo};
use common::cdc::Position;
use common::plan::{LoadSummary, Plan, TablePlan};
use common::protocol::lease::{Epoch, Lease, TxnId, WorkUnit};
use common::protocol::messages::{Directive, WorkUnitOutcome};
use common::protocol::task::{TaskKind, TaskResult};
use common::schema::SchemaObject;
use common::throttle::MonitoredSide;
use connector_base::api::snapshot::Snapshot;
use connector_base::shared::commit_and_stop_signals::UnitSignal;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::shared::lease_validity::LeaseValidity;
use connector_base::{Connector, DdlRequest, Error, LeaseCheck, Result, Role};
use proto::tls::ClusterTls;
use tokio::sync::{mpsc, watch};

use super::connection_monitor::ConnectionMonitor;
use super::downtime_measurements::DowntimeMeasurements;
use super::job_cache::JobContextCache;
use super::loaded_job::{LoadedJob, PlanScope, TablePlans};
use super::lock_yields::LockYields;
use super::metrics::WorkerMetrics;
use super::progress_meter::{ProgressMeter, WaitOn};
use super::retained_log_monitor::RetainedLogMonitor;
use super::saved_row_store::SavedRowStore;
use super::server_instance_pins::ServerPins;
use super::slot_in_use_session::SourcePresence;
use super::snapshot_registry::SnapshotRegistry;
use crate::policy::WorkerPolicy;
use crate::throttle::load_monitor::LoadMonitor;
use crate::throttle::rate_limiter::{JobThrottles, UnitThrottle};

/// The services shared by all work units of a worker.
pub struct WorkerServices {
    pub(crate) name: String,
    pub contexts: JobContextCache,
    pub secrets: Secrets,
    pub metrics: WorkerMetrics,
    /// The period for which this worker's leases are known to be valid.
    pub lease_validity: LeaseValidity,
    pub presence: SourcePresence,
    pub saved_rows: SavedRowStore,
    pub snapshots: SnapshotRegistry,
    /// The jobs in a cutover that does not wait for their checkpoints yet.
    pub(crate) deferred_checkpoints: watch::Sender<BTreeSet<JobId>>,
    /// The time until which each job's partitions rely on the last check of the active side.
    pub(crate) active_side_checks: tokio::sync::Mutex<BTreeMap<JobId, tokio::time::Instant>>,
    pub(crate) retained_logs: RetainedLogMonitor,
    pub(crate) downtimes: DowntimeMeasurements,
    pub(crate) lock_yields: LockYields,
    /// The throttles of the jobs that run on this worker.
    pub throttles: JobThrottles,
    pub connection_monitor: ConnectionMonitor,
    pub load_monitor: LoadMonitor,
    pub(crate) policy: Arc<WorkerPolicy>,
    pub tls: Option<ClusterTls>,
}

/// The way in which a work unit ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnitExit {
    Report(WorkUnitOutcome),
    /// The transaction remains prepared on the target until the leader directs a worker to resolve
    /// it.
    LeftPrepared,
}

/// The inputs with which a work unit is started.
pub struct UnitInput {
    pub directive: Directive,
    pub shared: Arc<WorkerServices>,
    pub meter: Arc<ProgressMeter>,
    pub signal: watch::Receiver<UnitSignal>,
    /// The channel on which the work unit reports its prepared transaction before it waits for the
    /// commit decision.
    pub prepared: mpsc::Sender<(Lease, WorkUnitOutcome)>,
}

/// The lease, job and worker services available to a running work unit.
#[derive(Clone)]
pub(crate) struct TaskContext {
    pub lease: Lease,
    pub job: Arc<LoadedJob>,
    pub shared: Arc<WorkerServices>,
    pub meter: Arc<ProgressMeter>,
    pub signal: watch::Receiver<UnitSignal>,
    pub prepared: mpsc::Sender<(Lease, WorkUnitOutcome)>,
    pub throttle: Arc<UnitThrottle>,
    pub pins: ServerPins,
}

/// Converts an error into the failed outcome of a work unit.
pub(crate) fn exit_with_error(error: Error) -> UnitExit {
    let Error { class, failure } = error;
    UnitExit::Report(WorkUnitOutcome::Failed { class, failure })
}

/// Returns the transient failure of a work unit that panicked or was aborted inside this process.
pub(crate) fn exit_aborted(what: impl Into<String>) -> UnitExit {
    UnitExit::Report(WorkUnitOutcome::Failed {
        class: ErrorClass::Transient,
        failure: Failure::new(Code::Internal, what),
    })
}

fn no_plan() -> Error {
    Error::transient(Code::Internal, "the job has no plan yet")
}

impl TaskContext {
    pub(crate) fn source(&self) -> Result<Box<dyn Connector>> {
        self.pins
            .open(Role::Source, &self.job.spec, &self.shared.secrets)
    }

    pub(crate) fn target(&self) -> Result<Box<dyn Connector>> {
        self.pins
            .open(Role::Target, &self.job.spec, &self.shared.secrets)
    }

    /// Returns the whole plan, which is fetched if it is outside the work unit's scope.
    pub(crate) async fn whole_plan(&self) -> Result<Arc<Plan>> {
        self.altered_plan(&TablePlans::new()).await
    }

    /// Returns the whole plan with the `altered` and added tables of a CDC checkpoint.
    pub(crate) async fn altered_plan(&self, altered: &TablePlans) -> Result<Arc<Plan>> {
        let mut job = Arc::clone(&self.job);
        if job.own_tables.is_some() {
            job = self
                .shared
                .contexts
                .get(
                    self.lease.job,
                    &self.job.uid,
                    self.job.revision,
                    &PlanScope::Whole,
                )
                .await?;
        }
        job.with_altered(altered).plan.ok_or_else(no_plan)
    }

    /// Returns the plan. Its lists are empty unless the work unit has [`PlanScope::Whole`]; other
    /// units use [`TaskContext::table`].
    pub(crate) fn plan(&self) -> Result<&Plan> {
        self.job.plan.as_deref().ok_or_else(no_plan)
    }

    /// Returns the snapshot in which the source must be read, or `None` unless the job is in
    /// snapshot mode.
    pub(crate) fn snapshot(&self) -> Result<Option<Arc<dyn Snapshot>>> {
        self.plan()?
            .snapshot
            .then(|| self.shared.snapshots.for_job(self.lease.job))
            .transpose()
    }

    /// Returns the latest source position that the rows read so far may reflect, which a new source
    /// server must have reached. Returns `None` if the job never continues on another server.
    pub(crate) async fn read_until(&self) -> Result<Option<Position>> {
        if !self.plan()?.can_fail_over() || self.job.spec.is_reload() {
            return Ok(None);
        }
        let source = self.source()?;
        let end = source.change_log()?.written_end();
        self.meter.timed(WaitOn::Source, end).await.map(Some)
    }

    /// Returns the plan of one table.
    pub(crate) fn table(&self, no: TableNo) -> Result<TablePlan> {
        let missing = || {
            Error::permanent(
                Code::Internal,
                format!("table {no} is not in the job's plan"),
            )
        };
        self.job
            .table(no)
            .map(TablePlan::without_bounds)
            .ok_or_else(missing)
    }

    /// Returns a handle for checking that this work unit's lease is still valid.
    pub(crate) fn lease_check(&self) -> LeaseCheck {
        self.shared.lease_validity.check_for(self.signal.clone())
    }

    /// Waits until the job's throttle allows the next batch. Call it once per batch, with the
    /// working time since the previous call.
    pub(crate) async fn wait_for_throttle(
        &self,
        worked: Duration,
        sides: &[MonitoredSide],
        size: (u64, u64),
    ) {
        self.throttle
            .wait(&self.shared.lease_validity, worked, sides, size)
            .await;
    }

    /// Returns the transaction id of this work unit. Fails if the unit is not a partition.
    pub(crate) fn txn(&self) -> Result<TxnId> {
        match self.lease.unit {
            WorkUnit::Partition(partition) => Ok(TxnId {
                job: self.job.uid.clone(),
                partition,
                epoch: self.lease.epoch,
            }),
            WorkUnit::Task(no) => {
                let what =
                    format!("copying requires a partition lease, but work unit {no} is a task");
                Err(Error::permanent(Code::Internal, what))
            }
        }
    }

    /// Runs a DDL task on the target with the plan's tables and objects.
    pub(crate) async fn run_ddl(&self, kind: TaskKind) -> Result<TaskResult> {
        let plan = self.plan()?;
        let tables = plan.tables.iter().map(TablePlan::definitions).collect();
        self.run_ddl_with(kind, tables, plan.objects.clone()).await
    }

    /// Runs a DDL task on the target with the given tables and objects, which may be newer than the
    /// plan's.
    pub(crate) async fn run_ddl_with(
        &self,
        kind: TaskKind,
        tables: Vec<TablePlan>,
        objects: Vec<SchemaObject>,
    ) -> Result<TaskResult> {
        let work = self.ddl_request(kind, tables, objects)?;
        let target = self.target()?;
        self.meter
            .timed(WaitOn::Target, target.writable()?.define(work))
            .await?;
        Ok(TaskResult::Done)
    }

    /// Builds the connector request for a DDL task.
    pub(crate) fn ddl_request(
        &self,
        kind: TaskKind,
        tables: Vec<TablePlan>,
        objects: Vec<SchemaObject>,
    ) -> Result<DdlRequest> {
        let WorkUnit::Task(task) = self.lease.unit else {
            let what = format!(
                "DDL requires a task lease, but work unit {} is a partition",
                self.lease.unit
            );
            return Err(Error::permanent(Code::Internal, what));
        };
        Ok(DdlRequest {
            job: self.job.uid.clone(),
            task,
            epoch: self.lease.epoch,
            kind,
            spec: self.job.spec.clone(),
            tables,
            objects,
            current: self.lease_check(),
        })
    }

    /// Reports the prepared transaction (`PrepareAck`) while the work unit keeps running.
    pub(crate) async fn report_prepared(
        &self,
        loads: Vec<LoadSummary>,
        read_until: Option<Position>,
    ) {
        let outcome = WorkUnitOutcome::prepared(loads, read_until);
        // Sending fails only if the whole worker has stopped.
        let _ = self.prepared.send((self.lease, outcome)).await;
    }

    pub(crate) fn committed(epoch: Epoch) -> UnitExit {
        UnitExit::Report(WorkUnitOutcome::Committed(epoch))
    }
}
