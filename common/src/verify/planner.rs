//! Plans a verification or repair job. It starts from the migration's plan, but uses the tables
//! that exist on the target instead of those that a migration would create.

use std::collections::{BTreeMap, BTreeSet};

use super::column_checks::is_stored_generated;
use super::{SchemaDifference, VerifyOptions, schema_diff};
use crate::base::error_code::{Code, Failure};
use crate::base::glob_pattern::Pattern;
use crate::base::limits::VERIFY_PARTS_MAX;
use crate::plan::data_loss::Loss;
use crate::plan::loss_acceptance::LossAcceptance;
use crate::plan::partitioner::TableSplit;
use crate::plan::{self, Plan, TablePlan, mapping, naming};
use crate::schema::counters::LaggingCounter;
use crate::schema::inventory::HIDDEN_KIND;
use crate::schema::table_index::TableIndex;
use crate::schema::{
    CanonicalType, Catalog, CellForm, Column, Engine, ExistingObjects, ObjectStage, SchemaObject,
    TableSchema, table_hierarchy,
};
use crate::spec::job::{FollowMode, JobPurpose, JobSpec, TargetMode, VerifyMode};
use crate::spec::transform_rules::ColumnRule;

/// Builds the plan of a verification or repair job. It fails only if a comparison would be
/// meaningless, as with a rule for an unknown column.
pub fn plan_verification(
    mut catalog: Catalog,
    spec: &JobSpec,
    seed: u64,
    slots: u32,
) -> Result<Plan, Failure> {
    let mut existing = catalog.there.take().unwrap_or_default();
    super::compared_columns::match_target_columns(&mut catalog, &mut existing, spec);
    let archive = catalog.target.archive.take();
    let lagging = std::mem::take(&mut catalog.findings.lagging_counters);
    let sources = Vec::from_iter(catalog.tables.iter().map(|table| &table.schema));
    let engines = (catalog.source.engine, catalog.target.engine);
    let spec = &spec.reading(&catalog.source);
    let spec = &naming::add_case_renames(spec, &sources, &existing.tables, engines);
    let options = verify_options(spec);
    let mut migration = equivalent_migration(spec);
    let is_same_flavor =
        engines.0 == engines.1 && !mapping::flavors_differ(&catalog.source, &catalog.target);
    let is_mapped = !is_same_flavor && archive.is_none();
    let mut plan = if is_mapped && (options.rows_only || options.ignores_schema) {
        migration.accept = applicable_acceptances(spec, &sources);
        plan_onto_existing(catalog, &existing, migration, &options, (seed, slots))?
    } else {
        plan::build_plan(catalog, &migration, seed, slots)?
    };
    // A verification takes the ownership of rows from its migration.
    plan.strategy.shared_tables.clear();
    // An archive is planned like a database, so that it is compared as stored rather than as it
    // would be written.
    plan.target.archive = archive;
    for table in &mut plan.tables {
        table.binary &= plan.target.archive.is_none();
    }
    let sides = ComparedEndpoints::from_plan(&plan);
    // The other notes describe what a copy omits, which is irrelevant here.
    let hidden = plan
        .strategy
        .inventory
        .omitted()
        .filter(|item| item.kind == HIDDEN_KIND);
    plan.notes = hidden.map(|item| item.note.clone()).collect();
    compare_schemas(&mut plan, spec, &existing, lagging);
    let filter = ColumnFilter::new(&options);
    filter.check(&options, &plan.tables)?;
    let mut tables = Vec::new();
    let by_name = TableIndex::new(&existing.tables);
    let names = &sides.target_engine.facts().names;
    for table in std::mem::take(&mut plan.tables) {
        let name = table.source.full_name();
        let Some(found) = by_name.find(&table.target, |left, right| names.alike(left, right))
        else {
            continue;
        };
        match adapt_to_target_table(table, found, spec, &filter, sides) {
            Ok(table) => tables.push(defer_uuid_split(table, &plan, spec)),
            // A table that cannot be compared must not be reported as equal.
            Err(why) => plan.schema_differences.push(SchemaDifference {
                object: name.clone(),
                kind: "table".to_owned(),
                name,
                expected: Some("a table whose rows can be compared".to_owned()),
                found: Some(format!("not compared: {why}")),
                is_target_only: false,
            }),
        }
    }
    plan.tables = tables;
    plan::objects::select_views_to_verify(&mut plan, spec, &existing);
    Ok(plan)
}

