//! Changes the options of a submitted job. If the job has progressed too far for any changed
//! option, the whole request is rejected with that option's name.

use std::collections::BTreeSet;
use std::slice::from_ref;
use std::sync::Arc;

use crate::state::{Applied, EventKind, Intent, Job, Phase, Rejected, Stage, State};
use common::base::error_code::{Code, Failure};
use common::base::glob_pattern::Pattern;
use common::base::id::JobId;
use common::cutover::translated_schema::can_translate_schema;
use common::schema::SchemaObject;
use common::schema::inventory::Item;
use common::spec::job::{DriftMode, FollowMode, JobSpec, OptionChange, THROTTLE_KEY, diff_specs};
use common::spec::job_file::diff_throttle;

impl State {
    /// Replaces a job's options with those of `spec`. If `before` is given, it must have the current
    /// options.
    pub(crate) fn amend(
        &mut self,
        id: JobId,
        spec: JobSpec,
        before: Option<&JobSpec>,
    ) -> Result<Applied, Rejected> {
        let is_reloading = self.reload_of(id).is_some();
        let job = self.job_mut(id)?;
        if before.is_some_and(|before| before.options() != job.spec.options()) {
            let what = "the job's options were changed concurrently; try again";
            return Err(Rejected::WrongState(what.to_owned()));
        }
        job.check_not_ended()?;
        let mut spec = spec.with_inputs_of(&job.spec);
        let changed = diff_specs(&job.spec, &spec);
        let late: Vec<&OptionChange> = { changed.iter() }
            .filter(|change| !change.at_any_time && !job.allows_late_change(change, &spec))
            .collect();
        if !late.is_empty() {
            let names: Vec<String> = late.iter().map(ToString::to_string).collect();
            let what = format!("{}; the job is {}", names.join(", "), job.phase());
            return Err(Rejected::Refused(Failure::new(Code::OptionFixed, what)));
        }
        job.check_placement_verified(&spec)?;
        self.check_new_hosts(id, &spec)?;
        let job = self.job_mut(id)?;
        if is_reloading {
            job.check_same_selection(&spec)?;
        }
        if spec.cutover.stop != job.spec.cutover.stop && job.is_source_stopped() {
            let what = "`cutover.stop` cannot be changed while writes to the source are blocked or \
                 about to be; change it once the source accepts writes again";
            return Err(Rejected::Refused(Failure::new(Code::OptionFixed, what)));
        }
        spec.has_added_tables =
            job.spec.has_added_tables || (job.plan.is_some() && spec.include != job.spec.include);
        spec.source_failovers = job.spec.source_failovers;
        job.track_declared_throttle(&spec, before.is_some());
        if changed.is_empty() {
            return Ok(Applied::Done);
        }
        if spec.notify != job.spec.notify {
            job.monitoring.notified.clear();
        }
        let mut options = Vec::from_iter(changed.iter().map(|change| change.key.to_owned()));
        let is_leader_only = changed.iter().all(OptionChange::is_leader_only);
        if is_leader_only {
            options.retain(|key| key != THROTTLE_KEY);
            options.extend(diff_throttle(&job.spec.throttle, &spec.throttle));
            job.spec = spec;
        } else {
            self.amend_running_work(id, spec);
        }
        self.amend_reload(id);
        self.amend_reverse(id);
        if !is_leader_only {
            self.retry_failed_reloads(id);
        }
        self.log(Some(id), EventKind::OptionsChanged { options });
        // Abort a cutover immediately if the new options make it impossible.
        self.advance_cutover(id);
        Ok(Applied::Done)
    }

    /// Adopts options that concern the workers, and restarts the work that has used the old ones.
    fn amend_running_work(&mut self, id: JobId, spec: JobSpec) {
        let job = self.existing_job(id);
        let leaves = spec.exclude != job.spec.exclude;
        let adds = job.queue_added_tables(&spec);
        job.apply_options(spec);
        if (leaves || adds) && job.plan.is_some() {
            job.release_excluded_tables();
            job.release_excluded_objects();
            // A CDC task reads the excluded tables only at startup, so replace it.
            self.stop_continuous_cdc(id);
            self.advance(id);
        }
        // A running CDC task would keep the old options indefinitely, so restart it.
        self.revoke_cdc_leases(id, None);
    }
}

impl Job {
    fn check_not_ended(&self) -> Result<(), Rejected> {
        if self.is_finished() {
            return Err(Rejected::WrongState(format!("the job is {}", self.phase())));
        }
        if self.intent == Intent::Cancel || self.ending().is_some() {
            return Err(Rejected::WrongState("the job is ending".to_owned()));
        }
        Ok(())
    }

