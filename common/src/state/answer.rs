//! Applies the result of a finished task to its job.

use crate::code::{Code, Failure};
use crate::digest::Digest;
use crate::id::TableNo;
use crate::state::{Job, Rejected, SourceProof};
use crate::task::{Settled, TargetCut, TaskKind, TaskResult};

impl Job {
    /// Applies a task's result. Returns `Err` if the result does not match the kind of task, and
    /// `Ok(Err(_))` if it matches and fails the job.
    pub(super) fn take_result(
        &mut self,
        kind: &TaskKind,
        result: TaskResult,
    ) -> Result<Result<(), Failure>, Rejected> {
        match (kind, result) {
            (TaskKind::Inspect { .. }, TaskResult::Inspected(catalog)) => {
                self.mark = catalog.mark.clone();
                self.servers.clone_from(&catalog.servers);
                self.catalog = Some(catalog);
            }
            (TaskKind::Settle { .. }, TaskResult::Settled(settled)) => self.take_settled(settled),
            (TaskKind::Verify { .. }, TaskResult::Digested(found)) => {
                return Ok(self.take_digested(kind, found));
            }
            (TaskKind::Verify { table, .. }, TaskResult::Cut(found)) if kind.wants_cut() => {
                self.add_verify_between(*table, &found);
            }
            (TaskKind::Index { table }, TaskResult::Done) => {
                self.totals[table.0 as usize].indexed = true;
            }
            (TaskKind::ForeignKeys { table }, TaskResult::Done) => {
                self.noted.remove(table);
            }
            (
                TaskKind::ForeignKeys { table } | TaskKind::Drop { table },
                TaskResult::Noted(notes),
            ) => {
                self.noted.insert(*table, notes);
            }
            (TaskKind::Drop { table }, TaskResult::Done) => _ = self.dropped.insert(*table),
            (TaskKind::Create | TaskKind::Key { .. } | TaskKind::Release, TaskResult::Done) => {}
            (
                TaskKind::Objects | TaskKind::TakeBack | TaskKind::LargeObjects { .. },
                TaskResult::Done,
            ) => {}
            (TaskKind::Objects, TaskResult::Surveyed(found)) => self.take_changed(found.changed),
            (TaskKind::Secure, result) => self.take_p0(result)?,
            (TaskKind::Follow { .. } | TaskKind::Join(_), TaskResult::Followed(mark)) => {
                if matches!(kind, TaskKind::Join(_)) {
                    self.take_joined(&mark);
                }
                return Ok(self.take_mark(*mark));
            }
            (TaskKind::Follow { .. }, TaskResult::Revised(mark, objects)) => {
                self.take_objects(objects);
                return Ok(self.take_mark(*mark));
            }
            (TaskKind::Catalogue { .. }, TaskResult::Surveyed(found)) => {
                return Ok(self.take_surveyed(found));
            }
            (TaskKind::Compare { table, .. }, TaskResult::Compared(compared)) => {
                return Ok(self.take_compared(*table, compared));
            }
            (TaskKind::Examine { range, .. }, TaskResult::Examined(found)) => {
                self.take_examined(*range, *found);
            }
            (TaskKind::Repair { range, .. }, TaskResult::Repaired(done)) => {
                self.take_repaired(*range, *done);
            }
            (TaskKind::Resolve { .. }, TaskResult::Resolved { .. })
            | (TaskKind::CountRows(_), TaskResult::Done) => {}
            (TaskKind::Drain(_), TaskResult::Followed(mark)) => return Ok(self.take_mark(*mark)),
            (TaskKind::Cutover(step), result) => return self.take_step(step, result),
            (TaskKind::Snapshot(task), result) if self.take_snapshot_result(task, &result) => {}
            (kind, result) => return Err(no_answer(kind, &result)),
        }
        Ok(Ok(()))
    }

    fn take_settled(&mut self, settled: Settled) {
        match settled {
            Settled::Unmoved => self.source_proof = SourceProof::Unmoved,
            Settled::Unknown if self.spec.allow_changing_source => {
                self.source_proof = SourceProof::Waived;
            }
            Settled::Unknown => self.add_verify(true),
        }
    }

    fn take_joined(&mut self, mark: &crate::change::Mark) {
        self.reloads_failed = 0;
        let dropped = mark
            .joining
            .iter()
            .flat_map(|joining| &joining.foreign_keys);
        self.dropped_foreign_keys.extend(dropped.cloned());
    }

    fn take_p0(&mut self, result: TaskResult) -> Result<(), Rejected> {
        match result {
            TaskResult::Secured(secured) => self.take_secured(secured, None),
            TaskResult::SecuredAt(secured, mark) => self.take_secured(secured, mark),
            TaskResult::SecuredLate {
                secured,
                mark,
                outdated,
            } => {
                self.take_secured(secured, mark);
                self.plan_again(&outdated);
            }
            result => return Err(no_answer(&TaskKind::Secure, &result)),
        }
        Ok(())
    }

    fn take_digested(&mut self, kind: &TaskKind, found: Digest) -> Result<(), Failure> {
        let TaskKind::Verify {
            table,
            at_source,
            expected,
            cut,
            ..
        } = kind
        else {
            return Ok(());
        };
        let totals = &mut self.totals[table.0 as usize];
        let (found, is_all) = match cut.as_deref() {
            Some(TargetCut::Range { .. }) => {
                totals.read_back += found;
                (totals.read_back, totals.unread == 1)
            }
            _ => (found, true),
        };
        if is_all && found != *expected {
            return Err(self.difference(*table, *at_source, *expected, found));
        }
        self.take_read_back(*table, *at_source);
        Ok(())
    }

    fn difference(
        &self,
        table: TableNo,
        at_source: bool,
        expected: Digest,
        found: Digest,
    ) -> Failure {
        let plan = self.plan.as_ref().expect("verifying follows planning");
        let name = plan.table(table).source.full_name();
        if at_source {
            let what = format!(
                "table {name} changed on the source during the copy: {} rows were copied, the \
                 source now has {}, and the checksums differ",
                expected.rows, found.rows
            );
            return Failure::new(Code::SourceChanged, what);
        }
        let what = format!(
            "table {name}: {} rows were copied and the target has {} rows (expected digest \
             {expected}, found {found})",
            expected.rows, found.rows
        );
        let mut failure = Failure::new(Code::Differences, what);
        failure.add_remedies(self.reload_remedy(table));
        failure
    }
}

fn no_answer(kind: &TaskKind, result: &TaskResult) -> Rejected {
    Rejected::WrongState(format!("unexpected result {result:?} for task {}", kind.name()))
}
