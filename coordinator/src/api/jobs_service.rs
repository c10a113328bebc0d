//! The gRPC calls for job options that the admin API would ignore.

use common::base::error_code::Code;
use common::base::limits::MESSAGE_BYTES_MAX;
use common::spec::job::JobSpec;
use control::state::Command;
use proto::v1;
use proto::v1::jobs_client::JobsClient;
use serde::de::DeserializeOwned;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::admin_service::{AdminService, Reply, json_reply};
use super::leader_forwarding::{LeaderRouter, routed};
use super::request_validation::{
    REPAIR_SPEC_BYTES_MAX, admit_extension, check_size, invalid_request,
};
use crate::shared_context::{CoordinatorContext, rejection_status};

/// Implements `sterna.v1.Jobs`.
pub(crate) struct JobsService {
    shared: CoordinatorContext,
    router: LeaderRouter,
    admin: AdminService,
}

fn leader_client(channel: Channel) -> JobsClient<Channel> {
    JobsClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

#[tonic::async_trait]
impl v1::jobs_server::Jobs for JobsService {
    async fn submit_job(&self, request: Request<v1::SubmitJobRequest>) -> Reply {
        routed!(audited self, request, submit, submit_job)
    }

    async fn submit_group(&self, request: Request<v1::SubmitGroupRequest>) -> Reply {
        routed!(audited self, request, submit_members, submit_group)
    }

    async fn resync_job(&self, request: Request<v1::JobRequest>) -> Reply {
        routed!(audited self, request, resync, resync_job)
    }

    async fn get_resync_preview(&self, request: Request<v1::GetJobRequest>) -> Reply {
        routed!(self, request, preview, get_resync_preview)
    }

    async fn get_repair_owners(&self, request: Request<v1::JobRequest>) -> Reply {
        routed!(self, request, repair_owners, get_repair_owners)
    }

    async fn sync_tables(&self, request: Request<v1::JobRequest>) -> Reply {
        routed!(audited self, request, sync, sync_tables)
    }
}

impl JobsService {
    pub fn new(shared: CoordinatorContext) -> JobsService {
        JobsService {
            router: LeaderRouter::new(shared.clone()),
            admin: AdminService::new(shared.clone()),
            shared,
        }
    }

    async fn submit(&self, request: v1::SubmitJobRequest) -> Reply {
        let extension = admit_extension(&request.spec)?;
        self.admin.submit_with(request, extension).await
    }

    async fn submit_members(&self, request: v1::SubmitGroupRequest) -> Reply {
        self.admin.submit_members(request).await
    }

    async fn resync(&self, request: v1::JobRequest) -> Reply {
        let overrides = decode("options", &request.options)?;
        self.shared.confirm_leadership().await?;
        if self.admin.is_group(&request.job) {
            return self.admin.resync_group(&request.job, overrides).await;
        }
        let job = self.admin.find_job(&request.job)?;
        self.shared
            .propose(Command::Resync { job, overrides })
            .await?;
        self.admin.job_status_reply(job)
    }

    async fn sync(&self, call: v1::JobRequest) -> Reply {
        check_size(call.options.len(), REPAIR_SPEC_BYTES_MAX)?;
        let request = decode("options", &call.options)?;
        self.shared.confirm_leadership().await?;
        let job = self.admin.find_job(&call.job)?;
        self.shared
            .propose(Command::SyncTables { job, request })
            .await?;
        self.admin.job_status_reply(job)
    }

    async fn repair_owners(&self, request: v1::JobRequest) -> Reply {
        check_size(request.options.len(), REPAIR_SPEC_BYTES_MAX)?;
        let repair: JobSpec = decode("options", &request.options)?;
        self.shared.confirm_leadership().await?;
        let owners = self
            .shared
            .consensus
            .with_state(|state| state.repair_owners(&repair, &request.job));
        Ok(json_reply(&owners))
    }

    async fn preview(&self, request: v1::GetJobRequest) -> Reply {
        self.shared.confirm_leadership().await?;
        let job = self.admin.find_job(&request.job)?;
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
