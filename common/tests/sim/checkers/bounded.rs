//! Invariant `bounded`: no worker runs more work units than it has slots, excluding units that are
//! being stopped.

use crate::process::{Process, SLOTS};
use crate::world::World;

pub fn check(world: &World) -> Option<String> {
    let working = |process: &Process| {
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
