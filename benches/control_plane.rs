//! Measures control plane throughput without databases.
//!
//! Partitions are assigned, prepared, decided and committed through real coordinators (one process
//! each, with gRPC and a Raft log with fsync) and simulated workers that respond immediately. The
//! leader is killed halfway through to measure failover.
//!
//! `cargo bench --bench control_plane -- [PARTITIONS] [WORKERS] [VOTERS]`

mod fake_worker;
mod fixture;

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use common::base::id::JobId;
use common::base::limits::MESSAGE_BYTES_MAX;
use common::spec::job::{Endpoint, JobSpec};
use control::status::JobStatus;
use proto::v1::admin_client::AdminClient;
use proto::{from_json, to_json, v1};

const SLOTS: u32 = 4;
/// Period over which the CPU usage of the idle leader is measured.
const IDLE_PERIOD: Duration = Duration::from_secs(10);

fn main() {
    if !fixture::is_bench_run() {
        return;
    }
    let numbers: Vec<u32> = std::env::args()
        .filter_map(|arg| arg.parse().ok())
        .collect();
    let partitions = numbers.first().copied().unwrap_or(100_000);
    let workers = numbers.get(1).copied().unwrap_or(100);
    let voters = numbers.get(2).copied().unwrap_or(3);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(run(partitions, workers, voters));
}

/// One coordinator process.
struct CoordinatorProcess {
    process: Child,
    address: String,
    http: String,
}

impl Drop for CoordinatorProcess {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl CoordinatorProcess {
    fn start(n: u32, voters: u32, folder: &Path, addresses: &[String]) -> CoordinatorProcess {
        let http = format!("127.0.0.1:{}", free_port());
        let mut command = Command::new(env!("CARGO_BIN_EXE_sterna"));
        command
            .args(["coordinator", "--name", &format!("c{n}")])
            .args(["--listen", &addresses[n as usize], "--http", &http])
            .args(["--join", &addresses.join(",")])
            .args(["--bootstrap-expect", &voters.to_string()])
            .arg("--data-dir")
            .arg(folder.join(format!("c{n}")))
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        CoordinatorProcess {
            process: command.spawn().expect("a coordinator"),
            address: addresses[n as usize].clone(),
            http,
        }
    }

    /// Returns the coordinator's metrics by name, or an empty map if it does not respond.
    fn metrics(&self) -> BTreeMap<String, f64> {
        let text = http_get(&self.http, "/metrics").unwrap_or_default();
        let sample = |line: &str| {
            let (name, value) = line.rsplit_once(' ')?;
            Some((name.trim_end_matches("{}").to_owned(), value.parse().ok()?))
        };
        text.lines().filter_map(sample).collect()
    }

    fn metric(&self, name: &str) -> f64 {
        self.metrics().get(name).copied().unwrap_or(0.0)
    }

    fn is_leader(&self) -> bool {
        self.metric("sterna_raft_is_leader") > 0.0
    }

    /// Returns the peak resident memory in MiB.
    fn peak_memory_mib(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process.id()));
        let status = status.unwrap_or_default();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let kib = peak.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
        kib.unwrap_or(0) / 1024
    }

    /// Returns the user and system CPU time consumed so far, in seconds.
    fn cpu_seconds(&self) -> f64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.process.id()));
        let stat = stat.unwrap_or_default();
        let fields: Vec<&str> = stat
            .rsplit(')')
            .next()
            .unwrap_or("")
            .split_whitespace()
            .collect();
        let ticks = |at: usize| {
            fields
                .get(at)
                .and_then(|field| field.parse::<f64>().ok())
                .unwrap_or(0.0)
        };
        (ticks(11) + ticks(12)) / 100.0
    }

    /// Returns the 99th percentile of the leader's tick duration, rounded up to a histogram bucket
    /// bound.
    fn tick_p99_ms(&self) -> f64 {
        let metrics = self.metrics();
        let total = metrics.get("sterna_leader_tick_seconds_count").copied();
        let rank = total.unwrap_or(0.0) * 0.99;
        let bounds = metrics.iter().filter_map(|(name, count)| {
            let bound = name.strip_prefix("sterna_leader_tick_seconds_bucket{le=\"")?;
            let bound = bound.trim_end_matches("\"}").parse::<f64>().ok()?;
            (*count >= rank).then_some(bound)
        });
        bounds.fold(f64::INFINITY, f64::min) * 1e3
    }

    fn print_stats(&self, when: &str) {
        println!(
            "{when} {}: tick p99 {:.1} ms, peak memory {} MiB, snapshot {:.1} MiB, log {:.1} MiB, \
             longest fsync {:.0} ms",
            self.address,
            self.tick_p99_ms(),
            self.peak_memory_mib(),
            self.metric("sterna_raft_snapshot_bytes") / f64::from(1 << 20),
            self.metric("sterna_raft_log_bytes") / f64::from(1 << 20),
            self.metric("sterna_raft_fsync_seconds_max") * 1e3,
        );
    }
}

