//! Compares the target's schema with the planned one.
//!
//! Within one engine and flavor, it compares types, nullability, collations, defaults, generated
//! columns, keys, indexes and foreign keys with their actions. If these match, it compares the
//! whole DDL, which covers checks, comments, options and column order. Views, routines, triggers,
//! types and sequences follow.
//!
//! Across engines, only certain differences are reported: a type that matches neither by name nor
//! canonically, a missing default, or an index without an equivalent. Constraint and index names,
//! the order of keys, and additional target tables and objects are always ignored.

mod columns;
mod indexes;
mod measure;
mod text;

use std::collections::BTreeSet;

use crate::condition::is_of_check;
use crate::family;
use crate::plan::TablePlan;
use crate::schema::{EndpointFacts, Engine, SchemaObject, TableSchema, There};
use crate::verify::SchemaDifference;

use measure::Measure;
use text::{plain, same_name, same_names};

/// Returns the differences between the planned `tables` and `objects` and the existing ones in
/// `there`. Unplanned target tables are ignored.
pub fn differences(
    target: &EndpointFacts,
    alike: bool,
    tables: &[TablePlan],
    objects: &[SchemaObject],
    there: &There,
) -> Vec<SchemaDifference> {
    let mut found = Vec::new();
    for table in tables {
        let object = table.source.full_name();
        let measure = Measure {
            engine: target.engine,
            // A table with a rule does not have the source's native DDL.
            alike: alike && table.rule.is_none(),
            object: &object,
            tables,
        };
        let wanted = &table.target;
        let is_it =
            |other: &&TableSchema| other.schema == wanted.schema && other.name == wanted.name;
        let same = |other: &&TableSchema| {
            other.schema == wanted.schema && same_name(target.engine, &other.name, &wanted.name)
        };
        let mut all = there.tables.iter();
        match all.find(is_it).or_else(|| there.tables.iter().find(same)) {
            Some(other) => {
                let wanted = columns::as_copied(table, measure.engine, other);
                compare(measure, &wanted, other, &mut found);
            }
            None => {
                let expected = Some("a table".to_owned());
                found.push(measure.differs("table", &wanted.name, expected, None));
            }
        }
    }
    if alike {
        found.extend(of_families(target.engine, tables, there));
        found.extend(of_objects(target.engine, objects, there));
    }
    found
}

fn compare(
    measure: Measure<'_>,
    wanted: &TableSchema,
    other: &TableSchema,
    found: &mut Vec<SchemaDifference>,
) {
    let before = found.len();
    columns::compare(measure, wanted, other, found);
    if !same_names(measure.engine, &wanted.primary_key, &other.primary_key) {
        let (expected, there) = (shown(&wanted.primary_key), shown(&other.primary_key));
        found.push(measure.differs("primary_key", "", expected, there));
    }
    indexes::compare(measure, wanted, other, found);
    if measure.alike && found.len() == before {
        definition(measure, wanted, other, found);
    }
}

/// Compares the complete native DDL and table options, to find differences that the other
/// comparisons do not cover.
fn definition(
    measure: Measure<'_>,
    wanted: &TableSchema,
    other: &TableSchema,
    found: &mut Vec<SchemaDifference>,
) {
    if let (Some(one), Some(two)) = (&text::definition(wanted), &text::definition(other))
        && plain(one) != plain(two)
    {
        let (expected, there) = text::lines_apart(one, two);
        let is_check = |part: &String| is_of_check(part, measure.engine);
        let kind = if is_check(&expected) || is_check(&there) {
            "check"
        } else {
            "definition"
        };
        // Ignore reordered lines, since keys are listed in creation order.
        if expected != there {
            found.push(measure.differs(kind, "", Some(expected), Some(there)));
        }
        let [one, two] = [wanted, other].map(|table| {
            let names = table.columns.iter().map(|column| column.name.clone());
            names.collect::<Vec<_>>()
        });
        if !same_names(measure.engine, &one, &two) {
            found.push(measure.differs("definition", "", shown(&one), shown(&two)));
        }
    }
    if plain(&wanted.native_options) != plain(&other.native_options) {
        let (one, two) = (wanted.native_options.clone(), other.native_options.clone());
        found.push(measure.differs("options", "", Some(one), Some(two)));
    }
}

