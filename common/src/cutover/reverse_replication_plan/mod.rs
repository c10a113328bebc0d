//! Plans reverse replication by inverting a job's table and column mapping. The original source
//! keeps its column types, and replicated values are checked against them. Renames and row
//! filters are inverted; rules and casts that cannot be inverted are reported.

mod losses;

use std::collections::BTreeSet;

pub use self::losses::{check_reverse_plan, rounded_in_reverse};
pub use self::losses::{may_change_values, needs_rounding};
use super::{CutoverOptions, ReverseReplication, Side};
use crate::base::error_code::{Code, Failure};
use crate::base::id::{JobId, TableNo};
use crate::engine::type_name_parser;
use crate::plan::data_loss::{Fidelity, Loss};
use crate::plan::loss_acceptance::LossAcceptance;
use crate::plan::mapping::{find_source_cast, flavors_differ, needs_time_zone};
use crate::plan::preflight_result::{Check, CheckOutcome, CheckScope};
use crate::plan::{self, Plan, TablePlan, naming};
use crate::row::conversion::{CastClause, Zone};
use crate::schema::difference::origins_by_name;
use crate::schema::{
    Catalog, CdcAvailability, CellForm, Column, EndpointFacts, ExistingObjects, InspectedTable,
    KeySample, TableSchema,
};
use crate::spec::cast::Cast;
use crate::spec::job::JobPurpose;
use crate::spec::job::cast_settings::CASE_SENSITIVE;
use crate::spec::job::{
    DriftMode, DroppedTablePolicy, FollowMode, JobSpec, TargetMode, VerifyMode, exact_pattern,
};
use crate::spec::transform_rules::{ColumnRule, TableRule};

/// Maximum number of names listed in one message.
const SHOWN_MAX: usize = 10;
const DISABLE_REVERSE_REMEDY: &str = "to cut over without reverse replication or failback, add --no-reverse, or set \
     `reverse = false` under [cutover] in the job file";

/// Returns whether rows are converted during the copy, because of a different engine, rules or
/// casts.
pub fn converts_rows(plan: &Plan) -> bool {
    let mut tables = plan.tables.iter();
    !is_same_engine(plan)
        || tables.any(|table| table.form == CellForm::Canonical || table.shaped.is_some())
}

/// Returns whether reverse replication can also replicate schema changes: both sides must have the
/// same dialect, schemas and values, and the job must own the target's rows. Tables with renames or
/// casts are [exempt](TablePlan::is_exempt_from_mirroring).
pub fn can_mirror_schema(spec: &JobSpec, plan: &Plan) -> bool {
    // With another default schema, the target's unrelated tables would appear to be the source's.
    let moves_schema =
        plan.source.engine.facts().has_schemas && naming::default_schema_rename(spec).is_some();
    let has_same_values = if is_plain(spec) {
        !converts_rows(plan)
    } else {
        let is_replicable = |table: &TablePlan| {
            table.allows_mirroring()
                && (table.rule.is_none() || !spec.excludes(&table.target.full_name()))
        };
        spec.source_encoding.is_none()
            && is_same_engine(plan)
            && plan.tables.iter().all(is_replicable)
    };
    let has_same_names = spec.schema_map.is_empty()
        && !moves_schema
        && plan.source.folds_names == plan.target.folds_names;
    has_same_names
        && !spec.shares_tables()
        && !spec.is_sharded()
        && has_same_values
        && !flavors_differ(&plan.source, &plan.target)
}

fn is_plain(spec: &JobSpec) -> bool {
    spec.rules.is_empty() && !spec.has_type_casts()
}

fn is_same_engine(plan: &Plan) -> bool {
    plan.source.engine == plan.target.engine
}

