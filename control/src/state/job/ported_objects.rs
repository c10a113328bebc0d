//! Records the states of ported objects, and schedules the comparison of translated views.

use std::sync::Arc;

use crate::state::Job;
use common::base::error_code::Code;
use common::base::limits::{
    BLOCKED_VIEW_COMPARISON_MS, CUTOVER_VIEW_COMPARISON_MS, VIEW_COMPARISON_MS,
};
use common::plan::objects;
use common::plan::preflight_result::{Check, CheckScope};
use common::protocol::task::TaskKind;
use common::schema::ported_object::{ObjectStatus, PortState, PortedObject};
use common::spec::job::VerifyMode;

const CHECK_NAME: &str = "ported-objects";
const NAMES_SHOWN_MAX: usize = 10;

impl Job {
    pub(crate) fn ported_objects(&self) -> impl Iterator<Item = &PortedObject> {
        self.plan.iter().flat_map(|plan| &plan.ported)
    }

    /// Records the result of a task that has created or compared ported objects.
    pub(super) fn record_ported_objects(&mut self, kind: &TaskKind, statuses: Vec<ObjectStatus>) {
        if let Some(plan) = &mut self.plan {
            objects::record_states(Arc::make_mut(plan), statuses);
            self.revision += 1;
        }
        self.update_ported_objects_check();
        if *kind == TaskKind::Objects {
            self.add_view_comparison();
        }
    }

    /// Adds the task that compares the views on the target, if there are any.
    pub(crate) fn add_view_comparison(&mut self) {
        let limit_ms = if self.is_cutting_over() {
            CUTOVER_VIEW_COMPARISON_MS
        } else {
            VIEW_COMPARISON_MS
        };
        self.compare_views_in(&[PortState::Unverified, PortState::Kept], limit_ms);
    }

    /// Compares the views that concurrent writes have left unverified, now that a cutover has
    /// blocked writes. A large database would only spend its downtime on that.
    pub(crate) fn add_blocked_view_comparison(&mut self) {
        if self.tables_to_prove().is_some() {
            let limit_ms = BLOCKED_VIEW_COMPARISON_MS.min(self.spec.cutover.max_write_stop_ms / 5);
            self.compare_views_in(&[PortState::Unverified], limit_ms);
        }
    }

    fn compare_views_in(&mut self, states: &[PortState], limit_ms: u64) {
        let is_wanted = self.spec.verify == VerifyMode::Full || !self.spec.moves_rows();
        let is_possible = self
            .plan
            .iter()
            .any(|plan| plan.source.engine != plan.target.engine && plan.source.archive.is_none());
        if is_wanted
            && is_possible
            && self
                .ported_objects()
                .any(|object| states.contains(&object.state))
        {
            let states = states.to_vec();
            self.units
                .add_task(TaskKind::CompareViews { states, limit_ms });
        }
    }

    /// Marks the created objects as planned again, because a table swap may have dropped them.
    pub(super) fn reset_ported_objects(&mut self) {
        use PortState::{Created, Planned, Unverified, Verified};
        let created = self
            .ported_objects()
            .filter(|object| [Created, Unverified, Verified].contains(&object.state));
        let statuses = Vec::from_iter(
            created.map(|object| ObjectStatus::new(&object.source, Planned, String::new())),
        );
        if let Some(plan) = self.plan.as_mut().filter(|_| !statuses.is_empty()) {
            objects::record_states(Arc::make_mut(plan), statuses);
        }
    }

    /// Makes a running cutover warn about the objects on which applications cannot rely.
    fn update_ported_objects_check(&mut self) {
        let unreliable = self
            .ported_objects()
            .filter(|object| object.state.needs_attention());
        let titles = Vec::from_iter(unreliable.map(|object| object.source.title()));
        let Some(attempt) = self
            .kind
            .attempt_mut()
            .filter(|attempt| !attempt.step.is_over())
        else {
            return;
        };
        attempt.found.retain(|check| check.name != CHECK_NAME);
        if !titles.is_empty() {
            let shown = titles[..titles.len().min(NAMES_SHOWN_MAX)].join(", ");
            let found = format!(
                "objects that are missing or not verified ({}): {shown}",
                titles.len()
            );
            let check = Check::warning(CHECK_NAME, CheckScope::Target, Code::CheckFound, found);
            let fix = format!("sterna status -j {} --not-migrated FILE", self.spec.name);
            attempt.found.push(
                check
                    .means("applications that use them may fail on the target")
                    .fix(fix),
            );
        }
    }
}
