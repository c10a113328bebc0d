//! The SQL with which an engine defines the objects that come from another engine.

use crate::schema::ported_object::TargetObject;
use crate::schema::{Engine, TableRef, TableSchema};

/// A column with `ON UPDATE CURRENT_TIMESTAMP`, under its name on the target.
pub struct OnUpdateColumn<'a> {
    pub name: &'a str,
    /// Number of fractional digits of a second.
    pub fraction: u8,
}

/// The engine-specific parts of ported views and triggers.
pub trait ObjectSyntax {
    /// Parses the display name that this engine's connector gives a view.
    fn view_name(&self, display_name: &str) -> TableRef {
        TableRef {
            schema: None,
            name: display_name.to_owned(),
        }
    }

    /// Returns the words before the name of a new view.
    fn create_view_keywords(&self) -> &'static str {
        "CREATE VIEW"
    }

    /// Returns a trigger that sets each of `columns` to the current time when an update changes the
    /// row but not that column.
    fn on_update_trigger(
        &self,
        table: &TableSchema,
        columns: &[OnUpdateColumn<'_>],
    ) -> Option<TargetObject> {
        let _ = (table, columns);
        None
    }
}

/// The syntax of an engine that needs only the defaults.
pub(super) struct StandardObjectSyntax;

impl ObjectSyntax for StandardObjectSyntax {}

/// Quotes a name, with its schema unless that is the default.
pub(crate) fn qualified_name(engine: Engine, name: &TableRef) -> String {
    let parts = name.schema.iter().chain([&name.name]);
    Vec::from_iter(parts.map(|part| engine.facts().lexis.quoted(part))).join(".")
}