/// Plans with the types of the target's tables, for which the values were converted and rounded.
fn plan_onto_existing(
    mut catalog: Catalog,
    existing: &ExistingObjects,
    mut migration: JobSpec,
    options: &VerifyOptions,
    (seed, slots): (u64, u32),
) -> Result<Plan, Failure> {
    // After a cutover, a table that has stopped fitting must not prevent the comparison of the others.
    let fallback = (!options.rows_only).then(|| (catalog.clone(), migration.accepting_all()));
    if options.ignores_schema {
        migration
            .accept
            .push(LossAcceptance::implied(Loss::TypeCast));
    }
    migration.target_mode = TargetMode::Truncate;
    catalog.there = Some(Box::new(existing.clone()));
    match (plan::build_plan(catalog, &migration, seed, slots), fallback) {
        (Err(_), Some((catalog, lenient))) => plan::build_plan(catalog, &lenient, seed, slots),
        (planned, _) => planned,
    }
}

/// Returns the options with which a verification or repair job compares rows.
fn verify_options(spec: &JobSpec) -> VerifyOptions {
    match &spec.purpose {
        JobPurpose::Verify(options) => options.clone(),
        purpose => VerifyOptions {
            rows_only: matches!(purpose, JobPurpose::Repair(options) if options.rows_only),
            ..VerifyOptions::default()
        },
    }
}

/// Returns the job's accepted losses, except those for tables outside the comparison. Accepting
/// other losses would hide values that a narrower target column has changed.
fn applicable_acceptances(spec: &JobSpec, tables: &[&TableSchema]) -> Vec<LossAcceptance> {
    let mut names = BTreeSet::new();
    for table in tables {
        names.extend([table.name.clone(), table.full_name()]);
        names.extend(spec.rule_of(table).and_then(|rule| rule.rename.clone()));
    }
    let applies = |acceptance: &&LossAcceptance| {
        !acceptance.is_conversion()
            || acceptance.column.rsplit_once('.').is_none_or(|(table, _)| {
                let pattern = Pattern::stored(table);
                names.contains(table) || names.iter().any(|name| pattern.is_match(name))
            })
    };
    spec.accept.iter().filter(applies).cloned().collect()
}

/// Records the schema differences that the job reports.
fn compare_schemas(
    plan: &mut Plan,
    spec: &JobSpec,
    existing: &ExistingObjects,
    lagging: Vec<LaggingCounter>,
) {
    let same_flavor = ComparedEndpoints::from_plan(plan).same_flavor;
    plan.schema_differences = schema_diff::diff_schemas(
        &plan.target,
        same_flavor,
        &plan.tables,
        &plan.objects,
        existing,
    );
    ignore_expected_missing_objects(plan, spec);
    let options = verify_options(spec);
    if options.ignores_schema || options.rows_only {
        plan.schema_differences.retain(|difference| {
            difference.leaves_values_uncompared()
                && (options.rows_only || difference.kind == "table")
        });
    }
    if options.rows_only {
        plan.notes
            .push("only rows were compared, not the schemas".to_owned());
    }
    let surplus = extra_child_tables(plan, spec, existing);
    plan.schema_differences.extend(surplus);
    plan.schema_differences
        .extend(lagging.into_iter().map(counter_difference));
}

fn counter_difference(counter: LaggingCounter) -> SchemaDifference {
    SchemaDifference {
        object: counter.name.clone(),
        kind: LaggingCounter::KIND.to_owned(),
        name: counter.name,
        expected: Some(format!("next value {} or later", counter.required)),
        found: Some(format!("next value {}", counter.next)),
        is_target_only: false,
    }
}

