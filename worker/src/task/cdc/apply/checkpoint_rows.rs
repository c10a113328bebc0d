//! Divides a checkpoint into rows of the checkpoint table. Every commit rewrites lane 0, so each altered
//! table's plan, which takes about 10 kB, has a row of its own that is written only when it changes.

use std::collections::BTreeMap;

use common::base::id::TableNo;
use common::cdc::Checkpoint;
use connector_base::Result;
use connector_base::api::change_stream_and_applier::{
    StoredCheckpoints, TABLE_PLAN_LANES, format_checkpoint,
};

use crate::runtime::work_unit_context::TaskContext;

pub(crate) struct CheckpointRows {
    /// The first table whose plan stays in lane 0.
    first_inline: TableNo,
    /// The texts of the plans' rows on the target.
    stored: BTreeMap<u32, String>,
}

impl CheckpointRows {
    pub(crate) fn new(ctx: &TaskContext, stored: &StoredCheckpoints) -> Self {
        // An archive stores only lane 0.
        let has_rows = !ctx.job.spec.target.is_archive();
        let rows = stored.lanes.range(TABLE_PLAN_LANES);
        Self {
            first_inline: TableNo(if has_rows {
                TABLE_PLAN_LANES.len() as u32
            } else {
                0
            }),
            stored: rows.map(|(lane, text)| (*lane, text.clone())).collect(),
        }
    }

    /// Returns a copy of `checkpoint` without the plans that have their own rows, and without cloning them.
    pub(crate) fn head(&self, checkpoint: &mut Checkpoint) -> Checkpoint {
        let plans = std::mem::take(&mut checkpoint.altered);
        let inline = plans
            .range(self.first_inline..)
            .map(|(no, plan)| (*no, plan.clone()));
        let head = Checkpoint {
            altered: inline.collect(),
            ..checkpoint.clone()
        };
        checkpoint.altered = plans;
        head
    }

    /// Returns the rows of the plans that have changed, which the caller must commit.
    pub(crate) fn changed_plans(&mut self, checkpoint: &Checkpoint) -> Result<Vec<(u32, String)>> {
        let mut rows = Vec::new();
        for (no, plan) in checkpoint.altered.range(..self.first_inline) {
            let text = common::stored::to_json(plan);
            let lane = TABLE_PLAN_LANES.start + no.0;
            if self.stored.get(&lane) != Some(&text) {
                rows.push((lane, text));
            }
        }
        self.stored.extend(rows.clone());
        Ok(rows)
    }
}

/// Returns the rows that replace the `stored` checkpoint by `checkpoint`.
pub(crate) fn checkpoint_rows(
    ctx: &TaskContext,
    stored: &StoredCheckpoints,
    checkpoint: &mut Checkpoint,
) -> Result<Vec<(u32, String)>> {
    let mut rows = CheckpointRows::new(ctx, stored);
    let head = (0, format_checkpoint(&rows.head(checkpoint))?);
    Ok([vec![head], rows.changed_plans(checkpoint)?].concat())
}
