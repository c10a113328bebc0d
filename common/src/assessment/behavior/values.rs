//! Finds the columns whose values mean something else, or compare differently, on the target.

use super::columns::{ColumnPair, casts_by_type, column_names};
use super::evidence::{Scanned, is_unopposed};
use crate::assessment::decision::{Decision, JobSetting};
use crate::engine::type_name_parser::parse_canonical_type;
use crate::engine::value_storage::SpecialType;
use crate::plan::Plan;
use crate::plan::mapping::case_insensitive::lost_columns;
use crate::plan::mapping::find_source_cast;
use crate::schema::CanonicalType as T;
use crate::spec::cast::CastClause;
use crate::spec::job::JobSpec;

/// Names the columns that ignore case only on the source. Those in unique keys are first.
pub(crate) fn letter_case(plan: &Plan) -> Option<Decision> {
    let (mut keys, mut others) = (Vec::new(), Vec::new());
    for table in &plan.tables {
        for lost in lost_columns(plan, table) {
            let column = table.source_name(&lost.column);
            let names = if lost.is_unique {
                &mut keys
            } else {
                &mut others
            };
            names.push(format!("{}.{column}", table.source.full_name()));
        }
    }
    let mut description = "lookups become case-sensitive".to_owned();
    if !keys.is_empty() {
        description += ", unique keys accept values that differ only in case, and foreign keys do not match them";
    }
    let decision = Decision::new("case-insensitive", [keys, others].concat(), description)?;
    let advice = "if the application relies on this, give these target columns a case-insensitive type or collation";
    Some(decision.with_choice(Vec::new(), advice))
}

/// Decides for single-precision numbers that the target stores in double precision.
pub(crate) fn float_digits(plan: &Plan) -> Option<Decision> {
    let columns = Vec::from_iter(ColumnPair::in_plan(plan).filter(|column| {
        column.source.canonical == T::Float32
            && matches!(
                column.target.canonical,
                T::Float64 | T::Decimal { .. } | T::Numeric
            )
            && column
                .verdict()
                .is_some_and(|verdict| !verdict.is_converted())
    }));
    let names = columns.iter().map(ColumnPair::name).collect();
    let decision = Decision::new(
        "float-digits",
        names,
        "the number 1.1 becomes 1.100000023841858",
    )?;
    let settings = casts_by_type(&columns, &CastClause::ShortestDecimal.to_string());
    Some(decision.with_fix(settings, "each number keeps its shortest decimal form"))
}

/// Names the columns that keep fewer fractional digits on the target.
pub(super) fn precision(plan: &Plan) -> Option<Decision> {
    let digits = |canonical: &T| match *canonical {
        T::DateTime { fraction } | T::Timestamp { fraction } | T::Time { fraction } => {
            Some(u16::from(fraction))
        }
        T::Decimal { scale, .. } => Some(scale),
        T::Int { .. } => Some(0),
        _ => None,
    };
    let names = column_names(plan, |column| {
        let (from, to) = (&column.source.canonical, &column.target.canonical);
        let has_fewer = digits(from)
            .zip(digits(to))
            .is_some_and(|(from, to)| to < from);
        (from.rounds_to(to) && has_fewer) || (from, to) == (&T::Float64, &T::Float32)
    });
    let advice = "the target rounds what the application writes, and a source value with more digits is a number-range loss; widen the target columns to avoid both";
    let decision = Decision::new("precision", names, "the target keeps fewer digits")?;
    Some(decision.with_choice(Vec::new(), advice))
}

/// Offers the JSON type that has operators, which some frameworks expect.
pub(crate) fn json_type(spec: &JobSpec, plan: &Plan) -> Option<Decision> {
    let values = plan.target.engine.dialect().values();
    let is_translated = spec.makes_tables() && plan.source.engine != plan.target.engine;
    let to = values.decoded_json_cast().filter(|_| is_translated)?;
    let names = column_names(plan, |column| {
        column.source.canonical == T::Json
            && values.special_type(column.target) != Some(SpecialType::DecodedJson)
            && find_source_cast(
                spec,
                column.table.rule.as_ref(),
                &column.source.name,
                column.source,
            )
            .is_none()
    });
    let decision = Decision::new(
        "json-type",
        names,
        "documents keep their text, and cannot be compared",
    )?;
    let cast = JobSetting::Cast {
        from: "json".to_owned(),
        to: to.to_owned(),
    };
    Some(decision.with_choice(
        vec![cast],
        format!("they become {to}, as Django expects, and lose their spacing and key order"),
    ))
}

/// Names the columns that ignore case only on the target.
pub(crate) fn added_case_folding(plan: &Plan) -> Option<Decision> {
    let [from, to] = [&plan.source, &plan.target].map(|side| side.engine.dialect());
    let names = column_names(plan, |column| {
        is_text(column)
            && to.folds_case(column.target)
            && from
                .case_folding(&column.table.source, column.source)
                .is_none()
    });
    let decision = Decision::new(
        "case-sensitive",
        names,
        "lookups and unique keys ignore case only on the target",
    )?;
    Some(decision.with_choice(
        Vec::new(),
        "if the application relies on case, give these target columns a binary collation",
    ))
}

/// A dynamically typed source ignores case in every LIKE, whatever the column's collation.
pub(crate) fn like_patterns(plan: &Plan) -> Option<Decision> {
    let (from, to) = (plan.source.engine, plan.target.engine);
    let differs = from != to && from.facts().takes_any_value;
    let names = column_names(plan, |column| {
        differs && is_text(column) && !to.dialect().folds_case(column.target)
    });
    let decision = Decision::new("like-case", names, "LIKE ignores case only on the source")?;
    Some(decision.with_choice(Vec::new(), "unless the application adapts its searches to the engine, cast the searched columns to a case-insensitive type"))
}

fn is_text(column: &ColumnPair<'_>) -> bool {
    [column.source, column.target]
        .iter()
        .all(|column| matches!(column.canonical, T::Text { .. }))
}

/// Names the columns for which a dynamically typed source's values have overruled the declared type.
pub(crate) fn declared_types(spec: &JobSpec, plan: &Plan, scanned: &Scanned) -> Option<Decision> {
    let engine = plan.source.engine;
    if !spec.makes_tables() || !engine.facts().takes_any_value || engine == plan.target.engine {
        return None;
    }
    let names = column_names(plan, |&ColumnPair { table, source, .. }| {
        let is_overruled = match parse_canonical_type(engine, &source.native_type) {
            // Words for true and false have their own decision.
            Some(T::Bool) => {
                source.canonical != T::Bool && !is_unopposed(scanned, table, &source.name)
            }
            Some(declared @ (T::Json | T::Uuid | T::Time { .. })) => {
                source.canonical != declared && !source.canonical.rounds_to(&declared)
            }
            Some(declared) => declared.is_dated() && !source.canonical.is_dated(),
            None => false,
        };
        is_overruled
            && source.stored_as.is_none()
            && find_source_cast(spec, table.rule.as_ref(), &source.name, source).is_none()
    });
    let description = "at least one value does not match the declared type, so the whole column becomes text or a number";
    let advice = "correct such values, which an assessment with a `cast` to the declared type lists; or state the column's type with `cast` or `stored_as`";
    Some(Decision::new("declared-type", names, description)?.with_choice(Vec::new(), advice))
}
