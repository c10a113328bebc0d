//! Monitors a work unit for long database waits and queries the server for the blocking sessions,
//! so that the job's status names them before a timeout occurs. Also polls the progress of long
//! index builds.

use std::convert::Infallible;
use std::time::Duration;

use common::protocol::task::TaskKind;
use common::schema::TableSchema;
use connector_base::WaitCondition;
use connector_base::shared::connection::connection_limit::is_scarce;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::progress_meter::WaitOn;
use super::work_unit_context::TaskContext;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Duration of a wait after which the blocking sessions are queried.
const LONG_WAIT: Duration = Duration::from_secs(2);
/// Initial interval between queries for blocking sessions. It doubles while none is found, as on a
/// server that is merely busy.
const QUERY_INTERVAL: Duration = Duration::from_secs(5);
const QUERY_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Lets the work units of a process share one connection, because they tend to wait at the same time.
static QUERYING: Mutex<()> = Mutex::const_new(());

/// Reports the sessions that block a work unit until the future is dropped. `task` is `None` for a
/// partition.
pub(crate) async fn monitor_blockers(ctx: &TaskContext, task: Option<&TaskKind>) -> Infallible {
    let waiting = match task {
        Some(TaskKind::Secure) => WaitCondition::Open,
        _ => WaitCondition::Lock,
    };
    let mut pause = QUERY_INTERVAL;
    let mut reported_at: Option<Instant> = None;
    loop {
        sleep(POLL_INTERVAL).await;
        // A unit that keeps yielding never waits for long.
        let long_wait = if ctx.shared.lock_yields.has_yielded(ctx.lease) {
            POLL_INTERVAL
        } else {
            LONG_WAIT
        };
        let Some(wait) = ctx.meter.wait_longer_than(long_wait) else {
            // Keep showing the blocker for a while, so that repeated attempts to get a lock appear
            // as one wait.
            if reported_at.is_some_and(|at| at.elapsed() > 2 * QUERY_INTERVAL) {
                ctx.meter.set_blocker(None);
                reported_at = None;
                pause = QUERY_INTERVAL;
            }
            continue;
        };
        let connector = match wait {
            WaitOn::Source if !is_scarce(&ctx.job.spec.source.url) => ctx.source(),
            WaitOn::Target if !is_scarce(&ctx.job.spec.target.url) => ctx.target(),
            _ => continue,
        };
        let Ok(connector) = connector else { continue };
        // Ignore errors, because the work unit reports connection problems itself.
        let query = async {
            let _turn = QUERYING.lock().await;
            connector.queries().describe_blockers(waiting).await
        };
        let result = timeout(QUERY_INTERVAL, query).await;
        let found = result.ok().and_then(Result::ok).flatten();
        reported_at = found.as_ref().map(|_| Instant::now());
        pause = match found {
            Some(_) => QUERY_INTERVAL,
            None => QUERY_INTERVAL_MAX.min(pause * 2),
        };
        let server = match wait {
            WaitOn::Source => &ctx.job.spec.source,
            _ => &ctx.job.spec.target,
        };
        let server = server.url.split('?').next().unwrap_or_default();
        ctx.meter
            .set_blocker(found.map(|blocker| format!("{blocker}, on {server}")));
        sleep(pause).await;
    }
}

/// Reports the progress of a long index build until the future is dropped.
pub(crate) async fn monitor_index_build(ctx: &TaskContext, task: Option<&TaskKind>) -> Infallible {
    sleep(LONG_WAIT).await;
    let Some(table) = task.and_then(|task| indexed_table(ctx, task)) else {
        return std::future::pending().await;
    };
    loop {
        if !is_scarce(&ctx.job.spec.target.url)
            && let Ok(target) = ctx.target()
        {
            let query = async {
                let _turn = QUERYING.lock().await;
                target.monitor().index_progress(&table).await
            };
            if let Ok(Ok(Some(progress))) = timeout(QUERY_INTERVAL, query).await {
                ctx.meter.set_index_progress(progress);
            }
        }
        sleep(LONG_WAIT).await;
    }
}

/// Returns the target table of an index task, with only the secondary indexes that the task builds.
fn indexed_table(ctx: &TaskContext, task: &TaskKind) -> Option<TableSchema> {
    let mut table = ctx.table(task.table()?).ok()?.target;
    match task {
        TaskKind::Key { .. } => table.indexes.clear(),
        TaskKind::EarlyIndexes { indexes, .. } => {
            table.indexes.retain(|index| indexes.contains(&index.name))
        }
        TaskKind::Index { .. } => {}
        _ => return None,
    }
    Some(table)
}
