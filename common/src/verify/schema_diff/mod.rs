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
mod normalize;

use std::collections::{BTreeMap, BTreeSet};

use self::normalize::{normalize_sql, same_name, same_names};
use super::SchemaDifference;
use crate::plan::TablePlan;
use crate::schema::log_gap::NO_REPLICA_IDENTITY;
use crate::schema::table_index::TableIndex;
use crate::schema::{
    EndpointFacts, Engine, ExistingObjects, SchemaObject, TableSchema, table_hierarchy,
};
use crate::sql::condition::has_check_keyword;

/// Returns the differences between the planned `tables` and `objects` and the existing ones in
/// `existing`. Unplanned target tables are ignored.
pub fn diff_schemas(
    target: &EndpointFacts,
    same_flavor: bool,
    tables: &[TablePlan],
    objects: &[SchemaObject],
    existing: &ExistingObjects,
) -> Vec<SchemaDifference> {
    let borrowed = (&Vec::from_iter(&existing.tables)[..], &existing.objects[..]);
    diff_with_existing(target, same_flavor, tables, objects, borrowed)
}

/// Like [`diff_schemas`], for existing tables and objects that are borrowed from a plan.
pub(super) fn diff_with_existing(
    target: &EndpointFacts,
    same_flavor: bool,
    tables: &[TablePlan],
    objects: &[SchemaObject],
    (existing, existing_objects): (&[&TableSchema], &[SchemaObject]),
) -> Vec<SchemaDifference> {
    let by_name = TableIndex::new(existing.iter().copied());
    let mut found = Vec::new();
    for table in tables {
        let object = table.source.full_name();
        let context = TableDiffContext {
            engine: target.engine,
            alike: same_flavor && (table.rule.is_none() || table.keeps_definition()),
            object: &object,
            tables,
        };
        let planned = &table.target;
        match by_name.find(planned, |left, right| same_name(target.engine, left, right)) {
            Some(other) => {
                let planned = columns::expected_table(table, context.engine, other);
                if same_flavor && !context.alike {
                    indexes::compare_native_indexes(context, &planned, other, &mut found);
                }
                if table.has_filter() {
                    let planned = without_identity_options(&planned);
                    compare_table(
                        context,
                        &planned,
                        &without_identity_options(other),
                        &mut found,
                    );
                } else {
                    compare_table(context, &planned, other, &mut found);
                }
            }
            None => {
                let expected = Some("a table".to_owned());
                found.push(context.differs("table", &planned.name, expected, None));
            }
        }
    }
    if same_flavor {
        found.extend(hierarchy_differences(target.engine, tables, existing));
        let mut differences = object_differences(target.engine, objects, existing_objects);
        if tables.iter().any(TablePlan::has_filter) {
            // See `without_identity_options`.
            differences
                .retain(|difference| difference.kind != "sequence" || difference.found.is_none());
        }
        found.extend(differences);
    }
    found
}

/// Databases that each hold some tenants of a table must generate different series of keys.
fn without_identity_options(table: &TableSchema) -> TableSchema {
    let mut table = table.clone();
    if let Some(ddl) = &mut table.native_ddl {
        let mut parts = Vec::from_iter(ddl.split(" AS IDENTITY ("));
        for part in &mut parts[1..] {
            *part = part.trim_start_matches(|c: char| c != ')');
        }
        *ddl = parts.join(" AS IDENTITY (");
    }
    table
}

fn compare_table(
    context: TableDiffContext<'_>,
    planned: &TableSchema,
    other: &TableSchema,
    found: &mut Vec<SchemaDifference>,
) {
    let before = found.len();
    columns::compare_columns(context, planned, other, found);
    if !same_names(context.engine, &planned.primary_key, &other.primary_key) {
        let (expected, actual) = (
            column_list(&planned.primary_key),
            column_list(&other.primary_key),
        );
        found.push(context.differs("primary_key", "", expected, actual));
    }
    indexes::compare_indexes(context, planned, other, found);
    if context.alike && found.len() == before {
        compare_ddl(context, planned, other, found);
    }
}

