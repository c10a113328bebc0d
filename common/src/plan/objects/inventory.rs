//! Completes the inventory of an inspection with what the planner leaves out.

use std::collections::BTreeSet;

use super::{is_other_product, on_update, unsupported_kind_reason};
use crate::plan::Plan;
use crate::schema::inventory::{Consequence, Disposition, Inventory, Item, Notes, Reason};
use crate::schema::ported_object::PortState;
use crate::schema::table_index::TableIndex;
use crate::schema::{Omission, SchemaObject};
use crate::spec::job::JobSpec;
use crate::sql::translate::has_check_option;

const CHECK_OPTION_KIND: &str = "check option of";
/// The kinds of definitions that decide what a write stores.
const WRITING_KINDS: [&str; 8] = [
    "trigger",
    "rule",
    "default",
    "auto-increment",
    "generated column",
    "conflict clauses of",
    on_update::KIND,
    CHECK_OPTION_KIND,
];

impl Item {
    /// Returns whether writes store other values without this definition.
    pub(crate) fn affects_writes(&self) -> bool {
        WRITING_KINDS.contains(&self.kind.as_str())
    }
}

impl Plan {
    /// Returns what the plan migrates, excludes and omits. The plan of a worker lacks most items.
    pub fn inventory(&self) -> Inventory {
        let mut inventory = self.strategy.inventory.clone();
        let ported = self.ported.iter().filter_map(|object| {
            let source = &object.source;
            // An object that appeared during CDC is planned until the job tries to create it.
            let is_omitted = object.state == PortState::Omitted
                || unsupported_kind_reason(self, source).is_some();
            // A table that the job does not create has the user's definition, or an earlier job's.
            let is_adopted =
                source.kind == on_update::KIND && (source.optional || !self.strategy.ports_objects);
            let item = Item::omitted_definition(&source.kind, &source.name, Reason::NoEquivalent)
                .implied_if(is_adopted);
            is_omitted.then(|| item.with_note(object.note().unwrap_or_default()))
        });
        inventory.withdraw(ported.chain(self.omissions.iter().map(Omission::to_item)));
        self.classify_writes(&mut inventory);
        inventory
    }

    /// Between products, an omitted definition that affects writes changes results.
    fn classify_writes(&self, inventory: &mut Inventory) {
        if !is_other_product(&self.source, &self.target) || !self.strategy.gates_every_harm {
            return;
        }
        for item in &mut inventory.items {
            if item.affects_writes()
                && let Disposition::Omitted {
                    reason,
                    consequence,
                } = &mut item.disposition
                && *consequence == Consequence::Behavior
                && *reason != Reason::NotInBackup
            {
                *consequence = Consequence::Results;
            }
        }
    }

    /// Lists the `WITH CHECK OPTION` of each view among `objects` that is translated without it.
    pub(super) fn lost_check_options(&self, spec: &JobSpec, objects: &[SchemaObject]) -> Vec<Item> {
        let engine = self.source.engine;
        let is_omitted = |view: &SchemaObject| {
            let mut ported = self.ported.iter();
            ported.any(|known| known.state == PortState::Omitted && known.source == *view)
        };
        let views = objects.iter().filter(|object| {
            let mut statements = object.statements.iter();
            engine != self.target.engine
                && object.kind == "view"
                && statements.any(|sql| has_check_option(sql, engine))
                && spec.excluding(object).is_none()
                && !is_omitted(object)
        });
        Vec::from_iter(views.map(|view| {
            Item::omitted_definition(CHECK_OPTION_KIND, &view.name, Reason::Unsupported)
        }))
    }

