//! The global state of the model and its transitions. A state consists of the replicated state (by
//! index), the worker processes, delayed messages, the target and the remaining fault budget.

use crate::control_plane::{ControlPlane, LeaderInput, ProcessId, UnitAck};
use crate::injected_bugs::InjectedBug;
use crate::target_model::{Delivery, ModelTarget, PARTITIONS, ServerConfig, SessionId};
use crate::work_unit::{ProgramCounter, StepContext, UnitOutcome, WorkUnit};
use crate::worker_model::WorkerProcess;

/// The kinds of faults. Each occurrence consumes one unit of the fault budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FaultKind {
    /// A worker is killed. It may restart at any time without consuming budget.
    Crash,
    /// A live worker is declared lost. Its work units continue as zombies until it learns of that.
    Zombie,
    /// A new leader is elected with a higher term. The old leader's last directives are still in
    /// flight, and its last proposal is lost.
    Leader,
    /// A connection is lost before or after a statement is executed.
    Cut,
    /// A connection is lost, and the statement is executed later.
    Late,
    /// The target crashes and restarts.
    Target,
    /// A load statement fails with a transient error.
    Statement,
    /// A load statement fails with a permanent error, which stops the job until the user resumes
    /// it.
    Permanent,
    /// A work unit times out while waiting.
    Patience,
    /// A worker loses contact with the leader and stops its work units.
    Alone,
    /// Directives or a report are delayed and may arrive, possibly again, at any later time.
    Old,
    /// The user cancels the job. This counts as a fault because a normal run does not include it.
    Cancel,
}

impl FaultKind {
    pub const ALL: [FaultKind; 12] = [
        FaultKind::Crash,
        FaultKind::Zombie,
        FaultKind::Leader,
        FaultKind::Cut,
        FaultKind::Late,
        FaultKind::Target,
        FaultKind::Statement,
        FaultKind::Permanent,
        FaultKind::Patience,
        FaultKind::Alone,
        FaultKind::Old,
        FaultKind::Cancel,
    ];
}

/// The configuration and bounds of an exploration.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    pub server: ServerConfig,
    pub workers: u8,
    pub partitions: u8,
    pub faults: &'static [FaultKind],
    /// Maximum number of faults in one run.
    pub budget: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct GlobalState {
    /// Index of the current replicated state.
    pub replicated: u32,
    pub term: u8,
    pub processes: Vec<WorkerProcess>,
    pub target: ModelTarget,
    /// Delayed directives of each process, as the term and the state from which they were derived.
    delayed_directives: Vec<Option<(u8, u32)>>,
    delayed_report: Option<(ProcessId, Vec<UnitAck>)>,
    /// Bit set, per partition, of the epochs with a Commit decision in the Raft log.
    pub decided: [u16; PARTITIONS],
    pub faults_left: u8,
}

/// A transition of the model. The numbers identify processes, work units and sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The leader makes pending decisions and schedules work.
    Tick,
    Hear(u8),
    HearOld,
    /// The leader declares a crashed process lost.
    Lose(u8),
    Take(u8),
    TakeOld(u8),
    /// A worker receives directives that are ahead of the Raft log (injected bug only).
    TakeAhead(u8),
    Step(u8, u8, Delivery),
    /// The server detects that a client has disconnected.
    Notice(SessionId),
    /// The server executes a statement whose client has disconnected.
    Land(SessionId),
    Start(u8),
    Resume,
    LoseAlive(u8),
    Crash(u8),
    ElectLeader,
    RestartTarget,
    FailToLoad(u8, u8, bool),
    GiveUp(u8, u8),
    StopAlone(u8),
    DelayWanted(u8),
    DelayReport(u8),
    Cancel,
}

impl Action {
    /// Returns the fault that this action represents, or `None` if it occurs in fault-free runs.
    pub fn fault(self) -> Option<FaultKind> {
        Some(match self {
            Action::LoseAlive(_) => FaultKind::Zombie,
            Action::Crash(_) => FaultKind::Crash,
            Action::ElectLeader => FaultKind::Leader,
            Action::RestartTarget => FaultKind::Target,
            Action::FailToLoad(_, _, false) => FaultKind::Statement,
            Action::FailToLoad(_, _, true) => FaultKind::Permanent,
            Action::GiveUp(..) => FaultKind::Patience,
            Action::StopAlone(_) => FaultKind::Alone,
            Action::DelayWanted(_) | Action::DelayReport(_) => FaultKind::Old,
            Action::Cancel => FaultKind::Cancel,
            Action::Step(_, _, Delivery::Before | Delivery::After) => FaultKind::Cut,
            Action::Step(_, _, Delivery::Late) => FaultKind::Late,
            _ => return None,
        })
    }

    /// Returns true if the action is neither a fault nor a delayed message. A valid final state
    /// must be reachable through such actions alone.
    pub fn is_fair(self) -> bool {
        let delayed = matches!(self, Action::HearOld | Action::TakeOld(_));
        self.fault().is_none() && !delayed
    }
}

