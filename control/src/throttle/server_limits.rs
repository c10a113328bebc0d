//! The measured limits of the database servers, and the jobs to which each limit applies.
//!
//! A limit's capacity is its spare room plus what the cluster's jobs certainly held when it was
//! measured. All other sessions, including idle and monitoring sessions of Sterna, reduce the
//! capacity, so none goes uncounted.

use std::collections::BTreeMap;

use crate::state::{Intent, Job, Phase, State};
use common::base::id::{JobId, Millis};
use common::engine::server_url::server_address;
use common::protocol::server_capacity::{LimitScope, ServerCapacity};
use common::protocol::task::TaskKind;
use common::spec::endpoint::Endpoint;
use common::throttle::MonitoredSide;
use common::throttle::{ThrottleClass, throttle_class};

/// Time within which a job opens its connections after an assignment, and closes idle ones.
pub(crate) const SETTLE_MS: u64 = 2_000;
/// Maximum time for which the measurement of one job delays the admission of others.
const MEASUREMENT_WAIT_MS: u64 = 10_000;
/// Age at which a measurement is discarded. It exceeds the longest interval between measurements.
const CAPACITY_EXPIRY_MS: u64 = 15_000;

pub(crate) type JobSide = (JobId, MonitoredSide);
/// The identifier of a server, and one of its limits.
pub(crate) type LimitKey = (String, LimitScope);

/// The result of the last attempt to measure an endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Measurement {
    #[default]
    Pending,
    Failed,
    Unreachable,
    Refused,
    Measured(Vec<LimitScope>),
}

/// The use of a server by one side of a job.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerUse {
    url: String,
    pub measurement: Measurement,
    /// The limits that may apply, starting with that of the whole server.
    pub limits: Vec<LimitKey>,
    /// The last time at which the job ran anything but its stream, unless that is long ago.
    worked_at: Option<Millis>,
    /// The time since which a worker is asked for the pending measurement.
    asked_since: Option<Millis>,
    /// Whether that measurement is expected at any moment.
    pub is_being_measured: bool,
    streaming_since: Option<Millis>,
    has_slot_since: Option<Millis>,
    pub bulk_units: u32,
    bulk_since: Option<Millis>,
    /// Whether bulk work has run for so long that measurements include its monitoring sessions.
    pub has_measured_monitors: bool,
}

impl ServerUse {
    pub(crate) fn is_working(&self) -> bool {
        self.worked_at.is_some()
    }

    /// Records whether a worker is asked to measure the endpoint.
    pub(crate) fn set_asked(&mut self, is_asked: bool, now: Millis) {
        let is_pending = is_asked && self.measurement == Measurement::Pending;
        self.asked_since = is_pending.then_some(self.asked_since.unwrap_or(now));
        self.is_being_measured = self
            .asked_since
            .is_some_and(|at| now.since(at) < MEASUREMENT_WAIT_MS);
    }

    /// Returns the limits that measuring this endpoint would refresh.
    pub(crate) fn measured_limits(&self) -> impl Iterator<Item = &LimitKey> {
        self.limits.iter().filter(|(_, scope)| {
            matches!(&self.measurement, Measurement::Measured(scopes) if scopes.contains(scope))
        })
    }

    fn observe(&mut self, job: &Job, side: MonitoredSide, now: Millis) {
        let recent = self.worked_at.filter(|at| now.since(*at) < SETTLE_MS);
        self.worked_at = runs_work(job).then_some(now).or(recent);
        self.bulk_units = running_bulk_units(job, side);
        self.bulk_since = (self.bulk_units > 0).then_some(self.bulk_since.unwrap_or(now));
        self.has_measured_monitors = self.bulk_since.is_some_and(|at| now.since(at) >= SETTLE_MS);
        let streams = job
            .current_outage(now)
            .is_none_or(|outage| now >= outage.retry_at.plus(SETTLE_MS))
            && job
                .units
                .leased_tasks()
                .any(|(_, task)| task.kind.is_endless());
        self.streaming_since = streams.then_some(self.streaming_since.unwrap_or(now));
        let has_slot = side == MonitoredSide::Source
            && job.cdc.start.is_some()
            && ((job.phase() <= Phase::Following && job.ending().is_none())
                || job.phase() == Phase::Failed);
        self.has_slot_since = has_slot.then_some(self.has_slot_since.unwrap_or(now));
    }

