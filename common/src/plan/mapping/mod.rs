//! Maps source tables and types to the target and gives each column a fidelity verdict. Unsupported
//! types, unaccepted losses and tables that cannot be created are reported together in one error.
//! Omissions that change no value become notes.
//!
//! All engine-specific knowledge comes from `Dialect`; this module generates no SQL.

mod accepted_losses;
pub mod case_insensitive;
pub mod casts;
mod checks_and_partial_indexes;
mod column_fidelity;
mod comments;
mod conversions;
mod existing_tables;
pub mod key_collation;
mod latin1_columns;
mod name_validation;
pub(super) mod patched_definition;
#[cfg(test)]
mod tests;
mod type_compatibility;
pub mod types_doc_page;
mod weakened_columns;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::casts::find_source_cast;
pub use self::casts::{TableOrigin, find_cast, find_origin, find_time_zone};
pub use self::column_fidelity::refresh_accepted_losses;
pub(crate) use self::conversions::{choose_converter, converted_default, is_duration};
pub use self::conversions::{has_unknown_encoding, needs_time_zone};
pub(crate) use self::existing_tables::find_existing_table;
use super::data_loss::{ColumnVerdict, Loss};
use super::loss_acceptance::LossAcceptance;
use super::naming;
use crate::base::error_code::{Code, Failure};
use crate::base::glob_pattern::Pattern;
pub use crate::engine::flavors_differ;

use crate::engine::mapping::column_defaults::map_default;
use crate::engine::mapping::indexes_and_keys::ReferencingTables;
use crate::engine::mapping::type_checks::add_type_checks;
use crate::engine::{MappingContext, MappingDiagnostics, type_name_parser};
use crate::schema::table_index::TableIndex;
use crate::schema::{
    CanonicalType, Column, ColumnDefault, EndpointFacts, Engine, ExistingObjects, Omission,
    TableSchema,
};
use crate::spec::job::JobSpec;

/// The result of [`map_tables`].
#[derive(Debug, Default)]
pub struct MappedTables {
    /// For each source table, the target table and its column verdicts. Copied columns keep their
    /// order.
    pub tables: Vec<(TableSchema, Vec<ColumnVerdict>)>,
    /// Notes about definitions that are omitted or adapted without changing any value.
    pub notes: Vec<String>,
    /// Full names of the target tables that already exist and keep their own column types.
    pub taken: BTreeSet<String>,
    /// The definitions that are omitted.
    pub omissions: Vec<Omission>,
}

/// Computes the target definition of each source table, to which [`prepare_canonical_read`] and the
/// job's rules have been applied. Within one engine, only rules and casts change the definition.
pub fn map_tables(
    sources: &[&TableSchema],
    source: &EndpointFacts,
    target: &EndpointFacts,
    spec: &JobSpec,
) -> Result<MappedTables, Failure> {
    let existing = ExistingObjects::default();
    map_planned_tables(
        (sources, &BTreeMap::new()),
        (source, target),
        &existing,
        spec,
        false,
    )
}

