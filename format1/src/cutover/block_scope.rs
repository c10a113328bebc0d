//! Decides which rows a write block covers, and reports whose writes it rejects.
//!
//! The old side blocks at least the job's rows, because a later write there would be lost. The first
//! cutover blocks at most the job's rows on the target, because others may be writing there. The
//! shards of a group switch together, so they block whole tables.

use super::Side;
use crate::plan::TablePlan;
use crate::schema::TableSchema;

pub fn table_on_side(table: &TablePlan, side: Side) -> &TableSchema {
    match side {
        Side::Source => &table.source,
        Side::Target => &table.target,
    }
}
