//! The source and target of a drill: their job, their plan, and the workers' access to them.

use std::path::Path;

use cli::{Result, io_failure, parse_endpoint, password_variable};
use common::base::error_code::{Code, Failure};
use common::base::limits::PARTITION_BYTES;
use common::cutover::Side;
use common::engine::server_url::is_host_list;
use common::plan::{Plan, build_plan};
use common::spec::job::{Endpoint, FollowMode, JobSpec, SecretRef};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Connector, Role};
use secrecy::SecretString;
use serde_json::json;
use url::Url;
use worker::preflight::plan_preview;

use super::local_cluster::{WORKER_SLOTS, WORKERS, WorkerSetup};
use super::relay::Relay;

/// The number of partitions to aim for, so that a fault finds some committed, some in flight and
/// some waiting.
const PARTITIONS_WANTED: u64 = 24;
const PARTITION_BYTES_MIN: u64 = 64 << 10;
const DEFAULT_PORTS: [(&str, u16); 3] = [("postgres", 5432), ("mysql", 3306), ("mariadb", 3306)];
/// URL options that override the host or port, so that a connection would bypass a relay.
const ADDRESS_OPTIONS: [&str; 4] = ["host", "hostaddr", "port", "socket"];

#[derive(Clone)]
pub struct Databases {
    /// The job as this process runs it, with direct connections and in-process passwords.
    pub spec: JobSpec,
    secrets: Secrets,
    passwords: Vec<(String, SecretString)>,
}

