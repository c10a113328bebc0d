//! Applies a job's rules to the source table definitions before type mapping. Columns are renamed,
//! dropped, masked or computed, and keys, indexes and dependent objects are adjusted. All errors in
//! the rules are reported together.

mod check;
mod follow;

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use crate::code::{Code, Failure};
use crate::condition;
use crate::engine::{Renamed, spelling};
use crate::job::JobSpec;
use crate::naming;
use crate::rules::{ColumnRule, HASH_CHARS, Mask, TableRule, TypeCast};
use crate::schema::{
    CanonicalType, Catalog, CellForm, Column, Engine, SchemaObject, TableSchema, needs,
};

/// The tables of a catalog after the job's rules have been applied.
#[derive(Debug, Default)]
pub struct Shaping {
    /// One entry per catalog table, in order.
    pub tables: Vec<Shaped>,
    pub notes: Vec<String>,
}

/// One table after its rule has been applied.
#[derive(Debug)]
pub struct Shaped {
    /// The definition to map to the target. It equals the source's if no rule affects the table.
    pub schema: TableSchema,
    pub form: CellForm,
    pub rule: Option<TableRule>,
}

/// Applies the job's rules to every table, or returns a failure that lists all errors in them.
pub fn shape(catalog: &Catalog, spec: &JobSpec) -> Result<Shaping, Failure> {
    shape_among(catalog, spec, &[])
}

/// Applies the job's rules to tables whose foreign keys may reference `others`, which were planned
/// earlier with the given rules.
pub fn shape_among(
    catalog: &Catalog,
    spec: &JobSpec,
    others: &[(&TableSchema, Option<&TableRule>)],
) -> Result<Shaping, Failure> {
    let engines = (catalog.source.engine, catalog.target.engine);
    let rules = spec.rules_by_table();
    let rule_of = |table: &TableSchema| rules.get(table.full_name().as_str()).copied();
    let is_native = |table: &TableSchema| {
        engines.0 == engines.1 && rule_of(table).is_none() && !is_cast(table, spec)
    };
    let sources: Vec<Cow<'_, TableSchema>> = { catalog.tables.iter() }
        .map(|table| match &table.schema {
            table if engines.0 != engines.1 || is_native(table) => Cow::Borrowed(table),
            table => Cow::Owned(spelled_out(table, rule_of(table), engines.0, spec)),
        })
        .collect();
    let sources: Vec<&TableSchema> = sources.iter().map(AsRef::as_ref).collect();
    check::refuse(&sources, spec, engines)?;
    let mut shaping = Shaping::default();
    shaping.notes.extend(idle_casts(&sources, spec));
    for source in &sources {
        let rule = rule_of(source);
        let form = if is_native(source) {
            CellForm::Native
        } else {
            CellForm::Canonical
        };
        let mut schema = (*source).clone();
        if let Some(rule) = rule {
            apply(rule, &mut schema, engines, &mut shaping.notes);
        }
        shaping.tables.push(Shaped {
            schema,
            form,
            rule: rule.cloned(),
        });
    }
    let (all, known) = with_others(&sources, spec, others);
    let shaped = shaping.tables.iter_mut().map(|shaped| &mut shaped.schema);
    follow::foreign_keys(&all, &known, engines.0, shaped, &mut shaping.notes);
    if engines.0 == engines.1 {
        for shaped in &mut shaping.tables {
            // The native DDL describes the original columns and suits only native cells.
            if shaped.form == CellForm::Canonical {
                shaped.schema.native_ddl = None;
            }
        }
    }
    Ok(shaping)
}

fn is_cast(table: &TableSchema, spec: &JobSpec) -> bool {
    let takes = |cast: &TypeCast| table.copied_columns().any(|one| cast.takes_column(one));
    spec.casts.iter().any(takes)
}

/// Returns the table with the properties from its native DDL copied into its metadata, so that it
/// can be created without that DDL.
fn spelled_out(
    source: &TableSchema,
    rule: Option<&TableRule>,
    engine: Engine,
    spec: &JobSpec,
) -> TableSchema {
    let mut table = source.clone();
    engine.dialect().spell_out(&mut table);
    let retypes = |rule: &TableRule| {
        let text = engine.dialect().text_column(HASH_CHARS, true).0;
        let retyped = |change: &ColumnRule| {
            let new = change.cast.as_ref().or(change.mask.as_ref().map(|_| &text));
            let both = new.zip(source.column(&change.column));
            both.is_some_and(|(new, old)| *new != old.native_type)
        };
        !rule.computed.is_empty() || rule.columns.iter().any(retyped)
    };
    // SQLite's catalog omits generation expressions. They are not needed for plain renames, which
    // use ALTER TABLE.
    if spec.target.is_archive() || is_cast(source, spec) || rule.is_some_and(retypes) {
        spell_generated(&mut table, engine);
    }
    table
}