/// Like [`map_tables`], but adopts the definitions of tables that already exist on the target. `unshaped`
/// has the source tables before the rules, by full name.
/// With `is_replan`, the columns of the job's accepted losses may have been dropped or renamed.
pub(super) fn map_planned_tables(
    (sources, unshaped): (&[&TableSchema], &BTreeMap<String, &TableSchema>),
    (source, target): (&EndpointFacts, &EndpointFacts),
    existing: &ExistingObjects,
    spec: &JobSpec,
    is_replan: bool,
) -> Result<MappedTables, Failure> {
    let context = MappingContext {
        from: source.engine,
        to: target.engine,
        version: &target.version,
        folds_names: target.folds_names,
        onto: false,
    };
    let mut mapping = MappingDiagnostics::default();
    check_patterns(spec, &mut mapping);
    case_insensitive::validate(&context, spec, &mut mapping);
    let mut tables: Vec<TableSchema> = if context.from == context.to {
        map_tables_within_engine(sources, (source, target), &context, spec, &mut mapping)
    } else {
        map_across_engines(sources, &context, spec, &mut mapping)
    };
    let default = naming::default_schema(&spec.target);
    name_validation::validate_names(&tables, &context, default.as_deref(), &mut mapping);
    let existing = &TableIndex::new(&existing.tables);
    plan_storage_engines(&mut tables, existing, (source, target), spec, &mut mapping);
    report_engine_features(sources, &tables, (source, target), &mut mapping);
    let (mut verdicts, mut taken, mut converted) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    let mut matcher = accepted_losses::AcceptanceMatcher::new(spec);
    let has_implied_losses =
        spec.accept.iter().any(LossAcceptance::is_implied) || spec.rounds_in_reverse();
    for (from, to) in sources.iter().zip(&mut tables) {
        let origin = find_origin(spec, from);
        let onto = needs_existing_definition(&origin, to, existing, (source, target))
            && existing_tables::adopt_existing_table(to, existing, target, spec, &mut mapping);
        taken.extend(onto.then(|| to.full_name()));
        let context = MappingContext { onto, ..context };
        case_insensitive::note_differences(from, to, origin.rule, &context, &mut mapping);
        weakened_columns::report((from, to), &origin, &context, spec, &mut mapping);
        let pair = column_fidelity::TablePair {
            context,
            spec,
            source,
            unshaped: unshaped.get(&origin.full_name).copied(),
            from,
            to,
            origin,
        };
        let columns = pair.verdicts(&mut matcher, &mut mapping);
        converted.extend(settle_defaults(&context, from, to, &columns));
        // An implied loss may affect no value, so it cannot conflict with an existing column.
        if !(onto && has_implied_losses) {
            allow_nulls_for_losses(to, &columns, &context, &mut mapping);
        }
        verdicts.push(columns);
    }
    weakened_columns::report_shared_sequences(sources, &tables, &context, spec, &mut mapping);
    withdraw_omitted_defaults(&converted, &mut mapping);
    rename_native_schemas(&mut tables, &context, spec);
    // Reverse and reload jobs inherit accepted losses, whose columns may be dropped or renamed.
    if !spec.has_parent() && !is_replan && !has_implied_losses {
        mapping.spec.extend(matcher.unused());
    }
    Ok(MappedTables {
        omissions: std::mem::take(&mut mapping.omissions),
        notes: notes_or_failure(mapping)?,
        tables: tables.into_iter().zip(verdicts).collect(),
        taken,
    })
}

/// Applies the job's schema mappings to the native DDL, which only the same engine uses.
fn rename_native_schemas(tables: &mut [TableSchema], context: &MappingContext<'_>, spec: &JobSpec) {
    if context.from == context.to && !spec.schema_map.is_empty() {
        let renames = naming::schema_renames(spec);
        for table in tables {
            context.to.dialect().rename_schemas(table, &renames);
        }
    }
}

/// Adjusts a source table, before rules are applied, for reading in canonical form, and returns
/// no notes. Across engines, generated columns become ordinary ones until the plan decides which of
/// them the target computes. An untyped column takes the type of its cast.
pub fn prepare_canonical_read(
    table: &mut TableSchema,
    spec: &JobSpec,
    from: Engine,
    to: Engine,
) -> Vec<String> {
    let rule = spec.rule_of(table);
    for column in &mut table.columns {
        if from != to
            && let Some(generated) = column.generated.take()
        {
            column.default = versioning_default(&generated.expression, &column.canonical);
        }
        if let Some(form) =
            rule.and_then(|rule| conversions::stated_form(rule, &column.name, (from, to)))
        {
            column.stored_as = Some(form);
            if from.facts().takes_any_value {
                column.canonical = conversions::dynamic_read_type(form, &column.canonical);
            }
        }
        let cast = casts::find_source_cast(spec, rule, &column.name, column);
        if let (CanonicalType::Any, Some(cast)) = (&column.canonical, cast)
            && let Some(canonical) = type_name_parser::parse_canonical_type(to, cast)
        {
            column.canonical = canonical;
        }
    }
    Vec::new()
}

