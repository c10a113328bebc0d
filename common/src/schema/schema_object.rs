//! Schema objects other than tables: views, types, sequences, routines and triggers.

use serde::{Deserialize, Serialize};

/// A view, type, sequence, routine, trigger or other object that is not part of a table definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaObject {
    /// The object's kind in lower case, such as `view`, `trigger` or `function`.
    pub kind: String,
    /// The display name, qualified by its schema or table if it has one.
    pub name: String,
    pub stage: ObjectStage,
    /// The statements that create the object, in order and in the source's dialect. Names are
    /// relative to the default schema. They can be rerun after `undo`.
    pub statements: Vec<String>,
    /// The statements that remove the object if it exists (`DROP … IF EXISTS …`).
    #[serde(default)]
    pub undo: Vec<String>,
    /// Whether failure to create the object is only noted. This is set if it depends on something
    /// that is not migrated, or appeared after planning.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
    /// The full names of the tables and views that the object belongs to or reads. A plan keeps
    /// them only for an archive target.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<String>,
}

impl SchemaObject {
    /// The kind of a database that serves as a schema.
    pub const DATABASE: &'static str = "database";
    /// The kind of the object that enables or forces row-level security. It has the name of its table.
    pub const ROW_SECURITY: &'static str = "row level security of";

    /// Returns the name of an object in such a database.
    pub fn name_in(database: &str, name: &str) -> String {
        if database.contains(['.', '"']) {
            format!("\"{}\".{name}", database.replace('"', "\"\""))
        } else {
            format!("{database}.{name}")
        }
    }

    /// Reverses [`SchemaObject::name_in`]. A database, and a change of one, is not in a database.
    pub fn split_name<'a>(kind: &str, name: &'a str) -> (Option<String>, &'a str) {
        let mut dots = name.match_indices('.').map(|(at, _)| at);
        let dot = dots.find(|at| name[..*at].matches('"').count() & 1 == 0);
        let Some(at) = dot.filter(|_| !kind.ends_with(Self::DATABASE)) else {
            return (None, name);
        };
        let quoted = name[..at]
            .strip_prefix('"')
            .and_then(|rest| rest.strip_suffix('"'));
        (
            Some(quoted.unwrap_or(&name[..at]).replace("\"\"", "\"")),
            &name[at + 1..],
        )
    }

    /// Returns whether the object is the current value of a sequence.
    pub fn is_value(&self) -> bool {
        self.kind.starts_with("value of") || self.kind.ends_with(" value")
    }

    /// Returns whether the entry sets the contents of another object, such as its value or rows,
    /// instead of defining one.
    pub fn is_state(&self) -> bool {
        self.owner_kind() != self.kind
    }

    /// Returns the object's kind, or for contents, the kind of the object that they belong to.
    pub fn owner_kind(&self) -> &str {
        let kind = self.kind.as_str();
        let owner = kind
            .strip_prefix("value of ")
            .or(kind.strip_prefix("rows of "));
        owner.or(kind.strip_suffix(" value")).unwrap_or(kind)
    }

    /// Returns the kind and name for display, such as `view totals`.
    pub fn title(&self) -> String {
        format!("{} {}", self.owner_kind(), self.name)
    }
}

/// The point in a job at which an object is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ObjectStage {
    /// Before the tables, which may depend on it: schemas, extensions, types, sequences and
    /// functions. An object that fails because a table is missing is retried after the tables are
    /// created.
    BeforeTables,
    /// After the load, because it needs the data or would act on it: views, triggers, rules,
    /// policies and sequence values.
    AfterData,
}
