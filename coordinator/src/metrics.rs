//! The coordinator's Prometheus metrics.
//!
//! Values are computed from the state at scrape time. Label cardinality is bounded: no label
//! contains a partition, key or transaction ID.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use common::base::id::JobId;
use common::cutover::Side;
use control::scheduling::cluster_observations::ClusterView;
use control::scheduling::failure_detector::WorkerHealth;
use control::scheduling::parallelism::workers_desired;
use control::state::{Intent, Job, Phase, State};
use control::status::{self, FollowStatus};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use crate::raft::RaftStats;
use crate::shared_context::CoordinatorContext;
use crate::webhooks::delivery;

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
    JobPaused = "sterna_job_paused", Gauge: "1 while the user has paused the job";
    JobStalled = "sterna_job_stalled", Gauge: "1 while the job has work but has made no progress for its stall_after time; exported by the \
         leader only";
    JobDifferences = "sterna_job_differences_found", Gauge: "1 if the job or its last cutover attempt ended because verification found differences";
    JobAuthority = "sterna_job_authority", Gauge: "1 for the active side of a CDC job, to which applications write; 0 for both if unknown";
    ReverseReplicationStopped = "sterna_reverse_replication_stopped", Gauge: "1 if reverse replication has failed, is not running or omits a table, which prevents failback; \
         absent without reverse replication";
    JobProgress = "sterna_job_progress_ratio", Gauge: "Fraction of the job's partitions that are committed";
    Partitions = "sterna_partitions", Gauge: "Number of the job's partitions in each state";
    PartitionsRedone = "sterna_partitions_redone_total", Counter: "Partitions copied again after a worker loss or failure";
    RowsCopied = "sterna_table_rows_copied_total", Counter: "Rows committed on the target";
    BytesCopied = "sterna_table_bytes_copied_total", Counter: "Bytes of column data committed on the target";
    TransactionsInDoubt = "sterna_transactions_in_doubt", Gauge: "Prepared transactions whose commit or rollback is not recorded yet";
    InDoubtSeconds = "sterna_transactions_in_doubt_age_seconds", Gauge: "Time since the first scrape that saw the oldest transaction that is still in doubt";
    CdcLagSeconds = "sterna_cdc_lag_seconds", Gauge: "Replication lag: age of the oldest unapplied source change; exported by the leader \
         only";
    CdcLagBytes = "sterna_cdc_lag_bytes", Gauge: "Bytes of the source's change log (binlog, WAL) that are neither applied nor spooled yet";
    CdcRows = "sterna_cdc_rows_total", Counter: "Row changes applied since the current CDC task started, by operation";
    CdcHeadroomBytes = "sterna_cdc_headroom_bytes", Gauge: "Bytes of change log that the source can still write before it purges unapplied \
         changes; absent if unlimited";
    CdcHeadroomSeconds = "sterna_cdc_headroom_seconds", Gauge: "Time until the source purges unapplied changes from its change log; absent if \
         unlimited";
    CdcHeadroomLow = "sterna_cdc_headroom_low", Gauge: "1 while the source is about to purge unapplied changes from its change log";
    Throttled = "sterna_throttled", Gauge: "1 for each reason that currently throttles the job; exported by the leader only";
    ThrottledSeconds = "sterna_throttled_seconds_total", Counter: "Time for which the job was throttled under the current leader, by reason";
    Workers = "sterna_workers", Gauge: "Registered workers by health; the health is unknown if this coordinator is not the \
         leader";
    LeaseExpirations = "sterna_lease_expirations_total", Counter: "Workers whose leases expired while this coordinator was the leader";
    CommandsApplied = "sterna_leader_commands_total", Counter: "Commands that this coordinator proposed as leader and that were applied";
    CommandsRejected = "sterna_leader_commands_rejected_total", Counter: "Commands that this coordinator proposed as leader and that were rejected as outdated";
    Notifications = "sterna_notifications_total", Counter: "Webhook notifications that this coordinator delivered or abandoned";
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
    WorkersDesired = "sterna_workers_desired", Gauge: "Workers that raise the rate of the active jobs, or are worth trying; exported by the \
         leader only";
    TlsExpiry = "sterna_tls_expiry_timestamp_seconds", Gauge: "Unix time at which this process's certificate or the CA's expires; absent without TLS";
    PolicyInvalid = "sterna_policy_invalid", Gauge: "1 while the worker cannot load its policy file; exported by the leader only";
    QueuePosition = "sterna_job_queue_position", Gauge: "The job's position in the admission queue, or 0; exported by the leader only";
    Tables = "sterna_tables", Gauge: "Number of the job's tables in each state";
    CutoverUnfinished = "sterna_cutover_unfinished", Gauge: "1 while a cutover is stuck after its commit point or in its rollback; exported by the \
         leader only";
}

