//! Safety invariants that are checked in every explored state, and the definition of a valid final
//! state.

use control::state::Phase;

use crate::control_plane::ControlPlane;
use crate::global_state::{GlobalState, Scenario};
use crate::target_model::{PARTITIONS, TxnBranch};

/// The name of a violated invariant and a description of the violation.
pub type Violation = (&'static str, String);

pub fn check_invariants(
    world: &GlobalState,
    scenario: &Scenario,
    control: &ControlPlane,
) -> Option<Violation> {
    let facts = control.summary(world.replicated);
    if let Some(broken) = &facts.violation {
        return Some(broken.clone());
    }
    let target = &world.target;
    if target.partial {
        return Some((
            "exactly_once",
            "a partially loaded partition was committed".to_owned(),
        ));
    }
    let past = matches!(
        facts.phase,
        Phase::Indexing | Phase::Verifying | Phase::Completed
    );
    for no in 0..PARTITIONS.min(scenario.partitions as usize) {
        let copies = target.copies[no];
        if copies > 1 || (past && copies != 1) {
            let what = format!("the target contains {copies} copies of the rows of p{no}");
            return Some(("exactly_once", what));
        }
        let (committed, decided) = (target.committed[no], world.decided[no]);
        if committed & !decided != 0 {
            let what = format!("p{no}: {} committed", format_epochs(committed & !decided));
            return Some(("no_commit_without_decision", what));
        }
        let aborted = target.aborted[no];
        let both = aborted & (committed | decided);
        if both != 0 {
            let what = format!(
                "p{no}: {} rolled back despite a Commit decision",
                format_epochs(both)
            );
            return Some(("decision_stable", what));
        }
        if let Some(what) = check_ledger(world, no, facts.committed[no]) {
            return Some(("ledger_matches", what));
        }
    }
    let stale = |b: &&TxnBranch| {
        let sealed = b.sealed || b.prepared;
        target.has_metadata && sealed && b.epoch < target.fence[b.no as usize].epoch
    };
    if let Some(branch) = target.branches.iter().find(stale) {
        let what = format!(
            "p{}: the transaction of e{} can still commit although the fence has a higher epoch",
            branch.no, branch.epoch
        );
        return Some(("single_owner", what));
    }
    let over = matches!(facts.phase, Phase::Completed | Phase::Cancelled);
    if over && target.branches.iter().any(|b| b.prepared) {
        let what = format!(
            "the job is {}, but a transaction is still prepared",
            facts.phase
        );
        return Some(("no_orphans", what));
    }
    None
}

fn check_ledger(world: &GlobalState, no: usize, recorded: u8) -> Option<String> {
    let target = &world.target;
    if !target.has_metadata {
        return None;
    }
    let row = target.ledger[no];
    if recorded != 0 && recorded != row {
        return Some(format!(
            "p{no}: the Raft log has e{recorded}, but the ledger has e{row}"
        ));
    }
    let expected = match row {
        0 => 0,
        epoch => 1 << epoch,
    };
    (target.committed[no] != expected).then(|| {
        let committed = format_epochs(target.committed[no]);
        format!("p{no}: the ledger has e{row}, committed: {committed}")
    })
}

fn format_epochs(bits: u16) -> String {
    let set = (0..16).filter(|epoch| bits & (1 << epoch) != 0);
    set.map(|epoch| format!("e{epoch} ")).collect()
}

/// Returns true if the job is completed or cancelled and has left no work units, transactions,
/// sessions or metadata tables.
pub fn is_valid_final_state(world: &GlobalState, control: &ControlPlane) -> bool {
    let over = matches!(
        control.summary(world.replicated).phase,
        Phase::Completed | Phase::Cancelled
    );
    let target = &world.target;
    let idle = world.processes.iter().all(|p| p.units.is_empty());
    over && idle && target.branches.is_empty() && target.alive == 0 && !target.has_metadata
}
