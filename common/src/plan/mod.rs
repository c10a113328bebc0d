//! Builds a job's plan from the inspected catalog: the tables to copy, their target definitions and
//! their partitions. Planning is deterministic for a given seed.

pub mod capabilities;
pub mod child_job_names;
mod converted_columns;
pub mod data_loss;
mod deferred_tables;
pub mod definition_policy;
pub mod foreign_keys;
mod generated_columns;
pub mod hash_split;
pub mod loss_acceptance;
pub mod mapping;
pub mod naming;
pub mod objects;
pub mod page_ranges;
mod page_split_selection;
pub mod pagination;
mod partitioned_targets;
pub mod partitioner;
pub mod preflight_result;
pub mod scope;
mod sequence_defaults;
pub mod split_and_loss_summary;
pub mod strategy;
mod table_groups;
mod table_reload_planning;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use self::data_loss::{ColumnVerdict, Loss};
use self::mapping::MappedTables;
use self::mapping::case_insensitive::checked_lengths;
use self::page_split_selection::HeapLayouts;
use self::partitioner::{TableSplit, bucket_count, partition_count};
use self::strategy::PlanStrategy;
pub use self::table_reload_planning::with_planned_rules;
use self::table_reload_planning::{merge_tables, with_effective_rules, without_dropped_tables};
use crate::base::error_code::{Code, Failure};
use crate::base::id::{PartitionNo, TableNo};
use crate::base::limits;
use crate::row::batch::StoredAs;
use crate::row::range_key::RangeKey;
use crate::row::row_hash::RowHash;
use crate::schema::inventory::{Inventory, Item, Notes};
use crate::schema::ported_object::PortedObject;
use crate::schema::{
    CanonicalType, Catalog, CdcAvailability, CellForm, Column, EndpointFacts, Engine,
    ExistingObjects, InspectedTable, KeyRange, KeySample, ObjectStage, Omission, SchemaObject,
    TableSchema,
};
use crate::spec::job::{FollowMode, JobSpec, TargetMode};
use crate::spec::transform_rules::TableRule;
use crate::transform::table_schema;
use crate::verify::SchemaDifference;

/// The tables, mappings and partitions of a job, as determined by planning. Workers cache it by job
/// and revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub source: EndpointFacts,
    pub target: EndpointFacts,
    pub tables: Vec<TablePlan>,
    /// The non-table objects to migrate. Empty unless source and target use the same engine.
    #[serde(default)]
    pub objects: Vec<SchemaObject>,
    /// The objects before the plan was revised, starting with those of the original plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<Vec<SchemaObject>>,
    /// The source's objects, if the target is another engine or flavor.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ported: Vec<PortedObject>,
    /// The parts of table definitions that are not migrated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omissions: Vec<Omission>,
    pub notes: Vec<String>,
    /// The effective follow mode. Planning has resolved [`FollowMode::Auto`] to one of the others.
    #[serde(default = "not_followed")]
    pub follow: FollowMode,
    /// For a verification job, the differences between the target's schema and the expected one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schema_differences: Vec<SchemaDifference>,
    /// Whether the plan describes the source's catalog fully enough to be compared with it again. The
    /// plans of the first release lack CHECK constraints, comments and partial indexes.
    #[serde(default)]
    pub surveyed: bool,
    /// The job reads one consistent snapshot of the source; `follow` is `Off`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub snapshot: bool,
    #[serde(default)]
    pub strategy: PlanStrategy,
}

fn not_followed() -> FollowMode {
    FollowMode::Off
}

/// The plan for one table. Rows are read as `source`, transformed by any rule into
/// [`TablePlan::rows`], and written to [`TablePlan::written`]. The copied columns of the last two
/// correspond one to one, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TablePlan {
    pub source: TableSchema,
    /// The schema of the rows after the job's rule and the built-in conversions; `None` if there are
    /// neither.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shaped: Option<TableSchema>,
    /// The definition of the target table, in the target's native types.
    pub target: TableSchema,
    pub form: CellForm,
    /// Whether cells are transferred and digested in PostgreSQL's binary COPY format. The plan
    /// fixes this so that all workers digest the same bytes.
    #[serde(default)]
    pub binary: bool,
    pub split: TableSplit,
    /// The verdict for each copied column of `target`, in order.
    #[serde(default)]
    pub columns: Vec<ColumnVerdict>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<TableRule>,
}

