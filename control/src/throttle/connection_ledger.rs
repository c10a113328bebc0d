//! Books the connections and replication slots of all jobs against the limits of their servers, and
//! decides whether another job fits.
//!
//! An admitted CDC job has a reservation for its stream in either direction. Any job also needs a
//! turn while it runs other work. Admission leaves room for two turns: the one with which the last
//! CDC job was admitted, and a shared one that copies never use. A job that runs nothing loses its
//! turn, unless it is in a cutover, which never waits after its checks. So there is no deadlock.
//! The members of a group that is switching wait only for each other.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::server_limits::{
    LimitKey, Measurement, ServerLimits, ServerUse, has_several_migrations, is_replicating,
    running_bulk_units, runs_work, server_sides, wants_to_work,
};
use crate::state::{CutoverStep, Job, Phase, State};
use common::base::id::JobId;
use common::base::limits::SWITCHING_MEMBERS_MIN;
use common::cdc::FollowMode;
use common::protocol::server_capacity::{LimitScope, ServerSharing};
use common::protocol::task::TaskKind;
use common::throttle::MonitoredSide;
use common::throttle::{ThrottleClass, throttle_class};

/// Connections of a stream on the server whose log it reads. It needs one on the other server, but a
/// cutover swaps the two.
const STREAM_CONNECTIONS: i64 = 2;
/// Connections of a working job besides its bulk work units: the latency probe, the lock monitor
/// and a catalog session. A stream's reservation covers one of them. Once measurements include
/// them, only the lock monitor stays booked, because it connects intermittently.
const MONITOR_CONNECTIONS: i64 = 3;
/// Connections of the turn that the CDC jobs of a server share, for each side that a job has on it.
const SHARED_TURN_CONNECTIONS: i64 = 3;
/// Connections of a group's member while it runs a step of the write stop.
const SWITCHING_CONNECTIONS: i64 = 5;
/// The same for the earlier steps, which run many checks at once.
const PREPARING_CONNECTIONS: i64 = 12;
/// Connections that bulk work gives up so that a waiting job fits with one side, or with both.
const WAITING_JOB_CONNECTIONS: [i64; 3] = [0, 8, 12];
/// Idle connections that a job leaves in a worker's pool when it starts a task.
const IDLE_CONNECTIONS: i64 = 3;
/// Connections set aside for the lock monitors of a lone job. They connect only during long
/// statements, so a measurement often misses them.
const LOCK_MONITOR_CONNECTIONS: i64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScarceResource {
    /// The server has not been measured yet.
    Unmeasured,
    Connections,
    ReplicationSlots,
}

/// The reason why a job does not fit on one of its servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionShortage {
    pub side: MonitoredSide,
    pub resource: ScarceResource,
    scope: LimitScope,
    /// The name of a job that has a turn under the limit.
    working_job: Option<String>,
    /// The amount that a group lacks.
    missing: Option<i64>,
}

impl ConnectionShortage {
    fn new(side: MonitoredSide, scope: LimitScope) -> ConnectionShortage {
        let resource = match scope {
            LimitScope::ReplicationSlots | LimitScope::LogSenders => {
                ScarceResource::ReplicationSlots
            }
            _ => ScarceResource::Connections,
        };
        ConnectionShortage {
            side,
            resource,
            scope,
            missing: None,
            working_job: None,
        }
    }

    fn unmeasured(side: MonitoredSide) -> ConnectionShortage {
        ConnectionShortage {
            side,
            resource: ScarceResource::Unmeasured,
            scope: LimitScope::Server,
            missing: None,
            working_job: None,
        }
    }

    pub(crate) fn remedy(&self) -> String {
        let side = self.side;
        if self.resource == ScarceResource::Unmeasured {
            return format!("if this lasts, check that the workers can reach the {side}");
        }
        let limit = match &self.scope {
            LimitScope::Server => "max_connections".to_owned(),
            LimitScope::Account(name) => format!("the connection limit of account {name}"),
            LimitScope::Database(name) => format!("the connection limit of database {name}"),
            LimitScope::ReplicationSlots | LimitScope::LogSenders => {
                "max_replication_slots and max_wal_senders".to_owned()
            }
        };
        let by = self
            .missing
            .map_or(String::new(), |missing| format!(" by at least {missing}"));
        format!("raise {limit} on the {side}{by}, or complete or cancel another job on that server")
    }
}

