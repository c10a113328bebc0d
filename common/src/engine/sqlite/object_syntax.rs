//! SQLite's trigger for `ON UPDATE CURRENT_TIMESTAMP`.

use crate::engine::identifiers::on_update_trigger_name;
use crate::engine::object_syntax::{ObjectSyntax, OnUpdateColumn};
use crate::schema::ported_object::TargetObject;
use crate::schema::{Engine, TableSchema};

pub(super) struct SqliteObjectSyntax;

impl ObjectSyntax for SqliteObjectSyntax {
    /// A trigger cannot assign to NEW, so it updates the row again. That also ends with
    /// `recursive_triggers`, because the time is constant within a statement.
    fn on_update_trigger(
        &self,
        table: &TableSchema,
        columns: &[OnUpdateColumn<'_>],
    ) -> Option<TargetObject> {
        let name = on_update_trigger_name(Engine::Sqlite, table);
        let (trigger, relation) = (quoted(&name.name), quoted(&table.name));
        let values = |row: &str, collation: &str| {
            let names = table.copied_columns().map(|column| quoted(&column.name));
            Vec::from_iter(names.map(|name| format!("{row}.{name}{collation}"))).join(", ")
        };
        let assignments = columns.iter().map(|column| {
            let (name, now) = (quoted(column.name), current_time(column.fraction));
            format!("{name} = CASE WHEN NEW.{name} IS OLD.{name} THEN {now} ELSE {name} END")
        });
        let key = row_key(table)?
            .into_iter()
            .map(|name| format!("{name} = NEW.{name}"));
        let create = format!(
            "CREATE TRIGGER {trigger} AFTER UPDATE ON {relation} FOR EACH ROW\nWHEN ({}) IS NOT ({})\n\
             BEGIN\n  UPDATE {relation} SET {} WHERE {};\nEND",
            values("NEW", " COLLATE BINARY"),
            values("OLD", ""),
            Vec::from_iter(assignments).join(", "),
            Vec::from_iter(key).join(" AND ")
        );
        // In the trigger's UPDATE, a table of such a name would hide the row variable.
        let hides_row = ["new", "old"].contains(&table.name.to_ascii_lowercase().as_str());
        (!hides_row).then(|| TargetObject {
            kind: "trigger".to_owned(),
            name,
            statements: vec![create],
            undo: vec![format!("DROP TRIGGER IF EXISTS {trigger}")],
        })
    }
}

fn quoted(name: &str) -> String {
    Engine::Sqlite.facts().lexis.quoted(name)
}

/// Returns the primary key, or else a name of the rowid that no column hides.
fn row_key(table: &TableSchema) -> Option<Vec<String>> {
    if !table.primary_key.is_empty() {
        return Some(table.primary_key.iter().map(|name| quoted(name)).collect());
    }
    let is_free = |name: &&str| {
        !table
            .columns
            .iter()
            .any(|column| column.name.eq_ignore_ascii_case(name))
    };
    let rowid = ["rowid", "_rowid_", "oid"].into_iter().find(is_free)?;
    Some(vec![rowid.to_owned()])
}

/// Returns the current time in the format of the copied values. SQLite's clock has milliseconds.
fn current_time(fraction: u8) -> String {
    if fraction == 0 {
        return "CURRENT_TIMESTAMP".to_owned();
    }
    let length = "2000-01-01 00:00:00.".len() + usize::from(fraction);
    format!("substr(strftime('%Y-%m-%d %H:%M:%f000', 'now'), 1, {length})")
}