/// Leaves the split of a large table with a UUID key to a worker, which can ask the server whether
/// key ranges would read its pages in random order.
fn defer_uuid_split(mut table: TablePlan, plan: &Plan, spec: &JobSpec) -> TablePlan {
    let first = table
        .source
        .primary_key
        .first()
        .and_then(|name| table.source.column(name));
    if first.is_some_and(|column| column.canonical == CanonicalType::Uuid)
        && part_count(plan, spec, &table) > 1
    {
        table.split = TableSplit::Whole;
    }
    table
}

/// Returns the number of tasks in which a table should be compared.
pub fn part_count(plan: &Plan, spec: &JobSpec, table: &TablePlan) -> u32 {
    let bytes = table.source.bytes_estimate;
    // An archive cannot select rows by a condition.
    let is_archived = plan.source.archive.is_some() || plan.target.archive.is_some();
    if is_archived || bytes <= spec.partition_bytes {
        return 1;
    }
    let parts = bytes.div_ceil((spec.partition_bytes / 2).max(1));
    parts.min(u64::from(VERIFY_PARTS_MAX)) as u32
}

/// Removes the plan's objects, and the differences for those that the target need not have yet.
fn ignore_expected_missing_objects(plan: &mut Plan, spec: &JobSpec) {
    let follows =
        matches!(&spec.purpose, JobPurpose::Verify(options) if options.following.is_some());
    // Empty databases and the defaults of databases are synced at the cutover.
    plan.schema_differences
        .retain(|diff| !follows || diff.kind != SchemaObject::DATABASE);
    // A CDC job creates these objects only on completion, because they would act on replicated
    // changes.
    let excused: BTreeSet<(String, String)> = std::mem::take(&mut plan.objects)
        .into_iter()
        .filter(|object| object.optional || (follows && object.stage == ObjectStage::AfterData))
        .map(|object| (object.kind, object.name))
        .collect();
    plan.schema_differences.retain(|diff| {
        diff.found.is_some() || !excused.contains(&(diff.kind.clone(), diff.object.clone()))
    });
}

/// Finds table partitions and child tables that exist only on the target. Their rows are visible
/// through a compared parent table, but would never be read.
fn extra_child_tables(
    plan: &Plan,
    spec: &JobSpec,
    existing: &ExistingObjects,
) -> Vec<SchemaDifference> {
    let engine = plan.target.engine;
    let planned: BTreeMap<String, &TablePlan> = { plan.tables.iter() }
        .map(|table| (table.target.full_name(), table))
        .collect();
    let parents = table_hierarchy::direct_parent_names(engine, &existing.tables);
    let surplus = |part: &TableSchema| {
        let name = part.full_name();
        let parent = parents
            .get(&name)?
            .iter()
            .find_map(|candidate| planned.get(candidate))?;
        let at_source = TableSchema {
            name: part.name.clone(),
            schema: parent.source.schema.clone(),
            ..TableSchema::default()
        };
        let (kind, found) = match part.member {
            Some(_) if plan.source.engine == engine && parent.source.member.is_some() => {
                ("partition", "a partition")
            }
            None if plan.source.engine == engine => ("inheritance", "a child table"),
            _ => return None,
        };
        let is_left_out = spec.excludes(&name) || spec.excludes(&at_source.full_name());
        (!planned.contains_key(&name) && !is_left_out).then(|| SchemaDifference {
            object: parent.source.full_name(),
            kind: kind.to_owned(),
            name,
            expected: None,
            found: Some(found.to_owned()),
            is_target_only: false,
        })
    };
    existing.tables.iter().filter_map(surplus).collect()
}

