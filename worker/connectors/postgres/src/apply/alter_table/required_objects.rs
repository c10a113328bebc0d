//! Determines the types, sequences, functions and extensions that altered tables need. They are
//! committed first, because a transaction cannot use an enum value that it has added.

use std::collections::BTreeSet;

use common::schema::difference::TableChange;
use common::schema::{CanonicalType, Column, ColumnDefault, SchemaObject};
use common::sql::lexer::{Syntax, TokenKind};
use connector_base::Result;
use connector_base::api::table_alteration::{SchemaAlteration, TableAlteration};

use super::native_definition::NativeDefinition;
use crate::connection::quote::{ident, quote_literal};
use crate::connection::session::PgSession;
use crate::ddl::alter_enum::alter_enum_statements;
use crate::ddl::column_sequences::SYNTAX;
use crate::ddl::create_objects::{ExistingObjects, object_key, read_existing_objects};
use crate::ddl::query_first_column;
use crate::ddl::rename_replaced_types::OUTDATED_PREFIX;

const KINDS: [&str; 6] = [
    "schema",
    "collation",
    "type",
    "domain",
    "sequence",
    "function",
];

#[derive(Default)]
pub(super) struct RequiredObjects<'a> {
    /// The statements that alter existing types.
    pub statements: Vec<String>,
    /// The old and new names of the types that they rename.
    pub renamed_types: Vec<(String, String)>,
    pub missing: Vec<&'a SchemaObject>,
}

/// Adds the identifiers of `sql`, also those in strings, as in `nextval('name')`.
fn collect_names(sql: &str, names: &mut BTreeSet<String>) {
    for token in SYNTAX.tokens(sql) {
        if token.kind == TokenKind::String {
            names.extend(
                Syntax::STANDARD
                    .tokens(&token.value())
                    .map(|inner| inner.value()),
            );
        } else {
            names.insert(token.value());
        }
    }
}

/// Returns the planned objects that column types and new expressions name, directly or indirectly.
fn referenced_objects(alteration: &SchemaAlteration) -> Vec<&SchemaObject> {
    let mut names = BTreeSet::new();
    for table in &alteration.tables {
        let (before, after) = (&table.before.target, &table.after.target);
        let native = NativeDefinition::new(&table.after);
        for column in &after.columns {
            let mut texts = vec![column.native_type.clone()];
            if table.old_column(&column.name) != Some(column)
                || table.changes(TableChange::AutoIncrement, &column.name)
            {
                texts.extend(column.collation.clone());
                texts.extend(
                    column
                        .generated
                        .as_ref()
                        .map(|generated| generated.expression.clone()),
                );
                texts.extend(native.sequence(column).map(|sequence| sequence.name));
                if let Some(ColumnDefault::Expression(default)) = &column.default {
                    texts.push(default.clone());
                }
            }
            collect_names(&texts.join(" "), &mut names);
        }
        // The source also has the constraints that are held back.
        for check in after
            .checks
            .iter()
            .chain(&table.after.source.checks)
            .filter(|check| !before.checks.contains(check))
        {
            collect_names(&check.expression, &mut names);
        }
    }
    let (objects, mut found) = (&alteration.objects, BTreeSet::new());
    loop {
        let count = found.len();
        for (position, object) in objects.iter().enumerate() {
            let mut parts = SYNTAX
                .tokens(&object.name)
                .take_while(|token| !token.is_symbol('('));
            if KINDS.contains(&object.kind.as_str())
                && parts.all(|token| names.contains(&token.value()))
                && found.insert(position)
            {
                collect_names(
                    object.statements.first().map_or("", String::as_str),
                    &mut names,
                );
            }
        }
        if found.len() == count {
            return found
                .into_iter()
                .map(|position| &objects[position])
                .collect();
        }
    }
}

/// Returns the former type of a column that changes to the type `name`, or to an array of it.
fn former_type<'a>(alteration: &'a SchemaAlteration, name: &str) -> Option<&'a str> {
    alteration.tables.iter().find_map(|table| {
        let is_changed = |column: &&Column| {
            column.native_type.trim_end_matches("[]") == name
                && table.changes(TableChange::ChangeType, &column.name)
        };
        let column = table.after.target.columns.iter().find(is_changed)?;
        Some(
            table
                .old_column(&column.name)?
                .native_type
                .trim_end_matches("[]"),
        )
    })
}

/// Returns the statements that add the new values of another engine's enums to the target's own types.
fn translated_enum_statements(alteration: &SchemaAlteration) -> Vec<String> {
    let mut statements = Vec::new();
    for table in &alteration.tables {
        for column in &table.after.target.columns {
            let name = &column.native_type;
            let old = table
                .old_column(&column.name)
                .filter(|old| old.native_type == *name && name != "text");
            let (Some(CanonicalType::Enum { values: known }), CanonicalType::Enum { values }) =
                (old.map(|old| &old.canonical), &column.canonical)
            else {
                continue;
            };
            for (at, value) in values
                .iter()
                .enumerate()
                .filter(|(_, label)| !known.contains(*label))
            {
                let next = values[at..].iter().find(|label| known.contains(*label));
                let place = next.map_or(String::new(), |label| {
                    format!(" BEFORE {}", quote_literal(label))
                });
                statements.push(format!(
                    "ALTER TYPE {name} ADD VALUE IF NOT EXISTS {}{place}",
                    quote_literal(value)
                ));
            }
        }
    }
    statements
}

