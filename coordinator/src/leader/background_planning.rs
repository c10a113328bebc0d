//! Plans large jobs beside the leader loop, which keeps renewing leases meanwhile.
//!
//! Jobs are planned one at a time, to limit memory. After any failure, this leader or the next one
//! starts a new attempt from the catalog in the replicated state.

use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::base::limits::TICK_MS;
use control::scheduling::planning::PlanningInput;
use control::state::Command;
use tokio::time::sleep;

use super::{RETRY_DELAY, random_seed};
use crate::raft::ProposeError;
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
    let (consensus, attempt) = (&shared.consensus, input.attempt);
    let refusal = |code: Code, what: String| {
        vec![Command::RefusePlan {
            job: attempt.job,
            failure: Failure::new(code, what),
        }]
    };
    let commands = match tokio::task::spawn_blocking(move || input.into_commands()).await {
        Ok(commands) => commands,
        Err(error) if error.is_panic() => {
            refusal(Code::Internal, format!("planning failed: {error}"))
        }
        Err(error) => return Err(error.to_string()),
    };
    for command in commands {
        let is_current = consensus.with_state(|state| state.check_plan_attempt(attempt));
        is_current.map_err(|rejected| rejected.to_string())?;
        let mut results = consensus.propose(vec![command], shared.clock.now()).await;
        if let Err(ProposeError::Refused(what)) = results {
            results = consensus
                .propose(refusal(Code::JobFile, what), shared.clock.now())
                .await;
        }
        for result in results.map_err(|error| error.to_string())? {
            result.map_err(|rejected| rejected.to_string())?;
        }
    }
    Ok(())
}