/// Describes the rules, casts and conversions that prevent failback. A table that was excluded after
/// planning has none.
pub(crate) fn failback_obstacles(spec: &JobSpec, plan: &Plan) -> Vec<String> {
    let mut obstacles = Vec::new();
    for table in &plan.tables {
        let changes = irreversible_changes(table, plan);
        if !changes.is_empty() && !spec.excludes(&table.source.full_name()) {
            obstacles.extend(changes);
        }
    }
    if let Some(group) = plan
        .strategy
        .group
        .as_ref()
        .filter(|group| group.shared_side().is_some())
    {
        if !group.has_shards() {
            obstacles.push("no shard key assigns the merged rows to their sources".to_owned());
        } else if plan.copies_large_objects(spec) {
            obstacles.push("large objects have no shard key".to_owned());
        }
    }
    obstacles
}

fn check_obstacles(obstacles: &[String]) -> Option<Check> {
    let found = abbreviate_list(obstacles)?;
    let impact = "data that the job omits or changes cannot be replicated back to the source";
    Some(
        Check::failed("way-back", CheckScope::Both, Code::CutoverRefused, found)
            .means(impact)
            .fix(DISABLE_REVERSE_REMEDY),
    )
}

/// Returns a failed check for rules and casts that cannot be inverted, or for target tables in which
/// the job's rows cannot be told from others.
pub fn check_reversibility(spec: &JobSpec, plan: &Plan) -> Option<Check> {
    let irreversible = check_obstacles(&failback_obstacles(spec, plan));
    if irreversible.is_some() || !spec.shares_tables() || !plan.strategy.scopes_write_blocks {
        return irreversible;
    }
    let own = plan
        .tables
        .iter()
        .filter(|table| !plan.skips_reference_rows(table));
    let names = own.map(|table| table.source.full_name());
    let shared = Vec::from_iter(names.filter(|name| !plan.strategy.claimed_tables.contains(name)));
    let found = format!(
        "the job appends to {}, and no row filter tells its rows from the target's other rows",
        abbreviate_list(&shared)?
    );
    Some(
        Check::failed("way-back", CheckScope::Both, Code::CutoverRefused, found)
            .means("changes to the other rows would be replicated to the source too")
            .fix(DISABLE_REVERSE_REMEDY),
    )
}

/// Returns the filter that selects the job's rows on the target, if both sides can evaluate it.
fn inverse_filter(table: &TablePlan, plan: &Plan) -> Option<String> {
    table
        .source_predicate(plan.source.engine)
        .filter(|_| plan.strategy.scopes_write_blocks)?;
    table.target_predicate(plan.target.engine)?.cel()
}

/// Removes the reverse replication checks unless reverse replication is requested (`requested`).
/// Otherwise adds the remedy of disabling it to each one that failed.
pub fn filter_reverse_checks(found: &mut Vec<Check>, requested: bool) {
    let is_reverse = |check: &Check| check.name.starts_with("way-back-");
    found.retain(|check| requested || !is_reverse(check));
    for check in found {
        let has_remedy = check.fixes.iter().any(|fix| fix == DISABLE_REVERSE_REMEDY);
        if is_reverse(check) && check.grade == CheckOutcome::Failed && !has_remedy {
            check.fixes.push(DISABLE_REVERSE_REMEDY.to_owned());
        }
    }
}

fn irreversible_changes(table: &TablePlan, plan: &Plan) -> Vec<String> {
    let name = table.source.full_name();
    let mut found = Vec::new();
    if let Some(rule) = &table.rule {
        if rule.filter.is_some()
            && !plan.skips_reference_rows(table)
            && inverse_filter(table, plan).is_none()
        {
            found.push(format!("{name} has a row filter that cannot be inverted"));
        }
        for change in &rule.columns {
            let column = &change.column;
            if change.drop {
                found.push(format!("{name}.{column} is not copied"));
            } else if change.changes_values() {
                found.push(format!("values of {name}.{column} are changed by its rule"));
            }
        }
        let computed = rule.computed.iter();
        found.extend(computed.map(|added| format!("{name}.{} is a computed column", added.column)));
    }
    found.extend(table.irreversible_columns().map(|column| {
        format!(
            "the conversion of {name}.{} does not keep the source's notation",
            column.name
        )
    }));
    let lossy = { table.columns.iter() }.filter(|column| column.verdict == Fidelity::Lossy);
    found.extend(lossy.map(|column| {
        let (from, to) = (&column.from, &column.to);
        format!(
            "values of {name}.{} are changed by a cast ({from} to {to})",
            column.column
        )
    }));
    found
}

