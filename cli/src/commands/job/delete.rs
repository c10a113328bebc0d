//! `sterna delete`: removes a finished job from the cluster's state.

use proto::v1;
use serde_json::Value;

use crate::cli::{DeleteArgs, GlobalArgs};
use crate::cluster_client::{AdminStub, ClusterClient, decode_reply};
use crate::output;
use crate::output::error::Result;

pub async fn run(args: DeleteArgs, client: &ClusterClient, global: &GlobalArgs) -> Result<u8> {
    let request = v1::DeleteJobRequest {
        job: args.job.job,
        force: args.force,
    };
    let reply = client
        .call_raw(async |mut admin: AdminStub| admin.delete_job(request.clone()).await)
        .await?;
    output::print_result(
        global,
        &decode_reply::<Value>(&reply)?,
        &format!("job/{} deleted", request.job),
    )?;
    output::print_note(
        global.quiet,
        "applying its job file again would run the job again",
    );
    Ok(0)
}
