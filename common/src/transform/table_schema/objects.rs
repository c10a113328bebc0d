//! Applies a job's exclusions, rules and schema renames to the objects other than tables.

use std::collections::{BTreeMap, BTreeSet};

use super::database_references::{redirect_to_target, unredirected_item};
use crate::engine::{RenameOutcome, type_name_parser};
use crate::plan::mapping::find_source_cast;
use crate::plan::naming;
use crate::schema::inventory::{Consequence, Item, Notes, Reason};
use crate::schema::policies::{restricted_table, revealed_table};
use crate::schema::{CanonicalType, SchemaObject, TableSchema, object_dependencies};
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::{ColumnRule, TableRule};

/// Returns the non-table objects that can still be created. Excluded objects, and those that
/// reference a table with renames or dropped columns, are omitted with a note.
pub fn transform_objects(
    objects: Vec<SchemaObject>,
    tables: &[&TableSchema],
    spec: &JobSpec,
    notes: &mut Vec<String>,
) -> Vec<SchemaObject> {
    Notes::texts_of(notes, |notes| {
        apply_to_objects(objects, tables, spec, notes)
    })
}

/// Like [`transform_objects`], and lists the objects that it leaves out.
pub(crate) fn apply_to_objects(
    mut objects: Vec<SchemaObject>,
    tables: &[&TableSchema],
    spec: &JobSpec,
    notes: &mut Notes,
) -> Vec<SchemaObject> {
    object_dependencies::resolve_table_dependencies(&mut objects, tables.iter().copied());
    let rules = spec.rules_by_table();
    for table in tables {
        let rule = rules.get(table.full_name().as_str()).copied();
        widen_cast_sequences(table, rule, spec, &mut objects);
    }
    let changed: Vec<&TableSchema> = tables
        .iter()
        .copied()
        .filter(|table| {
            let renames = |rule: &TableRule| {
                let columns = |rule: &ColumnRule| rule.drop || rule.rename.is_some();
                rule.rename.is_some() || rule.columns.iter().any(columns)
            };
            let rule = rules.get(table.full_name().as_str()).copied();
            rule.is_some_and(renames)
        })
        .collect();
    let (mut excluded, mut closed) = (BTreeSet::new(), BTreeSet::new());
    let mut retained = Vec::new();
    for mut object in objects {
        if !spec.selects_object(&object) {
            if excluded.insert(object.title()) {
                notes.list(Item::excluded_object(&object));
            }
            continue;
        }
        let about = changed
            .iter()
            .find(|table| references_table(&object, table));
        if !spec.target.is_archive() {
            object.needs.clear();
        }
        closed.extend(about.and(restricted_table(&object)).map(str::to_owned));
        match about {
            None => retained.push(object),
            Some(table) => notes.list(omitted_item(&object, spec).with_note(format!(
                "{} {} is not migrated: it references {}, whose name or columns the job's \
                 rules change",
                object.kind,
                object.name,
                table.full_name()
            ))),
        }
    }
    let is_unsafe = |object: &mut SchemaObject| {
        revealed_table(object).is_some_and(|table| closed.contains(table))
    };
    for policy in retained.extract_if(.., is_unsafe) {
        let title = policy.title();
        notes.list(omitted_item(&policy, spec).with_note(format!(
            "{title} is not migrated: a restrictive policy of its table is omitted"
        )));
    }
    rename_schemas(retained, spec, notes)
}

/// Lets the sequence of a column that is cast to a wider integer use the new range.
fn widen_cast_sequences(
    table: &TableSchema,
    rule: Option<&TableRule>,
    spec: &JobSpec,
    objects: &mut [SchemaObject],
) {
    let Some(engine) = spec.target.engine() else {
        return;
    };
    for column in table.columns.iter().filter(|column| column.auto_increment) {
        let cast = find_source_cast(spec, rule, &column.name, column);
        let cast = cast.and_then(|cast| type_name_parser::parse_canonical_type(engine, cast));
        if let Some(CanonicalType::Int { bits, .. }) = cast {
            engine.dialect().widen_sequence(column, bits, objects);
        }
    }
}

