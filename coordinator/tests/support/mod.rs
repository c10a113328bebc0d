//! Test support: an in-process coordinator, and fake workers that report every directive as
//! completed immediately without copying rows.

#![allow(dead_code)]

#[path = "../../../control/tests/support/fixtures.rs"]
mod fixtures;

use std::time::Duration;

use common::base::id::{JobId, JobUid};
use common::base::limits::Limits;
use common::plan::LoadSummary;
use common::protocol::lease::WorkUnit;
use common::protocol::messages::WorkerHello;
use common::protocol::messages::{
    Ack, Directive, Directives, WorkOrder, WorkUnitOutcome, WorkerReport,
};
use common::protocol::task::{TaskKind, TaskResult};
use common::row::digest::Digest;
use common::schema::{Catalog, InspectedTable, KeyBound, KeySample, TableSchema};
use common::spec::job::{Endpoint, JobSpec};
use control::status::JobStatus;
use coordinator::{Coordinator, CoordinatorConfig};
use proto::v1;
use proto::v1::admin_client::AdminClient;
use proto::v1::worker_client::WorkerClient;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use self::fixtures::{copy_task_result, endpoint_facts, integer_column, table_schema};

/// Timeout for all waits in these tests, generous enough for a busy machine.
pub const DEADLINE: Duration = Duration::from_secs(120);

pub fn limits() -> Limits {
    Limits {
        lease_ms: 3_000,
        reconnect_ms: 200,
        ..Limits::default()
    }
}

pub fn config(dir: &std::path::Path) -> CoordinatorConfig {
    CoordinatorConfig {
        name: "c1".to_owned(),
        data_dir: dir.to_owned(),
        listen: "127.0.0.1:0".to_owned(),
        advertise: None,
        http: Some("127.0.0.1:0".to_owned()),
        join: Vec::new(),
        bootstrap_expect: 1,
        limits: limits(),
        owner_only: false,
        snapshot_every: 1_000,
    }
}

pub async fn start_coordinator(dir: &std::path::Path) -> Coordinator {
    let coordinator = coordinator::start(config(dir), Default::default())
        .await
        .expect("the coordinator starts");
    let mut role = coordinator.role();
    let leads = role.wait_for(|role| role.leading);
    let led = tokio::time::timeout(DEADLINE, leads).await;
    led.expect("the coordinator becomes leader before the deadline")
        .expect("the role channel is open");
    coordinator
}

pub async fn connect_admin(coordinator: &Coordinator) -> AdminClient<Channel> {
    let address = coordinator.grpc_address().to_string();
    let channel = proto::transport::connect_plaintext(&address).await;
    AdminClient::new(channel.expect("it listens"))
}

pub fn uid(n: u8) -> JobUid {
    JobUid::parse(&format!("{n:032x}")).expect("32 hex digits")
}

pub fn spec(name: &str) -> JobSpec {
    let endpoint = |url: &str| Endpoint {
        url: url.to_owned(),
        password: None,
    };
    JobSpec::new(name, endpoint("sqlite:s.db"), endpoint("sqlite:t.db"))
}

pub async fn submit(admin: &mut AdminClient<Channel>, spec: &JobSpec, uid: &JobUid) -> JobStatus {
    let request = v1::SubmitJobRequest {
        spec: proto::to_json(spec),
        uid: uid.to_string(),
    };
    let reply = admin.submit_job(request).await.expect("accepted");
    proto::from_json("status", &reply.into_inner().json).expect("a JobStatus")
}

pub async fn status(admin: &mut AdminClient<Channel>, job: &str) -> JobStatus {
    let request = v1::GetJobRequest {
        job: job.to_owned(),
    };
    let reply = admin.get_job(request).await.expect("the job exists");
    let json = proto::read_pages(reply.into_inner())
        .await
        .expect("all pages");
    proto::from_json("status", &json).expect("a JobStatus")
}