/// Compares the complete native DDL and table options, to find differences that the other
/// comparisons do not cover.
fn compare_ddl(
    context: TableDiffContext<'_>,
    planned: &TableSchema,
    other: &TableSchema,
    found: &mut Vec<SchemaDifference>,
) {
    if let (Some(left), Some(right)) = (
        &normalize::ddl_with_unquoted_name(planned),
        &normalize::ddl_with_unquoted_name(other),
    ) && normalize_sql(left) != normalize_sql(right)
    {
        let (expected, actual) = normalize::differing_lines(left, right);
        let is_check = |part: &String| has_check_keyword(part, context.engine);
        let kind = if is_check(&expected) || is_check(&actual) {
            "check"
        } else {
            "definition"
        };
        // Ignore reordered lines, since keys are listed in creation order.
        if expected != actual {
            found.push(context.differs(kind, "", Some(expected), Some(actual)));
        }
        let [left, right] = [planned, other].map(|table| {
            let names = table.columns.iter().map(|column| column.name.clone());
            names.collect::<Vec<_>>()
        });
        if !same_names(context.engine, &left, &right) {
            found.push(context.differs("definition", "", column_list(&left), column_list(&right)));
        }
    }
    // This mark follows from columns and keys, which are compared themselves.
    let is_marked = planned.native_options == NO_REPLICA_IDENTITY
        || other.native_options == NO_REPLICA_IDENTITY;
    if !is_marked && normalize_sql(&planned.native_options) != normalize_sql(&other.native_options)
    {
        let (left, right) = (planned.native_options.clone(), other.native_options.clone());
        found.push(context.differs("options", "", Some(left), Some(right)));
    }
}

/// Finds table partitions and child tables whose parents differ from the plan. Their own rows may
/// match, but a parent table would show too few or too many.
fn hierarchy_differences(
    engine: Engine,
    tables: &[TablePlan],
    existing: &[&TableSchema],
) -> Vec<SchemaDifference> {
    let planned_parents =
        table_hierarchy::direct_parent_names(engine, tables.iter().map(|table| &table.target));
    let parents = table_hierarchy::direct_parent_names(engine, existing.iter().copied());
    if planned_parents.is_empty() && parents.is_empty() {
        return Vec::new();
    }
    let planned = tables_with_ddl(tables.iter().map(|table| &table.target));
    let present = tables_with_ddl(existing.iter().copied());
    let members = tables.iter().filter(|table| table.target.member.is_some());
    let partitioned: BTreeSet<String> = members.map(|table| table.target.full_name()).collect();
    let misplaced = |table: &TablePlan| {
        let name = table.target.full_name();
        let expected = planned_parents.get(&name).cloned().unwrap_or_default();
        let found = parents.get(&name).map(|found| found & &planned);
        let found = found.unwrap_or_default();
        if expected == found || !present.contains(&name) || !planned.contains(&name) {
            return None;
        }
        let (kind, is) = if expected
            .union(&found)
            .any(|name| partitioned.contains(name))
        {
            ("partition", "a partition of")
        } else {
            ("inheritance", "a child table of")
        };
        let describe = |parents: BTreeSet<String>| match Vec::from_iter(parents).join(", ") {
            parents if parents.is_empty() => "a standalone table".to_owned(),
            parents => format!("{is} {parents}"),
        };
        Some(SchemaDifference {
            object: table.source.full_name(),
            kind: kind.to_owned(),
            name: table.source.full_name(),
            expected: Some(describe(expected)),
            found: Some(describe(found)),
            is_target_only: false,
        })
    };
    tables.iter().filter_map(misplaced).collect()
}

/// Returns the names of the tables with native DDL, the only ones whose hierarchy is known.
fn tables_with_ddl<'a>(tables: impl IntoIterator<Item = &'a TableSchema>) -> BTreeSet<String> {
    let defined = tables.into_iter().filter(|one| one.native_ddl.is_some());
    defined.map(TableSchema::full_name).collect()
}

