//! What a comparison, assessment or repair has found in its key ranges.

use serde::{Deserialize, Serialize};

use crate::record::{SharedMap, SharedVec, record_fields};
use common::assessment::scan_result::{ViolatingRows, merge_problems};
use common::base::id::TableNo;
use common::base::limits::DIFFERENCES_PER_JOB;
use common::protocol::recovery_task::RewrittenRows;
use common::verify::{DifferingRange, RangeResult, TableVerdict};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Findings {
    /// The result for each planned table.
    pub verdicts: SharedVec<TableVerdict>,
    /// The key ranges with differences, by range number.
    pub differing: SharedMap<u32, DifferingRange>,
}

record_fields!(Findings {
    whole: ;
    nested: verdicts, differing;
});

impl Findings {
    /// Starts the findings of `tables` tables. `ranges` has the table of each planned range.
    pub(super) fn new(tables: usize, ranges: impl Iterator<Item = TableNo>) -> Findings {
        let mut verdicts = vec![TableVerdict::default(); tables];
        ranges.for_each(|table| verdicts[table.0 as usize].ranges += 1);
        Findings {
            verdicts: verdicts.into_iter().collect(),
            differing: SharedMap::default(),
        }
    }

    /// Returns whether every compared row is known to be equal.
    pub(super) fn are_all_equal(&self) -> bool {
        let mut counts = self.verdicts.iter().map(|verdict| verdict.counts);
        counts.all(|counts| counts.differing() + counts.in_flight == 0)
    }

    pub(super) fn record_range(&mut self, table: TableNo, range: u32, found: RangeResult) {
        let verdict = &mut self.verdicts[table.0 as usize];
        verdict.ranges_done += 1;
        verdict.at_source += found.at_source;
        verdict.at_target += found.at_target;
        verdict.counts.merge(&found.counts);
        merge_problems(&mut verdict.problems, found.problems);
        if found.counts == Default::default() {
            return;
        }
        let mut listed = found.listed;
        listed.truncate(self.room_for_differences());
        let differing = DifferingRange {
            table,
            range,
            counts: found.counts,
            listed,
        };
        self.differing.insert(range, differing);
    }

    /// Returns how many more rows can be listed. The search ends with the ranges that use up the limit.
    fn room_for_differences(&self) -> usize {
        let mut stored = self.differing.values().map(|range| range.listed.len());
        let room = stored.try_fold(DIFFERENCES_PER_JOB, |room, count| {
            room.checked_sub(count).filter(|left| *left > 0)
        });
        room.unwrap_or(0)
    }

    pub(crate) fn record_repaired_rows(&mut self, table: TableNo, rows: RewrittenRows) {
        let verdict = &mut self.verdicts[table.0 as usize];
        verdict.inserted += rows.inserted;
        verdict.updated += rows.updated;
        verdict.deleted += rows.deleted;
    }

    /// Records the violations of the target's constraints, one list per table.
    pub(crate) fn record_violations(&mut self, tables: Vec<Vec<ViolatingRows>>) {
        for (verdict, violations) in self.verdicts.iter_mut().zip(tables) {
            verdict.violations = violations;
        }
    }
}
