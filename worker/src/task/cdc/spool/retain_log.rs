//! The task that runs while no CDC task does. It reports how much of the change log the source
//! retains, fails as soon as that log is lost, and moves it to the spool if the wait is long.
//! During a table sync, it also runs the bypass.

use std::convert::Infallible;
use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::{limits, retry};
use common::cdc::CdcWarning;
use common::cdc::{LogState, Position, StartPosition};
use common::protocol::task::{RetainLogTask, TaskResult};
use connector_base::shared::connection::connection_limit::is_scarce;
use connector_base::{Connector, Error, Result};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::bypass::{Bypass, BypassRequest};
use super::schema::SpoolSchema;
use super::writer::{SpoolHead, SpoolWriter, set_open};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::apply::buffer::open_for_spooling;
use crate::task::schema::create_foreign_keys::drop_acting_keys;
use crate::timers::{BYPASS_DELAY, SPOOL_DELAY};

const POLL_INTERVAL: Duration = Duration::from_millis(limits::FOLLOW_LOG_STATE_MS);
/// The interval before spooling starts, in which a small retention limit can fill quickly.
const EARLY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The position from which the source must retain its log.
#[derive(Clone)]
struct Needed {
    position: Position,
    /// Whether a change stream is open, which reports the loss of the log itself.
    is_read: bool,
}

pub(crate) async fn run(ctx: &TaskContext, task: RetainLogTask) -> Result<TaskResult> {
    let source = ctx.source()?;
    let error = retain(ctx, &*source, &task).await;
    if task.is_required || error.class == ErrorClass::Fenced {
        return Err(error);
    }
    warn(ctx, Some(error.failure.what));
    std::future::pending().await
}

async fn retain(ctx: &TaskContext, source: &dyn Connector, task: &RetainLogTask) -> Error {
    let needed = watch::Sender::new(Needed {
        position: task.from.position.clone(),
        is_read: false,
    });
    let may_spool = super::is_supported(ctx) && ctx.job.spec.spool;
    if super::is_supported(ctx) {
        // An earlier attempt may have spooled the log that the source no longer has.
        while let Err(error) = find_spool_end(ctx, &needed).await {
            warn(ctx, Some(error.failure.what));
            sleep(POLL_INTERVAL).await;
        }
        warn(ctx, None);
    }
    let (started, runs_bypass) = (Instant::now(), bypass_request(ctx, task).is_some());
    if runs_bypass {
        sleep(*BYPASS_DELAY).await;
    }
    while may_spool && !runs_bypass && started.elapsed() < *SPOOL_DELAY {
        match measure(ctx, source, &task.from, &needed).await {
            Err(error) => return error,
            Ok(Some(log))
                if log
                    .headroom_bytes
                    .is_some_and(|left| log.behind_bytes > left / 4) =>
            {
                break;
            }
            Ok(_) => sleep(EARLY_POLL_INTERVAL).await,
        }
    }
    let measuring = async {
        loop {
            measure(ctx, source, &task.from, &needed).await?;
            sleep(POLL_INTERVAL).await;
        }
    };
    let ended: Result<Infallible> = tokio::select! {
        ended = measuring => ended,
        ended = Box::pin(keep_spooling(ctx, task, &needed)), if may_spool => ended,
    };
    let Err(error) = ended;
    error
}

fn bypass_request(ctx: &TaskContext, task: &RetainLogTask) -> Option<BypassRequest> {
    let mut request = BypassRequest::for_sync(ctx, &task.from).filter(|_| task.runs_bypass)?;
    request.waiting.extend(task.apart.aside.keys());
    Some(request)
}

async fn find_spool_end(ctx: &TaskContext, needed: &watch::Sender<Needed>) -> Result<()> {
    let end = SpoolHead::read_end(ctx).await?;
    if let Some(end) = end.filter(|end| end.order > needed.borrow().position.order) {
        needed.send_modify(|needed| needed.position = end);
    }
    Ok(())
}