impl GlobalState {
    pub fn new(scenario: &Scenario) -> GlobalState {
        GlobalState {
            replicated: 0,
            term: 1,
            processes: (0..scenario.workers)
                .map(|name| WorkerProcess::new(name, 0))
                .collect(),
            target: ModelTarget::new(),
            delayed_directives: vec![None; scenario.workers as usize],
            delayed_report: None,
            decided: [0; PARTITIONS],
            faults_left: scenario.budget,
        }
    }

    /// Fills `actions` with all candidate actions in this state. Some may have no effect.
    pub fn actions(&self, scenario: &Scenario, actions: &mut Vec<Action>) {
        actions.clear();
        actions.extend([Action::Tick, Action::HearOld, Action::Resume]);
        for process in &self.processes {
            self.process_actions(process, actions);
        }
        for session in 1..16 {
            if self.target.disconnected & (1 << session) != 0 {
                actions.extend([Action::Notice(session), Action::Land(session)]);
            }
        }
        actions.extend([Action::ElectLeader, Action::RestartTarget, Action::Cancel]);
        actions.retain(|action| match action.fault() {
            None => true,
            Some(fault) => self.faults_left > 0 && scenario.faults.contains(&fault),
        });
    }

    fn process_actions(&self, process: &WorkerProcess, actions: &mut Vec<Action>) {
        let p = process.name;
        if !process.up {
            actions.extend([Action::Start(p), Action::Lose(p)]);
            return;
        }
        actions.extend([Action::Hear(p), Action::Take(p), Action::TakeOld(p)]);
        actions.extend([Action::TakeAhead(p), Action::LoseAlive(p), Action::Crash(p)]);
        actions.extend([Action::StopAlone(p), Action::DelayWanted(p)]);
        actions.push(Action::DelayReport(p));
        for (u, unit) in (0..).zip(&process.units) {
            if !unit.running
                || (unit.pc == ProgramCounter::Await && !unit.commit && !unit.stop_requested)
            {
                continue;
            }
            let weathers: &[Delivery] = match unit.pc {
                // These steps are reads or leave nothing behind, so one kind of connection loss
                // covers all cases.
                ProgramCounter::Begin
                | ProgramCounter::Reread
                | ProgramCounter::Check
                | ProgramCounter::Load => &[Delivery::Fair, Delivery::Before],
                _ => &[
                    Delivery::Fair,
                    Delivery::Before,
                    Delivery::After,
                    Delivery::Late,
                ],
            };
            actions.extend(
                weathers
                    .iter()
                    .map(|delivery| Action::Step(p, u, *delivery)),
            );
            actions.push(Action::GiveUp(p, u));
            if unit.pc == ProgramCounter::Load && !unit.stop_requested {
                actions.push(Action::FailToLoad(p, u, false));
                actions.push(Action::FailToLoad(p, u, true));
            }
        }
    }

    /// Returns the state after an action, or `None` if the action has no effect.
    pub fn successor(
        &self,
        scenario: &Scenario,
        control: &mut ControlPlane,
        action: Action,
    ) -> Option<GlobalState> {
        let mut next = self.after_action(scenario, control, action)?;
        if next == *self {
            return None;
        }
        if action.fault().is_some() {
            next.faults_left -= 1;
        }
        next.drop_stale_messages(control);
        Some(next)
    }

    /// Applies `action` to a copy of this state. Returns `None` if the action is not enabled.
    fn after_action(
        &self,
        scenario: &Scenario,
        control: &mut ControlPlane,
        action: Action,
    ) -> Option<GlobalState> {
        let mut next = self.clone();
        let server = scenario.server;
        match action {
            Action::Tick => next.tick_leader(control, &LeaderInput::Tick),
            Action::Hear(p) => {
                let process = &self.processes[p as usize];
                let acks = self.received_acks(control, server, process);
                next.tick_leader(control, &LeaderInput::Hear(process.id(), acks));
            }
            Action::HearOld => {
                let (worker, acks) = next.delayed_report.take()?;
                next.tick_leader(control, &LeaderInput::Hear(worker, acks));
            }
            Action::Lose(p) | Action::LoseAlive(p) => {
                let worker = self.processes[p as usize].id();
                control.worker_of(self.replicated, worker)?;
                next.tick_leader(control, &LeaderInput::Lose(worker));
            }
            Action::Resume
                if control.summary(self.replicated).phase == control::state::Phase::Failed =>
            {
                next.tick_leader(control, &LeaderInput::Resume);
            }
            Action::Resume => return None,
            Action::Cancel => next.tick_leader(control, &LeaderInput::Cancel),
            Action::Take(p) => {
                next.deliver_directives(scenario, control, p, (self.term, self.replicated))?
            }
            Action::TakeOld(p) => {
                let message = next.delayed_directives[p as usize].take()?;
                next.deliver_directives(scenario, control, p, message)?;
            }
            Action::TakeAhead(p) => {
                if !server.has_bug(InjectedBug::DecisionNotLogged) {
                    return None;
                }
                let ahead = control.tick(self.replicated, &LeaderInput::Tick).next_state;
                next.deliver_directives(scenario, control, p, (self.term, ahead))?;
            }
            Action::Step(p, u, delivery) => next.step(server, p, u, delivery),
            Action::FailToLoad(p, u, permanent) => {
                let outcome = if permanent {
                    UnitOutcome::Permanent
                } else {
                    UnitOutcome::Transient
                };
                next.with_unit(server, p, u, Delivery::Fair, |unit, context| {
                    Some(unit.fail_to_load(context, outcome))
                })?;
            }
            Action::GiveUp(p, u) => {
                next.with_unit(server, p, u, Delivery::Fair, WorkUnit::time_out)?;
            }
            Action::Notice(session) => next.target.end_session(session),
            Action::Land(session) => {
                if !next.target.execute_pending(server, session) {
                    return None;
                }
            }
            other => next.apply_fault(other),
        }
        Some(next)
    }