type Labels = Vec<(&'static str, String)>;
type Samples = Vec<(Labels, f64)>;

/// The Prometheus registry. Its collector computes the values at each scrape.
pub(crate) struct CoordinatorMetrics {
    registry: Registry,
}

impl CoordinatorMetrics {
    pub(crate) fn new(shared: CoordinatorContext) -> CoordinatorMetrics {
        let mut registry = Registry::default();
        let ticks = shared.counters.ticks.clone();
        registry.register(TICK_HISTOGRAM.0, TICK_HISTOGRAM.1, ticks);
        registry.register_collector(Box::new(StateCollector(shared, InDoubtTracker::default())));
        CoordinatorMetrics { registry }
    }

    /// Renders all metrics in the OpenMetrics text format.
    pub(crate) fn render(&self) -> Result<String, fmt::Error> {
        let mut text = String::new();
        text::encode(&mut text, &self.registry)?;
        Ok(text)
    }
}

struct StateCollector(CoordinatorContext, InDoubtTracker);

/// The time of the first scrape that saw each in-doubt transaction, by transaction ID. The
/// replicated state does not record when a transaction was prepared.
#[derive(Default)]
struct InDoubtTracker(Mutex<BTreeMap<String, Instant>>);

/// The number of each active job's in-doubt transactions, and the age of the oldest in seconds.
type InDoubtByJob = BTreeMap<String, (u32, f64)>;

impl InDoubtTracker {
    fn observe(&self, state: &State) -> InDoubtByJob {
        let no_transactions = |(_, job): (_, &Job)| (job.spec.name.clone(), (0, 0.0));
        let mut by_job: InDoubtByJob = state.active_jobs().map(no_transactions).collect();
        let mut first_seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = std::mem::take(&mut *first_seen);
        for transaction in status::transactions_status(state).transactions {
            let since = { known.get(&transaction.t).copied() }.unwrap_or_else(Instant::now);
            first_seen.insert(transaction.t, since);
            let (count, age) = by_job.entry(transaction.job).or_default();
            *count += 1;
            *age = age.max(since.elapsed().as_secs_f64());
        }
        by_job
    }
}

impl fmt::Debug for StateCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StateCollector")
    }
}

impl Collector for StateCollector {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let stats = self.0.consensus.figures();
        let in_doubt = self.0.consensus.with_state(|state| self.1.observe(state));
        for metric in Metric::ALL {
            let (name, help, kind) = (metric.as_str(), metric.help(), metric.kind());
            let samples = self.samples(*metric, &stats, &in_doubt);
            if samples.is_empty() {
                continue;
            }
            // The encoder adds `_total` to counters by itself.
            let name = name.strip_suffix("_total").unwrap_or(name);
            let mut family = encoder.encode_descriptor(name, help, None, kind)?;
            for (mut labels, value) in samples {
                // Prometheus has its own label `job`, and renames Sterna's to `exported_job`.
                let job = labels.iter().find(|(label, _)| *label == "job");
                labels.extend(job.map(|(_, name)| ("migration", name.clone())));
                let series = family.encode_family(&labels)?;
                match kind {
                    MetricType::Counter => ConstCounter::new(value).encode(series)?,
                    _ => ConstGauge::new(value).encode(series)?,
                }
            }
        }
        Ok(())
    }
}

