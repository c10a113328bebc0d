//! Polls the inputs of throttling: server metrics, replica lag, read latency, an HTTP endpoint and
//! a command. Each is polled in its own task, so a slow one does not delay the others.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use common::code::ErrorClass;
use common::job::Endpoint;
use common::schema::TableRef;
use common::throttle::{Answer, End, Level, Probe, Replica, Subject, Watch};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::Answers;
use crate::Asks;
use crate::connector::clock::now_ms;
use crate::connector::{self, Gauge, LOCK_WAIT, Result, own};
use crate::secret::Secrets;

const EVERY: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(3);
/// Delay before reconnecting to an unreachable server.
const AGAIN: Duration = Duration::from_secs(2);
/// Interval over which read latencies are averaged and reported.
const PROBE_EVERY: Duration = Duration::from_millis(250);
/// Duration after which an unfinished read is reported as slow. It exceeds the lock timeout, so
/// such a read is not waiting for a lock.
const HANGS: Duration = LOCK_WAIT.saturating_add(PROBE_EVERY);
/// Length of the first measurement window, which is shorter because the job waits for it.
const FIRST_PROBE: Duration = Duration::from_millis(120);
/// Interval between samples of other clients' statement count.
const COUNT_EVERY: Duration = Duration::from_secs(1);
const BETWEEN_READS: Duration = Duration::from_millis(20);
/// Statements per second from other clients up to which the server counts as idle. Latency matters
/// little then, so it is measured less often.
const ALONE: u64 = 5;
const BETWEEN_READS_ALONE: Duration = Duration::from_millis(125);

