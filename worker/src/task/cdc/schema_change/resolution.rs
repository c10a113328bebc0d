//! Gathers the facts about each changed table, and turns the decision into what must be stored.

use std::collections::BTreeSet;

use common::base::error_code::ErrorClass;
use common::base::id::TableNo;
use common::cdc::SuspensionKind;
use common::cdc::{LogOrder, StaleCause, TableSuspension, UnreplicatedTables};
use common::cutover::schema_changes::joins_other_tenants;
use common::plan::definition_policy::DefinitionPolicy;
use common::plan::{Plan, TablePlan};
use common::schema::difference::{Backfill, ChangeAction, TableChange, TableDifference};
use common::schema::history::{TableHistory, TableTrace};
use common::schema::{CellForm, PartitionRole, SchemaObject};
use connector_base::api::change_stream_and_applier::DdlEvidence;
use connector_base::api::table_alteration::TableAlteration;
use connector_base::{Connector, ReadRequest, Result};

use super::ddl_events::abbreviate;
use super::decision::{Decision, Situation, TargetState, Urgency, decide};
use super::new_cascades::are_reproducible;
use super::planning::{Planner, new_name};
use super::row_effects::ChangedTable;
use super::state::{Adoption, Ahead, SchemaState, set_constraints};
use super::target_fit;
use super::trace::Trigger;
use crate::runtime::work_unit_context::TaskContext;
use crate::stored_tables::TargetTables;
use crate::task::row_scope::may_hold_foreign_rows;
use crate::task::verify::schema_check::is_same_dialect;

/// The estimated size up to which a source table is counted to find out whether it is empty.
const COUNTED_ROWS_MAX: u64 = 10_000;

/// What happens to one changed table.
pub(crate) enum Resolution {
    Postpone,
    Adopt(Box<Adoption>),
    /// The table is dropped, or needs a reload.
    Suspend(TableSuspension),
    /// CDC continues once the user has made this alteration.
    Wait(Box<TableAlteration>),
    /// CDC stops for this reason. The alteration, if there is one, would let it continue.
    Stop(String, Option<Box<TableAlteration>>),
}

/// The circumstances that all tables of a trace share.
pub(super) struct Resolver<'r> {
    pub ctx: &'r TaskContext,
    pub source: &'r dyn Connector,
    pub plan: &'r Plan,
    pub planner: &'r Planner<'r>,
    pub trigger: Trigger<'r>,
    pub state: &'r SchemaState,
    pub unreplicated: &'r UnreplicatedTables,
    /// The target's tables, if any decision depends on them.
    pub stored: Option<TargetTables>,
    /// The source's user-defined types as last created on the target.
    pub types: &'r [SchemaObject],
    /// During a replay, the tables whose changes are skipped up to a snapshot.
    pub replayed: Option<BTreeSet<TableNo>>,
    pub applies_drift: bool,
    pub cuts_over: bool,
    pub logs_cascades: bool,
    /// A position after all traced changes.
    pub log_end: LogOrder,
}

type SyncReason = (StaleCause, String);

