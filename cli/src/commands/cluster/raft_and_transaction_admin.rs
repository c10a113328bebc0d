//! `sterna operator raft` and `sterna operator txn`: manage the Raft membership and list unfinished
//! prepared transactions.

use std::time::Duration;

use proto::v1;
use serde_json::Value;

use crate::cli::{GlobalArgs, OutputFormat, RaftCommand};
use crate::cluster_client::{AdminStub, ClusterClient};
use crate::output::error::Result;
use crate::output::{self, json_cell};

/// Exceeds the time that the leader gives a new coordinator to catch up.
const ADD_PEER_DEADLINE: Duration = Duration::from_secs(40);

pub async fn run_raft_command(
    command: RaftCommand,
    client: ClusterClient,
    global: &GlobalArgs,
) -> Result<()> {
    let (answer, done): (Value, String) = match command {
        RaftCommand::ListPeers => return print_peers(&client, global).await,
        RaftCommand::AddPeer {
            name,
            address,
            learner,
        } => {
            let client = client.with_request_deadline(ADD_PEER_DEADLINE);
            let done = format!("peer/{name} added");
            let request = v1::AddPeerRequest {
                name,
                address,
                learner,
            };
            let send = async |mut admin: AdminStub| admin.add_peer(request.clone()).await;
            (client.call(send).await?, done)
        }
        RaftCommand::RemovePeer { name } => {
            let done = format!("peer/{name} removed");
            let request = v1::PeerRequest { name };
            let send = async |mut admin: AdminStub| admin.remove_peer(request.clone()).await;
            (client.call(send).await?, done)
        }
        RaftCommand::TransferLeader { to } => {
            let request = v1::PeerRequest {
                name: to.unwrap_or_default(),
            };
            let send = async |mut admin: AdminStub| admin.transfer_leader(request.clone()).await;
            (
                client.call(send).await?,
                "leadership transferred".to_owned(),
            )
        }
    };
    match global.output {
        OutputFormat::Json => output::print_json(&answer),
        OutputFormat::Table => {
            output::print_line(&done)?;
            output::print_note(global.quiet, "next: sterna operator raft list-peers");
            Ok(())
        }
    }
}

async fn print_peers(client: &ClusterClient, global: &GlobalArgs) -> Result<()> {
    let answer: Value = client
        .call(async |mut admin: AdminStub| admin.list_peers(v1::Empty {}).await)
        .await?;
    if global.output == OutputFormat::Json {
        return output::print_json(&answer);
    }
    let peers = answer["peers"].as_array().cloned().unwrap_or_default();
    let columns = [
        ("NAME", "name"),
        ("ADDRESS", "address"),
        ("STATE", "state"),
        ("VOTER", "voter"),
        ("#TERM", "term"),
        ("#APPLIED", "applied"),
    ];
    output::print_line(&render_json_table(&peers, &columns))?;
    output::print_note(global.quiet, &describe_failure_tolerance(&peers));
    Ok(())
}

/// Describes how many more coordinators can fail before the quorum is lost.
fn describe_failure_tolerance(peers: &[Value]) -> String {
    let voters = peers.iter().filter(|peer| peer["voter"] == true);
    let is_down = |peer: &&Value| peer["state"] == "unreachable" || peer["state"] == "stopped";
    let (lost, reachable): (Vec<_>, Vec<_>) = voters.partition(is_down);
    let quorum = (lost.len() + reachable.len()) / 2 + 1;
    let has_leader = reachable.iter().any(|peer| peer["state"] == "leader");
    match reachable.len().checked_sub(quorum) {
        None => "there is no quorum: jobs cannot make progress until a majority of coordinators \
             is reachable"
            .to_owned(),
        _ if !has_leader => {
            "no leader: failure tolerance is unknown until one is elected".to_owned()
        }
        Some(tolerance) if lost.is_empty() => format!("failure tolerance: {tolerance}"),
        Some(tolerance) => format!(
            "failure tolerance: {tolerance} ({} of {} coordinators unreachable)",
            lost.len(),
            lost.len() + reachable.len()
        ),
    }
}

pub async fn print_transactions(client: &ClusterClient, global: &GlobalArgs) -> Result<()> {
    let answer: Value = client
        .call(async |mut admin: AdminStub| admin.list_transactions(v1::Empty {}).await)
        .await?;
    if global.output == OutputFormat::Json {
        return output::print_json(&answer);
    }
    let found = answer["transactions"].as_array().cloned();
    let found = found.unwrap_or_default();
    if found.is_empty() {
        output::print_note(
            global.quiet,
            "there are no unfinished prepared transactions",
        );
        return Ok(());
    }
    let columns = [
        ("JOB", "job"),
        ("PARTITION", "partition"),
        ("#EPOCH", "epoch"),
        ("STATE", "state"),
        ("WORKER", "worker"),
        ("#ROWS", "rows"),
    ];
    output::print_line(&render_json_table(&found, &columns))
}

/// Renders JSON objects as a table. Each column is a pair of header and JSON key.
pub fn render_json_table(rows: &[Value], columns: &[(&str, &str)]) -> String {
    let headers: Vec<&str> = columns.iter().map(|(header, _)| *header).collect();
    let row = |row: &Value| columns.iter().map(|(_, key)| json_cell(row, key)).collect();
    output::render_table(&headers, rows.iter().map(row).collect())
}
