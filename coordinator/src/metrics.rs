//! The coordinator's Prometheus metrics.
//!
//! Values are computed from the state at scrape time, without iterating over partitions. Label
//! cardinality is bounded: no label contains a partition, key or transaction ID.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use common::control::failure_detector::WorkerHealth;
use common::control::parallelism::workers_desired;
use common::cutover::Side;
use common::state::{Job, Phase, State};
use common::status::{self, FollowStatus};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use crate::raft::RaftStats;
use crate::shared_context::CoordinatorContext;

/// Maximum number of tables per job that get their own series. The remaining tables are summed
/// under `other`.
const TABLE_LABELS_MAX: usize = 500;

/// Name and help text of the histogram of leader tick durations.
const TICK_HISTOGRAM: (&str, &str) = (
    "sterna_leader_tick_seconds",
    "Time that the leader spent computing the commands of one scheduling tick",
);

macro_rules! metrics {
    ($( $name:ident = $text:literal, $kind:ident: $help:literal; )*) => {
        /// A gauge or counter that the coordinator exports.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Metric { $( #[doc = $help] $name, )* }

        impl Metric {
            /// All metrics, in output order.
            pub const ALL: &'static [Metric] = &[$(Metric::$name),*];

            /// Returns the full Prometheus name of the metric.
            pub fn as_str(self) -> &'static str {
                match self { $(Metric::$name => $text),* }
            }
            pub fn help(self) -> &'static str {
                match self { $(Metric::$name => $help),* }
            }
            fn kind(self) -> MetricType {
                match self { $(Metric::$name => MetricType::$kind),* }
            }
        }
    };
}

metrics! {
    BuildInfo = "sterna_build_info", Gauge: "Always 1; the labels give the version and role of this process";
    JobState = "sterna_job_state", Gauge: "1 for the job's current phase, 0 for all other phases";
    JobAuthority = "sterna_job_authority", Gauge: "1 for the active side of a CDC job, to which applications write";
    ReverseReplicationStopped = "sterna_reverse_replication_stopped", Gauge: "1 if reverse replication has failed, is paused or omits a table, which prevents failback; \
         absent without reverse replication";
    JobProgress = "sterna_job_progress_ratio", Gauge: "Fraction of the job's partitions that are committed";
    Partitions = "sterna_partitions", Gauge: "Number of the job's partitions in each state";
    PartitionsRedone = "sterna_partitions_redone_total", Counter: "Partitions copied again after a worker loss or failure";
    RowsCopied = "sterna_table_rows_copied_total", Counter: "Rows committed on the target";
    BytesCopied = "sterna_table_bytes_copied_total", Counter: "Bytes of column data committed on the target";
    CdcLagSeconds = "sterna_cdc_lag_seconds", Gauge: "Replication lag: age of the oldest unapplied source change; exported by the leader \
         only";
    CdcLagBytes = "sterna_cdc_lag_bytes", Gauge: "Bytes of the source's change log (binlog, WAL) that are not applied yet";
    CdcRows = "sterna_cdc_rows_total", Counter: "Row changes applied since the current CDC task started, by operation";
    CdcHeadroomBytes = "sterna_cdc_headroom_bytes", Gauge: "Bytes of change log that the source can still write before it purges unapplied \
         changes; absent if unlimited";
    CdcHeadroomSeconds = "sterna_cdc_headroom_seconds", Gauge: "Time until the source purges unapplied changes from its change log; absent if \
         unlimited";
    Throttled = "sterna_throttled", Gauge: "1 for each reason that currently throttles the job; exported by the leader only";
    ThrottledSeconds = "sterna_throttled_seconds_total", Counter: "Time for which the job was throttled under the current leader, by reason";
    Workers = "sterna_workers", Gauge: "Registered workers by health; the health is unknown if this coordinator is not the \
         leader";
    LeaseExpirations = "sterna_lease_expirations_total", Counter: "Workers whose leases expired while this coordinator was the leader";
    CommandsApplied = "sterna_leader_commands_total", Counter: "Commands that this coordinator proposed as leader and that were applied";
    CommandsRejected = "sterna_leader_commands_rejected_total", Counter: "Commands that this coordinator proposed as leader and that were rejected as outdated";
    StorageFull = "sterna_state_dir_full", Gauge: "1 while the state directory has no space left";
    RaftIsLeader = "sterna_raft_is_leader", Gauge: "1 if this coordinator is the Raft leader";
    RaftTerm = "sterna_raft_term", Gauge: "Current Raft term";
    RaftCommitIndex = "sterna_raft_commit_index", Gauge: "Index of the last Raft log entry known to be committed";
    RaftAppliedIndex = "sterna_raft_applied_index", Gauge: "Index of the last applied Raft log entry";
    RaftLogEntries = "sterna_raft_log_entries", Gauge: "Number of Raft log entries on disk";
    RaftLogBytes = "sterna_raft_log_bytes", Gauge: "Size of the Raft log file";
    RaftSnapshotBytes = "sterna_raft_snapshot_bytes", Gauge: "Size of the latest Raft snapshot";
    RaftLeaderChanges = "sterna_raft_leader_changes_total", Counter: "Leader changes observed since this process started";
    RaftFsyncs = "sterna_raft_fsyncs_total", Counter: "Number of durable writes to the Raft log";
    RaftFsyncSeconds = "sterna_raft_fsync_seconds_total", Counter: "Time spent in durable writes to the Raft log";
    RaftFsyncSecondsMax = "sterna_raft_fsync_seconds_max", Gauge: "Longest durable write to the Raft log since this process started";
    WorkersDesired = "sterna_workers_desired", Gauge: "Workers that the active jobs can keep busy within their limits; exported by the \
         leader only";
    TlsExpiry = "sterna_tls_expiry_timestamp_seconds", Gauge: "Unix time at which this process's certificate or the CA's expires; absent without TLS";
}

