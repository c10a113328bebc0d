//! Plans large jobs beside the leader loop, which keeps renewing leases meanwhile.
//!
//! Jobs are planned one at a time, to limit memory. After any failure, this leader or the next one
//! starts a new attempt from the catalog in the replicated state.

use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::base::limits::TICK_MS;
use control::scheduling::planning::PlanningInput;
use control::state::{Command, Entry};
use tokio::time::sleep;

use super::{RETRY_DELAY, random_seed};
use crate::shared_context::CoordinatorContext;

/// Runs until it is dropped at the end of the leader's term.
pub(super) async fn plan_large_jobs(shared: CoordinatorContext) {
    loop {
        sleep(Duration::from_millis(TICK_MS)).await;
        let next = shared
            .consensus
            .with_state(|state| PlanningInput::next_large_job(state, random_seed()));
        if let Some(input) = next
            && let Err(reason) = Box::pin(plan_job(&shared, input)).await
        {
            tracing::info!(reason, "planning attempt abandoned");
            sleep(RETRY_DELAY).await;
        }
    }
}

async fn plan_job(shared: &CoordinatorContext, input: PlanningInput) -> Result<(), String> {
    let (job, is_current) = (input.job, input.is_current());
    let command = match tokio::task::spawn_blocking(move || input.into_command()).await {
        Ok(command) => command,
        Err(error) if error.is_panic() => Command::RefusePlan {
            job,
            failure: Failure::new(Code::Internal, format!("planning failed: {error}")),
        },
        Err(error) => return Err(error.to_string()),
    };
    // The plan is too large to keep a second copy for a repetition, which plans again instead.
    let (at, commands) = (shared.clock.now(), vec![command]);
    let mut entry = Some(Entry { at, commands });
    let adopt = shared.consensus.change_state(move |state| {
        let entry = entry.take().filter(|_| is_current(state))?;
        state.apply_entry(entry).pop()
    });
    match adopt.await.map_err(|error| error.to_string())? {
        Some(result) => result.map(drop).map_err(|rejected| rejected.to_string()),
        None => Err("the job has changed meanwhile".to_owned()),
    }
}