impl TablePlan {
    /// Returns the schema of the rows after transformation. These rows are written to the target
    /// and covered by digests.
    pub fn rows(&self) -> &TableSchema {
        self.shaped.as_ref().unwrap_or(&self.source)
    }

    /// Returns the target columns that receive the copied columns of [`TablePlan::rows`]. An
    /// archive also receives generated columns.
    pub fn written(&self) -> impl Iterator<Item = &Column> {
        let all = self.rows().copied_columns().count() == self.target.columns.len();
        { self.target.columns.iter() }.filter(move |column| all || column.generated.is_none())
    }

    /// Returns the target's column for a source column, unless a rule drops it.
    pub fn target_column(&self, source_name: &str) -> Option<&Column> {
        let rule = self.rule.as_ref().and_then(|rule| rule.of(source_name));
        if rule.is_some_and(|rule| rule.drop) {
            return None;
        }
        let name = rule.map_or(source_name, |rule| rule.name());
        let mut pairs = self.rows().copied_columns().zip(self.written());
        let written = pairs.find(|(row, _)| row.name == name);
        written
            .map(|(_, target)| target)
            .or_else(|| self.target.column(name))
    }

    /// Returns the indexes of the copied columns whose values the target stores differently, each
    /// with the way to compare it.
    pub fn held(&self) -> Vec<(usize, StoredAs)> {
        let pairs = self.rows().copied_columns().zip(self.written());
        let stored = |((row, target), verdict): ((&Column, &Column), &ColumnVerdict)| {
            let (row, target) = (&row.canonical, &target.canonical);
            let mut losses = verdict.losses.iter();
            let is_cast = losses.any(|possible| possible.loss == Loss::TypeCast);
            match target {
                _ if verdict.unlike => Some(StoredAs::Otherwise),
                _ if is_cast && !row.rounds_to(target) => Some(StoredAs::Otherwise),
                CanonicalType::Float32 if row != target => Some(StoredAs::Single),
                CanonicalType::Float64 if row != target => Some(StoredAs::Double),
                _ => None,
            }
        };
        let stored = pairs.zip(&self.columns).map(stored).enumerate();
        stored
            .filter_map(|(index, stored)| stored.map(|stored| (index, stored)))
            .collect()
    }

    /// Returns whether a comparison can miss a changed value, because the target converts a column
    /// by rules that Sterna does not know.
    pub fn has_incomparable_column(&self) -> bool {
        self.held()
            .iter()
            .any(|(_, stored)| *stored == StoredAs::Otherwise)
    }

    /// Returns a copy without key bounds; see [`Plan::without_bounds`].
    pub fn without_bounds(&self) -> TablePlan {
        TablePlan {
            columns: self.columns.clone(),
            ..self.definitions()
        }
    }

    /// Returns a copy for a target connector. It omits the column verdicts, which only the worker reads.
    pub fn definitions(&self) -> TablePlan {
        TablePlan {
            target: self.target.clone(),
            columns: Vec::new(),
            ..self.source_side()
        }
    }

    /// Returns a copy for reading the source's change log. It omits the target's definition and the
    /// column verdicts, which are most of a plan's size. Verdicts stay if they may tell the reader
    /// how to convert a value.
    pub fn source_side(&self) -> TablePlan {
        let mut losses = self.columns.iter().flat_map(|column| &column.losses);
        let converts =
            losses.any(|possible| possible.accepted || possible.loss == Loss::StorageClass);
        TablePlan {
            source: self.source.clone(),
            split: self.split.without_bounds(),
            shaped: self.shaped.clone(),
            target: TableSchema::default(),
            form: self.form,
            binary: self.binary,
            columns: if converts {
                self.columns.clone()
            } else {
                Vec::new()
            },
            rule: self.rule.clone(),
        }
    }

    /// Returns whether the table's rule has a row filter.
    pub fn has_filter(&self) -> bool {
        self.rule.as_ref().is_some_and(|rule| rule.filter.is_some())
    }

    /// Returns whether the target table has the source's native definition.
    pub fn keeps_definition(&self) -> bool {
        let is_filtered = self.rule.as_ref().is_some_and(TableRule::only_filters);
        self.form == CellForm::Native || (is_filtered && self.target.native_ddl.is_some())
    }

    /// Returns the columns of [`TablePlan::rows`] that identify the row of a change.
    pub fn change_key(&self) -> Vec<String> {
        self.rows().change_key()
    }
}