type Labels = Vec<(&'static str, String)>;
type Samples = Vec<(Labels, f64)>;

/// The Prometheus registry. Its collector computes the values at each scrape.
pub(crate) struct CoordinatorMetrics {
    registry: Registry,
}

impl CoordinatorMetrics {
    pub fn new(shared: CoordinatorContext) -> CoordinatorMetrics {
        let mut registry = Registry::default();
        let ticks = shared.counters.ticks.clone();
        registry.register(TICK_HISTOGRAM.0, TICK_HISTOGRAM.1, ticks);
        registry.register_collector(Box::new(StateCollector(Arc::new(shared))));
        CoordinatorMetrics { registry }
    }

    /// Renders all metrics in the OpenMetrics text format.
    pub fn render(&self) -> Result<String, fmt::Error> {
        let mut text = String::new();
        text::encode(&mut text, &self.registry)?;
        Ok(text)
    }
}

struct StateCollector(Arc<CoordinatorContext>);

impl fmt::Debug for StateCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StateCollector")
    }
}

impl Collector for StateCollector {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let stats = self.0.consensus.figures();
        for metric in Metric::ALL {
            let samples = self.samples(*metric, &stats);
            if samples.is_empty() {
                continue;
            }
            // The encoder adds `_total` to counters by itself.
            let name = metric.as_str();
            let name = name.strip_suffix("_total").unwrap_or(name);
            let mut family = encoder.encode_descriptor(name, metric.help(), None, metric.kind())?;
            for (labels, value) in samples {
                let series = family.encode_family(&labels)?;
                match metric.kind() {
                    MetricType::Counter => ConstCounter::new(value).encode(series)?,
                    _ => ConstGauge::new(value).encode(series)?,
                }
            }
        }
        Ok(())
    }
}

