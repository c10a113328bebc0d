//! Invariant `bounded`: no worker runs more work units than it has slots, excluding units that are
//! being stopped.

use crate::event_loop::Simulation;
use crate::workers::process::{SLOTS, WorkerProcess};

pub fn check(world: &Simulation) -> Option<String> {
    let working = |process: &WorkerProcess| {
        let units = process.units.values();
        units.filter(|unit| unit.running && unit.wanted).count()
    };
    let mut processes = world.processes.iter();
    let crowded = processes.find(|process| working(process) > SLOTS as usize);
    crowded.map(|process| {
        let name = &process.name;
        format!("bounded: {name} runs more work units than it has slots")
    })
}
