//! Options of a job that are changed after it was submitted: taken as far as what is done already
//! allows, or refused by name, and nothing is changed then.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::code::{Code, Failure};
use crate::id::JobId;
use crate::job::{Change, FollowMode, JobSpec, THROTTLE, changes};
use crate::job_file::differences;
use crate::pattern::Pattern;
use crate::state::{Applied, EventKind, Intent, Job, Phase, Rejected, State};

impl State {
    /// The job is to run as `spec` says from now on, if it still runs as `before` says.
    pub(super) fn amend(
        &mut self,
        id: JobId,
        spec: JobSpec,
        before: Option<&JobSpec>,
    ) -> Result<Applied, Rejected> {
        let is_reloading = self.reload_of(id).is_some();
        let job = self.job_mut(id)?;
        if before.is_some_and(|before| *before != job.spec) {
            let what = "the job's options were changed concurrently; try again";
            return Err(Rejected::WrongState(what.to_owned()));
        }
        if matches!(job.phase, Phase::Completed | Phase::Cancelled) {
            return Err(Rejected::WrongState(format!("the job is {}", job.phase)));
        }
        if job.intent == Intent::Cancel || job.ending.is_some() {
            return Err(Rejected::WrongState("the job is ending".to_owned()));
        }
        let changed = changes(&job.spec, &spec);
        let late: Vec<&Change> = { changed.iter() }
            .filter(|change| !change.at_any_time && !job.still_takes(change, &spec))
            .collect();
        if !late.is_empty() {
            let names: Vec<String> = late.iter().map(ToString::to_string).collect();
            let what = format!("{}; the job is {}", names.join(", "), job.phase);
            return Err(Rejected::Refused(Failure::new(Code::OptionFixed, what)));
        }
        if spec.exclude != job.spec.exclude && is_reloading {
            let what = "tables cannot be excluded while a reload is running; wait for the reload to \
                 finish, or cancel it";
            return Err(Rejected::WrongState(what.to_owned()));
        }
        if spec.cutover.stop != job.spec.cutover.stop && job.is_source_stopped() {
            let what = "`cutover.stop` cannot be changed while writes to the source are blocked or \
                 about to be; change it once the source accepts writes again";
            return Err(Rejected::Refused(Failure::new(Code::OptionFixed, what)));
        }
        job.track_declared_throttle(&spec, before.is_some());
        if changed.is_empty() {
            return Ok(Applied::Done);
        }
        let keys = changed.iter().map(|change| change.key.to_owned());
        let mut options: Vec<String> = keys.collect();
        if changed.iter().all(|change| change.key == THROTTLE) {
            // The leader acts by these: whoever works goes on.
            options = differences(&job.spec.throttle, &spec.throttle);
            job.spec = spec;
        } else {
            let leaves = spec.exclude != job.spec.exclude;
            job.take_options(spec);
            if leaves && job.plan.is_some() {
                job.leave_excluded();
                // A task knows what is left out from its beginning on.
                self.end_following(id);
                self.advance(id);
            }
            // Whoever follows does so by the old options, without an end.
            self.take_back_follow(id, None);
        }
        self.amend_reverse(id);
        self.log(Some(id), EventKind::OptionsChanged { options });
        // A cutover that can't go on by the new ones says so at once.
        self.step_cutover(id);
        Ok(Applied::Done)
    }
}

impl Job {
    /// A conditional amendment edits the options in effect; an unconditional one declares them all anew.
    fn track_declared_throttle(&mut self, amended: &JobSpec, is_conditional: bool) {
        let declared = self
            .declared_throttle
            .take()
            .unwrap_or_else(|| self.spec.throttle.clone());
        self.declared_throttle =
            (is_conditional && declared != amended.throttle).then_some(declared);
    }

    /// The phase it is in, or goes on in.
    fn place(&self) -> Phase {
        match self.phase {
            Phase::Failed => self.failed_in.unwrap_or(Phase::Checking),
            phase => phase,
        }
    }

    fn still_takes(&self, change: &Change, spec: &JobSpec) -> bool {
        match (change.key, &self.plan) {
            // It would be another job.
            ("name" | "purpose" | "source.url" | "target.url", _) => false,
            // Nothing was made of it yet.
            (_, None) => true,
            // Where it ends isn't decided before everything is copied.
            ("follow.mode", Some(plan)) => {
                let off = FollowMode::Off;
                plan.follow != off && spec.follow != off && self.place() < Phase::Following
            }
            // A table may leave once the others have their keys, which may refer to it. None comes back.
            ("tables.exclude", _) => {
                let kept: BTreeSet<&String> = spec.exclude.iter().collect();
                let grows = self
                    .spec
                    .exclude
                    .iter()
                    .all(|one| kept.contains(one) || !Pattern::stored(one).is_valid());
                let is_whole = [Phase::Following, Phase::Verifying].contains(&self.place());
                let is_own = self.spec.reload.is_none()
                    && self.spec.reverse.is_none()
                    && !self.spec.target.is_archive();
                grows && is_whole && is_own && self.is_followed() && !self.is_cutting_over()
            }
            // For tables that are yet to be copied, or copied again.
            ("follow.set_replica_identity", _) => spec.set_replica_identity && self.is_followed(),
            _ => false,
        }
    }

    pub(super) fn take_options(&mut self, spec: JobSpec) {
        let follows = spec.follow;
        self.spec = spec;
        self.revision += 1;
        let Some(plan) = &mut self.plan else {
            // What was looked at by the old options says nothing.
            if self.phase != Phase::Failed {
                self.drop_tasks();
                self.catalog = None;
                self.phase = Phase::Checking;
                self.begin();
            }
            return;
        };
        let plan = Arc::make_mut(plan);
        plan.accept_anew(&self.spec);
        if plan.follow != FollowMode::Off {
            plan.follow = match follows {
                FollowMode::Live => FollowMode::Live,
                _ => FollowMode::PointInTime,
            };
        }
    }
}
