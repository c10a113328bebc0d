//! The stored form of an omitted part of a table, with the definition that the user needs to port it.

use serde::{Deserialize, Serialize};

use super::inventory::{Consequence, Item, Reason};
use crate::sql::lexer::Syntax;

/// A definition that is not migrated, for the user to port manually.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Returns the entry of the inventory.
    pub fn to_item(&self) -> Item {
        let mut tokens = Syntax::STANDARD.tokens(&self.definition);
        let is_constraint = self.kind == "index"
            && tokens.any(|token| token.is_keyword("UNIQUE") || token.is_keyword("EXCLUDE"));
        let consequence = if is_constraint || self.definition.starts_with("UNIQUE ") {
            Consequence::Integrity
        } else {
            Consequence::of_kind(&self.kind)
        };
        Item::omitted(&self.kind, &self.name, Reason::NoEquivalent, consequence)
            .with_note(&self.reason)
    }
}