impl fmt::Display for ConnectionShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let problem = match (self.resource, self.side) {
            (ScarceResource::Unmeasured, _) => "has not reported its free connections yet",
            (ScarceResource::Connections, _) => "has too few free connections",
            (_, MonitoredSide::Source) => "has no unreserved replication slot",
            (_, MonitoredSide::Target) => "has no unreserved replication slot for failback",
        };
        write!(f, "the {} {problem}", self.side)?;
        self.working_job
            .iter()
            .try_for_each(|name| write!(f, " while job {name} uses it"))
    }
}

/// What a job needs on its servers.
#[derive(Clone, Copy)]
struct Claim {
    stream: bool,
    turn: bool,
}

impl Claim {
    const ADMISSION: Claim = Claim {
        stream: true,
        turn: true,
    };
    const STREAM: Claim = Claim {
        stream: true,
        turn: false,
    };
    const TURN: Claim = Claim {
        stream: false,
        turn: true,
    };
}

/// The claims on one limit.
#[derive(Clone, Copy, Default)]
struct Demand {
    /// Connections or replication slots.
    amount: i64,
    streams: i64,
    /// The number of job sides that have a turn.
    turns: i64,
    /// The size of the shared turn.
    shared: i64,
    /// The part of `amount` that belongs to urgent turns.
    urgent: i64,
}

impl Demand {
    fn plus(self, other: Demand) -> Demand {
        Demand {
            amount: self.amount + other.amount,
            streams: self.streams + other.streams,
            turns: self.turns + other.turns,
            shared: self.shared.max(other.shared),
            urgent: self.urgent + other.urgent,
        }
    }

    /// Returns the connections including the shared turn. Half a connection per stream is added for
    /// catalog queries and for moves between workers.
    fn connections(self) -> i64 {
        self.amount + self.shared + self.streams / 2
    }

    /// Returns the connections if urgent work runs on the shared turn.
    fn connections_with_sharing(self) -> i64 {
        self.connections() - self.urgent.min(self.shared)
    }
}

/// The kinds of turns, in the order in which they are granted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TurnPriority {
    /// A cutover, completion or table sync, for which an application or a stream waits.
    Urgent,
    /// A reload or verification of a CDC job, whose stream continues.
    Maintenance,
    Bulk,
}

impl TurnPriority {
    pub(crate) fn for_job(job: &Job) -> TurnPriority {
        if job.spec.is_reload() || job.verified_cdc_job().is_some() {
            TurnPriority::Maintenance
        } else if is_replicating(job) || is_completing(job) || job.spec.is_reverse() {
            TurnPriority::Urgent
        } else {
            TurnPriority::Bulk
        }
    }
}

/// The bookings of one limit.
#[derive(Default)]
struct Bookings {
    demand: Demand,
    migrations: BTreeSet<JobId>,
    /// The number of job sides that have work but no turn.
    waiting: usize,
    /// Whether an older CDC job waits for this limit.
    has_queue: bool,
    /// Whether bulk work must give up its turns to work of a higher priority.
    must_yield: bool,
    /// The migrations that have a turn, by priority.
    holders: BTreeMap<TurnPriority, BTreeSet<JobId>>,
    /// The number of sides of one-time copies that have no turn, but keep a log reader or a snapshot.
    suspended: i64,
}

impl Bookings {
    /// Returns whether one of the two turns for which admission has left room is free for work of a
    /// CDC job. Maintenance takes only one, because a verification may wait for a table sync.
    fn has_reserved_turn(&self, priority: TurnPriority, migration: JobId) -> bool {
        let urgent = self.holders.get(&TurnPriority::Urgent);
        // Further turns of the other priorities were granted only beside the shared turn.
        let taken = self.holders.len() + urgent.map_or(0, |holders| holders.len() - 1);
        match priority {
            TurnPriority::Urgent => {
                taken < 2 || urgent.is_some_and(|holders| holders.contains(&migration))
            }
            _ => taken < 2 && !self.holders.contains_key(&priority),
        }
    }
}

/// The room for further bulk work units under one limit.
pub(super) struct BulkRoom<'a> {
    pub limit: &'a LimitKey,
    /// Negative if the limit is exceeded.
    pub free: i64,
    /// The number of job sides that share the room.
    pub sharers: i64,
    pub sharing: ServerSharing,
}

