//! `sterna jobs`: lists all jobs of the cluster, newest last. A group takes one line.

use control::status::QueueStatus;
use serde_json::Value;

use crate::cli::{GlobalArgs, OutputFormat};
use crate::cluster_client::{AdminStub, ClusterClient};
use crate::output::error::Result;
use crate::output::{self, json_cell};

pub async fn run(client: &ClusterClient, global: &GlobalArgs) -> Result<u8> {
    let answer: Value = client
        .call(async |mut admin: AdminStub| admin.list_jobs(proto::v1::Empty {}).await)
        .await?;
    if global.output == OutputFormat::Json {
        output::print_json(&answer)?;
        return Ok(0);
    }
    let list = |key: &str| answer[key].as_array().cloned().unwrap_or_default();
    let mut jobs = list("jobs");
    jobs.retain(|job| job["group"].is_null());
    jobs.extend(list("groups"));
    jobs.sort_by_key(|job| job["id"].as_u64());
    if jobs.is_empty() {
        output::print_note(global.quiet, "no jobs; next: sterna apply -f job.toml");
        return Ok(0);
    }
    let rows = jobs.iter().map(|job| {
        vec![
            json_cell(job, "job"),
            queue_status(job)
                .filter(|_| job["phase"] == "Checking")
                .map_or(json_cell(job, "phase"), |_| "Queued".to_owned()),
            json_cell(job, "intent"),
            format_partitions(job),
            json_cell(job, "rows_copied"),
            json_cell(job, "source"),
            json_cell(job, "target"),
        ]
    });
    let headers = [
        "JOB",
        "PHASE",
        "INTENT",
        "#COMMITTED",
        "#ROWS",
        "SOURCE",
        "TARGET",
    ];
    output::print_line(&output::render_table(&headers, rows.collect()))?;
    for job in &jobs {
        if let Some(queued) = queue_status(job) {
            output::print_note(
                global.quiet,
                &format!("{}: {queued}", json_cell(job, "job")),
            );
        }
    }
    Ok(0)
}

fn queue_status(job: &Value) -> Option<QueueStatus> {
    serde_json::from_value(job["queued"].clone()).ok()
}

fn format_partitions(job: &Value) -> String {
    let counts = &job["partitions"];
    format!(
        "{}/{}",
        json_cell(counts, "committed"),
        json_cell(counts, "total")
    )
}
