//! Runs that go through an archive: one full backup of the final state, or a chain with a backup after each stage.

use test_support::processes::sterna_command::{CommandOutput, Sterna};

use super::script_executor::ScriptExecutor;
use super::{RandomRun, RunOutcome, first_error_code};
use crate::random::run_summary::timed;
use crate::random::script::ScriptStage;

/// Errors by which Sterna asks for a full backup: changes or tables that the log does not cover, and DDL.
const NEEDS_FULL_BACKUP: [&str; 3] = ["ST2005", "ST2012", "ST2015"];

impl RandomRun<'_> {
    pub(super) async fn back_up_and_restore(
        &mut self,
        executor: &mut ScriptExecutor,
    ) -> Result<RunOutcome, RunOutcome> {
        let is_chain = self.script.environment.chain;
        let mut has_parent = false;
        for when in [ScriptStage::Copying, ScriptStage::Following] {
            if is_chain {
                executor.close_sessions().await;
                has_parent = self.extend_chain(has_parent).await?;
            }
            timed("live", executor.run_stage(&self.script.steps, when)).await;
        }
        executor.close_sessions().await;
        self.source_route.catch_up(&self.source).await;
        if !(is_chain && self.extend_chain(has_parent).await?) {
            let backup = self.back_up(&[]).await;
            if backup.code != 0 {
                return Err(RunOutcome::Wrong("backup".to_owned(), backup.stderr));
            }
        }
        self.url = self.archive_url();
        let job = self.command(false).spawn();
        let output = self.run_to_completion(job).await?;
        Ok(timed("judging", self.compare_with_source(&output)).await)
    }

    /// Takes an incremental backup, or starts a new chain if that is not possible. Returns false if
    /// Sterna rejects both.
    async fn extend_chain(&mut self, has_parent: bool) -> Result<bool, RunOutcome> {
        let attempts: [&[&str]; 2] = [&["--since", "latest"], &["--keep-log"]];
        for options in attempts.into_iter().skip(usize::from(!has_parent)) {
            let backup = self.back_up(options).await;
            match first_error_code(&backup.stderr) {
                _ if backup.code == 0 => return Ok(true),
                Some(code) if NEEDS_FULL_BACKUP.contains(&code.as_str()) => {
                    self.stops.push(format!("{code} {}", options[0]));
                }
                _ => return Err(RunOutcome::Wrong("chain".to_owned(), backup.stderr)),
            }
        }
        Ok(false)
    }

    async fn back_up(&mut self, options: &[&str]) -> CommandOutput {
        self.command_count += 1;
        let name = format!("backup-{}", self.command_count);
        let backup = Sterna::new(
            &self.dir,
            &["backup", "create", &self.url, &self.archive_url()],
        )
        .args(&["--state-dir", &name, "--partition-size", "16KiB"])
        .args(options);
        timed("copying", backup.named(&name).run()).await
    }

    fn archive_url(&self) -> String {
        format!("file://{}", self.dir.join("archive").display())
    }
}
