//! Creates and removes the scratch databases of a live drill. Removal needs only a database's name,
//! so the same code cleans up after a scenario, after Ctrl-C and after a drill that was killed.

use std::path::Path;

use cli::{DrillRunArgs, Result, member_uid};
use common::base::error_code::Failure;
use common::base::id::{JobUid, TaskNo};
use common::cutover::Side;
use common::plan::child_job_names::child_job_uid;
use common::spec::group::{GroupKind, GroupMember};
use common::spec::job::Endpoint;
use connector_base::shared::connection::pool;
use connector_base::shared::connection::scratch_database::{
    CLAIM_LENGTH, ScratchServer, scratch_job, scratch_name,
};
use worker::task::{BEYOND_JOB, remove_job};

use super::SIDES;
use super::layout::{GROUP_NAME, Layout, LiveDatabases, with_database};
use crate::databases::{Databases, file_path};
use crate::target_cleanup::{ATTEMPTS, RETRY_DELAY};

/// The highest job number in a scenario's cluster, per member. Each attempt to switch and each
/// verification adds one job.
const JOBS_MAX: u64 = 8;

/// The scratch databases of one scenario.
pub struct Scratch<'a> {
    /// The user's databases, which serve only to log in.
    servers: &'a Databases,
    /// The databases on each server, with the session that marks them as in use.
    created: Vec<(Side, Vec<String>, Box<dyn ScratchServer>)>,
}

