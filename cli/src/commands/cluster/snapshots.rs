//! `sterna operator snapshot`: saves the cluster's state to a file, and restores it into a new cluster.

use std::path::Path;

use common::base::error_code::Code;
use common::base::failure_json::API_VERSION;
use coordinator::raft::snapshot_file;
use proto::v1;
use serde_json::{Value, json};

use crate::cli::{GlobalArgs, SnapshotCommand};
use crate::cluster_client::{AdminStub, ClusterClient, decode_reply};
use crate::output::error::{Result, io_failure};
use crate::{output, private_files};

pub async fn run(command: SnapshotCommand, global: &GlobalArgs) -> Result<()> {
    match command {
        SnapshotCommand::Save { file, data_dir } => save(&file, data_dir.as_deref(), global).await,
        SnapshotCommand::Restore { file } => restore(&file, global).await,
    }
}

async fn save(file: &Path, data_dir: Option<&Path>, global: &GlobalArgs) -> Result<()> {
    let data = match data_dir {
        Some(dir) => snapshot_file::from_state_directory(dir)?,
        None => {
            let client = ClusterClient::for_cluster(global)?;
            client
                .call_raw(async |mut admin: AdminStub| admin.save_snapshot(v1::Empty {}).await)
                .await?
                .data
        }
    };
    let state = snapshot_file::decode(&data)?;
    private_files::write(file, &data)
        .map_err(|error| io_failure(Code::Usage, file.display(), &error))?;
    let (file, jobs, changed_at) = (
        file.display().to_string(),
        state.jobs().count(),
        state.now(),
    );
    let text = format!(
        "saved {file}: jobs: {jobs}, last change: {}",
        output::format_timestamp(changed_at.0)
    );
    let saved = json!({ "api_version": API_VERSION, "file": file, "jobs": jobs, "changed_at_ms": changed_at });
    output::print_result(global, &saved, &text)
}

async fn restore(file: &Path, global: &GlobalArgs) -> Result<()> {
    let data =
        std::fs::read(file).map_err(|error| io_failure(Code::Usage, file.display(), &error))?;
    let (client, request) = (
        ClusterClient::for_cluster(global)?,
        v1::ClusterSnapshot { data },
    );
    let reply = client
        .call_raw(async |mut admin: AdminStub| admin.restore_snapshot(request.clone()).await)
        .await?;
    output::print_result(
        global,
        &decode_reply::<Value>(&reply)?,
        &format!("restored {}", file.display()),
    )?;
    output::print_note(
        global.quiet,
        "workers now compare each unfinished job with its databases; it then stays paused, or fails if it is outdated\n\
         tokens were not restored; revoke again any certificate that was revoked after the snapshot\n\
         next: sterna jobs, then sterna resume -j JOB",
    );
    Ok(())
}