/// Joins the first few names and appends the number of remaining ones. Returns `None` for an empty
/// list.
pub(super) fn abbreviate_list(all: &[String]) -> Option<String> {
    let mut text = all.get(..all.len().min(SHOWN_MAX))?.join(", ");
    if all.len() > SHOWN_MAX {
        text.push_str(&format!(" and {} more", all.len() - SHOWN_MAX));
    }
    (!all.is_empty()).then_some(text)
}

/// Builds the specification of the job that replicates to the inactive side, for the tables
/// selected by `is_included`.
pub fn replication_job_spec(
    spec: &JobSpec,
    plan: &Plan,
    is_included: impl Fn(TableNo) -> bool,
    reverse: ReverseReplication,
) -> JobSpec {
    let tables = (0u32..).map(TableNo).zip(&plan.tables);
    let omitted = match &plan.strategy.group {
        Some(group) if group.leaves_to_primary(reverse.feeds) => plan.reference_tables(),
        _ => BTreeSet::new(),
    };
    let tables = tables.filter(|(no, _)| is_included(*no) && !omitted.contains(no));
    let tables: Vec<&TablePlan> = tables.map(|(_, table)| table).collect();
    let to_source = reverse.feeds == Side::Source;
    let name = if to_source { "reverse" } else { "forward" };
    let mut stream = JobSpec {
        name: format!("{}/{name}", spec.name),
        include: Vec::new(),
        exclude: Vec::new(),
        target_mode: TargetMode::Append,
        verify: VerifyMode::None,
        follow: FollowMode::Live,
        drift: DriftMode::Stop,
        dropped: DroppedTablePolicy::Keep,
        from: None,
        adopt: false,
        auto_resync: false,
        source_failovers: if to_source { 0 } else { spec.source_failovers },
        // The publication exists only on the source, and lacks tables that are reloaded there.
        publication: None,
        has_added_tables: false,
        large_objects: plan.copies_large_objects(spec),
        cutover: CutoverOptions::default(),
        purpose: JobPurpose::Reverse(reverse),
        ..plan.with_current_names(spec)
    };
    match (to_source, stream.mirrors_schema() && is_plain(spec)) {
        (true, true) => stream.exchange_ends(),
        (true, false) => invert_spec(&mut stream, plan, &tables),
        (false, true) => {}
        (false, false) => restrict_spec(&mut stream, plan, &tables),
    }
    // A column that is added after the cutover does not bring an extension to the original source.
    let source = plan.source.engine;
    let needs_extension = to_source && source.dialect().case_insensitive_type().is_some();
    let default = (needs_extension && source != plan.target.engine).then_some(CASE_SENSITIVE);
    if let Some(name) = spec.case_insensitive_type().or(default) {
        stream.set_case_insensitive_type(name);
    }
    if stream.mirrors_schema() {
        replicate_ddl(&mut stream, spec);
    }
    stream
}

/// Lets `stream`, which replicates a fixed list of tables for job `main`, apply schema changes.
pub fn replicate_ddl(stream: &mut JobSpec, main: &JobSpec) {
    stream.include.clone_from(&main.include);
    stream.exclude.clone_from(&main.exclude);
    if stream.fed_side().is_source() {
        stream.cutover.stop = main.cutover.stop.clone();
        if !main.include.is_empty() {
            let renamed = stream.rules.iter().map(|rule| exact_pattern(&rule.table));
            stream.include.extend(renamed);
        }
    }
    // Applications do not notice when reverse replication stops, so it never waits for the user.
    (stream.drift, stream.set_replica_identity) = (DriftMode::Apply, true);
}

