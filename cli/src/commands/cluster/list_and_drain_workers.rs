//! `sterna node`: lists, drains and undrains the cluster's workers.

use proto::v1;
use serde_json::Value;

use super::raft_and_transaction_admin::render_json_table;
use crate::cli::{GlobalArgs, NodeCommand, OutputFormat};
use crate::cluster_client::{AdminStub, ClusterClient};
use crate::output;
use crate::output::error::Result;

pub async fn run(command: NodeCommand, client: &ClusterClient, global: &GlobalArgs) -> Result<u8> {
    let (worker, drain) = match command {
        NodeCommand::List => return print_workers(client, global).await,
        NodeCommand::Drain { worker } => (worker, true),
        NodeCommand::Undrain { worker } => (worker, false),
    };
    let done = if drain {
        format!("worker/{worker} is draining and accepts no new work")
    } else {
        format!("worker/{worker} accepts new work again")
    };
    let request = v1::DrainWorkerRequest { worker, drain };
    let answer: Value = client
        .call(async |mut admin: AdminStub| admin.drain_worker(request.clone()).await)
        .await?;
    match global.output {
        OutputFormat::Json => output::print_json(&answer)?,
        OutputFormat::Table => {
            output::print_line(&done)?;
            output::print_note(global.quiet, "next: sterna node list");
        }
    }
    Ok(0)
}

async fn print_workers(client: &ClusterClient, global: &GlobalArgs) -> Result<u8> {
    let answer: Value = client
        .call(async |mut admin: AdminStub| admin.list_workers(v1::Empty {}).await)
        .await?;
    if global.output == OutputFormat::Json {
        output::print_json(&answer)?;
        return Ok(0);
    }
    let workers = answer["workers"].as_array().cloned().unwrap_or_default();
    if workers.is_empty() {
        output::print_note(global.quiet, "no workers; next: sterna worker --join …");
        return Ok(0);
    }
    let columns = [
        ("NAME", "name"),
        ("HEALTH", "health"),
        ("DRAINING", "draining"),
        ("#BUSY", "slots_busy"),
        ("#SLOTS", "slots"),
        ("#MEMORY", "memory_bytes"),
        ("VERSION", "version"),
    ];
    output::print_line(&render_json_table(&workers, &columns))?;
    for worker in &workers {
        let name = output::json_cell(worker, "name");
        if let Some(error) = worker["policy_error"].as_str() {
            output::print_line(&format!("error: {name} cannot load its policy: {error}"))?;
        }
        for (job, refusal) in worker["refused_jobs"].as_object().into_iter().flatten() {
            let reason = refusal["reason"]
                .as_str()
                .unwrap_or_default()
                .replace('\n', " ");
            output::print_line(&format!(
                "note: {name} lacks a resource of job {job}: {reason}"
            ))?;
        }
    }
    Ok(0)
}
