//! Job groups in the cutover simulation. Each member has its own two databases, which fail
//! independently, and all share the hooks.

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::{JobId, JobUid};
use common::base::limits::ENDED_JOBS_MAX;
use common::cutover::{CutoverOperation, Hook, HookKind, HookRun, Side, WriteBlockMethod};
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::task::{TaskKind, TaskResult};
use common::spec::group::{DatabaseSelection, GroupKind, GroupMember, ShardMap, ShardMethod};
use common::spec::job::{Endpoint, JobSpec};
use control::state::Entry;
use control::state::{
    Applied, Command, CutoverStep, Intent, Job, OperatorRequest, Phase, Rejected, SwitchRequest,
};
use control::status::group_status;

use super::{CutoverWorld, InjectedBug};
use crate::support::cluster_model::JOB;

const MEMBERS: [&str; 3] = ["b", "c", "d"];
const LAST: JobId = JobId(3);

fn server() -> GroupKind {
    GroupKind::Server(DatabaseSelection::default())
}

/// Returns a group that has the barriers of a split. Its databases are still modeled separately.
fn split() -> GroupKind {
    let map = ShardMap {
        method: Some(ShardMethod::Modulo),
        ..ShardMap::default()
    };
    GroupKind::Split(map)
}

impl CutoverWorld {
    /// Returns a world in which all members of a group replicate.
    fn with_group(seed: u64, kind: &GroupKind, stop: &WriteBlockMethod) -> CutoverWorld {
        let mut world = CutoverWorld::without_jobs(seed, InjectedBug::None);
        world
            .submit_group(&MEMBERS, kind, stop)
            .expect("a new group");
        world.until_all(|job| job.phase() == Phase::Following);
        world
    }

    fn with_server_group() -> CutoverWorld {
        CutoverWorld::with_group(1, &server(), &WriteBlockMethod::Triggers)
    }

    fn submit_group(
        &mut self,
        names: &[&str],
        kind: &GroupKind,
        stop: &WriteBlockMethod,
    ) -> Result<Applied, Rejected> {
        let labels = Vec::from_iter(names.iter().map(|name| (*name).to_owned()));
        let member = |(index, name): (usize, &String)| {
            let endpoint = |side: Side| Endpoint::new(format!("sqlite:{name}-{side}").as_str());
            let mut spec = JobSpec::new(
                format!("shop.{name}").as_str(),
                endpoint(Side::Source),
                endpoint(Side::Target),
            );
            (self.model.configure)(&mut spec);
            let hook = Hook {
                run: HookRun::Http("http://proxy.example".to_owned()),
                timeout_ms: 1_000,
            };
            spec.cutover.hold = Some(hook.clone());
            spec.cutover.switch = Some(hook.clone());
            spec.cutover.release = Some(hook);
            spec.cutover.stop = stop.clone();
            spec.cutover.max_write_stop_ms = 10_000;
            spec.group = Some(GroupMember::new(
                "shop".to_owned(),
                index,
                labels.clone(),
                kind.clone(),
            ));
            (
                JobUid::parse(&name.repeat(32)).expect("32 hex digits"),
                spec,
            )
        };
        let members = labels.iter().enumerate().map(member).collect();
        self.apply_command(Command::SubmitGroup { members })
    }

    fn apply_command(&mut self, command: Command) -> Result<Applied, Rejected> {
        let before = self.model.state.clone();
        let result = self
            .model
            .state
            .apply_entry(Entry {
                at: before.now(),
                commands: vec![command],
            })
            .remove(0);
        assert!(
            result.is_ok() || self.model.state == before,
            "{result:?} changed the state"
        );
        assert_eq!(self.model.state.check(), []);
        result
    }

    /// Returns the members of the group, or the only job.
    pub fn members(&self) -> Vec<JobId> {
        let members = self.model.state.group_members("shop");
        if members.is_empty() {
            return vec![JOB];
        }
        members.into_iter().map(|(id, _)| id).collect()
    }

    pub fn all_members(&self, test: impl Fn(&Job) -> bool) -> bool {
        self.members()
            .into_iter()
            .filter_map(|id| self.model.state.job(id))
            .all(test)
    }

    /// Runs `action` with the databases of `member` as `source` and `target`.
    pub fn on_member<T>(
        &mut self,
        member: JobId,
        action: impl FnOnce(&mut CutoverWorld) -> T,
    ) -> T {
        let exchange = |world: &mut CutoverWorld| {
            if member != JOB {
                let (source, target) = world.other_members.entry(member).or_default();
                std::mem::swap(source, &mut world.source);
                std::mem::swap(target, &mut world.target);
            }
        };
        exchange(self);
        self.member = member;
        let result = action(self);
        self.member = JOB;
        exchange(self);
        result
    }