/// Limits a job in the original direction to `tables`, which exist on both sides.
fn restrict_spec(stream: &mut JobSpec, plan: &Plan, tables: &[&TablePlan]) {
    let names: Vec<String> = { tables.iter() }
        .map(|table| table.source.full_name())
        .collect();
    stream.include = names.iter().map(|name| exact_pattern(name)).collect();
    let names = BTreeSet::from_iter(names);
    // A rule for a table that is no longer included would fail validation.
    stream
        .rules
        .retain(|rule| rule.is_shard_rule() || names.contains(&rule.table));
    if !stream.accept.is_empty() {
        for table in tables {
            table.carry_losses(
                stream,
                &table.source,
                &origins_by_name(&table.source, &table.source),
            );
        }
    }
    if stream.mirrors_schema() {
        confine_casts(stream, tables);
    }
    if let Some(reverse) = stream.reverse_mut() {
        reverse.unlike = tables
            .iter()
            .flat_map(|table| source_generated_columns(table))
            .collect();
    }
    if converts_rows(plan) {
        // The target's columns were created for these values, so their types are safe.
        stream.accept.push(LossAcceptance::implied(Loss::TypeCast));
    }
}

/// Replaces job-wide casts by rules for the converted `tables`, which exempts these from mirroring.
/// The other tables, and columns that are added to them, have the same types on both sides.
fn confine_casts(stream: &mut JobSpec, tables: &[&TablePlan]) {
    for table in tables
        .iter()
        .filter(|table| table.form == CellForm::Canonical)
    {
        let casts = Vec::from_iter(table.source.copied_columns().filter_map(|column| {
            let type_name = find_source_cast(stream, table.rule.as_ref(), &column.name, column);
            let target = table.target_column(&column.name)?;
            let verdict = table
                .columns
                .iter()
                .find(|verdict| verdict.column == target.name);
            let cast = Cast::new(
                type_name,
                verdict.and_then(|verdict| verdict.converter()?.clause()),
            );
            (cast != Cast::default()).then(|| (&column.name, cast.to_string()))
        }));
        let rule = stream.rule_mut(&table.source.full_name());
        for (column, cast) in casts {
            rule.column_mut(column).cast = Some(cast);
        }
    }
    stream.casts.clear();
    stream.sequences.clear();
}

fn invert_spec(stream: &mut JobSpec, plan: &Plan, tables: &[&TablePlan]) {
    let clauses = ReverseClauses::new(stream, plan, tables);
    stream.accept = losses::reverse_acceptances(stream, plan, tables);
    stream.exchange_ends();
    // Casts apply only to the forward direction; the source keeps its own types.
    stream.casts.clear();
    stream.sequences.clear();
    stream.source_encoding = None;
    let names = tables
        .iter()
        .map(|table| stored_target_table(table, plan).full_name());
    stream.include = names.map(|name| exact_pattern(&name)).collect();
    let rules = tables.iter().filter_map(|table| inverse_rule(table, plan));
    stream.rules = rules.collect();
    clauses.add_to(stream);
    if let Some(reverse) = stream.reverse_mut() {
        reverse.unlike = { tables.iter() }
            .flat_map(|table| columns_with_accepted_loss(table, plan))
            .collect();
    }
}

/// The `using` clauses that make reverse replication undo the job's conversions.
struct ReverseClauses {
    /// The job-wide zone, which also holds for columns that are added after the cutover.
    time_zone: Option<Zone>,
    /// The other clauses, each with its target table and column.
    columns: Vec<(String, String, CastClause)>,
}

impl ReverseClauses {
    fn new(spec: &JobSpec, plan: &Plan, tables: &[&TablePlan]) -> ReverseClauses {
        let of_type = || {
            spec.casts
                .iter()
                .find_map(|cast| cast.clause()?.into_time_zone())
        };
        let time_zone = spec.time_zone().or_else(of_type);
        let default = time_zone.clone().unwrap_or_else(Zone::utc);
        let mut columns = Vec::new();
        for table in tables {
            for ((name, target), verdict) in column_pairs(table).zip(&table.columns) {
                let Some(source) = table.source.column(name).filter(|_| !verdict.generated) else {
                    continue;
                };
                let is_zoned =
                    needs_time_zone((plan.source.engine, source), (plan.target.engine, target));
                let clause = verdict.converter().and_then(|converter| converter.clause());
                let clause = clause.or_else(|| is_zoned.then(|| CastClause::TimeZone(Zone::utc())));
                let is_default = |clause: &CastClause| matches!(clause, CastClause::TimeZone(zone) if *zone == default || (zone.is_utc() && default.is_utc()));
                if let Some(clause) = clause.filter(|clause| !is_default(clause)) {
                    columns.push((
                        stored_target_table(table, plan).full_name(),
                        target.name.clone(),
                        clause,
                    ));
                }
            }
        }
        ReverseClauses { time_zone, columns }
    }