/// Returns the migration job whose result is being verified. It accepts every loss, because the row
/// comparison reveals any that occurred. It cannot reveal garbled text, so a repair writes none unasked.
pub(super) fn equivalent_migration(spec: &JobSpec) -> JobSpec {
    let mut accept = spec.accepting_all().accept;
    if spec.repair().is_some() {
        let garbles = |acceptance: &LossAcceptance| acceptance.loss == Loss::Utf8InLatin1;
        accept.retain(|acceptance| !garbles(acceptance));
        accept.extend(spec.accept.iter().filter(|stated| garbles(stated)).cloned());
    }
    JobSpec {
        purpose: spec.copying_purpose(),
        accept,
        follow: FollowMode::Off,
        verify: VerifyMode::None,
        from: None,
        ..spec.clone()
    }
}

/// The properties of source and target that determine whether a key range selects the same rows on
/// both.
#[derive(Clone, Copy)]
struct ComparedEndpoints {
    /// Whether source and target have the same engine and flavor.
    same_flavor: bool,
    source_engine: Engine,
    /// The engine of the target.
    target_engine: Engine,
    /// Whether either side is an archive. Its rows are unordered, so tables are compared without
    /// key ranges.
    archived: bool,
}

impl ComparedEndpoints {
    fn from_plan(plan: &Plan) -> ComparedEndpoints {
        ComparedEndpoints {
            same_flavor: plan.source.engine == plan.target.engine
                && !mapping::flavors_differ(&plan.source, &plan.target),
            source_engine: plan.source.engine,
            target_engine: plan.target.engine,
            archived: plan.source.archive.is_some() || plan.target.archive.is_some(),
        }
    }
}

/// Returns whether a table's partitions are also valid key ranges on the target.
pub fn ranges_apply_to_target(plan: &Plan, table: &TablePlan) -> bool {
    let columns: Vec<Column> = table.target.copied_columns().cloned().collect();
    is_aligned(table, &columns, ComparedEndpoints::from_plan(plan))
}

/// The patterns that select the columns to compare.
struct ColumnFilter<'a>(Vec<Pattern<'a>>);

impl ColumnFilter<'_> {
    fn new(options: &VerifyOptions) -> ColumnFilter<'_> {
        ColumnFilter(
            options
                .columns
                .iter()
                .map(|glob| Pattern::stored(glob))
                .collect(),
        )
    }

    /// Rejects patterns that match no column, which would make the verification vacuous.
    fn check(&self, options: &VerifyOptions, tables: &[TablePlan]) -> Result<(), Failure> {
        let matched = |glob: &Pattern<'_>| {
            tables.iter().any(|table| {
                let name = table.source.full_name();
                let columns = table.rows().columns.iter();
                let mut columns = columns
                    .filter(|column| column.generated.is_none() || is_stored_generated(column));
                columns.any(|column| glob.is_match(&format!("{name}.{}", column.name)))
            })
        };
        let globs = self.0.iter().zip(&options.columns);
        let unmatched: Vec<&str> = globs
            .filter(|(glob, _)| !matched(glob))
            .map(|(_, text)| text.as_str())
            .collect();
        if unmatched.is_empty() {
            Ok(())
        } else {
            let what = format!("no column of the source matches {}", unmatched.join(", "));
            Err(Failure::new(Code::NoTableMatches, what))
        }
    }

    fn selects(&self, table: &TableSchema, column: &str) -> bool {
        let name = format!("{}.{column}", table.full_name());
        self.0.is_empty() || self.0.iter().any(|glob| glob.is_match(&name))
    }
}

/// Finds a column by name, under the engine's case rules.
fn find_column<'a>(table: &'a TableSchema, name: &str, engine: Engine) -> Option<&'a Column> {
    let names = &engine.facts().names;
    let folded = |column: &&Column| names.alike(&column.name, name);
    let exact = table.column(name);
    exact.or_else(|| table.columns.iter().find(folded))
}