    /// Returns how much of a limit the job holds at least.
    fn held(&self, scope: &LimitScope, now: Millis) -> i64 {
        let settled =
            |since: Option<Millis>| i64::from(since.is_some_and(|at| now.since(at) >= SETTLE_MS));
        match scope {
            LimitScope::ReplicationSlots => settled(self.has_slot_since),
            LimitScope::LogSenders => 0,
            _ => settled(self.streaming_since) + i64::from(self.bulk_units),
        }
    }

    fn assign_limits(&mut self, server_ids: &BTreeMap<String, String>) {
        let mut scopes = vec![
            LimitScope::Server,
            LimitScope::ReplicationSlots,
            LimitScope::LogSenders,
        ];
        if let Measurement::Measured(measured) = &self.measurement {
            scopes.extend_from_slice(measured);
        }
        scopes.sort();
        scopes.dedup();
        let address = server_address(&self.url);
        let server = server_ids.get(&address).unwrap_or(&address);
        self.limits = Vec::from_iter(scopes.into_iter().map(|scope| (server.clone(), scope)));
    }
}

/// The last measurement of one limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    /// The part of the limit that the cluster's jobs can share.
    pub total: i64,
    /// The smaller of the last two totals, because new work units may not have connected yet.
    pub confirmed: i64,
    pub spare: i64,
    measured_at: Millis,
}

/// The servers of all jobs that are active or hold a reservation.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerLimits {
    pub uses: BTreeMap<JobSide, ServerUse>,
    pub capacities: BTreeMap<LimitKey, Capacity>,
    /// The server that last answered at each address.
    server_ids: BTreeMap<String, String>,
}

impl ServerLimits {
    pub(crate) fn update(&mut self, state: &State, now: Millis) {
        let mut previous = std::mem::take(&mut self.uses);
        for (id, job) in counted_jobs(state) {
            for side in server_sides(job) {
                let url = &endpoint_of(job, side).url;
                let known = previous.remove(&(id, side)).filter(|used| used.url == *url);
                let mut used = known.unwrap_or_default();
                if used.limits.is_empty() {
                    used.url.clone_from(url);
                    used.assign_limits(&self.server_ids);
                }
                used.observe(job, side, now);
                self.uses.insert((id, side), used);
            }
        }
        if !previous.is_empty() {
            let used = Vec::from_iter(self.uses.values().map(|used| server_address(&used.url)));
            self.server_ids.retain(|address, _| used.contains(address));
        }
        self.capacities
            .retain(|_, capacity| now.since(capacity.measured_at) < CAPACITY_EXPIRY_MS);
    }

    /// Records the measurement of an endpoint, and returns the limits that it refreshed.
    pub(crate) fn record(
        &mut self,
        now: Millis,
        key: JobSide,
        found: &ServerCapacity,
    ) -> Vec<LimitKey> {
        let Some(used) = self.uses.get_mut(&key) else {
            return Vec::new();
        };
        let scopes = Vec::from_iter(found.spare.iter().map(|(scope, _)| scope.clone()));
        if scopes.is_empty() {
            used.measurement = match found.is_refused {
                true => Measurement::Refused,
                false if found.is_unreachable => Measurement::Unreachable,
                false => Measurement::Failed,
            };
            return Vec::new();
        }
        used.measurement = Measurement::Measured(scopes);
        used.assign_limits(&self.server_ids);
        let mut server = used.limits[0].0.clone();
        if let Some(id) = found.server_id.as_ref().filter(|id| **id != server) {
            self.server_ids
                .insert(server_address(&used.url), id.clone());
            self.reassign_limits(&server);
            server.clone_from(id);
        }
        let mut refreshed = Vec::new();
        for (scope, spare) in &found.spare {
            let limit = (server.clone(), scope.clone());
            let uses = self
                .uses
                .values()
                .filter(|used| used.limits.contains(&limit));
            let total = spare + uses.map(|used| used.held(scope, now)).sum::<i64>();
            let previous = self.capacities.get(&limit);
            let capacity = Capacity {
                total,
                confirmed: previous.map_or(total, |previous| previous.total.min(total)),
                spare: *spare,
                measured_at: now,
            };
            self.capacities.insert(limit.clone(), capacity);
            refreshed.push(limit);
        }
        refreshed
    }

