//! Inspects both databases for an assessment, and modifies nothing.

use common::assessment::planning::one_time_copy;
use common::schema::{Catalog, TableSchema};
use common::spec::job::{JobSpec, TargetMode};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{Result, Role};

use super::overwritten_tables::{OverwrittenTable, find_overwritten_tables};
use crate::connector;
use crate::task::inspect::source_and_target::inspect_both;

/// The schemas that an assessment plans and compares.
pub struct AssessmentInput {
    /// The migration to assess. If it requires an empty target but the target has its tables, it
    /// truncates them instead.
    pub spec: JobSpec,
    pub catalog: Catalog,
    /// The existing target tables that the migration loads.
    pub loaded_tables: Vec<OverwrittenTable>,
    /// All tables of the target, if the migration loads some of them.
    pub target_tables: Vec<TableSchema>,
}

pub async fn inspect(spec: &JobSpec, secrets: &Secrets) -> Result<AssessmentInput> {
    let source = connector::open(&spec.source, secrets)?;
    let target = connector::open(&spec.target, secrets)?;
    let (mut spec, mut loaded_tables, mut target_tables) = (spec.clone(), Vec::new(), Vec::new());
    if spec.target_mode != TargetMode::Recreate && !spec.target.is_archive() {
        let truncating = JobSpec {
            target_mode: TargetMode::Truncate,
            ..one_time_copy(&spec)
        };
        loaded_tables = Box::pin(find_overwritten_tables(&truncating, secrets)).await?;
    }
    if !loaded_tables.is_empty() {
        if spec.target_mode == TargetMode::RequireEmpty {
            spec.target_mode = TargetMode::Truncate;
        }
        target_tables = target.inspect(Role::Source, &spec).await?.tables;
    }
    // The scan samples the keys itself.
    let unsplit = JobSpec {
        split_bytes_min: u64::MAX,
        ..one_time_copy(&spec)
    };
    let seen = Box::pin(inspect_both(&*source, &*target, &unsplit)).await?;
    let catalog = Box::pin(seen.build_catalog(&*source, &unsplit, 1)).await?;
    Ok(AssessmentInput {
        spec,
        catalog,
        loaded_tables,
        target_tables,
    })
}
