//! The step before a first cutover's gates. A job that follows makes the indexes and foreign keys that came to its
//! source when it ends; one that is cut over must have them before the applications come.

use crate::cutover::definitions;
use crate::id::{JobId, TableNo};
use crate::revision;
use crate::state::{Job, Phase, State};
use crate::task::{FollowTo, TaskKind};

impl State {
    /// The target is brought to now, and stays there: whoever applied changes would wait for an index for as long as
    /// it is built.
    pub(super) fn begin_defining(&mut self, id: JobId) {
        let job = &self.jobs[&id];
        if job.phase != Phase::Following || job.is_older() {
            return;
        }
        self.end_following(id);
        let job = self.jobs.get_mut(&id).expect("the caller checked that the job exists");
        job.add_follow(FollowTo::BeforeCutover);
    }
}

impl Job {
    /// What comes after the tasks that are done: indexes, foreign keys, a look at what is still otherwise. False if
    /// all of it is done.
    pub(super) fn add_definitions(&mut self) -> bool {
        let has_more = match self.tasks.last().map(|task| &task.kind) {
            Some(TaskKind::Follow { .. }) => self.add_late_indexes() || self.add_last_keys(),
            Some(TaskKind::Index { .. }) => self.add_last_keys(),
            Some(TaskKind::ForeignKeys { .. }) => false,
            Some(TaskKind::Catalogue { .. }) => {
                self.tell_definitions();
                return false;
            }
            _ => return false,
        };
        if !has_more {
            self.add_task(TaskKind::Catalogue { mark: None });
        }
        true
    }

    /// False if no table was altered.
    fn add_late_indexes(&mut self) -> bool {
        let altered = self.followed.iter().flat_map(|mark| mark.altered.keys());
        let altered = altered.filter(|table| !self.apart.aside.contains_key(table));
        let tables: Vec<TableNo> = altered.copied().collect();
        for table in &tables {
            self.add_task(TaskKind::Index { table: *table });
        }
        !tables.is_empty()
    }

    /// In place of what was foreseen.
    fn tell_definitions(&mut self) {
        let (Some(plan), Some(round)) = (&self.plan, &mut self.cutover) else {
            return;
        };
        let mut changed = definitions::beside_dropped(self.changed.clone(), plan, &round.dropped);
        changed.retain(|one| !revision::makes(one, plan, &self.spec));
        let left = definitions::left(&changed);
        for check in round
            .found
            .iter_mut()
            .filter(|check| check.name == left.name)
        {
            check.clone_from(&left);
        }
    }
}
