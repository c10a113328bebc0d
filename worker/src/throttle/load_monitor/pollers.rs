//! Polls the inputs of throttling: server metrics, replica lag, read latency, an HTTP endpoint and
//! a command. Each is polled in its own task, so a slow one does not delay the others.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use common::base::error_code::ErrorClass;
use common::schema::TableRef;
use common::spec::job::Endpoint;
use common::throttle::{
    LatencyProbe, MetricValue, MonitorAssignment, MonitoredSide, PollResult, Replica, ThrottleCheck,
};
use connector_base::shared::clock::now_ms;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::shared::connection::statement_counts;
use connector_base::{LoadProbe, PROBE_LOCK_TIMEOUT, Result};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::LatestMeasurements;
use crate::{WorkerPermissions, connector};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before reconnecting to an unreachable server.
const RECONNECT_DELAY: Duration = Duration::from_secs(2);
/// Interval over which read latencies are averaged and reported.
const PROBE_WINDOW: Duration = Duration::from_millis(250);
/// Duration after which an unfinished read is reported as slow. It exceeds the lock timeout, so
/// such a read is not waiting for a lock.
const SLOW_READ_THRESHOLD: Duration = PROBE_LOCK_TIMEOUT.saturating_add(PROBE_WINDOW);
/// Length of the first measurement window, which is shorter because the job waits for it.
const FIRST_PROBE_WINDOW: Duration = Duration::from_millis(120);
/// Interval between samples of other clients' statement count.
const ACTIVITY_INTERVAL: Duration = Duration::from_secs(1);
const READ_INTERVAL: Duration = Duration::from_millis(20);
/// Statements per second from other clients up to which the server counts as idle. Latency matters
/// little then, so it is measured less often.
const IDLE_STATEMENT_RATE: u64 = 5;
const IDLE_READ_INTERVAL: Duration = Duration::from_millis(125);

/// Starts the polling tasks for one job. Dropping the returned set stops them.
pub fn spawn_pollers(
    watch: &MonitorAssignment,
    asks: WorkerPermissions,
    secrets: &Secrets,
    answers: &Arc<LatestMeasurements>,
) -> JoinSet<()> {
    let mut asking = JoinSet::new();
    let server = |endpoint: &Endpoint| PolledServer {
        endpoint: endpoint.clone(),
        secrets: secrets.clone(),
    };
    let of = |end: MonitoredSide| match end {
        MonitoredSide::Source => &watch.source,
        MonitoredSide::Target => &watch.target,
    };
    for end in MonitoredSide::ALL {
        let of_end = |subject: &&ThrottleCheck| matches!(subject, ThrottleCheck::Load { end: at, .. } if *at == end);
        let loads: Vec<ThrottleCheck> = watch.subjects.iter().filter(of_end).cloned().collect();
        if !loads.is_empty() {
            asking.spawn(poll_server(
                server(of(end)),
                loads,
                None,
                Arc::clone(answers),
            ));
        }
    }
    for replica in &watch.replicas {
        let (endpoint, listed) = match replica {
            Replica::At(endpoint) => (endpoint, None),
            Replica::Listed { end, name } => (of(*end), Some(name.clone())),
        };
        let subject = ThrottleCheck::Lag {
            replica: replica.to_string(),
        };
        asking.spawn(poll_server(
            server(endpoint),
            vec![subject],
            listed,
            Arc::clone(answers),
        ));
    }
    if let Some(address) = watch.http.clone() {
        asking.spawn(poll_http(address, Arc::clone(answers)));
    }
    if let Some(command) = watch.command.clone() {
        asking.spawn(poll_command(command, asks.commands, Arc::clone(answers)));
    }
    if watch.probe && asks.reads {
        if watch.source.engine() == watch.target.engine() {
            let (source, target) = (server(&watch.source), server(&watch.target));
            asking.spawn(detect_shared_server(source, target, Arc::clone(answers)));
        }
        let table = watch.table.clone();
        asking.spawn(poll_read_latency(
            server(&watch.source),
            table,
            Arc::clone(answers),
        ));
    }
    asking
}

/// The connection settings of a server that is polled.
struct PolledServer {
    endpoint: Endpoint,
    secrets: Secrets,
}

impl PolledServer {
    async fn open_probe(&self) -> Result<Box<dyn LoadProbe>> {
        connector::open(&self.endpoint, &self.secrets)?
            .gauge()
            .await
    }
}

