//! Copies without a usable binlog or WAL, which show the source as of one moment during the job.
//!
//! The job is held at a fault point while the source is written. The target must then equal the final source, or a
//! second database that has received only the statements before the job.

use test_support::processes::fault_hold::FaultHold;
use test_support::test_env::Database;

use super::script_executor::ScriptExecutor;
use super::{HANG_TIMEOUT, RandomRun, RunOutcome, dump_comparison, wait_for_output};
use crate::random::run_summary::timed;
use crate::random::script::ScriptStage;

impl RandomRun<'_> {
    /// Runs a snapshot copy under writes and compares the result. `initial` is an empty database on
    /// the source's server.
    pub(super) async fn copy_from_snapshot(
        &mut self,
        executor: &mut ScriptExecutor,
        initial: &Database,
    ) -> Result<RunOutcome, RunOutcome> {
        let mut second = ScriptExecutor::new(initial);
        second
            .run_stage(&self.script.steps, ScriptStage::Before)
            .await;
        second.close_sessions().await;
        // Defaults such as the current time differ between the two databases.
        let is_repeatable =
            dump_comparison::compare_databases(&self.source, initial, &[], &self.dir)
                .await
                .rows
                .is_empty();
        self.source_route.catch_up(&self.source).await;
        let hold = FaultHold::new();
        let command = self
            .command(false)
            .env("STERNA_FAULT", &hold.at_each(&self.script.fault_point));
        let mut job = command.env("STERNA_LOG", "warn").spawn();
        timed(
            "beginning",
            wait_for_output(&mut job, &["fault point stalls"], HANG_TIMEOUT),
        )
        .await;
        timed(
            "live",
            executor.run_stage(&self.script.steps, ScriptStage::Copying),
        )
        .await;
        executor.close_sessions().await;
        let has_two_states = self.sees_initial_or_final_state();
        if has_two_states {
            // With DDL the standby's replay could be waiting for the job's locks.
            self.source_route.catch_up(&self.source).await;
        }
        hold.release();
        let output = self.run_to_completion(job).await?;
        let found = dump_comparison::compare_databases(
            initial,
            &self.target,
            &self.accepted_columns(),
            &self.dir,
        )
        .await;
        if found.rows.is_empty() {
            return Ok(RunOutcome::Equal(self.stops.clone()));
        }
        Ok(
            match timed("judging", self.compare_with_source(&output)).await {
                RunOutcome::Wrong(..) if !(is_repeatable && has_two_states) => RunOutcome::Unsure,
                verdict => verdict,
            },
        )
    }

    /// Returns whether the job's snapshot must precede or follow all writes. A snapshot can fall
    /// between two statements if it is taken while the target's tables are created, or after DDL
    /// has invalidated the first snapshot.
    fn sees_initial_or_final_state(&self) -> bool {
        const DDL: [&str; 6] = ["ALTER", "CREATE", "DROP", "OPTIMIZE", "RENAME", "TRUNCATE"];
        let mut steps = self
            .script
            .steps
            .iter()
            .filter(|step| step.when == ScriptStage::Copying);
        let has_ddl = steps.any(|step| DDL.iter().any(|verb| step.sql.contains(verb)));
        !has_ddl && !self.script.fault_point.starts_with("create-")
    }
}
