//! Conversions between protobuf messages and the types of the `common` crate.
//!
//! A missing required field is an error that names the field; it is never replaced by a default.

use common::base::id::{JobId, JobUid, PartitionNo, TableNo, TaskNo, WorkerId};
use common::plan::{LoadSummary, PartitionSpec};
use common::protocol::lease::{Epoch, Lease, TxnId, WorkUnit};
use common::protocol::messages::WorkerHello;
use common::protocol::messages::{
    Ack, Directive, Directives, UnitProgress, WaitTimes, WorkOrder, WorkUnitOutcome, WorkerReport,
};
use common::row::digest::Digest;
use common::schema::{KeyBound, KeyRange};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::v1;

/// A required field of a protobuf message is missing or invalid.
#[derive(Debug, thiserror::Error)]
pub enum ConvertError {
    #[error("the gRPC message lacks the required field {0}")]
    Missing(&'static str),
    #[error("field {0} of the gRPC message is invalid: {1}")]
    Invalid(&'static str, String),
}

impl From<ConvertError> for tonic::Status {
    fn from(error: ConvertError) -> Self {
        tonic::Status::invalid_argument(error.to_string())
    }
}

type Result<T> = std::result::Result<T, ConvertError>;

/// Serializes a value as JSON, for a `bytes` field of a protobuf message.
pub fn to_json<T: Serialize>(value: &T) -> Vec<u8> {
    serde_json::to_vec(value)
        .expect("protocol types have only string map keys, so they can be serialized as JSON")
}

/// Deserializes a value from JSON. `what` names the field in the error message.
pub fn from_json<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes).map_err(|error| ConvertError::Invalid(what, error.to_string()))
}

fn required<T>(what: &'static str, value: Option<T>) -> Result<T> {
    value.ok_or(ConvertError::Missing(what))
}

fn parse_uid(text: &str) -> Result<JobUid> {
    JobUid::parse(text).ok_or_else(|| ConvertError::Invalid("job_uid", text.to_owned()))
}

impl From<Lease> for v1::Lease {
    fn from(lease: Lease) -> Self {
        let unit = match lease.unit {
            WorkUnit::Partition(no) => v1::lease::Unit::Partition(no.0),
            WorkUnit::Task(no) => v1::lease::Unit::Task(no.0),
        };
        v1::Lease {
            job: lease.job.0,
            unit: Some(unit),
            epoch: lease.epoch.0,
        }
    }
}

impl TryFrom<v1::Lease> for Lease {
    type Error = ConvertError;
    fn try_from(lease: v1::Lease) -> Result<Lease> {
        let unit = match required("unit", lease.unit)? {
            v1::lease::Unit::Partition(no) => WorkUnit::Partition(PartitionNo(no)),
            v1::lease::Unit::Task(no) => WorkUnit::Task(TaskNo(no)),
        };
        Ok(Lease {
            job: JobId(lease.job),
            unit,
            epoch: Epoch(lease.epoch),
        })
    }
}

/// Builds the ID of the transaction that loads the lease's partition in `epoch`.
fn encode_txn_id(lease: Lease, job: &JobUid, epoch: Epoch) -> v1::TxnId {
    let partition = match lease.unit {
        WorkUnit::Partition(no) => no.0,
        WorkUnit::Task(_) => 0,
    };
    v1::TxnId {
        job_uid: job.to_string(),
        partition,
        epoch: epoch.0,
    }
}

impl TryFrom<v1::TxnId> for TxnId {
    type Error = ConvertError;
    fn try_from(t: v1::TxnId) -> Result<TxnId> {
        let (partition, epoch) = (PartitionNo(t.partition), Epoch(t.epoch));
        Ok(TxnId {
            job: parse_uid(&t.job_uid)?,
            partition,
            epoch,
        })
    }
}

fn encode_key_bound(bound: KeyBound) -> v1::KeyBound {
    v1::KeyBound { literals: bound.0 }
}

impl From<PartitionSpec> for v1::PartitionSpec {
    fn from(spec: PartitionSpec) -> Self {
        let range = |range: KeyRange| v1::KeyRange {
            from: range.from.map(encode_key_bound),
            until: range.until.map(encode_key_bound),
        };
        v1::PartitionSpec {
            partition: spec.partition.0,
            table: spec.table.0,
            class: spec.class,
            columns: spec.key.into(),
            ranges: spec.ranges.into_iter().map(range).collect(),
            left_out: spec.left_out,
        }
    }
}