/// Returns the default that stands in for a system versioning column, which applications omit from
/// their inserts. Such a column holds a time or a transaction ID.
fn versioning_default(expression: &str, canonical: &CanonicalType) -> Option<ColumnDefault> {
    let literal = match (expression, canonical) {
        ("ROW START", &CanonicalType::Timestamp { fraction }) => {
            return Some(ColumnDefault::CurrentTimestamp {
                fraction,
                on_update: false,
            });
        }
        ("ROW END", CanonicalType::Timestamp { .. }) => "2038-01-19 03:14:07.999999",
        ("ROW START", _) => "0",
        ("ROW END", _) => "9223372036854775807",
        _ => return None,
    };
    Some(ColumnDefault::Literal(literal.to_owned()))
}

/// Returns whether a table takes the definition of an existing one. Within one engine, it does only if
/// a rule changed it, or if the application defined it differently for another flavor.
fn needs_existing_definition(
    origin: &TableOrigin<'_>,
    table: &TableSchema,
    existing: &TableIndex<'_>,
    (source, target): (&EndpointFacts, &EndpointFacts),
) -> bool {
    source.engine != target.engine
        || (origin.rule.is_some() && table.member.is_none())
        || (flavors_differ(source, target)
            && existing_tables::existing_table_differs(table, existing, target))
}

/// Decides which non-transactional tables keep their storage engine. A backup leaves that to the restore.
fn plan_storage_engines(
    tables: &mut [TableSchema],
    existing: &TableIndex<'_>,
    (source, target): (&EndpointFacts, &EndpointFacts),
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) {
    for table in tables.iter_mut().filter(|table| table.non_transactional) {
        if source.engine != target.engine {
            table.native_key = None;
        } else if target.archive.is_none() {
            let found = find_existing_table(table, existing, target);
            let is_wanted = spec.keeps_storage_engines()
                || spec.is_reverse()
                || found.is_some_and(|found| found.non_transactional);
            let dialect = target.engine.dialect();
            dialect.plan_storage_engine(table, is_wanted, (source, target), mapping);
        }
    }
}

/// Reports the tables that behave differently without their storage engine.
fn report_engine_features(
    sources: &[&TableSchema],
    tables: &[TableSchema],
    (source, target): (&EndpointFacts, &EndpointFacts),
    mapping: &mut MappingDiagnostics,
) {
    for (from, to) in sources.iter().zip(tables) {
        if !from.non_transactional || to.keeps_storage_engine() || target.archive.is_some() {
            continue;
        }
        let (name, options) = (
            from.full_name(),
            from.native_key.as_deref().unwrap_or_default(),
        );
        if !source.engine.dialect().merged_tables(from).is_empty() {
            let note = format!(
                "MERGE table {name} becomes an ordinary table, which does not show later changes of \
                 its members; or exclude it with -x, and create it after the copy"
            );
            mapping.omit(Omission::new("MERGE engine of", &name, options, note));
        } else if from
            .counter_column()
            .is_some_and(|column| !from.has_index_on(&column.name))
        {
            let note = format!(
                "table {name} gets one counter instead of one for each value of the preceding key \
                 columns; on MySQL or MariaDB, ?storage-engine=keep in the target URL keeps them"
            );
            mapping.omit(Omission::new("per-group counter of", &name, options, note));
        }
    }
}