/// Runs a measurement with a timeout. Returns its value, or the reason why it is unavailable.
async fn measure(asking: impl Future<Output = Result<MetricValue>>) -> PollResult {
    match timeout(POLL_TIMEOUT, asking).await {
        Ok(Ok(level)) => PollResult::Level(level),
        Ok(Err(error)) => PollResult::None(error.failure.what),
        Err(_) => PollResult::None("no response within 3 s".to_owned()),
    }
}

/// Polls one server for load metrics or replica lag. `listed` names a replica whose lag this server
/// reports; without it, the server's own lag is measured.
async fn poll_server(
    server: PolledServer,
    subjects: Vec<ThrottleCheck>,
    listed: Option<String>,
    answers: Arc<LatestMeasurements>,
) {
    let mut gauge: Option<Box<dyn LoadProbe>> = None;
    loop {
        for subject in &subjects {
            let said = measure(async {
                let mut open = match gauge.take() {
                    Some(open) => open,
                    None => server.open_probe().await?,
                };
                let level = match subject {
                    ThrottleCheck::Load { name, .. } => open.level(name).await?,
                    _ => open.lag(listed.as_deref()).await?,
                };
                gauge = Some(open);
                Ok(level)
            });
            let said = said.await;
            answers.record(subject, said);
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn poll_http(address: String, answers: Arc<LatestMeasurements>) {
    // Use the same TLS provider as for databases. It may be installed already.
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    let client = { reqwest::Client::builder() }
        .timeout(POLL_TIMEOUT)
        .redirect(reqwest::redirect::Policy::none())
        .build();
    loop {
        let asked = match &client {
            Ok(client) => client.get(&address).send().await,
            Err(error) => {
                answers.record(&ThrottleCheck::Http, PollResult::None(error.to_string()));
                sleep(RECONNECT_DELAY).await;
                continue;
            }
        };
        let said = match asked {
            Ok(response) if response.status().is_success() => PollResult::Yes,
            Ok(response) => PollResult::No(response.status().to_string()),
            Err(error) => PollResult::None(error.without_url().to_string()),
        };
        answers.record(&ThrottleCheck::Http, said);
        sleep(POLL_INTERVAL).await;
    }
}

async fn poll_command(command: String, allowed: bool, answers: Arc<LatestMeasurements>) {
    loop {
        let said = if allowed {
            run_command(&command).await
        } else {
            let why = "this worker is not allowed to run throttle commands: start it with \
                 --allow-commands";
            PollResult::None(why.to_owned())
        };
        answers.record(&ThrottleCheck::Command, said);
        sleep(POLL_INTERVAL).await;
    }
}

async fn run_command(command: &str) -> PollResult {
    let running = Command::new("sh")
        .args(["-c", command])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .status();
    match timeout(POLL_TIMEOUT, running).await {
        Ok(Ok(status)) if status.success() => PollResult::Yes,
        Ok(Ok(status)) => PollResult::No(status.to_string()),
        Ok(Err(error)) => PollResult::None(error.to_string()),
        Err(_) => PollResult::None("the command did not exit within 3 s".to_owned()),
    }
}

/// Detects whether source and target are one server with two addresses. If so, the job's statements
/// on the target must not count as other clients' activity on the source.
async fn detect_shared_server(
    source: PolledServer,
    target: PolledServer,
    answers: Arc<LatestMeasurements>,
) {
    loop {
        match find_server_alias(&source, &target).await {
            Ok(other) => return answers.set_server_alias(other),
            Err(error) if error.class == ErrorClass::Permanent => return,
            Err(_) => sleep(RECONNECT_DELAY).await,
        }
    }
}

/// Registers and returns the target's address if it is an alias of the source server.
async fn find_server_alias(source: &PolledServer, target: &PolledServer) -> Result<Option<String>> {
    let (mut one, mut other) = (source.open_probe().await?, target.open_probe().await?);
    if one.server() == other.server() {
        return Ok(None);
    }
    let mark = one.mark().await?;
    if !other.has(&mark).await? {
        return Ok(None);
    }
    statement_counts::register_alias(one.server(), other.server());
    Ok(Some(other.server().to_owned()))
}

/// Continuously measures the latency of small reads and the statement rate of other clients,
/// reconnecting after errors.
async fn poll_read_latency(
    server: PolledServer,
    table: Option<TableRef>,
    answers: Arc<LatestMeasurements>,
) {
    loop {
        let read = async {
            run_latency_probes(server.open_probe().await?, table.as_ref(), &answers).await
        };
        if let Err(error) = read.await {
            tracing::debug!(%error, "cannot measure read latency on the source; retrying");
        }
        answers.set_probed_server(None);
        sleep(RECONNECT_DELAY).await;
    }
}

async fn run_latency_probes(
    mut gauge: Box<dyn LoadProbe>,
    table: Option<&TableRef>,
    answers: &LatestMeasurements,
) -> Result<()> {
    answers.set_probed_server(Some(gauge.server()));
    let (mut counted, mut count) = (Instant::now(), gauge.others().await?);
    let (mut others, mut lasts, mut count_every) = (0, FIRST_PROBE_WINDOW, FIRST_PROBE_WINDOW);
    let mut last = None;
    loop {
        let began = Instant::now();
        let (mut reads, mut spent) = (0_u32, Duration::ZERO);
        while began.elapsed() < lasts {
            let read = match (time_read(&mut *gauge, table, others, answers).await?, last) {
                (Some(read), _) => read,
                // The table is locked, which says nothing about load, so reuse the previous
                // latency.
                (None, Some(last)) => last,
                (None, None) => {
                    let read = time_read(&mut *gauge, None, others, answers).await?;
                    read.unwrap_or_default()
                }
            };
            last = Some(read);
            spent += read;
            reads += 1;
            let pause = if others > IDLE_STATEMENT_RATE {
                READ_INTERVAL
            } else {
                IDLE_READ_INTERVAL
            };
            sleep(pause.min(lasts)).await;
        }
        let passed = counted.elapsed();
        if passed >= count_every {
            let now = gauge.others().await?;
            others = now.saturating_sub(count) * 1_000 / (passed.as_millis() as u64).max(1);
            (counted, count) = (Instant::now(), now);
            (lasts, count_every) = (PROBE_WINDOW, ACTIVITY_INTERVAL);
        }
        answers.record_probe(probe_sample(spent / reads.max(1), others));
    }
}

fn probe_sample(read: Duration, others: u64) -> LatencyProbe {
    LatencyProbe {
        no: now_ms(),
        read_us: read.as_micros() as u64,
        others,
    }
}

/// Returns the duration of one read, or `None` if it timed out on a lock. While a read hangs on an
/// overloaded server, its elapsed time is reported periodically.
async fn time_read(
    gauge: &mut dyn LoadProbe,
    table: Option<&TableRef>,
    others: u64,
    answers: &LatestMeasurements,
) -> Result<Option<Duration>> {
    let (asked, mut patience) = (Instant::now(), SLOW_READ_THRESHOLD);
    let mut reading = gauge.read(table);
    loop {
        match timeout(patience, &mut reading).await {
            Ok(read) => return read.map(|got| got.then(|| asked.elapsed())),
            Err(_) => answers.record_probe(probe_sample(asked.elapsed(), others)),
        }
        patience = PROBE_WINDOW;
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;

    use super::*;
    use crate::runtime::progress_meter::lock_unpoisoned;

    /// A fake load probe that responds immediately until its table becomes locked after three
    /// reads.
    struct LockedTableProbe {
        reads: u32,
    }

    const LOCKED_FOR: Duration = Duration::from_millis(400);

    #[async_trait]
    impl LoadProbe for LockedTableProbe {
        async fn level(&mut self, _: &str) -> Result<MetricValue> {
            Ok(MetricValue(0))
        }

        async fn lag(&mut self, _: Option<&str>) -> Result<MetricValue> {
            Ok(MetricValue(0))
        }

        async fn read(&mut self, _: Option<&TableRef>) -> Result<bool> {
            self.reads += 1;
            if self.reads > 3 {
                sleep(LOCKED_FOR).await;
            }
            Ok(self.reads <= 3)
        }

        async fn others(&mut self) -> Result<u64> {
            Ok(0)
        }

        fn server(&self) -> &str {
            "db.test:1"
        }

        async fn mark(&mut self) -> Result<String> {
            Ok(String::new())
        }

        async fn has(&mut self, _: &str) -> Result<bool> {
            Ok(false)
        }
    }

    #[tokio::test]
    async fn lock_waits_do_not_count_as_latency() {
        let answers = LatestMeasurements::default();
        let reading = run_latency_probes(Box::new(LockedTableProbe { reads: 0 }), None, &answers);
        // The probe loop runs until it is dropped.
        assert!(timeout(LOCKED_FOR * 3, reading).await.is_err());
        let (probe, _) =
            lock_unpoisoned(&answers.probe).expect("a latency measurement was recorded");
        assert!(
            u128::from(probe.read_us) < LOCKED_FOR.as_micros() / 2,
            "{probe:?}"
        );
    }
}
