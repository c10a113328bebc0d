//! `sterna operator slot`: lists and drops Sterna's replication slots on a source.
//!
//! The command connects directly to the source, so it works for orphaned slots. It refuses to drop
//! the slot of a resumable job found in this user's state directories or in the specified cluster.

use common::base::error_code::{Code, Failure};
use common::base::failure_json::API_VERSION;
use control::state::Phase;
use worker::replication_slot_admin;

use crate::cli::{GlobalArgs, OutputFormat, SlotCommand};
use crate::cluster_client::ClusterClient;
use crate::config::{endpoint_url, job_builder};
use crate::embedded::state_dir::{self, StateDirMetadata};
use crate::output;
use crate::output::error::Result;

pub async fn run(command: SlotCommand, global: &GlobalArgs) -> Result<u8> {
    match command {
        SlotCommand::List { source } => print_slots(&source, global).await?,
        SlotCommand::Drop { source, name } => {
            let (endpoint, secrets) = job_builder::parse_source(&source)?;
            require_orphaned(&name, global).await?;
            let dropped = replication_slot_admin::drop(&endpoint, &secrets, &name).await;
            dropped.map_err(|error| error.failure)?;
            output::print_line(&format!("slot/{name} dropped"))?;
        }
    }
    Ok(0)
}

/// Returns an error that names the job if a resumable job still needs the replication slot.
async fn require_orphaned(name: &str, global: &GlobalArgs) -> Result<()> {
    let uid = name.trim_start_matches("sterna_");
    let refused = |owner: String, give_up: String| {
        let what = format!("{owner} can still be resumed and needs replication slot {name}");
        let given_up = format!("to cancel the job and drop the replication slot: {give_up}");
        Err(Failure::new(Code::WrongState, what).fix(given_up))
    };
    let of_job = state_dir::find_by_uid(uid);
    // A completed job no longer needs its slot; it left the slot for incremental backups.
    let is_over =
        |known: &StateDirMetadata| known.submitted.as_ref().is_some_and(|job| job.reported);
    if let Some((dir, known)) = of_job.filter(|(_, known)| !is_over(known)) {
        let (source, target) = (&known.source, &known.target);
        let option = state_dir::state_dir_option(&dir, &known);
        let (from, to) = (endpoint_url::quote(source), endpoint_url::quote(target));
        let give_up = if known.is_group() {
            "add --cancel to the `sterna clone` command of its group".to_owned()
        } else {
            format!("sterna clone {from} {to}{option} --cancel")
        };
        let refused = refused(format!("the copy of {source} to {target}"), give_up);
        let lost = format!(
            "or delete the job's state directory {}, after which the job cannot be resumed",
            dir.display()
        );
        return refused.map_err(|failure| failure.fix(lost));
    }
    if global.specified_cluster().is_none() {
        return Ok(());
    }
    let client = ClusterClient::for_cluster(global)?;
    for line in client.jobs().await?.jobs {
        let is_over = matches!(line.phase, Phase::Completed | Phase::Cancelled);
        if !is_over && client.job_status(&line.job).await?.uid == uid {
            let give_up = format!("sterna cancel -j {}", line.job);
            return refused(format!("job {}", line.job), give_up);
        }
    }
    Ok(())
}

async fn print_slots(source: &str, global: &GlobalArgs) -> Result<()> {
    let (endpoint, secrets) = job_builder::parse_source(source)?;
    let found = replication_slot_admin::list(&endpoint, &secrets).await;
    let found = found.map_err(|error| error.failure)?;
    if global.output == OutputFormat::Json {
        let line = |slot: &connector_base::CdcResource| {
            serde_json::json!({
                "name": slot.name, "job_uid": slot.job.0, "in_use": slot.in_use,
                "log_bytes": slot.bytes,
            })
        };
        let slots: Vec<_> = found.iter().map(line).collect();
        return output::print_json(
            &serde_json::json!({"api_version": API_VERSION, "slots": slots}),
        );
    }
    if found.is_empty() {
        output::print_note(
            global.quiet,
            "the source has no replication slots created by Sterna",
        );
        return Ok(());
    }
    let rows = found.iter().map(|slot| {
        let used = if slot.in_use { "yes" } else { "-" };
        vec![
            slot.name.clone(),
            used.to_owned(),
            output::format_bytes(slot.bytes),
        ]
    });
    output::print_line(&output::render_table(
        &["NAME", "IN USE", "#RETAINED WAL"],
        rows.collect(),
    ))
}
