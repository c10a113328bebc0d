//! Process faults during a backup or restore. As for any other job, the result is checked by
//! comparing databases, here after a round trip through the archive. These cells of the fault
//! matrix run on every change.

use super::fixture::phase::Phase;
use super::fixture::{Archive, Engine};
use super::injection::processes;

/// Runs one matrix cell. `fault` is the name of a process fault.
async fn struck(end: Archive, engine: Engine, phase: Phase, fault: &str) {
    let known = processes::ALL.iter().find(|process| process.name == fault);
    let process = known.expect("a known process fault");
    let nth = if phase.is_copying() { 2 } else { 1 };
    let report = Box::pin(process.run((engine, Some(end)), phase, nth)).await;
    println!(
        "{end:?} {} {} {fault}: {report:?}",
        engine.name(),
        phase.name()
    );
}

macro_rules! cells {
    ($($name:ident: $end:ident, $engine:ident, $phase:ident, $fault:literal;)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            struck(Archive::$end, Engine::$engine, Phase::$phase, $fault).await;
        })*
    };
}

cells! {
    files_of_a_stale_worker_are_ignored: Target, Sqlite, Load, "worker_frozen";
    another_worker_commits_prepared_partitions: Target, Mariadb, Prepared, "worker_killed";
    commit_decision_survives_killing_all_processes: Target, PostgresHeld, Acked, "all_killed";
    manifest_is_written_once: Target, Sqlite, Resolve, "worker_killed_twice";
    another_worker_resumes_the_restore: Source, Sqlite, Load, "worker_killed";
}
