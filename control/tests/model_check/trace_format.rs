//! Formats the steps of a counterexample trace.

use crate::control_plane::{ControlPlane, LeaderInput, UnitAck};
use crate::global_state::{Action, GlobalState};
use crate::target_model::Delivery;
use crate::work_unit::{UnitOutcome, WorkUnit};

pub fn describe_action(
    before: &GlobalState,
    after: &GlobalState,
    action: Action,
    control: &ControlPlane,
) -> String {
    let what = match action {
        Action::Tick => describe_proposal("the leader", before, &LeaderInput::Tick, control),
        Action::Hear(p) => {
            let process = &before.processes[p as usize];
            let acks = process.acks();
            let summary = acks.iter().map(describe_ack).collect::<Vec<_>>().join(", ");
            let actor = format!("the leader receives a report from w{p} ({summary}) and");
            describe_proposal(
                &actor,
                before,
                &LeaderInput::Hear(process.id(), acks),
                control,
            )
        }
        Action::HearOld => "the leader receives a delayed report".to_owned(),
        Action::Lose(p) | Action::LoseAlive(p) => {
            let worker = before.processes[p as usize].id();
            let alive = if before.processes[p as usize].up {
                "the live"
            } else {
                "the dead"
            };
            let actor = format!("{alive} w{p} did not report for a lease period: the leader");
            describe_proposal(&actor, before, &LeaderInput::Lose(worker), control)
        }
        Action::Take(p) => format!("w{p} receives its directives"),
        Action::TakeOld(p) => format!("w{p} receives delayed directives"),
        Action::TakeAhead(p) => format!("w{p} receives directives that are ahead of the Raft log"),
        Action::Step(p, u, delivery) => describe_step(before, after, p, u, delivery),
        Action::Notice(session) => {
            format!("the target detects that the client of s{session} has disconnected")
        }
        Action::Land(session) => format!("the target executes a late statement of s{session}"),
        other => format!("{other:?}"),
    };
    match action.fault() {
        Some(fault) => format!("[fault: {fault:?}] {what}"),
        None => what,
    }
}

fn describe_proposal(
    actor: &str,
    before: &GlobalState,
    cause: &LeaderInput,
    control: &ControlPlane,
) -> String {
    let commands = control.commands(before.replicated, cause);
    let commands: Vec<String> = commands.iter().map(describe_command).collect();
    format!("{actor} logs {}", commands.join(", "))
}

fn describe_command(command: &control::state::Command) -> String {
    use control::state::Command;
    match command {
        Command::AssignPartition {
            partition, worker, ..
        } => format!("assign {partition} to {worker}"),
        Command::AssignTask { task, worker, .. } => format!("assign {task} to {worker}"),
        Command::Decide {
            partition, epoch, ..
        } => format!("decide commit {partition} {epoch}"),
        Command::LoseWorker { worker, .. } => format!("lose {worker}"),
        Command::RegisterWorker(hello) => {
            format!(
                "register {} with incarnation {}",
                hello.name, hello.incarnation
            )
        }
        Command::RecordPrepared { lease, .. } => format!("prepared {lease}"),
        Command::RecordCommitted { lease, committed } => {
            format!("committed {committed} by {lease}")
        }
        Command::RecordFailed { lease, class, .. } => format!("failed {lease} {class:?}"),
        Command::Release { lease } => format!("released {lease}"),
        Command::RecordTask { lease, .. } => format!("done {lease}"),
        other => format!("{other:?}"),
    }
}

fn describe_ack(word: &UnitAck) -> String {
    format!(
        "{} {:?}",
        unit_label(word.is_task, word.no, word.epoch),
        word.outcome
    )
}

fn unit_label(is_task: bool, no: u8, epoch: u8) -> String {
    let kind = if is_task { 't' } else { 'p' };
    format!("{kind}{no}/e{epoch}")
}

fn describe_step(
    before: &GlobalState,
    after: &GlobalState,
    p: u8,
    u: u8,
    delivery: Delivery,
) -> String {
    let unit = &before.processes[p as usize].units[u as usize];
    let name = unit_label(unit.is_task, unit.no, unit.epoch);
    let same = |other: &&WorkUnit| {
        (other.is_task, other.no, other.epoch) == (unit.is_task, unit.no, unit.epoch)
    };
    let then = match after.processes[p as usize].units.iter().find(same) {
        Some(unit) if unit.running => format!("then {:?}", unit.pc),
        Some(unit) if unit.outcome != UnitOutcome::Nothing => {
            format!("ended with {:?}", unit.outcome)
        }
        _ => "ended".to_owned(),
    };
    let delivery = match delivery {
        Delivery::Fair => "",
        Delivery::Before => " (connection lost before execution)",
        Delivery::After => " (connection lost after execution)",
        Delivery::Late => " (connection lost, execution delayed)",
    };
    let commit = if unit.commit { " commit" } else { "" };
    let stopping = if unit.stop_requested { " stopping" } else { "" };
    format!(
        "w{p} {name}{commit}{stopping}: {:?}{delivery}, {then}",
        unit.pc
    )
}