/// The table and key ranges of a partition, as sent to the worker that copies it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSpec {
    pub partition: PartitionNo,
    pub table: TableNo,
    /// The partition's class number within its table.
    pub class: u32,
    /// Without columns if the partition is the whole table.
    #[serde(rename = "columns")]
    pub key: RangeKey,
    pub ranges: Vec<KeyRange>,
    /// Whether to skip reading, because the table was altered and will be reloaded separately.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub left_out: bool,
}

/// The size and digest of the rows that a worker read and loaded for a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadSummary {
    /// Total size of the transferred cells.
    pub bytes: u64,
    pub digest: crate::row::digest::Digest,
}

impl Plan {
    /// Returns a copy without key bounds, for sending to workers. A large table can have a million
    /// bounds.
    pub fn without_bounds(&self) -> Plan {
        Plan {
            tables: self.tables.iter().map(TablePlan::without_bounds).collect(),
            objects: self.objects.clone(),
            former: self.former.clone(),
            ported: self.ported.clone(),
            notes: self.notes.clone(),
            schema_differences: self.schema_differences.clone(),
            ..self.header()
        }
    }

    /// Returns whether CDC may continue on another source server. A backup cannot, because the next
    /// one in its chain compares positions with it.
    pub fn can_fail_over(&self) -> bool {
        self.follow != FollowMode::Off
            && !self.source.engine.facts().is_file
            && self.target.archive.is_none()
    }

    /// Describes the impact of snapshot mode on the source, or returns `None` if the job does not
    /// use it.
    pub fn snapshot_cost(&self) -> Option<&'static str> {
        self.snapshot
            .then(|| self.source.engine.dialect().snapshot_cost())
    }

    /// Updates which losses are accepted, from the job's current options.
    pub fn accept_anew(&mut self, spec: &JobSpec) {
        let sources: Vec<&TableSchema> = self.tables.iter().map(|table| &table.source).collect();
        // The plan may contain rename rules that were added to match existing target tables.
        let spec = with_planned_rules(spec, &self.tables, &sources);
        for table in &mut self.tables {
            let rows = table.rows().clone();
            mapping::refresh_accepted_losses(&rows, &table.target, &mut table.columns, &spec);
        }
    }

    /// Returns every partition in order, as (table, class, buckets). The result is deterministic,
    /// so it is not stored in the Raft log.
    pub fn partitions(&self) -> Vec<(TableNo, u32, Vec<u32>)> {
        let mut partitions = Vec::new();
        for (table, plan) in (0u32..).zip(&self.tables) {
            for (class, buckets) in plan.split.classes(table) {
                partitions.push((TableNo(table), class, buckets));
            }
        }
        partitions
    }

    pub fn table(&self, table: TableNo) -> &TablePlan {
        &self.tables[table.0 as usize]
    }
}

/// Returns whether the job uses snapshot mode: the follow mode is automatic, CDC is unavailable,
/// and a consistent copy or a snapshot is requested.
fn reads_snapshot(spec: &JobSpec, log: Option<&CdcAvailability>) -> bool {
    let lacks_cdc = log.is_some_and(|log| *log != CdcAvailability::Usable);
    spec.follow == FollowMode::Auto
        && lacks_cdc
        && (spec.snapshot.always || !spec.allow_changing_source)
}

/// Resolves the requested follow mode against the availability of the source's change log.
fn resolve_follow_mode(
    spec: &JobSpec,
    log: Option<CdcAvailability>,
    notes: &mut Vec<String>,
) -> Result<FollowMode, Failure> {
    match (spec.follow, log) {
        (FollowMode::Auto, Some(CdcAvailability::Usable)) => Ok(FollowMode::PointInTime),
        (FollowMode::Auto, Some(CdcAvailability::Unusable(failure))) => {
            notes.push(format!(
                "changes made while copying are not replayed: {}",
                failure.what
            ));
            Ok(FollowMode::Off)
        }
        (FollowMode::Auto | FollowMode::Off, _) => Ok(FollowMode::Off),
        // There are no tables.
        (FollowMode::PointInTime, None) => Ok(FollowMode::Off),
        (_, Some(CdcAvailability::Unusable(failure))) => Err(failure),
        (mode, Some(CdcAvailability::Usable | CdcAvailability::OnRequest)) => Ok(mode),
        (_, None) => {
            let what = "inspection did not check whether the source's change log is usable for CDC";
            Err(Failure::new(Code::Internal, what))
        }
    }
}

