//! Finds the CDC job that writes the tables of a repair, and has it sync them.
//!
//! The job is looked for in this user's state directories, and then on the cluster that the options
//! or the plan name. If it is elsewhere, the repair job finds its record on the target and stops.

use std::path::{Path, PathBuf};
use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::base::remedy::{RunMode, StepKind};
use common::protocol::table_sync::{SyncOutcome, SyncRequest};
use common::spec::job::JobSpec;
use common::verify::RepairOptions;
use connector_base::shared::connection::secrets::Secrets;
use control::state::{Phase, RepairOwner};
use tokio::time::sleep;

use crate::cli::{GlobalArgs, RepairArgs};
use crate::cluster_client::ClusterClient;
use crate::config::endpoint_url::quote;
use crate::config::repair_plan_file::RepairPlan;
use crate::embedded::cluster::EmbeddedCluster;
use crate::embedded::state_dir;
use crate::output::cluster_address_in_hints::set_cluster_address;
use crate::output::error::Result;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A CDC job between the databases of the repair.
pub struct Owner {
    pub status: RepairOwner,
    place: Place,
}

#[derive(Clone)]
enum Place {
    Cluster(Box<GlobalArgs>),
    /// The address of a running `sterna clone`.
    Process(String),
    /// The state directory of a `sterna clone` that has exited.
    Directory(PathBuf),
}

/// Returns the job that writes the repair's tables, or else any CDC job of its databases. `verified`
/// is the uid of the job beside which the plan was written, or empty.
pub async fn find(repair: &JobSpec, verified: &str, global: GlobalArgs) -> Result<Option<Owner>> {
    let mut owners = Vec::new();
    let dirs = state_dir::unfinished_dirs(|job| {
        job.uid == verified
            || job.spec.migrates_databases_of(repair)
            || job.spec.is_opposite_of(repair)
    });
    for dir in dirs {
        owners.extend(Box::pin(ask_directory(&dir, repair, verified)).await?);
    }
    let is_verified = |owner: &Owner| owner.status.uid.0 == verified;
    if global.specified_cluster().is_some() && !owners.iter().any(is_verified) {
        let client = ClusterClient::for_cluster(&global)?;
        match ask(&client, Place::Cluster(Box::new(global)), repair, verified).await {
            Ok(found) => owners.extend(found),
            Err(failure) if failure.code == Code::NoCoordinator || verified.is_empty() => {
                tracing::info!(%failure, "could not ask the cluster for its CDC jobs");
            }
            Err(failure) => return Err(failure),
        }
    }
    owners.sort_by_key(|owner| {
        (
            owner.status.writes_tables,
            is_verified(owner),
            owner.status.uid.0.clone(),
        )
    });
    owners.dedup_by_key(|owner| owner.status.uid.clone());
    match owners.as_slice() {
        [.., other, last] if other.status.writes_tables && !is_verified(last) => {
            let what = format!(
                "jobs {} and {} both replicate tables of the plan",
                other.status.job, last.status.job
            );
            let fix = "write one plan for each job: sterna verify -j JOB --plan repair.json";
            Err(Failure::new(Code::WrongState, what).fix(fix))
        }
        // A job that has ended says nothing about its successors on other clusters.
        _ => Ok(owners
            .pop()
            .filter(|owner| !matches!(owner.status.phase, Phase::Completed | Phase::Cancelled))),
    }
}

async fn ask(
    client: &ClusterClient,
    place: Place,
    repair: &JobSpec,
    verified: &str,
) -> Result<Vec<Owner>> {
    let found = client.repair_owners(repair, verified).await?;
    let owner = |status| Owner {
        status,
        place: place.clone(),
    };
    Ok(found.into_iter().map(owner).collect())
}

async fn ask_directory(dir: &Path, repair: &JobSpec, verified: &str) -> Result<Vec<Owner>> {
    // Without workers, the job does not continue.
    let data = state_dir::coordinator_dir(dir);
    match EmbeddedCluster::start(&data, 0, 0, Secrets::default(), None).await {
        Ok(embedded) => {
            let client = ClusterClient::new(&embedded.addresses())?;
            let found = ask(&client, Place::Directory(dir.to_owned()), repair, verified).await;
            embedded.stop().await;
            found
        }
        Err(failure) if failure.code == Code::StateDirBusy => {
            let address = state_dir::published_address(dir).ok_or(failure)?;
            let client = ClusterClient::new(std::slice::from_ref(&address))?;
            ask(&client, Place::Process(address), repair, verified).await
        }
        Err(failure) => Err(failure),
    }
}

impl Owner {
    /// Returns whether the job is applying changes now.
    pub fn is_streaming(&self) -> bool {
        self.status.writes_tables
            && self.status.is_streaming
            && !matches!(self.place, Place::Directory(_))
    }