/// Returns whether an object's definition references the table. Text matches in types and sequences
/// are usually enum values, fields or keywords, and are ignored because tables need these objects.
fn references_table(object: &SchemaObject, table: &TableSchema) -> bool {
    let may = match object.owner_kind() {
        "sequence" | "database" | "schema" | "extension" | "extension data" | "collation" => false,
        "type" | "domain" => object.needs.contains(&table.full_name()),
        _ => true,
    };
    may && { object.statements.iter() }
        .any(|text| type_name_parser::contains_word(text, &table.name))
}

/// Renames the schemas in object definitions for the target. Ambiguous objects and their dependents
/// are omitted with a note.
pub fn rename_object_schemas(
    objects: Vec<SchemaObject>,
    spec: &JobSpec,
    notes: &mut Vec<String>,
) -> Vec<SchemaObject> {
    Notes::texts_of(notes, |notes| rename_schemas(objects, spec, notes))
}

fn rename_schemas(
    objects: Vec<SchemaObject>,
    spec: &JobSpec,
    notes: &mut Notes,
) -> Vec<SchemaObject> {
    let default: BTreeMap<String, String> =
        naming::default_schema_rename(spec).into_iter().collect();
    let engine = spec.source.engine();
    let nothing = spec.schema_map.is_empty() && default.is_empty();
    let Some(engine) = engine.filter(|_| !nothing) else {
        return objects;
    };
    let renames = naming::schema_renames(spec);
    let (mut retained, mut omitted) = (Vec::new(), Vec::new());
    for mut object in objects {
        let named = format!("{} {}", object.kind, object.name);
        let bare = object.name.rsplit('.').next().map(str::to_owned);
        let dialect = engine.dialect();
        let renamed = match dialect.rename_default(&mut object, &default) {
            RenameOutcome::Whole => dialect.rename_object(&mut object, &renames),
            other => match dialect.rename_object(&mut object, &renames) {
                RenameOutcome::Unclear => RenameOutcome::Unclear,
                _ => other,
            },
        };
        notes.list_all(redirect_to_target(&mut object, spec));
        match renamed {
            RenameOutcome::Whole => retained.push(object),
            RenameOutcome::ButTheBody => {
                notes.list(unredirected_item(&object, "a schema that the job renames"));
                retained.push(object);
            }
            RenameOutcome::Unclear => {
                notes.list(unrenamed_item(&object, spec).with_note(format!(
                    "{named} is not migrated: it uses a table with the same name as a renamed \
                     schema, so its references are ambiguous"
                )));
                omitted.extend(bare);
            }
        }
    }
    // Objects that depend on an omitted object cannot be created either.
    while let Some(name) = omitted.pop() {
        let needs = |object: &SchemaObject| {
            let mut texts = object.statements.iter();
            texts.any(|text| type_name_parser::contains_word(text, &name))
        };
        let (without, left): (Vec<_>, Vec<_>) = retained.into_iter().partition(needs);
        retained = left;
        for object in without {
            let (kind, own) = (&object.kind, &object.name);
            notes.list(unrenamed_item(&object, spec).with_note(format!(
                "{kind} {own} is not migrated: it depends on {name}"
            )));
            omitted.extend(own.rsplit('.').next().map(str::to_owned));
        }
    }
    retained
}

fn omitted_item(object: &SchemaObject, spec: &JobSpec) -> Item {
    let consequence = match Consequence::of_kind(&object.kind) {
        // On a database, row-level security is enabled when the table is created.
        _ if object.kind == SchemaObject::ROW_SECURITY
            && spec.makes_tables()
            && !spec.target.is_archive() =>
        {
            Consequence::Behavior
        }
        usual => usual,
    };
    Item::omitted(
        &object.kind,
        &object.name,
        Reason::MissingDependency,
        consequence,
    )
}

/// Like [`omitted_item`], where the permissive policies of the object's table are kept.
fn unrenamed_item(object: &SchemaObject, spec: &JobSpec) -> Item {
    match restricted_table(object) {
        Some(table) => Item::omitted(
            &object.kind,
            &object.name,
            Reason::MissingDependency,
            Consequence::Protection,
        )
        .with_parent(table),
        None => omitted_item(object, spec),
    }
}
