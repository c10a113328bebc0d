//! The admin requests that rewrite target rows: resyncs, table syncs and repairs.

use common::base::error_code::Code;
use common::spec::job::{JobSpec, RewriteOverrides};
use control::state::Command;
use proto::v1;
use serde::de::DeserializeOwned;
use tonic::Status;

use super::{AdminService, Reply, json_reply};
use crate::api::request_validation::{REPAIR_SPEC_BYTES_MAX, check_size, invalid_request};
use crate::shared_context::rejection_status;

impl AdminService {
    pub(super) async fn resync(&self, request: v1::JobRequest) -> Reply {
        let overrides = match request.options.as_slice() {
            [] => RewriteOverrides::default(),
            json => decode("options", json)?,
        };
        self.shared.confirm_leadership().await?;
        if self.is_group(&request.job) {
            return self.resync_group(&request.job, overrides).await;
        }
        let job = self.find_job(&request.job)?;
        self.shared
            .propose(Command::Resync { job, overrides })
            .await?;
        self.job_status_reply(job)
    }

    pub(super) async fn sync(&self, call: v1::JobRequest) -> Reply {
        check_size(call.options.len(), REPAIR_SPEC_BYTES_MAX)?;
        let request = decode("options", &call.options)?;
        self.shared.confirm_leadership().await?;
        let job = self.find_job(&call.job)?;
        self.shared
            .propose(Command::SyncTables { job, request })
            .await?;
        self.job_status_reply(job)
    }

    pub(super) async fn repair_owners(&self, request: v1::JobRequest) -> Reply {
        check_size(request.options.len(), REPAIR_SPEC_BYTES_MAX)?;
        let repair: JobSpec = decode("options", &request.options)?;
        self.shared.confirm_leadership().await?;
        let owners = self
            .shared
            .consensus
            .with_state(|state| state.repair_owners(&repair, &request.job));
        Ok(json_reply(&owners))
    }

    pub(super) async fn preview(&self, request: v1::GetJobRequest) -> Reply {
        self.shared.confirm_leadership().await?;
        let job = self.find_job(&request.job)?;
        let preview = self
            .shared
            .consensus
            .with_state(|state| state.resync_preview(job));
        Ok(json_reply(
            &preview.map_err(|rejected| rejection_status(&rejected))?,
        ))
    }
}

fn decode<T: DeserializeOwned>(field: &'static str, json: &[u8]) -> Result<T, Status> {
    proto::from_json(field, json).map_err(|error| invalid_request(Code::Usage, error.to_string()))
}
