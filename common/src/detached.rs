//! Partitions and heirs that the source has dropped or renamed while it was followed. The target keeps their rows as it keeps any
//! table's, but not as a part of the table that they were in: whoever reads that must find the source's rows, and
//! another partition may come for their bounds.

use crate::change::Apart;
use crate::family::Family;
use crate::id::TableNo;
use crate::job::JobSpec;
use crate::plan::TablePlan;
use crate::schema::Engine;

/// Those among the `tables` of a job whose target is of that engine. None where a partition may hold rows of others,
/// nor on a way back, which alters no table.
pub fn partitions(
    spec: &JobSpec,
    target: Engine,
    tables: &[TablePlan],
    apart: &Apart,
) -> Vec<TableNo> {
    let is_gone = |at: &usize| {
        apart
            .aside
            .get(&TableNo(*at as u32))
            .is_some_and(|aside| aside.gone)
    };
    let mut gone: Vec<usize> = (0..tables.len()).filter(is_gone).collect();
    if gone.is_empty() || spec.shares_tables() || spec.reverse.is_some() || spec.target.is_archive()
    {
        return Vec::new();
    }
    let family = Family::new(target, tables.iter().map(|table| &table.target));
    // One that was excluded is still a part at the source, and a table that went as a whole is kept as a whole.
    gone.retain(|at| {
        let is_left = family.above(*at).any(|parent| !is_gone(&parent));
        is_left && !spec.excludes(&tables[*at].source.full_name())
    });
    gone.into_iter().map(|at| TableNo(at as u32)).collect()
}