/// Adapts a table's plan to the existing target table, keeping the selected columns that both sides
/// have.
fn adapt_to_target_table(
    mut table: TablePlan,
    found: &TableSchema,
    spec: &JobSpec,
    filter: &ColumnFilter,
    sides: ComparedEndpoints,
) -> Result<TablePlan, String> {
    let expected: Vec<Column> = table.target.copied_columns().cloned().collect();
    let mut pairs = paired_columns(&table, &expected, found, filter, sides)?;
    super::compared_columns::compare_all_digits(&mut table, &mut pairs, sides.target_engine, spec);
    require_planned_conversions(&table, &pairs, spec, sides)?;
    if pairs.iter().any(Option::is_none) {
        without_unpaired(&mut table, &pairs)?;
    }
    let had_columns = !pairs.is_empty();
    let mut columns: Vec<Column> = pairs.into_iter().flatten().collect();
    if columns.is_empty() && had_columns {
        return Err("none of its columns exists on the target".to_owned());
    }
    let planned = |column: &Column| {
        let matching = expected
            .iter()
            .find(|planned| planned.name.eq_ignore_ascii_case(&column.name));
        matching.is_some_and(|planned| {
            planned.native_type == column.native_type && planned.charset == column.charset
        })
    };
    if !columns.iter().all(planned) {
        table.form = CellForm::Canonical;
    }
    use_rowid_alias(&mut table, sides.source_engine);
    if !is_aligned(&table, &columns, sides) {
        table.split = TableSplit::Whole;
    }
    for column in &table.rows().columns {
        if is_stored_generated(column)
            && filter.selects(&table.source, &column.name)
            && let Some(own) = find_column(found, &column.name, sides.target_engine)
        {
            columns.push(Column {
                generated: column.generated.clone(),
                ..own.clone()
            });
        }
    }
    table.target = TableSchema {
        columns,
        ..found.clone()
    };
    Ok(table)
}

/// Fails if the job's `using` clauses convert a column differently for its existing type than for the
/// planned one. Correct values would then differ, and a repair would overwrite them.
fn require_planned_conversions(
    table: &TablePlan,
    pairs: &[Option<Column>],
    spec: &JobSpec,
    sides: ComparedEndpoints,
) -> Result<(), String> {
    let (from, to) = (sides.source_engine, sides.target_engine);
    if to.facts().takes_any_value || (spec.casts.is_empty() && table.rule.is_none()) {
        return Ok(());
    }
    let rows = table.unconverted_rows();
    let origin = mapping::find_origin(spec, &rows);
    for ((row, planned), existing) in rows
        .copied_columns()
        .zip(table.target.copied_columns())
        .zip(pairs)
    {
        let clause = |target: &Column| {
            mapping::choose_converter(
                (from, to),
                (spec, &origin),
                (row, target),
                Some(&target.canonical),
                None,
            )?
            .clause()
        };
        if let Some(existing) = existing
            .as_ref()
            .filter(|existing| existing.canonical != planned.canonical)
            && clause(existing) != clause(planned)
        {
            return Err(format!(
                "its column {} has the type {}, which changes its conversion; use --rows-only or a cast",
                existing.name, existing.native_type
            ));
        }
    }
    Ok(())
}

/// Returns the target column to compare with each copied column, or `None` if it is missing or not
/// selected.
fn paired_columns(
    table: &TablePlan,
    expected: &[Column],
    found: &TableSchema,
    filter: &ColumnFilter,
    sides: ComparedEndpoints,
) -> Result<Vec<Option<Column>>, String> {
    let key = table.change_key();
    let mut pairs = Vec::new();
    for (column_of_rows, planned) in table.rows().copied_columns().zip(expected) {
        let name = &column_of_rows.name;
        let is_key = key.contains(name);
        let at_target = find_column(found, &planned.name, sides.target_engine);
        let existing = at_target.filter(|c| c.generated.is_none());
        if is_key && existing.is_none() {
            return Err(format!(
                "its key column {} is missing on the target",
                planned.name
            ));
        }
        // Hidden rowids are ignored, because rows without a key are compared as a multiset.
        let compared = is_key || (filter.selects(&table.source, name) && !planned.is_implicit);
        if compared && at_target.is_some() && existing.is_none() {
            return Err(format!(
                "its column {} is generated on the target",
                planned.name
            ));
        }
        pairs.push(existing.filter(|_| compared).cloned());
    }
    Ok(pairs)
}