    /// Fails unless the job can sync the tables now, or has no changes left to apply.
    pub fn ensure_ready(&self) -> Result<()> {
        let job = &self.status.job;
        set_cluster_address(match &self.place {
            Place::Cluster(global) => Some(global.cluster().join(",")),
            Place::Process(address) => Some(address.clone()),
            Place::Directory(_) => None,
        });
        if let Some(refusal) = &self.status.refusal {
            return Err(refusal.clone());
        }
        let (state, fix) = match &self.place {
            _ if self.status.phase == Phase::Failed => return Ok(()),
            Place::Directory(dir) => (
                "is not running",
                format!(
                    "start the job's `sterna clone` command again; its state directory is {}",
                    quote(&dir.to_string_lossy())
                ),
            ),
            _ if self.status.is_paused => ("is paused", format!("sterna resume -j {job}")),
            _ => return Ok(()),
        };
        let what = format!(
            "job {job} replicates tables of the plan but {state}, so it could write repaired rows a second time"
        );
        Err(Failure::new(Code::WrongState, what)
            .fix(fix)
            .fix("then repeat the repair"))
    }

    pub fn request(
        &self,
        plan: &RepairPlan,
        options: &RepairOptions,
        args: &RepairArgs,
    ) -> SyncRequest {
        let ranges = plan.requested_ranges(&self.status.keyed_repairs);
        let mut request =
            SyncRequest::new(ranges, options.only.clone(), args.rewrite.overrides(false));
        request.repairs_schema = args.schema;
        request
    }

    /// Has the job sync the requested ranges. A failed `sterna clone` runs in this process meanwhile.
    pub async fn sync(
        &mut self,
        repair: &JobSpec,
        request: &SyncRequest,
        (workers, slots): (u32, u32),
        secrets: &Secrets,
    ) -> Result<SyncOutcome> {
        let mut embedded = None;
        let client = match &self.place {
            Place::Cluster(global) => ClusterClient::for_cluster(global)?,
            Place::Process(address) => ClusterClient::new(std::slice::from_ref(address))?,
            Place::Directory(dir) => {
                let data = state_dir::coordinator_dir(dir);
                let starting = EmbeddedCluster::start(&data, workers, slots, secrets.clone(), None);
                ClusterClient::new(&embedded.insert(Box::pin(starting).await?).addresses())?
            }
        };
        let outcome = Box::pin(self.request_and_wait(&client, repair, request)).await;
        if let Some(embedded) = embedded {
            // The job may have ended.
            let _ = client.set_intent(&self.status.job, "pause").await;
            embedded.stop().await;
        }
        outcome
    }

    async fn request_and_wait(
        &mut self,
        client: &ClusterClient,
        repair: &JobSpec,
        request: &SyncRequest,
    ) -> Result<SyncOutcome> {
        client.sync_tables(&self.status.job, request).await?;
        loop {
            sleep(POLL_INTERVAL).await;
            let uid = self.status.uid.clone();
            let found = client.repair_owners(repair, &uid.0).await;
            let found = found.map_err(|mut failure| {
                failure
                    .what
                    .push_str("; the job has accepted the repair, and may have changed rows");
                failure.fix("start the job again if it has stopped; it then finishes the repair")
            })?;
            let Some(status) = found.into_iter().find(|status| status.uid == uid) else {
                let what = format!(
                    "job {} no longer replicates to this target",
                    self.status.job
                );
                return Err(Failure::new(Code::WrongState, what));
            };
            self.status = status;
            let outcome = self.status.outcome.take().unwrap_or_default();
            let is_over = outcome.is_finished || self.status.phase.is_ended();
            match outcome.failure {
                Some(failure) if is_over => return Err(advise_repair_options(failure, repair)),
                _ if is_over => return Ok(outcome),
                _ => {}
            }
        }
    }
}

/// Replaces the job's advice to override a safeguard with a resync.
fn advise_repair_options(mut failure: Failure, repair: &JobSpec) -> Failure {
    let flag = match failure.code {
        Code::TargetActive => "--allow-mass-delete",
        Code::StateDirFull => "--no-save-rows",
        Code::TargetRejected | Code::ReplayMismatch => {
            return failure.fix("if a unique value has moved, repeat the repair without --only");
        }
        _ => return failure,
    };
    let mut remedies = failure.remedies();
    let overrides = remedies.extract_if(.., |remedy| remedy.kind() == StepKind::Override);
    if overrides.count() > 0 {
        remedies.extend(repair.override_advice("to discard these rows", flag));
        failure.set_remedies(remedies, RunMode::Cluster);
    }
    failure
}
