//! Decides whether the sequences of a merge's target can continue after those of one source.
//!
//! A target sequence has the definition of only one source, so another may have passed its limit.

use super::Side;
use super::named_sequences::{SequenceAdvance, SequenceState};
use super::reverse_replication_plan::abbreviate_list;
use super::shard_sequences::{OriginalSequences, ShardSequence};
use crate::base::error_code::Code;
use crate::plan::Plan;
use crate::plan::preflight_result::{Check, CheckScope};
use crate::spec::job::JobSpec;

pub const CHECK_NAME: &str = "merge-sequences";

/// The job's sequences on the target, each with its original in the source.
pub struct MergedSequences(Vec<(ShardSequence, ShardSequence)>);

impl MergedSequences {
    pub fn new(
        plan: &Plan,
        spec: &JobSpec,
        source: &[ShardSequence],
        target: Vec<ShardSequence>,
    ) -> MergedSequences {
        let originals = OriginalSequences::new(plan, Side::Target, source);
        let pairs = target.into_iter().filter_map(|sequence| {
            let original = originals.find(&sequence)?.clone();
            originals
                .is_migrated(spec, &sequence)
                .then_some((sequence, original))
        });
        MergedSequences(pairs.collect())
    }

    pub(super) fn originals(&self) -> impl Iterator<Item = &ShardSequence> {
        self.0.iter().map(|(_, original)| original)
    }

    /// Returns each target sequence with the source's next value, which it must reach.
    fn positions(&self) -> impl Iterator<Item = (&ShardSequence, i128)> {
        self.0.iter().filter_map(|(sequence, original)| {
            let is_comparable =
                sequence.cycle.is_none() && (sequence.increment < 0) == (original.increment < 0);
            Some((sequence, original.next.filter(|_| is_comparable)?))
        })
    }

    /// Fails if the source has passed the limit of a target sequence.
    pub fn check_limits(&self) -> Option<Check> {
        let exceeded = self
            .positions()
            .filter(|(sequence, next)| sequence.ends_before(*next));
        let names = Vec::from_iter(exceeded.map(|(sequence, _)| sequence.name.to_string()));
        let found = format!(
            "a source has passed the limit of the target's sequence {}",
            abbreviate_list(&names)?
        );
        let check = Check::failed(CHECK_NAME, CheckScope::Target, Code::TargetDiffers, found)
            .means("the sequence cannot continue after the keys of all sources, so inserts would fail")
            .fix("-- on the target, run ALTER SEQUENCE ... NO MAXVALUE, or NO MINVALUE if it descends");
        Some(check)
    }

    /// Returns the advances of the sequences that are behind the source, as they are after their
    /// limits have been widened.
    pub fn missing_advances(&self) -> Vec<SequenceAdvance> {
        let advances = self.positions().filter_map(|(sequence, next)| {
            let (ascends, current) = (sequence.increment >= 0, sequence.next?);
            let is_behind = if ascends {
                current < next
            } else {
                current > next
            };
            is_behind.then(|| SequenceAdvance {
                name: sequence.name.clone(),
                columns: Vec::new(),
                namesake: None,
                state: Some(SequenceState {
                    next,
                    ascends,
                    cycles: false,
                }),
                is_shared: true,
            })
        });
        advances.collect()
    }
}