impl From<v1::PartitionSpec> for PartitionSpec {
    fn from(spec: v1::PartitionSpec) -> Self {
        let range = |range: v1::KeyRange| KeyRange {
            from: range.from.map(|bound| KeyBound(bound.literals)),
            until: range.until.map(|bound| KeyBound(bound.literals)),
        };
        PartitionSpec {
            partition: PartitionNo(spec.partition),
            table: TableNo(spec.table),
            class: spec.class,
            key: spec.columns.into(),
            ranges: spec.ranges.into_iter().map(range).collect(),
            left_out: spec.left_out,
        }
    }
}

impl From<LoadSummary> for v1::Loaded {
    fn from(loaded: LoadSummary) -> Self {
        v1::Loaded {
            rows: loaded.digest.rows,
            bytes: loaded.bytes,
            digest_sum: loaded.digest.sum.to_be_bytes().to_vec(),
        }
    }
}

impl TryFrom<v1::Loaded> for LoadSummary {
    type Error = ConvertError;
    fn try_from(loaded: v1::Loaded) -> Result<LoadSummary> {
        let length = loaded.digest_sum.len();
        let sum: [u8; 16] = loaded
            .digest_sum
            .try_into()
            .map_err(|_| ConvertError::Invalid("digest_sum", format!("{length} bytes")))?;
        let digest = Digest {
            rows: loaded.rows,
            sum: u128::from_be_bytes(sum),
        };
        Ok(LoadSummary {
            bytes: loaded.bytes,
            digest,
        })
    }
}

/// Converts a directive to its protobuf form. `resource` is the job's target URL, without a
/// password.
fn encode_directive(directive: Directive, resource: &str) -> v1::Directive {
    use crate::v1::directive::Order as Wire;
    let Directive {
        lease,
        uid,
        revision,
        order,
    } = directive;
    let order = match order {
        WorkOrder::Prepare { spec, decided } => Wire::Prepare(v1::Prepare {
            t: Some(encode_txn_id(lease, &uid, lease.epoch)),
            v: resource.to_owned(),
            x: Some(spec.into()),
            decided: decided.map(|epoch| epoch.0),
        }),
        WorkOrder::PrepareGroup { specs, decided } => Wire::PrepareGroup(v1::PrepareGroup {
            t: Some(encode_txn_id(lease, &uid, lease.epoch)),
            v: resource.to_owned(),
            x: specs.into_iter().map(Into::into).collect(),
            decided: decided.map(|epoch| epoch.0),
        }),
        WorkOrder::Commit => {
            let t = encode_txn_id(lease, &uid, lease.epoch);
            let x = t.partition;
            Wire::Commit(v1::Commit {
                t: Some(t),
                v: resource.to_owned(),
                x,
            })
        }
        WorkOrder::Run { task } => Wire::Run(v1::RunTask {
            task: to_json(&task),
        }),
    };
    v1::Directive {
        lease: Some(lease.into()),
        job_uid: uid.to_string(),
        order: Some(order),
        revision,
    }
}

impl v1::Directives {
    /// Converts directives to their protobuf form. `resource_of` returns the target URL of a job.
    pub fn pack(directives: Directives, resource_of: impl Fn(JobId) -> String) -> v1::Directives {
        let assigned = directives.wanted.into_iter().map(|assigned| {
            let resource = resource_of(assigned.lease.job);
            encode_directive(assigned, &resource)
        });
        v1::Directives {
            term: directives.term,
            worker: directives.worker.0,
            wanted: assigned.collect(),
            self_stop_ms: directives.self_stop_ms,
            heard: directives.heard,
            keep_ms: directives.keep_ms,
            deferred_checkpoints: directives
                .deferred_checkpoints
                .iter()
                .map(|job| job.0)
                .collect(),
            throttle: to_json(&directives.throttle),
            job_resources: to_json(&directives.job_resources),
            logs_to_measure: to_json(&directives.logs_to_measure),
            shared_servers: to_json(&directives.shared_servers),
            coordinators: to_json(&directives.coordinators),
        }
    }
}