/// Removes the columns without a counterpart. Fails for a table with a rule, which needs all its
/// columns.
fn without_unpaired(table: &mut TablePlan, pairs: &[Option<Column>]) -> Result<(), String> {
    let columns = table.rows().copied_columns().zip(pairs);
    let unpaired: Vec<String> = columns
        .filter(|(_, pair)| pair.is_none())
        .map(|(column, _)| column.name.clone())
        .collect();
    if table.rule.is_some() {
        return Err(format!(
            "a table with a rule needs all its columns, but these are missing or not \
             selected: {}",
            unpaired.join(", ")
        ));
    }
    for schema in std::iter::once(&mut table.source).chain(&mut table.shaped) {
        schema
            .columns
            .retain(|column| !unpaired.contains(&column.name));
    }
    let mut paired = pairs.iter().map(Option::is_some);
    table.columns.retain(|_| paired.next().unwrap_or(true));
    Ok(())
}

/// Replaces a split by rowid with one by the column that aliases it, which also exists on the other
/// side.
pub fn use_rowid_alias(table: &mut TablePlan, engine: Engine) {
    let [key] = table.source.primary_key.as_slice() else {
        return;
    };
    let is_number = engine.dialect().is_row_number(&table.source, key);
    if let (true, TableSplit::Bucketed { columns, .. }) = (is_number, &mut table.split)
        && let [column] = columns.as_mut_slice()
        && table.source.column(column).is_none()
    {
        column.clone_from(key);
    }
}

/// Returns whether a key range selects the same rows on both sides, which is required to compare a
/// table in parts.
fn is_aligned(table: &TablePlan, existing: &[Column], sides: ComparedEndpoints) -> bool {
    let TableSplit::Bucketed { columns, .. } = &table.split else {
        return false;
    };
    if sides.archived {
        return false;
    }
    columns.iter().all(|name| {
        let source = table.source.column(name);
        let target = unchanged_column_index(table, name).and_then(|index| existing.get(index));
        match (source, target) {
            (Some(source), Some(target)) => have_same_order(source, target, sides),
            _ => false,
        }
    })
}

/// Returns the position of a source column among the copied columns, unless it is dropped or its
/// values are changed.
pub(super) fn unchanged_column_index(table: &TablePlan, name: &str) -> Option<usize> {
    let name = match table.rule.as_ref().and_then(|rule| rule.of(name)) {
        Some(change) if change.drop || changes_values(change) => return None,
        Some(change) => change.rename.as_deref().unwrap_or(name),
        None => name,
    };
    table
        .rows()
        .copied_columns()
        .position(|column| column.name == name)
        .filter(|index| {
            table
                .columns
                .get(*index)
                .is_none_or(|verdict| !verdict.is_converted())
        })
}

/// Returns whether two columns sort alike on any servers of the plan's engines.
pub(super) fn has_same_order_by_definition(plan: &Plan, source: &Column, target: &Column) -> bool {
    have_same_order(source, target, ComparedEndpoints::from_plan(plan))
}

fn changes_values(change: &ColumnRule) -> bool {
    change.mask.is_some() || change.trim.is_some() || !change.null_if.is_empty()
}

fn have_same_order(source: &Column, target: &Column, sides: ComparedEndpoints) -> bool {
    let int = |column: &Column| matches!(column.canonical, CanonicalType::Int { .. });
    if int(source) && int(target) {
        return true;
    }
    let same = sides.same_flavor
        && source.native_type == target.native_type
        && source.charset == target.charset
        && source.collation == target.collation;
    same && sides.target_engine.dialect().orders_alike(source)
}
