//! Carries an inventory in a catalog and in the pages of a plan. Those are released types, so its
//! parts travel as optional objects without statements.

use super::Inventory;
use crate::schema::SchemaObject;

const OBJECT_KIND: &str = "inventory";

impl Inventory {
    /// Moves the parts among `objects` into the inventory.
    pub fn take_from(&mut self, objects: &mut Vec<SchemaObject>) {
        let parts = objects.extract_if(.., |object| object.kind == OBJECT_KIND);
        let parts = parts.flat_map(|object| object.needs);
        for part in parts.filter_map(|json| serde_json::from_str::<Inventory>(&json).ok()) {
            self.migrated.extend(part.migrated);
            self.items.extend(part.items);
        }
    }
}
