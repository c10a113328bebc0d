//! The account of a source's contents: each item is migrated, excluded by the user, or omitted.
//!
//! Migrated items are only counted. Every other item is listed once, and its note is rendered from
//! the list. No code reads a note.

mod notes;
pub mod reconcile;
mod summary;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::notes::Notes;
use super::SchemaObject;
use crate::sql::lexer::Syntax;

/// The kind of an item that stands for the objects that an account cannot list.
pub const HIDDEN_KIND: &str = "hidden objects";
/// The kind of a `latin1` column that appears to hold UTF-8.
pub const ENCODING_KIND: &str = "encoding of";
/// The last remedy of a refused omission. It replaces the advice to assess the values.
pub(crate) const REVIEW_ADVICE: &str = "`sterna plan` lists all omissions with their reasons";

/// One thing that the source holds, and what a job does with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// The kind in lower case, as in [`super::SchemaObject::kind`], such as `table` or `policy`.
    pub kind: String,
    /// The display name, as in [`super::SchemaObject::name`].
    pub name: String,
    /// The full name of the table that the item belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    #[serde(flatten)]
    pub disposition: Disposition,
    /// The sentence that reports the item. Several items may share one. Empty if none is needed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// Whether the item is excluded only because it uses a table that the job does not select.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lacks_table: bool,
    /// Whether nobody has to decide, because the user's options leave the item nothing to act on, or
    /// because the target still enforces it for new rows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_implied: bool,
}

/// What a job does with an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "disposition")]
pub enum Disposition {
    Migrated,
    /// The user's options leave out the item, or the table that it belongs to.
    Excluded,
    Omitted {
        reason: Reason,
        consequence: Consequence,
    },
}

/// Why an item is omitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// Sterna does not migrate such items.
    Unsupported,
    /// The target's engine, flavor or version has no equivalent.
    NoEquivalent,
    /// An account may not read or create the item.
    MissingPrivilege,
    /// The item uses something that is not migrated.
    MissingDependency,
    /// The item is migrated only with an option, such as `--grants`.
    NotRequested,
    /// The item is invalid or unusable on the source.
    Invalid,
    /// The target refused to create the item.
    Rejected,
    /// The item was created or altered after the job was planned.
    ChangedLater,
    /// The backup that is restored has omitted the item.
    NotInBackup,
    /// Sterna does not know the item's kind.
    #[serde(other)]
    UnknownKind,
}

/// What the target lacks because of an omission, from the most to the least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Consequence {
    /// Rows that the source stores, and that cannot be computed from migrated rows.
    Rows,
    /// A restriction on who can read or change migrated rows.
    Protection,
    /// A constraint. The migrated rows are complete.
    Integrity,
    /// Equal values: the target stores or returns others, or acts on another database.
    Results,
    /// Something that applications use, such as a view, routine, setting or privilege.
    Behavior,
    /// An index, statistics or a storage option.
    Performance,
    /// A comment or another description.
    Metadata,
    #[serde(other)]
    Unknown,
}

impl Reason {
    pub fn describe(self) -> &'static str {
        match self {
            Reason::Unsupported => "Sterna does not support it",
            Reason::NoEquivalent => "the target has no equivalent",
            Reason::MissingPrivilege => "the account lacks a privilege",
            Reason::MissingDependency => "it uses something that is not migrated",
            Reason::NotRequested => "the job does not request it",
            Reason::Invalid => "it is invalid on the source",
            Reason::Rejected => "the target rejected it",
            Reason::ChangedLater => "it changed after the job was planned",
            Reason::NotInBackup => "the backup does not contain it",
            Reason::UnknownKind => "Sterna does not know its kind",
        }
    }
}

impl Consequence {
    /// Like [`Consequence::of_kind`], but recognizes an index that is a constraint by its SQL.
    pub fn of_definition(kind: &str, definition: &str) -> Consequence {
        let mut tokens = Syntax::STANDARD.tokens(definition);
        let is_constraint = kind == "index"
            && tokens.any(|token| token.is_keyword("UNIQUE") || token.is_keyword("EXCLUDE"));
        if is_constraint || definition.starts_with("UNIQUE ") {
            Consequence::Integrity
        } else {
            Consequence::of_kind(kind)
        }
    }

    /// Returns the usual consequence of omitting a definition of `kind`.
    pub fn of_kind(kind: &str) -> Consequence {
        match kind {
            SchemaObject::ROW_SECURITY | "security label" => Consequence::Protection,
            "check"
            | "primary key"
            | "check constraint"
            | "constraint"
            | "foreign key"
            | "primary key of"
            | "non-ASCII part of check" => Consequence::Integrity,
            "parent of"
            | "MERGE engine of"
            | "per-group counter of"
            | "enum order of"
            | "member order of"
            | "length of"
            | "shared sequence" => Consequence::Results,
            "index" | "statistics" | "partitioning" | "tablespace" => Consequence::Performance,
            _ if kind.starts_with("comment") => Consequence::Metadata,
            _ => Consequence::Behavior,
        }
    }

    pub fn describe(self) -> &'static str {
        match self {
            Consequence::Rows => "rows are lost",
            Consequence::Protection => "rows lose their protection",
            Consequence::Integrity => "a constraint is not enforced",
            Consequence::Results => "stored values or query results change",
            Consequence::Behavior => "applications may behave differently",
            Consequence::Performance => "queries may be slower",
            Consequence::Metadata => "a description is lost",
            Consequence::Unknown => "the effect is unknown",
        }
    }
}

