//! Runs that go through an archive: one full backup of the final state, or a chain with a backup after each stage.

use super::{Run, Verdict, code_in};
use crate::harness::process::{Finished, Sterna};
use crate::storm::play::Player;
use crate::storm::script::When;
use crate::storm::tally::timed;

/// Errors by which Sterna asks for a full backup: changes or tables that the log does not cover, and DDL.
const NEEDS_FULL_BACKUP: [&str; 3] = ["ST2005", "ST2012", "ST2015"];

impl Run<'_> {
    pub(super) async fn restored(&mut self, player: &mut Player) -> Result<Verdict, Verdict> {
        let is_chain = self.script.environment.chain;
        let mut has_parent = false;
        for when in [When::Copying, When::Following] {
            if is_chain {
                player.end().await;
                has_parent = self.extend_chain(has_parent).await?;
            }
            timed("live", player.all(&self.script.steps, when)).await;
        }
        player.end().await;
        self.source_route.catch_up(&self.source).await;
        if !(is_chain && self.extend_chain(has_parent).await?) {
            let made = self.back_up(&[]).await;
            if made.code != 0 {
                return Err(Verdict::Wrong("backup".to_owned(), made.stderr));
            }
        }
        self.url = self.archive();
        let job = self.command(false).spawn();
        let said = self.see_through(job).await?;
        Ok(timed("judging", self.compared(&said)).await)
    }

    /// Takes an incremental backup, or starts a new chain if that is not possible. Returns false if
    /// Sterna rejects both.
    async fn extend_chain(&mut self, has_parent: bool) -> Result<bool, Verdict> {
        let attempts: [&[&str]; 2] = [&["--since", "latest"], &["--keep-log"]];
        for options in attempts.into_iter().skip(usize::from(!has_parent)) {
            let made = self.back_up(options).await;
            match code_in(&made.stderr) {
                _ if made.code == 0 => return Ok(true),
                Some(code) if NEEDS_FULL_BACKUP.contains(&code.as_str()) => {
                    self.stops.push(format!("{code} {}", options[0]));
                }
                _ => return Err(Verdict::Wrong("chain".to_owned(), made.stderr)),
            }
        }
        Ok(false)
    }

    async fn back_up(&mut self, options: &[&str]) -> Finished {
        self.count += 1;
        let name = format!("backup-{}", self.count);
        let backup = Sterna::new(&self.dir, &["backup", "create", &self.url, &self.archive()])
            .args(&["--state-dir", &name, "--partition-size", "16KiB"])
            .args(options);
        timed("copying", backup.named(&name).run()).await
    }

    fn archive(&self) -> String {
        format!("file://{}", self.dir.join("archive").display())
    }
}
