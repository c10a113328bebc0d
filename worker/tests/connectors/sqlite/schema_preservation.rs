//! Tests of schema preservation between SQLite files. A transformed table keeps all its clauses
//! under the new names, and dependent objects are migrated only with their tables.

use common::plan::TablePlan;
use common::protocol::task::TaskKind;
use common::schema::{CanonicalType, CellForm, TableSchema};
use common::spec::transform_rules::{ColumnRule, TableRule};
use connector_base::{CatalogReader, Role, TargetDdl};

use super::support::*;

const SHOP: &str = r#"
CREATE TABLE parent (id INTEGER PRIMARY KEY, name TEXT COLLATE NOCASE CHECK (length(name) < 9), junk, UNIQUE (name));
CREATE TABLE child (id INTEGER PRIMARY KEY, p INT REFERENCES parent (id) ON DELETE CASCADE) STRICT;
CREATE INDEX by_name ON parent (name DESC);
CREATE TABLE other (a);
CREATE TRIGGER on_other AFTER INSERT ON other BEGIN SELECT 1; END;
CREATE TRIGGER on_child AFTER INSERT ON child BEGIN SELECT 1; END;
CREATE VIEW both AS SELECT * FROM parent;
INSERT INTO parent VALUES (1, 'a', x'00'), (2, 'b', 'text'), (3, 'c', 5);
INSERT INTO other (rowid, a) VALUES (7, 1), (-3, 2);
"#;

fn rule() -> TableRule {
    TableRule {
        table: "parent".into(),
        rename: Some("people".into()),
        columns: vec![
            ColumnRule {
                column: "name".into(),
                rename: Some("title".into()),
                null_if: vec!["x".into()],
                ..ColumnRule::default()
            },
            ColumnRule {
                column: "junk".into(),
                drop: true,
                ..ColumnRule::default()
            },
        ],
        ..TableRule::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_table_keeps_its_clauses() {
    let (_keep, from, to) = temp_paths();
    run_script(&from, SHOP).await;
    let mut job = spec(&from, &format!("sqlite:{}", to.display()));
    job.rules = vec![rule()];
    let source = connector(&from);
    let inspection = source.inspect(Role::Source, &job).await.expect("a source");
    let parent = { inspection.tables.iter() }.find(|table| table.name == "parent");
    let parent = parent.expect("the table should exist").clone();
    // Only columns whose values the rule transforms get a fixed type. The others remain dynamically
    // typed.
    let kinds: Vec<&CanonicalType> = { parent.columns.iter() }
        .map(|column| &column.canonical)
        .collect();
    let text = CanonicalType::Text { max_chars: None };
    assert_eq!(kinds, [&CanonicalType::Any, &text, &CanonicalType::Any]);
    let mut people: TableSchema = parent.clone();
    people.name = "people".into();
    people.columns[1].name = "title".into();
    people.columns.pop();
    people.native_ddl = None;
    people.indexes[0].columns[0].name = "title".into();
    let ruled = TablePlan {
        binary: false,
        shaped: Some(people.clone()),
        rule: Some(rule()),
        ..plan(&parent, &people, CellForm::Canonical)
    };
    let child = { inspection.tables.iter() }.find(|table| table.name == "child");
    let child = child.expect("the table should exist");
    let plans = [plan(child, child, CellForm::Native), ruled];
    let target = connector(&to);
    let create = ddl_work(TaskKind::Create, 0, &plans);
    target.define(create).await.expect("created");
    let ddl = schema(&to).await.join("\n");
    for part in [
        "\"people\" (id INTEGER PRIMARY KEY, \"title\" TEXT COLLATE NOCASE CHECK",
        "UNIQUE (\"title\")",
        "REFERENCES \"people\" (id) ON DELETE CASCADE) STRICT",
    ] {
        assert!(ddl.contains(part), "{part}: {ddl}");
    }
    assert!(!ddl.contains("junk"), "{ddl}");
}

#[tokio::test(flavor = "multi_thread")]
async fn rowids_and_triggers_are_copied_with_their_tables() {
    let (_keep, from, to) = temp_paths();
    run_script(&from, SHOP).await;
    copy(&from, &to).await.expect("copied");
    let rowids = "SELECT rowid || '' FROM other ORDER BY rowid";
    assert_eq!(query_column(&to, rowids).await, ["-3", "7"]);
    // Excluding a table also excludes its triggers.
    let mut job = spec(&from, "sqlite:/t");
    job.exclude = vec!["other".into()];
    let inspected = connector(&from).inspect(Role::Source, &job).await;
    let inspected = inspected.expect("a source");
    let names: Vec<&str> = { inspected.objects.iter() }
        .map(|object| object.name.as_str())
        .collect();
    assert_eq!(names, ["both", "on_child on child"]);
    let names_trigger = |note: &String| note.contains("trigger on_other");
    assert!(
        inspected.notes.iter().any(names_trigger),
        "{:?}",
        inspected.notes
    );
}

/// Virtual tables that store rows are copied, external-content indexes are rebuilt, and unreadable
/// tables are reported.
#[tokio::test(flavor = "multi_thread")]
async fn virtual_tables_are_copied_rebuilt_or_reported() {
    let (_keep, from, to) = temp_paths();
    run_script(
        &from,
        "CREATE VIRTUAL TABLE found USING fts5(body); INSERT INTO found (rowid, body) VALUES (7, 'a word');
         CREATE VIRTUAL TABLE old USING fts4(body); INSERT INTO old VALUES ('another word');
         CREATE VIRTUAL TABLE place USING rtree(id, x0, x1); INSERT INTO place VALUES (3, 1.5, 2.25);
         CREATE TABLE t (a); INSERT INTO t VALUES ('some words');
         CREATE VIRTUAL TABLE search USING fts5(a, content='t');
         CREATE VIRTUAL TABLE bare USING fts5(a, content='');",
    )
    .await;
    let inspection = copy(&from, &to).await.expect("copied");
    for (sql, expected) in [
        (
            "SELECT rowid || body FROM found WHERE found MATCH 'word'",
            "7a word",
        ),
        (
            "SELECT body FROM old WHERE old MATCH 'another'",
            "another word",
        ),
        (
            "SELECT id || ' ' || x0 || ' ' || x1 FROM place",
            "3 1.5 2.25",
        ),
        (
            "SELECT a FROM search WHERE search MATCH 'some'",
            "some words",
        ),
    ] {
        assert_eq!(query_column(&to, sql).await, [expected], "{sql}");
    }
    let notes = inspection.notes.join("\n");
    assert!(
        notes.contains("virtual table bare is not migrated"),
        "{notes}"
    );
    assert_eq!(notes.matches("not migrated").count(), 1, "{notes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn utf16_text_is_preserved() {
    let (_keep, from, to) = temp_paths();
    run_script(
        &from,
        "PRAGMA encoding = 'UTF-16le'; CREATE TABLE t (id INTEGER PRIMARY KEY, v TEXT);
         INSERT INTO t VALUES (1, 'Ünïcöde 😀'), (2, char(0x10ffff));",
    )
    .await;
    let inspection = copy(&from, &to).await.expect("copied");
    assert!(inspection.notes.iter().any(|note| note.contains("UTF-16")));
    let sql = "SELECT v FROM t ORDER BY id";
    assert_eq!(query_column(&to, sql).await, ["Ünïcöde 😀", "\u{10ffff}"]);
}