/// The bookings of all limits. It is computed from the replicated state for each decision.
pub(crate) struct ConnectionLedger<'a> {
    state: &'a State,
    servers: &'a ServerLimits,
    is_enforced: bool,
    bookings: BTreeMap<&'a LimitKey, Bookings>,
    turns: BTreeSet<JobId>,
    /// For each run of a group, the members that run tasks of its cutover.
    switching: BTreeMap<JobId, BTreeSet<JobId>>,
}

impl<'a> ConnectionLedger<'a> {
    pub(super) fn new(state: &'a State, servers: &'a ServerLimits) -> Self {
        let mut ledger = ConnectionLedger {
            state,
            servers,
            is_enforced: has_several_migrations(state),
            bookings: BTreeMap::new(),
            turns: BTreeSet::new(),
            switching: BTreeMap::new(),
        };
        for (id, job) in state.jobs() {
            let uses = ledger.uses(id);
            let is_cutting_over = !job.spec.has_parent() && state.is_waited_for(id);
            let turn =
                is_cutting_over || runs_work(job) || uses.iter().any(|(_, used)| used.is_working());
            let stream = state.holds_reservation(id);
            ledger.book(id, job, Claim { stream, turn });
            if let Some((run, member)) = switching_member(state, id).filter(|_| runs_work(job)) {
                ledger.switching.entry(run).or_default().insert(member);
            }
            let is_suspended = !turn
                && job.spec.follow != FollowMode::Live
                && job.units.leased_tasks().next().is_some();
            for limit in uses.into_iter().flat_map(|(_, used)| &used.limits) {
                let bookings = ledger.bookings.entry(limit).or_default();
                bookings.migrations.insert(job.spec.parent().unwrap_or(id));
                bookings.suspended += i64::from(is_suspended);
            }
        }
        ledger
    }

    /// Counts the jobs that could start if bulk work made room for them.
    pub(super) fn count_waiting_jobs(&mut self) {
        let state = self.state;
        let has_worker_slot = state.admitted_jobs().count() < state.slots() as usize;
        for (id, job) in state.active_jobs().filter(|(_, job)| wants_to_work(job)) {
            let demands = self.demands(id, job, Claim::ADMISSION);
            let has_slots = has_worker_slot
                && demands.iter().all(|(limit, (_, demand))| {
                    !limit.1.is_replication() || self.fits(job, limit, *demand)
                });
            if !self.turns.contains(&id) && (has_slots || !job.awaits_admission()) {
                for (limit, (_, demand)) in demands {
                    self.bookings.entry(limit).or_default().waiting += demand.turns as usize;
                }
            }
        }
    }

    /// Books the reservation and the first turn of a CDC job. If the job does not fit under a limit,
    /// no later CDC job does. `members` are the jobs that are admitted together, including `id`.
    pub(crate) fn reserve(
        &mut self,
        id: JobId,
        members: &[JobId],
    ) -> Result<(), ConnectionShortage> {
        let state = self.state;
        let others = members
            .iter()
            .filter(|member| **member != id && self.is_enforced);
        let others = Vec::from_iter(others.filter_map(|id| Some((*id, state.job(*id)?))));
        if let Some(job) = state.job(id).filter(|_| !others.is_empty()) {
            self.require_group_room((id, job), &others)?;
        }
        self.request(id, Claim::ADMISSION)?;
        for (id, job) in others {
            self.book(id, job, Claim::STREAM);
        }
        Ok(())
    }

    /// Fails unless the reservations of a group and one turn fit. Unlike a single job, a group also waits
    /// for connections if it is alone. Its checks report too few replication slots.
    fn require_group_room(
        &mut self,
        (id, job): (JobId, &Job),
        others: &[(JobId, &Job)],
    ) -> Result<(), ConnectionShortage> {
        let mut wanted = self.demands(id, job, Claim::ADMISSION);
        for (id, job) in others {
            for side in server_sides(job) {
                self.require_measurement(*id, side, Claim::STREAM)?;
            }
            for (limit, (side, demand)) in self.demands(*id, job, Claim::STREAM) {
                let (_, sum) = wanted.entry(limit).or_insert((side, Demand::default()));
                *sum = sum.plus(demand);
            }
        }
        for (limit, (side, demand)) in wanted {
            let booked = self.bookings.entry(limit).or_default().demand;
            let capacity = self.servers.capacities.get(limit);
            let missing = capacity
                .map(|capacity| booked.plus(demand).connections() - capacity.confirmed)
                .filter(|missing| *missing > 0 && !limit.1.is_replication());
            if missing.is_some() || !self.fits(job, limit, demand) {
                self.bookings.entry(limit).or_default().has_queue |= booked.amount > 0;
                return Err(ConnectionShortage {
                    missing,
                    ..self.shortage(id, side, limit)
                });
            }
        }
        Ok(())
    }