/// Starts the polling tasks for one job. Dropping the returned set stops them.
pub fn begin(watch: &Watch, asks: Asks, secrets: &Secrets, answers: &Arc<Answers>) -> JoinSet<()> {
    let mut asking = JoinSet::new();
    let server = |endpoint: &Endpoint| Server {
        endpoint: endpoint.clone(),
        secrets: secrets.clone(),
    };
    let of = |end: End| match end {
        End::Source => &watch.source,
        End::Target => &watch.target,
    };
    for end in End::ALL {
        let of_end =
            |subject: &&Subject| matches!(subject, Subject::Load { end: at, .. } if *at == end);
        let loads: Vec<Subject> = watch.subjects.iter().filter(of_end).cloned().collect();
        if !loads.is_empty() {
            asking.spawn(ask_server(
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
        let subject = Subject::Lag {
            replica: replica.to_string(),
        };
        asking.spawn(ask_server(
            server(endpoint),
            vec![subject],
            listed,
            Arc::clone(answers),
        ));
    }
    if let Some(address) = watch.http.clone() {
        asking.spawn(ask_address(address, Arc::clone(answers)));
    }
    if let Some(command) = watch.command.clone() {
        asking.spawn(ask_command(command, asks.commands, Arc::clone(answers)));
    }
    if watch.probe && asks.reads {
        if watch.source.engine() == watch.target.engine() {
            let (source, target) = (server(&watch.source), server(&watch.target));
            asking.spawn(compare(source, target, Arc::clone(answers)));
        }
        let table = watch.table.clone();
        asking.spawn(time_reads(
            server(&watch.source),
            table,
            Arc::clone(answers),
        ));
    }
    asking
}

/// The connection settings of a server that is polled.
struct Server {
    endpoint: Endpoint,
    secrets: Secrets,
}

impl Server {
    async fn gauge(&self) -> Result<Box<dyn Gauge>> {
        connector::open(&self.endpoint, &self.secrets)?
            .gauge()
            .await
    }
}

/// Runs a measurement with a timeout. Returns its value, or the reason why it is unavailable.
async fn answer(asking: impl Future<Output = Result<Level>>) -> Answer {
    match timeout(DEADLINE, asking).await {
        Ok(Ok(level)) => Answer::Level(level),
        Ok(Err(error)) => Answer::None(error.failure.what),
        Err(_) => Answer::None("no response within 3 s".to_owned()),
    }
}

/// Polls one server for load metrics or replica lag. `listed` names a replica whose lag this server
/// reports; without it, the server's own lag is measured.
async fn ask_server(
    server: Server,
    subjects: Vec<Subject>,
    listed: Option<String>,
    answers: Arc<Answers>,
) {
    let mut gauge: Option<Box<dyn Gauge>> = None;
    loop {
        for subject in &subjects {
            let said = answer(async {
                let mut open = match gauge.take() {
                    Some(open) => open,
                    None => server.gauge().await?,
                };
                let level = match subject {
                    Subject::Load { name, .. } => open.level(name).await?,
                    _ => open.lag(listed.as_deref()).await?,
                };
                gauge = Some(open);
                Ok(level)
            });
            let said = said.await;
            answers.say(subject, said);
        }
        sleep(EVERY).await;
    }
}

async fn ask_address(address: String, answers: Arc<Answers>) {
    // Use the same TLS provider as for databases. It may be installed already.
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    let client = { reqwest::Client::builder() }
        .timeout(DEADLINE)
        .redirect(reqwest::redirect::Policy::none())
        .build();
    loop {
        let asked = match &client {
            Ok(client) => client.get(&address).send().await,
            Err(error) => {
                answers.say(&Subject::Http, Answer::None(error.to_string()));
                sleep(AGAIN).await;
                continue;
            }
        };
        let said = match asked {
            Ok(response) if response.status().is_success() => Answer::Yes,
            Ok(response) => Answer::No(response.status().to_string()),
            Err(error) => Answer::None(error.without_url().to_string()),
        };
        answers.say(&Subject::Http, said);
        sleep(EVERY).await;
    }
}

async fn ask_command(command: String, allowed: bool, answers: Arc<Answers>) {
    loop {
        let said = if allowed {
            run(&command).await
        } else {
            let why = "this worker is not allowed to run throttle commands: start it with \
                 --allow-commands";
            Answer::None(why.to_owned())
        };
        answers.say(&Subject::Command, said);
        sleep(EVERY).await;
    }
}

async fn run(command: &str) -> Answer {
    let running = Command::new("sh")
        .args(["-c", command])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .status();
    match timeout(DEADLINE, running).await {
        Ok(Ok(status)) if status.success() => Answer::Yes,
        Ok(Ok(status)) => Answer::No(status.to_string()),
        Ok(Err(error)) => Answer::None(error.to_string()),
        Err(_) => Answer::None("the command did not exit within 3 s".to_owned()),
    }
}

/// Detects whether source and target are one server with two addresses. If so, the job's statements
/// on the target must not count as other clients' activity on the source.
async fn compare(source: Server, target: Server, answers: Arc<Answers>) {
    loop {
        match is_also(&source, &target).await {
            Ok(other) => return answers.is_also(other),
            Err(error) if error.class == ErrorClass::Permanent => return,
            Err(_) => sleep(AGAIN).await,
        }
    }
}

/// Registers and returns the target's address if it is an alias of the source server.
async fn is_also(source: &Server, target: &Server) -> Result<Option<String>> {
    let (mut one, mut other) = (source.gauge().await?, target.gauge().await?);
    if one.server() == other.server() {
        return Ok(None);
    }
    let mark = one.mark().await?;
    if !other.has(&mark).await? {
        return Ok(None);
    }
    own::is_also(one.server(), other.server());
    Ok(Some(other.server().to_owned()))
}

/// Continuously measures the latency of small reads and the statement rate of other clients,
/// reconnecting after errors.
async fn time_reads(server: Server, table: Option<TableRef>, answers: Arc<Answers>) {
    loop {
        let read = async { read_on(server.gauge().await?, table.as_ref(), &answers).await };
        if let Err(error) = read.await {
            tracing::debug!(%error, "cannot measure read latency on the source; retrying");
        }
        answers.times(None);
        sleep(AGAIN).await;
    }
}

async fn read_on(
    mut gauge: Box<dyn Gauge>,
    table: Option<&TableRef>,
    answers: &Answers,
) -> Result<()> {
    answers.times(Some(gauge.server()));
    let (mut counted, mut count) = (Instant::now(), gauge.others().await?);
    let (mut others, mut lasts, mut count_every) = (0, FIRST_PROBE, FIRST_PROBE);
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
            let pause = if others > ALONE {
                BETWEEN_READS
            } else {
                BETWEEN_READS_ALONE
            };
            sleep(pause.min(lasts)).await;
        }
        let passed = counted.elapsed();
        if passed >= count_every {
            let now = gauge.others().await?;
            others = now.saturating_sub(count) * 1_000 / (passed.as_millis() as u64).max(1);
            (counted, count) = (Instant::now(), now);
            (lasts, count_every) = (PROBE_EVERY, COUNT_EVERY);
        }
        answers.probed(probe(spent / reads.max(1), others));
    }
}

fn probe(read: Duration, others: u64) -> Probe {
    Probe {
        no: now_ms(),
        read_us: read.as_micros() as u64,
        others,
    }
}

/// Returns the duration of one read, or `None` if it timed out on a lock. While a read hangs on an
/// overloaded server, its elapsed time is reported periodically.
async fn time_read(
    gauge: &mut dyn Gauge,
    table: Option<&TableRef>,
    others: u64,
    answers: &Answers,
) -> Result<Option<Duration>> {
    let (asked, mut patience) = (Instant::now(), HANGS);
    let mut reading = gauge.read(table);
    loop {
        match timeout(patience, &mut reading).await {
            Ok(read) => return read.map(|got| got.then(|| asked.elapsed())),
            Err(_) => answers.probed(probe(asked.elapsed(), others)),
        }
        patience = PROBE_EVERY;
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;

    use super::*;
    use crate::meter::locked;

    /// A fake load probe that responds immediately until its table becomes locked after three
    /// reads.
    struct Locked {
        reads: u32,
    }

    const LOCKED_FOR: Duration = Duration::from_millis(400);

    #[async_trait]
    impl Gauge for Locked {
        async fn level(&mut self, _: &str) -> Result<Level> {
            Ok(Level(0))
        }

        async fn lag(&mut self, _: Option<&str>) -> Result<Level> {
            Ok(Level(0))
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
    async fn a_table_that_is_locked_makes_no_server_slow() {
        let answers = Answers::default();
        let reading = read_on(Box::new(Locked { reads: 0 }), None, &answers);
        // The probe loop runs until it is dropped.
        assert!(timeout(LOCKED_FOR * 3, reading).await.is_err());
        let (probe, _) = locked(&answers.probe).expect("a latency measurement was recorded");
        assert!(
            u128::from(probe.read_us) < LOCKED_FOR.as_micros() / 2,
            "{probe:?}"
        );
    }
}