/// Returns whether a table can be transferred in binary format. All copied columns must have the
/// same supported type on both sides, which is certain only if the job creates the table.
fn supports_binary_copy(
    mode: TargetMode,
    source: &TableSchema,
    target: &TableSchema,
    engine: Engine,
) -> bool {
    let is_created = matches!(mode, TargetMode::RequireEmpty | TargetMode::Recreate);
    let mut pairs = source.copied_columns().zip(target.copied_columns());
    is_created
        && source.copied_columns().next().is_some()
        && pairs.all(|(left, right)| {
            left.native_type == right.native_type && engine.dialect().is_binary(left)
        })
}

/// Builds a job's plan, or returns a failure that lists all problems. `slots` is the cluster's
/// current number of worker slots.
pub fn build_plan(
    catalog: Catalog,
    spec: &JobSpec,
    seed: u64,
    slots: u32,
) -> Result<Plan, Failure> {
    build_plan_among(catalog, spec, seed, slots, &[])
}

/// Builds a plan for tables that join or replace some of the already planned `others`. They get the
/// same names and types as if all had been planned together.
pub fn build_plan_among(
    mut catalog: Catalog,
    spec: &JobSpec,
    seed: u64,
    slots: u32,
    others: &[TablePlan],
) -> Result<Plan, Failure> {
    let archived = catalog.source.archive.is_some() || catalog.target.archive.is_some();
    let spec = &spec.reading(&catalog.source);
    let others = &*without_dropped_tables(others, spec, &catalog.tables);
    let to = catalog.target.engine;
    let (inventory, mut notes) = take_findings(&mut catalog);
    let spec = &with_effective_rules(spec, &catalog, others, &mut notes)?;
    let heaps = HeapLayouts::from_catalog(&catalog);
    let generated = generated_columns::GeneratedColumns::find(&catalog);
    prepare_canonical_reads(&mut catalog, spec);
    let snapshot = reads_snapshot(spec, catalog.log.as_ref());
    let follow = resolve_follow_mode(spec, catalog.log.take(), &mut notes)?;
    let spec = &with_derived_rules(spec, &catalog, others)?;
    let (shaping, mapped) = map_with_domains(&mut catalog, spec, others, &mut notes.items)?;
    notes.extend(shaping.notes.into_iter().chain(mapped.notes));
    let strategy = PlanStrategy::for_catalog(&catalog, slots);
    let objects = objects_to_migrate(&mut catalog, spec, &mut notes);
    let writers = slots.min(catalog.target.writers_max).max(1);
    let shapes = shaping.tables.into_iter().zip(mapped.tables);
    let mut tables: Vec<TablePlan> = std::iter::zip(catalog.tables, shapes)
        .map(|(table, (shape, (target, columns)))| {
            let bytes = table.schema.bytes_estimate;
            let n = partition_count(bytes, spec.partition_bytes, spec.split_bytes_min, writers);
            let form = choose_cell_form(&shape, &target, &mapped.taken);
            TablePlan {
                binary: form == CellForm::Native
                    && !archived
                    && supports_binary_copy(spec.target_mode, &table.schema, &target, to),
                split: build_split(table.key, n, seed),
                source: table.schema,
                shaped: shape.rule.as_ref().map(|_| shape.schema),
                target,
                form,
                columns,
                rule: shape.rule,
            }
        })
        .collect();
    partitioned_targets::mark(&mut tables, catalog.there.as_deref(), others, spec);
    let mut plan = adapt_to_target_version(Plan {
        source: catalog.source,
        target: catalog.target,
        tables,
        objects,
        former: None,
        ported: Vec::new(),
        omissions: mapped.omissions,
        notes: Vec::new(),
        follow,
        schema_differences: Vec::new(),
        surveyed: true,
        snapshot,
        strategy,
    });
    plan.record_inventory(inventory, notes);
    let existing = catalog.there.as_deref();
    generated.assign(&mut plan, existing, others)?;
    plan.assign_sequences(spec, &catalog.objects, existing, others);
    plan.apply_conversions(spec);
    plan.record_missing_tables(spec, existing);
    objects::plan_objects(&mut plan, spec, &catalog.objects, existing);
    finish_partitioning(plan, heaps, spec, writers)
}

/// Removes and returns the inventory and the notes of an inspection. The notes include its hazards.
fn take_findings(catalog: &mut Catalog) -> (Inventory, Notes) {
    let mut notes = Notes::default();
    notes.append(&mut catalog.notes);
    notes.extend(catalog.findings.hazards.iter().cloned());
    (std::mem::take(&mut catalog.findings.inventory), notes)
}