    /// Handles a new server at an address of `old`. Its other addresses are measured again, because
    /// they follow it after a restart, but not after a failover.
    fn reassign_limits(&mut self, old: &str) {
        for used in self
            .uses
            .values_mut()
            .filter(|used| used.limits[0].0 == old)
        {
            used.assign_limits(&self.server_ids);
            if used.limits[0].0 == old {
                used.measurement = Measurement::Pending;
            }
        }
    }
}

fn counted_jobs(state: &State) -> impl Iterator<Item = (JobId, &Job)> {
    let jobs = state.jobs();
    jobs.filter(|(id, job)| !job.phase().is_ended() || state.holds_reservation(*id))
}

/// Returns whether several migrations use servers. Only a measurement shows whether those differ.
pub(crate) fn has_several_migrations(state: &State) -> bool {
    counted_jobs(state)
        .filter(|(_, job)| !job.spec.has_parent() && server_sides(job).next().is_some())
        .nth(1)
        .is_some()
}

pub(crate) fn endpoint_of(job: &Job, side: MonitoredSide) -> &Endpoint {
    match side {
        MonitoredSide::Source => &job.spec.source,
        MonitoredSide::Target => &job.spec.target,
    }
}

/// Returns the sides of a job that are neither files nor archives.
pub(crate) fn server_sides(job: &Job) -> impl Iterator<Item = MonitoredSide> {
    MonitoredSide::ALL.into_iter().filter(move |side| {
        let endpoint = endpoint_of(job, *side);
        !endpoint.is_archive()
            && endpoint
                .engine()
                .is_some_and(|engine| !engine.facts().is_file)
    })
}

/// Returns whether the job is in a phase in which it usually runs a stream at most.
pub(crate) fn is_replicating(job: &Job) -> bool {
    matches!(job.phase(), Phase::Following | Phase::CutOver)
}

/// Returns whether the job has checks, a copy or a verification to run.
pub(crate) fn wants_to_work(job: &Job) -> bool {
    job.intent == Intent::Run && !job.phase().is_ended() && !is_replicating(job)
}

/// Returns whether the job runs anything but its continuous stream and the tasks that only keep its
/// change log or snapshot.
pub(crate) fn runs_work(job: &Job) -> bool {
    let is_work = |kind: &TaskKind| match kind {
        TaskKind::RetainLog(_) => false,
        TaskKind::Follow { .. } => !is_replicating(job),
        // A snapshot has no readers while it is being opened.
        TaskKind::Snapshot(task) if task.connections() == (0, 0) => job
            .snapshot_capacity()
            .is_some_and(|readers| readers.is_empty()),
        _ => true,
    };
    job.units.in_flight() > 0
        || job
            .units
            .leased_tasks()
            .any(|(_, task)| is_work(&task.kind))
}

/// Returns the number of running bulk work units that use one side of the job.
pub(crate) fn running_bulk_units(job: &Job, side: MonitoredSide) -> u32 {
    let kinds = job.units.leased_tasks().map(|(_, task)| &task.kind);
    let bulk = kinds.filter(|kind| throttle_class(kind) == ThrottleClass::AsWork);
    let tasks = bulk.map(|kind| match side {
        MonitoredSide::Source => kind.connections().0.min(1),
        MonitoredSide::Target => kind.connections().1.min(1),
    });
    job.units.in_flight() + tasks.sum::<u32>()
}