/// Finds table partitions and child tables whose parents differ from the plan. Their own rows may
/// match, but a parent table would show too few or too many.
fn of_families(engine: Engine, tables: &[TablePlan], there: &There) -> Vec<SchemaDifference> {
    let wanted = family::above(engine, tables.iter().map(|table| &table.target));
    let above = family::above(engine, &there.tables);
    if wanted.is_empty() && above.is_empty() {
        return Vec::new();
    }
    let planned = defined(tables.iter().map(|table| &table.target));
    let present = defined(&there.tables);
    let misplaced = |table: &TablePlan| {
        let name = table.target.full_name();
        let expected = wanted.get(&name).cloned().unwrap_or_default();
        let found = above.get(&name).map(|found| found & &planned);
        let found = found.unwrap_or_default();
        if expected == found || !present.contains(&name) || !planned.contains(&name) {
            return None;
        }
        let is_whole = |one: &TablePlan| {
            let name = one.target.full_name();
            one.target.member.is_some() && (expected.contains(&name) || found.contains(&name))
        };
        let (kind, is) = if tables.iter().any(is_whole) {
            ("partition", "a partition of")
        } else {
            ("inheritance", "a child table of")
        };
        let said = |above: BTreeSet<String>| match Vec::from_iter(above).join(", ") {
            above if above.is_empty() => "a standalone table".to_owned(),
            above => format!("{is} {above}"),
        };
        Some(SchemaDifference {
            object: table.source.full_name(),
            kind: kind.to_owned(),
            name: table.source.full_name(),
            expected: Some(said(expected)),
            found: Some(said(found)),
        })
    };
    tables.iter().filter_map(misplaced).collect()
}

/// Returns the names of the tables with native DDL, the only ones whose hierarchy is known.
fn defined<'a>(tables: impl IntoIterator<Item = &'a TableSchema>) -> BTreeSet<String> {
    let defined = tables.into_iter().filter(|one| one.native_ddl.is_some());
    defined.map(TableSchema::full_name).collect()
}

/// Finds views, routines, triggers, types and sequences that are missing or defined differently.
fn of_objects(engine: Engine, objects: &[SchemaObject], there: &There) -> Vec<SchemaDifference> {
    let (mut found, dialect) = (Vec::new(), engine.dialect());
    for object in objects.iter().filter(|object| !object.is_value()) {
        let same = |other: &&SchemaObject| other.kind == object.kind && other.name == object.name;
        let respelled = |other: &&SchemaObject| {
            other.kind == object.kind && dialect.is_respelled(&other.name, &object.name)
        };
        let other = there.objects.iter().find(same);
        let other = other.or_else(|| there.objects.iter().find(respelled));
        let statements = |object: &SchemaObject| object.statements.join(";\n");
        let (expected, there) = match other {
            None => (format!("a {}", object.kind), None),
            Some(_) if object.kind == "sequence" => continue,
            Some(other) => {
                let (one, two) = (statements(object), statements(other));
                if plain(&one) == plain(&two) || dialect.is_respelled(&one, &two) {
                    continue;
                }
                let (one, two) = text::lines_apart(&one, &two);
                (one, Some(two))
            }
        };
        found.push(SchemaDifference {
            object: object.name.clone(),
            kind: object.kind.clone(),
            name: object.name.clone(),
            expected: Some(expected),
            found: there,
        });
    }
    found
}

fn shown(columns: &[String]) -> Option<String> {
    (!columns.is_empty()).then(|| columns.join(", "))
}

#[cfg(test)]
mod tests;
