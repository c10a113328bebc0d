//! A worker's part in the connection budgets: counts a server's free connections when the leader
//! asks, and recognizes work units that failed only because a server was full.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::base::error_code::Failure;
use common::base::id::JobId;
use common::throttle::{ConnectionDirective, ConnectionReport, MonitoredSide};
use connector_base::shared::connection::connection_limit;
use connector_base::shared::connection::secrets::Secrets;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::progress_meter::lock_unpoisoned;
use crate::connector;

/// Time without any progress after which refusals count as failed attempts.
const REFUSALS_TOLERATED: Duration = Duration::from_secs(3_600);
/// Time without a refusal after which earlier ones are forgotten.
const REFUSALS_FORGOTTEN: Duration = Duration::from_secs(60);
/// Connections set aside for the lock monitors of a source and a target on one server. They connect
/// only during long statements, so a measurement often misses them.
const LOCK_MONITOR_CONNECTIONS: i64 = 2;

/// The endpoints for which the leader keeps a connection budget.
#[derive(Default)]
pub struct ConnectionMonitor {
    endpoints: Mutex<BTreeMap<(JobId, MonitoredSide), MonitoredEndpoint>>,
    measured: Arc<Notify>,
}

struct MonitoredEndpoint {
    directive: watch::Sender<ConnectionDirective>,
    report: Arc<Mutex<ConnectionReport>>,
    /// The first and the last of the consecutive refusals.
    refused: Option<(Instant, Instant)>,
    measuring: JoinSet<()>,
}

impl ConnectionMonitor {
    /// Starts and stops measurements to match the complete list of directives.
    pub fn update(&self, directives: Vec<ConnectionDirective>, secrets: &Secrets) {
        let mut endpoints = lock_unpoisoned(&self.endpoints);
        let mut previous = std::mem::take(&mut *endpoints);
        for directive in directives {
            if directive.is_scarce {
                connection_limit::mark_scarce(&directive.endpoint.url);
            }
            let (job, side) = (directive.job, directive.side);
            let report = ConnectionReport {
                job,
                side,
                measurements: 0,
                spare: None,
                refusals: 0,
            };
            let mut monitored =
                previous
                    .remove(&(job, side))
                    .unwrap_or_else(|| MonitoredEndpoint {
                        directive: watch::channel(directive.clone()).0,
                        report: Arc::new(Mutex::new(report)),
                        refused: None,
                        measuring: JoinSet::new(),
                    });
            monitored.directive.send_replace(directive);
            if monitored.measuring.is_empty() {
                let (report, measured) =
                    (Arc::clone(&monitored.report), Arc::clone(&self.measured));
                monitored.measuring.spawn(measure(
                    monitored.directive.subscribe(),
                    secrets.clone(),
                    report,
                    measured,
                ));
            }
            endpoints.insert((job, side), monitored);
        }
    }

    /// Waits until there is a new measurement to report.
    pub async fn wait_for_measurement(&self) {
        self.measured.notified().await;
    }

    pub fn reports(&self) -> Vec<ConnectionReport> {
        let endpoints = lock_unpoisoned(&self.endpoints);
        endpoints
            .values()
            .map(|monitored| *lock_unpoisoned(&monitored.report))
            .collect()
    }

    /// Records the end of a work unit. Returns true if the unit should be released instead of
    /// failed, because a server was full.
    pub fn is_back_pressure(&self, job: JobId, failure: Option<&Failure>) -> bool {
        let mut endpoints = lock_unpoisoned(&self.endpoints);
        let mut is_tolerated = false;
        for monitored in endpoints
            .values_mut()
            .filter(|monitored| monitored.directive.borrow().job == job)
        {
            let (url, now) = (
                monitored.directive.borrow().endpoint.url.clone(),
                Instant::now(),
            );
            let earlier = monitored
                .refused
                .take()
                .filter(|(_, last)| last.elapsed() < REFUSALS_FORGOTTEN);
            if failure.is_some_and(|failure| connection_limit::is_refusal(&url, failure)) {
                let first = earlier.map_or(now, |(first, _)| first);
                monitored.refused = Some((first, now));
                lock_unpoisoned(&monitored.report).refusals += 1;
                is_tolerated |= first.elapsed() < REFUSALS_TOLERATED;
            }
        }
        is_tolerated
    }
}

async fn measure(
    mut directives: watch::Receiver<ConnectionDirective>,
    secrets: Secrets,
    report: Arc<Mutex<ConnectionReport>>,
    measured: Arc<Notify>,
) {
    loop {
        let asked = directives.wait_for(|directive| directive.measure_interval_ms > 0);
        let Ok(directive) = asked
            .await
            .map(|directive| ConnectionDirective::clone(&directive))
        else {
            return;
        };
        let endpoint = &directive.endpoint;
        let result = match connector::open(endpoint, &secrets) {
            Ok(connector) => connector.spare_connections().await,
            Err(error) => Err(error),
        };
        let result = result.map(|spare| spare.map(|spare| spare - LOCK_MONITOR_CONNECTIONS));
        let spare = result.unwrap_or_else(|error| {
            tracing::debug!(job = %directive.job, %error, "cannot count the server's free connections");
            connection_limit::is_refusal(&endpoint.url, &error.failure).then_some(-1)
        });
        {
            let mut report = lock_unpoisoned(&report);
            report.measurements += 1;
            report.spare = spare;
        }
        measured.notify_one();
        let measured_at = Instant::now();
        // The leader repeats its directives twice a second, and may change the interval.
        let is_due = |directive: &ConnectionDirective| {
            measured_at.elapsed() >= Duration::from_millis(directive.measure_interval_ms)
        };
        if directives.wait_for(is_due).await.is_err() {
            return;
        }
    }
}