    /// Lets as many members of a group run cutover tasks as fit beside the streams.
    fn take_switching_turn(
        &mut self,
        id: JobId,
        run: JobId,
        member: JobId,
    ) -> Result<(), ConnectionShortage> {
        let working = self.switching.entry(run).or_default().clone();
        let (least, connections) = match self.state.job(member).and_then(Job::cutover_step) {
            Some(step) if step.stops_writes() => (SWITCHING_MEMBERS_MIN, SWITCHING_CONNECTIONS),
            _ => (1, PREPARING_CONNECTIONS),
        };
        let uses = self.uses(member);
        let limits = uses
            .iter()
            .flat_map(|(side, used)| used.limits.iter().map(move |limit| (*side, limit)));
        for (side, limit) in
            limits.filter(|(_, limit)| !limit.1.is_replication() && !working.contains(&member))
        {
            let Some(bookings) = self.bookings.get(limit) else {
                continue;
            };
            let (demand, sharers) = (
                bookings.demand,
                working.intersection(&bookings.migrations).count(),
            );
            // The streams are running, so the measurement includes their second connections. An idle
            // server is measured only once the first members work.
            let booked = demand.amount - demand.urgent - demand.streams;
            let free = self
                .servers
                .capacities
                .get(limit)
                .map_or(0, |capacity| capacity.total - booked);
            let sides = demand.shared / SHARED_TURN_CONNECTIONS;
            if sharers >= least && (sharers as i64 + 1) * sides * connections > free {
                return Err(self.shortage(id, side, limit));
            }
        }
        self.switching.entry(run).or_default().insert(member);
        Ok(())
    }

    /// Books a turn, unless the job has one or needs none. A stream and a cleanup need none. Call
    /// this in the order of [`TurnPriority`].
    pub(crate) fn take_turn(&mut self, id: JobId) -> Result<(), ConnectionShortage> {
        let state = self.state;
        if let Some((run, member)) = switching_member(state, id).filter(|_| self.is_enforced)
            && (self.switching.contains_key(&run)
                || state
                    .members_with(member)
                    .iter()
                    .any(|other| self.turns.contains(other)))
        {
            return self.take_switching_turn(id, run, member);
        }
        let is_exempt = !self.is_enforced || state.is_waited_for(id);
        let Some(job) = state
            .job(id)
            .filter(|job| job.ending().is_none() && !is_exempt)
        else {
            return Ok(());
        };
        let priority = TurnPriority::for_job(job);
        if priority == TurnPriority::Bulk {
            return self.take_bulk_turn(id, job);
        }
        let is_reloading = job.spec.is_reload() && wants_to_work(job);
        let needs_turn = is_reloading
            || is_completing(job)
            || job.verified_cdc_job().is_some()
            || state.cutover_owner(id).is_some()
            || awaits_sync(job);
        if !needs_turn || self.turns.contains(&id) {
            return Ok(());
        }
        for (limit, (side, demand)) in self.demands(id, job, Claim::TURN) {
            let bookings = self.bookings.entry(limit).or_default();
            let needed = bookings.demand.plus(demand).connections_with_sharing();
            let capacity = self.servers.capacities.get(limit);
            let fits = limit.1.is_replication()
                || capacity.is_some_and(|capacity| needed <= capacity.confirmed)
                || bookings.has_reserved_turn(priority, job.spec.parent().unwrap_or(id));
            if !fits {
                bookings.must_yield |=
                    priority == TurnPriority::Urgent || !bookings.holders.contains_key(&priority);
                return Err(self.shortage(id, side, limit));
            }
        }
        if is_reloading {
            return self.request(id, Claim::TURN);
        }
        self.book(id, job, Claim::TURN);
        Ok(())
    }

