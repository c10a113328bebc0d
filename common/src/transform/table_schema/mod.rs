//! Applies a job's rules to the source table definitions before type mapping. Columns are renamed,
//! dropped, masked or computed, and keys, indexes and dependent objects are adjusted. All errors in
//! the rules are reported together.

pub(crate) mod database_references;
mod indexes_and_constraints;
mod objects;
mod rule_validation;

use std::borrow::Cow;
use std::collections::BTreeSet;

pub(crate) use self::indexes_and_constraints::with_new_names;
pub(crate) use self::objects::apply_to_objects;
pub use self::objects::{rename_object_schemas, transform_objects};
use crate::base::error_code::{Code, Failure};
use crate::engine::type_name_parser;
use crate::schema::inventory::{Item, Notes};
use crate::schema::{CanonicalType, Catalog, CellForm, Column, Engine, PartitionRole, TableSchema};
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::{ColumnRule, HASH_CHARS, Mask, TableRule, TypeCast};
use crate::sql::condition;

/// The tables of a catalog after the job's rules have been applied.
#[derive(Debug, Default)]
pub struct TransformedTables {
    /// One entry per catalog table, in order.
    pub tables: Vec<TransformedTable>,
    pub notes: Vec<String>,
}

/// One table after its rule has been applied.
#[derive(Debug)]
pub struct TransformedTable {
    /// The definition to map to the target. It equals the source's if no rule affects the table.
    pub schema: TableSchema,
    pub form: CellForm,
    pub rule: Option<TableRule>,
}

/// Applies the job's rules to tables whose foreign keys may reference `others`, which were planned
/// earlier with the given rules. Adds the definitions that it leaves out to `omitted`. A failure lists
/// all errors in the rules.
pub(crate) fn apply_to_tables(
    catalog: &Catalog,
    spec: &JobSpec,
    others: &[(&TableSchema, Option<&TableRule>)],
    omitted: &mut Vec<Item>,
) -> Result<TransformedTables, Failure> {
    let engines = (catalog.source.engine, catalog.target.engine);
    let rules = spec.rules_by_table();
    let rule_of = |table: &TableSchema| rules.get(table.full_name().as_str()).copied();
    let keeps_definition = |table: &TableSchema| {
        engines.0 == engines.1
            && rule_of(table).is_none_or(TableRule::only_filters)
            && !has_cast(table, spec)
    };
    let sources: Vec<Cow<'_, TableSchema>> = { catalog.tables.iter() }
        .map(|table| match &table.schema {
            table if engines.0 != engines.1 || keeps_definition(table) => Cow::Borrowed(table),
            table => Cow::Owned(with_ddl_properties(table, rule_of(table), engines.0, spec)),
        })
        .collect();
    let sources: Vec<&TableSchema> = sources.iter().map(AsRef::as_ref).collect();
    rule_validation::validate_rules(&sources, spec, engines)?;
    let mut shaping = TransformedTables::default();
    let mut notes = Notes::default();
    notes.extend(unused_cast_notes(&sources, spec));
    for source in &sources {
        let rule = rule_of(source);
        // In canonical form, a partitioned table would repeat the rows of its table partitions.
        let is_root = source.member == Some(PartitionRole::Root);
        let form = if (rule.is_none() || is_root) && keeps_definition(source) {
            CellForm::Native
        } else {
            CellForm::Canonical
        };
        let mut schema = (*source).clone();
        if let Some(rule) = rule {
            apply_table_rule(rule, &mut schema, engines, &mut notes);
        }
        shaping.tables.push(TransformedTable {
            schema,
            form,
            rule: rule.cloned(),
        });
    }
    let (all, known) = with_others(&sources, spec, others);
    let shaped = shaping.tables.iter_mut().map(|shaped| &mut shaped.schema);
    indexes_and_constraints::adjust_foreign_keys(&all, &known, engines.0, shaped, &mut notes);
    if engines.0 == engines.1 {
        for (shaped, source) in shaping.tables.iter_mut().zip(&sources) {
            // The native DDL describes the original columns.
            if !keeps_definition(source) {
                shaped.schema.native_ddl = None;
            }
        }
    }
    shaping.notes = notes.texts;
    omitted.extend(notes.items);
    Ok(shaping)
}

fn has_cast(table: &TableSchema, spec: &JobSpec) -> bool {
    let takes = |cast: &TypeCast| table.copied_columns().any(|one| cast.takes_column(one));
    spec.casts
        .iter()
        .any(|cast| cast.type_name().is_some() && takes(cast))
}