fn is_log_lost(error: &Error) -> bool {
    matches!(error.failure.code, Code::LogLost | Code::SourceOther)
}

fn warn(ctx: &TaskContext, warning: Option<String>) {
    ctx.meter
        .update_cdc(|progress| progress.warning = warning.map(CdcWarning::Retrying));
}

/// Reports the state of the log, unless the source does not answer. Fails only if the log is lost.
async fn measure(
    ctx: &TaskContext,
    source: &dyn Connector,
    from: &StartPosition,
    needed: &watch::Sender<Needed>,
) -> Result<Option<LogState>> {
    if is_scarce(&ctx.job.spec.source.url) {
        return Ok(None);
    }
    let (Needed { position, is_read }, log) = (needed.borrow().clone(), source.change_log()?);
    let identity = from.identity.clone();
    let start = StartPosition { position, identity };
    let measuring = async {
        if !is_read {
            log.continuity().check_retained(&start).await?;
        }
        log.log_state(ctx.job.keeper(), &start.position).await
    };
    match timeout(2 * POLL_INTERVAL, measuring).await {
        Ok(Ok(state)) => {
            ctx.meter.update_cdc(|progress| progress.log = state);
            Ok(Some(state))
        }
        // Spooling may have moved on during the check.
        Ok(Err(error)) if is_log_lost(&error) && needed.borrow().position == start.position => {
            Err(error)
        }
        _ => Ok(None),
    }
}

/// Spools until the log or the fence is lost. Any other problem is left to the CDC task, because the
/// source still has the changes.
async fn keep_spooling(
    ctx: &TaskContext,
    task: &RetainLogTask,
    needed: &watch::Sender<Needed>,
) -> Result<Infallible> {
    let mut attempt: u16 = 0;
    let cause = loop {
        let before = needed.borrow().position.order;
        let ended = spool(ctx, task, needed).await;
        needed.send_modify(|needed| needed.is_read = false);
        let error = match ended {
            Ok(change) => break change,
            Err(error) if is_log_lost(&error) || error.class == ErrorClass::Fenced => {
                return Err(error);
            }
            Err(error) if error.class == ErrorClass::Permanent => break error.failure.to_string(),
            Err(error) => error,
        };
        tracing::warn!(lease = %ctx.lease, %error, "spooling failed and will be retried");
        warn(
            ctx,
            Some(format!(
                "spooling the change log is retried after {}",
                error.failure
            )),
        );
        let has_advanced = needed.borrow().position.order > before;
        attempt = if has_advanced {
            1
        } else {
            attempt.saturating_add(1)
        };
        sleep(Duration::from_millis(retry::backoff_ms(attempt, 0))).await;
    };
    let warning =
        format!("the source must retain its change log, because spooling stopped at {cause}");
    tracing::warn!(lease = %ctx.lease, "{warning}");
    warn(ctx, Some(warning));
    std::future::pending().await
}

async fn spool(
    ctx: &TaskContext,
    task: &RetainLogTask,
    needed: &watch::Sender<Needed>,
) -> Result<String> {
    let (mut cdc_session, request, plan, history) =
        open_for_spooling(ctx, &task.from, &task.apart).await?;
    let mut writer = SpoolWriter::claim(ctx, &request.after).await?;
    set_open(&mut *cdc_session, true).await?;
    drop(cdc_session);
    let mut bypass = Bypass::new(ctx);
    if let Some(request) = bypass_request(ctx, task) {
        Box::pin(drop_acting_keys(ctx)).await?;
        bypass.start(request);
    }
    let mut schema = SpoolSchema::new(plan, request, history);
    let changes = writer.open_source(ctx, &mut schema).await?;
    let record = |position: &Position| {
        needed.send_replace(Needed {
            position: position.clone(),
            is_read: true,
        });
    };
    record(writer.end());
    warn(ctx, None);
    Box::pin(writer.append(ctx, schema, changes, &record)).await
}
