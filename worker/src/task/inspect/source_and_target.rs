//! Inspects source and target before planning. Collects the selected tables with their key samples,
//! the source's write counters, and any problems that block the job. Used by the inspect task and
//! by `sterna plan`.

use std::collections::BTreeSet;

use crate::task::schema::{counters, create_objects};
use common::assessment::planning::one_time_copy;
use common::base::error_code::{Code, Failure};
use common::base::fault_injection::Fault;
use common::base::remedy::{Remedy, StepKind};
use common::cdc::FollowMode;
use common::plan::preflight_result::Check;
use common::plan::{build_plan, mapping, naming};
use common::protocol::task::TaskResult;
use common::schema::InspectionFindings;
use common::schema::inventory::{Inventory, Item};
use common::schema::restricted_objects::has_large_objects;
use common::schema::{
    Catalog, CdcAvailability, EndpointFacts, Engine, ExistingObjects, InspectedTable, SchemaObject,
    TableRef, TableSchema,
};
use common::spec::job::{JobPurpose, JobSpec, TargetMode};
use common::spec::transform_rules::InheritedRule;
use connector_base::shared::connection::connection_limit;
use connector_base::shared::fault_injection;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Connector, Error, Inspection, Result, Role, TargetTableState};

use super::foreign_keys::{InspectedKeys, resolve_keys};
use super::key_sampling::{sample_tables, try_join_prioritized};
use super::match_target_tables::{
    map_to_existing_names, missing_tables_failure, newly_partitioned_tables,
};
use super::planned_catalog::PlannedCatalog;
use super::table_selection;
use super::{added_tables, backup_base, group, inventory, lineage, restricted_objects};
use crate::connector;
use crate::databases::{self, NewDatabase};
use crate::preflight::{self, access_widening, hazard_notes, same_database, table_limit};
use crate::runtime::work_unit_context::TaskContext;
use crate::stored_tables::{inspect_target_fully, mapped_definitions};
use crate::task::copy::transforming_reader;
use crate::task::schema::{extension_data, named_sequences};
use crate::task::verify::repair::cdc_route;
use connector_archive::backup::hidden_data;
use connector_archive::incremental::parent_validation;

pub(crate) async fn run(ctx: &TaskContext, slots: u32) -> Result<TaskResult> {
    ctx.shared.policy.check_job(&ctx.job.spec)?;
    let (source, target) = (ctx.source()?, ctx.target()?);
    let spec = &ctx.job.spec;
    for rule in &spec.rules {
        // Detect a missing salt before any table is created.
        transforming_reader::resolve_salts(rule, &ctx.shared)?;
    }
    if spec.purpose == JobPurpose::Assess {
        // The rows are assessed even if a preflight check would refuse the migration.
        let migration = one_time_copy(spec);
        let seen = Box::pin(inspect_both(&*source, &*target, &migration)).await?;
        let checks = Box::pin(seen.run_checks(&*source, &*target, &migration)).await;
        let mut catalog = Box::pin(seen.build_catalog(&*source, spec, slots)).await?;
        preflight::record_items(&checks, &mut catalog);
        let mut planned = PlannedCatalog::new(&migration, &mut catalog);
        Box::pin(access_widening::review(
            &*source,
            &*target,
            &migration,
            &mut planned,
        ))
        .await;
        return upload(ctx, catalog).await;
    }
    let mut checks = Box::pin(group::require_checks(ctx)).await?;
    Box::pin(create_missing_database(ctx, &*source)).await?;
    let mut catalog =
        Box::pin(inspect_and_check(ctx, (source, target), slots, &mut checks)).await?;
    preflight::record_items(&checks, &mut catalog);
    catalog.findings.hazards = hazard_notes::from_checks(&checks);
    catalog.notes.extend(preflight::warning_notes(&checks));
    Box::pin(group::record_unrelated_databases(ctx, &mut catalog)).await?;
    create_objects::note_paused_jobs(spec, &mut catalog);
    Box::pin(counters::inspect(ctx, &mut catalog)).await?;
    upload(ctx, catalog).await
}