impl Resolver<'_> {
    fn urgency(&self, no: TableNo, affects_rows: bool) -> Urgency {
        // The stream does not report the changes of these tables again.
        let is_last_chance = (affects_rows && matches!(self.trigger, Trigger::Spooled(_)))
            || self.unreplicated.aside.contains_key(&no);
        if self.trigger.blocks(no) || is_last_chance {
            Urgency::Blocking
        } else if self.trigger.event_of(no).is_some() {
            Urgency::Reported
        } else if self.cuts_over {
            Urgency::DuringCutover
        } else {
            Urgency::Noticed
        }
    }

    /// A reload finds rules by name, so it could reveal what was renamed.
    fn hides_renamed_data(&self, no: TableNo, traced: &TableTrace) -> bool {
        let before = self.plan.table(no);
        let mut rules = before.rule.iter().flat_map(|rule| &rule.columns);
        let renames_column = rules.any(|rule| {
            new_name(&traced.origins, &rule.column).is_some_and(|new| new != rule.column)
        });
        before.hides_data()
            && traced.definition.iter().any(|now| {
                self.ctx.job.spec.chooses(&now.full_name())
                    && (renames_column || now.place() != before.source.place())
            })
    }

    /// Resolves a table that is gone, or cannot be altered in place for the reason `why`.
    fn replace(&self, no: TableNo, traced: &TableTrace, why: &str) -> Resolution {
        let (before, spec) = (self.plan.table(no), &self.ctx.job.spec);
        let gone = traced
            .definition
            .as_ref()
            .is_none_or(|table| table.place() != before.source.place());
        let is_allowed =
            self.plan.may_rebuild(spec, no) || (gone && !before.is_exempt_from_mirroring(spec));
        if self.applies_drift && is_allowed && !self.hides_renamed_data(no, traced) {
            let statement = abbreviate(&traced.statement);
            let is_traced = !traced.changed_at.is_empty()
                || self.state.history.get(&no).is_some_and(|history| {
                    history.table_id.is_some() && !matches!(self.trigger, Trigger::Unexplained(_))
                });
            let (kind, why) = if is_traced && traced.definition.is_none() && before.hides_data() {
                (SuspensionKind::TracedDrop, statement)
            } else if gone {
                (SuspensionKind::Dropped, statement)
            } else {
                (SuspensionKind::NeedsReload, format!("{statement}; {why}"))
            };
            Resolution::Suspend(TableSuspension { kind, why })
        } else if self.urgency(no, true) == Urgency::Blocking {
            Resolution::Stop(why.to_owned(), None)
        } else {
            Resolution::Postpone
        }
    }

    /// Resolves a table without a new plan, which is replicated until the stream reaches its change.
    pub(crate) fn resolve_unplanned(
        &self,
        no: TableNo,
        traced: &TableTrace,
        why: &str,
    ) -> Resolution {
        match self.urgency(no, true) {
            Urgency::Blocking => self.replace(no, traced, why),
            _ => Resolution::Postpone,
        }
    }

    pub(super) async fn resolve(&self, mut table: ChangedTable<'_>) -> Result<Resolution> {
        let (no, traced) = (table.no, table.traced);
        let mut reason = self.sync_reason(&table);
        let mut situation = self.situation(&table, reason.is_some());
        if decide(situation) == Decision::Alter && self.affects_other_tenants(&table).await? {
            situation.action = ChangeAction::Rebuild;
        }
        let decision = decide(situation);
        match decision {
            Decision::Postpone => return Ok(Resolution::Postpone),
            Decision::Rebuild => {
                return Ok(self.replace(no, traced, "the table cannot be altered in place"));
            }
            Decision::Wait => {
                let mut alteration =
                    self.alteration(&table, reason.is_some() && situation.can_sync);
                hold_back_constraints(&mut alteration);
                return Ok(Resolution::Wait(Box::new(alteration)));
            }
            Decision::Stop => {
                let helps = !matches!(
                    situation.target,
                    TargetState::Sufficient | TargetState::SufficientAsBefore
                ) && self.may_adopt(&table, situation.can_sync);
                let why = reason.map_or(
                    "the target's table lacks this change".to_owned(),
                    |reason| reason.1,
                );
                return Ok(Resolution::Stop(
                    why,
                    helps.then(|| Box::new(self.alteration(&table, false))),
                ));
            }
            Decision::RecordKeys => self.keep_only_keys(&mut table),
            Decision::Adopt | Decision::Alter => {
                if decision == Decision::Adopt
                    && let Err(error) = self.plan_onto_target(&mut table)
                {
                    return Ok(self.resolve_unplanned(no, traced, &error.failure.what));
                }
                reason = self.sync_reason(&table);
                if reason.is_none() && !self.has_backfills(&table, decision).await? {
                    let why = "a new column has other values on the target".to_owned();
                    reason = Some((StaleCause::SchemaChange, why));
                }
            }
        }
        let unverified = reason.take_if(|_| !situation.can_sync);
        if let Some((_, why)) = &unverified
            && self.applies_drift
            && self.plan.may_rebuild(&self.ctx.job.spec, no)
        {
            return Ok(self.replace(no, traced, why));
        }
        let mut adoption = self.adoption(&table, decision, reason.as_ref());
        adoption.is_unverified = unverified.is_some();
        let is_about_values = matches!(reason, Some((StaleCause::SchemaChange, _)));
        if is_about_values
            && self.is_empty(&table).await?
            && let Some(ahead) = &mut adoption.ahead
        {
            (adoption.stale, ahead.no_rows_until) = (None, Some(self.log_end));
        }
        Ok(Resolution::Adopt(Box::new(adoption)))
    }

    /// Returns whether altering the table could destroy or reject rows outside its filter.
    async fn affects_other_tenants(&self, table: &ChangedTable<'_>) -> Result<bool> {
        let is_harmful = table.has(|change| {
            change.may_reject_rows()
                || (change.redefines_existing() && !matches!(change, TableChange::WidenType(_)))
        });
        if !is_harmful || !table.before.has_filter() {
            return Ok(false);
        }
        let scope = self.plan.scope(&self.ctx.job.spec, table.before).target;
        // The rows cannot be tested if the user has altered the table first.
        match may_hold_foreign_rows(&*self.ctx.target()?, table.before, &scope).await {
            Err(error) if error.class == ErrorClass::Permanent => Ok(true),
            found => found,
        }
    }

    fn sync_reason(&self, table: &ChangedTable<'_>) -> Option<SyncReason> {
        if !self.logs_cascades
            && let Some(cause) = table.changed_cascades(self.plan, &self.ctx.job.spec)
            && (cause != StaleCause::ChangedCascade
                || self.replayed.is_some()
                || !are_reproducible(table, self.plan, &self.ctx.job.spec, self.unreplicated))
        {
            return Some((cause, "its cascading foreign keys changed".to_owned()));
        }
        let why = if let Some(why) = table.unknown_values() {
            why
        } else if table.loses_key() {
            "its rows have another key"
        } else if self.is_copy_affected(table) {
            "its rows may have been read after the change"
        } else if !table.traced.dropped_partitions.is_empty() && !self.has_source_definition(table)
        {
            "the change log does not list the rows of a dropped partition"
        } else if !table.traced.renamed_labels.is_empty() && !self.has_source_definition(table) {
            "the change log does not list the rows with a renamed enum value"
        } else if table.exchanges_names()
            || (table.reuses_names() && self.policy(table) == DefinitionPolicy::Keep)
        {
            "the target's column names do not show whether it has the change"
        } else if self.is_known_as_new(table) {
            "its changes under the new name may have been skipped"
        } else {
            return None;
        };
        let is_redefined = !table.change.source.is_empty();
        let cause = if is_redefined {
            StaleCause::SchemaChange
        } else {
            StaleCause::UnusableEvent
        };
        Some((cause, why.to_owned()))
    }

    /// A copy reads columns by name. Values that were written to a new column before the snapshot of a
    /// table without a key are neither copied nor replayed.
    fn is_copy_affected(&self, table: &ChangedTable<'_>) -> bool {
        self.replayed.iter().any(|pinned| {
            table.reuses_names() || (pinned.contains(&table.no) && table.changes_rows())
        })
    }

    fn is_known_as_new(&self, table: &ChangedTable<'_>) -> bool {
        let name = table.change.after.source.full_name();
        name != table.before.source.full_name() && self.unreplicated.newcomers.contains(&name)
    }

    fn has_source_definition(&self, table: &ChangedTable<'_>) -> bool {
        self.applies_drift
            && table.before.form == CellForm::Native
            && self.plan.may_rebuild(&self.ctx.job.spec, table.no)
    }

    /// A merge without shards cannot sync the table, and must not keep reproducing a dropped key.
    fn changes_merged_cascades(&self, table: &ChangedTable<'_>) -> bool {
        let spec = &self.ctx.job.spec;
        !self.logs_cascades
            && spec.is_merged_without_shards()
            && table.changed_cascades(self.plan, spec).is_some()
    }

    /// Returns whether the same change on the target is enough to continue.
    fn may_adopt(&self, table: &ChangedTable<'_>, can_sync: bool) -> bool {
        self.stored.is_some()
            && !self.changes_merged_cascades(table)
            && (self.applies_drift || !table.loses_key())
            && (can_sync || !(table.loses_key() || self.is_copy_affected(table)))
    }

    fn situation(&self, table: &ChangedTable<'_>, needs_sync: bool) -> Situation {
        let (plan, spec, no) = (self.plan, &self.ctx.job.spec, table.no);
        let (before, mut action) = (table.before, table.action());
        if self.needs_rebuild(table) {
            action = ChangeAction::Rebuild;
        } else if needs_sync {
            action = action.max(ChangeAction::AlterAndSync);
        }
        let mut urgency = self.urgency(no, table.changes_rows() || needs_sync);
        if urgency == Urgency::Reported
            && (table.loses_key() || self.changes_merged_cascades(table))
        {
            urgency = Urgency::Blocking;
        }
        let can_sync = plan.syncs_when_stale(spec, before);
        let target = match &self.stored {
            Some(stored) if self.may_adopt(table, can_sync) => {
                target_fit::target_state(plan, table, stored, !self.applies_drift)
            }
            _ => TargetState::Sufficient,
        };
        // Without the statement, unlogged rows may stem from a change that no definition shows.
        let is_statement = self.trigger.event_of(no).is_some_and(|event| {
            event.new.is_empty()
                && matches!(
                    event.evidence,
                    DdlEvidence::Statement {
                        removes_tables: false,
                        ..
                    }
                )
        });
        let is_obscure =
            table.traced.unlogged_rows.is_some() && !is_statement && before.is_replaceable(spec);
        let restricts_rows = table.has(|change| {
            matches!(
                change,
                TableChange::SetNotNull(_)
                    | TableChange::DropNotNull(_)
                    | TableChange::Partitioning
            )
        });
        Situation {
            policy: self.applies_drift.then(|| self.policy(table)),
            urgency,
            action,
            is_redefined: table.changes_rows()
                || is_obscure
                || (restricts_rows && urgency == Urgency::Blocking),
            can_sync,
            target,
        }
    }

    fn policy(&self, table: &ChangedTable<'_>) -> DefinitionPolicy {
        self.plan
            .definition_policy(&self.ctx.job.spec, table.no, table.before)
    }

    fn needs_rebuild(&self, table: &ChangedTable<'_>) -> bool {
        // Only a reload replaces a redefined type on the target.
        let after = &table.change.after.source;
        let is_replaced = |change: &TableChange| {
            let mut renamed = table.traced.renamed_types.iter();
            !self.has_source_definition(table)
                || !renamed.any(|name| change.column() == Some(name.as_str()))
        };
        let types = || TableDifference::of_types(after, self.types, &self.planner.objects);
        table.loses_key()
            // The reload of the supposedly new table may have begun.
            || (self.applies_drift && self.is_known_as_new(table))
            || (table.unknown_values().is_some() && types().has(is_replaced))
    }

    /// Leaves all other differences to the final schema verification.
    fn keep_only_keys(&self, table: &mut ChangedTable<'_>) {
        let now = std::mem::replace(&mut table.change.after, table.before.without_bounds());
        let TablePlan { source, target, .. } = &mut table.change.after;
        (source.indexes, source.foreign_keys) = (now.source.indexes, now.source.foreign_keys);
        if !joins_other_tenants(&self.ctx.job.spec) {
            (target.indexes, target.foreign_keys) = (now.target.indexes, now.target.foreign_keys);
            let mut added = now.target.columns;
            added.retain(|column| {
                column.is_index_selector() && target.column(&column.name).is_none()
            });
            target.columns.extend(added);
        }
    }

    /// Takes over the types that the user has chosen.
    fn plan_onto_target(&self, table: &mut ChangedTable<'_>) -> Result<()> {
        let (spec, change) = (&self.ctx.job.spec, &mut table.change);
        let actual = self
            .stored
            .as_ref()
            .and_then(|stored| stored.find(&change.after));
        let has_own_types = !is_same_dialect(self.plan)
            || (change.after.rule.is_some() && change.target.changes_layout());
        if let Some(actual) = actual.filter(|_| has_own_types) {
            let mapped =
                std::mem::replace(&mut change.after, self.planner.plan_onto(table.no, actual)?)
                    .target;
            if self.plan.has_created(spec, table.no) {
                let target = &mut change.after.target;
                (target.indexes, target.foreign_keys, target.checks) =
                    (mapped.indexes, mapped.foreign_keys, mapped.checks);
            }
        }
        if joins_other_tenants(spec) {
            // A new key would also constrain the other tenants.
            let (target, changes) = (&mut change.after.target, &change.target.changes);
            target
                .indexes
                .retain(|index| !changes.contains(&TableChange::AddIndex(index.name.clone())));
            target
                .foreign_keys
                .retain(|key| !changes.contains(&TableChange::AddForeignKey(key.clone())));
        }
        Ok(())
    }

    async fn has_backfills(&self, table: &ChangedTable<'_>, decision: Decision) -> Result<bool> {
        let stored = self.stored.as_ref();
        let Some(actual) = stored.and_then(|stored| {
            stored
                .find(table.before)
                .or(stored.find(&table.change.after))
        }) else {
            return Ok(true);
        };
        match Box::pin(target_fit::has_backfills(
            self.ctx,
            table,
            actual,
            decision == Decision::Alter,
        ))
        .await
        {
            Err(error) if error.class == ErrorClass::Permanent => Ok(false),
            compared => compared,
        }
    }

    /// Returns whether both sides are empty and the source keeps logging the table. It then needs no
    /// sync, unless the log shows that it had rows in between.
    async fn is_empty(&self, table: &ChangedTable<'_>) -> Result<bool> {
        let (after, history) = (&table.change.after, &table.traced.history);
        let is_same_table = history.table_id.is_none()
            || self
                .state
                .history
                .get(&table.no)
                .is_some_and(|known| known.table_id == history.table_id);
        let is_candidate = is_same_table
            && table.change.source.changes_layout()
            && *history != TableHistory::default()
            && !table.loses_key()
            && !matches!(self.trigger, Trigger::Spooled(_) | Trigger::Unexplained(_))
            && after.source.member != Some(PartitionRole::Root)
            && after.source.rows_estimate < COUNTED_ROWS_MAX;
        let (target, place) = (self.ctx.target()?, table.before.target.place());
        let request = ReadRequest::whole_source(after);
        Ok(is_candidate
            && matches!(target.count(&place, 1).await, Ok(0))
            && matches!(
                self.source.queries().count_table(request).await,
                Ok(Some(0))
            ))
    }

    fn alteration(&self, table: &ChangedTable<'_>, is_synced: bool) -> TableAlteration {
        let (before, change) = (table.before.definitions(), &table.change);
        let mut alteration =
            TableAlteration::new(before, change.after.definitions(), change.target.clone());
        alteration.is_synced = is_synced;
        if self.has_source_definition(table) {
            alteration
                .dropped_partitions
                .clone_from(&table.traced.dropped_partitions);
            alteration
                .renamed_labels
                .clone_from(&table.traced.renamed_labels);
        }
        alteration
    }

    fn adoption(
        &self,
        table: &ChangedTable<'_>,
        decision: Decision,
        reason: Option<&SyncReason>,
    ) -> Adoption {
        let (no, traced, spec) = (table.no, table.traced, &self.ctx.job.spec);
        let (old, new) = (&table.before.source, &table.change.after.source);
        // A difference omits the names that only follow a rename.
        let is_changed = !table.change.source.is_empty()
            || (decision == Decision::Alter && table.change.target.changes_layout())
            || !traced.dropped_partitions.is_empty()
            || !traced.renamed_labels.is_empty()
            || (&old.foreign_keys, &old.native_ddl, &old.native_key)
                != (&new.foreign_keys, &new.native_ddl, &new.native_key);
        let mut plan = if is_changed {
            &table.change.after
        } else {
            table.before
        }
        .without_bounds();
        let mut ahead = self.state.ahead.get(&no).cloned().unwrap_or_default();
        let mut alteration = None;
        if is_changed && decision == Decision::Alter {
            let is_synced = reason.is_some() || self.unreplicated.aside.contains_key(&no);
            let alteration = alteration.insert(self.alteration(table, is_synced));
            ahead.held_back = hold_back_constraints(alteration);
            plan.target.clone_from(&alteration.after.target);
        } else if is_changed && decision == Decision::Adopt {
            ahead
                .held_back
                .retain(|change| table.change.target.changes.contains(change));
            set_constraints(&mut plan.target, &ahead.held_back, false);
        }
        let statement = abbreviate(&traced.statement);
        let is_ahead = reason.is_some() || (is_changed && decision != Decision::RecordKeys);
        Adoption {
            plan,
            history: (traced.history != TableHistory::default()).then(|| traced.history.clone()),
            alteration,
            stale: reason
                .map(|(cause, why)| TableSuspension::stale(*cause, &describe(&statement, why))),
            is_unverified: false,
            ahead: is_ahead.then_some(Ahead {
                until: self.log_end,
                ..ahead
            }),
            may_rebuild: self.plan.may_rebuild(spec, no) && !self.hides_renamed_data(no, traced),
            statement,
        }
    }
}

/// Without a logged statement, a source may describe the change by its reason.
fn describe(statement: &str, why: &str) -> String {
    if statement.contains(why) {
        statement.to_owned()
    } else {
        format!("{statement}; {why}")
    }
}

/// Removes from an alteration the constraints that older rows may violate, and returns them.
fn hold_back_constraints(alteration: &mut TableAlteration) -> Vec<TableChange> {
    let (table, changes) = (
        &mut alteration.after.target,
        &mut alteration.difference.changes,
    );
    let can_be_null = |name: &String| {
        !table.primary_key.contains(name)
            && table.column(name).is_some_and(|column| {
                !column.nullable && !column.auto_increment && column.generated.is_none()
            })
    };
    let held_back = Vec::from_iter(changes.iter().filter_map(|change| match change {
        TableChange::SetNotNull(name)
        | TableChange::AddColumn {
            name,
            backfill: Backfill::Null | Backfill::Unknown,
        } => can_be_null(name).then(|| TableChange::SetNotNull(name.clone())),
        other => other.may_reject_rows().then(|| other.clone()),
    }));
    changes.retain(|change| !held_back.contains(change));
    set_constraints(table, &held_back, false);
    held_back
}