/// Converts the defaults of a new table. Returns the full names of the columns whose default was
/// converted, is a zero date whose loss is accepted, or is the existing table's own.
fn settle_defaults(
    context: &MappingContext<'_>,
    source: &TableSchema,
    target: &mut TableSchema,
    verdicts: &[ColumnVerdict],
) -> Vec<String> {
    let mut names: Vec<String> = if context.onto {
        let pairs = source.columns.iter().zip(&target.columns);
        let defaulted = pairs.filter(|(_, own)| own.default.is_some());
        defaulted.map(|(column, _)| column.name.clone()).collect()
    } else {
        conversions::convert_defaults(context.from, source, target, verdicts)
    };
    for verdict in verdicts {
        let default = source
            .column(&verdict.column)
            .and_then(|column| column.default.as_ref());
        let mut losses = verdict.losses.iter();
        if matches!(default, Some(ColumnDefault::Literal(text)) if text.starts_with("0000-00-00"))
            && losses.any(|loss| loss.accepted && loss.loss == Loss::ZeroDate)
        {
            names.push(verdict.column.clone());
        }
    }
    let table = source.full_name();
    Vec::from_iter(names.iter().map(|name| format!("{table}.{name}")))
}

/// Withdraws the reports of the defaults that [`settle_defaults`] has returned.
fn withdraw_omitted_defaults(columns: &BTreeSet<String>, mapping: &mut MappingDiagnostics) {
    let is_converted =
        |omission: &mut Omission| omission.kind == "default" && columns.contains(&omission.name);
    let withdrawn = mapping.omissions.extract_if(.., is_converted);
    let notes = BTreeSet::from_iter(withdrawn.map(|omission| omission.reason));
    mapping.notes.retain(|note| !notes.contains(note));
}

/// Maps tables to a server of the same engine, which may have another flavor.
fn map_tables_within_engine(
    sources: &[&TableSchema],
    (source, target): (&EndpointFacts, &EndpointFacts),
    context: &MappingContext<'_>,
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) -> Vec<TableSchema> {
    let mut mapped: Vec<TableSchema> = sources
        .iter()
        .map(|table| map_within_engine(table, source, spec, mapping))
        .collect();
    name_validation::map_schemas(sources, &mut mapped, context, spec, mapping);
    let dialect = context.to.dialect();
    dialect.translate(&mut mapped, source, target, mapping);
    checks_and_partial_indexes::map_check_constraints(sources, &mut mapped, context, spec, mapping);
    mapped
}

/// Maps a table within one engine by applying only its casts. A table with a cast, or a rule other
/// than a filter, is created from its column metadata instead of native DDL.
fn map_within_engine(
    source: &TableSchema,
    facts: &EndpointFacts,
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) -> TableSchema {
    let engine = facts.engine;
    let mut table = source.clone();
    let origin = find_origin(spec, source);
    let mut changed = origin.rule.is_some_and(|rule| {
        !rule.only_filters() || (source.member.is_some() && spec.target.is_archive())
    });
    for column in &mut table.columns {
        let encoding = conversions::choose_encoding(spec, facts, &origin, column);
        if let Some(cast) = find_cast(spec, &origin, column) {
            casts::apply_cast(column, cast, engine, mapping, source);
            changed = true;
        } else if let Some(native) = stated_type(engine, source, &origin, column) {
            casts::apply_cast(column, &native, engine, mapping, source);
            changed = true;
        }
        if encoding.is_some_and(|encoding| encoding.is_read_as_latin1)
            && matches!(column.canonical, CanonicalType::Text { .. })
        {
            (column.charset, column.collation) = engine.dialect().text_column(0, false).1.unzip();
            changed = true;
        }
    }
    if changed {
        table.native_ddl = None;
        if source.member.is_some() {
            mapping.tables.push(format!(
                "{}: rules and casts are not supported on partitioned tables when source and \
                 target use the same engine, except for a row filter outside a backup",
                source.full_name()
            ));
        }
        if let Some(omission) = omitted_inheritance(engine, source) {
            mapping.omit(omission);
        }
    }
    table
}

/// Describes the parents that a child table loses if it is not created from its native DDL.
pub(super) fn omitted_inheritance(engine: Engine, source: &TableSchema) -> Option<Omission> {
    let inheritance = engine.dialect().kin(source);
    let inheritance = inheritance.filter(|inheritance| !inheritance.parents.is_empty())?;
    let note = format!(
        "{} inherits from {}: because of its rule or cast it becomes a standalone table on the \
         target, and queries on the parent will not include its rows",
        inheritance.name,
        inheritance.parents.join(", ")
    );
    let definition = source.native_ddl.as_deref().unwrap_or_default();
    Some(Omission::new(
        "parent of",
        &source.full_name(),
        definition,
        note,
    ))
}

