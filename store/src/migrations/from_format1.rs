//! Converts format 1, which the releases up to 0.2 wrote, to format 2.

use super::{
    format1_extensions, format1_job_layout, format1_job_values, format1_scheduling, format1_tables,
};
use common::stored::document::{Document, Edit};

pub(super) fn migrate(state: &mut Document) {
    // The job of a partly logged plan still has its catalog, and is planned again.
    state.take_field("staged_plans");
    format1_job_values::join_catalog_pages(state);
    for job in state.list("jobs") {
        format1_scheduling::migrate_job(job);
        format1_job_values::migrate_job(job);
        format1_tables::migrate_job(job);
    }
    format1_extensions::migrate(state);
    for job in state.list("jobs") {
        format1_job_layout::migrate_job(job);
    }
}
