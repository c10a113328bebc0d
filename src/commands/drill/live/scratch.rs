//! Creates and removes the scratch databases of a live drill. Removal needs only a database's name,
//! so the same code cleans up after a scenario, after Ctrl-C and after a drill that was killed.

use std::path::Path;

use common::base::error_code::{Code, Failure};
use common::base::id::{JobUid, TaskNo};
use common::cutover::Side;
use common::engine::server_url::ServerUrl;
use common::spec::job::Endpoint;
use common::state::child_job_uid;
use connector_base::shared::connection::pool;
use connector_base::shared::connection::scratch_database::{
    ScratchServer, scratch_job, scratch_name,
};

use super::SIDES;
use crate::commands::drill::databases::{Databases, file_path};
use crate::commands::drill::target_cleanup::{ATTEMPTS, BEYOND_JOB, RETRY_DELAY, remove_job};
use crate::output::error::Result;

/// The highest job number in a scenario's cluster. Each attempt to switch adds one job.
const JOBS_MAX: u64 = 6;

/// The scratch databases of one scenario.
pub struct Scratch<'a> {
    /// The user's databases, which serve only to log in.
    servers: &'a Databases,
    /// Each database on a server, with the session that marks it as in use.
    created: Vec<(Side, String, Box<dyn ScratchServer>)>,
}

impl<'a> Scratch<'a> {
    pub fn new(servers: &'a Databases) -> Scratch<'a> {
        let created = Vec::new();
        Scratch { servers, created }
    }

    /// Creates both databases of `job`. Those that are files go in `dir`.
    pub async fn create(&mut self, job: &JobUid, dir: &Path) -> Result<Databases> {
        let mut databases = self.servers.clone();
        databases.spec.source = self.create_side(job, Side::Source, dir).await?;
        databases.spec.target = self.create_side(job, Side::Target, dir).await?;
        Ok(databases)
    }

    async fn create_side(&mut self, job: &JobUid, side: Side, dir: &Path) -> Result<Endpoint> {
        let endpoint = self.servers.endpoint(side);
        if file_path(endpoint).is_some() {
            let scheme = endpoint.url.split(':').next().unwrap_or_default();
            return Ok(Endpoint::new(&format!(
                "{scheme}:{}/{side}.db",
                dir.display()
            )));
        }
        let name = scratch_name(job, side);
        let mut server = connect(self.servers, side).await?;
        server.create_database(&name).await.map_err(|error| {
            let what = format!(
                "cannot create a scratch database on the {side}: {}",
                error.failure.what
            );
            Failure::new(error.failure.code, what)
                .fix("allow the account to create databases; see docs/guides/fault-drills.md")
        })?;
        let endpoint = with_database(endpoint, &name);
        self.created.push((side, name, server));
        endpoint
    }

    /// Drops the databases. The drill's workers must have exited.
    pub async fn remove(self) -> Result<()> {
        let mut result = Ok(());
        for (side, name, _claim) in self.created {
            result = result.and(remove_database(self.servers, side, &name).await);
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

fn with_database(server: &Endpoint, name: &str) -> Result<Endpoint> {
    let invalid = || Failure::new(Code::Usage, "the URL does not name a database server");
    Ok(Endpoint {
        url: ServerUrl::parse(&server.url)
            .ok_or_else(invalid)?
            .with_database(name),
        password: server.password.clone(),
    })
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
    let removing = async {
        let main = scratch_job(name)?;
        let reverse = (2..=JOBS_MAX).map(|number| child_job_uid(&main, number));
        let prepared = database.writable()?.prepared().await?;
        for job in [main.clone()].into_iter().chain(reverse) {
            remove_job(&*database, &job, TaskNo(BEYOND_JOB + attempt), &prepared).await?;
        }
        Ok::<(), connector_base::Error>(())
    };
    removing.await.map_err(|error| error.failure)
}
