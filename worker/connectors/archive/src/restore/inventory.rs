//! Lists what a restore does with the contents of a backup, and what the backup itself lacks.

use std::collections::BTreeSet;

use common::schema::SchemaObject;
use common::schema::inventory::{Consequence, Disposition, Item, Notes, Reason};
use common::spec::job::JobSpec;

use super::open_backup::OpenBackup;

impl OpenBackup {
    /// Lists the backup's items for the job `spec`, which has selected `objects`.
    pub(crate) fn list_items(&self, spec: &JobSpec, objects: &[SchemaObject], notes: &mut Notes) {
        let schema = &self.schema;
        notes.list_all(self.omitted.iter().map(|stored| {
            let mut item = stored.clone();
            if let Disposition::Omitted { reason, .. } = &mut item.disposition {
                *reason = Reason::NotInBackup;
            }
            if !item.note.is_empty() {
                item.note.insert_str(0, "when the backup was made, ");
            }
            item
        }));
        let has_accounts = schema.accounts.iter().any(|rules| !rules.is_empty());
        let is_restore = spec.purpose.is_migration() && spec.target.engine() == Some(schema.engine);
        if has_accounts && is_restore && !spec.grants {
            let note = "owners and privileges are not restored, so applications may lose access: \
                        add --grants";
            let item = Item::omitted(
                "owners and privileges",
                "",
                Reason::NotRequested,
                Consequence::Behavior,
            );
            notes.list(item.with_note(note));
        }
        let mut list = |kind: &str, name: &str, is_selected: bool| {
            notes.list(if is_selected {
                Item::migrated(kind, name)
            } else {
                Item::excluded(kind, name)
            });
        };
        let chosen = spec.choose(schema.engine, schema.tables.iter().map(|it| &it.schema));
        for name in schema.tables.iter().map(|it| it.schema.full_name()) {
            list("table", &name, chosen.contains(&name));
        }
        let selected = BTreeSet::from_iter(objects.iter().map(SchemaObject::title));
        for object in schema.objects.iter().filter(|it| !it.is_state()) {
            list(
                &object.kind,
                &object.name,
                selected.contains(&object.title()),
            );
        }
    }
}