    /// Rejects options with which a shard would end without a cutover and without verification.
    fn check_placement_verified(&self, spec: &JobSpec) -> Result<(), Rejected> {
        if self.phase() == Phase::CutOver
            || (spec.follow == FollowMode::Live && !self.cdc.is_completing)
        {
            return Ok(());
        }
        spec.require_placement_check().map_err(Rejected::Refused)
    }

    /// Rejects a change of the table selection, as is necessary while a reload is running.
    fn check_same_selection(&self, spec: &JobSpec) -> Result<(), Rejected> {
        let verb = if spec.exclude != self.spec.exclude {
            "excluded"
        } else if spec.include != self.spec.include {
            "added"
        } else {
            return Ok(());
        };
        Err(Rejected::WrongState(format!(
            "tables cannot be {verb} while a reload is running; wait for the reload to finish, or \
             cancel it"
        )))
    }

    /// Returns the planned tables that the include patterns `include` select.
    pub(crate) fn planned_tables_matching(&self, include: &[String]) -> BTreeSet<String> {
        let spec = JobSpec {
            include: include.to_vec(),
            ..self.spec.clone()
        };
        let chosen = self.plan.as_ref().map(|plan| {
            let tables = plan.tables.iter().map(|table| &table.source);
            spec.choose(plan.source.engine, tables)
        });
        chosen.unwrap_or_default()
    }

    /// Returns whether each exclusion that `spec` adds matches a planned object and no table.
    fn excludes_only_objects(&self, spec: &JobSpec) -> bool {
        let Some(plan) = &self.plan else {
            return false;
        };
        let objects = plan
            .objects
            .iter()
            .chain(plan.ported.iter().map(|ported| &ported.source));
        let matched = BTreeSet::from_iter(objects.filter_map(|object| spec.excluding(object)));
        let mut added = spec
            .exclude
            .iter()
            .filter(|pattern| !self.spec.exclude.contains(pattern));
        let mut names = plan.tables.iter().map(|table| table.source.full_name());
        added.all(|pattern| matched.contains(pattern.as_str()))
            && names.all(|name| spec.excludes(&name) == self.spec.excludes(&name))
    }

    /// Removes the excluded objects from the plan. A CDC job keeps its triggers and events there,
    /// because it must drop those that it has already created before it applies changes again.
    fn release_excluded_objects(&mut self) {
        let (is_followed, spec) = (self.is_followed(), &self.spec);
        let Some(plan) = &mut self.plan else {
            return;
        };
        let (plan, mut items) = (Arc::make_mut(plan), Vec::new());
        let mut stays = |object: &SchemaObject| {
            let is_excluded = spec.excluding(object).is_some();
            items.extend(is_excluded.then(|| Item::excluded_object(object)));
            !is_excluded || (is_followed && ["trigger", "event"].contains(&object.kind.as_str()))
        };
        for objects in plan.former.iter_mut().chain([&mut plan.objects]) {
            objects.retain(&mut stays);
        }
        plan.ported.retain(|object| stays(&object.source));
        let tables = plan.tables.iter().map(|table| table.source.full_name());
        let tables = tables.filter(|name| spec.excludes(name));
        items.extend(tables.map(|name| Item::excluded("table", &name)));
        plan.withdraw_items(items);
        plan.strategy.inventory.inherit_exclusions();
    }

    /// Returns the include patterns of `spec` that the job does not have yet.
    fn added_patterns(&self, spec: &JobSpec) -> Vec<String> {
        let known: BTreeSet<&String> = self.spec.include.iter().collect();
        let added = spec
            .include
            .iter()
            .filter(|pattern| !known.contains(pattern));
        added.cloned().collect()
    }

    /// Returns whether the include patterns of `spec` can replace those of a replicating job. Every
    /// planned table must stay selected. A pattern that also matches planned tables needs
    /// `--drift apply`, which finds the new ones; reloading that pattern would copy all of them.
    fn allows_new_includes(&self, spec: &JobSpec) -> bool {
        let (old, added) = (&self.spec, self.added_patterns(spec));
        let is_own = self.spec.is_users_copy();
        let is_live = self.is_followed() && old.follow == FollowMode::Live;
        if !is_own || !is_live || old.include.is_empty() || self.is_cutting_over() {
            return false;
        }
        let adds_nothing = added.is_empty() && !spec.include.is_empty();
        // A pattern that matches no table can still be removed.
        let is_in_time =
            self.stage == Stage::Following || (self.stage == Stage::Verifying && adds_nothing);
        let matching = |include: &[String]| self.planned_tables_matching(include);
        is_in_time
            && matching(&spec.include) == matching(&old.include)
            && (adds_nothing || spec.drift == DriftMode::Apply || matching(&added).is_empty())
    }