impl TryFrom<v1::Directive> for Directive {
    type Error = ConvertError;
    fn try_from(directive: v1::Directive) -> Result<Directive> {
        use crate::v1::directive::Order as Wire;
        let order = match required("order", directive.order)? {
            Wire::Prepare(prepare) => WorkOrder::Prepare {
                spec: required("x", prepare.x)?.into(),
                decided: prepare.decided.map(Epoch),
            },
            Wire::PrepareGroup(prepare) => WorkOrder::PrepareGroup {
                specs: prepare.x.into_iter().map(Into::into).collect(),
                decided: prepare.decided.map(Epoch),
            },
            Wire::Commit(_) => WorkOrder::Commit,
            Wire::Run(run) => WorkOrder::Run {
                task: from_json("task", &run.task)?,
            },
        };
        let lease = required("lease", directive.lease)?.try_into()?;
        Ok(Directive {
            lease,
            uid: parse_uid(&directive.job_uid)?,
            revision: directive.revision,
            order,
        })
    }
}

impl TryFrom<v1::Directives> for Directives {
    type Error = ConvertError;
    fn try_from(directives: v1::Directives) -> Result<Directives> {
        let assigned = directives.wanted.into_iter().map(Directive::try_from);
        Ok(Directives {
            term: directives.term,
            worker: WorkerId(directives.worker),
            wanted: assigned.collect::<Result<_>>()?,
            self_stop_ms: directives.self_stop_ms,
            heard: directives.heard,
            keep_ms: directives.keep_ms,
            deferred_checkpoints: directives
                .deferred_checkpoints
                .into_iter()
                .map(JobId)
                .collect(),
            throttle: from_json("throttle", &directives.throttle)?,
            job_resources: from_json("job_resources", &directives.job_resources)?,
            logs_to_measure: from_json("logs_to_measure", &directives.logs_to_measure)?,
            shared_servers: from_json("shared_servers", &directives.shared_servers)?,
            coordinators: from_json("coordinators", &directives.coordinators)?,
        })
    }
}

/// A worker's acknowledgement, with the job uid and target URL that its protobuf form needs.
pub struct AckParts<'a> {
    pub ack: Ack,
    pub job: &'a JobUid,
    pub resource: &'a str,
}

impl From<AckParts<'_>> for v1::Ack {
    fn from(AckParts { ack, job, resource }: AckParts<'_>) -> Self {
        use crate::v1::ack::Outcome as Wire;
        let Ack { lease, outcome } = ack;
        let v = resource.to_owned();
        let prepared = |loads: Vec<LoadSummary>, source_position| {
            let (t, v) = (Some(encode_txn_id(lease, job, lease.epoch)), v.clone());
            match loads[..] {
                [loaded] => Wire::Prepared(v1::PrepareAck {
                    t,
                    v,
                    x: Some(loaded.into()),
                    source_position,
                }),
                _ => Wire::PreparedGroup(v1::PrepareGroupAck {
                    t,
                    v,
                    x: loads.into_iter().map(Into::into).collect(),
                    source_position,
                }),
            }
        };
        let outcome = match outcome {
            WorkUnitOutcome::Prepared(loaded) => prepared(vec![loaded], Vec::new()),
            WorkUnitOutcome::PreparedGroup(loads) => prepared(loads, Vec::new()),
            WorkUnitOutcome::PreparedAt(loads, position) => prepared(loads, to_json(&position)),
            WorkUnitOutcome::Committed(epoch) => {
                let t = encode_txn_id(lease, job, epoch);
                let x = t.partition;
                Wire::Committed(v1::CommitAck { t: Some(t), v, x })
            }
            WorkUnitOutcome::Task(result) => Wire::Task(to_json(&result)),
            WorkUnitOutcome::Failed { class, failure } => {
                let (class, failure) = (to_json(&class), to_json(&failure));
                Wire::Failed(v1::Failed { class, failure })
            }
            WorkUnitOutcome::Released => Wire::Released(true),
        };
        v1::Ack {
            lease: Some(lease.into()),
            outcome: Some(outcome),
        }
    }
}

fn decode_prepared(loads: Vec<v1::Loaded>, position: &[u8]) -> Result<WorkUnitOutcome> {
    let loads = loads.into_iter().map(LoadSummary::try_from);
    let position = (!position.is_empty()).then(|| from_json("source_position", position));
    Ok(WorkUnitOutcome::prepared(
        loads.collect::<Result<_>>()?,
        position.transpose()?,
    ))
}