/// Creates the target database of a server group's member, unless the job would be refused anyway.
async fn create_missing_database(ctx: &TaskContext, source: &dyn Connector) -> Result<()> {
    let secrets = &ctx.shared.secrets;
    if !databases::is_missing(&ctx.job.spec, secrets).await? {
        return Ok(());
    }
    let database = NewDatabase::prepare(&ctx.job.spec, secrets).await?;
    let spec = &JobSpec {
        split_bytes_min: u64::MAX,
        ..databases::with_absent_target(&ctx.job.spec)
    };
    let target = connector::open(&spec.target, secrets)?;
    let mut seen = Box::pin(inspect_both(source, &*target, spec)).await?;
    if let Some(failure) = seen.target_conflict.take() {
        return Err(Error::refused(failure));
    }
    Box::pin(seen.require_checks(source, &*target, spec)).await?;
    let catalog = Box::pin(seen.build_catalog(source, spec, 1)).await?;
    build_plan(catalog, spec, 0, 1).map_err(Error::refused)?;
    ctx.lease_check().still_ours().await?;
    database.create().await
}

/// Returns the job's catalog unless a check fails, and adds the checks to `passed`.
async fn inspect_and_check(
    ctx: &TaskContext,
    (source, target): (Box<dyn Connector>, Box<dyn Connector>),
    slots: u32,
    passed: &mut Vec<Check>,
) -> Result<Catalog> {
    let spec = &ctx.job.spec;
    let mut seen = inspect_both(&*source, &*target, spec).await?;
    if let Some(failure) = seen.target_conflict.take() {
        return Err(Error::refused(failure));
    }
    Box::pin(lineage::check_new_job(ctx, &seen.tables)).await?;
    let (tables, inherited) = (&seen.tables, &seen.inherited_rules);
    let (rules, secrets) = ((spec, &inherited[..]), &ctx.shared.secrets);
    let hiding = hidden_data::ensure_hidden(rules, (&*source, tables), secrets);
    Box::pin(hiding).await?;
    Box::pin(cdc_route::ensure_no_unknown_job(ctx)).await?;
    Box::pin(added_tables::ensure_absent_from_target(
        ctx, &*target, tables, inherited,
    ))
    .await?;
    if spec.is_reverse() {
        source
            .change_log()?
            .publications()
            .enable_full_row_logging(&seen.tables)
            .await?;
    }
    let base = Box::pin(parent_validation::read_base_tables(
        spec,
        &ctx.shared.secrets,
    ))
    .await?;
    if let Some(base) = &base {
        seen.keys.continue_chain(base);
        backup_base::retain_unchanged(&mut seen.tables, base, spec, seen.at_source.facts.engine);
    }
    let checking = Box::pin(seen.require_checks(&*source, &*target, spec));
    let (checks, sampled) = try_join_prioritized(
        checking,
        Box::pin(seen.sample_source(&*source, spec, slots)),
    )
    .await?;
    passed.extend(checks);
    let mut catalog = seen.into_catalog(sampled);
    if let Some(base) = base {
        backup_base::restore_changed(&mut catalog, base);
    }
    let checks = {
        let mut planned =
            PlannedCatalog::new(spec, &mut catalog).in_group(ctx.job.spec.group.as_ref());
        let checking = preflight::check_catalog(&*source, &*target, spec, &mut planned);
        Box::pin(checking).await
    };
    preflight::blocking_error(&checks).map_or(Ok(()), Err)?;
    passed.extend(checks);
    if let Some(backup) = catalog
        .target
        .archive
        .as_mut()
        .filter(|name| name.is_empty())
    {
        *backup = connector_archive::new_backup_name(&ctx.job.uid, spec).await;
    }
    Ok(catalog)
}

async fn upload(ctx: &TaskContext, mut catalog: Catalog) -> Result<TaskResult> {
    let saved_rows = preflight::check_saved_row_store(&ctx.job.spec, &ctx.shared.saved_rows);
    catalog.notes.extend(saved_rows.map(|check| check.found));
    ctx.pins.record(&mut catalog);
    let transfer = &ctx.shared.contexts.transfer;
    Box::pin(transfer.upload_catalog(ctx.lease, &ctx.job.uid, &mut catalog)).await?;
    Ok(TaskResult::Inspected(Box::new(catalog)))
}

/// The source's CDC availability and the key samples of its tables.
struct SampledSource {
    log: Option<CdcAvailability>,
    tables: Vec<InspectedTable>,
    omits_cascades: bool,
}