/// The relays between the workers and the database servers, by role.
pub type DatabaseRelays = Vec<(&'static str, Relay)>;

impl Databases {
    /// Parses both URLs and looks up their passwords as `sterna clone` does. Opens no connection.
    pub fn from_urls(source: &str, target: &str) -> Result<Databases> {
        let (mut secrets, mut passwords) = (Secrets::default(), Vec::new());
        let mut parse = |role: &str, url: &str| {
            let parsed = parse_endpoint(role, url)?;
            if parsed.endpoint.is_archive() {
                let what = format!("the {role} of a drill must be a database, not an archive");
                return Err(Failure::new(Code::Usage, what));
            }
            if let Some(password) = parsed.password {
                secrets.insert(role, password.clone());
                passwords.push((password_variable(role), password));
            }
            Ok(parsed.endpoint)
        };
        let mut spec = JobSpec::new("drill", parse("source", source)?, parse("target", target)?);
        // CDC would create a replication slot or triggers on the source.
        spec.follow = FollowMode::Off;
        Ok(Databases {
            spec,
            secrets,
            passwords,
        })
    }

    pub fn source(&self) -> Result<Box<dyn Connector>> {
        self.open(&self.spec.source)
    }

    pub fn target(&self) -> Result<Box<dyn Connector>> {
        self.open(&self.spec.target)
    }

    pub fn endpoint(&self, side: Side) -> &Endpoint {
        match side {
            Side::Source => &self.spec.source,
            Side::Target => &self.spec.target,
        }
    }

    pub fn open(&self, endpoint: &Endpoint) -> Result<Box<dyn Connector>> {
        worker::connector::open(endpoint, &self.secrets).map_err(|error| error.failure)
    }

    /// Runs the job's preflight checks, requires an empty target, and returns the job's plan.
    /// Changes nothing.
    pub async fn plan(&self) -> Result<Plan> {
        let slots = WORKERS.len() as u32 * WORKER_SLOTS;
        let preview = Box::pin(plan_preview::preview(&self.spec, &self.secrets, slots)).await;
        let preview = preview.map_err(|error| error.failure)?;
        let target = self.target()?.inspect(Role::Target, &self.spec).await;
        let tables = target.map_err(|error| error.failure)?.tables;
        if !tables.is_empty() {
            let names = Vec::from_iter(tables.iter().map(|table| table.full_name()));
            return Err(occupied_target_failure(&format_name_list(&names)));
        }
        match preview.problems.into_iter().next() {
            Some(problem) if problem.code == Code::TargetNotEmpty => {
                Err(occupied_target_failure(&problem.what))
            }
            Some(problem) => Err(problem),
            None => build_plan(preview.catalog, &self.spec, 0, slots),
        }
    }

    /// Chooses the partition size for the amount of data in `plan`.
    pub fn size_partitions(&mut self, plan: &Plan) {
        let bytes = plan.tables.iter().map(|table| table.source.bytes_estimate);
        let size = bytes.sum::<u64>() / PARTITIONS_WANTED;
        let size = size.clamp(PARTITION_BYTES_MIN, PARTITION_BYTES);
        self.spec.partition_bytes = size;
        self.spec.bucket_bytes = size / 4;
        self.spec.split_bytes_min = size;
    }

    /// Returns the job with its connections through those of `relays` that exist.
    pub fn relayed_spec(&self, relays: &DatabaseRelays) -> JobSpec {
        let mut spec = self.spec.clone();
        for (role, endpoint) in [("source", &mut spec.source), ("target", &mut spec.target)] {
            if let Some((_, relay)) = relays.iter().find(|(relayed, _)| *relayed == role) {
                *endpoint = through_relay(endpoint, relay);
            }
        }
        spec
    }

    /// Makes the jobs take their passwords from the workers' environment. Returns the workers' setup,
    /// with a policy file in `dir` that starts with `rules`.
    ///
    /// Any local user can submit a job to the cluster. The policy keeps such a job from sending the
    /// passwords to another server, and from using files in other directories.
    pub fn for_workers(
        &self,
        jobs: Vec<&mut JobSpec>,
        dir: &Path,
        mut rules: String,
    ) -> Result<WorkerSetup> {
        let slots = WORKER_SLOTS * jobs.len() as u32;
        let endpoints = jobs
            .into_iter()
            .flat_map(|job| [("source", &mut job.source), ("target", &mut job.target)]);
        for (role, endpoint) in endpoints {
            let (url, variable) = (json!(endpoint.url), password_variable(role));
            rules += &match (file_path(endpoint), &endpoint.password) {
                (Some(file), _) => format!("directory {}\n", json!(file.parent())),
                (None, Some(_)) => format!("secret env {variable} to {url}\n"),
                (None, None) => format!("database {url}\n"),
            };
            endpoint.password = endpoint.password.take().map(|_| SecretRef::Env(variable));
        }
        let policy = dir.join("worker.policy");
        std::fs::write(&policy, rules)
            .map_err(|error| io_failure(Code::Internal, policy.display(), &error))?;
        Ok(WorkerSetup {
            dir: dir.to_owned(),
            policy,
            passwords: self.passwords.clone(),
            slots,
        })
    }

    /// Starts a relay to each database that can be reached through one. That excludes files, Unix
    /// sockets, and servers whose certificates must match the host name.
    pub async fn start_relays(&self) -> Result<DatabaseRelays> {
        let mut relays = Vec::new();
        for (role, endpoint) in [("source", &self.spec.source), ("target", &self.spec.target)] {
            let Some(server) = tcp_address(endpoint) else {
                continue;
            };
            let relay = Relay::start(Some(server)).await?;
            match self
                .open(&through_relay(endpoint, &relay))?
                .write_counters()
                .await
            {
                Ok(_) => relays.push((role, relay)),
                Err(error) => tracing::info!(%error, role, "cannot connect through a relay"),
            }
        }
        Ok(relays)
    }
}

/// Returns the path of a database that is a file.
pub fn file_path(endpoint: &Endpoint) -> Option<&Path> {
    let (_, path) = endpoint.url.split_once(':')?;
    endpoint.engine()?.facts().is_file.then(|| Path::new(path))
}

fn tcp_address(endpoint: &Endpoint) -> Option<String> {
    let url = Url::parse(&endpoint.url).ok()?;
    let (_, default_port) = DEFAULT_PORTS
        .iter()
        .find(|(name, _)| *name == url.scheme())?;
    let (host, port) = (url.host_str()?, url.port().unwrap_or(*default_port));
    let mut options = url.query_pairs();
    let is_overridden = options.any(|(name, _)| ADDRESS_OPTIONS.contains(&&*name));
    (!is_overridden && !is_host_list(&endpoint.url)).then(|| format!("{host}:{port}"))
}

fn through_relay(endpoint: &Endpoint, relay: &Relay) -> Endpoint {
    let mut relayed = endpoint.clone();
    if let Ok(mut url) = Url::parse(&endpoint.url)
        && url.set_ip_host(relay.address.ip()).is_ok()
        && url.set_port(Some(relay.address.port())).is_ok()
    {
        relayed.url = url.into();
    }
    relayed
}

fn occupied_target_failure(tables: &str) -> Failure {
    let what = format!("the target of a drill must be empty, but it has tables: {tables}");
    Failure::new(Code::TargetNotEmpty, what).fix("create an empty database for the drill")
}
