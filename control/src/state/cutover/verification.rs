//! The verification required for a cutover. Small databases are verified while writes are blocked;
//! larger ones need a recent full verification.

use std::collections::BTreeSet;

use crate::state::{Job, Phase, State, Task};
use common::base::count_formatting::plural;
use common::base::error_code::Code;
use common::base::id::{JobId, TableNo, TaskNo};
use common::base::limits::{CUTOVER_VERIFY_BYTES, CUTOVER_VERIFY_TABLES};
use common::base::remedy::{Remedy, RunMode};
use common::cdc::StartPosition;
use common::cutover::{CutoverOperation, VerificationCoverage, schema_changes};
use common::engine::type_name_parser::contains_word;
use common::plan::TablePlan;
use common::plan::preflight_result::{Check, CheckOutcome, CheckScope};
use common::protocol::task::TaskKind;
use common::verify::{DifferenceCounts, SchemaDifference};

impl State {
    /// Checks that source and target were verified recently, or are small enough to verify during
    /// the write downtime.
    pub fn proof(&self, id: JobId) -> Check {
        let (name, both) = ("proof", CheckScope::Both);
        let Some(job) = self.jobs.get(&id) else {
            return Check::passed(name, both, "");
        };
        // The job whose tables are verified while writes are blocked.
        let stream = self.stream_of(id).map_or(job, |(_, stream)| stream);
        if let Some(all) = stream.tables_to_prove() {
            let found = format!(
                "all tables ({}) will be verified while writes are blocked",
                all.len()
            );
            return Check::passed(name, both, found);
        }
        let Some(max_ms) = job.spec.cutover.max_proof_age_ms else {
            return Check::passed(name, both, "no verification is required (max_proof_age)");
        };
        let fix = format!("sterna verify -j {}", job.command_name());
        let failed =
            |found: String| Check::failed(name, both, Code::CutoverRefused, found).fix(fix.clone());
        let Some(verification) = self.last_full_verification(id) else {
            return failed("source and target have not been verified".to_owned());
        };
        if let Some(flaw) = verification.cutover_blocker(self, job) {
            let check = failed(format!("the last verification found {flaw}"))
                .fix("-- if it still finds differences, correct them and verify again");
            let differences = verification.blocking_differences(job);
            let names = differences
                .map(|difference| difference.object.as_str())
                .collect();
            return stream
                .reload_fix(&names)
                .into_iter()
                .fold(check, Check::fix);
        }
        if self.predates_doubt(id, verification) {
            return failed("the last verification began before a failover or resync".to_owned());
        }
        let age_ms = self.now.since(verification.ended_at().unwrap_or_default());
        let minutes = age_ms / 60_000;
        if age_ms <= max_ms {
            Check::passed(
                name,
                both,
                format!("source and target were verified as equal {minutes} min ago"),
            )
        } else {
            failed(format!(
                "the last verification is {minutes} min old, which exceeds max_proof_age"
            ))
        }
    }

    /// Limits a member of a group to its share of the tables that one job verifies while writes are
    /// blocked, unless it lacks a recent verification.
    pub(super) fn share_verified_tables(&mut self, id: JobId, stream: JobId) {
        let job = &self.jobs[&id];
        let Some(group) = job.group().filter(|group| group.members.len() > 1) else {
            return;
        };
        let share = CUTOVER_VERIFY_TABLES
            .saturating_sub(group.index)
            .div_ceil(group.members.len());
        let share = job.spec.cutover.max_proof_age_ms.and(Some(share));
        self.existing_job(stream).verification.table_share = share;
        if self.proof(id).grade == CheckOutcome::Failed {
            self.existing_job(stream).verification.table_share = None;
        }
    }

    /// If the task runs the cutover's preflight checks, gives it the current verification status.
    /// This happens at assignment, because the task may have waited while unverified writes
    /// occurred.
    pub(crate) fn refresh_verification_coverage(&mut self, id: JobId, no: TaskNo) {
        let is_check = |task: &Task| matches!(&task.kind, TaskKind::Cutover(step) if step.act == CutoverOperation::Look);
        if !self.jobs[&id].units.task(no).is_some_and(is_check) {
            return;
        }
        let coverage = self.verification_coverage(id);
        let job = self.jobs.get_mut(&id).expect("the job of the task exists");
        if let TaskKind::Cutover(mut step) = job.units[no].kind.clone() {
            step.proven = coverage;
            job.units.set_task_kind(no, TaskKind::Cutover(step));
        }
    }

