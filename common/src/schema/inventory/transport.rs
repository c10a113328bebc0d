//! Carries an inventory in a catalog. Its parts travel as optional objects without statements.

use super::{Inventory, Notes};
use crate::schema::{Catalog, ObjectStage, SchemaObject};

const OBJECT_KIND: &str = "inventory";
/// Keeps each part much smaller than a page.
const PART_ITEMS_MAX: usize = 200;

impl Inventory {
    /// Adds the inventory to a catalog, from which the planner takes it.
    pub fn record(&self, catalog: &mut Catalog) {
        catalog.objects.extend(self.to_objects());
    }

    fn to_objects(&self) -> Vec<SchemaObject> {
        let counts = Inventory {
            migrated: self.migrated.clone(),
            items: Vec::new(),
        };
        let lists = self.items.chunks(PART_ITEMS_MAX).map(|items| Inventory {
            items: items.to_vec(),
            ..Inventory::default()
        });
        let parts = lists.chain([counts]).filter(|part| !part.is_empty());
        Vec::from_iter(parts.map(|part| SchemaObject {
            kind: OBJECT_KIND.to_owned(),
            name: String::new(),
            stage: ObjectStage::BeforeTables,
            statements: Vec::new(),
            undo: Vec::new(),
            optional: true,
            needs: vec![serde_json::to_string(&part).expect("an inventory is serializable")],
        }))
    }

    /// Takes the recorded inventory and the notes from a catalog.
    pub(crate) fn take_with_notes(catalog: &mut Catalog) -> (Inventory, Notes) {
        let (mut inventory, mut notes) = (Inventory::default(), Notes::default());
        inventory.take_from(&mut catalog.objects);
        notes.append(&mut catalog.notes);
        (inventory, notes)
    }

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