    fn add_to(self, stream: &mut JobSpec) {
        if let Some(zone) = self.time_zone {
            stream.set_time_zone(zone);
        }
        for (table, column, clause) in self.columns {
            stream
                .rule_mut(&table)
                .column_mut(&column)
                .set_cast_clause(clause);
        }
    }
}

/// Returns the target table under the name that the server stores. A server configured to fold
/// names stores them in lower case; an engine that is always case-insensitive preserves their case.
fn stored_target_table(table: &TablePlan, plan: &Plan) -> TableSchema {
    let mut stored = table.target.clone();
    let names = &plan.target.engine.facts().names;
    if plan.target.folds_names && !names.folds_tables {
        stored.name = names.folded(&stored.name);
        stored.schema = stored.schema.map(|schema| names.folded(&schema));
    }
    stored
}

/// Pairs the source name of each copied column with its target column.
pub(super) fn column_pairs(table: &TablePlan) -> impl Iterator<Item = (&str, &Column)> {
    let rows = table.rows().copied_columns();
    rows.zip(table.target.copied_columns())
        .map(move |(row, target)| {
            let rule = { table.rule.as_ref() }.and_then(|rule| rule.behind(&row.name));
            let name = rule.map_or(&row.name, |rule| &rule.column);
            (name.as_str(), target)
        })
}

/// Returns the rule that maps a target table back to its source table, or `None` if no rule is
/// needed.
fn inverse_rule(table: &TablePlan, plan: &Plan) -> Option<TableRule> {
    let stored = stored_target_table(table, plan);
    let mut columns = Vec::new();
    for (index, (name, target)) in column_pairs(table).enumerate() {
        let verdict = table.columns.get(index);
        let drop = verdict.is_some_and(|verdict| verdict.generated);
        let rename = (name != target.name && !drop).then(|| name.to_owned());
        let is_converted = !drop && verdict.is_some_and(|verdict| verdict.conversion.is_some());
        let source = table.source.column(name).filter(|_| is_converted);
        let stored_as = source
            .and_then(|column| column.stored_as)
            .filter(|form| form.is_temporal());
        // The declared types of a dynamically typed source do not select the inverse conversion.
        let engine = plan.source.engine;
        let cast = source
            .filter(|_| engine.facts().takes_any_value)
            .and_then(|column| Some(engine.dialect().column(&table.source, &[], column)?.1));
        if drop || rename.is_some() || stored_as.is_some() || cast.is_some() {
            columns.push(ColumnRule {
                stored_as,
                cast,
                column: target.name.clone(),
                rename,
                // The source server generates this column's values.
                drop,
                ..ColumnRule::default()
            });
        }
    }
    let forward = table
        .rule
        .as_ref()
        .filter(|rule| rule.renames_in_expressions);
    // The columns that both sides compute are not among the copied ones.
    let all = table.target.columns.iter();
    for column in all.filter(|column| column.generated.is_some()) {
        let change = forward.and_then(|rule| rule.behind(&column.name));
        columns.extend(change.map(|change| ColumnRule {
            column: column.name.clone(),
            rename: Some(change.column.clone()),
            ..ColumnRule::default()
        }));
    }
    let added = table.target.columns.iter().skip(table.rows().columns.len());
    columns.extend(added.map(|column| ColumnRule {
        column: column.name.clone(),
        drop: true,
        ..ColumnRule::default()
    }));
    let rename = (stored.name != table.source.name).then(|| table.source.name.clone());
    // Between databases of the same engine, values are checked only in tables that have a rule.
    let is_changed = is_same_engine(plan) && table.form == CellForm::Canonical;
    let filter = inverse_filter(table, plan);
    (is_changed || filter.is_some() || rename.is_some() || !columns.is_empty()).then(|| TableRule {
        table: stored.full_name(),
        rename,
        filter,
        columns,
        renames_in_expressions: forward.is_some(),
        ..TableRule::default()
    })
}