impl StateCollector {
    fn samples(&self, metric: Metric, raft: &RaftStats, in_doubt: &InDoubtByJob) -> Samples {
        let counters = &self.0.counters;
        let single = |value: f64| vec![(Labels::new(), value)];
        let count = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed) as f64;
        match metric {
            Metric::PolicyInvalid => self.policy_samples(),
            Metric::QueuePosition => self.queue_samples(),
            Metric::Tables => self.0.consensus.with_state(table_state_samples),
            Metric::CutoverUnfinished => {
                self.stall_samples(|_, _, job, view| status::unfinished_cutover(job, view.now))
            }
            Metric::BuildInfo => {
                let version = env!("CARGO_PKG_VERSION").to_owned();
                let role = "coordinator".to_owned();
                vec![(vec![("version", version), ("role", role)], 1.0)]
            }
            Metric::JobState
            | Metric::JobPaused
            | Metric::JobDifferences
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
            | Metric::CdcHeadroomLow
            | Metric::CdcHeadroomBytes
            | Metric::CdcHeadroomSeconds => self.cdc_samples(metric),
            Metric::Throttled | Metric::ThrottledSeconds => self.throttle_samples(metric),
            Metric::JobStalled => self.stall_samples(status::stall),
            Metric::TransactionsInDoubt => in_doubt_samples(in_doubt, |(count, _)| count.into()),
            Metric::InDoubtSeconds => in_doubt_samples(in_doubt, |(_, age)| age),
            Metric::Notifications => notification_samples(),
            Metric::TlsExpiry => self.certificate_samples(),
            Metric::Workers => self.worker_samples(),
            Metric::WorkersDesired if !self.0.role().leading => Samples::new(),
            Metric::WorkersDesired => self.0.consensus.with_state(|state| {
                single(self.0.with_view(|view| workers_desired(state, view)).into())
            }),
            Metric::LeaseExpirations => single(count(&counters.lease_expirations)),
            Metric::CommandsApplied => single(count(&counters.commands_applied)),
            Metric::CommandsRejected => single(count(&counters.commands_rejected)),
            Metric::StorageFull => single(flag(counters.is_storage_full())),
            Metric::RaftIsLeader => single(flag(raft.is_leader)),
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

    fn certificate_samples(&self) -> Samples {
        let certificates = self.0.tls.iter().flat_map(|tls| tls.certificates());
        certificates
            .map(|(kind, info)| {
                let labels = vec![("certificate", kind.to_owned())];
                (labels, (info.not_after.0 / 1_000) as f64)
            })
            .collect()
    }

    fn stall_samples(
        &self,
        detect: impl Fn(&State, JobId, &Job, &ClusterView) -> Option<status::Stall>,
    ) -> Samples {
        if !self.0.role().leading {
            return Samples::new();
        }
        self.0.consensus.with_state(|state| {
            self.0.with_view(|view| {
                let sample = |(id, job): (_, &Job)| {
                    let is_stalled = detect(state, id, job, view).is_some();
                    (vec![("job", job.spec.name.clone())], flag(is_stalled))
                };
                newest_of_each_name(state).into_iter().map(sample).collect()
            })
        })
    }

    fn queue_samples(&self) -> Samples {
        if !self.0.role().leading {
            return Samples::new();
        }
        self.0.consensus.with_state(|state| {
            let queue = self.0.with_view(|view| status::queue_statuses(state, view));
            let jobs = newest_of_each_name(state).into_iter();
            jobs.map(|(id, job)| {
                let position = queue.get(&id).map_or(0, |queued| queued.position);
                (vec![("job", job.spec.name.clone())], f64::from(position))
            })
            .collect()
        })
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
                            _ => flag(now),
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
                    let mut follow = status::follow_status(id, job, Some(view))?;
                    if metric == Metric::CdcLagSeconds && follow.lag_ms.is_none() {
                        follow.lag_ms = status::estimated_lag_ms(id, job, view);
                    }
                    Some((job.spec.name.clone(), follow))
                });
                followed
                    .flat_map(|(name, follow)| job_cdc_samples(metric, &name, &follow))
                    .collect()
            })
        })
    }

    fn policy_samples(&self) -> Samples {
        if !self.0.role().leading {
            return Samples::new();
        }
        self.0.consensus.with_state(|state| {
            self.0.with_view(|view| {
                let samples = state.workers().filter_map(|(id, worker)| {
                    let is_invalid = view.observations().get(&id)?.policy_error.is_some();
                    Some((
                        vec![("worker", worker.hello.name.clone())],
                        f64::from(u8::from(is_invalid)),
                    ))
                });
                samples.collect()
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

fn table_state_samples(state: &State) -> Samples {
    let mut counts = BTreeMap::<Labels, f64>::new();
    for (id, job) in newest_of_each_name(state) {
        for table in status::table_states(state, id).into_values() {
            let labels = vec![("job", job.spec.name.clone()), ("state", table.state)];
            *counts.entry(labels).or_default() += 1.0;
        }
    }
    counts.into_iter().collect()
}

fn flag(is_set: bool) -> f64 {
    f64::from(u8::from(is_set))
}

fn in_doubt_samples(in_doubt: &InDoubtByJob, value: fn((u32, f64)) -> f64) -> Samples {
    let jobs = in_doubt.iter();
    jobs.map(|(job, found)| (vec![("job", job.clone())], value(*found)))
        .collect()
}

fn notification_samples() -> Samples {
    let counters = [
        ("delivered", &delivery::DELIVERED),
        ("abandoned", &delivery::ABANDONED),
    ];
    let samples = counters.map(|(outcome, counter)| {
        let count = counter.load(Ordering::Relaxed) as f64;
        (vec![("outcome", outcome.to_owned())], count)
    });
    samples.to_vec()
}

fn job_samples(metric: Metric, state: &State) -> Samples {
    let mut samples = Samples::new();
    for (id, job) in newest_of_each_name(state) {
        let name = job.spec.name.clone();
        let (total, committed) = (job.units.partitions().len() as u32, job.units.committed());
        match metric {
            Metric::JobState => samples.extend(Phase::ALL.iter().map(|phase| {
                let labels = vec![("job", name.clone()), ("state", phase.to_string())];
                (labels, flag(job.phase() == *phase))
            })),
            Metric::JobPaused => {
                let is_paused = job.intent == Intent::Pause && !job.phase().is_ended();
                samples.push((vec![("job", name)], flag(is_paused)));
            }
            Metric::JobDifferences => {
                samples.push((vec![("job", name)], flag(status::has_differences(job))));
            }
            Metric::JobAuthority if job.is_followed() => {
                samples.extend([Side::Source, Side::Target].map(|side| {
                    let labels = vec![("job", name.clone()), ("side", side.to_string())];
                    (labels, flag(job.known_active_side() == Some(side)))
                }));
            }
            Metric::ReverseReplicationStopped => {
                let is_stopped = status::is_reverse_replication_stopped(state, id, job);
                samples.extend(is_stopped.map(|is| (vec![("job", name)], flag(is))));
            }
            Metric::JobProgress => {
                let ratio = f64::from(committed) / f64::from(total.max(1));
                samples.push((vec![("job", name)], ratio));
            }
            Metric::Partitions => {
                let in_flight = job.units.in_flight();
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
                samples.push((vec![("job", name)], job.units.redone() as f64));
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
        Metric::CdcHeadroomLow => single(follow.lag_bytes.map(|_| flag(follow.is_headroom_low()))),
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
fn newest_of_each_name(state: &State) -> Vec<(JobId, &Job)> {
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
    figure: impl Fn(&control::state::TableTotals) -> u64,
) {
    let Some(plan) = &job.plan else { return };
    // Summing by label avoids a duplicate series if a table is itself named `other`.
    let mut by_label: BTreeMap<String, u64> = BTreeMap::new();
    for (table, totals) in plan.tables.iter().zip(&job.totals).take(TABLE_LABELS_MAX) {
        *by_label.entry(table.source.full_name()).or_default() += figure(totals);
    }
    if job.totals.len() > TABLE_LABELS_MAX {
        let rest = job.totals.iter().skip(TABLE_LABELS_MAX);
        *by_label.entry("other".to_owned()).or_default() += rest.map(&figure).sum::<u64>();
    }
    samples.extend(by_label.into_iter().map(|(table, sum)| {
        let labels = vec![("job", job.spec.name.clone()), ("table", table)];
        (labels, sum as f64)
    }));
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