impl<'a> Scratch<'a> {
    pub fn new(servers: &'a Databases) -> Scratch<'a> {
        let created = Vec::new();
        Scratch { servers, created }
    }

    /// Creates the databases of `job`. Those that are files go in `dir`.
    pub async fn create(
        &mut self,
        job: &JobUid,
        layout: Layout,
        dir: &Path,
    ) -> Result<LiveDatabases> {
        let sources = self.create_side(job, layout, Side::Source, dir).await?;
        let targets = self.create_side(job, layout, Side::Target, dir).await?;
        let mut first = self.servers.clone();
        (first.spec.source, first.spec.target) = (sources[0].clone(), targets[0].clone());
        Ok(LiveDatabases {
            layout,
            first,
            endpoints: [sources, targets],
        })
    }

    async fn create_side(
        &mut self,
        job: &JobUid,
        layout: Layout,
        side: Side,
        dir: &Path,
    ) -> Result<Vec<Endpoint>> {
        let endpoint = self.servers.endpoint(side);
        if file_path(endpoint).is_some() {
            let scheme = endpoint.url.split(':').next().unwrap_or_default();
            let url = format!("{scheme}:{}/{side}.db", dir.display());
            return Ok(vec![Endpoint::new(&url)]);
        }
        // The databases of a server keep their names, and the group creates all but the first.
        let is_moved = matches!(layout, Layout::Server(_)) && !side.is_source();
        let named_after = if is_moved { Side::Source } else { side };
        let indexes = 0..layout.databases(side);
        let names = Vec::from_iter(indexes.map(|index| scratch_name(job, named_after, index)));
        let refused = |error: connector_base::Error| {
            let what = format!(
                "cannot create a scratch database on the {side}: {}",
                error.failure.what
            );
            let failure = Failure::new(error.failure.code, what)
                .fix("allow the account to create databases; see docs/guides/fault-drills.md");
            if is_moved {
                failure.fix("with --databases, name two different servers")
            } else {
                failure
            }
        };
        let mut server = connect(self.servers, side).await?;
        server.create_database(&names[0]).await.map_err(refused)?;
        let mut result = Ok(());
        for name in &names[1..] {
            if !is_moved && result.is_ok() {
                result = server.create_database(name).await;
            }
        }
        self.created.push((side, names.clone(), server));
        result.map_err(refused)?;
        names
            .iter()
            .map(|name| with_database(endpoint, name))
            .collect()
    }

    /// Drops the databases. The drill's workers must have exited.
    pub async fn remove(self) -> Result<()> {
        let mut result = Ok(());
        for (side, names, _claim) in self.created {
            for name in names {
                result = result.and(remove_database(self.servers, side, &name).await);
            }
        }
        result
    }
}

/// Drops the scratch databases of drills that are not running, and returns their names.
pub async fn remove_abandoned(servers: &Databases) -> Result<Vec<String>> {
    let mut removed = Vec::new();
    for side in SIDES {
        if file_path(servers.endpoint(side)).is_some() {
            continue;
        }
        let names = connect(servers, side).await?.unclaimed_databases().await;
        for name in names.map_err(|error| error.failure)? {
            if scratch_job(&name).is_ok() {
                remove_database(servers, side, &name).await?;
                removed.push(name);
            }
        }
    }
    Ok(removed)
}

async fn connect(servers: &Databases, side: Side) -> Result<Box<dyn ScratchServer>> {
    let connector = servers.open(servers.endpoint(side))?;
    connector
        .scratch_server()
        .await
        .map_err(|error| error.failure)
}

/// Retries, because the server may not have noticed yet that a killed worker's sessions have ended.
async fn remove_database(servers: &Databases, side: Side, name: &str) -> Result<()> {
    let mut attempt = 0;
    loop {
        attempt += 1;
        // A replication slot must not stay because the metadata could not be removed.
        if let Err(failure) = Box::pin(remove_jobs(servers, side, name, attempt)).await {
            tracing::warn!(%failure, name, "cannot remove the metadata of a drill's jobs");
        }
        pool::close_all().await;
        let dropped = match connect(servers, side).await {
            Ok(mut server) => server
                .drop_database(name)
                .await
                .map_err(|error| error.failure),
            Err(failure) => Err(failure),
        };
        match dropped {
            Ok(()) => return Ok(()),
            Err(_) if attempt < ATTEMPTS => tokio::time::sleep(RETRY_DELAY).await,
            Err(failure) => {
                let what = format!("cannot drop {name} on the {side}: {}", failure.what);
                return Err(
                    Failure::new(failure.code, what).fix("sterna drill clean SOURCE TARGET")
                );
            }
        }
    }
}

/// Removes the jobs' prepared transactions, and their metadata, which may be outside the database.
async fn remove_jobs(servers: &Databases, side: Side, name: &str, attempt: u32) -> Result<()> {
    let database = servers.open(&with_database(servers.endpoint(side), name)?)?;
    let mut server = connect(servers, side).await?;
    let removing = async {
        let main = scratch_job(name)?;
        let reverse = (2..=JOBS_MAX).map(|number| child_job_uid(&main, number));
        let prepared = database.writable()?.prepared().await?;
        let mut present = server.jobs_with_metadata().await?;
        present.extend(prepared.iter().map(|txn| txn.job.clone()));
        let mut jobs = group_jobs(&main, name);
        jobs.retain(|job| present.contains(job));
        // Only a group has databases with a number.
        if name.len() == CLAIM_LENGTH {
            jobs.push(main.clone());
            jobs.extend(reverse);
        }
        for job in jobs {
            remove_job(&*database, &job, TaskNo(BEYOND_JOB + attempt), &prepared).await?;
        }
        Ok::<(), connector_base::Error>(())
    };
    removing.await.map_err(|error| error.failure)
}

/// Returns every uid that the group's jobs in a database can have, reverse jobs included.
fn group_jobs(group: &JobUid, database: &str) -> Vec<JobUid> {
    let count = DrillRunArgs::MEMBERS_MAX as u64;
    let shards = (0..count).map(|index| index.to_string());
    let mut jobs = Vec::new();
    for label in shards.chain([database.to_owned()]) {
        let kind = GroupKind::Server(Default::default());
        let name = GroupMember::new(GROUP_NAME.to_owned(), 0, vec![label], kind).job_name(0);
        let member = JobUid(member_uid(&group.0, &name));
        jobs.extend((2..=JOBS_MAX * count).map(|number| child_job_uid(&member, number)));
        jobs.push(member);
    }
    jobs
}