/// Returns the job with the filters of table partitions and shards, and the renames that follow from
/// its name rule or match existing tables.
fn with_derived_rules(
    spec: &JobSpec,
    catalog: &Catalog,
    others: &[TablePlan],
) -> Result<JobSpec, Failure> {
    let sources = Vec::from_iter(catalog.tables.iter().map(|table| &table.schema));
    let existing = catalog
        .there
        .as_ref()
        .map_or(&[][..], |existing| &existing.tables);
    let mut spec = spec.clone();
    scope::inherit_filters(&mut spec, catalog.source.engine, &sources, others)?;
    scope::add_shard_filters(&mut spec, catalog.source.engine, &sources, others)?;
    let engines = (catalog.source.engine, catalog.target.engine);
    let mut spec = naming::add_case_renames(&spec, &sources, existing, engines);
    if spec.name_rule.is_some() {
        // The `others` are mapped again, and their casts and accepted losses need their renames.
        let names = BTreeSet::from_iter(sources.iter().map(|table| table.full_name()));
        let rest = others.iter().map(|table| &table.source);
        let rest = Vec::from_iter(rest.filter(|table| !names.contains(&table.full_name())));
        spec = with_planned_rules(&spec, others, &rest);
        naming::check_name_rule(&spec, catalog, &rest)?;
    }
    Ok(spec)
}

/// Chooses hash classes, page ranges and table groups, which depend on the rest of the plan.
fn finish_partitioning(
    plan: Plan,
    heaps: HeapLayouts,
    spec: &JobSpec,
    writers: u32,
) -> Result<Plan, Failure> {
    let mut plan = hash_split::restrict_splits(plan, spec, writers);
    plan.adopt_shard_map(spec)?;
    if spec.shares_tables() {
        plan.record_shared_tables(spec);
    }
    let mut plan = check_partition_limit(heaps.split_by_pages(plan, spec, writers))?;
    plan.defer_cascades(spec, &BTreeSet::new());
    plan.restrict_deferred_splits();
    if spec.copies() {
        plan.order_cascading_copies(spec);
        plan.strategy.table_groups =
            table_groups::group_small_tables(&plan, spec.partition_bytes, writers);
    }
    Ok(plan)
}

/// Adapts each source table to the way it is read for the target engine.
fn prepare_canonical_reads(catalog: &mut Catalog, spec: &JobSpec) {
    let (from, to) = (catalog.source.engine, catalog.target.engine);
    for table in &mut catalog.tables {
        mapping::prepare_canonical_read(&mut table.schema, spec, from, to);
    }
}

/// Like [`transform_and_map`], but another engine's columns get the constraints of their domains, and
/// the lengths that constraints stand for. The plan's source tables stay as inspected, so that they can
/// be compared with later inspections.
fn map_with_domains(
    catalog: &mut Catalog,
    spec: &JobSpec,
    others: &[TablePlan],
    omitted: &mut Vec<Item>,
) -> Result<(table_schema::TransformedTables, MappedTables), Failure> {
    let from = catalog.source.engine;
    let is_domain = |object: &SchemaObject| object.kind == "domain";
    let has_domains = catalog.objects.iter().any(is_domain);
    let lengths = |table: &InspectedTable| checked_lengths(&table.schema, from);
    if from == catalog.target.engine
        || spec.has_earlier_defaults
        || (!has_domains && catalog.tables.iter().all(|table| lengths(table).is_empty()))
    {
        return transform_and_map(catalog, spec, others, omitted);
    }
    let mut inlined = catalog.clone();
    inlined.objects.retain(is_domain);
    for table in &mut inlined.tables {
        for (position, max) in lengths(table) {
            let max_chars = Some(max);
            table.schema.columns[position].canonical = CanonicalType::Text { max_chars };
        }
        from.dialect()
            .inline_domains(&mut table.schema, &inlined.objects);
    }
    let (mut shaping, mapped) = transform_and_map(&mut inlined, spec, others, omitted)?;
    shaping.tables = apply_rules(catalog, spec, others, &mut Vec::new())?.tables;
    Ok((shaping, mapped))
}

