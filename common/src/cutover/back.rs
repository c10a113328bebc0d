//! Plans reverse replication by inverting a job's table and column mapping. The original source
//! keeps its column types, and replicated values are checked against them. Renames are inverted;
//! rules and casts that cannot be inverted are reported.

use crate::check::{Check, End, Grade};
use crate::code::{Code, Failure};
use crate::cutover::{CutoverOptions, Reverse, Side};
use crate::engine::spelling;
use crate::fidelity::{Acceptance, Loss, Verdict};
use crate::id::{JobId, TableNo};
use crate::job::{DriftMode, Dropped, FollowMode, JobSpec, TargetMode, VerifyMode, only};
use crate::plan::{self, Plan, TablePlan};
use crate::rules::{ColumnRule, TableRule};
use crate::schema::{
    Catalog, CellForm, Column, EndpointFacts, InspectedTable, KeySample, LogFacts, TableSchema,
    There,
};

/// Maximum number of names listed in one message.
const SHOWN_MAX: usize = 10;
const WITHOUT: &str = "to cut over without reverse replication or failback, set `reverse = false` under \
     [cutover] in the job file and run `sterna apply -f FILE`";
/// Losses that affect only rare values. The check lists them without raising a warning.
const EXOTIC: [Loss; 7] = [
    Loss::ZeroDate,
    Loss::DateRange,
    Loss::NulInText,
    Loss::NotANumber,
    Loss::NegativeZero,
    Loss::StorageClass,
    Loss::InvalidText,
];

/// Returns whether rows are converted during the copy, because of a different engine, rules or
/// casts.
pub fn is_mapped(plan: &Plan) -> bool {
    let mut tables = plan.tables.iter();
    !is_alike(plan) || tables.any(|table| table.form == CellForm::Canonical)
}

fn is_alike(plan: &Plan) -> bool {
    plan.source.engine == plan.target.engine
}

/// Returns a failed check that lists the rules and casts that cannot be inverted, or `None` if
/// there are none.
pub fn closed(plan: &Plan) -> Option<Check> {
    let one_way: Vec<String> = plan.tables.iter().flat_map(one_way).collect();
    let found = shown(&one_way)?;
    let means = "data that the job omits or changes cannot be replicated back to the source";
    Some(
        Check::failed("way-back", End::Both, Code::CutoverRefused, found)
            .means(means)
            .fix(WITHOUT),
    )
}

/// Removes the reverse replication checks unless reverse replication is requested (`asked`).
/// Otherwise adds the remedy of disabling it to each one that failed.
pub fn only_where_asked(found: &mut Vec<Check>, asked: bool) {
    let is_of_it = |check: &Check| check.name.starts_with("way-back-");
    found.retain(|check| asked || !is_of_it(check));
    for check in found {
        let is_said = check.fixes.iter().any(|fix| fix == WITHOUT);
        if is_of_it(check) && check.grade == Grade::Failed && !is_said {
            check.fixes.push(WITHOUT.to_owned());
        }
    }
}

