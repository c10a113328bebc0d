//! Polls the inputs of throttling: server metrics, replica lag, read latency, an HTTP endpoint and
//! a command. Each is polled in its own task, so a slow one does not delay the others.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use common::base::error_code::ErrorClass;
use common::cutover::HookRun;
use common::protocol::job_resources::shell_command;
use common::schema::TableRef;
use common::spec::job::Endpoint;
use common::throttle::{
    LatencyProbe, MetricValue, MonitorAssignment, MonitoredSide, PollResult, Replica, ThrottleCheck,
};
use connector_base::shared::clock::now_ms;
use connector_base::shared::connection::own_statement_counts;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{LoadProbe, PROBE_LOCK_TIMEOUT, Result};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::LatestMeasurements;
use crate::connector;
use crate::policy::WorkerPolicy;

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
/// Probe reads are a tenth of other clients' statements, within these bounds. Jobs that share a
/// source therefore do not make it look busy to each other.
const READS_PER_SECOND_MIN: u64 = 8;
const READS_PER_SECOND_MAX: u64 = 50;

/// Starts the polling tasks for one job. Dropping the returned set stops them.
pub(super) fn spawn_pollers(
    watch: &MonitorAssignment,
    probes_reads: bool,
    policy: &Arc<WorkerPolicy>,
    secrets: &Secrets,
    measurements: &Arc<LatestMeasurements>,
) -> JoinSet<()> {
    let (mut tasks, sink) = (JoinSet::new(), || Arc::clone(measurements));
    let server = |endpoint: &Endpoint| PolledServer {
        endpoint: endpoint.clone(),
        secrets: secrets.clone(),
    };
    let endpoint_of = |end: MonitoredSide| match end {
        MonitoredSide::Source => &watch.source,
        MonitoredSide::Target => &watch.target,
    };
    for end in MonitoredSide::ALL {
        let is_on_side = |subject: &&ThrottleCheck| matches!(subject, ThrottleCheck::Load { end: at, .. } if *at == end);
        let loads: Vec<ThrottleCheck> = watch.subjects.iter().filter(is_on_side).cloned().collect();
        if !loads.is_empty() {
            tasks.spawn(poll_server(server(endpoint_of(end)), loads, None, sink()));
        }
    }
    for replica in &watch.replicas {
        let (endpoint, listed) = match replica {
            Replica::At(endpoint) => (endpoint, None),
            Replica::Listed { end, name } => (endpoint_of(*end), Some(name.clone())),
        };
        let subject = ThrottleCheck::Lag {
            replica: replica.to_string(),
        };
        tasks.spawn(poll_server(server(endpoint), vec![subject], listed, sink()));
    }
    if let Some(address) = watch.http.clone() {
        tasks.spawn(poll_http(address, Arc::clone(policy), sink()));
    }
    if let Some(command) = watch.command.clone() {
        tasks.spawn(poll_command(command, Arc::clone(policy), sink()));
    }
    if watch.probe && probes_reads {
        if watch.source.engine() == watch.target.engine() {
            let (source, target) = (server(&watch.source), server(&watch.target));
            tasks.spawn(detect_shared_server(source, target, sink()));
        }
        let table = watch.table.clone();
        tasks.spawn(poll_read_latency(server(&watch.source), table, sink()));
    }
    tasks
}

/// The connection settings of a server that is polled.
struct PolledServer {
    endpoint: Endpoint,
    secrets: Secrets,
}

impl PolledServer {
    async fn open_probe(&self) -> Result<Box<dyn LoadProbe>> {
        connector::open(&self.endpoint, &self.secrets)?
            .monitor()
            .open_load_probe()
            .await
    }
}