/// Returns the native type that a rule's `stored_as` implies within one engine.
fn stated_type(
    engine: Engine,
    table: &TableSchema,
    origin: &TableOrigin<'_>,
    column: &Column,
) -> Option<String> {
    let stated = origin.column_rule(&column.name)?.stored_as;
    if stated.is_none() || engine.facts().takes_any_value {
        return None;
    }
    let denoted = Column {
        canonical: conversions::denoted_type(engine, column)?,
        ..column.clone()
    };
    Some(engine.dialect().column(table, &[], &denoted)?.1)
}

/// Maps tables to a different engine.
fn map_across_engines(
    sources: &[&TableSchema],
    context: &MappingContext<'_>,
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) -> Vec<TableSchema> {
    let referring = ReferencingTables::new(sources);
    let mut mapped = sources
        .iter()
        .map(|source| map_columns(source, &referring, context, spec, mapping))
        .collect::<Vec<_>>();
    name_validation::map_schemas(sources, &mut mapped, context, spec, mapping);
    case_insensitive::assign_types(sources, &mut mapped, context, spec);
    for (source, table) in sources.iter().zip(&mut mapped) {
        checks_and_partial_indexes::map_partial_indexes(source, table, context, spec, mapping);
        context.from.dialect().left_out(source, mapping);
    }
    finish_tables(sources, &mut mapped, context, spec, mapping);
    checks_and_partial_indexes::map_check_constraints(sources, &mut mapped, context, spec, mapping);
    case_insensitive::add_length_checks(&mut mapped, context.to);
    if !spec.has_earlier_defaults {
        for (source, table) in sources.iter().zip(&mut mapped) {
            add_type_checks(source, table, context);
        }
    }
    comments::map_comments(&mut mapped, context.to, mapping);
    mapped
}

/// Adapts keys, defaults and names. A dialect knows no time zones, so the defaults of the columns that
/// have one are mapped here.
fn finish_tables(
    sources: &[&TableSchema],
    tables: &mut [TableSchema],
    context: &MappingContext<'_>,
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) {
    let mut withheld = Vec::new();
    for (no, (source, table)) in sources.iter().zip(tables.iter_mut()).enumerate() {
        let zones = conversions::time_zones(context, spec, source, table);
        for (position, (from, to)) in source.columns.iter().zip(&mut table.columns).enumerate() {
            if let Some(default) = to.default.take_if(|_| zones.contains_key(&from.name)) {
                withheld.push((no, (position, default), zones.clone()));
            }
        }
    }
    context
        .to
        .dialect()
        .finish(sources, tables, context, mapping);
    for (no, default, zones) in withheld {
        map_default(
            default,
            sources[no],
            &mut tables[no],
            &zones,
            context,
            mapping,
        );
    }
}

/// Returns the table with its columns mapped to target types. Keys and defaults are not yet
/// adapted.
fn map_columns(
    source: &TableSchema,
    referring: &ReferencingTables<'_>,
    context: &MappingContext<'_>,
    spec: &JobSpec,
    mapping: &mut MappingDiagnostics,
) -> TableSchema {
    let (origin, referring) = (find_origin(spec, source), referring.to(source));
    let mut table = source.clone();
    table.native_ddl = None;
    table.native_options = String::new();
    table.member = None;
    for column in &mut table.columns {
        // A generated column that was not converted to an ordinary one earlier has no values to
        // copy.
        column.generated = None;
        column.charset = None;
        column.collation = None;
        if let Some(cast) = find_cast(spec, &origin, column) {
            casts::apply_cast(column, cast, context.to, mapping, source);
            continue;
        }
        if let Some(denoted) = conversions::denoted_type(context.from, column) {
            column.canonical = denoted;
        } else if let CanonicalType::Int { .. } = column.canonical {
            // Use the range that the source can actually store, which may exceed the declared type.
            column.canonical = context.from.dialect().held(&column.canonical);
        }
        let dialect = context.to.dialect();
        let mapped = if spec.has_earlier_defaults {
            dialect.earlier_column(source, referring, column)
        } else {
            dialect.column(source, referring, column)
        };
        match mapped {
            Some((canonical, native)) => {
                column.canonical = canonical;
                column.native_type = native;
            }
            None => report_unsupported_type(source, column, context.to, mapping),
        }
    }
    column_fidelity::mark_wide_numbers(&mut table, context.to, spec);
    table
}

