//! The way back where rows don't travel as they are: the mapping of a job, turned round. The source's columns
//! are what they were, so their own types are the plan (`mapping/onto.rs`), and values are guarded against
//! them; names are turned round here, and what can't be is named.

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

/// Names that a line has room for.
const SHOWN_MAX: usize = 10;
const WITHOUT: &str = "to cut over without reverse replication or failback, set `reverse = false` under \
     [cutover] in the job file and run `sterna apply -f FILE`";
/// Values that hardly anybody has: they are told of, and worry nobody.
const EXOTIC: [Loss; 7] = [
    Loss::ZeroDate,
    Loss::DateRange,
    Loss::NulInText,
    Loss::NotANumber,
    Loss::NegativeZero,
    Loss::StorageClass,
    Loss::InvalidText,
];

/// Whether rows are changed on their way: to another engine, or by rules and casts.
pub fn is_mapped(plan: &Plan) -> bool {
    let mut tables = plan.tables.iter();
    !is_alike(plan) || tables.any(|table| table.form == CellForm::Canonical)
}

fn is_alike(plan: &Plan) -> bool {
    plan.source.engine == plan.target.engine
}

/// What of the job can't be turned round; None = nothing.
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

/// What is in the way of the way back alone is in no other's: it says how to go without one, and counts only if one
/// is `asked` for.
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

/// The first ones, and how many more; None = there are none.
fn shown(all: &[String]) -> Option<String> {
    let mut text = all.get(..all.len().min(SHOWN_MAX))?.join(", ");
    if all.len() > SHOWN_MAX {
        text.push_str(&format!(" and {} more", all.len() - SHOWN_MAX));
    }
    (!all.is_empty()).then_some(text)
}

/// The job that feeds a side of another one, for those of its tables that are `kept`.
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
    // A rule for a table that is gone would be a mistake.
    stream.rules.retain(|rule| names.contains(&rule.table));
    if let Some(reverse) = &mut stream.reverse {
        reverse.unlike = tables.iter().flat_map(|table| generated(table)).collect();
    }
    if is_mapped(plan) {
        // The target's columns were made for these values.
        stream.accept.push(Acceptance {
            loss: Loss::TypeCast,
            column: "*".to_owned(),
        });
    }
    stream
}

fn turn_round(stream: &mut JobSpec, plan: &Plan, tables: &[&TablePlan]) {
    stream.exchange_ends();
    // What is lost on the way there says nothing of the way back, and the source has its types.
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

/// A table as the target's server calls it: one that is set to fold names keeps them folded. An engine that never
/// tells cases apart keeps them as they were written.
fn there(table: &TablePlan, plan: &Plan) -> TableSchema {
    let mut there = table.target.clone();
    let names = &plan.target.engine.facts().names;
    if plan.target.folds_names && !names.folds_tables {
        there.name = names.folded(&there.name);
        there.schema = there.schema.map(|schema| names.folded(&schema));
    }
    there
}

/// A copied column's name at the source, and the column at the target.
pub(super) fn pairs(table: &TablePlan) -> impl Iterator<Item = (&str, &Column)> {
    let rows = table.rows().copied_columns();
    rows.zip(table.target.copied_columns())
        .map(move |(row, target)| {
            let rule = { table.rule.as_ref() }.and_then(|rule| rule.behind(&row.name));
            let name = rule.map_or(&row.name, |rule| &rule.column);
            (name.as_str(), target)
        })
}

/// The rule that leads a table back; None = it needs none.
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
                // The source's server makes its values.
                drop,
                ..ColumnRule::default()
            });
        }
    }
    let rename = (there.name != table.source.name).then(|| table.source.name.clone());
    // Between databases of one engine a table without a rule isn't looked at, value by value.
    let is_changed = is_alike(plan) && table.form == CellForm::Canonical;
    (is_changed || rename.is_some() || !columns.is_empty()).then(|| TableRule {
        table: there.full_name(),
        rename,
        columns,
        ..TableRule::default()
    })
}

/// Columns whose values came over as others, with the user's leave: the old ones are still at the source.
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

/// Columns that the source's server fills by itself: at the target they have what applications wrote there, if
/// anything.
fn generated(table: &TablePlan) -> Vec<(String, String)> {
    let made = pairs(table).zip(&table.columns);
    let made = made.filter(|(_, verdict)| verdict.generated);
    made.map(|((name, _), _)| (table.source.full_name(), name.to_owned()))
        .collect()
}

/// What compares the two sides of such a stream: a job that is nobody's.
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

/// The plan of the way back by the job's plan alone, while there is nothing at the target yet.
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

/// As the target's catalogue will tell of it.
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

/// What should be known of the way back before it is relied on, by its plan.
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

/// The names of some columns at the target, where applications will write.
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