    /// Books or keeps the turn of a copy. A job that must yield starts no unit, so its turn ends with
    /// the running ones.
    fn take_bulk_turn(&mut self, id: JobId, job: &Job) -> Result<(), ConnectionShortage> {
        // Other tasks, such as one that opens a snapshot, may wait for a further task of the job.
        let can_yield =
            !runs_work(job) || server_sides(job).any(|side| running_bulk_units(job, side) > 0);
        for (limit, (side, _)) in self.demands(id, job, Claim::TURN) {
            if can_yield
                && self
                    .bookings
                    .get(limit)
                    .is_some_and(|bookings| bookings.must_yield)
            {
                return Err(self.shortage(id, side, limit));
            }
        }
        if self.turns.contains(&id) {
            return Ok(());
        }
        self.request(id, Claim::TURN)
    }

    /// Returns whether a job in automatic mode would take a replication slot that CDC jobs have
    /// reserved or share. It could not return the slot before its copy ends.
    pub(super) fn lacks_replication_slot(&self, id: JobId, source: &ServerUse) -> bool {
        let is_undecided = |id: JobId| {
            self.state.job(id).is_some_and(|job| {
                job.spec.follow == FollowMode::Auto
                    && job.plan.is_none()
                    && needs_slot(job, MonitoredSide::Source, Claim::TURN)
            })
        };
        let is_full = |limit: &LimitKey| {
            let unbooked = self.servers.uses.iter().filter(|((other, side), used)| {
                *other <= id
                    && *side == MonitoredSide::Source
                    && used.limits.contains(limit)
                    && !self.turns.contains(other)
                    && is_undecided(*other)
            });
            let wanted = unbooked.count() as i64;
            let capacity = self.servers.capacities.get(limit);
            capacity
                .zip(self.bookings.get(limit))
                .is_some_and(|(capacity, bookings)| {
                    bookings.demand.streams > 0 && bookings.demand.amount + wanted >= capacity.total
                })
        };
        let mut limits = source.limits.iter();
        is_undecided(id) && limits.any(|limit| limit.1.is_replication() && is_full(limit))
    }

    /// Takes back the turn of a CDC job that fits but waits for a worker. Its reservation stays
    /// booked, so that later jobs do not pass it.
    pub(crate) fn return_turn(&mut self, id: JobId) {
        let Some(job) = self.state.job(id).filter(|_| self.turns.remove(&id)) else {
            return;
        };
        for (limit, (_, turn)) in self.demands(id, job, Claim::TURN) {
            let booked = &mut self.bookings.entry(limit).or_default().demand;
            booked.amount -= turn.amount;
            booked.turns -= turn.turns;
        }
    }

    fn request(&mut self, id: JobId, claim: Claim) -> Result<(), ConnectionShortage> {
        let Some(job) = self.state.job(id).filter(|_| self.is_enforced) else {
            return Ok(());
        };
        for side in server_sides(job) {
            self.require_measurement(id, side, claim)?;
        }
        for (limit, (side, demand)) in self.demands(id, job, claim) {
            if waits_for(job, &limit.1) && !self.fits(job, limit, demand) {
                self.bookings.entry(limit).or_default().has_queue |= claim.stream;
                return Err(self.shortage(id, side, limit));
            }
        }
        // An older or admitted job may turn out to use the same limits.
        let precedes = |other: JobId| other < id || self.state.holds_reservation(other);
        let mut uses = self.servers.uses.iter();
        if let Some(side) = server_sides(job).next().filter(|_| claim.stream)
            && uses.any(|((other, _), used)| used.is_being_measured && precedes(*other))
        {
            return Err(ConnectionShortage::unmeasured(side));
        }
        self.book(id, job, claim);
        Ok(())
    }

