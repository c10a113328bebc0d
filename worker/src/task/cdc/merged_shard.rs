//! Guards the replication of a shard into the database that it shares with the other shards.
//!
//! No member would replicate a row that is on the wrong shard, so such a row is an error. A row that
//! moves between shards can arrive before its former shard has deleted it, so a conflict is retried.

use std::time::Duration;

use common::base::error_code::{Code, ErrorClass, Failure};
use common::cdc::net_changes::OwnedRow;
use common::plan::TablePlan;
use common::transform::expression::Expression;
use connector_base::{Error, ReadRequest, Result};
use tokio::time::Instant;

use crate::runtime::work_unit_context::TaskContext;

/// The delays double, and add up to about three seconds. After that, the table is synced.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
const RETRIES_MAX: u32 = 6;
/// How long each source transaction is committed separately after a repeated conflict.
const UNBATCHED_PERIOD: Duration = Duration::from_secs(5);
/// The SQL of a hash can be too long for a message.
const SHOWN_SQL_BYTES_MAX: usize = 600;

/// The condition that all rows of a source table must satisfy.
pub(crate) struct MergedShard {
    table: String,
    text: String,
    filter: Expression,
    sql: String,
}

impl MergedShard {
    /// Returns `None` unless the job reads a sharded table from a shard.
    pub(crate) fn of_table(ctx: &TaskContext, table: &TablePlan) -> Result<Option<MergedShard>> {
        let plan = ctx.plan()?;
        let Some(text) = plan.placement_filter(&ctx.job.spec, table) else {
            return Ok(None);
        };
        let mut placed = table.without_bounds();
        placed.rule.get_or_insert_default().filter = Some(text.clone());
        let invalid =
            || Error::permanent(Code::RuleInvalid, format!("a shard cannot evaluate {text}"));
        let predicate = placed
            .source_predicate(plan.source.engine)
            .ok_or_else(invalid)?;
        let filter = Expression::compile(&text, &table.source).map_err(|_| invalid())?;
        Ok(Some(MergedShard {
            table: table.source.full_name(),
            text,
            filter,
            sql: predicate.sql(None),
        }))
    }

    pub(crate) fn check_row(&self, row: &OwnedRow) -> std::result::Result<(), Failure> {
        match self
            .filter
            .is_true(&Vec::from_iter(row.iter().map(Option::as_deref)))
        {
            true => Ok(()),
            false => Err(self.failure()),
        }
    }

    pub(crate) async fn check_stored_rows(
        &self,
        ctx: &TaskContext,
        rows: ReadRequest,
    ) -> Result<()> {
        let misplaced = rows.matching(Some(format!("NOT {}", self.sql)));
        match ctx.source()?.queries().count_rows(misplaced).await? {
            None | Some(0) => Ok(()),
            Some(_) => Err(Error::refused(self.failure())),
        }
    }

    fn failure(&self) -> Failure {
        let hint = if self.sql.len() <= SHOWN_SQL_BYTES_MAX {
            format!("find it there with WHERE NOT {}", self.sql)
        } else {
            format!("its rows there must satisfy {}", self.text)
        };
        let what = format!("table {} has a row on the wrong shard: {hint}", self.table);
        let mut failure = Failure::new(Code::NotRepresentable, what)
            .fix("move the row to its shard, or delete it");
        failure.table = Some(self.table.clone());
        failure
    }
}

/// A CDC task's recent conflicts with the rows of other shards.
#[derive(Default)]
pub(super) struct SiblingConflicts {
    since_commit: u32,
    unbatched_until: Option<Instant>,
}

impl SiblingConflicts {
    /// Returns the time to wait if another shard's replication may remove the cause of `error`.
    pub(crate) fn retry_delay(&mut self, ctx: &TaskContext, error: &Error) -> Option<Duration> {
        let is_conflict = error.class == ErrorClass::Permanent
            && ctx.plan().ok()?.merges_shard(&ctx.job.spec)
            && ctx.target().ok()?.queries().is_unique_conflict(error);
        if !is_conflict || self.since_commit >= RETRIES_MAX {
            return None;
        }
        let delay = RETRY_DELAY_MIN * 2_u32.pow(self.since_commit);
        if self.since_commit > 0 {
            self.unbatched_until = Some(Instant::now() + delay + UNBATCHED_PERIOD);
        }
        self.since_commit += 1;
        Some(delay)
    }

    /// The other shard may itself wait for a delete that precedes the conflict in the same batch.
    pub(crate) fn prevents_batching(&self) -> bool {
        self.unbatched_until
            .is_some_and(|until| Instant::now() < until)
    }

    pub(crate) fn record_commit(&mut self) {
        self.since_commit = 0;
    }
}
