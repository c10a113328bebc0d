//! The [`DdlRewriting`] part of [`Dialect`](super::Dialect).

use std::collections::BTreeMap;

use super::RenameOutcome;
use crate::base::error_code::Failure;
use crate::schema::{SchemaObject, TableSchema};

/// Renames schemas in native DDL, and normalizes it for comparisons.
pub trait DdlRewriting: Sync {
    /// Returns the number of leading `words` of a DDL fragment that the server may print or omit
    /// without changing the meaning.
    fn needless_words(&self, words: &[&str]) -> usize {
        let _ = words;
        0
    }

    /// Rejects a schema map that cannot be applied to the engine's native DDL. `defaults` are the
    /// default schemas of source and target.
    fn refuse_moves(
        &self,
        map: &[(String, String)],
        defaults: (&str, &str),
    ) -> Result<(), Failure> {
        let _ = (map, defaults);
        Ok(())
    }

    /// Renames schemas in a table's native DDL according to `moves`.
    fn rename_schemas(&self, table: &mut TableSchema, moves: &BTreeMap<String, String>) {
        let _ = (table, moves);
    }

    /// Renames schemas in the definition of a view, function or other non-table object.
    fn rename_object(
        &self,
        object: &mut SchemaObject,
        moves: &BTreeMap<String, String>,
    ) -> RenameOutcome {
        let _ = (object, moves);
        RenameOutcome::Whole
    }

    /// Renames schemas in a non-table object when only the name of the default schema differs.
    fn rename_default(
        &self,
        object: &mut SchemaObject,
        moves: &BTreeMap<String, String>,
    ) -> RenameOutcome {
        let _ = (object, moves);
        RenameOutcome::Whole
    }

    /// Rewrites planned DDL so that it has the same meaning on a target of this `version` as on the
    /// source.
    fn respell(&self, version: &str, tables: Vec<&mut TableSchema>, objects: &mut [SchemaObject]) {
        let _ = (version, tables, objects);
    }

    /// Normalizes DDL to the form that a server prints after executing it.
    fn settled(&self, text: String) -> String {
        text
    }

    /// Returns a definition without its definer, which Sterna cannot always set. The result serves
    /// only for comparisons.
    fn without_definer(&self, definition: String) -> String {
        definition
    }

    /// Returns whether two texts are the same definition or name as printed by different server
    /// versions.
    fn is_respelled(&self, one: &str, two: &str) -> bool {
        let _ = (one, two);
        false
    }

    /// Returns the statements that alter an object on which tables may depend from `before` to
    /// `now`, or `None` if it cannot be altered in place.
    fn change(&self, before: &SchemaObject, now: &SchemaObject) -> Option<Vec<String>> {
        let _ = (before, now);
        None
    }
}