/// Applies the job's rules to the tables and maps the results to target definitions.
fn transform_and_map(
    catalog: &mut Catalog,
    spec: &JobSpec,
    others: &[TablePlan],
    omitted: &mut Vec<Item>,
) -> Result<(table_schema::TransformedTables, MappedTables), Failure> {
    // The first pass keeps generated columns, to detect one that would leak a masked value.
    let mut shaping = apply_rules(catalog, spec, others, omitted)?;
    let mut generated = None;
    if catalog.target.archive.is_some() {
        generated = Some(generated_columns::take_generation_expressions(
            catalog, shaping,
        ));
        shaping = apply_rules(catalog, spec, others, omitted)?;
    }
    let schemas: Vec<&TableSchema> = shaping.tables.iter().map(|table| &table.schema).collect();
    let mut mapped = map_among(catalog, &schemas, others, spec)?;
    if let Some(generated) = generated {
        generated.again(&mut mapped);
    }
    // Mapping does not see the native DDL that a rule has removed.
    let engine = catalog.source.engine;
    for (at, source) in catalog.tables.iter().enumerate() {
        if engine == catalog.target.engine
            && schemas[at].native_ddl.is_none()
            && !mapped.taken.contains(&mapped.tables[at].0.full_name())
            && let Some(omission) = mapping::omitted_inheritance(engine, &source.schema)
        {
            mapped.notes.push(omission.reason.clone());
            mapped.omissions.push(omission);
        }
    }
    Ok((shaping, mapped))
}

/// Returns a table's cell form. Existing target tables (`taken`) need canonical form, so that
/// values can be checked.
fn choose_cell_form(
    shape: &table_schema::TransformedTable,
    target: &TableSchema,
    taken: &BTreeSet<String>,
) -> CellForm {
    if taken.contains(&target.full_name()) {
        CellForm::Canonical
    } else {
        shape.form
    }
}

/// Applies the job's rules to the tables. Foreign keys to `others` get those tables' target names.
fn apply_rules(
    catalog: &Catalog,
    spec: &JobSpec,
    others: &[TablePlan],
    omitted: &mut Vec<Item>,
) -> Result<table_schema::TransformedTables, Failure> {
    if others.is_empty() && !spec.is_reload() && !spec.moves_database_of_server() {
        return table_schema::apply_to_tables(catalog, spec, &[], omitted);
    }
    let others = others.iter();
    let others: Vec<_> = others
        .map(|table| (&table.source, table.rule.as_ref()))
        .collect();
    table_schema::apply_to_tables(
        catalog,
        &with_applicable_rules(spec, catalog),
        &others,
        omitted,
    )
}

/// Takes the non-table objects to copy within one product, and adds notes for the others.
fn objects_to_migrate(
    catalog: &mut Catalog,
    spec: &JobSpec,
    notes: &mut Notes,
) -> Vec<SchemaObject> {
    let (from, to) = (&catalog.source, &catalog.target);
    if objects::is_other_product(from, to) {
        return Vec::new();
    }
    let objects = std::mem::take(&mut catalog.objects);
    let tables = Vec::from_iter(catalog.tables.iter().map(|table| &table.schema));
    let mut objects = table_schema::apply_to_objects(objects, &tables, spec, notes);
    if spec.has_fixed_tables() {
        // The objects already exist on the other side.
        objects.clear();
    }
    if spec.is_reload() {
        let needed = to.engine.facts().objects.are_needed_by_tables;
        objects.retain(|object| needed && object.stage == ObjectStage::BeforeTables);
    }
    objects
}

/// Maps `schemas` to target tables, taking existing tables and the already planned `others` into
/// account.
fn map_among(
    catalog: &Catalog,
    schemas: &[&TableSchema],
    others: &[TablePlan],
    spec: &JobSpec,
) -> Result<MappedTables, Failure> {
    let others = Vec::from_iter(others.iter().map(TablePlan::unconverted_rows));
    let (all, indexes) = merge_tables(schemas, &others);
    let nothing = ExistingObjects::default();
    let existing = catalog.there.as_deref().unwrap_or(&nothing);
    let sides = (&catalog.source, &catalog.target);
    let inspected = catalog.tables.iter().map(|table| &table.schema);
    let unshaped = inspected.map(|table| (table.full_name(), table)).collect();
    let mut mapped =
        mapping::map_planned_tables((&all, &unshaped), sides, existing, spec, !others.is_empty())?;
    let mut by_index: Vec<Option<_>> = mapped.tables.drain(..).map(Some).collect();
    let own = indexes.iter().filter_map(|index| by_index[*index].take());
    mapped.tables = own.collect();
    Ok(mapped)
}