impl TryFrom<v1::Ack> for Ack {
    type Error = ConvertError;
    fn try_from(ack: v1::Ack) -> Result<Ack> {
        use crate::v1::ack::Outcome as Wire;
        let outcome = match required("outcome", ack.outcome)? {
            Wire::Prepared(ack) => {
                decode_prepared(vec![required("x", ack.x)?], &ack.source_position)?
            }
            Wire::PreparedGroup(ack) => decode_prepared(ack.x, &ack.source_position)?,
            Wire::Committed(ack) => WorkUnitOutcome::Committed(Epoch(required("t", ack.t)?.epoch)),
            Wire::Task(result) => WorkUnitOutcome::Task(from_json("task result", &result)?),
            Wire::Failed(failed) => WorkUnitOutcome::Failed {
                class: from_json("class", &failed.class)?,
                failure: from_json("failure", &failed.failure)?,
            },
            Wire::Released(_) => WorkUnitOutcome::Released,
        };
        Ok(Ack {
            lease: required("lease", ack.lease)?.try_into()?,
            outcome,
        })
    }
}

impl From<UnitProgress> for v1::Progress {
    fn from(progress: UnitProgress) -> Self {
        v1::Progress {
            lease: Some(progress.lease.into()),
            rows: progress.rows,
            bytes: progress.bytes,
            source_ms: progress.busy.source_ms,
            target_ms: progress.busy.target_ms,
            decision_ms: progress.busy.decision_ms,
            follow: progress.follow.map(|f| to_json(&f)).unwrap_or_default(),
            waits_for: progress.waits_for.unwrap_or_default(),
        }
    }
}

impl TryFrom<v1::Progress> for UnitProgress {
    type Error = ConvertError;
    fn try_from(progress: v1::Progress) -> Result<UnitProgress> {
        let busy = WaitTimes {
            source_ms: progress.source_ms,
            target_ms: progress.target_ms,
            decision_ms: progress.decision_ms,
        };
        let lease = required("lease", progress.lease)?.try_into()?;
        let follow = if progress.follow.is_empty() {
            None
        } else {
            Some(from_json("follow", &progress.follow)?)
        };
        Ok(UnitProgress {
            lease,
            rows: progress.rows,
            bytes: progress.bytes,
            busy,
            follow,
            waits_for: Some(progress.waits_for).filter(|blocker| !blocker.is_empty()),
        })
    }
}

impl v1::Report {
    /// Converts a report to its protobuf form. `job_of` returns the uid and target URL of a job.
    pub fn pack(report: WorkerReport, job_of: impl Fn(JobId) -> (JobUid, String)) -> v1::Report {
        let acks = report.acks.into_iter().map(|ack| {
            let (job, resource) = job_of(ack.lease.job);
            AckParts {
                ack,
                job: &job,
                resource: &resource,
            }
            .into()
        });
        v1::Report {
            name: report.hello.name,
            incarnation: report.hello.incarnation,
            slots: report.hello.slots,
            version: report.hello.version,
            draining: report.draining,
            running: report.running.into_iter().map(Into::into).collect(),
            acks: acks.collect(),
            progress: report.progress.into_iter().map(Into::into).collect(),
            memory_bytes: report.memory_bytes,
            seq: report.seq,
            throttle: to_json(&report.throttle),
            observations: to_json(&report.observations),
        }
    }
}

impl TryFrom<v1::Report> for WorkerReport {
    type Error = ConvertError;
    fn try_from(report: v1::Report) -> Result<WorkerReport> {
        let hello = WorkerHello {
            name: report.name,
            incarnation: report.incarnation,
            slots: report.slots,
            version: report.version,
        };
        Ok(WorkerReport {
            hello,
            draining: report.draining,
            running: report
                .running
                .into_iter()
                .map(TryInto::try_into)
                .collect::<Result<_>>()?,
            acks: report
                .acks
                .into_iter()
                .map(TryInto::try_into)
                .collect::<Result<_>>()?,
            progress: report
                .progress
                .into_iter()
                .map(TryInto::try_into)
                .collect::<Result<_>>()?,
            memory_bytes: report.memory_bytes,
            seq: report.seq,
            throttle: from_json("throttle", &report.throttle)?,
            observations: from_json("observations", &report.observations)?,
        })
    }
}