    /// Lists what the job omits of the source's current definitions, which `now` has planned afresh.
    pub fn current_omissions(&self, mut now: Plan) -> Vec<Item> {
        // The job's own plan has the states of the objects that it knows, and tries the others later.
        let known = BTreeSet::from_iter(self.ported.iter().map(|object| object.source.title()));
        let mut objects = std::mem::take(&mut now.ported);
        objects.retain(|object| {
            !known.contains(&object.source.title())
                && unsupported_kind_reason(self, &object.source).is_some()
        });
        now.ported = objects;
        now.strategy.gates_every_harm = self.strategy.gates_every_harm;
        let mut items = Vec::from_iter(now.inventory().omitted().cloned());
        let sharing = now.tables.iter().map(|table| &table.target);
        let sharing = TableIndex::new(sharing.filter(|table| !table.sequence_ddl.is_empty()));
        for table in self.tables.iter().map(|table| &table.target) {
            if let Some(counter) = table.counter_column()
                && let Some(current) = sharing.get(&table.schema, &table.name)
                && current
                    .column(&counter.name)
                    .is_some_and(|column| !column.auto_increment)
            {
                let name = format!("{}.{}", table.full_name(), counter.name);
                let note = format!(
                    "{name} has a counter of its own, but now shares its sequence: reload its table"
                );
                items.push(
                    Item::omitted_definition(
                        Omission::SHARED_SEQUENCE,
                        &name,
                        Reason::ChangedLater,
                    )
                    .with_note(note),
                );
            }
        }
        items
    }

    /// Lists the CHECK constraints that the source has gained, in a job that does not apply schema changes.
    /// Between engines, no comparison with the target finds them.
    pub fn later_checks(&self, now: &Plan) -> Vec<Item> {
        let planned = TableIndex::new(self.tables.iter().map(|table| &table.source));
        let mut items = Vec::new();
        for table in now.tables.iter().map(|table| &table.source) {
            let Some(before) = planned.get(&table.schema, &table.name) else {
                continue;
            };
            let is_known = |sql: &String| before.checks.iter().any(|old| old.expression == *sql);
            for check in table
                .checks
                .iter()
                .filter(|check| !is_known(&check.expression))
            {
                let note = format!(
                    "{}: CHECK ({}) was added during CDC: add it to the target, and accept this item",
                    table.full_name(),
                    check.expression
                );
                let Omission { kind, name, .. } = Omission::check(table, check, String::new());
                items.push(
                    Item::omitted_definition(&kind, &name, Reason::ChangedLater).with_note(note),
                );
            }
        }
        items
    }

    /// Stores the inventory of an inspection, and the notes and items of planning.
    pub(in crate::plan) fn record_inventory(&mut self, mut inventory: Inventory, notes: Notes) {
        inventory.inherit_exclusions();
        inventory.withdraw(notes.items);
        self.notes.splice(..0, notes.texts);
        inventory.render_notes(&mut self.notes);
        self.strategy.inventory = inventory;
        self.strategy.lists_omissions = true;
    }

    /// Lists items that were counted as migrated, and adds their notes.
    pub fn withdraw_items(&mut self, items: impl IntoIterator<Item = Item>) {
        self.strategy.inventory.withdraw(items);
        self.strategy.inventory.render_notes(&mut self.notes);
    }

    /// Updates the inventory for the tables that the reload `added` has added to the job `spec`.
    pub fn include_items_of(&mut self, added: &Plan, spec: &JobSpec) {
        let tables = BTreeSet::from_iter(added.tables.iter().map(|table| table.source.full_name()));
        let is_part = |item: &Item| {
            item.parent
                .as_ref()
                .is_some_and(|parent| tables.contains(parent))
        };
        let theirs = &added.strategy.inventory;
        let repeated = BTreeSet::from_iter(theirs.items.iter().map(Item::title));
        let is_included = |item: &mut Item| {
            let title = item.title();
            item.disposition == Disposition::Excluded
                && !spec.excludes(&title)
                && match item.kind.as_str() {
                    "table" => tables.contains(&item.name),
                    _ => is_part(item) || (item.lacks_table && !repeated.contains(&title)),
                }
        };
        let own = &mut self.strategy.inventory;
        let included = Vec::from_iter(own.items.extract_if(.., is_included));
        let outdated = BTreeSet::from_iter(included.iter().map(|item| &item.note));
        self.notes.retain(|note| !outdated.contains(note));
        own.extend(
            included
                .iter()
                .map(|item| Item::migrated(&item.kind, &item.name)),
        );
        let parts = theirs.omitted().filter(|item| is_part(item)).cloned();
        self.withdraw_items(parts.chain(added.omissions.iter().map(Omission::to_item)));
    }
}
