//! Inspects both databases for an assessment, and advises one where it is needed. Modifies nothing.

use common::assessment::behavior::find_open_decisions;
use common::assessment::behavior::server_zones::ServerZones;
use common::assessment::decision::Decision;
use common::assessment::planning::one_time_copy;
use common::base::error_code::Code;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::{Catalog, TableSchema};
use common::spec::job::{JobSpec, TargetMode};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{Connector, Result};

use super::overwritten_tables::{OverwrittenTable, find_overwritten_tables};
use crate::connector;
use crate::stored_tables::inspect_target_fully;
use crate::task::inspect::planned_catalog::PlannedCatalog;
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
        target_tables = inspect_target_fully(&*target, &spec).await?.tables;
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

/// Returns the servers' time zones. The check `time-zone` reports a failure to read them.
pub async fn server_zones(spec: &JobSpec, secrets: &Secrets) -> ServerZones {
    let ends = [&spec.source, &spec.target].map(|end| connector::open(end, secrets));
    match &ends {
        [Ok(source), Ok(target)] => read_zones(&**source, &**target, spec)
            .await
            .unwrap_or_default(),
        _ => ServerZones::default(),
    }
}

pub(super) async fn read_zones(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
) -> Result<ServerZones> {
    Ok(ServerZones {
        source: match spec.source.is_archive() {
            true => (source.locale(spec).await?).and_then(|locale| locale.time_zone),
            false => source.monitor().default_time_zone().await?,
        },
        target: target.monitor().default_time_zone().await?,
    })
}

/// Name of the check that advises an assessment.
pub const BEHAVIOR_CHECK: &str = "behavior";

/// Advises an assessment if the schemas show that the application will notice a difference.
pub(super) fn check_behavior(spec: &JobSpec, planned: &PlannedCatalog<'_>) -> Option<Check> {
    let catalog = planned.catalog();
    let keeps_types = catalog.source.engine == catalog.target.engine
        && spec.casts.is_empty()
        && spec.rules.is_empty();

    if keeps_types || !spec.loads_live_database() {
        return None;
    }
    let decisions = find_open_decisions(spec, &*planned.plan()?);
    let found = Vec::from_iter(decisions.iter().map(Decision::headline));
    (!found.is_empty()).then(|| {
        Check::warning(
            BEHAVIOR_CHECK,
            CheckScope::Both,
            Code::CheckFound,
            found.join("; "),
        )
        .means("the application may behave differently on the target")
        .fix("-- run `sterna check --data --write-job FILE.toml` with this job's arguments")
    })
}
