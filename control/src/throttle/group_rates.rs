//! Divides the rate limit of a job group among the jobs that work for it.

use std::collections::BTreeMap;

use crate::state::{Intent, Phase, State};
use common::base::id::JobId;
use common::throttle::FULL_SHARE;

/// Returns the share of each job that is part of a group, in millionths. `jobs` tells whether each can
/// use a higher rate. All other jobs together get less than one that can.
pub(super) fn group_shares(
    state: &State,
    jobs: impl Iterator<Item = (JobId, bool)>,
) -> BTreeMap<JobId, u32> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (id, is_busy) in jobs {
        if let Some(job) = state.job(id)
            && let Some(group) = job.group()
            && job.phase() != Phase::CutOver
            && (is_busy || job.intent == Intent::Run)
        {
            // A verification has its own limit.
            let key = (&group.name, job.spec.moves_rows());
            groups.entry(key).or_default().push((id, is_busy));
        }
    }
    groups.values().flat_map(|jobs| divide(jobs)).collect()
}

fn divide(jobs: &[(JobId, bool)]) -> Vec<(JobId, u32)> {
    let weight = |is_busy: bool| if is_busy { 4 * jobs.len() as u64 } else { 1 };
    let total: u64 = jobs.iter().map(|(_, is_busy)| weight(*is_busy)).sum();
    let share = |is_busy| (u64::from(FULL_SHARE) * weight(is_busy) / total) as u32;
    jobs.iter()
        .map(|(id, is_busy)| (*id, share(*is_busy)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_busy_member_gets_most_of_the_rate() {
        let shares = divide(&Vec::from_iter((0..20).map(|no| (JobId(no), no == 0))));
        assert!(shares[0].1 > FULL_SHARE / 5 * 4 && shares[1].1 > 0);
        assert!(shares.iter().map(|(_, share)| share).sum::<u32>() <= FULL_SHARE);
    }
}