    pub fn on_each_member<T>(&mut self, action: impl Fn(&mut CutoverWorld) -> T) -> Vec<T> {
        self.members()
            .into_iter()
            .map(|member| self.on_member(member, &action))
            .collect()
    }

    /// Checks `lockstep` for a newly assigned task: only the primary calls hooks, no member drains before
    /// all are blocked, and clients are not switched before all new databases accept writes or
    /// are reported as lost.
    pub(super) fn check_lockstep(&mut self, job: JobId, task: &TaskKind) {
        if self.members().len() == 1 {
            return;
        }
        let side = self.active_side();
        let blocked = self.on_each_member(|member| {
            member
                .database(side)
                .write_block
                .is_some_and(|block| block.closed)
        });
        let is_awaited = self
            .members()
            .into_iter()
            .zip(&blocked)
            .any(|(id, blocked)| {
                let attempt = self.model.state.job(id).and_then(|job| job.attempt());
                *blocked
                    && !attempt.is_some_and(|attempt| {
                        attempt
                            .found
                            .iter()
                            .any(|check| check.name == "writes-enabled")
                    })
            });
        let is_early = match task {
            TaskKind::Drain(_) => blocked.contains(&false),
            TaskKind::Cutover(step) => matches!(
                step.act,
                CutoverOperation::Hook { hook, .. }
                    if job != JOB || (hook == HookKind::Switch && is_awaited)
            ),
            _ => false,
        };
        if is_early {
            self.violations.push(format!(
                "lockstep: {job} runs {task:?} with the write blocks {blocked:?}"
            ));
        }
    }

    fn group_phase(&self) -> Option<Phase> {
        group_status(&self.model.state, "shop", &self.model.view).map(|group| group.phase)
    }

    fn until_all(&mut self, test: impl Fn(&Job) -> bool) {
        self.run_until("progress", |world| world.all_members(&test));
        assert_eq!(self.violations.pop(), None);
    }

    fn until_all_at(&mut self, step: CutoverStep) {
        self.until_all(|job| job.attempt().is_some_and(|attempt| attempt.step == step));
    }

    fn switch_group(&mut self) -> Result<Applied, Rejected> {
        let to = self.active_side().other();
        let request = SwitchRequest {
            job: JOB,
            to,
            dry_run: false,
            without_reverse: false,
        };
        self.apply_command(Command::Switch(request))
    }
}

#[test]
fn members_switch_together_under_faults() {
    let seeds = match crate::env_number("SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..crate::env_number("SEEDS").unwrap_or(crate::SEEDS),
    };
    for seed in seeds {
        let (kind, stop) = match seed % 3 {
            0 => (server(), WriteBlockMethod::Triggers),
            1 => (server(), WriteBlockMethod::ReadOnly),
            _ => (split(), WriteBlockMethod::Triggers),
        };
        assert_eq!(
            CutoverWorld::with_group(seed, &kind, &stop).run(),
            None,
            "SEED={seed}"
        );
    }
}

#[test]
fn idle_checkpoints_are_deferred_until_the_members_drain() {
    let mut world = CutoverWorld::with_server_group();
    world.switch_group().expect("accepted");
    world.until_all_at(CutoverStep::Arming);
    let deferred = Vec::from_iter(world.model.state.deferred_checkpoints());
    assert_eq!(deferred, world.members());
    world.until_all(|job| {
        job.attempt()
            .is_some_and(|attempt| attempt.step >= CutoverStep::Draining)
    });
    assert!(world.model.state.deferred_checkpoints().is_empty());
}

#[test]
fn one_lost_database_does_not_keep_the_clients_paused() {
    for (member, side) in [
        (JOB, Side::Target),
        (LAST, Side::Target),
        (JOB, Side::Source),
        (LAST, Side::Source),
    ] {
        let mut world = CutoverWorld::with_server_group();
        world.switch_group().expect("all members replicate");
        world.until_all_at(CutoverStep::Closing);
        assert!(world.clients_held);
        world.on_member(member, |member| member.database(side).unreachable = true);
        world.run_until("release", |world| !world.clients_held);
        let open = world
            .on_each_member(|member| member.source.accepts_writes() || member.source.unreachable);
        assert_eq!(
            (open, world.violations.pop()),
            (vec![true; 3], None),
            "{member} {side}"
        );
        world.on_member(member, |member| member.database(side).unreachable = false);
        world.until_all_at(CutoverStep::Undone);
    }
}

