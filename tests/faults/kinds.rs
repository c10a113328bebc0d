//! Registry of the faults in the matrix, with the engines and phases to which each applies. To add
//! a fault, add a line to the table of process faults or external faults, or a variant here.

use futures::future::BoxFuture;

use super::embedded;
use super::outside::{self, Outside};
use super::phase::Phase;
use super::pool::Engine;
use super::processes::{self, Process};
use super::scene::{Archive, Report};

#[derive(Clone, Copy)]
pub enum Fault {
    Process(&'static Process),
    Outside(&'static Outside),
    /// `sterna clone` is killed and started again.
    Embedded,
}

/// Returns every fault in table order.
pub fn all() -> Vec<Fault> {
    let mut all: Vec<Fault> = processes::ALL.iter().map(Fault::Process).collect();
    all.push(Fault::Embedded);
    all.extend(outside::ALL.iter().map(Fault::Outside));
    all
}

impl Fault {
    pub fn name(self) -> &'static str {
        match self {
            Fault::Process(process) => process.name,
            Fault::Outside(outside) => outside.name,
            Fault::Embedded => "clone_killed",
        }
    }

    /// Returns whether the fault applies to these endpoints in this phase.
    pub fn applies(self, (engine, archive): (Engine, Option<Archive>), phase: Phase) -> bool {
        phase.exists_in(engine)
            && match self {
                // An archive stores keys, indexes and objects only as entries in its schema file.
                Fault::Process(_) if archive == Some(Archive::Target) => {
                    ![Phase::Index, Phase::ForeignKeys, Phase::Objects].contains(&phase)
                }
                Fault::Process(_) => true,
                _ if archive.is_some() => false,
                Fault::Embedded => true,
                Fault::Outside(outside) => {
                    outside.engines.contains(&engine) && outside.phases.contains(&phase)
                }
            }
    }

    /// Runs one cell, pausing at the `nth` pass through the phase's fault point. Returns `None`,
    /// after reporting a skip, if the cell cannot run on this machine.
    pub fn run(
        self,
        ends: (Engine, Option<Archive>),
        phase: Phase,
        nth: u32,
    ) -> BoxFuture<'static, Option<Report>> {
        let (engine, _) = ends;
        match self {
            Fault::Process(process) => Box::pin(process.run(ends, phase, nth)),
            Fault::Outside(outside) => Box::pin(outside.run(engine, phase)),
            Fault::Embedded => Box::pin(embedded::run(engine, phase, nth)),
        }
    }
}