/// Fills in the generation expressions that the catalog lacks from the table's native DDL.
fn spell_generated(table: &mut TableSchema, engine: Engine) {
    let create = table.native_ddl.as_deref().unwrap_or_default();
    let generated = table.columns.iter_mut().flat_map(|one| &mut one.generated);
    let unsaid = generated.filter(|one| one.expression.is_empty());
    for (generated, expression) in unsaid.zip(condition::generated(create, engine)) {
        generated.expression = expression;
    }
}

/// Rejects a cross-engine copy in which a generated column would leak a masked value, since its
/// source values are copied unchanged. `catalog` must be the unmodified source catalog.
pub fn refuse_unmasked(catalog: &Catalog, spec: &JobSpec) -> Result<(), Failure> {
    let engine = catalog.source.engine;
    if engine == catalog.target.engine || !spec.purpose.is_migration() {
        return Ok(());
    }
    let (rules, mut problems) = (spec.rules_by_table(), Vec::new());
    for table in &catalog.tables {
        if let Some(rule) = rules.get(table.schema.full_name().as_str()) {
            let mut table = table.schema.clone();
            spell_generated(&mut table, engine);
            problems.extend(check::unmasked(&table, rule, engine));
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    let fix = "mask each of these columns too, or set `drop = true` and optionally add a computed \
         column instead (docs/guides/transform.md)";
    Err(Failure::new(Code::RuleInvalid, problems.join("; ")).fix(fix))
}

/// Appends `others` to `sources`, and returns the job with the rules of both.
fn with_others<'a>(
    sources: &[&'a TableSchema],
    spec: &JobSpec,
    others: &[(&'a TableSchema, Option<&TableRule>)],
) -> (Vec<&'a TableSchema>, JobSpec) {
    let own: BTreeSet<String> = sources.iter().map(|table| table.full_name()).collect();
    let (mut all, mut spec) = (sources.to_vec(), spec.clone());
    for (table, rule) in others {
        if !own.contains(&table.full_name()) {
            all.push(*table);
            spec.rules.extend(rule.cloned());
        }
    }
    (all, spec)
}

/// Returns a note for each cast that matches no column, by the type names in the source's catalog.
fn idle_casts(sources: &[&TableSchema], spec: &JobSpec) -> Vec<String> {
    let idle = |cast: &&TypeCast| {
        let mut columns = sources.iter().flat_map(|table| table.copied_columns());
        !columns.any(|column| cast.takes_column(column))
    };
    let told = |cast: &TypeCast| {
        let (from, to) = (&cast.from, &cast.to);
        format!(
            "the cast {from}={to} has no effect: no source column has the type {from}"
        )
    };
    spec.casts.iter().filter(idle).map(told).collect()
}

/// Returns the non-table objects that can still be created. Excluded objects, and those that
/// reference a table with renames or dropped columns, are omitted with a note.
pub fn objects(
    mut objects: Vec<SchemaObject>,
    tables: &[&TableSchema],
    spec: &JobSpec,
    notes: &mut Vec<String>,
) -> Vec<SchemaObject> {
    needs::settle(&mut objects, tables.iter().copied());
    let rules = spec.rules_by_table();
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
    let mut kept = Vec::new();
    for mut object in objects {
        if spec.excluding(&object).is_some() {
            let note = format!("{} is excluded", object.title());
            if !notes.contains(&note) {
                notes.push(note);
            }
            continue;
        }
        let about = changed.iter().find(|table| names(&object, table));
        if !spec.target.is_archive() {
            object.needs.clear();
        }
        match about {
            None => kept.push(object),
            Some(table) => notes.push(format!(
                "{} {} is not migrated: it references {}, whose name or columns the job's \
                 rules change",
                object.kind,
                object.name,
                table.full_name()
            )),
        }
    }
    renamed(kept, spec, notes)
}

/// Returns whether an object's definition references the table. Text matches in types and sequences
/// are usually enum values, fields or keywords, and are ignored because tables need these objects.
fn names(object: &SchemaObject, table: &TableSchema) -> bool {
    let may = match object.owner_kind() {
        "sequence" | "schema" | "extension" | "collation" => false,
        "type" | "domain" => object.needs.contains(&table.full_name()),
        _ => true,
    };
    may && { object.statements.iter() }.any(|text| spelling::mentions(text, &table.name))
}

/// Renames the schemas in object definitions for the target. Ambiguous objects and their dependents
/// are omitted with a note.
pub fn renamed(
    objects: Vec<SchemaObject>,
    spec: &JobSpec,
    notes: &mut Vec<String>,
) -> Vec<SchemaObject> {
    let default: BTreeMap<String, String> = naming::default_move(spec).into_iter().collect();
    let engine = spec.source.engine();
    let nothing = spec.schema_map.is_empty() && default.is_empty();
    let Some(engine) = engine.filter(|_| !nothing) else {
        return objects;
    };
    let moves = naming::moves(spec);
    let (mut kept, mut gone) = (Vec::new(), Vec::new());
    for mut object in objects {
        let named = format!("{} {}", object.kind, object.name);
        let bare = object.name.rsplit('.').next().map(str::to_owned);
        let dialect = engine.dialect();
        let renamed = match dialect.rename_default(&mut object, &default) {
            Renamed::Whole => dialect.rename_object(&mut object, &moves),
            other => match dialect.rename_object(&mut object, &moves) {
                Renamed::Unclear => Renamed::Unclear,
                _ => other,
            },
        };
        match renamed {
            Renamed::Whole => kept.push(object),
            Renamed::ButTheBody => {
                notes.push(format!(
                    "{named}: its body references a schema that has a different name on the \
                     target; update the body there manually"
                ));
                kept.push(object);
            }
            Renamed::Unclear => {
                notes.push(format!(
                    "{named} is not migrated: it uses a table with the same name as a renamed \
                     schema, so its references are ambiguous"
                ));
                gone.extend(bare);
            }
        }
    }
    // Objects that depend on an omitted object cannot be created either.
    while let Some(name) = gone.pop() {
        let needs = |object: &SchemaObject| {
            let mut texts = object.statements.iter();
            texts.any(|text| spelling::mentions(text, &name))
        };
        let (without, left): (Vec<_>, Vec<_>) = kept.into_iter().partition(needs);
        kept = left;
        for object in without {
            let (kind, own) = (&object.kind, &object.name);
            notes.push(format!("{kind} {own} is not migrated: it depends on {name}"));
            gone.extend(own.rsplit('.').next().map(str::to_owned));
        }
    }
    kept
}

fn apply(
    rule: &TableRule,
    table: &mut TableSchema,
    (from, to): (Engine, Engine),
    notes: &mut Vec<String>,
) {
    let full_name = table.full_name();
    follow::keys(rule, table, from, notes);
    follow::checks(rule, table, notes);
    follow::partitions(rule, table, from, notes);
    if let Some(name) = &rule.rename {
        table.name.clone_from(name);
    }
    let columns = std::mem::take(&mut table.columns);
    for mut column in columns {
        if let Some(change) = rule.of(&column.name) {
            if change.drop {
                continue;
            }
            let is_key = table.primary_key.iter().any(|key| *key == change.name());
            if !change.null_if.is_empty() && !column.nullable && !is_key {
                column.nullable = true;
                notes.push(format!(
                    "{full_name}.{} is nullable on the target: its rule uses null_if",
                    column.name
                ));
            }
            if let Some(mask) = &change.mask {
                mask_column(&mut column, mask, from);
            }
            column.name = change.name().to_owned();
        }
        table.columns.push(column);
    }
    for computed in &rule.computed {
        // Validation has already rejected unknown type names.
        let canonical = spelling::canonical(to, &computed.ty);
        let canonical = canonical.unwrap_or(CanonicalType::Text { max_chars: None });
        let column = Column::new(&computed.column, &computed.ty, canonical);
        table.columns.push(column);
    }
    if !table.columns.iter().any(|column| column.auto_increment) {
        table.auto_increment = None;
    }
}

/// Changes a masked column to a text type that fits the mask's output.
fn mask_column(column: &mut Column, mask: &Mask, engine: Engine) {
    let chars = match mask {
        Mask::Hash { .. } => HASH_CHARS,
        Mask::Redact { with } => with.chars().count().max(1) as u32,
    };
    let is_plain = matches!(mask, Mask::Hash { .. });
    column.canonical = CanonicalType::Text {
        max_chars: Some(chars),
    };
    let (native, charset) = engine.dialect().text_column(chars, is_plain);
    column.native_type = native;
    (column.charset, column.collation) = charset.unzip();
    column.auto_increment = false;
    column.default = None;
}