/// Rejects a plan that has more partitions than a job may have.
fn check_partition_limit(plan: Plan) -> Result<Plan, Failure> {
    let partitions: u64 = plan
        .tables
        .iter()
        .map(|table| u64::from(table.split.n()))
        .sum();
    if partitions > u64::from(limits::PARTITIONS_MAX) {
        let what = format!(
            "the job needs {partitions} partitions, but the limit is {}: increase \
             --partition-size (chunk.partition_bytes)",
            limits::PARTITIONS_MAX
        );
        return Err(Failure::new(Code::JobFile, what));
    }
    Ok(plan)
}

/// Returns the job without the rules for tables that are not in `catalog`, which would fail
/// validation.
pub fn with_applicable_rules(spec: &JobSpec, catalog: &Catalog) -> JobSpec {
    let mut spec = spec.clone();
    let tables = catalog.tables.iter();
    let names: BTreeSet<String> = tables.map(|table| table.schema.full_name()).collect();
    spec.rules
        .retain(|rule| rule.is_shard_rule() || names.contains(&rule.table));
    spec
}

fn build_split(sample: KeySample, n: u32, seed: u64) -> TableSplit {
    if sample.key.columns.is_empty() || sample.bounds.is_empty() {
        return TableSplit::Whole;
    }
    let buckets = sample.bounds.len() as u32 + 1;
    let n = n.min(buckets);
    if let Some(hash) = sample.key.row_hash() {
        return TableSplit::Hashed(RowHash { classes: n, ..hash });
    }
    TableSplit::Bucketed {
        columns: sample.key.columns,
        bounds: sample.bounds,
        n,
        seed,
        dealt: true,
    }
}

/// Halves the key bounds repeatedly until they fit in one Raft log entry. This enlarges buckets and
/// possibly partitions.
pub fn thin_bounds(tables: &mut [InspectedTable]) {
    let bytes = |tables: &[InspectedTable]| -> usize {
        tables.iter().map(|table| table.key.bounds.bytes()).sum()
    };
    while bytes(tables) > limits::BOUND_BYTES_MAX {
        let mut thinned = false;
        for table in tables.iter_mut().filter(|table| table.key.bounds.len() > 1) {
            table.key.bounds.halve();
            thinned = true;
        }
        if !thinned {
            return;
        }
    }
}

/// Returns the number of buckets for which inspection should sample key bounds. A table worth
/// splitting gets at least one per worker slot.
pub fn buckets_wanted(bytes: u64, spec: &JobSpec, slots: u32) -> u32 {
    if bytes < spec.split_bytes_min {
        return 1;
    }
    let partitions = partition_count(bytes, spec.partition_bytes, spec.split_bytes_min, slots);
    let buckets = bucket_count(bytes, spec.bucket_bytes, partitions);
    buckets.clamp(1, u64::from(limits::BUCKETS_PER_TABLE_MAX)) as u32
}

/// Rewrites the plan's native DDL so that it keeps its meaning on the target's server version.
fn adapt_to_target_version(mut plan: Plan) -> Plan {
    let tables = plan.tables.iter_mut().map(|table| &mut table.target);
    let dialect = plan.target.engine.dialect();
    dialect.respell(&plan.target.version, tables.collect(), &mut plan.objects);
    plan
}

#[cfg(test)]
mod tests {
    use super::data_loss::PossibleLoss;
    use super::loss_acceptance::LossAcceptance;
    use super::*;
    use crate::schema::KeyBound;
    use crate::spec::job::Endpoint;
    use crate::spec::transform_rules::ColumnRule;

    fn sample(bounds: u32, bytes: usize) -> KeySample {
        let bound = |at: u32| KeyBound(vec![format!("{at:0bytes$}")]);
        KeySample::new(vec!["id".to_owned()], (0..bounds).map(bound).collect())
    }