/// Finds views, routines, triggers, types and sequences that are missing or defined differently.
fn object_differences(
    engine: Engine,
    objects: &[SchemaObject],
    existing: &[SchemaObject],
) -> Vec<SchemaDifference> {
    let by_name: BTreeMap<_, _> = existing
        .iter()
        .rev()
        .map(|object| ((&object.kind, &object.name), object))
        .collect();
    let (mut found, dialect) = (Vec::new(), engine.dialect());
    for object in objects.iter().filter(|object| !object.is_value()) {
        let respelled = |other: &&SchemaObject| {
            other.kind == object.kind && dialect.is_respelled(&other.name, &object.name)
        };
        let other = by_name.get(&(&object.kind, &object.name)).copied();
        let other = other.or_else(|| existing.iter().find(respelled));
        let statements = |object: &SchemaObject| match object.statements.first() {
            Some(create) if object.kind == "sequence" => normalize::sequence_limits(create),
            _ => object.statements.join(";\n"),
        };
        let (expected, existing) = match other {
            None => (format!("a {}", object.kind), None),
            Some(other) => {
                let (left, right) = (statements(object), statements(other));
                if normalize_sql(&left) == normalize_sql(&right)
                    || dialect.is_respelled(&left, &right)
                {
                    continue;
                }
                let (left, right) = normalize::differing_lines(&left, &right);
                (left, Some(right))
            }
        };
        found.push(SchemaDifference {
            object: object.name.clone(),
            kind: object.kind.clone(),
            name: object.name.clone(),
            expected: Some(expected),
            found: existing,
            is_target_only: false,
        });
    }
    found
}

fn column_list(columns: &[String]) -> Option<String> {
    (!columns.is_empty()).then(|| columns.join(", "))
}

/// The table whose schema is being compared, and the strictness of the comparison.
#[derive(Clone, Copy)]
pub struct TableDiffContext<'a> {
    pub engine: Engine,
    /// Whether both sides have the same engine and flavor, so that definitions can be compared as
    /// text.
    pub alike: bool,
    /// The source name of the table.
    pub object: &'a str,
    /// All tables of the plan.
    pub tables: &'a [TablePlan],
}