impl StateCollector {
    fn samples(&self, metric: Metric, raft: &RaftStats) -> Samples {
        let counters = &self.0.counters;
        let single = |value: f64| vec![(Labels::new(), value)];
        let count = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed) as f64;
        match metric {
            Metric::BuildInfo => {
                let version = env!("CARGO_PKG_VERSION").to_owned();
                let role = "coordinator".to_owned();
                vec![(vec![("version", version), ("role", role)], 1.0)]
            }
            Metric::JobState
            | Metric::JobAuthority
            | Metric::ReverseReplicationStopped
            | Metric::JobProgress
            | Metric::Partitions
            | Metric::PartitionsRedone
            | Metric::RowsCopied
            | Metric::BytesCopied => self
                .0
                .consensus
                .with_state(|state| job_samples(metric, state)),
            Metric::CdcLagSeconds
            | Metric::CdcLagBytes
            | Metric::CdcRows
            | Metric::CdcHeadroomBytes
            | Metric::CdcHeadroomSeconds => self.cdc_samples(metric),
            Metric::Throttled | Metric::ThrottledSeconds => self.throttle_samples(metric),
            Metric::TlsExpiry => {
                let certificates = self.0.tls.iter().flat_map(|tls| tls.certificates());
                certificates
                    .map(|(kind, info)| {
                        (
                            vec![("certificate", kind.to_owned())],
                            (info.not_after.0 / 1_000) as f64,
                        )
                    })
                    .collect()
            }
            Metric::Workers => self.worker_samples(),
            Metric::WorkersDesired if !self.0.role().leading => Samples::new(),
            Metric::WorkersDesired => self.0.consensus.with_state(|state| {
                single(self.0.with_view(|view| workers_desired(state, view)).into())
            }),
            Metric::LeaseExpirations => single(count(&counters.lease_expirations)),
            Metric::CommandsApplied => single(count(&counters.commands_applied)),
            Metric::CommandsRejected => single(count(&counters.commands_rejected)),
            Metric::StorageFull => single(f64::from(u8::from(counters.is_storage_full()))),
            Metric::RaftIsLeader => single(f64::from(u8::from(raft.is_leader))),
            Metric::RaftTerm => single(raft.term as f64),
            Metric::RaftCommitIndex => single(raft.commit_index as f64),
            Metric::RaftAppliedIndex => single(raft.applied_index as f64),
            Metric::RaftLogEntries => single(raft.log_entries as f64),
            Metric::RaftLogBytes => single(raft.log_bytes as f64),
            Metric::RaftSnapshotBytes => single(raft.snapshot_bytes as f64),
            Metric::RaftLeaderChanges => single(raft.leader_changes as f64),
            Metric::RaftFsyncs => single(raft.fsync_count as f64),
            Metric::RaftFsyncSeconds => single(raft.fsync_seconds_sum),
            Metric::RaftFsyncSecondsMax => single(raft.fsync_seconds_max),
        }
    }

    fn throttle_samples(&self, metric: Metric) -> Samples {
        if !self.0.role().leading {
            return Samples::new();
        }
        self.0.consensus.with_state(|state| {
            self.0.with_view(|view| {
                let mut samples = Samples::new();
                for (id, job) in state.active_jobs() {
                    let reasons = view.throttles.reasons(state, id);
                    for (kind, ms) in view.throttles.spent(id) {
                        let now = reasons.iter().any(|reason| reason.reason == kind);
                        let value = match metric {
                            Metric::ThrottledSeconds => ms as f64 / 1_000.0,
                            _ => f64::from(u8::from(now)),
                        };
                        let reason = ("reason", kind.to_string());
                        samples.push((vec![("job", job.spec.name.clone()), reason], value));
                    }
                }
                samples
            })
        })
    }

    /// Returns the samples of a CDC metric for all jobs. Empty unless this coordinator is the
    /// leader.
    fn cdc_samples(&self, metric: Metric) -> Samples {
        if !self.0.role().leading {
            return Samples::new();
        }
        self.0.consensus.with_state(|state| {
            self.0.with_view(|view| {
                let jobs = newest_of_each_name(state).into_iter();
                let followed = jobs.filter_map(|(id, job)| {
                    let follow = status::follow_status(id, job, Some(view))?;
                    Some((job.spec.name.clone(), follow))
                });
                followed
                    .flat_map(|(name, follow)| job_cdc_samples(metric, &name, &follow))
                    .collect()
            })
        })
    }

    fn worker_samples(&self) -> Samples {
        let leading = self.0.role().leading;
        let counts = self.0.consensus.with_state(|state| {
            self.0.with_view(|view| {
                let mut counts = [0_u32; 4];
                for (id, _) in state.workers() {
                    let seen = view.workers.get(&id).filter(|_| leading);
                    let slot = match seen.map(|seen| seen.health) {
                        Some(WorkerHealth::Live) => 0,
                        Some(WorkerHealth::Suspect) => 1,
                        Some(WorkerHealth::Lost) => 2,
                        None => 3,
                    };
                    counts[slot] += 1;
                }
                counts
            })
        });
        let names = ["live", "suspect", "lost", "unknown"];
        let samples = names.iter().zip(counts);
        samples
            .map(|(name, count)| (vec![("state", (*name).to_owned())], f64::from(count)))
            .collect()
    }
}