    #[test]
    fn binary_copy_requires_built_in_types_and_new_tables() {
        let table = |types: &[&str]| -> TableSchema {
            let column = |(at, native): (usize, &&str)| {
                serde_json::json!({
                    "name": format!("c{at}"), "native_type": native, "canonical": {"type": "date"},
                    "nullable": true, "default": null, "auto_increment": false, "charset": null,
                    "collation": null, "generated": null
                })
            };
            let columns: Vec<_> = types.iter().enumerate().map(column).collect();
            let table = serde_json::json!({
                "name": "t", "columns": columns, "primary_key": [], "indexes": [],
                "foreign_keys": [], "auto_increment": null, "native_options": "",
                "rows_estimate": 1, "bytes_estimate": 1
            });
            serde_json::from_value(table).expect("a table")
        };
        let new = TargetMode::RequireEmpty;
        let plain = table(&[
            "integer",
            "timestamp(3) without time zone",
            "character varying(9)",
        ]);
        assert!(supports_binary_copy(new, &plain, &plain, Engine::Postgres));
        assert!(!supports_binary_copy(
            TargetMode::Append,
            &plain,
            &plain,
            Engine::Postgres
        ));
        for types in [
            &["integer[]"][..],
            &["integer", "public.mood"],
            &["\"char\""],
            &[],
        ] {
            let other = table(types);
            assert!(
                !supports_binary_copy(new, &other, &other, Engine::Postgres),
                "{types:?}"
            );
        }
        let (narrow, wide) = (table(&["integer"]), table(&["bigint"]));
        assert!(!supports_binary_copy(new, &narrow, &wide, Engine::Postgres));
    }

    #[test]
    fn bounds_are_thinned_until_they_fit_and_stay_in_order() {
        let schema: TableSchema = serde_json::from_str(
        r#"{"name": "t", "columns": [], "primary_key": [], "indexes": [], "foreign_keys": [],
            "auto_increment": null, "native_options": "", "rows_estimate": 1, "bytes_estimate": 1}"#,
    )
    .expect("a table");
        let table = |key| InspectedTable {
            schema: schema.clone(),
            key,
        };
        let mut few = [table(sample(100, 8))];
        thin_bounds(&mut few);
        assert_eq!(few[0].key.bounds.len(), 100);
        let mut many = [table(sample(300_000, 100)), table(sample(3, 8))];
        thin_bounds(&mut many);
        let left: Vec<KeyBound> = many[0].key.bounds.iter().collect();
        assert_eq!((left.len(), many[1].key.bounds.len()), (150_000, 1));
        assert!(left.windows(2).all(|two| two[0].0 < two[1].0));
    }

    /// If existing target tables have different names, the plan contains rename rules that the job does
    /// not.
    #[test]
    fn losses_accepted_later_use_source_names() {
        let facts = |engine, version: &str| EndpointFacts {
            archive: None,
            folds_names: false,
            engine,
            version: version.to_owned(),
            durable_prepare: true,
            writers_max: 1,
            has_unknown_encoding: false,
            schema: None,
        };
        let schema = serde_json::json!({
            "name": "Orders", "primary_key": [], "indexes": [], "foreign_keys": [], "auto_increment": null,
            "native_options": "", "rows_estimate": 1, "bytes_estimate": 1, "columns": [{
                "name": "placedAt", "native_type": "date", "canonical": {"type": "date"}, "nullable": true,
                "default": null, "auto_increment": false, "charset": null, "collation": null, "generated": null
            }]
        });
        let table = InspectedTable {
            schema: serde_json::from_value(schema).expect("a table"),
            key: KeySample::default(),
        };
        let catalog = Catalog {
            source: facts(Engine::Mysql, "8.4.0"),
            target: facts(Engine::Postgres, "17.0"),
            tables: vec![table],
            objects: Vec::new(),
            mark: None,
            log: None,
            there: None,
            notes: Vec::new(),
            servers: None,
            findings: Default::default(),
        };
        let mut spec = JobSpec::new(
            "j",
            Endpoint::new("mysql://u@h/a"),
            Endpoint::new("postgres://u@h/b"),
        );
        spec.rules = vec![TableRule {
            table: "Orders".to_owned(),
            rename: Some("orders".to_owned()),
            columns: vec![ColumnRule {
                column: "placedAt".to_owned(),
                rename: Some("placedat".to_owned()),
                ..ColumnRule::default()
            }],
            ..TableRule::default()
        }];
        let mut plan = build_plan(catalog, &spec, 0, 1).expect("a plan");
        spec.rules.clear();
        spec.accept = vec![LossAcceptance::conversion(
            Loss::ZeroDate,
            "Orders.placedAt".to_owned(),
        )];
        plan.accept_anew(&spec);
        let accepted = PossibleLoss {
            loss: Loss::ZeroDate,
            accepted: true,
        };
        let losses = &plan.tables[0].columns[0].losses;
        assert!(losses.contains(&accepted), "{losses:?}");
    }
}
