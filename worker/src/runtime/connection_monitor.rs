//! A worker's part in the connection budgets: counts a server's free connections when the leader
//! asks, and recognizes work units that failed only because a server was full.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::base::error_code::{ErrorClass, Failure};
use common::base::id::JobId;
use common::engine::server_url::server_address;
use common::protocol::server_capacity::ServerCapacity;
use common::spec::job::Endpoint;
use common::throttle::{ConnectionDirective, ConnectionReport, MonitoredSide};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::shared::connection::{connection_limit, pool};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::progress_meter::lock_unpoisoned;
use crate::connector;

/// Time without any progress after which refusals count as failed attempts.
const REFUSALS_TOLERATED: Duration = Duration::from_secs(3_600);
/// Time without a refusal after which earlier ones are forgotten.
const REFUSALS_FORGOTTEN: Duration = Duration::from_secs(60);
const MEASURE_TIMEOUT: Duration = Duration::from_secs(10);

/// The endpoints for which the leader keeps a connection budget.
#[derive(Default)]
pub struct ConnectionMonitor {
    endpoints: Mutex<BTreeMap<(JobId, MonitoredSide), MonitoredEndpoint>>,
    measurements: Arc<Measurements>,
}

/// The state that the measuring tasks share.
#[derive(Default)]
struct Measurements {
    /// The last result for each endpoint that the leader still asks for, by URL.
    capacities: Mutex<BTreeMap<String, ServerCapacity>>,
    /// One permit for each address, so that any number of jobs are measured with one connection.
    permits: Mutex<BTreeMap<String, Arc<Semaphore>>>,
    has_many_endpoints: AtomicBool,
    changed: Notify,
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
        lock_unpoisoned(&self.measurements.capacities).retain(|url, _| {
            directives.iter().any(|directive| {
                directive.measure_interval_ms > 0 && directive.endpoint.url == *url
            })
        });
        let has_many = directives.len() > MonitoredSide::ALL.len();
        self.measurements
            .has_many_endpoints
            .store(has_many, Ordering::Relaxed);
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
                monitored.measuring.spawn(measure(
                    monitored.directive.subscribe(),
                    secrets.clone(),
                    Arc::clone(&monitored.report),
                    Arc::clone(&self.measurements),
                ));
            }
            endpoints.insert((job, side), monitored);
        }
    }

    /// Waits until there is a new measurement to report.
    pub(crate) async fn wait_for_measurement(&self) {
        self.measurements.changed.notified().await;
    }

    pub(crate) fn capacities(&self) -> BTreeMap<String, ServerCapacity> {
        lock_unpoisoned(&self.measurements.capacities).clone()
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
    pub(crate) fn is_back_pressure(&self, job: JobId, failure: Option<&Failure>) -> bool {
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

impl Measurements {
    fn permit_for(&self, url: &str) -> Arc<Semaphore> {
        let mut permits = lock_unpoisoned(&self.permits);
        permits.retain(|_, permit| Arc::strong_count(permit) > 1);
        let permit = permits.entry(server_address(url));
        Arc::clone(permit.or_insert_with(|| Arc::new(Semaphore::new(1))))
    }

    async fn read_capacity(&self, endpoint: &Endpoint, secrets: &Secrets) -> ServerCapacity {
        let permit = self.permit_for(&endpoint.url);
        let _turn = permit.acquire().await;
        let reading = connector::server_capacity(endpoint, secrets);
        let mut capacity = ServerCapacity::default();
        match timeout(MEASURE_TIMEOUT, reading).await {
            Ok(Ok(found)) => capacity = found,
            Ok(Err(error)) => {
                tracing::debug!(%error, "cannot count the server's free connections");
                capacity.is_unreachable = error.class == ErrorClass::Transient;
                capacity.is_refused = connection_limit::is_refusal(&endpoint.url, &error.failure);
            }
            Err(_) => capacity.is_unreachable = true,
        }
        // A lone job and a repeated measurement reuse the connection. A queued job would not.
        let is_repeated = lock_unpoisoned(&self.capacities).contains_key(&endpoint.url);
        if !is_repeated && self.has_many_endpoints.load(Ordering::Relaxed) {
            pool::close_newest(&endpoint.url).await;
        }
        capacity
    }
}

async fn measure(
    mut directives: watch::Receiver<ConnectionDirective>,
    secrets: Secrets,
    report: Arc<Mutex<ConnectionReport>>,
    measurements: Arc<Measurements>,
) {
    loop {
        let asked = directives.wait_for(|directive| directive.measure_interval_ms > 0);
        let Ok(directive) = asked
            .await
            .map(|directive| ConnectionDirective::clone(&directive))
        else {
            return;
        };
        let capacity = measurements
            .read_capacity(&directive.endpoint, &secrets)
            .await;
        let spare = capacity
            .spare_connections()
            .or(capacity.is_refused.then_some(-1));
        lock_unpoisoned(&measurements.capacities).insert(directive.endpoint.url, capacity);
        {
            let mut report = lock_unpoisoned(&report);
            report.measurements += 1;
            report.spare = spare;
        }
        measurements.changed.notify_one();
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
