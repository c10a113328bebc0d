//! Monitors a work unit for long database waits and queries the server for the blocking sessions,
//! so that the job's status names them before a timeout occurs.

use std::convert::Infallible;
use std::time::Duration;

use common::task::TaskKind;
use tokio::time::{Instant, sleep, timeout};

use crate::connector::Waiting;
use crate::meter::Wait;
use crate::unit::TaskContext;

const LOOK: Duration = Duration::from_millis(500);
/// Duration of a wait after which the blocking sessions are queried.
const LONG: Duration = Duration::from_secs(2);
/// Initial interval between queries for blocking sessions. It doubles while none is found, as on a
/// server that is merely busy.
const AGAIN: Duration = Duration::from_secs(5);
const SELDOM: Duration = Duration::from_secs(60);

/// Reports the sessions that block a work unit until the future is dropped. `task` is `None` for a
/// partition.
pub async fn watch(ctx: &TaskContext, task: Option<&TaskKind>) -> Infallible {
    let waiting = match task {
        Some(TaskKind::Secure) => Waiting::Open,
        _ => Waiting::Lock,
    };
    let mut pause = AGAIN;
    let mut named: Option<Instant> = None;
    loop {
        sleep(LOOK).await;
        let Some(wait) = ctx.meter.lasts(LONG) else {
            // Keep showing the blocker for a while, so that repeated attempts to get a lock appear
            // as one wait.
            if named.is_some_and(|at| at.elapsed() > 2 * AGAIN) {
                ctx.meter.waits_for(None);
                named = None;
                pause = AGAIN;
            }
            continue;
        };
        let end = match wait {
            Wait::Source => ctx.source(),
            Wait::Target => ctx.target(),
            Wait::Decision => continue,
        };
        let Ok(end) = end else { continue };
        // Ignore errors, because the work unit reports connection problems itself.
        let asked = timeout(AGAIN, end.waits_for(waiting)).await;
        let found = asked.ok().and_then(Result::ok).flatten();
        named = found.as_ref().map(|_| Instant::now());
        pause = match found {
            Some(_) => AGAIN,
            None => SELDOM.min(pause * 2),
        };
        ctx.meter.waits_for(found);
        sleep(pause).await;
    }
}
