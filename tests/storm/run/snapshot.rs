//! Copies without a usable binlog or WAL, which show the source as of one moment during the job.
//!
//! The job is held at a fault point while the source is written. The target must then equal the final source, or a
//! second database that has received only the statements before the job.

use super::{HANGS, Run, Verdict, until};
use crate::harness::hold::Hold;
use crate::harness::lab::Database;
use crate::storm::dump;
use crate::storm::play::Player;
use crate::storm::script::When;
use crate::storm::tally::timed;

impl Run<'_> {
    /// Runs a snapshot copy under writes and compares the result. `initial` is an empty database on
    /// the source's server.
    pub(super) async fn snapshot_copied(
        &mut self,
        player: &mut Player,
        initial: &Database,
    ) -> Result<Verdict, Verdict> {
        let mut second = Player::new(initial);
        second.all(&self.script.steps, When::Before).await;
        second.end().await;
        // Defaults such as the current time differ between the two databases.
        let is_repeatable = dump::compare(&self.source, initial, &[], &self.dir)
            .await
            .rows
            .is_empty();
        self.source_route.catch_up(&self.source).await;
        let hold = Hold::new();
        let command = self
            .command(false)
            .env("STERNA_FAULT", &hold.at_each(&self.script.point));
        let mut job = command.env("STERNA_LOG", "warn").spawn();
        timed("beginning", until(&mut job, &["fault point stalls"], HANGS)).await;
        timed("live", player.all(&self.script.steps, When::Copying)).await;
        player.end().await;
        let has_two_moments = self.has_two_moments();
        if has_two_moments {
            // With DDL the standby's replay could be waiting for the job's locks.
            self.source_route.catch_up(&self.source).await;
        }
        hold.let_go();
        let said = self.see_through(job).await?;
        let found = dump::compare(initial, &self.target, &self.accepted(), &self.dir).await;
        if found.rows.is_empty() {
            return Ok(Verdict::Equal(self.stops.clone()));
        }
        Ok(match timed("judging", self.compared(&said)).await {
            Verdict::Wrong(..) if !(is_repeatable && has_two_moments) => Verdict::Unsure,
            verdict => verdict,
        })
    }

    /// Returns whether the job's snapshot must precede or follow all writes. A snapshot can fall
    /// between two statements if it is taken while the target's tables are created, or after DDL
    /// has invalidated the first snapshot.
    fn has_two_moments(&self) -> bool {
        const DDL: [&str; 6] = ["ALTER", "CREATE", "DROP", "OPTIMIZE", "RENAME", "TRUNCATE"];
        let mut steps = self
            .script
            .steps
            .iter()
            .filter(|step| step.when == When::Copying);
        let has_ddl = steps.any(|step| DDL.iter().any(|verb| step.sql.contains(verb)));
        !has_ddl && !self.script.point.starts_with("create-")
    }
}
