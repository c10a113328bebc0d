//! Cancels a job and waits until its cleanup has ended.

use std::time::Duration;

use common::base::error_code::{Code, Failure};
use control::state::{Intent, Phase};
use tokio::time::{Instant, sleep};

use crate::cluster_client::ClusterClient;
use crate::output::error::Result;

/// Maximum wait for cancelling the previous job, which includes resolving its transactions on the
/// target.
const CANCEL_DEADLINE: Duration = Duration::from_secs(120);
const CANCEL_REPORT_INTERVAL: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(150);

/// Cancels a job or group and waits for its cleanup. `report` prints what delays the cleanup.
pub async fn cancel(client: &ClusterClient, name: &str, report: impl Fn(&str)) -> Result<()> {
    client.set_intent(name, "cancel").await?;
    let deadline = Instant::now() + CANCEL_DEADLINE;
    let mut report_at = Instant::now();
    let mut reason = "its cleanup on the source and target has not finished".to_owned();
    while Instant::now() < deadline {
        let status = client.job_status(name).await?;
        if matches!(status.phase, Phase::Cancelled | Phase::Completed) {
            return Ok(());
        }
        // A cleanup that has failed withdraws the intent.
        if status.phase == Phase::Failed
            && status.intent != Intent::Cancel
            && let Some(mut failure) = status.failure
        {
            failure.what = format!("cannot finish cancelling {name}: {}", failure.what);
            return Err(failure);
        }
        if let Some(blocker) = status.waits_for {
            reason = format!("the cleanup is waiting for {blocker}");
            if Instant::now() >= report_at {
                report(&reason);
                report_at = Instant::now() + CANCEL_REPORT_INTERVAL;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    let failure = Failure::new(
        Code::TimedOut,
        format!("timed out cancelling {name}: {reason}"),
    );
    Err(failure.fix("run the same command again to finish cancelling"))
}
