//! Invariant `bounded`: no worker runs more work units than it has slots, excluding units that are
//! being stopped.

use crate::event_loop::Simulation;
use crate::workers::process::{SLOTS, UnitWork, WorkerProcess};

pub fn check(world: &Simulation) -> Option<String> {
    let working = |process: &WorkerProcess| {
        let units = process.units.values();
        let units = units.filter(|unit| match &unit.work {
            UnitWork::Copy(_) => true,
            UnitWork::Errand(task) => task.takes_slot(),
        });
        units.filter(|unit| unit.running && unit.wanted).count()
    };
    let mut processes = world.processes.iter();
    let crowded = processes.find(|process| working(process) > SLOTS as usize);
    crowded.map(|process| {
        let name = &process.name;
        format!("bounded: {name} runs more work units than it has slots")
    })
}