/// The result of inspecting both databases, before keys are sampled.
pub(crate) struct InspectedPair {
    at_source: Inspection,
    target: EndpointFacts,
    tables: Vec<TableSchema>,
    keys: InspectedKeys,
    inherited_rules: Vec<InheritedRule>,
    /// The names of all tables on the target.
    target_tables: Vec<TableRef>,
    inventory: Inventory,
    notes: Vec<String>,
    /// Notes about target properties that affect how the job runs.
    pub target_notes: Vec<String>,
    existing: Option<Box<ExistingObjects>>,
    /// The failure for target tables that exist, or are missing, contrary to the target mode. It
    /// stops a job but not `sterna plan`.
    pub target_conflict: Option<Failure>,
}

/// Inspects source and target concurrently and selects the job's tables.
pub(crate) async fn inspect_both(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
) -> Result<InspectedPair> {
    let inspections = read_catalogs(source, target, &spec.known_ends()).await?;
    Box::pin(pair_inspections(source, target, spec, inspections)).await
}

/// The source's inspection with the items that it has left out, and the target's inspection.
pub(crate) type Inspections = ((Inspection, Vec<Item>), Inspection);

/// Like [`inspect_both`], for databases whose catalogs were already read.
pub(crate) async fn pair_inspections(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    ((mut at_source, left_out), mut at_target): Inspections,
) -> Result<InspectedPair> {
    at_target.facts = at_target.facts.after(&at_source.facts);
    let spec = &spec.known_ends().reading(&at_source.facts);
    let mut inventory = Box::pin(inventory::take(source, spec, &at_source, left_out)).await?;
    let sides = (
        (source, &mut at_source.objects),
        (target, &mut at_target.objects),
    );
    inventory.extend(Box::pin(extension_data::inspection::run(sides, spec)).await?);
    let mut notes = std::mem::take(&mut at_source.notes);
    let (from, to) = (at_source.facts.engine, at_target.facts.engine);
    inventory.extend(spec.overridden_filters(from, &at_source.tables));
    let inherited_rules = spec.inherited_rules(from, &at_source.tables);
    let spec = &spec.inherit(&inherited_rules);
    table_selection::check_exclusions(spec, [&at_source, &at_target], &inventory, &mut notes)?;
    let tables = naming::selectable_tables(std::mem::take(&mut at_source.tables), from, to);
    let others = table_selection::parent_job_tables(spec, from, &tables);
    let other_flavour = mapping::flavors_differ(&at_source.facts, &at_target.facts);
    let migrated = usize::from(from == to && !other_flavour) * at_source.objects.len();
    table_selection::ensure_parents_exist(spec, from, to, &tables, &at_target.tables)?;
    let mut tables = table_selection::select_tables(spec, from, tables, migrated)?;
    preflight::blocking_error(table_limit::check(tables.len()).as_slice()).map_or(Ok(()), Err)?;
    same_database::ensure_distinct(source, target, spec, &tables).await?;
    let sides = [(source, &at_source), (target, &at_target)];
    let keys = Box::pin(resolve_keys(sides, spec, &mut tables, others)).await?;
    inventory.withdraw(keys.omitted.clone());
    let spec = &map_to_existing_names(spec, &tables, &at_target.tables, from, to, &mut notes);
    let target_tables = at_target.tables.iter().map(TableSchema::place).collect();
    let existing = match (spec.moves_rows(), spec.only_reads()) {
        (true, _) if from == to && !other_flavour && !is_reverse_with_rules(spec) => {
            newly_partitioned_tables(spec, &tables, at_target.tables, to)
                .map(|tables| (tables, Vec::new()))
        }
        (true, _) => {
            existing_target_tables(target, spec, &tables, from, to, at_target.tables).await?
        }
        (false, true) => Some((at_target.tables, at_target.objects)),
        (false, false) => {
            let full = inspect_target_fully(target, spec).await?;
            Some((full.tables, full.objects))
        }
    };
    let existing = existing.map(|(tables, objects)| Box::new(ExistingObjects { tables, objects }));
    let (ends, objects) = ((source, target), (&tables[..], &mut at_source.objects));
    let reviewing = restricted_objects::review(ends, spec, objects, existing.as_deref());
    inventory.withdraw(Box::pin(reviewing).await?);
    at_target.notes.retain(|_| spec.moves_rows());
    let idle = Box::pin(named_sequences::idle_notes(ends, spec)).await?;
    at_target.notes.extend(idle);
    let target_conflict = find_target_conflict(target, spec, &tables, from, to).await?;
    Ok(InspectedPair {
        at_source,
        target: at_target.facts,
        tables,
        keys,
        inherited_rules,
        target_tables,
        inventory,
        notes,
        target_notes: at_target.notes,
        target_conflict,
        existing,
    })
}