impl TableDiffContext<'_> {
    /// Builds a schema difference for this table.
    pub fn differs(
        &self,
        kind: &str,
        name: &str,
        expected: Option<String>,
        found: Option<String>,
    ) -> SchemaDifference {
        SchemaDifference {
            object: self.object.to_owned(),
            kind: kind.to_owned(),
            name: name.to_owned(),
            expected,
            found,
            is_target_only: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::{
        CanonicalType, Column, ColumnDefault, Engine, ForeignKey, Index, IndexColumn,
    };

    fn column(name: &str, native: &str) -> Column {
        Column::new(name, native, CanonicalType::Text { max_chars: None })
    }

    fn table() -> TableSchema {
        let over = |name: &str| IndexColumn {
            name: name.to_owned(),
            prefix: None,
            descending: false,
        };
        TableSchema {
            name: "t".to_owned(),
            columns: vec![
                column("id", "int"),
                column("v", "varchar(10)"),
                column("w", "text"),
            ],
            primary_key: vec!["id".to_owned()],
            indexes: vec![Index {
                partial: None,
                name: "by_v".to_owned(),
                unique: true,
                columns: vec![over("v")],
                native: None,
            }],
            foreign_keys: vec![ForeignKey {
                deferred: false,
                name: "fk".to_owned(),
                columns: vec!["w".to_owned()],
                references_schema: None,
                references_table: "other".to_owned(),
                references_columns: vec!["id".to_owned()],
                on_delete: "RESTRICT".to_owned(),
                on_update: "NO ACTION".to_owned(),
                native: None,
            }],
            native_options: "ENGINE=InnoDB".to_owned(),
            native_ddl: Some("(\n  `id` int,\n  CONSTRAINT c CHECK (id > 0)\n)".to_owned()),
            ..TableSchema::default()
        }
    }

    fn diff_after(same_flavor: bool, change: impl Fn(&mut TableSchema)) -> Vec<String> {
        let context = TableDiffContext {
            engine: Engine::Mysql,
            alike: same_flavor,
            object: "shop.t",
            tables: &[],
        };
        let mut other = table();
        change(&mut other);
        let mut found = Vec::new();
        compare_table(context, &table(), &other, &mut found);
        assert!(found.iter().all(|diff| diff.object == "shop.t"));
        let describe = |diff: &SchemaDifference| {
            let word = |text: &Option<String>| text.clone().unwrap_or("-".to_owned());
            let (expected, found) = (word(&diff.expected), word(&diff.found));
            format!("{} {}: {expected} / {found}", diff.kind, diff.name)
        };
        found.iter().map(describe).collect()
    }

    fn same_engine_diff_after(change: impl Fn(&mut TableSchema)) -> Vec<String> {
        diff_after(true, change)
    }

    #[test]
    fn equivalent_notations_are_not_differences() {
        let same =
            |change: fn(&mut TableSchema)| assert_eq!(same_engine_diff_after(change), [""; 0]);
        same(|_| {});
        same(|t| t.columns.reverse());
        same(|t| t.columns[1].native_type = "VARCHAR (10)".to_owned());
        same(|t| t.foreign_keys[0].on_delete = "NO ACTION".to_owned());
        same(|t| t.foreign_keys[0].name = "another".to_owned());
        same(|t| t.indexes[0].name = "another".to_owned());
        same(|t| t.native_ddl = t.native_ddl.as_ref().map(|ddl| ddl.replace('\n', " ")));
        same(|t| t.rows_estimate = 7);
        same(|t| t.native_options.push_str(" PAGE_CHECKSUM=1"));
    }

    #[test]
    fn optional_ddl_clauses_are_not_differences() {
        let named = "v text CHARACTER SET  latin1 COLLATE latin1_bin NULL";
        assert_eq!(normalize_sql(named), "v text COLLATE latin1_bin NULL");
        assert_ne!(
            normalize_sql("v text CHARACTER SET latin1"),
            normalize_sql("v text")
        );
        assert_eq!(
            normalize_sql("v int CONSTRAINT n NOT NULL,"),
            "v int NOT NULL,"
        );
    }

    #[test]
    fn every_part_of_a_column_is_compared() {
        let check = |change: fn(&mut Column), expected: &str| {
            let found = same_engine_diff_after(|t| change(&mut t.columns[1]));
            assert_eq!(found, [expected]);
        };
        check(
            |c| c.native_type = "varchar(20)".to_owned(),
            "type v: varchar(10) / varchar(20)",
        );
        check(|c| c.nullable = false, "nullability v: NULL / NOT NULL");
        check(
            |c| c.default = Some(ColumnDefault::Literal("x".to_owned())),
            "default v: no default / 'x'",
        );
        check(
            |c| c.collation = Some("utf8mb4_bin".to_owned()),
            "collation v:  / utf8mb4_bin",
        );
        check(
            |c| c.auto_increment = true,
            "auto_increment v: no auto-increment / auto-increment",
        );
    }

    #[test]
    fn keys_indexes_and_checks_are_compared() {
        assert_eq!(
            same_engine_diff_after(|t| t.indexes[0].unique = false),
            ["index by_v: unique (v) / (v)"]
        );
        assert_eq!(
            same_engine_diff_after(|t| t.indexes[0].columns[0].prefix = Some(4)),
            ["index by_v: unique (v) / unique (v(4))"]
        );
        assert_eq!(
            same_engine_diff_after(|t| t.indexes.clear()),
            ["index by_v: unique (v) / -"]
        );
        assert_eq!(
            same_engine_diff_after(|t| t.primary_key.clear()),
            ["primary_key : id / -"]
        );
        assert_eq!(
            same_engine_diff_after(|t| t.foreign_keys[0].on_delete = "CASCADE".to_owned()),
            [
                "foreign_key fk: (w) -> other (id) ON DELETE RESTRICT ON UPDATE NO ACTION / \
          (w) -> other (id) ON DELETE CASCADE ON UPDATE NO ACTION"
            ]
        );
        let ddl = "(\n  `id` int\n)".to_owned();
        assert_eq!(
            same_engine_diff_after(|t| t.native_ddl = Some(ddl.clone())),
            ["check : CONSTRAINT c CHECK (id > 0) / "]
        );
        assert_eq!(
            same_engine_diff_after(|t| t.columns.truncate(2)),
            ["column w: text / -"]
        );
    }

    #[test]
    fn implicit_foreign_key_index_is_ignored_unless_redundant() {
        let add_index = |t: &mut TableSchema, name: &str, columns: &[&str]| {
            let column = |name: &&str| IndexColumn {
                name: (*name).to_owned(),
                ..t.indexes[0].columns[0].clone()
            };
            let index = Index {
                name: name.to_owned(),
                unique: false,
                columns: columns.iter().map(column).collect(),
                ..t.indexes[0].clone()
            };
            t.indexes.push(index);
        };
        let diff_with = |columns: &[&str]| {
            same_engine_diff_after(|t| {
                add_index(t, "fk", &["w"]);
                add_index(t, "more", columns);
            })
        };
        assert_eq!(diff_with(&["v", "w"]), ["index more: - / (v, w)"]);
        assert_eq!(
            diff_with(&["w", "v"]),
            ["index fk: - / (w)", "index more: - / (w, v)"]
        );
    }

    #[test]
    fn only_certain_differences_are_reported_across_engines() {
        let same = |change: fn(&mut TableSchema)| assert_eq!(diff_after(false, change), [""; 0]);
        same(|t| t.native_ddl = None);
        same(|t| t.columns[1].native_type = "character varying(10)".to_owned());
        same(|t| t.columns[1].default = Some(ColumnDefault::Expression("f()".to_owned())));
        same(|t| {
            t.indexes.push(Index {
                partial: None,
                name: "more".to_owned(),
                ..t.indexes[0].clone()
            })
        });
        let other = CanonicalType::Text { max_chars: Some(3) };
        let found = diff_after(false, |t| {
            t.columns[1].native_type = "varchar(3)".to_owned();
            t.columns[1].canonical = other.clone();
        });
        assert_eq!(found, ["type v: varchar(10) / varchar(3)"]);
        assert_eq!(
            diff_after(false, |t| t.indexes.clear()),
            ["index by_v: unique (v) / -"]
        );
    }

    #[test]
    fn only_an_implicit_column_may_be_missing() {
        let context = TableDiffContext {
            engine: Engine::Mysql,
            alike: true,
            object: "shop.t",
            tables: &[],
        };
        let (mut planned, mut other) = (table(), table());
        other.columns.truncate(2);
        for (is_implicit, expected) in [(false, &["w"][..]), (true, &[])] {
            planned.columns[2].is_implicit = is_implicit;
            let mut found = Vec::new();
            compare_table(context, &planned, &other, &mut found);
            let names: Vec<&str> = found.iter().map(|diff| diff.name.as_str()).collect();
            assert_eq!(names, expected);
        }
    }

    #[test]
    fn column_order_is_reported_but_key_order_is_not() {
        let context = TableDiffContext {
            engine: Engine::Mysql,
            alike: true,
            object: "shop.t",
            tables: &[],
        };
        let (planned, mut other) = (table(), table());
        other.native_ddl = Some("(\n  CONSTRAINT c CHECK (id > 0),\n  `id` int\n)".to_owned());
        let mut found = Vec::new();
        compare_table(context, &planned, &other, &mut found);
        assert_eq!(found, []);
        other.columns.swap(1, 2);
        compare_table(context, &planned, &other, &mut found);
        let reported: Vec<_> = found.iter().map(|diff| diff.found.as_deref()).collect();
        assert_eq!(reported, [Some("id, w, v")]);
    }
}