/// Polls the job's status until `done` returns true.
pub async fn wait_status(
    admin: &mut AdminClient<Channel>,
    job: &str,
    done: impl Fn(&JobStatus) -> bool,
) -> JobStatus {
    let deadline = tokio::time::Instant::now() + DEADLINE;
    loop {
        let now = status(admin, job).await;
        if done(&now) {
            return now;
        }
        assert!(tokio::time::Instant::now() < deadline, "{now:#?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub async fn events(admin: &mut AdminClient<Channel>, job: &str) -> Vec<serde_json::Value> {
    let request = v1::EventsRequest {
        after: 0,
        job: job.to_owned(),
        follow: false,
    };
    let mut stream = admin.events(request).await.expect("events").into_inner();
    let mut lines = Vec::new();
    while let Some(line) = stream.message().await.expect("a line") {
        lines.push(serde_json::from_slice(&line.json).expect("JSON"));
    }
    lines
}

/// Returns a catalog of two tables. The first has `buckets` buckets, each the size of one
/// partition.
pub fn catalog(buckets: u32) -> Catalog {
    let facts = endpoint_facts(true, 1_000);
    let table = |name: &str, buckets: u32| InspectedTable {
        schema: TableSchema {
            columns: vec![integer_column("id"), integer_column("n")],
            ..table_schema(
                name,
                u64::from(buckets) * 10,
                u64::from(buckets) * common::base::limits::PARTITION_BYTES,
            )
        },
        key: KeySample::new(
            vec!["id".to_owned()],
            (1..buckets)
                .map(|n| KeyBound(vec![(n * 10).to_string()]))
                .collect(),
        ),
    };
    let tables = vec![table("orders", buckets), table("users", 1)];
    fixtures::catalog(facts.clone(), facts, tables)
}

/// The configuration of a fake worker.
#[derive(Clone)]
pub struct FakeWorkerConfig {
    pub name: String,
    pub incarnation: u64,
    pub slots: u32,
    pub buckets: u32,
    /// Whether the worker never finishes loading a partition.
    pub never_prepares: bool,
}

impl FakeWorkerConfig {
    pub fn new(name: &str) -> FakeWorkerConfig {
        FakeWorkerConfig {
            name: name.to_owned(),
            incarnation: 1,
            slots: 4,
            buckets: 12,
            never_prepares: false,
        }
    }
}

/// A fake worker. Dropping it closes its stream abruptly, as a crash would.
pub struct FakeWorker {
    pub directives: watch::Receiver<Vec<Directive>>,
    task: JoinHandle<()>,
}

impl Drop for FakeWorker {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl FakeWorker {
    /// Starts a worker that connects to one coordinator, and reconnects if that coordinator
    /// temporarily loses leadership.
    pub fn start(address: String, manner: FakeWorkerConfig) -> FakeWorker {
        FakeWorker::start_with_failover(vec![address], manner)
    }

    /// Starts a worker that connects to whichever coordinator is the leader.
    pub fn start_with_failover(addresses: Vec<String>, config: FakeWorkerConfig) -> FakeWorker {
        let (sender, directives) = watch::channel(Vec::new());
        let task = tokio::spawn(async move {
            loop {
                for address in &addresses {
                    run_session(address, &config, &sender).await;
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
        });
        FakeWorker { directives, task }
    }
}

async fn run_session(
    address: &str,
    config: &FakeWorkerConfig,
    sender: &watch::Sender<Vec<Directive>>,
) {
    let Ok(mut client) = proto::transport::connect_plaintext(address)
        .await
        .map(WorkerClient::new)
    else {
        return;
    };
    let (reports, outgoing) = mpsc::channel(4);
    reports.send(report(config, &[])).await.expect("a queue");
    let Ok(stream) = client.exchange_reports(ReceiverStream::new(outgoing)).await else {
        return;
    };
    let mut stream = stream.into_inner();
    let mut beat = tokio::time::interval(Duration::from_millis(100));
    // The worker keeps its leases across reconnects.
    let mut directives: Vec<Directive> = sender.borrow().clone();
    loop {
        tokio::select! {
            message = stream.message() => {
                let Ok(Some(message)) = message else { return };
                directives = Directives::try_from(message).expect("complete").wanted;
                sender.send_replace(directives.clone());
            }
            _ = beat.tick() => {}
        }
        if reports.send(report(config, &directives)).await.is_err() {
            return;
        }
    }
}

fn report(config: &FakeWorkerConfig, directives: &[Directive]) -> v1::Report {
    let hello = WorkerHello {
        name: config.name.clone(),
        incarnation: config.incarnation,
        slots: config.slots,
        version: "test".to_owned(),
    };
    let acks = directives.iter().filter_map(|directive| {
        Some(Ack {
            lease: directive.lease,
            outcome: outcome(config, directive)?,
        })
    });
    let report = WorkerReport {
        hello,
        draining: false,
        running: directives.iter().map(|directive| directive.lease).collect(),
        acks: acks.collect(),
        progress: Vec::new(),
        memory_bytes: 1 << 20,
        seq: 0,
        throttle: Default::default(),
        observations: Default::default(),
    };
    v1::Report::pack(report, |_: JobId| (uid(1), "sqlite:t.db".to_owned()))
}

fn outcome(manner: &FakeWorkerConfig, directive: &Directive) -> Option<WorkUnitOutcome> {
    Some(match &directive.order {
        WorkOrder::Prepare { .. } if manner.never_prepares => return None,
        WorkOrder::Prepare { .. } => WorkUnitOutcome::Prepared(load_result(directive.lease.unit)),
        WorkOrder::PrepareGroup { .. } => unreachable!("the job has too few tables for groups"),
        WorkOrder::Commit => WorkUnitOutcome::Committed(directive.lease.epoch),
        WorkOrder::Run { task } => WorkUnitOutcome::Task(match task {
            TaskKind::Inspect { slots } => {
                assert!(
                    *slots > 0,
                    "the inspect task must carry the cluster's slot count"
                );
                TaskResult::Inspected(Box::new(catalog(manner.buckets)))
            }
            other => copy_task_result(other),
        }),
    })
}

/// Returns a load result with ten rows and a digest that is unique to the partition.
fn load_result(unit: WorkUnit) -> LoadSummary {
    let WorkUnit::Partition(no) = unit else {
        return LoadSummary::default();
    };
    LoadSummary {
        bytes: 1_000,
        digest: Digest {
            rows: 10,
            sum: u128::from(no.0) + 1,
        },
    }
}