/// Returns the non-key columns with an accepted loss. The source still holds their original values,
/// so the two sides may differ.
fn columns_with_accepted_loss(table: &TablePlan, plan: &Plan) -> Vec<(String, String)> {
    let (name, key) = (
        stored_target_table(table, plan).full_name(),
        table.change_key(),
    );
    let columns = column_pairs(table)
        .zip(table.rows().copied_columns())
        .zip(&table.columns);
    let changed =
        columns.filter(|((_, row), verdict)| verdict.loses_values() && !key.contains(&row.name));
    changed
        .map(|(((_, target), _), _)| (name.clone(), target.name.clone()))
        .collect()
}

/// Returns the columns that are generated on the source but ordinary on the target, where they hold
/// whatever applications wrote.
fn source_generated_columns(table: &TablePlan) -> Vec<(String, String)> {
    let columns = column_pairs(table).zip(&table.columns);
    let columns = columns.filter(|(_, verdict)| verdict.generated);
    columns
        .map(|((name, _), _)| (table.source.full_name(), name.to_owned()))
        .collect()
}

/// Converts a replication job's specification into one for a standalone verification, which skips
/// the columns that are known to differ.
pub fn verification_spec(mut stream: JobSpec) -> JobSpec {
    // In a verification, append would mean that the tables are shared.
    stream.target_mode = TargetMode::default();
    let excluded = stream.unlike_columns().to_vec();
    stream.purpose = JobPurpose::Migrate;
    for (table, column) in excluded {
        let columns = &mut stream.rule_mut(&table).columns;
        columns.retain(|rule| rule.column != column);
        columns.push(ColumnRule {
            column,
            drop: true,
            ..ColumnRule::default()
        });
    }
    stream
}

/// Predicts the reverse replication check from the job's plan alone, before the target tables
/// exist.
pub fn predict_reverse_check(spec: &JobSpec, plan: &Plan) -> Check {
    if let Some(closed) = check_reversibility(spec, plan) {
        return closed;
    }
    check_reverse_plan(predict_reverse_plan(spec, plan))
}

fn predict_reverse_plan(spec: &JobSpec, plan: &Plan) -> Result<Plan, Failure> {
    let reverse = ReverseReplication::new(JobId(0), 1, Side::Source);
    let stream = replication_job_spec(spec, plan, |_| true, reverse);
    let inspected = plan.tables.iter().map(|table| InspectedTable {
        schema: expected_target_table(table, plan),
        key: KeySample::default(),
    });
    let own = plan.tables.iter().map(|table| table.source.clone());
    let catalog = Catalog {
        source: plan.target.clone(),
        target: plan.source.clone(),
        tables: inspected.collect(),
        objects: Vec::new(),
        mark: None,
        log: Some(CdcAvailability::Usable),
        there: Some(Box::new(ExistingObjects {
            tables: own.collect(),
            objects: Vec::new(),
        })),
        notes: Vec::new(),
        servers: None,
        findings: Default::default(),
    };
    plan::build_plan(catalog, &stream, 0, 1)
}

/// Returns the target table as the target's catalog will describe it once it is created.
fn expected_target_table(table: &TablePlan, plan: &Plan) -> TableSchema {
    let mut expected = stored_target_table(table, plan);
    let EndpointFacts { engine, .. } = plan.target;
    for column in expected
        .columns
        .iter_mut()
        .filter(|_| !is_same_engine(plan))
    {
        if let Some(canonical) = type_name_parser::parse_canonical_type(engine, &column.native_type)
        {
            column.canonical = canonical;
        }
    }
    expected
}

#[cfg(test)]
pub(super) mod tests;