/// Inspects source and target concurrently. If both fail, the error reports both failures.
async fn read_catalogs(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
) -> Result<Inspections> {
    let at_source = async {
        let inspection = source.inspect_source(spec).await?;
        fault_injection::point(Fault::InspectMidway).await?;
        Ok(inspection)
    };
    // A job that only compares needs no write access to the target. A repair does.
    let role = if spec.only_reads() {
        Role::Source
    } else {
        Role::Target
    };
    let inspecting = futures::future::join(at_source, target.inspect(role, spec));
    match inspecting.await {
        (Ok(at_source), Ok(mut at_target)) => {
            at_target
                .tables
                .extend(mapped_definitions(target, spec).await?);
            Ok((at_source, at_target))
        }
        (Err(first), Err(second)) => Err(combine_errors(first, second)),
        (Err(error), _) | (_, Err(error)) => Err(error),
    }
}

/// Returns a failure if target tables already exist in `require-empty` mode, or are missing for a
/// job that skips the copy.
async fn find_target_conflict(
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
    from: Engine,
    to: Engine,
) -> Result<Option<Failure>> {
    // Verify and repair jobs use existing tables, and reloads use staging tables.
    if !spec.moves_rows()
        || spec.is_reload()
        || (spec.target_mode != TargetMode::RequireEmpty && !spec.has_rows())
    {
        return Ok(None);
    }
    let names: Vec<TableRef> = tables
        .iter()
        .map(|table| naming::target_table_ref(spec, table, from, to))
        .collect();
    let occupied = target.writable()?.occupied(&names).await?;
    let names: Vec<String> = names.into_iter().map(|table| table.to_string()).collect();
    // An adoption creates missing tables, but a target without any is probably the wrong database.
    Ok(
        if spec.adopt
            && occupied
                .iter()
                .any(|state| *state != TargetTableState::Absent)
        {
            None
        } else if spec.adopt {
            let fix = "check the target's URL; to copy the tables there, run again as `sterna clone` \
                 without --resync (`follow.adopt` in the job file)";
            missing_tables_failure(&names, &occupied).map(|failure| failure.fix(fix))
        } else if spec.has_rows() {
            missing_tables_failure(&names, &occupied)
        } else {
            existing_tables_failure(&names, &occupied)
        },
    )
}

/// Returns whether the job is the reverse replication of a job with transformation rules.
fn is_reverse_with_rules(spec: &JobSpec) -> bool {
    spec.is_reverse() && !spec.rules.is_empty()
}

/// Returns the existing target tables into which the job loads differently defined source tables.
/// Their column types determine the mapping.
async fn existing_target_tables(
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
    from: Engine,
    to: Engine,
    seen: Vec<TableSchema>,
) -> Result<Option<(Vec<TableSchema>, Vec<SchemaObject>)>> {
    let modes = [TargetMode::Append, TargetMode::Truncate];
    let filled = modes.contains(&spec.target_mode) || spec.has_rows();
    if !filled {
        return Ok(None);
    }
    let names: BTreeSet<String> = { tables.iter() }
        .map(|table| naming::target_table_ref(spec, table, from, to))
        .map(|table_ref| table_ref.name.to_ascii_lowercase())
        .collect();
    let inspected = if to.facts().takes_any_value {
        // Another inspection would add nothing for this engine, and the database file may not exist
        // yet.
        seen
    } else {
        inspect_target_fully(target, spec).await?.tables
    };
    let is_filled = |table: &TableSchema| names.contains(&table.name.to_ascii_lowercase());
    let mut own: Vec<TableSchema> = inspected.into_iter().filter(is_filled).collect();
    for table in &mut own {
        to.dialect().record_collations(table);
        table.native_ddl = None;
    }
    Ok(Some((own, Vec::new())))
}

/// Combines a source error and a target error into one. The first determines the error class and
/// code.
fn combine_errors(mut first: Error, second: Error) -> Error {
    let fixes = second.failure.remedies();
    let Failure { code, what, .. } = second.failure;
    let other = format!("\nthe target also failed: {}: {what}", code.title());
    first.failure.what.push_str(&other);
    if !fixes.is_empty() && first.failure.fixes.is_empty() {
        first.failure.add_remedies([first.failure.code.remedy()]);
    }
    first.failure.add_remedies(fixes);
    first
}