    /// Fails until the side's limits are known. After a failed measurement the job proceeds, so that
    /// its checks report the cause. An outage must not admit the CDC jobs that queue behind others.
    fn require_measurement(
        &self,
        id: JobId,
        side: MonitoredSide,
        claim: Claim,
    ) -> Result<(), ConnectionShortage> {
        let unmeasured = Err(ConnectionShortage::unmeasured(side));
        let Some(used) = self.servers.uses.get(&(id, side)) else {
            return unmeasured;
        };
        let is_expired = |limit: &LimitKey| !self.servers.capacities.contains_key(limit);
        let server = self.bookings.get(&used.limits[0]);
        let is_booked = server.is_some_and(|bookings| bookings.demand.amount > 0);
        match used.measurement {
            Measurement::Unreachable if claim.stream && is_booked => unmeasured,
            Measurement::Refused => Err(ConnectionShortage::new(side, LimitScope::Server)),
            Measurement::Pending => unmeasured,
            _ if used.measured_limits().any(is_expired) => unmeasured,
            _ => Ok(()),
        }
    }

    fn shortage(&self, id: JobId, side: MonitoredSide, limit: &LimitKey) -> ConnectionShortage {
        let mut uses = self.servers.uses.iter();
        let working = uses.find(|((other, _), used)| {
            *other != id && used.is_working() && used.limits.contains(limit)
        });
        let job = working.and_then(|((id, _), _)| self.state.job(*id));
        let job = job.filter(|_| !limit.1.is_replication());
        ConnectionShortage {
            working_job: job.map(|job| job.spec.name.clone()),
            ..ConnectionShortage::new(side, limit.1.clone())
        }
    }

    fn fits(&self, job: &Job, limit: &LimitKey, wanted: Demand) -> bool {
        let known = self
            .servers
            .capacities
            .get(limit)
            .zip(self.bookings.get(limit));
        let Some((capacity, bookings)) = known.filter(|_| wanted.amount > 0) else {
            return true;
        };
        // Later jobs leave the room to a queued CDC job, but one of them may always work.
        if bookings.has_queue && (wanted.streams > 0 || bookings.demand.turns > 0) {
            return false;
        }
        let booked = bookings.demand;
        let needed = booked.plus(wanted);
        // The second condition of each arm holds if the end of no other job would make room.
        match (limit.1.is_replication(), wanted.streams) {
            (true, 0) => needed.amount <= capacity.total || booked.amount == booked.streams.min(1),
            // One slot stays free for a reload, a copy, or a cutover within one server.
            (true, _) => {
                needed.amount.max(needed.streams + 1) <= capacity.total || booked.amount == 0
            }
            // The sessions of suspended copies must not pile up. A lone turn can do without its
            // lock monitor.
            (_, 0) if booked.turns == 0 => {
                bookings.suspended == 0
                    || job.plan.is_some()
                    || needed.connections() - 1 <= capacity.total
            }
            _ => needed.connections() <= capacity.confirmed || booked.amount == 0,
        }
    }

    fn book(&mut self, id: JobId, job: &Job, claim: Claim) {
        let priority = TurnPriority::for_job(job);
        for (limit, (_, demand)) in self.demands(id, job, claim) {
            let bookings = self.bookings.entry(limit).or_default();
            bookings.demand = bookings.demand.plus(demand);
            if claim.turn {
                let holders = bookings.holders.entry(priority).or_default();
                holders.insert(job.spec.parent().unwrap_or(id));
            }
        }
        self.turns.extend(claim.turn.then_some(id));
    }

    fn uses(&self, id: JobId) -> Vec<(MonitoredSide, &'a ServerUse)> {
        let (servers, sides) = (self.servers, MonitoredSide::ALL.into_iter());
        Vec::from_iter(sides.filter_map(|side| Some((side, servers.uses.get(&(id, side))?))))
    }

