//! What a database defines beside its tables.

use serde::{Deserialize, Serialize};

/// A view, type, sequence, routine, trigger, …: whatever isn't a table's column, key or index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaObject {
    /// `view`, `trigger`, `function`, …: lower case, for people.
    pub kind: String,
    /// As people write it, with schema or table where it belongs to one.
    pub name: String,
    pub stage: ObjectStage,
    /// In the source's dialect, run one after another, names relative to the default schema.
    /// Repeatable as a whole after `undo`.
    pub statements: Vec<String>,
    /// Removes it if it is there (`DROP … IF EXISTS …`).
    #[serde(default)]
    pub undo: Vec<String>,
    /// It is made only if the target takes it: it needs what isn't carried, or came after the plan. A note says so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
    /// The tables and views that it belongs to or reads, by full name. A plan keeps them for an archive only: see
    /// [`super::needs`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<String>,
}

impl SchemaObject {
    /// It is where a sequence stands, which goes on with every row.
    pub fn is_value(&self) -> bool {
        self.kind.starts_with("value of") || self.kind.ends_with(" value")
    }

    /// It defines nothing, but says what the object of its name holds: a value, or rows.
    pub fn is_state(&self) -> bool {
        self.owner_kind() != self.kind
    }

    /// Its kind, or that of the object whose state it is.
    pub fn owner_kind(&self) -> &str {
        let kind = self.kind.as_str();
        let of = kind
            .strip_prefix("value of ")
            .or(kind.strip_prefix("rows of "));
        of.or(kind.strip_suffix(" value")).unwrap_or(kind)
    }

    /// As people name it, like `view totals`.
    pub fn title(&self) -> String {
        format!("{} {}", self.owner_kind(), self.name)
    }
}

/// When an object is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ObjectStage {
    /// Tables may need it: schemas, extensions, types, sequences, functions. What fails here for
    /// want of a table is tried again once the tables are there.
    BeforeTables,
    /// It needs the data, or would act on it: views, triggers, rules, policies, sequence values.
    AfterData,
}
