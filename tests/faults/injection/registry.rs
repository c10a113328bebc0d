//! Registry of the faults in the matrix, with the engines and phases to which each applies. To add
//! a fault, add a line to the table of process faults or external faults, or a variant here.

use futures::future::BoxFuture;

use super::embedded_clone;
use super::external::{self, Outside};
use super::processes::{self, Process};
use crate::faults::fixture::phase::Phase;
use crate::faults::fixture::server_pool::Engine;
use crate::faults::fixture::{Archive, FaultReport};

#[derive(Clone, Copy)]
pub enum MatrixFault {
    Process(&'static Process),
    Outside(&'static Outside),
    /// `sterna clone` is killed and started again.
    Embedded,
}

/// Returns every fault in table order.
pub fn all_faults() -> Vec<MatrixFault> {
    let mut all: Vec<MatrixFault> = processes::ALL.iter().map(MatrixFault::Process).collect();
    all.push(MatrixFault::Embedded);
    all.extend(external::ALL.iter().map(MatrixFault::Outside));
    all
}

impl MatrixFault {
    pub fn name(self) -> &'static str {
        match self {
            MatrixFault::Process(process) => process.name,
            MatrixFault::Outside(outside) => outside.name,
            MatrixFault::Embedded => "clone_killed",
        }
    }

    /// Returns whether the fault applies to these endpoints in this phase.
    pub fn applies(self, (engine, archive): (Engine, Option<Archive>), phase: Phase) -> bool {
        phase.exists_in(engine)
            && match self {
                // An archive stores keys, indexes and objects only as entries in its schema file.
                MatrixFault::Process(_) if archive == Some(Archive::Target) => {
                    ![Phase::Index, Phase::ForeignKeys, Phase::Objects].contains(&phase)
                }
                MatrixFault::Process(_) => true,
                _ if archive.is_some() => false,
                MatrixFault::Embedded => true,
                MatrixFault::Outside(outside) => {
                    outside.engines.contains(&engine) && outside.phases.contains(&phase)
                }
            }
    }

    /// Runs one cell, pausing at the `nth` pass through the phase's fault point. Returns `None`,
    /// after reporting a skip, if the cell cannot run on this machine.
    pub fn run(
        self,
        endpoints: (Engine, Option<Archive>),
        phase: Phase,
        nth: u32,
    ) -> BoxFuture<'static, Option<FaultReport>> {
        let (engine, _) = endpoints;
        match self {
            MatrixFault::Process(process) => Box::pin(process.run(endpoints, phase, nth)),
            MatrixFault::Outside(external) => Box::pin(external.run(engine, phase)),
            MatrixFault::Embedded => Box::pin(embedded_clone::run(engine, phase, nth)),
        }
    }
}