impl InspectedPair {
    /// Runs the preflight checks for these databases and tables. A read-only job checks only for
    /// objects that the accounts cannot see.
    pub(crate) async fn run_checks(
        &self,
        source: &dyn Connector,
        target: &dyn Connector,
        spec: &JobSpec,
    ) -> Vec<Check> {
        if spec.only_reads() {
            return preflight::before_comparison(source, target, spec, &self.tables).await;
        }
        let (from, to) = (&self.at_source.facts, &self.target);
        let existing = self.existing.as_ref();
        let existing = existing.map_or(&[][..], |existing| &existing.tables);
        let tables: Vec<&TableSchema> = self.tables.iter().collect();
        let spec = &naming::add_case_renames(
            &spec.reading(from),
            &tables,
            existing,
            (from.engine, to.engine),
        );
        let objects = &self.at_source.objects;
        let tables = (&self.tables[..], &self.target_tables[..]);
        preflight::before_job((source, from), (target, to), spec, tables, objects).await
    }

    /// Fails if a preflight check does, and otherwise returns the checks.
    async fn require_checks(
        &self,
        source: &dyn Connector,
        target: &dyn Connector,
        spec: &JobSpec,
    ) -> Result<Vec<Check>> {
        let mut checks = Box::pin(self.run_checks(source, target, spec)).await;
        preflight::blocking_error(&checks).map_or(Ok(()), Err)?;
        // Only an append expects an application to use the target tables meanwhile.
        if spec.moves_rows() && spec.shares_tables() {
            let engine = self.target.engine;
            checks.extend(preflight::lock_waits::check_existing_tables(target, engine, spec).await);
        }
        Ok(checks)
    }

    /// Runs the preflight checks that scan source rows. See [`RowQueries::check_rows`].
    pub(crate) async fn check_rows(&self, source: &dyn Connector) -> Vec<Check> {
        let to = self.target.engine;
        preflight::lock_waits::check_rows(source, &self.tables, to).await
    }

    /// Samples the keys of the selected tables and returns the catalog from which the plan is
    /// built.
    pub(crate) async fn build_catalog(
        self,
        source: &dyn Connector,
        spec: &JobSpec,
        slots: u32,
    ) -> Result<Catalog> {
        let sampled = self.sample_source(source, spec, slots).await?;
        Ok(self.into_catalog(sampled))
    }

    /// Determines whether CDC is possible for the selected tables, and samples their keys.
    async fn sample_source(
        &self,
        source: &dyn Connector,
        spec: &JobSpec,
        slots: u32,
    ) -> Result<SampledSource> {
        // The change log omits large objects, so only a snapshot keeps them consistent with the rows.
        let needs_snapshot = spec.snapshot.always
            || self.keys.prevent_replay
            || (has_large_objects(&self.at_source.objects)
                && spec.selects_large_objects()
                && self.at_source.facts.engine == self.target.engine
                && !spec.allow_changing_source
                && !spec.has_rows());
        let mut log = match spec.follow {
            _ if !spec.moves_rows() => None,
            // An archive does not change.
            _ if self.at_source.facts.archive.is_some() => None,
            FollowMode::Off => None,
            // Without tables, there are no changes to replay.
            _ if self.tables.is_empty()
                && (spec.follow == FollowMode::Auto || !spec.moves_server()) =>
            {
                None
            }
            FollowMode::Auto if needs_snapshot => Some(CdcAvailability::OnRequest),
            FollowMode::Auto
                if !spec.allow_changing_source
                    && connection_limit::sharing(&spec.source.url).lacks_replication_slot =>
            {
                let what = "the free replication slots of the source are reserved for CDC jobs";
                let failure = Failure::new(Code::LogUnusable, what);
                Some(CdcAvailability::Unusable(
                    failure.fix("raise max_replication_slots and max_wal_senders"),
                ))
            }
            _ => Some(match source.change_log() {
                Ok(log) => log.availability(&self.tables, spec).await?,
                Err(error) => CdcAvailability::Unusable(error.failure),
            }),
        };
        // During continuous CDC, the source may add its first cascade.
        let omits_cascades = log == Some(CdcAvailability::Usable)
            && (self.keys.cascaded.is_some() || spec.follow == FollowMode::Live)
            && !source.change_log()?.logs_cascades().await?;
        let facts = &self.at_source.facts;
        // A chain defers such tables, provided that a restore can tell from the server's version.
        let is_deferrable =
            spec.chain.is_some() && facts.engine.dialect().omits_cascades(&facts.version);
        let needs_log = if spec.target.is_archive() {
            !is_deferrable
        } else {
            spec.follow == FollowMode::Auto && !spec.allow_changing_source && !spec.shares_tables()
        };
        let child = self.keys.cascaded.iter().flatten().next();
        if let Some(child) = child.filter(|_| omits_cascades && needs_log) {
            // Without a write stop in which to sync the table, the job needs snapshot mode.
            let what =
                format!("the change log omits cascades to {child} from a table outside the job");
            let fix = format!("use --snapshot, or exclude {child}");
            log = Some(CdcAvailability::Unusable(
                Failure::new(Code::LogUnusable, what).fix(fix),
            ));
        }
        Ok(SampledSource {
            log,
            omits_cascades,
            tables: sample_tables(source, self.tables.clone(), spec, slots, &self.target).await?,
        })
    }