async fn run(partitions: u32, workers: u32, voters: u32) {
    println!("{partitions} partitions, {workers} workers x {SLOTS} slots, {voters} voters");
    fake_worker::catalog(partitions);
    let folder = tempfile::tempdir().expect("a folder");
    let addresses: Vec<String> = (0..voters)
        .map(|_| format!("127.0.0.1:{}", free_port()))
        .collect();
    let mut members: Vec<CoordinatorProcess> = (0..voters)
        .map(|n| CoordinatorProcess::start(n, voters, folder.path(), &addresses))
        .collect();
    let mut tasks = tokio::task::JoinSet::new();
    for n in 0..workers {
        tasks.spawn(fake_worker::run_worker(n, addresses.clone(), partitions));
    }
    report_idle(&members, workers).await;
    let submitted = Instant::now();
    submit(&addresses).await;
    let copying = wait_for_status(&addresses, |status| status.partitions.committed > 0).await;
    let planned = submitted.elapsed();
    println!("planning and assignment: {planned:.1?} to the first commit");
    let (started, entries) = (Instant::now(), commit_index(&members));
    let before = copying.partitions.committed;
    let half = partitions / 2;
    let middle = wait_for_status(&addresses, |status| status.partitions.committed >= half).await;
    let seconds = started.elapsed().as_secs_f64();
    let rate = f64::from(middle.partitions.committed - before) / seconds;
    let entries = (commit_index(&members) - entries) / seconds;
    println!("committed: {rate:.0} partitions/s, {entries:.0} log entries/s");
    if voters > 1 {
        report_failover(&mut members).await;
    }
    let rest: Vec<String> = members.iter().map(|m| m.address.clone()).collect();
    let end = wait_for_status(&rest, |status| status.phase.is_ended()).await;
    println!(
        "ended {} after {:.1?}, {} redone",
        end.phase,
        submitted.elapsed(),
        end.partitions.redone
    );
    for member in &members {
        member.print_stats("at the end");
        let snapshot = member.metric("sterna_raft_snapshot_bytes");
        println!(
            "  {:.0} snapshot bytes per partition, including plan and bounds",
            snapshot / f64::from(partitions)
        );
    }
    tasks.shutdown().await;
}

/// Prints the leader's CPU usage for processing worker heartbeats while no job runs.
async fn report_idle(members: &[CoordinatorProcess], workers: u32) {
    let deadline = Instant::now() + Duration::from_secs(60);
    let attached = |member: &CoordinatorProcess| {
        let count = member.metric("sterna_workers{state=\"live\"}");
        member.is_leader() && count as u32 >= workers
    };
    let leader = loop {
        if let Some(leader) = members.iter().find(|member| attached(member)) {
            break leader;
        }
        assert!(Instant::now() < deadline, "the workers did not join");
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    let before = leader.cpu_seconds();
    tokio::time::sleep(IDLE_PERIOD).await;
    let share = (leader.cpu_seconds() - before) / IDLE_PERIOD.as_secs_f64();
    println!("idle: the leader uses {share:.2} cores for the heartbeats of {workers} workers");
}

fn commit_index(members: &[CoordinatorProcess]) -> f64 {
    let indexes = members
        .iter()
        .map(|member| member.metric("sterna_raft_commit_index"));
    indexes.fold(0.0, f64::max)
}

/// Kills the leader and prints the time until the next partition is committed.
async fn report_failover(members: &mut Vec<CoordinatorProcess>) {
    let Some(leader) = members.iter().position(CoordinatorProcess::is_leader) else {
        return println!("failover: no leader to kill");
    };
    members[leader].print_stats("leader, before it is killed,");
    let at = Instant::now();
    drop(members.remove(leader));
    let rest: Vec<String> = members.iter().map(|m| m.address.clone()).collect();
    let first = wait_for_status(&rest, |_| true).await.partitions.committed;
    let elected = at.elapsed();
    wait_for_status(&rest, |status| {
        status.partitions.committed > first || status.phase.is_ended()
    })
    .await;
    println!(
        "failover: {elected:.2?} until a new leader responds, {:.2?} until the next commit",
        at.elapsed()
    );
}

fn free_port() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback");
    listener.local_addr().expect("bound").port()
}

fn http_get(address: &str, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    write!(
        stream,
        "GET {path} HTTP/1.0\r\nHost: {address}\r\nConnection: close\r\n\r\n"
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

async fn submit(addresses: &[String]) {
    let endpoint = |url: &str| Endpoint {
        url: url.to_owned(),
        password: None,
    };
    let mut spec = JobSpec::new("bench", endpoint("mysql://a/a"), endpoint("mysql://b/b"));
    spec.partition_bytes = fixture::PARTITION_BYTES;
    let request = v1::SubmitJobRequest {
        spec: to_json(&spec),
        uid: fake_worker::UID.to_owned(),
    };
    for attempt in 0.. {
        let address = &addresses[attempt % addresses.len()];
        if let Ok(mut client) = proto::transport::connect_plaintext(address)
            .await
            .map(AdminClient::new)
            && client.submit_job(request.clone()).await.is_ok()
        {
            return;
        }
        assert!(attempt < 300, "no coordinator accepted the job");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn wait_for_status(addresses: &[String], done: impl Fn(&JobStatus) -> bool) -> JobStatus {
    let request = v1::GetJobRequest {
        job: "bench".to_owned(),
    };
    let mut attempt = 0;
    loop {
        let address = &addresses[attempt % addresses.len()];
        attempt += 1;
        if let Ok(client) = proto::transport::connect_plaintext(address)
            .await
            .map(AdminClient::new)
            && let Ok(reply) = client
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .get_job(request.clone())
                .await
            && let Ok(json) = proto::read_pages(reply.into_inner()).await
            && let Ok(status) = from_json::<JobStatus>("status", &json)
        {
            if done(&status) {
                return status;
            }
            assert!(status.failure.is_none(), "{:?}", status.failure);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Returns the job UID and target URL that identify the simulated job's transactions.
fn job_identity(_: JobId) -> (common::base::id::JobUid, String) {
    let uid = common::base::id::JobUid::parse(fake_worker::UID).expect("32 hex digits");
    (uid, "mysql://b/b".to_owned())
}