#[test]
fn emergency_failback_needs_all_new_databases_to_be_blocked() {
    let mut world = CutoverWorld::with_server_group();
    world.switch_group().expect("all members replicate");
    world.until_all_at(CutoverStep::Ready);
    world.on_each_member(|member| member.target.unreachable = true);
    world.until_all(Job::lacks_new_side);
    world.switch_group().expect("no target accepts writes");
    world.until_all_at(CutoverStep::Done);
    assert!(world.active_side().is_source() && !world.clients_held);
}

#[test]
fn a_switch_continues_without_one_lost_new_database() {
    for member in [JOB, LAST] {
        let mut world = CutoverWorld::with_server_group();
        world.switch_group().expect("all members replicate");
        world.until_all_at(CutoverStep::Ready);
        world.on_member(member, |member| member.target.unreachable = true);
        world.until_all_at(CutoverStep::Done);
        assert!(!world.active_side().is_source() && !world.clients_held);
        assert!(world.switch_group().is_err());
        world.on_member(member, |member| member.target.unreachable = false);
        world.until_all(|job| {
            let mut tasks = job.units.waiting_tasks().chain(job.units.leased_tasks());
            !tasks.any(|(_, task)| matches!(task.kind, TaskKind::Cutover(_)))
        });
        assert_eq!(
            world.on_each_member(|member| member.target.accepts_writes()),
            [true; 3]
        );
    }
}

#[test]
fn one_refusal_leaves_all_members_unchanged() {
    let mut world = CutoverWorld::with_server_group();
    world
        .submit_group(
            &["a", "b", "c", "d"],
            &server(),
            &WriteBlockMethod::Triggers,
        )
        .expect("a new database");
    world.until_all(|job| job.plan.is_some());
    let reload = Command::ReloadGroup {
        name: "shop".to_owned(),
        tables: vec!["*".to_owned()],
    };
    assert!(world.apply_command(reload.clone()).is_err());
    world.until_all(|job| job.phase() == Phase::Following);
    assert_eq!(world.apply_command(reload), Ok(Applied::Done));
}

/// Returns the lease of the task that a worker runs for job `id`.
fn task_lease(world: &CutoverWorld, id: JobId) -> Option<Lease> {
    let (no, task) = world.model.state.job(id)?.units.leased_tasks().next()?;
    Some(Lease {
        job: id,
        unit: WorkUnit::Task(no),
        epoch: task.epoch,
    })
}

/// Lets the job `stream` notice a new table, and then reloads that table in the whole group.
fn reload_new_table(world: &mut CutoverWorld, stream: JobId) {
    world.run_until("CDC", |world| {
        let job = world.model.state.job(stream).expect("a job");
        job.units
            .leased_tasks()
            .any(|(_, task)| task.kind.is_endless())
    });
    let lease = task_lease(world, stream).expect("a CDC task");
    let job = world.model.state.job(stream).expect("a job");
    let mut checkpoint = job.cdc.checkpoint.clone().unwrap_or_default();
    if job.cdc.checkpoint.is_none() {
        checkpoint.position = job.cdc.start.clone().expect("a start position").position;
    }
    checkpoint.apart.newcomers.insert("newer".to_owned());
    let result = TaskResult::Followed(Box::new(checkpoint));
    let noticed = world.model.apply(Command::RecordTask { lease, result });
    noticed.expect("the lease is current");
    let reload = Command::ReloadGroup {
        name: "shop".to_owned(),
        tables: vec!["newer".to_owned()],
    };
    assert_eq!(world.apply_command(reload), Ok(Applied::Done));
}

#[test]
fn a_member_with_fixed_tables_does_not_prevent_the_reload_of_a_new_table() {
    let stop = WriteBlockMethod::Triggers;
    let mut world = CutoverWorld::without_jobs(1, InjectedBug::None);
    // Reverse replication cannot mirror the schema if only one side folds names.
    for names in [&MEMBERS[..2], &MEMBERS] {
        let submitted = world.submit_group(names, &server(), &stop);
        submitted.expect("a new database");
        world.until_all(|job| job.phase() == Phase::Following);
        world.model.adjust_plan = |plan| plan.target.folds_names = true;
    }
    world.switch_group().expect("all members replicate");
    world.until_all_at(CutoverStep::Done);
    let stream = |id| world.model.state.stream_of(id).expect("a stream").0;
    let streams = Vec::from_iter(world.members().into_iter().map(stream));

    reload_new_table(&mut world, streams[0]);
    let reloads = |id: &JobId| world.model.state.reload_of(*id).is_some();
    assert_eq!(
        Vec::from_iter(streams.iter().map(reloads)),
        [true, true, false]
    );
}

