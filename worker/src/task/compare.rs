//! The final verification of a CDC job: compares a table, or a part of it, between source and
//! target without trusting the copy or the applied changes.
//!
//! The source may still receive writes while the target stays at a fixed position. A differing row
//! counts as in flight if the change log modifies it after that position. Any other difference is
//! real.

mod log;

use std::borrow::Cow;

use common::change::Secured;
use common::code::Code;
use common::fault::Fault;
use common::id::TableNo;
use common::plan::PartitionSpec;
use common::task::{Compared, TaskResult};
use common::verify::Class;
use common::verify::pair::{Suspect, counts};

use self::log::Stand;
use crate::connector::changes::ALWAYS;
use crate::connector::{Error, Result};
use crate::faults;
use crate::task::altered;
use crate::task::examine::range::Range;
use crate::task::examine::{Comparison, list};
use crate::task::follow::{unlogged_cascades, update_plans};
use crate::unit::TaskContext;

/// Maximum number of differing rows that are reported in detail.
const LISTED_MAX: usize = 5;

pub async fn run(
    ctx: &TaskContext,
    no: TableNo,
    at: Secured,
    still: bool,
    part: Option<PartitionSpec>,
) -> Result<TaskResult> {
    let mark = ctx.target()?.writable()?.follow_mark(&ctx.job.uid).await?;
    let mark = mark.unwrap_or_default();
    // This runs for every part of every table, so clone the table plans only in the rare case that
    // one was altered.
    let mut tables = Cow::Borrowed(ctx.plan()?.tables.as_slice());
    if !mark.altered.is_empty() {
        update_plans(tables.to_mut(), &mark);
    }
    let missing = || Error::permanent(Code::Internal, format!("table {no} is not in the job's plan"));
    let table = tables.get(no.0 as usize).cloned().ok_or_else(missing)?;
    let stand = Stand {
        at,
        tables,
        gone: mark.apart.aside.keys().map(|no| (*no, ALWAYS)).collect(),
    };
    let (columns, ranges) = part.map_or_else(Default::default, |part| (part.columns, part.ranges));
    let range = Range::new(ctx, table, columns, ranges, None)?;
    let mut comparison = match Comparison::begin(&range).await {
        Err(error) if error.failure.code == Code::SourceFailed && !still => {
            return Err(altered::if_changed(ctx, &range.table, error, false).await);
        }
        begun => begun?,
    };
    faults::point(Fault::VerifyMidway).await?;
    let mut compared = Compared {
        at_source: comparison.examined.at_source,
        at_target: comparison.examined.at_target,
        ..Compared::default()
    };
    let mut told: Vec<Suspect> = Vec::new();
    while let Some(mut suspects) = comparison.next_at_once().await? {
        // During a cutover, the CDC task is still running and is using the change log.
        if !still {
            log::explain(ctx, &stand, no, &mut suspects).await?;
        }
        compared.counts.merge(&counts(&suspects));
        let differ = |one: &Suspect| !matches!(one.class, Class::InFlight | Class::Representation);
        let room = LISTED_MAX - told.len();
        told.extend(suspects.into_iter().filter(differ).take(room));
    }
    match (compared.counts.differing(), compared.counts.in_flight) {
        // Any rows that differed at first were equal on the second read.
        (0, 0) => compared.at_source = compared.at_target,
        (0, _) => compared.written_since = true,
        _ => {
            let cascades = unlogged_cascades(ctx, &stand.tables).await?;
            compared.missed = cascades.missed(&stand.tables, no);
        }
    }
    compared.listed = list(&range, &told).await?;
    Ok(TaskResult::Compared(compared))
}
