//! Expands the description of a group into its member jobs.

use super::{GroupKind, GroupMember, merge, server, shards};
use crate::base::error_code::{Code, Failure};
use crate::engine::server_url::ServerUrl;
use crate::spec::job::{Endpoint, JobSpec};

/// The keys that turn a job into a group. That job is the *template* of the members: it has the
/// group's name, the shared options, and the endpoint of the first shard or source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSpec {
    pub kind: GroupKind,
    /// The name and endpoint of each shard or merged source.
    pub endpoints: Vec<(String, Endpoint)>,
}

impl GroupSpec {
    pub fn new(kind: GroupKind, endpoints: Vec<(String, Endpoint)>) -> GroupSpec {
        GroupSpec { kind, endpoints }
    }

    /// Returns the job file section whose URL the endpoints replace.
    pub fn endpoint_role(&self) -> Option<&'static str> {
        match self.kind {
            GroupKind::Server(_) => None,
            GroupKind::Split(_) => Some("target"),
            GroupKind::Merge(_) => Some("source"),
        }
    }

    /// Fails if no group can have the options of `template`.
    pub fn validate(&self, template: &JobSpec) -> Result<(), Failure> {
        let listed = self.endpoints.iter().map(|(_, endpoint)| endpoint);
        let all = Vec::from_iter(listed.chain([&template.source, &template.target]));
        let is_file = |endpoint: &&Endpoint| ServerUrl::parse(&endpoint.url).is_none();
        let what = if all.iter().any(|endpoint| endpoint.is_archive()) {
            "a job group cannot read or write an archive: back up or restore each database separately"
        } else if matches!(self.kind, GroupKind::Server(_)) && all.iter().any(is_file) {
            "--all-databases and `databases` require the URLs of two database servers"
        } else if matches!(self.kind, GroupKind::Merge(_))
            && self
                .endpoints
                .iter()
                .any(|endpoint| endpoint.1.engine() != template.source.engine())
        {
            "the sources of a merge must have one engine: use a job with --target-mode append for each engine"
        } else if template.from.is_some() {
            "the members of a group have no common position: use --resync instead of --from"
        } else {
            return Ok(());
        };
        Err(Failure::new(Code::Usage, what))
    }

    /// Returns the members in order. `databases` are the selected databases of a server.
    pub fn expand(
        &self,
        template: &JobSpec,
        databases: &[String],
    ) -> Result<Vec<JobSpec>, Failure> {
        self.validate(template)?;
        let mut kind = self.kind.clone();
        let jobs = match &mut kind {
            GroupKind::Server(selection) => {
                let database = ServerUrl::parse(&template.target.url).map(|url| url.database());
                selection.maintenance_database = database.filter(|name| !name.is_empty());
                server::members(template, selection, databases)?
            }
            GroupKind::Split(_) => self.with_each_endpoint(template, |spec| &mut spec.target),
            GroupKind::Merge(map) => {
                map.keeps_target_rows = template.shares_tables();
                self.with_each_endpoint(template, |spec| &mut spec.source)
            }
        };
        let names = Vec::from_iter(jobs.iter().map(|(name, _)| name.clone()));
        let members = jobs.into_iter().enumerate().map(|(index, (_, spec))| {
            configure(
                spec,
                GroupMember::new(template.name.clone(), index, names.clone(), kind.clone()),
            )
        });
        members.collect()
    }

    fn with_each_endpoint(
        &self,
        template: &JobSpec,
        side: fn(&mut JobSpec) -> &mut Endpoint,
    ) -> Vec<(String, JobSpec)> {
        let jobs = self.endpoints.iter().map(|(name, endpoint)| {
            let mut spec = template.clone();
            side(&mut spec).clone_from(endpoint);
            (name.clone(), spec)
        });
        jobs.collect()
    }
}

fn configure(mut spec: JobSpec, member: GroupMember) -> Result<JobSpec, Failure> {
    spec.name = member.job_name(member.index);
    match &member.kind {
        GroupKind::Server(_) => {}
        GroupKind::Split(_) => shards::configure_member(&mut spec, &member)?,
        GroupKind::Merge(_) => {
            shards::configure_member(&mut spec, &member)?;
            merge::configure_member(&mut spec)?;
        }
    }
    if let Some(problem) = spec.problems().first() {
        let what = format!("job {}: {}: {}", spec.name, problem.path, problem.message);
        return Err(Failure::new(Code::Usage, what));
    }
    spec.group = Some(member);
    Ok(spec)
}