    /// Queues a reload for the include patterns that `spec` adds to a planned job, and forgets the
    /// uncopied tables that it no longer selects. Returns whether the patterns differ.
    fn queue_added_tables(&mut self, spec: &JobSpec) -> bool {
        if self.plan.is_none() || spec.include == self.spec.include {
            return false;
        }
        let before = self.spec.include.clone();
        for pattern in before
            .iter()
            .filter(|pattern| !spec.include.contains(pattern))
        {
            if self.planned_tables_matching(from_ref(pattern)).is_empty() {
                self.cdc.reloads.withdraw(pattern);
            }
        }
        self.tables.new.retain(|name| spec.chooses(name));
        let added = self.added_patterns(spec);
        if self.planned_tables_matching(&added).is_empty() {
            self.cdc.reloads.queue(added);
        }
        true
    }

    /// Remembers the job file's throttling settings while `sterna set` overrides them. A
    /// conditional amendment is an override; an unconditional one replaces the declared settings.
    fn track_declared_throttle(&mut self, amended: &JobSpec, is_conditional: bool) {
        let declared = self
            .declared_throttle
            .take()
            .unwrap_or_else(|| self.spec.throttle.clone());
        self.declared_throttle =
            (is_conditional && declared != amended.throttle).then_some(declared);
    }

    fn allows_late_change(&self, change: &OptionChange, spec: &JobSpec) -> bool {
        match (change.key, &self.plan) {
            // These options define the job's identity.
            ("name" | "purpose" | "source.url" | "target.url", _) => false,
            // Anything else may change before planning.
            (_, None) => true,
            // The job can switch between point-in-time and live until the copy is complete.
            ("follow.mode", Some(plan)) => {
                let off = FollowMode::Off;
                plan.follow != off && spec.follow != off && self.stage < Stage::Following
            }
            // A table can be excluded only after foreign keys that may reference it exist. An
            // exclusion cannot be undone.
            ("tables.exclude", Some(plan)) => {
                let patterns: BTreeSet<&String> = spec.exclude.iter().collect();
                let grows = self.spec.exclude.iter().all(|pattern| {
                    patterns.contains(pattern) || !Pattern::stored(pattern).is_valid()
                });
                let is_copied = self.is_within(Stage::Following..=Stage::Verifying);
                let is_own = !self.spec.has_parent() && !self.spec.target.is_archive();
                // A new table that cannot be replicated must not prevent a failback.
                let is_unchanged = |name: String| spec.excludes(&name) == self.spec.excludes(&name);
                let mut names = plan
                    .tables
                    .iter()
                    .flat_map(|table| [table.source.full_name(), table.target.full_name()]);
                let is_in_time = (is_copied && self.is_followed())
                    || (self.phase() == Phase::CutOver
                        && (can_translate_schema(spec, plan) || spec.is_sharded())
                        && names.all(is_unchanged))
                    || (self.phase() == Phase::Failed && self.excludes_only_objects(spec));
                let is_allowed = is_own && !plan.loses_merged_cascades(spec);
                grows && is_in_time && is_allowed && !self.is_cutting_over()
            }
            ("tables.include", _) => self.allows_new_includes(spec),
            ("sharding", _)
                if self
                    .plan
                    .iter()
                    .any(|plan| plan.keeps_shards(&self.spec, spec)) =>
            {
                !self.is_cutting_over()
            }
            ("table", _) => {
                self.only_filters_added_tables(spec) || self.only_names_new_columns(spec)
            }
            // A spool that exists is still replayed.
            ("follow.spool", _) => true,
            // This applies to tables that are copied or reloaded later.
            ("follow.set_replica_identity", _) => spec.set_replica_identity && self.is_followed(),
            _ => false,
        }
    }

    pub(crate) fn apply_options(&mut self, mut spec: JobSpec) {
        spec.source_failovers = self.spec.source_failovers;
        self.adapt_to_new_hosts(&spec);
        if spec.rules != self.spec.rules
            && let (Some(member), Some(plan)) = (spec.placement(), &mut self.plan)
        {
            std::sync::Arc::make_mut(plan).strategy.group = Some(member.clone());
        }
        let follows = spec.follow;
        self.spec = spec;
        self.revision += 1;
        let Some(plan) = &mut self.plan else {
            // An inspection with the old options is no longer valid.
            if self.phase() != Phase::Failed {
                self.drop_tasks();
                self.catalog = None;
                self.stage = Stage::Checking;
                self.begin_stage();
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