/// Returns whether nothing depends on a type or its array type, so that its values may change.
async fn is_unused(session: &mut PgSession, name: &str) -> Result<bool> {
    let sql = format!(
        "SELECT 1::text FROM pg_catalog.pg_type t JOIN pg_catalog.pg_depend d ON d.refclassid = t.tableoid \
         AND d.refobjid IN (t.oid, t.typarray) WHERE d.deptype = 'n' AND t.oid = {}::regtype LIMIT 1",
        quote_literal(name)
    );
    Ok(session.scalar(&sql).await?.is_none())
}

impl<'a> RequiredObjects<'a> {
    pub(super) async fn read(
        session: &mut PgSession,
        alteration: &'a SchemaAlteration,
    ) -> Result<Self> {
        let mut required = Self::default();
        // The names of an extension's types and functions are unknown.
        required.missing.extend(&alteration.objects);
        required.missing.retain(|object| object.kind == "extension");
        if !required.missing.is_empty() {
            let sql = "SELECT extname::text FROM pg_catalog.pg_extension";
            let installed = query_first_column(session, sql).await?;
            required
                .missing
                .retain(|object| !installed.contains(&object.name));
        }
        let referenced = referenced_objects(alteration);
        if referenced.is_empty() {
            required.statements = translated_enum_statements(alteration);
            return Ok(required);
        }
        let mut existing = Box::pin(read_existing_objects(session, &alteration.objects)).await?;
        for table in &alteration.tables {
            required.rename_labels(table, &mut existing)?;
        }
        for object in referenced {
            let former = former_type(alteration, &object.name);
            let Some(found) = existing.get(&object_key(object)) else {
                let renamed = required.rename_type(alteration, object, &existing);
                required.missing.extend(renamed.is_none().then_some(object));
                continue;
            };
            let (Some(old), Some(new)) = (found.first(), object.statements.first()) else {
                continue;
            };
            if object.kind != "type" || old == new || SYNTAX.find(new, " AS ENUM (").is_none() {
                continue;
            }
            let name = &object.name;
            let is_changed = former == Some(name.as_str());
            let may_rename = is_changed || is_unused(session, name).await?;
            let is_addition = |sql: &String| SYNTAX.find(sql, " ADD VALUE ").is_some();
            match alter_enum_statements(old, new) {
                Some(statements) if may_rename || statements.iter().all(is_addition) => {
                    required.statements.extend(statements)
                }
                _ if is_changed => {
                    let sql = format!(
                        "SELECT '{OUTDATED_PREFIX}' || {}::regtype::oid",
                        quote_literal(name)
                    );
                    let outdated = session.scalar(&sql).await?.unwrap_or_default();
                    required
                        .statements
                        .push(format!("ALTER TYPE {name} RENAME TO {outdated}"));
                    required.renamed_types.push((name.clone(), outdated));
                    required.missing.push(object);
                }
                // The target has values of its own, which must not be renamed.
                _ => {
                    for label in SYNTAX.strings(new) {
                        required.statements.push(format!(
                            "ALTER TYPE {name} ADD VALUE IF NOT EXISTS {}",
                            label.text
                        ));
                    }
                }
            }
        }
        Ok(required)
    }

    /// Renames the enum values that still have their old labels, also in `existing`.
    fn rename_labels(
        &mut self,
        table: &TableAlteration,
        existing: &mut ExistingObjects,
    ) -> Result<()> {
        for label in &table.renamed_labels {
            let column = table.before.target.column(&label.column);
            let name = column.map_or("", |column| column.native_type.trim_end_matches("[]"));
            let found = existing.get_mut(&("type".to_owned(), name.to_owned()));
            // An earlier attempt may have renamed the type as well.
            let Some(definition) = found.and_then(|statements| statements.first_mut()) else {
                continue;
            };
            let [from, to] =
                [&label.from, &label.to].map(|label| quote_literal(label).trim_start().to_owned());
            let ranges = [&from, &to].map(|literal| {
                let token = SYNTAX
                    .tokens(definition.as_str())
                    .find(|token| token.text == literal.as_str());
                token.map(|token| token.start..token.end())
            });
            match ranges {
                [Some(range), None] => {
                    definition.replace_range(range, &to);
                    self.statements
                        .push(format!("ALTER TYPE {name} RENAME VALUE {from} TO {to}"));
                }
                [old, new] if table.is_synced || (old.is_none() && new.is_some()) => {}
                _ => {
                    return Err(
                        table.unsupported(&format!("the target's type {name} has other values"))
                    );
                }
            }
        }
        Ok(())
    }

    /// Renames a column's former type to `object`, if the source lacks it and the definitions agree.
    fn rename_type(
        &mut self,
        alteration: &SchemaAlteration,
        object: &SchemaObject,
        existing: &ExistingObjects,
    ) -> Option<()> {
        let from = former_type(alteration, &object.name)?;
        let key = (object.kind.clone(), from.to_owned());
        let (old_name, new_name) = (
            SYNTAX.tokens(from).last()?,
            SYNTAX.tokens(&object.name).last()?,
        );
        if from[..old_name.start] != object.name[..new_name.start]
            || alteration
                .objects
                .iter()
                .any(|other| object_key(other) == key)
            || self.renamed_types.iter().any(|(other, _)| other == from)
        {
            return None;
        }
        let old = existing.get(&key)?.first()?.replacen(from, &object.name, 1);
        let new = object.statements.first()?;
        let labels = if old == *new {
            Vec::new()
        } else {
            alter_enum_statements(&old, new)?
        };
        self.statements.push(format!(
            "ALTER TYPE {from} RENAME TO {}",
            ident(&new_name.value())
        ));
        self.statements.extend(labels);
        self.renamed_types
            .push((from.to_owned(), object.name.clone()));
        Some(())
    }
}