fn one_way(table: &TablePlan) -> Vec<String> {
    let name = table.source.full_name();
    let mut found = Vec::new();
    if let Some(rule) = &table.rule {
        if rule.filter.is_some() {
            found.push(format!("{name} has a row filter"));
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
        found.extend(computed.map(|made| format!("{name}.{} is a computed column", made.column)));
    }
    let lossy = { table.columns.iter() }.filter(|column| column.verdict == Verdict::Lossy);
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
fn shown(all: &[String]) -> Option<String> {
    let mut text = all.get(..all.len().min(SHOWN_MAX))?.join(", ");
    if all.len() > SHOWN_MAX {
        text.push_str(&format!(" and {} more", all.len() - SHOWN_MAX));
    }
    (!all.is_empty()).then_some(text)
}

/// Builds the specification of the job that replicates to the inactive side, for the tables
/// selected by `is_kept`.
pub fn stream(
    spec: &JobSpec,
    plan: &Plan,
    is_kept: impl Fn(TableNo) -> bool,
    reverse: Reverse,
) -> JobSpec {
    let tables = (0u32..).map(TableNo).zip(&plan.tables);
    let tables = tables.filter(|(no, _)| is_kept(*no));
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
        dropped: Dropped::Keep,
        from: None,
        cutover: CutoverOptions::default(),
        reverse: Some(reverse),
        ..spec.clone()
    };
    if to_source {
        turn_round(&mut stream, plan, &tables);
        return stream;
    }
    let names: Vec<String> = { tables.iter() }
        .map(|table| table.source.full_name())
        .collect();
    stream.include = names.iter().map(|name| only(name)).collect();
    // A rule for a table that is no longer included would fail validation.
    stream.rules.retain(|rule| names.contains(&rule.table));
    if let Some(reverse) = &mut stream.reverse {
        reverse.unlike = tables.iter().flat_map(|table| generated(table)).collect();
    }
    if is_mapped(plan) {
        // The target's columns were created for these values, so their types are safe.
        stream.accept.push(Acceptance {
            loss: Loss::TypeCast,
            column: "*".to_owned(),
        });
    }
    stream
}

fn turn_round(stream: &mut JobSpec, plan: &Plan, tables: &[&TablePlan]) {
    stream.exchange_ends();
    // Accepted losses and casts apply only to the forward direction; the source keeps its own
    // types.
    stream.accept.clear();
    stream.casts.clear();
    let names = tables.iter().map(|table| there(table, plan).full_name());
    stream.include = names.map(|name| only(&name)).collect();
    let rules = tables.iter().filter_map(|table| turned(table, plan));
    stream.rules = rules.collect();
    if let Some(reverse) = &mut stream.reverse {
        reverse.unlike = { tables.iter() }
            .flat_map(|table| unlike(table, plan))
            .collect();
    }
}

/// Returns the target table under the name that the server stores. A server configured to fold
/// names stores them in lower case; an engine that is always case-insensitive preserves their case.
fn there(table: &TablePlan, plan: &Plan) -> TableSchema {
    let mut there = table.target.clone();
    let names = &plan.target.engine.facts().names;
    if plan.target.folds_names && !names.folds_tables {
        there.name = names.folded(&there.name);
        there.schema = there.schema.map(|schema| names.folded(&schema));
    }
    there
}

/// Pairs the source name of each copied column with its target column.
pub(super) fn pairs(table: &TablePlan) -> impl Iterator<Item = (&str, &Column)> {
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
fn turned(table: &TablePlan, plan: &Plan) -> Option<TableRule> {
    let there = there(table, plan);
    let mut columns = Vec::new();
    for (place, (name, target)) in pairs(table).enumerate() {
        let verdict = table.columns.get(place);
        let drop = verdict.is_some_and(|verdict| verdict.generated);
        let rename = (name != target.name && !drop).then(|| name.to_owned());
        if drop || rename.is_some() {
            columns.push(ColumnRule {
                column: target.name.clone(),
                rename,
                // The source server generates this column's values.
                drop,
                ..ColumnRule::default()
            });
        }
    }
    let rename = (there.name != table.source.name).then(|| table.source.name.clone());
    // Between databases of the same engine, values are checked only in tables that have a rule.
    let is_changed = is_alike(plan) && table.form == CellForm::Canonical;
    (is_changed || rename.is_some() || !columns.is_empty()).then(|| TableRule {
        table: there.full_name(),
        rename,
        columns,
        ..TableRule::default()
    })
}

/// Returns the non-key columns with an accepted loss. The source still holds their original values,
/// so the two sides may differ.
fn unlike(table: &TablePlan, plan: &Plan) -> Vec<(String, String)> {
    let (name, key) = (there(table, plan).full_name(), table.change_key());
    let places = pairs(table)
        .zip(table.rows().copied_columns())
        .zip(&table.columns);
    let changed = places.filter(|((_, row), verdict)| {
        let mut losses = verdict.losses.iter();
        losses.any(|possible| possible.accepted) && !key.contains(&row.name)
    });
    changed
        .map(|(((_, target), _), _)| (name.clone(), target.name.clone()))
        .collect()
}

/// Returns the columns that are generated on the source but ordinary on the target, where they hold
/// whatever applications wrote.
fn generated(table: &TablePlan) -> Vec<(String, String)> {
    let made = pairs(table).zip(&table.columns);
    let made = made.filter(|(_, verdict)| verdict.generated);
    made.map(|((name, _), _)| (table.source.full_name(), name.to_owned()))
        .collect()
}

/// Converts a replication job's specification into one for a standalone verification, which skips
/// the columns that are known to differ.
pub fn comparing(mut stream: JobSpec) -> JobSpec {
    let unlike = stream.reverse.take().map(|reverse| reverse.unlike);
    for (table, column) in unlike.unwrap_or_default() {
        let known = { stream.rules.iter() }.position(|rule| rule.table == table);
        let place = known.unwrap_or_else(|| {
            stream.rules.push(TableRule {
                table,
                ..TableRule::default()
            });
            stream.rules.len() - 1
        });
        let columns = &mut stream.rules[place].columns;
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
pub fn foreseen(spec: &JobSpec, plan: &Plan) -> Check {
    if let Some(closed) = closed(plan) {
        return closed;
    }
    let reverse = Reverse {
        of: JobId(0),
        round: 1,
        feeds: Side::Source,
        unlike: Vec::new(),
    };
    let stream = stream(spec, plan, |_| true, reverse);
    let made = plan.tables.iter().map(|table| InspectedTable {
        schema: as_made(table, plan),
        key: KeySample::default(),
    });
    let own = plan.tables.iter().map(|table| table.source.clone());
    let catalog = Catalog {
        source: plan.target.clone(),
        target: plan.source.clone(),
        tables: made.collect(),
        objects: Vec::new(),
        mark: None,
        log: Some(LogFacts::Usable),
        there: Some(Box::new(There {
            tables: own.collect(),
            objects: Vec::new(),
        })),
        notes: Vec::new(),
        servers: None,
    };
    check(plan::plan(catalog, &stream, 0, 1))
}

/// Returns the target table as the target's catalog will describe it once it is created.
fn as_made(table: &TablePlan, plan: &Plan) -> TableSchema {
    let mut made = there(table, plan);
    let EndpointFacts { engine, .. } = plan.target;
    for column in made.columns.iter_mut().filter(|_| !is_alike(plan)) {
        if let Some(canonical) = spelling::canonical(engine, &column.native_type) {
            column.canonical = canonical;
        }
    }
    made
}

/// Builds the `way-back` check from the reverse replication plan. It lists the target values that
/// the source could not store.
pub fn check(planned: Result<Plan, Failure>) -> Check {
    let (name, end) = ("way-back", End::Both);
    let plan = match planned {
        Ok(plan) => plan,
        Err(failure) => {
            return Check::failed(name, end, failure.code, failure.what)
                .means("writes to the target could not be replicated back to the source")
                .fix(WITHOUT);
        }
    };
    let mut kinds = Vec::new();
    let mut is_usual = false;
    for loss in Loss::ALL {
        let columns = columns(&plan, |column| {
            let mut losses = column.verdict.losses.iter();
            losses.any(|possible| possible.loss == *loss)
        });
        if let Some(columns) = shown(&columns) {
            is_usual |= !EXOTIC.contains(loss);
            kinds.push(format!("{loss} ({columns})"));
        }
    }
    let nulls = columns(&plan, |column| {
        column.row.nullable && !column.target.nullable && column.verdict.unlike
    });
    if let Some(columns) = shown(&nulls) {
        is_usual = true;
        kinds.push(format!("NULL ({columns})"));
    }
    if kinds.is_empty() {
        return Check::passed(name, end, "the source can store every value that the target accepts");
    }
    let found = format!(
        "the target accepts values that the source columns cannot store: {}",
        kinds.join(", ")
    );
    let means = "writing such a value to the target stops reverse replication with an error; \
         applications keep running";
    if is_usual {
        Check::warning(name, end, Code::NotRepresentable, found).means(means)
    } else {
        Check::passed(name, end, found).means(means)
    }
}

struct Led<'a> {
    row: &'a Column,
    target: &'a Column,
    verdict: &'a crate::fidelity::ColumnVerdict,
}

/// Returns the qualified names, on the original target, of the columns that match the predicate.
fn columns(plan: &Plan, is_one: impl Fn(&Led<'_>) -> bool) -> Vec<String> {
    let mut names = Vec::new();
    for table in &plan.tables {
        let ends = { table.rows().copied_columns() }.zip(table.target.copied_columns());
        for ((row, target), verdict) in ends.zip(&table.columns) {
            let led = Led {
                row,
                target,
                verdict,
            };
            if is_one(&led) {
                let behind = { table.rule.as_ref() }.and_then(|rule| rule.behind(&row.name));
                let name = behind.map_or(&row.name, |rule| &rule.column);
                names.push(format!("{}.{name}", table.source.full_name()));
            }
        }
    }
    names
}

#[cfg(test)]
pub(super) mod tests;