    /// Applies a process start, or a fault that does not involve the control plane.
    fn apply_fault(&mut self, action: Action) {
        match action {
            Action::Start(p) => {
                let before = self.processes[p as usize].incarnation;
                self.processes[p as usize] = WorkerProcess::new(p, before + 1);
            }
            Action::Crash(p) => self.crash(p),
            Action::StopAlone(p) => {
                for unit in &mut self.processes[p as usize].units {
                    unit.stop_requested |= unit.running;
                }
            }
            Action::ElectLeader => {
                self.delayed_directives
                    .fill(Some((self.term, self.replicated)));
                self.term += 1;
            }
            Action::RestartTarget => self.target.restart(),
            Action::DelayWanted(p) => {
                self.delayed_directives[p as usize] = Some((self.term, self.replicated))
            }
            Action::DelayReport(p) => {
                let process = &self.processes[p as usize];
                self.delayed_report = Some((process.id(), process.acks()));
            }
            _ => unreachable!("the caller handles all other actions"),
        }
    }

    fn tick_leader(&mut self, control: &mut ControlPlane, cause: &LeaderInput) {
        let turned = control.tick(self.replicated, cause);
        self.replicated = turned.next_state;
        for no in 0..PARTITIONS {
            self.decided[no] |= turned.decided[no];
        }
    }

    fn received_acks(
        &self,
        control: &ControlPlane,
        server: ServerConfig,
        process: &WorkerProcess,
    ) -> Vec<UnitAck> {
        let mut words = process.acks();
        if server.has_bug(InjectedBug::EpochIgnored) {
            for word in words.iter_mut().filter(|word| !word.is_task) {
                word.epoch = control.current_epoch(self.replicated, word.no);
            }
        }
        words
    }

    fn deliver_directives(
        &mut self,
        scenario: &Scenario,
        control: &mut ControlPlane,
        p: u8,
        (term, state): (u8, u32),
    ) -> Option<()> {
        let process = &mut self.processes[p as usize];
        let directives = control.directives(state, process.id())?;
        if term < process.term {
            return None;
        }
        process.term = term;
        process.apply_directives(
            &directives,
            !scenario.server.has_bug(InjectedBug::LeaseTwice),
        );
        Some(())
    }

    fn step(&mut self, server: ServerConfig, p: u8, u: u8, delivery: Delivery) {
        // A step without effect leaves the state unchanged.
        self.with_unit(server, p, u, delivery, |unit, context| {
            Some(unit.step(context))
        });
    }

    fn with_unit(
        &mut self,
        server: ServerConfig,
        p: u8,
        u: u8,
        delivery: Delivery,
        act: impl FnOnce(&mut WorkUnit, &mut StepContext<'_>) -> Option<crate::work_unit::StepResult>,
    ) -> Option<()> {
        let free = self.free_session();
        let process = &mut self.processes[p as usize];
        let mut context = StepContext {
            target: &mut self.target,
            server,
            delivery,
            free_session: free,
        };
        let step = act(&mut process.units[u as usize], &mut context)?;
        process.record_step(u as usize, step);
        Some(())
    }

    /// Returns the lowest session id that nothing refers to.
    fn free_session(&self) -> SessionId {
        let mut used = self.target.alive | 1;
        for fence in &self.target.fence {
            used |= 1 << fence.session;
        }
        for unit in self.processes.iter().flat_map(|p| &p.units) {
            used |= 1 << unit.session | 1 << unit.fence_session;
        }
        for (_, stmt) in &self.target.pending {
            if let crate::target_model::Stmt::Raise { owner, .. } = stmt {
                used |= 1 << owner;
            }
        }
        let free = used.trailing_ones() as SessionId;
        assert!(free < 16, "more than 15 sessions");
        free
    }

    fn crash(&mut self, p: u8) {
        let process = &mut self.processes[p as usize];
        for unit in std::mem::take(&mut process.units) {
            self.target.disconnect(unit.session);
        }
        process.up = false;
        process.term = 0;
    }

    /// Discards delayed directives that their recipient would ignore.
    fn drop_stale_messages(&mut self, control: &mut ControlPlane) {
        for (process, old) in self.processes.iter().zip(&mut self.delayed_directives) {
            if let Some((term, state)) = *old
                && (term < process.term || control.directives(state, process.id()).is_none())
            {
                // A restarted process has a new identity.
                *old = None;
            }
        }
    }
}