    /// Returns the verification status, which determines how far back to check for other sessions'
    /// writes to the new side.
    fn verification_coverage(&self, id: JobId) -> VerificationCoverage {
        let Some((_, stream)) = self.stream_of(id) else {
            return VerificationCoverage::Never;
        };
        if stream.tables_to_prove().is_some() {
            return VerificationCoverage::Meanwhile;
        }
        let verification = self.last_full_verification(id);
        match verification.filter(|verification| {
            verification
                .cutover_blocker(self, &self.jobs[&id])
                .is_none()
        }) {
            Some(verification) => {
                VerificationCoverage::Before(self.now.since(verification.submitted_at))
            }
            None => VerificationCoverage::Never,
        }
    }

    /// Returns the job and the jobs that have replicated for it since its first cutover.
    fn streams_of_all_rounds(&self, id: JobId) -> Vec<&Job> {
        let feeds = |no: JobId, job: &Job| job.spec.reversed_job().unwrap_or(no) == id;
        self.jobs()
            .filter_map(|(no, job)| feeds(no, job).then_some(job))
            .collect()
    }

    fn predates_doubt(&self, id: JobId, verification: &Job) -> bool {
        let mut streams = self.streams_of_all_rounds(id).into_iter();
        streams.any(|job| job.cdc.failover.doubted_at > Some(verification.submitted_at))
    }

    /// Returns the latest full verification in either direction. A cutover keeps both sides equal,
    /// so an immediate failback needs no new one.
    pub(crate) fn last_full_verification(&self, id: JobId) -> Option<&Job> {
        let streams = self.streams_of_all_rounds(id);
        let mut candidates = self.jobs.values().rev();
        candidates.find(|candidate| {
            streams
                .iter()
                .any(|stream| candidate.fully_verifies(stream))
        })
    }
}

impl Job {
    /// For a verification job, returns the finding that prevents a cutover of `main`.
    fn cutover_blocker(&self, state: &State, main: &Job) -> Option<String> {
        let mut rows = DifferenceCounts::default();
        // The switch that ends the verified direction syncs and verifies these tables itself.
        let stream = state.jobs.values().find(|job| self.fully_verifies(job));
        let synced = stream
            .and_then(|job| job.plan.as_ref())
            .map(|plan| plan.source_names(plan.final_sync_tables()))
            .unwrap_or_default();
        for (at, verdict) in self.verdicts().enumerate() {
            let table = self.plan.as_ref().and_then(|plan| plan.tables.get(at));
            if table.is_none_or(|table| !synced.contains(&table.source.full_name())) {
                rows.merge(&verdict.counts);
            }
        }
        let found = [
            (rows.differing(), "differing row", ""),
            (
                rows.in_flight,
                "row",
                " that kept changing and could not be verified",
            ),
            (
                self.blocking_differences(main).count() as u64,
                "schema difference",
                "",
            ),
        ];
        let mut found = found.into_iter().filter(|(count, ..)| *count > 0);
        found
            .next()
            .map(|(count, noun, rest)| plural(count, noun) + rest)
    }