fn job_samples(metric: Metric, state: &State) -> Samples {
    let mut samples = Samples::new();
    for (id, job) in newest_of_each_name(state) {
        let name = job.spec.name.clone();
        let (total, committed) = (job.partitions().len() as u32, job.committed());
        match metric {
            Metric::JobState => samples.extend(Phase::ALL.iter().map(|phase| {
                let labels = vec![("job", name.clone()), ("state", phase.to_string())];
                (labels, f64::from(u8::from(job.phase == *phase)))
            })),
            Metric::JobAuthority if job.is_followed() => {
                samples.extend([Side::Source, Side::Target].map(|side| {
                    let labels = vec![("job", name.clone()), ("side", side.to_string())];
                    (labels, f64::from(u8::from(job.authority == side)))
                }));
            }
            Metric::ReverseReplicationStopped => {
                let is_stopped = status::is_reverse_replication_stopped(state, id, job);
                samples.extend(is_stopped.map(|is| (vec![("job", name)], f64::from(u8::from(is)))));
            }
            Metric::JobProgress => {
                let ratio = f64::from(committed) / f64::from(total.max(1));
                samples.push((vec![("job", name)], ratio));
            }
            Metric::Partitions => {
                let in_flight = job.in_flight();
                let waiting = total - committed - in_flight.min(total - committed);
                let counts = [
                    ("waiting", waiting),
                    ("in_flight", in_flight),
                    ("committed", committed),
                ];
                samples.extend(counts.map(|(state, count)| {
                    let labels = vec![("job", name.clone()), ("state", state.to_owned())];
                    (labels, f64::from(count))
                }));
            }
            Metric::PartitionsRedone => {
                samples.push((vec![("job", name)], job.redone as f64));
            }
            Metric::RowsCopied => add_table_samples(job, &mut samples, |totals| totals.digest.rows),
            Metric::BytesCopied => add_table_samples(job, &mut samples, |totals| totals.bytes),
            _ => {}
        }
    }
    samples
}

fn job_cdc_samples(metric: Metric, name: &str, follow: &FollowStatus) -> Samples {
    let job = || ("job", name.to_owned());
    let single = |value: Option<f64>| value.map(|value| (vec![job()], value));
    let seconds = |ms: Option<u64>| ms.map(|ms| ms as f64 / 1_000.0);
    let sample = match metric {
        Metric::CdcLagSeconds => single(seconds(follow.lag_ms)),
        Metric::CdcLagBytes => single(follow.lag_bytes.map(|bytes| bytes as f64)),
        Metric::CdcHeadroomBytes => single(follow.headroom_bytes.map(|bytes| bytes as f64)),
        Metric::CdcHeadroomSeconds => single(seconds(follow.headroom_ms)),
        // Row counts are unknown until the CDC task has reported.
        _ if follow.lag_ms.is_none() => None,
        _ => {
            let applied = follow.applied;
            let ops = [
                ("insert", applied.inserts),
                ("update", applied.updates),
                ("delete", applied.deletes),
            ];
            return ops
                .map(|(op, rows)| (vec![job(), ("op", op.to_owned())], rows as f64))
                .to_vec();
        }
    };
    sample.into_iter().collect()
}

/// Returns the newest job of each name. Names can be reused after a job ends, and duplicate series
/// would be invalid.
fn newest_of_each_name(state: &State) -> Vec<(common::base::id::JobId, &Job)> {
    let is_newest = |id, job: &Job| {
        state
            .job_named(&job.spec.name)
            .is_some_and(|(newest, _)| newest == id)
    };
    state
        .jobs()
        .filter(|(id, job)| is_newest(*id, job))
        .collect()
}

fn add_table_samples(
    job: &Job,
    samples: &mut Samples,
    figure: impl Fn(&common::state::TableTotals) -> u64,
) {
    let Some(plan) = &job.plan else { return };
    let labels = |table: &str| {
        let (job, table) = (job.spec.name.clone(), table.to_owned());
        vec![("job", job), ("table", table)]
    };
    let named = plan.tables.iter().zip(&job.totals).take(TABLE_LABELS_MAX);
    for (table, totals) in named {
        samples.push((labels(&table.source.full_name()), figure(totals) as f64));
    }
    if job.totals.len() > TABLE_LABELS_MAX {
        let rest = job.totals[TABLE_LABELS_MAX..].iter();
        let sum: u64 = rest.map(&figure).sum();
        samples.push((labels("other"), sum as f64));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metric_names_follow_prometheus_conventions() {
        let mut seen = std::collections::BTreeSet::new();
        for metric in Metric::ALL {
            let name = metric.as_str();
            assert!(seen.insert(name), "{name} twice");
            assert!(name.starts_with("sterna_") && !metric.help().is_empty());
            let counter = matches!(metric.kind(), MetricType::Counter);
            assert_eq!(name.ends_with("_total"), counter, "{name}");
        }
    }

    #[test]
    fn every_metric_is_documented_with_its_type() {
        let page = include_str!("../../docs/reference/metrics.md");
        let metrics = Metric::ALL
            .iter()
            .map(|metric| (metric.as_str(), metric.kind()));
        for (name, kind) in metrics.chain([(TICK_HISTOGRAM.0, MetricType::Histogram)]) {
            let row = format!("| `{name}` | {} |", kind.as_str());
            assert!(page.contains(&row), "docs/reference/metrics.md lacks {row}");
        }
    }
}
