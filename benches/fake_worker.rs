//! A simulated worker without a database. It connects to the leader and acknowledges every
//! directive immediately.

use std::sync::OnceLock;
use std::time::Duration;

use common::base::id::PartitionNo;
use common::base::limits::MESSAGE_BYTES_MAX;
use common::plan::LoadSummary;
use common::protocol::messages::WorkerHello;
use common::protocol::messages::{
    Ack, Directive, Directives, WorkOrder, WorkUnitOutcome, WorkerReport,
};
use common::protocol::task::{TaskKind, TaskResult};
use common::row::digest::Digest;
use common::schema::Catalog;
use proto::v1;
use proto::v1::worker_client::WorkerClient;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use crate::fixture::shared::copy_task_result;
use crate::{SLOTS, fixture, job_identity};

pub const UID: &str = "0123456789abcdef0123456789abcdef";

/// Returns the catalog that the inspect task reports. It is built once, before the workers start,
/// because building takes seconds during which a simulated worker would send no heartbeats.
pub fn catalog(partitions: u32) -> &'static Catalog {
    static CATALOG: OnceLock<Catalog> = OnceLock::new();
    CATALOG.get_or_init(|| fixture::catalog(partitions))
}

/// Runs worker `n` forever, reconnecting whenever the leader changes.
pub async fn run_worker(n: u32, addresses: Vec<String>, partitions: u32) {
    for attempt in 0usize.. {
        let address = &addresses[(attempt + n as usize) % addresses.len()];
        run_session(n, address, partitions).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn run_session(n: u32, address: &str, partitions: u32) {
    let Ok(client) = proto::transport::connect_plaintext(address)
        .await
        .map(WorkerClient::new)
    else {
        return;
    };
    let mut client = client.max_decoding_message_size(MESSAGE_BYTES_MAX);
    let (reports, queue) = mpsc::channel(8);
    let mut report = initial_report(n);
    if reports.send(pack(report.clone())).await.is_err() {
        return;
    }
    let Ok(stream) = client.exchange_reports(ReceiverStream::new(queue)).await else {
        return;
    };
    let mut stream = stream.into_inner();
    loop {
        let beat = tokio::time::timeout(Duration::from_millis(250), stream.next()).await;
        match beat {
            Ok(Some(Ok(message))) => {
                let directives = Directives::try_from(message).expect("a leader's message");
                let answers = directives.wanted.iter().map(|d| acknowledge(d, partitions));
                report.acks = answers.collect();
            }
            Ok(_) => return,
            Err(_) => {}
        }
        report.seq += 1;
        if reports.send(pack(report.clone())).await.is_err() {
            return;
        }
    }
}

fn initial_report(n: u32) -> WorkerReport {
    let hello = WorkerHello {
        name: format!("sim{n}"),
        incarnation: 1,
        slots: SLOTS,
        version: "bench".to_owned(),
    };
    WorkerReport {
        hello,
        draining: false,
        running: Vec::new(),
        acks: Vec::new(),
        progress: Vec::new(),
        memory_bytes: 0,
        seq: 0,
        throttle: Default::default(),
        observations: Default::default(),
    }
}

fn pack(report: WorkerReport) -> v1::Report {
    v1::Report::pack(report, job_identity)
}

fn acknowledge(directive: &Directive, partitions: u32) -> Ack {
    let lease = directive.lease;
    let outcome = match &directive.order {
        WorkOrder::Prepare {
            decided: Some(epoch),
            ..
        } => WorkUnitOutcome::Committed(*epoch),
        WorkOrder::Prepare { spec, .. } => WorkUnitOutcome::Prepared(load_result(spec.partition)),
        WorkOrder::PrepareGroup { .. } => unreachable!("the job has too few tables for groups"),
        WorkOrder::Commit => WorkUnitOutcome::Committed(lease.epoch),
        WorkOrder::Run { task } => WorkUnitOutcome::Task(task_result(task, partitions)),
    };
    Ack { lease, outcome }
}

fn load_result(no: PartitionNo) -> LoadSummary {
    let digest = Digest {
        rows: 300_000,
        sum: u128::from(no.0) << 90,
    };
    LoadSummary {
        bytes: fixture::PARTITION_BYTES,
        digest,
    }
}

fn task_result(task: &TaskKind, partitions: u32) -> TaskResult {
    match task {
        TaskKind::Inspect { .. } => TaskResult::Inspected(Box::new(catalog(partitions).clone())),
        other => copy_task_result(other),
    }
}