    /// Returns a verification's schema differences, without the keys that a cutover of `main` will
    /// create and the target's own additions.
    fn blocking_differences<'a>(
        &'a self,
        main: &'a Job,
    ) -> impl Iterator<Item = &'a SchemaDifference> {
        let all = self.plan.iter().flat_map(|plan| &plan.schema_differences);
        all.filter(move |change| {
            !main.plan.as_deref().is_some_and(|plan| {
                schema_changes::is_applied_at_cutover(change, plan, &main.spec)
                    || is_target_addition(change)
            })
        })
    }

    /// Returns the command that gives the first of these source tables their current definitions.
    fn reload_fix(&self, names: &BTreeSet<&str>) -> Option<String> {
        const NAMES_MAX: usize = 20;
        let tables = (0u32..).map(TableNo).zip(&self.plan.as_ref()?.tables);
        let tables: Vec<String> = tables
            // A reload syncs the other tables in place.
            .filter(|(no, table)| !table.has_filter() && self.may_rebuild(*no))
            .map(|(no, table)| (no, table.source.full_name()))
            .filter(|(no, name)| names.contains(name.as_str()) && self.reload_remedy(*no).is_some())
            .map(|(_, name)| name)
            .take(NAMES_MAX)
            .collect();
        let reload = Remedy::from(self.spec.reload_action(&tables.join(",")))
            .effect("corrects the definitions, unless you prefer to alter the tables by hand");
        (!tables.is_empty()).then(|| reload.render(RunMode::Cluster))
    }

    /// Returns whether this job is a completed verification of all data that `stream` replicates.
    fn fully_verifies(&self, stream: &Job) -> bool {
        let common::spec::job::JobPurpose::Verify(options) = &self.spec.purpose else {
            return false;
        };
        let is_full = options.sample_permille.is_none() && options.columns.is_empty();
        let (left, right) = (&self.spec, &stream.spec);
        let same = left.include == right.include && left.exclude == right.exclude;
        self.phase() == Phase::Completed
            && is_full
            && options.following.as_ref() == Some(&stream.uid)
            && same
    }

    /// Returns the size in bytes and the number of each replicated table, largest first. The members of
    /// a group share one write stop, so their sizes are multiplied by their number.
    fn table_sizes(&self) -> Vec<(u64, u32)> {
        let tables = self.plan.iter().flat_map(|plan| &plan.tables);
        let totals = (0u32..).zip(tables.zip(&self.totals));
        let members = self.group().map_or(1, |group| group.members.len() as u64);
        let size = |table: &TablePlan, bytes: u64| {
            table
                .source
                .bytes_estimate
                .max(bytes)
                .saturating_mul(members)
        };
        let sizes = totals.map(|(no, (table, totals))| (size(table, totals.bytes), no));
        let is_replicated = |(_, no): &(u64, u32)| !self.tables.is_skipped(TableNo(*no));
        let mut sizes: Vec<(u64, u32)> = sizes.filter(is_replicated).collect();
        sizes.sort_unstable_by(|left, right| right.cmp(left));
        sizes
    }

    fn within_share<'a>(&self, sizes: &'a [(u64, u32)]) -> &'a [(u64, u32)] {
        let share = self.verification.table_share.unwrap_or(usize::MAX);
        within_time_budget(&sizes[..share.min(sizes.len())])
    }

    /// Returns all tables if they are small enough to verify while writes are blocked, and
    /// otherwise `None`.
    pub(crate) fn tables_to_prove(&self) -> Option<Vec<TableNo>> {
        self.plan.as_ref()?;
        // Start with the largest table.
        let sizes = self.table_sizes();
        let all = self.within_share(&sizes).len() == sizes.len();
        all.then(|| sizes.iter().map(|(_, no)| TableNo(*no)).collect())
    }

    /// Returns the tables to verify while writes are blocked: all of them if possible. Otherwise,
    /// if `were_compared`, as many changed tables as time allows.
    pub(crate) fn last_proofs(&self, were_compared: bool) -> Vec<TableNo> {
        if let Some(all) = self.tables_to_prove() {
            return all;
        }
        let Some(checkpoint) = self.cdc.checkpoint.as_ref().filter(|_| were_compared) else {
            return Vec::new();
        };
        let mut sizes = self.table_sizes();
        sizes.retain(|(_, no)| checkpoint.touched.contains(&TableNo(*no)));
        sizes.reverse();
        let some = self.within_share(&sizes).iter();
        some.map(|(_, no)| TableNo(*no)).collect()
    }

    /// Adds the verification tasks that run while writes are blocked, when every mismatch is a real
    /// difference.
    pub(super) fn add_cutover_verification(&mut self, were_compared: bool) {
        let (mut synced, mut others) = (self.final_sync_tables(), self.last_proofs(were_compared));
        // A table may have become unverified since the cutover began.
        synced.extend(self.tables.unverified());
        others.retain(|table| !synced.contains(table));
        self.add_blocked_comparisons(synced.into_iter().chain(others));
    }

    pub(super) fn add_blocked_comparisons(&mut self, tables: impl IntoIterator<Item = TableNo>) {
        let (Some(checkpoint), Some(start)) = (&self.cdc.checkpoint, &self.cdc.start) else {
            return;
        };
        let at = StartPosition {
            position: checkpoint.position.clone(),
            identity: start.identity.clone(),
        };
        for table in tables {
            let totals = &mut self.totals[table.0 as usize];
            (totals.unread, totals.verified, totals.written_since) = (1, false, false);
            totals.rows_compared = 0;
            self.units.add_task(TaskKind::Compare {
                table,
                at: at.clone(),
                part: None,
                spec: None,
                still: true,
            });
        }
    }
}

