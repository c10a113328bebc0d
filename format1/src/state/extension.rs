//! The commands that [`Command`] cannot hold, because its variants are released, and the job data
//! that they give to workers.

use serde::{Deserialize, Serialize};

use super::{Applied, Command, Intent, Rejected, State};
use crate::base::id::{JobId, JobUid};
use crate::protocol::table_sync::SyncRequest;
use crate::spec::job::{JobSpec, JobSpecExtension, RewriteOverrides};
use crate::throttle::ThrottleSettings;

/// Any command of the replicated state.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub enum ExtendedCommand {
    Released(Box<Command>),
    SubmitJob {
        uid: JobUid,
        spec: Box<JobSpec>,
        extension: Box<JobSpecExtension>,
    },
    Resync {
        job: JobId,
        overrides: RewriteOverrides,
    },
    SyncTables {
        job: JobId,
        request: SyncRequest,
    },
    RevokeUser {
        name: String,
    },
    /// Start a group, or change the members and patterns of an unfinished one. Existing members keep
    /// their options.
    SubmitGroup {
        members: Vec<(JobUid, JobSpec, JobSpecExtension)>,
    },
    /// Pause, resume or cancel all unfinished members of a group.
    SetGroupIntent {
        name: String,
        intent: Intent,
    },
    /// Give all unfinished members these settings. The first one must still have those of `before`.
    SetGroupThrottle {
        name: String,
        throttle: Box<ThrottleSettings>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        before: Option<Box<ThrottleSettings>>,
    },
    ResyncGroup {
        name: String,
        overrides: RewriteOverrides,
    },
    ReloadGroup {
        name: String,
        tables: Vec<String>,
    },
}

impl From<Command> for ExtendedCommand {
    fn from(command: Command) -> ExtendedCommand {
        ExtendedCommand::Released(Box::new(command))
    }
}

impl State {
    pub(super) fn apply_extended(&mut self, command: ExtendedCommand) -> Result<Applied, Rejected> {
        match command {
            ExtendedCommand::Released(command) => self.apply(*command),
            ExtendedCommand::SubmitJob {
                uid,
                spec,
                extension,
            } => self.submit_single_job(uid, *spec, *extension),
            ExtendedCommand::SubmitGroup { members } => self.submit_group(members),
            ExtendedCommand::SetGroupIntent { name, intent } => {
                self.set_group_intent(&name, intent)
            }
            ExtendedCommand::SetGroupThrottle {
                name,
                throttle,
                before,
            } => self.set_group_throttle(&name, &throttle, before.as_deref()),
            ExtendedCommand::ResyncGroup { name, overrides } => self.resync_group(&name, overrides),
            ExtendedCommand::ReloadGroup { name, tables } => self.reload_group(&name, &tables),
            ExtendedCommand::Resync { job, overrides } => self.request_resync_with(job, overrides),
            ExtendedCommand::SyncTables { job, request } => self.request_sync(job, request),
            ExtendedCommand::RevokeUser { name } => {
                self.revoke_user(name);
                Ok(Applied::Done)
            }
        }
    }
}
