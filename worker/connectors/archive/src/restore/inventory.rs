//! Lists what a restore does with the contents of a backup, and what the backup itself lacks.

use std::collections::BTreeSet;

use common::schema::SchemaObject;
use common::schema::access_control::{AccessKind, PUBLIC};
use common::schema::inventory::{Consequence, Disposition, Item, Notes, Reason};
use common::spec::job::JobSpec;

use super::adapt_table_definitions::is_cross_engine;
use super::open_backup::OpenBackup;

const GRANTS_NOTE: &str =
    "owners and privileges are not restored, so applications may lose access: add --grants";
const UNDATED_NOTE: &str = "privileges differ between the backups around the recovery point, so an \
    account may get access that it did not have then: review them after the restore";

impl OpenBackup {
    /// Lists the privileges and settings that the job `spec` does not restore.
    fn list_access_rules(&self, spec: &JobSpec, notes: &mut Notes) {
        const KIND: &str = "owners and privileges";
        let (rules, engine) = (self.schema.accounts.as_deref(), self.schema.engine);
        let (reason, note) = match rules {
            _ if engine.facts().is_file => return,
            None => (Reason::NotInBackup, ""),
            Some(_) if spec.grants && self.gaps.has_other_privileges => {
                let item = Item::omitted(
                    "history of",
                    KIND,
                    Reason::ChangedLater,
                    Consequence::Protection,
                );
                return notes.list(item.with_note(UNDATED_NOTE));
            }
            Some(rules) if rules.is_empty() || spec.grants => return,
            Some(_) if spec.target.engine() != Some(engine) => (Reason::NoEquivalent, ""),
            Some(_) => (Reason::NotRequested, GRANTS_NOTE),
        };
        notes.list(Item::omitted_definition(KIND, "", reason).with_note(note));
        for rule in rules.into_iter().flatten() {
            if rule.kind == AccessKind::Setting
                && let Some((_, assignment)) = rule.grant.split_once(" SET ")
                && let Some((name, _)) = assignment.split_once(" TO ")
            {
                let name = match (name.trim_matches('"'), rule.account.as_str()) {
                    (name, PUBLIC) => name.to_owned(),
                    (name, role) => format!("{name} of role {role}"),
                };
                notes.list(Item::omitted_definition("database setting", &name, reason));
            }
        }
    }

    /// Lists the sequence values among `objects` that are unknown at the recovery point. Another engine
    /// receives no sequences.
    fn list_unknown_sequences(&self, spec: &JobSpec, objects: &[SchemaObject], notes: &mut Notes) {
        if is_cross_engine(self.schema.engine, spec) {
            return;
        }
        for value in objects.iter().filter(|object| object.is_value()) {
            let name = &value.name;
            if self.gaps.unknown_sequences.contains(name) && spec.excluding(value).is_none() {
                let note = format!(
                    "sequence {name} was dropped or renamed later, so it has the value of the earlier \
                     backup and may repeat values: advance it before applications use it"
                );
                let kind = "value of sequence";
                let item = Item::omitted(kind, name, Reason::ChangedLater, Consequence::Rows);
                notes.list(item.with_note(note));
            }
        }
    }

    /// Lists the selected tables whose rows are older than the recovery point.
    fn list_older_tables(&self, spec: &JobSpec, notes: &mut Notes) {
        let is_older = |name: &String| spec.has_recovery_target() || self.has_earlier_copy(name);
        let schema = &self.schema;
        let chosen = spec.choose(
            schema.engine,
            schema.tables.iter().map(|table| &table.schema),
        );
        let deferred = schema
            .deferred_tables()
            .map(|table| table.schema.full_name());
        for name in deferred.filter(|name| chosen.contains(name) && is_older(name)) {
            let note = format!(
                "the change log does not cover table {name}, so it gets the rows of its last copy \
                 before the recovery point; -x excludes it"
            );
            let (kind, reason) = ("latest changes of table", Reason::NotInBackup);
            notes.list(Item::omitted(kind, &name, reason, Consequence::Results).with_note(note));
        }
    }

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
        if spec.moves_rows() {
            self.list_access_rules(spec, notes);
            self.list_unknown_sequences(spec, objects, notes);
            self.list_older_tables(spec, notes);
        }
        let mut list = |kind: &str, name: &str, is_selected: bool| {
            notes.list(if is_selected {
                Item::migrated(kind, name)
            } else {
                Item::excluded(kind, name)
            });
        };
        let chosen = spec.choose(
            schema.engine,
            schema.tables.iter().map(|table| &table.schema),
        );
        for name in schema.tables.iter().map(|table| table.schema.full_name()) {
            list("table", &name, chosen.contains(&name));
        }
        let selected = BTreeSet::from_iter(objects.iter().map(SchemaObject::title));
        for object in schema.objects.iter().filter(|object| !object.is_state()) {
            list(
                &object.kind,
                &object.name,
                selected.contains(&object.title()),
            );
        }
    }
}