    fn into_catalog(self, sampled: SampledSource) -> Catalog {
        let mut notes = self.notes;
        notes.extend(self.target_notes);
        let children = sampled
            .omits_cascades
            .then(|| self.keys.cascaded.unwrap_or_default());
        notes.extend(children.iter().flatten().map(|child| {
            format!("the change log omits cascades to {child} from a table outside the job")
        }));
        Catalog {
            log: sampled.log,
            there: self.existing,
            source: self.at_source.facts,
            target: self.target,
            tables: sampled.tables,
            objects: self.at_source.objects,
            mark: self.at_source.mark,
            notes,
            servers: None,
            findings: InspectionFindings {
                inventory: self.inventory,
                untraced_children: children.map(FromIterator::from_iter),
                cutover_keys: self.keys.at_cutover,
                inherited_rules: self.inherited_rules,
                ..InspectionFindings::default()
            },
        }
    }
}

/// Returns a failure if any of the tables exists on the target. An empty table counts too, because
/// its columns may differ.
fn existing_tables_failure(names: &[String], occupied: &[TargetTableState]) -> Option<Failure> {
    let existing: Vec<(&String, TargetTableState)> = names
        .iter()
        .zip(occupied.iter().copied())
        .filter(|(_, occupied)| *occupied != TargetTableState::Absent)
        .collect();
    if existing.is_empty() {
        return None;
    }
    let shown = existing.iter().map(|(name, occupied)| match occupied {
        TargetTableState::HoldsRows => format!("{name} (not empty)"),
        TargetTableState::Empty | TargetTableState::Absent => format!("{name} (empty)"),
    });
    let what = format_name_list(&shown.collect::<Vec<_>>());
    let mut failure = Failure::new(Code::TargetNotEmpty, what);
    if existing
        .iter()
        .all(|(_, occupied)| *occupied == TargetTableState::Empty)
    {
        failure = failure
            .fix(
                "--target-mode truncate: keeps the definitions of the empty tables and loads \
                 rows into them",
            )
            .remedy(Remedy::new(
                StepKind::RecreateTables,
                "--target-mode recreate: drops the tables and recreates them from the \
                 source's definitions",
            ));
    }
    Some(failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_lists_at_most_ten_existing_tables() {
        let names: Vec<String> = (0..12).map(|no| format!("t{no}")).collect();
        assert_eq!(
            existing_tables_failure(&names, &[TargetTableState::Absent; 12]),
            None
        );
        let failure =
            existing_tables_failure(&names, &[TargetTableState::HoldsRows; 12]).expect("occupied");
        assert_eq!(failure.code, Code::TargetNotEmpty);
        assert!(
            failure.what.ends_with("t9 (not empty) and 2 more"),
            "{failure}"
        );
        assert!(failure.fixes.is_empty());
        let mut states = [TargetTableState::Absent; 12];
        states[3] = TargetTableState::Empty;
        let failure = existing_tables_failure(&names, &states).expect("occupied");
        assert_eq!(failure.what, "t3 (empty)");
        assert_eq!(failure.fixes.len(), 2);
    }
}
