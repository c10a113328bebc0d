//! Finds the reasons why altering a target table would not give it the source's rows.

use common::base::id::TableNo;
use common::cdc::StaleCause;
use common::cdc::foreign_key_cascade::{cascading_clause, changes_cascade};
use common::plan::{Plan, TablePlan};
use common::schema::difference::{ChangeAction, TableChange};
use common::schema::history::TableTrace;
use common::schema::{CanonicalType, CellForm, Column, ForeignKey};
use common::spec::job::JobSpec;
use common::spec::transform_rules::ColumnRule;

use super::planning::{PlannedChange, new_name, old_name};

/// One table with its traced and planned change.
pub(super) struct ChangedTable<'c> {
    pub no: TableNo,
    pub before: &'c TablePlan,
    pub traced: &'c TableTrace,
    pub change: PlannedChange,
}

impl ChangedTable<'_> {
    pub(super) fn has(&self, test: impl Fn(&TableChange) -> bool) -> bool {
        self.change.source.changes.iter().any(test)
    }

    /// Returns whether the stream must deliver the table's rows in another form.
    pub(crate) fn changes_rows(&self) -> bool {
        if !self.traced.renamed_labels.is_empty() {
            return true;
        }
        self.has(|change| match change {
            TableChange::RenameTable | TableChange::Structure => true,
            _ if change.only_extends_type(&self.before.source, &self.change.after.source) => false,
            other => other.changes_layout(),
        })
    }

    /// Returns whether a name that one column has freed belongs to another.
    pub(crate) fn reuses_names(&self) -> bool {
        let origins = &self.traced.origins;
        origins.keys().any(|name| {
            self.before.source.column(name).is_some()
                && old_name(origins, name) != Some(name.as_str())
        })
    }

    /// Returns whether columns are renamed although the table keeps the same set of names.
    pub(crate) fn exchanges_names(&self) -> bool {
        let (old, new) = (&self.before.source, &self.change.after.source);
        self.has(|change| matches!(change, TableChange::RenameColumn { .. }))
            && old.columns.len() == new.columns.len()
            && old
                .columns
                .iter()
                .all(|column| new.column(&column.name).is_some())
    }

    /// Returns whether the old key may have stopped identifying rows, or the new key cannot identify
    /// the old rows. The target may then have merged different rows.
    pub(crate) fn loses_key(&self) -> bool {
        let (origins, now) = (&self.traced.origins, &self.change.after.source);
        let (old, new) = (self.before.source.change_key(), now.change_key());
        let kept = Vec::from_iter(
            old.iter()
                .map(|name| new_name(origins, name).unwrap_or_default()),
        );
        let is_unique = now.indexes.iter().any(|index| {
            index.unique
                && index
                    .columns
                    .iter()
                    .map(|column| column.name.as_str())
                    .eq(kept.iter().copied())
        });
        let is_required = kept
            .iter()
            .all(|name| now.column(name).is_some_and(|column| !column.nullable));
        let is_still_key = old.is_empty() || new == kept || (is_unique && is_required);
        !is_still_key || new.iter().any(|name| old_name(origins, name).is_none())
    }

    /// Returns the most expensive action that the changes on either side need.
    pub(super) fn action(&self) -> ChangeAction {
        let PlannedChange {
            after,
            source,
            target,
        } = &self.change;
        // A target with the same native types converts alike, but a rule may depend on the text.
        let sides = [(source, true), (target, after.form == CellForm::Native)];
        let actions = sides.into_iter().flat_map(|(side, is_native)| {
            side.changes.iter().map(move |change| match change {
                TableChange::ChangeType(name) if !is_native && self.stays_integer(name) => {
                    ChangeAction::Alter
                }
                TableChange::AddColumn { name, .. }
                    if after
                        .target
                        .column(name)
                        .is_some_and(Column::is_index_selector) =>
                {
                    ChangeAction::Alter
                }
                other if is_native && after.rule.is_none() => self.traced.action_for(other),
                other => other.action(),
            })
        });
        actions.max().unwrap_or(ChangeAction::Ignore)
    }

    /// Returns whether a target column holds integers before and after, as when a new foreign key gives
    /// it the type of its parent. The target then keeps each value, or rejects the conversion.
    fn stays_integer(&self, name: &str) -> bool {
        let is_integer = |column: &Column| {
            matches!(
                column.canonical,
                CanonicalType::Int { .. } | CanonicalType::Decimal { scale: 0, .. }
            )
        };
        let [old, new] = [self.before, &self.change.after]
            .map(|plan| plan.target.column(name).is_some_and(is_integer));
        let has_lost_values = self
            .before
            .columns
            .iter()
            .any(|verdict| verdict.column == name && verdict.loses_values());
        old && new && !has_lost_values && !self.change.source.changes_layout()
    }

    /// Returns why the target's existing values cannot be derived from the change.
    pub(crate) fn unknown_values(&self) -> Option<&str> {
        let has_expressions = self
            .change
            .after
            .rule
            .iter()
            .any(|rule| rule.filter.is_some() || !rule.computed.is_empty());
        if self.traced.unlogged_rows.is_some() {
            self.traced.unlogged_rows.as_deref()
        } else if self.action() >= ChangeAction::AlterAndSync {
            Some("the change log does not have the new values of existing rows")
        } else if self.converts_differently() || (has_expressions && self.reuses_names()) {
            Some("its rules or conversions give other values")
        } else {
            None
        }
    }

    fn converts_differently(&self) -> bool {
        let (before, after) = (self.before, &self.change.after);
        let treatment = |table: &TablePlan, name: &str| {
            let rule = table
                .rule
                .as_ref()
                .and_then(|rule| rule.of(name))
                .cloned()
                .unwrap_or_default();
            let target = table.target_column(name).map(|column| &column.name);
            let verdict = table
                .columns
                .iter()
                .find(|verdict| Some(&verdict.column) == target);
            (
                ColumnRule {
                    column: String::new(),
                    rename: None,
                    ..rule
                },
                verdict.and_then(|verdict| verdict.conversion.clone()),
                verdict.and_then(|verdict| verdict.encoding.clone()),
            )
        };
        before.has_filter() != after.has_filter()
            || after.source.columns.iter().any(|column| {
                old_name(&self.traced.origins, &column.name)
                    .is_some_and(|old| treatment(before, old) != treatment(after, &column.name))
            })
    }

    /// For a source that does not log cascades, returns how those to this table have changed.
    pub(crate) fn changed_cascades(&self, plan: &Plan, spec: &JobSpec) -> Option<StaleCause> {
        let is_external =
            |key: &ForeignKey| cascading_clause(key).is_some() && !spec.chooses_parent(key);
        let mut keys = self
            .traced
            .definition
            .iter()
            .flat_map(|table| &table.foreign_keys);
        if keys.any(is_external) && !plan.untraced_tables().contains(&self.no) {
            return Some(StaleCause::UntracedCascade);
        }
        self.has(changes_cascade)
            .then_some(StaleCause::ChangedCascade)
    }
}