/// Runs a measurement with a timeout. Returns its value, or the reason why it is unavailable.
async fn measure(query: impl Future<Output = Result<MetricValue>>) -> PollResult {
    match timeout(POLL_TIMEOUT, query).await {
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
    measurements: Arc<LatestMeasurements>,
) {
    let mut probe: Option<Box<dyn LoadProbe>> = None;
    loop {
        for subject in &subjects {
            let result = measure(async {
                let mut open = match probe.take() {
                    // The policy may have dropped the server since.
                    Some(open) => server.secrets.admit(&server.endpoint).map(|()| open)?,
                    None => server.open_probe().await?,
                };
                let level = match subject {
                    ThrottleCheck::Load { name, .. } => open.level(name).await?,
                    _ => open.lag(listed.as_deref()).await?,
                };
                probe = Some(open);
                Ok(level)
            });
            let result = result.await;
            measurements.record(subject, result);
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn poll_http(
    address: String,
    policy: Arc<WorkerPolicy>,
    measurements: Arc<LatestMeasurements>,
) {
    let client = crate::http_client::build(&address);
    loop {
        let allowed = policy
            .check_action(&HookRun::Http(address.clone()))
            .map_err(|error| error.failure.to_string());
        let sent = match allowed.and(client.as_ref().map_err(ToString::to_string)) {
            Ok(client) => client.get(&address).timeout(POLL_TIMEOUT).send().await,
            Err(why) => {
                measurements.record(&ThrottleCheck::Http, PollResult::None(why));
                sleep(RECONNECT_DELAY).await;
                continue;
            }
        };
        let result = match sent {
            Ok(response) if response.status().is_success() => PollResult::Yes,
            Ok(response) => PollResult::No(response.status().to_string()),
            Err(error) => PollResult::None(error.without_url().to_string()),
        };
        measurements.record(&ThrottleCheck::Http, result);
        sleep(POLL_INTERVAL).await;
    }
}

async fn poll_command(
    command: String,
    policy: Arc<WorkerPolicy>,
    measurements: Arc<LatestMeasurements>,
) {
    let argv = shell_command(&command);
    loop {
        let result = if let Err(error) = policy.check_action(&HookRun::Exec(argv.clone())) {
            PollResult::None(error.failure.to_string())
        } else if policy.may_run_programs() {
            run_command(&argv, &policy).await
        } else {
            let why = "this worker is not allowed to run throttle commands: start it with \
                 --allow-commands";
            PollResult::None(why.to_owned())
        };
        measurements.record(&ThrottleCheck::Command, result);
        sleep(POLL_INTERVAL).await;
    }
}

async fn run_command(argv: &[String], policy: &WorkerPolicy) -> PollResult {
    let running = policy
        .command(&argv[0])
        .args(&argv[1..])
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
    let (mut source_probe, mut target_probe) =
        (source.open_probe().await?, target.open_probe().await?);
    if source_probe.server() == target_probe.server() {
        return Ok(None);
    }
    let marker = source_probe.mark().await?;
    if !target_probe.has(&marker).await? {
        return Ok(None);
    }
    own_statement_counts::register_alias(source_probe.server(), target_probe.server());
    Ok(Some(target_probe.server().to_owned()))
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
    mut probe: Box<dyn LoadProbe>,
    table: Option<&TableRef>,
    measurements: &LatestMeasurements,
) -> Result<()> {
    measurements.set_probed_server(Some(probe.server()));
    let (mut counted, mut count) = (Instant::now(), probe.others().await?);
    let (mut others, mut window, mut count_every) = (0, FIRST_PROBE_WINDOW, FIRST_PROBE_WINDOW);
    let mut last = None;
    loop {
        let started = Instant::now();
        let (mut reads, mut spent) = (0_u32, Duration::ZERO);
        while started.elapsed() < window {
            let read = match (
                time_read(&mut *probe, table, others, measurements).await?,
                last,
            ) {
                (Some(read), _) => read,
                // The table is locked, which says nothing about load, so reuse the previous
                // latency.
                (None, Some(last)) => last,
                (None, None) => {
                    let read = time_read(&mut *probe, None, others, measurements).await?;
                    read.unwrap_or_default()
                }
            };
            last = Some(read);
            spent += read;
            reads += 1;
            let rate = (others / 10).clamp(READS_PER_SECOND_MIN, READS_PER_SECOND_MAX);
            let pause = Duration::from_millis(1_000 / rate);
            sleep(pause.min(window)).await;
        }
        let passed = counted.elapsed();
        if passed >= count_every {
            let now = probe.others().await?;
            others = now.saturating_sub(count) * 1_000 / (passed.as_millis() as u64).max(1);
            // The round trip belongs to the next interval, or latency would inflate the rate.
            (counted, count) = (counted + passed, now);
            (window, count_every) = (PROBE_WINDOW, ACTIVITY_INTERVAL);
        }
        measurements.record_probe(probe_sample(spent / reads.max(1), others));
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
    probe: &mut dyn LoadProbe,
    table: Option<&TableRef>,
    others: u64,
    measurements: &LatestMeasurements,
) -> Result<Option<Duration>> {
    let (started, mut max_wait) = (Instant::now(), SLOW_READ_THRESHOLD);
    let mut reading = probe.read(table);
    loop {
        match timeout(max_wait, &mut reading).await {
            Ok(read) => return read.map(|got| got.then(|| started.elapsed())),
            Err(_) => measurements.record_probe(probe_sample(started.elapsed(), others)),
        }
        max_wait = PROBE_WINDOW;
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
