//! Formats the steps of a counterexample trace.

use crate::control::{Cause, Control, Word};
use crate::target::Weather;
use crate::unit::{Said, Unit};
use crate::world::{Action, World};

pub fn line(before: &World, after: &World, action: Action, control: &Control) -> String {
    let what = match action {
        Action::Tick => propose("the leader", before, &Cause::Tick, control),
        Action::Hear(p) => {
            let process = &before.processes[p as usize];
            let words = process.words();
            let told = words.iter().map(tell_word).collect::<Vec<_>>().join(", ");
            let who = format!("the leader receives a report from w{p} ({told}) and");
            propose(&who, before, &Cause::Hear(process.life(), words), control)
        }
        Action::HearOld => "the leader receives a delayed report".to_owned(),
        Action::Lose(p) | Action::LoseAlive(p) => {
            let life = before.processes[p as usize].life();
            let alive = if before.processes[p as usize].up {
                "a living"
            } else {
                "the dead"
            };
            let who = format!("{alive} w{p} did not report for a lease period: the leader");
            propose(&who, before, &Cause::Lose(life), control)
        }
        Action::Take(p) => format!("w{p} receives its directives"),
        Action::TakeOld(p) => format!("w{p} receives delayed directives"),
        Action::TakeAhead(p) => format!("w{p} receives directives that are ahead of the Raft log"),
        Action::Step(p, u, weather) => step(before, after, p, u, weather),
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

fn propose(who: &str, before: &World, cause: &Cause, control: &Control) -> String {
    let commands = control.commands(before.log, cause);
    let commands: Vec<String> = commands.iter().map(short).collect();
    format!("{who} logs {}", commands.join(", "))
}

fn short(command: &common::state::Command) -> String {
    use common::state::Command;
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
            format!("register {} of life {}", hello.name, hello.incarnation)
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

fn tell_word(word: &Word) -> String {
    format!(
        "{} {:?}",
        name(word.is_task, word.no, word.epoch),
        word.said
    )
}

fn name(is_task: bool, no: u8, epoch: u8) -> String {
    let kind = if is_task { 't' } else { 'p' };
    format!("{kind}{no}/e{epoch}")
}

fn step(before: &World, after: &World, p: u8, u: u8, weather: Weather) -> String {
    let unit = &before.processes[p as usize].units[u as usize];
    let name = name(unit.is_task, unit.no, unit.epoch);
    let same = |other: &&Unit| {
        (other.is_task, other.no, other.epoch) == (unit.is_task, unit.no, unit.epoch)
    };
    let then = match after.processes[p as usize].units.iter().find(same) {
        Some(unit) if unit.running => format!("then {:?}", unit.pc),
        Some(unit) if unit.said != Said::Nothing => format!("ended, says {:?}", unit.said),
        _ => "ended".to_owned(),
    };
    let weather = match weather {
        Weather::Fair => "",
        Weather::Before => " (connection lost before execution)",
        Weather::After => " (connection lost after execution)",
        Weather::Late => " (connection lost, execution delayed)",
    };
    let commit = if unit.commit { " commit" } else { "" };
    let away = if unit.away { " away" } else { "" };
    format!("w{p} {name}{commit}{away}: {:?}{weather}, {then}", unit.pc)
}