/// Returns whether the difference is a column that only the target has, or such an index that cannot
/// reject a row.
fn is_target_addition(difference: &SchemaDifference) -> bool {
    let (None, Some(definition)) = (&difference.expected, &difference.found) else {
        return false;
    };
    let is_constraint = ["unique", "exclude"]
        .iter()
        .any(|word| contains_word(definition, word));
    difference.kind == "column" || (difference.kind == "index" && !is_constraint)
}

/// Returns the leading tables that can be verified in about a second. Their number is limited too,
/// because each has a fixed overhead.
fn within_time_budget(sizes: &[(u64, u32)]) -> &[(u64, u32)] {
    let mut bytes = 0;
    let few = sizes.iter().take(CUTOVER_VERIFY_TABLES);
    let fits = few.take_while(|(size, _)| {
        bytes += size;
        bytes <= CUTOVER_VERIFY_BYTES
    });
    &sizes[..fits.count()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Stage;
    use crate::state::job::run::{Outcome, Run};
    use common::base::id::{JobUid, Millis, WorkerId};
    use common::cutover::{CutoverTask, Side};
    use common::protocol::messages::WorkerHello;
    use common::spec::job::{Endpoint, JobPurpose, JobSpec};
    use common::verify::VerifyOptions;

    fn job(purpose: JobPurpose, stage: Stage, at: Millis) -> Job {
        let (source, target) = (Endpoint::new("sqlite:a"), Endpoint::new("sqlite:b"));
        let mut spec = JobSpec::new("shop", source, target);
        spec.purpose = purpose;
        let mut job = Job::new(JobUid(at.0.to_string()), spec, at);
        job.stage = stage;
        job
    }

    #[test]
    fn verification_age_is_computed_at_assignment() {
        let mut main = job(JobPurpose::Migrate, Stage::Following, Millis(0));
        main.units.add_task(TaskKind::Cutover(Box::new(CutoverTask {
            round: 1,
            to: Side::Target,
            act: CutoverOperation::Look,
            dry_run: false,
            held: false,
            proven: VerificationCoverage::Before(0),
            is_first: true,
            mirrored: false,
            without_reverse: false,
            dropped: Default::default(),
        })));
        let options = VerifyOptions {
            following: Some(main.uid.clone()),
            ..VerifyOptions::default()
        };
        let mut verification = job(JobPurpose::Verify(options), Stage::Verifying, Millis(1_000));
        verification.run = Run::Ended {
            outcome: Outcome::Completed,
            at: Millis(1_000),
        };
        let mut state = State {
            now: Millis(61_000),
            ..State::default()
        };
        state.jobs.insert(JobId(1), main);
        state.jobs.insert(JobId(2), verification);
        let hello = WorkerHello {
            name: "w1".to_owned(),
            incarnation: 1,
            slots: 1,
            version: String::new(),
        };
        state.register_worker(hello).expect("a new one");
        let given = state.assign_task(JobId(1), TaskNo(0), WorkerId(1));
        given.expect("it waits");
        let task = state.jobs[&JobId(1)].units.task(TaskNo(0));
        let coverage = task.map(|task| match &task.kind {
            TaskKind::Cutover(step) => step.proven,
            other => panic!("{other:?}"),
        });
        assert_eq!(coverage, Some(VerificationCoverage::Before(60_000)));
    }

    #[test]
    fn constraints_are_not_accepted_as_additions() {
        for (kind, definition, is_accepted) in [
            ("column", "int", true),
            ("index", "CREATE INDEX i ON t (unique_visits)", true),
            ("index", "CREATE UNIQUE INDEX i ON t (a)", false),
            ("check", "a > 0", false),
        ] {
            let difference = SchemaDifference {
                object: "t".to_owned(),
                kind: kind.to_owned(),
                name: "i".to_owned(),
                expected: None,
                found: Some(definition.to_owned()),
                is_target_only: false,
            };
            assert_eq!(is_target_addition(&difference), is_accepted, "{definition}");
        }
    }

    #[test]
    fn verified_tables_are_limited_by_size_and_count() {
        let small: Vec<(u64, u32)> = (0..20).map(|no| (1, no)).collect();
        assert_eq!(within_time_budget(&small).len(), CUTOVER_VERIFY_TABLES);
        let half = CUTOVER_VERIFY_BYTES / 2;
        assert_eq!(
            within_time_budget(&[(half, 0), (half, 1), (1, 2)]),
            [(half, 0), (half, 1)]
        );
        assert!(within_time_budget(&[(half * 3, 0), (1, 1)]).is_empty());
        assert!(within_time_budget(&[]).is_empty());
    }
}
