//! The stored form of an omitted part of a table, with the definition that the user needs to port it.

use serde::{Deserialize, Serialize};

use super::inventory::{Consequence, Item, Reason};
use super::{CheckConstraint, ForeignKey, Index, IndexColumn, TableSchema};

/// A definition that is not migrated, for the user to port manually.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Omission {
    /// The kind of definition in lower case, such as `view`, `index` or `default`.
    pub kind: String,
    /// The display name, qualified by its table if it has one.
    pub name: String,
    /// The statement or clause in the source's dialect.
    pub definition: String,
    /// The note that reports the omission. It names the definition and gives the reason.
    pub reason: String,
}

impl Omission {
    /// The kind for a sequence that several counters replace.
    pub(crate) const SHARED_SEQUENCE: &str = "shared sequence";

    pub fn new(kind: &str, name: &str, definition: &str, reason: String) -> Omission {
        Omission {
            kind: kind.to_owned(),
            name: name.to_owned(),
            definition: definition.to_owned(),
            reason,
        }
    }

    /// Returns the entry of the inventory.
    pub fn to_item(&self) -> Item {
        let consequence = Consequence::of_definition(&self.kind, &self.definition);
        Item::omitted(&self.kind, &self.name, Reason::NoEquivalent, consequence)
            .with_note(&self.reason)
    }

    /// Records a clause of a column, such as `DEFAULT f()`. `table` is the table's full name.
    pub fn column_clause(
        kind: &str,
        table: &str,
        column: &str,
        clause: &str,
        reason: String,
    ) -> Omission {
        Omission::new(kind, &format!("{table}.{column}"), clause, reason)
    }

    /// Records the action of a foreign key for `event`, which is `DELETE` or `UPDATE`.
    pub(crate) fn key_action(
        table: &str,
        key: &str,
        event: &str,
        action: &str,
        reason: String,
    ) -> Omission {
        let kind = format!("{} action of foreign key", event.to_lowercase());
        Omission::new(
            &kind,
            &format!("{key} on {table}"),
            &format!("ON {event} {action}"),
            reason,
        )
    }

    pub fn check(table: &TableSchema, check: &CheckConstraint, reason: String) -> Omission {
        let name = name_on_table(&check.name, table);
        Omission::new(
            "check constraint",
            &name,
            &check.clause(str::to_owned),
            reason,
        )
    }

    pub fn index(table: &TableSchema, index: &Index, reason: String) -> Omission {
        let definition = index.native.clone().unwrap_or_else(|| {
            let unique = if index.unique { "UNIQUE " } else { "" };
            let keys = index.key_clause(index_key).unwrap_or_default();
            format!("{unique}INDEX {} {keys}", index.name)
        });
        Omission::new(
            "index",
            &name_on_table(&index.name, table),
            &definition,
            reason,
        )
    }

    pub fn foreign_key(table: &TableSchema, key: &ForeignKey, reason: String) -> Omission {
        let definition = key.native.clone().unwrap_or_else(|| {
            format!(
                "FOREIGN KEY ({}) REFERENCES {} ({}) ON DELETE {} ON UPDATE {}",
                key.columns.join(", "),
                key.references_table,
                key.references_columns.join(", "),
                key.on_delete,
                key.on_update
            )
        });
        Omission::new(
            "foreign key",
            &name_on_table(&key.name, table),
            &definition,
            reason,
        )
    }
}

fn name_on_table(name: &str, table: &TableSchema) -> String {
    format!("{name} on {}", table.full_name())
        .trim_start()
        .to_owned()
}

fn index_key(column: &IndexColumn) -> String {
    let prefix = column.prefix.map(|length| format!("({length})"));
    format!("{}{}", column.name, prefix.unwrap_or_default())
}