#[test]
fn all_members_look_for_a_table_that_one_has_noticed() {
    let mut world = CutoverWorld::with_server_group();
    reload_new_table(&mut world, JOB);

    // No source has the table any more. That is a failure only where it was seen.
    for member in world.members() {
        let (reload, _) = world.model.state.reload_of(member).expect("a reload");
        world.model.tick();
        let lease = task_lease(&world, reload).expect("an inspection");
        let failed = world.model.apply(Command::RecordFailed {
            lease,
            class: ErrorClass::Permanent,
            failure: Failure::new(Code::NoTableMatches, "no table matches"),
        });
        failed.expect("the lease is current");
    }
    world.run_until("the reloads to end", |world| {
        let has_ended = |id| world.model.state.reload_of(id).is_none();
        world.members().into_iter().all(has_ended)
    });
    let has_failed = |id| {
        !world
            .model
            .state
            .job(id)
            .expect("a job")
            .cdc
            .reloads
            .failed
            .is_empty()
    };
    assert_eq!(
        Vec::from_iter(world.members().into_iter().map(has_failed)),
        [true, false, false]
    );
}

#[test]
fn verification_progress_covers_all_members() {
    let mut world = CutoverWorld::with_server_group();
    let complete = Command::Complete {
        job: JOB,
        lift: false,
    };
    world.model.apply(complete).expect("all members replicate");
    world.run_until("verification percentage", |world| {
        let group = group_status(&world.model.state, "shop", &world.model.view).expect("a group");
        group
            .steps
            .iter()
            .any(|step| step.permille.is_some() && step.tasks_total >= 3)
    });
    assert_eq!(world.violations.pop(), None);
}

#[test]
fn an_evicted_group_keeps_its_name() {
    let mut world = CutoverWorld::with_server_group();
    let complete = Command::Complete {
        job: JOB,
        lift: false,
    };
    world.model.apply(complete).expect("all members replicate");
    world.until_all(|job| job.phase() == Phase::Completed);
    for no in (LAST.0 + 1..).take(ENDED_JOBS_MAX) {
        let (source, target) = (Endpoint::new("sqlite:x"), Endpoint::new("sqlite:y"));
        let spec = Box::new(JobSpec::new(format!("other{no}").as_str(), source, target));
        let (uid, job, intent) = (JobUid(format!("{no:032x}")), JobId(no), Intent::Cancel);
        for command in [
            Command::SubmitJob { uid, spec },
            Command::SetIntent { job, intent },
        ] {
            world.model.apply(command).expect("another job");
        }
    }
    assert!(world.model.state.job(JOB).is_none());
    assert_eq!(world.group_phase(), Some(Phase::Completed));
    assert!(world.model.apply(delete("shop.d")).is_err());
    world.model.apply(delete("shop")).expect("a retired group");
    assert_eq!(world.group_phase(), None);
    assert!(world.model.state.retired_job("shop.d").is_none());
}

fn delete(name: &str) -> Command {
    Command::Operator(OperatorRequest::DeleteJob {
        name: name.to_owned(),
        force: true,
    })
}

#[test]
fn members_change_only_before_the_cutover() {
    let mut world = CutoverWorld::with_server_group();
    let submit = |world: &mut CutoverWorld, names: &[&str]| {
        world.submit_group(names, &server(), &WriteBlockMethod::Triggers)
    };
    assert!(matches!(
        world.model.submit("shop"),
        Err(Rejected::JobExists(_))
    ));
    for intent in [Intent::Pause, Intent::Cancel] {
        world
            .model
            .apply(Command::SetIntent { job: LAST, intent })
            .expect("a running job");
        assert!(world.switch_group().is_err());
    }
    world.until_all(|job| job.ending().is_none());
    assert_eq!(world.group_phase(), Some(Phase::Following));
    assert!(world.model.apply(delete("shop.d")).is_err() && world.switch_group().is_err());
    assert!(
        submit(&mut world, &["b"]).is_err(),
        "database c is still selected"
    );
    for _ in 0..2 {
        assert_eq!(
            submit(&mut world, &["a", "b", "c", "d"]),
            Ok(Applied::Job(JOB))
        );
        assert_eq!(world.members(), [1, 2, 4, 5].map(JobId));
    }
    world.until_all(|job| job.phase() == Phase::Following);
    world.switch_group().expect("all members replicate");
    world.until_all_at(CutoverStep::Done);
    let late = submit(&mut world, &["a", "b", "c", "d", "e"]);
    assert!(matches!(late, Err(Rejected::Refused(why)) if why.code == Code::OptionFixed));
    let cancel = Command::SetGroupIntent {
        name: "shop".to_owned(),
        intent: Intent::Cancel,
    };
    assert!(world.apply_command(cancel).is_err());
    assert_eq!(world.complete(), None);
    world
        .model
        .apply(delete("shop"))
        .expect("a completed group");
    assert_eq!(world.model.state.jobs().count(), 0);
}