impl Item {
    pub fn migrated(kind: &str, name: &str) -> Item {
        Item {
            kind: kind.to_owned(),
            name: name.to_owned(),
            parent: None,
            disposition: Disposition::Migrated,
            note: String::new(),
            lacks_table: false,
            is_implied: false,
        }
    }

    pub fn excluded(kind: &str, name: &str) -> Item {
        Item {
            disposition: Disposition::Excluded,
            ..Item::migrated(kind, name)
        }
    }

    /// Creates the item for an object that an exclude pattern matches.
    pub fn excluded_object(object: &SchemaObject) -> Item {
        Item::excluded(object.owner_kind(), &object.name)
            .with_note(format!("{} is excluded", object.title()))
    }

    /// Creates an omitted item with the usual consequence of its kind.
    pub fn omitted_definition(kind: &str, name: &str, reason: Reason) -> Item {
        Item::omitted(kind, name, reason, Consequence::of_kind(kind))
    }

    /// Creates the item for a foreign key that the target has not created, or that its rows violate.
    pub fn rejected_foreign_key(key: &str, table: &str, note: String) -> Item {
        let name = format!("{key} on {table}");
        Item::omitted_definition("foreign key", name.trim_start(), Reason::Rejected).with_note(note)
    }

    /// Creates an omitted item with a standard note.
    pub fn omitted(kind: &str, name: &str, reason: Reason, consequence: Consequence) -> Item {
        Item {
            disposition: Disposition::Omitted {
                reason,
                consequence,
            },
            note: format!("{kind} {name} is not migrated: {}", reason.describe()),
            ..Item::migrated(kind, name)
        }
    }

    #[must_use]
    pub fn with_parent(mut self, table: impl Into<String>) -> Item {
        self.parent = Some(table.into());
        self
    }

    #[must_use]
    pub fn with_note(mut self, note: impl Into<String>) -> Item {
        self.note = note.into();
        self
    }

    #[must_use]
    pub fn implied_if(mut self, is_implied: bool) -> Item {
        self.is_implied = is_implied;
        self
    }

    /// Returns the consequence of an omitted item.
    pub fn consequence(&self) -> Option<Consequence> {
        match self.disposition {
            Disposition::Omitted { consequence, .. } => Some(consequence),
            Disposition::Migrated | Disposition::Excluded => None,
        }
    }

    /// Returns the kind and name for display, such as `view totals`.
    pub fn title(&self) -> String {
        format!("{} {}", self.kind, self.name).trim_end().to_owned()
    }
}

/// What a job does with the contents of its source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The number of migrated items of each kind.
    pub migrated: BTreeMap<String, u64>,
    /// The excluded and omitted items.
    pub items: Vec<Item>,
}

impl Inventory {
    pub fn is_empty(&self) -> bool {
        self.migrated.is_empty() && self.items.is_empty()
    }

    pub fn has_excluded_tables(&self) -> bool {
        let mut tables = self.items.iter().filter(|item| item.kind == "table");
        tables.any(|item| item.disposition == Disposition::Excluded)
    }

    pub fn omitted(&self) -> impl Iterator<Item = &Item> {
        self.items
            .iter()
            .filter(|item| item.consequence().is_some())
    }

    /// Counts the migrated ones of `items` and lists the others. An item whose kind and name are
    /// already listed is skipped, so the first explanation wins.
    pub fn extend(&mut self, items: impl IntoIterator<Item = Item>) {
        let mut listed = BTreeSet::from_iter(self.items.iter().map(Item::title));
        for item in items {
            if item.disposition != Disposition::Migrated {
                if listed.insert(item.title()) {
                    self.items.push(item);
                }
            } else if !listed.contains(&item.title()) {
                *self.migrated.entry(item.kind).or_default() += 1;
            }
        }
    }

    /// Lists `items`, which were counted as migrated.
    pub fn withdraw(&mut self, items: impl IntoIterator<Item = Item>) {
        let known = self.items.len();
        self.extend(items);
        for item in &self.items[known..] {
            if let Some(count) = self.migrated.get_mut(&item.kind) {
                *count = count.saturating_sub(1);
            }
        }
        self.migrated.retain(|_, count| *count > 0);
    }

    /// Marks the omitted parts of excluded tables as excluded.
    pub fn inherit_exclusions(&mut self) {
        let tables = self
            .items
            .iter()
            .filter(|item| item.kind == "table" && item.disposition == Disposition::Excluded);
        let tables = BTreeSet::from_iter(tables.map(|item| item.name.clone()));
        for item in &mut self.items {
            if item
                .parent
                .as_ref()
                .is_some_and(|parent| tables.contains(parent))
            {
                item.disposition = Disposition::Excluded;
            }
        }
    }

    /// Adds the notes of the listed items to `notes`, unless they are there.
    pub fn render_notes(&self, notes: &mut Vec<String>) {
        let mut known = BTreeSet::from_iter(notes.iter());
        let all = self.items.iter().map(|item| &item.note);
        let new = Vec::from_iter(
            all.filter(|note| !note.is_empty() && known.insert(*note))
                .cloned(),
        );
        notes.extend(new);
    }
}
