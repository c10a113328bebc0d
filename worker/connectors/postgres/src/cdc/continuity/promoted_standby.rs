//! Detects a host of the URL's list that was promoted while the job's server keeps running. Nothing on
//! that server shows the promotion, so the other hosts are asked for their timelines.
//!
//! A host that does not respond is ignored, because the loss of a standby must not stop a job.

use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::remedy::{Action, Remedy};
use connector_base::{Error, Result, Role};
use futures::future::join_all;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cdc::timeline;
use crate::connection::session::{PgEndpoint, PgPurpose};

/// Limits how long a silent host delays a stream or prolongs the write downtime.
const RESPONSE_DEADLINE: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_secs(5);

struct ListedPrimary {
    name: String,
    system: String,
    timeline: u32,
}

/// Implements `LogContinuity::ensure_not_superseded`. A URL with a single host costs no query.
pub(crate) async fn ensure_not_superseded(host: &PgEndpoint) -> Result<()> {
    match host.options.all() {
        [_] => Ok(()),
        _ => Box::pin(compare_timelines(host)).await,
    }
}

async fn compare_timelines(host: &PgEndpoint) -> Result<()> {
    let mut probes = Vec::new();
    for other in host.other_hosts() {
        probes.push(timeout(RESPONSE_DEADLINE, Box::pin(probe(other))));
    }
    for response in join_all(probes).await {
        let Ok(Ok(Some(primary))) = response else {
            continue;
        };
        let mut session = host.open(Role::Source, PgPurpose::Read).await?;
        let own = timeline::current_timeline(&mut session, host).await?;
        if primary.timeline <= own
            || primary.system != timeline::system_identifier(&mut session, host).await?
        {
            continue;
        }
        let what = format!(
            "{} was promoted to timeline {}, but the job uses {}, which still runs on timeline {own}",
            primary.name,
            primary.timeline,
            host.options.name()
        );
        let step = "stop the server that the application does not use, or remove it from the URL";
        let mut error = Error::permanent(Code::SourceOther, what);
        error.failure = (error.failure).remedy(Remedy::step(step).then(Action::Resume));
        if session.server.in_recovery {
            // A standby may be about to follow the new primary.
            error.class = ErrorClass::Transient;
        }
        return Err(error);
    }
    Ok(())
}

async fn probe(host: PgEndpoint) -> Result<Option<ListedPrimary>> {
    let mut session = host.open_bare().await?;
    let sql = "SELECT pg_catalog.pg_is_in_recovery()::text";
    if session.scalar(sql).await?.as_deref() == Some("true") {
        return Ok(None);
    }
    Ok(Some(ListedPrimary {
        system: timeline::system_identifier(&mut session, &host).await?,
        timeline: timeline::current_timeline(&mut session, &host).await?,
        name: host.name.clone(),
    }))
}

/// Polls the listed hosts beside a stream, so that a silent host causes no lag. Stops when dropped.
pub(crate) struct PromotionWatch(JoinSet<Error>);

impl PromotionWatch {
    pub(crate) fn start(host: &PgEndpoint) -> PromotionWatch {
        let mut task = JoinSet::new();
        if host.options.all().len() > 1 {
            task.spawn(wait_for_promotion(host.clone()));
        }
        PromotionWatch(task)
    }

    /// Fails if a poll has found a promoted host.
    pub(crate) fn check(&mut self) -> Result<()> {
        match self.0.try_join_next() {
            None => Ok(()),
            Some(Ok(error)) => Err(error),
            Some(Err(end)) => Err(Error::transient(Code::Internal, end.to_string())),
        }
    }
}

async fn wait_for_promotion(host: PgEndpoint) -> Error {
    loop {
        sleep(POLL_INTERVAL).await;
        if let Err(error) = ensure_not_superseded(&host).await
            && error.failure.code == Code::SourceOther
        {
            return error;
        }
    }
}