/// Returns the table with the properties from its native DDL copied into its metadata, so that it
/// can be created without that DDL.
fn with_ddl_properties(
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
            let new = change
                .cast_type()
                .or(change.mask.as_ref().map(|_| text.as_str()));
            let both = new.zip(source.column(&change.column));
            both.is_some_and(|(new, old)| new != old.native_type)
        };
        !rule.computed.is_empty() || rule.columns.iter().any(retyped)
    };
    // SQLite's catalog omits generation expressions. They are not needed for plain renames, which
    // use ALTER TABLE.
    if spec.target.is_archive() || has_cast(source, spec) || rule.is_some_and(retypes) {
        fill_generated_expressions(&mut table, engine);
    }
    table
}

/// Fills in the generation expressions that the catalog lacks from the table's native DDL.
pub(crate) fn fill_generated_expressions(table: &mut TableSchema, engine: Engine) {
    let create = table.native_ddl.as_deref().unwrap_or_default();
    let generated = table
        .columns
        .iter_mut()
        .flat_map(|item| &mut item.generated);
    let missing = generated.filter(|item| item.expression.is_empty());
    for (generated, expression) in
        missing.zip(condition::extract_generated_expressions(create, engine))
    {
        generated.expression = expression;
    }
}

/// Rejects a cross-engine copy in which a generated column would leak a masked value, since its
/// source values are copied unchanged. `catalog` must be the unmodified source catalog.
pub(crate) fn reject_mask_leaks(catalog: &Catalog, spec: &JobSpec) -> Result<(), Failure> {
    let engine = catalog.source.engine;
    if engine == catalog.target.engine || !spec.moves_rows() {
        return Ok(());
    }
    let (rules, mut problems) = (spec.rules_by_table(), Vec::new());
    for table in &catalog.tables {
        if let Some(rule) = rules.get(table.schema.full_name().as_str()) {
            let mut table = table.schema.clone();
            fill_generated_expressions(&mut table, engine);
            problems.extend(rule_validation::find_mask_leaks(&table, rule, engine));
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
fn unused_cast_notes(sources: &[&TableSchema], spec: &JobSpec) -> Vec<String> {
    let idle = |cast: &&TypeCast| {
        let mut columns = sources.iter().flat_map(|table| table.copied_columns());
        !columns.any(|column| cast.takes_column(column))
    };
    let describe = |cast: &TypeCast| {
        let (from, to) = (&cast.from, &cast.to);
        format!("the cast {from}={to} has no effect: no source column has the type {from}")
    };
    spec.listed_casts().filter(idle).map(describe).collect()
}

fn apply_table_rule(
    rule: &TableRule,
    table: &mut TableSchema,
    (from, to): (Engine, Engine),
    notes: &mut Notes,
) {
    let full_name = table.full_name();
    indexes_and_constraints::adjust_indexes(rule, table, from, notes);
    if rule.renames_in_expressions {
        indexes_and_constraints::rename_in_definitions(rule, table, from);
    }
    // Such a table is created under its old names and then altered, which keeps its constraints.
    let is_altered = from == to && from.facts().keys.in_definition;
    let follows_renames = (is_altered || rule.renames_in_expressions).then_some(from);
    indexes_and_constraints::adjust_checks(rule, table, follows_renames, notes);
    indexes_and_constraints::adjust_partitioning(rule, table, from, notes);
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
        let canonical = type_name_parser::parse_canonical_type(to, &computed.ty);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::error_code::Code;
    use crate::schema::SchemaObject;
    use crate::schema::{
        CheckConstraint, EndpointFacts, ForeignKey, GeneratedExpression, Index, IndexColumn,
        InspectedTable, KeySample, ObjectStage,
    };
    use crate::spec::job::{Endpoint, SecretRef};
    use crate::spec::transform_rules::{ComputedColumn, Trim, TypeCast};

    const INT: CanonicalType = CanonicalType::Int {
        bits: 64,
        unsigned: false,
    };
    const TEXT: CanonicalType = CanonicalType::Text { max_chars: None };

    fn column(name: &str, canonical: CanonicalType) -> Column {
        let native = match canonical {
            CanonicalType::Int { .. } => "integer",
            _ => "text",
        };
        Column {
            nullable: false,
            ..Column::new(name, native, canonical)
        }
    }

    fn index(name: &str, column: &str, native: Option<&str>) -> Index {
        Index {
            partial: None,
            name: name.to_owned(),
            unique: false,
            columns: vec![IndexColumn {
                name: column.to_owned(),
                prefix: None,
                descending: false,
            }],
            native: native.map(str::to_owned),
        }
    }

    fn table(name: &str, columns: Vec<Column>) -> TableSchema {
        TableSchema {
            name: name.to_owned(),
            primary_key: vec![columns[0].name.clone()],
            columns,
            native_ddl: Some(format!("CREATE TABLE {name} (…, CHECK (id > 0))")),
            checks: vec![CheckConstraint {
                name: "positive".to_owned(),
                expression: "id > 0".to_owned(),
            }],
            ..TableSchema::default()
        }
    }

    /// Returns two tables in which `orders.user` references `users.id`.
    fn shop() -> Vec<TableSchema> {
        let mut users = table(
            "users",
            vec![
                column("id", INT),
                column("mail", TEXT),
                column("note", TEXT),
            ],
        );
        users.indexes = vec![
            index(
                "by_mail",
                "mail",
                Some("CREATE INDEX by_mail ON users (mail)"),
            ),
            index("by_note", "note", None),
            index(
                "some_mail",
                "mail",
                Some("CREATE INDEX … (mail) WHERE mail <> ''"),
            ),
        ];
        let mut orders = table("orders", vec![column("id", INT), column("user", INT)]);
        orders.foreign_keys = vec![ForeignKey {
            deferred: false,
            name: "fk".to_owned(),
            columns: vec!["user".to_owned()],
            references_schema: None,
            references_table: "Users".to_owned(),
            references_columns: vec!["id".to_owned()],
            on_delete: "NO ACTION".to_owned(),
            on_update: "NO ACTION".to_owned(),
            native: None,
        }];
        vec![users, orders]
    }

    fn transform_tables(catalog: &Catalog, spec: &JobSpec) -> Result<TransformedTables, Failure> {
        apply_to_tables(catalog, spec, &[], &mut Vec::new())
    }

    fn catalog(tables: Vec<TableSchema>) -> Catalog {
        let facts = EndpointFacts {
            archive: None,
            folds_names: false,
            engine: Engine::Sqlite,
            version: "3".to_owned(),
            durable_prepare: false,
            writers_max: 1,
            has_unknown_encoding: false,
            schema: None,
        };
        let tables = tables.into_iter().map(|schema| InspectedTable {
            schema,
            key: KeySample::default(),
        });
        Catalog {
            source: facts.clone(),
            target: facts,
            tables: tables.collect(),
            objects: Vec::new(),
            mark: None,
            log: None,
            there: None,
            notes: Vec::new(),
            servers: None,
            findings: Default::default(),
        }
    }

    fn spec(rules: Vec<TableRule>) -> JobSpec {
        let mut spec = JobSpec::new("j", Endpoint::new("sqlite:a"), Endpoint::new("sqlite:b"));
        spec.rules = rules;
        spec
    }

    fn rule(table: &str, columns: Vec<ColumnRule>) -> TableRule {
        TableRule {
            table: table.to_owned(),
            columns,
            ..TableRule::default()
        }
    }

    fn change(name: &str) -> ColumnRule {
        ColumnRule {
            column: name.to_owned(),
            ..ColumnRule::default()
        }
    }

    fn renamed(from: &str, to: &str) -> ColumnRule {
        ColumnRule {
            rename: Some(to.to_owned()),
            ..change(from)
        }
    }

    fn dropped(name: &str) -> ColumnRule {
        ColumnRule {
            drop: true,
            ..change(name)
        }
    }

    fn hashed(name: &str) -> ColumnRule {
        ColumnRule {
            mask: Some(Mask::Hash {
                salt: SecretRef::Env("SALT".to_owned()),
            }),
            ..change(name)
        }
    }

    fn names(table: &TableSchema) -> Vec<&str> {
        table.columns.iter().map(|c| c.name.as_str()).collect()
    }

    #[test]
    fn renames_propagate_to_keys_and_indexes() {
        let mut users = rule(
            "users",
            vec![
                renamed("id", "uid"),
                renamed("mail", "email"),
                dropped("note"),
            ],
        );
        users.rename = Some("people".to_owned());
        let shaping = transform_tables(&catalog(shop()), &spec(vec![users])).expect("fine");
        let [users, orders] = &shaping.tables[..] else {
            panic!("two tables");
        };
        assert_eq!(names(&users.schema), ["uid", "email"]);
        assert_eq!(users.schema.name, "people");
        assert_eq!(users.schema.primary_key, ["uid"]);
        assert_eq!(users.form, CellForm::Canonical);
        let indexes: Vec<&str> = users
            .schema
            .indexes
            .iter()
            .map(|i| i.name.as_str())
            .collect();
        assert_eq!(indexes, ["by_mail"]);
        assert_eq!(users.schema.indexes[0].columns[0].name, "email");
        assert_eq!(users.schema.indexes[0].native, None);
        // A table without a rule also has its foreign key updated, but keeps native cells.
        let key = &orders.schema.foreign_keys[0];
        assert_eq!(key.references_table, "people");
        assert_eq!(key.references_columns, ["uid"]);
        assert_eq!(
            (orders.form, orders.rule.is_none()),
            (CellForm::Native, true)
        );
        assert_eq!(orders.schema.native_ddl, None);
        let notes = shaping.notes.join("\n");
        assert_eq!(users.schema.checks[0].expression, "\"uid\" > 0");
        for part in ["by_note", "some_mail"] {
            assert!(notes.contains(part), "{part}: {notes}");
        }
    }

    /// One table is renamed to the name of another, which is renamed to the first table's name or to a
    /// third.
    #[test]
    fn tables_with_swapped_names_keep_their_rules() {
        let named = |table: &str, to: &str, id: ColumnRule| TableRule {
            rename: Some(to.to_owned()),
            ..rule(table, vec![id])
        };
        for third in ["users", "old"] {
            let id = ColumnRule {
                cast: Some("bigint".to_owned()),
                ..renamed("id", "uid")
            };
            let rules = vec![
                named("users", "orders", id),
                named("orders", third, renamed("id", "oid")),
            ];
            let plan =
                crate::plan::build_plan(catalog(shop()), &spec(rules), 0, 1).expect("a plan");
            let actual = plan.tables.iter().map(|table| {
                let id = &table.target.columns[0];
                let names = [&table.source.name, &table.target.name, &id.name];
                (names.map(String::as_str), id.native_type.as_str())
            });
            let expected = [
                (["users", "orders", "uid"], "bigint"),
                (["orders", third, "oid"], "integer"),
            ];
            assert_eq!(actual.collect::<Vec<_>>(), expected);
            let key = &plan.tables[1].target.foreign_keys[0];
            assert_eq!(key.references_table, "orders");
        }
    }

    #[test]
    fn replanned_table_references_renamed_tables() {
        let users = TableRule {
            rename: Some("people".to_owned()),
            ..rule("users", vec![renamed("id", "uid")])
        };
        let job = spec(vec![users]);
        let first = crate::plan::build_plan(catalog(shop()), &job, 0, 1).expect("a plan");
        let orders = catalog(shop().split_off(1));
        let again =
            crate::plan::build_plan_among(orders, &job, 0, 1, &first.tables).expect("a plan");
        for table in [&first.tables[1], &again.tables[0]] {
            let key = &table.target.foreign_keys[0];
            let refers = (key.references_table.as_str(), &key.references_columns[..]);
            assert_eq!(refers, ("people", &["uid".to_owned()][..]));
        }
    }

    #[test]
    fn keys_on_dropped_or_masked_columns_are_omitted() {
        for change in [dropped("id"), hashed("id")] {
            let is_drop = change.drop;
            let shaping =
                transform_tables(&catalog(shop()), &spec(vec![rule("users", vec![change])]));
            let shaping = shaping.expect("fine");
            assert_eq!(shaping.tables[0].schema.primary_key.is_empty(), is_drop);
            assert!(shaping.tables[1].schema.foreign_keys.is_empty());
            assert!(
                shaping.notes.iter().any(|n| n.contains("foreign key fk")),
                "{:?}",
                shaping.notes
            );
        }
        // The foreign key stays valid if both columns are hashed with the same salt.
        let both = vec![
            rule("users", vec![hashed("id")]),
            rule("orders", vec![hashed("user")]),
        ];
        let shaping = transform_tables(&catalog(shop()), &spec(both)).expect("fine");
        assert_eq!(shaping.tables[1].schema.foreign_keys.len(), 1);
        let id = &shaping.tables[0].schema.columns[0];
        assert_eq!(
            id.canonical,
            CanonicalType::Text {
                max_chars: Some(64)
            }
        );
        assert_eq!(id.native_type, "TEXT");
    }

    #[test]
    fn a_filter_or_a_cast_makes_the_form_canonical() {
        let filter = TableRule {
            filter: Some("id > 5".to_owned()),
            ..rule("users", Vec::new())
        };
        let mut spec = spec(vec![filter]);
        spec.casts = vec![TypeCast {
            from: "INT*".to_owned(),
            to: "text".to_owned(),
        }];
        let shaping = transform_tables(&catalog(shop()), &spec).expect("fine");
        let forms: Vec<CellForm> = shaping.tables.iter().map(|table| table.form).collect();
        assert_eq!(forms, [CellForm::Canonical, CellForm::Canonical]);
        assert_eq!(shaping.tables[0].schema.columns, shop()[0].columns);
    }

    #[test]
    fn a_computed_column_comes_last_and_null_if_allows_null() {
        let mut users = rule(
            "users",
            vec![ColumnRule {
                null_if: vec![String::new()],
                ..change("note")
            }],
        );
        users.computed = vec![ComputedColumn {
            column: "domain".to_owned(),
            ty: "varchar(100)".to_owned(),
            expression: "mail.split('@')[1]".to_owned(),
        }];
        let shaping = transform_tables(&catalog(shop()), &spec(vec![users])).expect("fine");
        let schema = &shaping.tables[0].schema;
        assert_eq!(names(schema), ["id", "mail", "note", "domain"]);
        assert!(schema.columns[2].nullable && schema.columns[3].nullable);
        assert_eq!(
            schema.columns[3].canonical,
            CanonicalType::Text {
                max_chars: Some(100)
            }
        );
    }

    #[test]
    fn all_rule_errors_are_reported_together() {
        let mut tables = shop();
        let mut doubled = column("doubled", INT);
        doubled.generated = Some(GeneratedExpression {
            expression: "id * 2".to_owned(),
            stored: true,
        });
        tables[1].columns.push(doubled);
        let mut users = rule(
            "users",
            vec![
                renamed("mial", "x"),
                renamed("mail", "NOTE"),
                ColumnRule {
                    trim: Some(Trim::Both),
                    null_if: vec!["0".to_owned()],
                    ..change("id")
                },
            ],
        );
        users.filter = Some("id = 5".to_owned());
        users.computed = vec![
            ComputedColumn {
                column: "c".to_owned(),
                ty: "quaternion".to_owned(),
                expression: "nope + 1".to_owned(),
            },
            ComputedColumn {
                column: "d".to_owned(),
                ty: "date".to_owned(),
                expression: "id > 5".to_owned(),
            },
        ];
        let redact = ColumnRule {
            mask: Some(Mask::Redact {
                with: "x".to_owned(),
            }),
            ..change("id")
        };
        let mut orders = rule("orders", vec![redact]);
        orders.filter = Some("id + 1".to_owned());
        let rules = vec![users, orders, rule("ordres", Vec::new())];
        let failure = transform_tables(&catalog(tables), &spec(rules)).expect_err("many mistakes");
        assert_eq!(failure.code, Code::RuleInvalid);
        for part in [
            "users: there is no column mial, did you mean mail?",
            "users: 2 columns would be named note",
            "users.id: trim requires a text column, but the type is integer",
            "users.id: null_if is not allowed on a primary key column",
            "users: filter: ",
            "users.c: \"quaternion\" is not a supported SQLite type",
            "users.c: there is no column nope",
            "users.d: the result has type bool",
            "orders: redact would give all rows the same primary key",
            "orders: filter: must return true or false, but has type int",
            "orders.doubled: is generated from id",
            "the rule for ordres matches no table of the job; did you mean orders?",
        ] {
            assert!(failure.what.contains(part), "{part}:\n{}", failure.what);
        }
    }

    #[test]
    fn objects_referencing_renamed_tables_are_omitted() {
        let mut users = rule("users", Vec::new());
        users.rename = Some("people".to_owned());
        let view = |name: &str, statement: &str| SchemaObject {
            kind: "view".to_owned(),
            name: name.to_owned(),
            stage: ObjectStage::AfterData,
            statements: vec![statement.to_owned()],
            undo: Vec::new(),
            optional: false,
            needs: Vec::new(),
        };
        let views = vec![
            view("a", "CREATE VIEW a AS SELECT * FROM \"Users\""),
            view("b", "CREATE VIEW b AS SELECT * FROM users_old"),
        ];
        let mut notes = Vec::new();
        let retained = transform_objects(
            views,
            &Vec::from_iter(&shop()),
            &spec(vec![users]),
            &mut notes,
        );
        assert_eq!(retained.len(), 1);
        assert_eq!(retained[0].name, "b");
        assert_eq!(notes.len(), 1);
    }

    /// SQLite ignores the case of ASCII letters only.
    #[test]
    fn name_collisions_follow_the_target_case_rules() {
        let shaped = |one: &str, two: &str| {
            let tables = [one, two].map(|name| table(name, vec![column("id", INT)]));
            transform_tables(&catalog(tables.into()), &spec(Vec::new()))
        };
        assert!(shaped("Ä", "ä").is_ok());
        let refused = shaped("A", "a").expect_err("one name");
        assert!(refused.fixes[0].contains("name = \"a\", rename"));
    }
}