/// Makes a column nullable if an accepted loss replaces its values with NULL.
fn allow_nulls_for_losses(
    table: &mut TableSchema,
    verdicts: &[ColumnVerdict],
    context: &MappingContext<'_>,
    mapping: &mut MappingDiagnostics,
) {
    let mut freed = Vec::new();
    for verdict in verdicts {
        let mut losses = verdict.losses.iter();
        let becomes_null = losses.any(|loss| loss.accepted && loss.loss.leaves_null());
        let in_key = table.primary_key.contains(&verdict.column);
        let columns = table.columns.iter_mut();
        for column in columns.filter(|column| column.name == verdict.column) {
            if becomes_null && !column.nullable && !in_key {
                column.nullable = true;
                freed.push(column.name.clone());
            }
        }
    }
    if !freed.is_empty() && context.onto {
        let name = table.full_name();
        let what = format!(
            "target table {name} does not allow NULL in {}, but an accepted loss replaces \
             values with NULL",
            freed.join(", ")
        );
        mapping.differing.push(what);
        let fix =
            format!("remove the NOT NULL constraint from these columns of {name} on the target");
        mapping.fixes.insert(fix);
    } else if !freed.is_empty() {
        mapping.notes.push(format!(
            "{}: NOT NULL is removed from {} on the target, because an accepted loss replaces \
             values with NULL",
            table.full_name(),
            freed.join(", ")
        ));
    }
}

/// Returns the notes, or one failure that lists all mapping errors.
fn notes_or_failure(mapping: MappingDiagnostics) -> Result<Vec<String>, Failure> {
    let found = [
        (Code::UnsupportedType, mapping.types),
        (Code::UnsupportedTable, mapping.tables),
        (Code::TargetDiffers, mapping.differing),
        (Code::LossNotAccepted, mapping.losses),
        (Code::RuleInvalid, mapping.spec),
    ];
    let Some(first) = found.iter().find(|(_, problems)| !problems.is_empty()) else {
        return Ok(mapping.notes);
    };
    let code = first.0;
    let problems: Vec<String> = found.into_iter().flat_map(|(_, found)| found).collect();
    let failure = Failure::new(code, problems.join("; "));
    Err(mapping.fixes.into_iter().fold(failure, Failure::fix))
}

/// Records that the target has no type for the column.
fn report_unsupported_type(
    table: &TableSchema,
    column: &Column,
    to: Engine,
    mapping: &mut MappingDiagnostics,
) {
    let name = format!("{}.{}", table.full_name(), column.name);
    mapping.types.push(format!(
        "{name} ({}) has no equivalent type in {}",
        match column.native_type.as_str() {
            "" => "no declared type",
            declared => declared,
        },
        to.title()
    ));
    mapping.fixes.insert(format!(
        "add a `cast` or `drop` rule for {name} to the job file, or exclude the table with -x"
    ));
}

/// Refuses invalid patterns that an older version let into the Raft log: an exclusion must not be ignored.
fn check_patterns(spec: &JobSpec, mapping: &mut MappingDiagnostics) {
    for (path, text) in spec.patterns() {
        if !Pattern::stored(text).is_valid()
            && let Err(error) = Pattern::parse(text)
        {
            mapping.spec.push(format!("{path}: {error}"));
        }
    }
}