    /// Returns the demand of a claim on each limit, with the first side to which the limit applies.
    fn demands(
        &self,
        id: JobId,
        job: &Job,
        claim: Claim,
    ) -> BTreeMap<&'a LimitKey, (MonitoredSide, Demand)> {
        let priority = TurnPriority::for_job(job);
        let has_stream = job.spec.follow == FollowMode::Live || priority != TurnPriority::Bulk;
        let mut demands = BTreeMap::new();
        for (side, used) in self.uses(id) {
            for limit in &used.limits {
                let (_, demand) = demands.entry(limit).or_insert((side, Demand::default()));
                if limit.1.is_replication() {
                    demand.amount |= i64::from(needs_slot(job, side, claim));
                    demand.streams = i64::from(claim.stream && demand.amount > 0);
                    continue;
                }
                if claim.stream {
                    // If the limit applies to both sides, only one of them reads the log.
                    demand.amount += STREAM_CONNECTIONS - demand.streams;
                    demand.streams = 1;
                    demand.shared += SHARED_TURN_CONNECTIONS;
                }
                if claim.turn {
                    let monitors = match used.has_measured_monitors {
                        true => 1,
                        false => MONITOR_CONNECTIONS - i64::from(has_stream),
                    };
                    let amount = i64::from(running_bulk_units(job, side).max(1)) + monitors;
                    demand.amount += amount;
                    demand.urgent += amount * i64::from(priority == TurnPriority::Urgent);
                    demand.turns += 1;
                }
            }
        }
        demands
    }

    /// Returns the room under the tightest measured connection limit of one side of a job.
    pub(super) fn bulk_room(&self, used: &'a ServerUse) -> Option<BulkRoom<'a>> {
        let room = |limit: &'a LimitKey| {
            let (capacity, bookings) = (
                self.servers.capacities.get(limit)?,
                self.bookings.get(limit)?,
            );
            let demand = bookings.demand;
            let mut room = BulkRoom {
                limit,
                free: capacity.spare - LOCK_MONITOR_CONNECTIONS,
                sharers: demand.turns.max(1),
                sharing: ServerSharing::default(),
            };
            if bookings.migrations.len() > 1 {
                let free = capacity.total - demand.connections();
                room.free = free - WAITING_JOB_CONNECTIONS[bookings.waiting.min(2)];
                let sides =
                    demand.streams + demand.turns + bookings.suspended + bookings.waiting as i64;
                room.sharing.reserved = u32::try_from(capacity.spare - room.free).unwrap_or(0);
                room.sharing.is_crowded = free < IDLE_CONNECTIONS * sides;
            }
            Some(room)
        };
        let limits = used.limits.iter();
        let limits = limits.filter(|(_, scope)| !scope.is_replication());
        limits
            .filter_map(room)
            .min_by_key(|room| room.free.div_euclid(room.sharers))
    }
}

/// Returns the run of a group and its member, if the job works for that member in a cutover step that
/// takes turns. Blocking and enabling writes, and calling hooks, never wait.
fn switching_member(state: &State, id: JobId) -> Option<(JobId, JobId)> {
    let member = state.cutover_owner(id)?;
    let job = state.job(member)?;
    let step = job.cutover_step()?;
    let takes_turns =
        step <= CutoverStep::Arming || (CutoverStep::Draining..CutoverStep::Ready).contains(&step);
    Some((job.group_run().filter(|_| takes_turns)?, member))
}

fn is_completing(job: &Job) -> bool {
    job.cdc.is_completing && job.phase() >= Phase::Following
}

/// Returns whether the next task of a job, apart from its stream, belongs to a table sync.
fn awaits_sync(job: &Job) -> bool {
    let is_sync = |kind: &TaskKind| {
        matches!(kind, TaskKind::Resync(_)) || throttle_class(kind) == ThrottleClass::AsWork
    };
    let next = job.units.next_waiting_task(None, |_, task| {
        !task.kind.is_endless() && !task.kind.is_background()
    });
    next.is_some_and(|(_, _, task)| is_sync(&task.kind))
}

/// Returns whether the job must wait if it does not fit under a limit.
fn waits_for(job: &Job, scope: &LimitScope) -> bool {
    match scope {
        // In automatic mode, a job without a replication slot copies from a snapshot.
        LimitScope::ReplicationSlots | LimitScope::LogSenders => {
            job.spec.follow != FollowMode::Auto && job.cdc.start.is_none()
        }
        // A reload gets its connections as maintenance.
        _ => !job.spec.is_reload(),
    }
}

/// Returns whether a claim includes a replication slot on one side of the job.
fn needs_slot(job: &Job, side: MonitoredSide, claim: Claim) -> bool {
    match (side, job.spec.follow) {
        (MonitoredSide::Target, _) => claim.stream && job.spec.cutover.reverse,
        (_, FollowMode::Live) if !job.spec.is_reload() => claim.stream,
        (_, FollowMode::Off) => false,
        // The last task of a job drops its slot.
        _ if job.cdc.start.is_some() => !job.phase().is_ended(),
        _ if job.spec.since().is_some() => false,
        _ => claim.turn && job.phase() <= Phase::Creating && job.spec.moves_rows(),
    }
}
