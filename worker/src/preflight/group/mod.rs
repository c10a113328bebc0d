//! The checks of a job group that involve more than one member's databases.

pub(crate) mod merge;
pub(crate) mod server;

use std::collections::BTreeMap;

use common::base::error_code::{Code, Failure};
use common::plan::preflight_result::{Check, CheckScope};
use common::spec::group::GroupKind;
use common::spec::job::{Endpoint, FollowMode, JobSpec};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::shared::preflight::check_result_builders::{check_not_run, with_fixes};
use connector_base::{Connector, Error, Result};

use super::same_database::ensure_distinct;
use crate::connector;

/// Runs the group-wide checks of all members.
pub async fn check_members(members: &[JobSpec], secrets: &Secrets) -> Vec<Check> {
    let sources = Vec::from_iter(members.iter().map(|spec| spec.source.clone()));
    let mut found = Box::pin(check_endpoints(members, secrets)).await;
    for spec in members {
        let spec = &JobSpec {
            merged_sources: sources.clone(),
            ..spec.clone()
        };
        found.extend(Box::pin(server::check_creation(spec, secrets)).await);
        found.extend(Box::pin(check_member(spec, secrets)).await);
    }
    if let Some(spec) = members.first()
        && let Some(primary) = &spec.group
    {
        found.extend(server::check_downtime(spec, primary));
    }
    let mut checks = Vec::new();
    for check in found {
        if !checks.contains(&check) {
            checks.push(check);
        }
    }
    checks
}

/// Checks that the members' databases are distinct, and that their servers have enough slots.
pub(crate) async fn check_endpoints(members: &[JobSpec], secrets: &Secrets) -> Vec<Check> {
    let mut found = Box::pin(check_streams(members, secrets)).await;
    if let Err(error) = Box::pin(ensure_distinct_members(members, secrets)).await
        && error.failure.code == Code::TargetIsSource
    {
        found.push(super::check_from_error(
            "another-database",
            CheckScope::Both,
            &error,
        ));
    }
    found
}

/// Fails if two shards or merged sources are one database under different addresses.
async fn ensure_distinct_members(members: &[JobSpec], secrets: &Secrets) -> Result<()> {
    let mut earlier: Vec<(&Endpoint, Box<dyn Connector>)> = Vec::new();
    for spec in members
        .iter()
        .filter(|member| member.fills_shard() || member.is_merged())
    {
        let own = if spec.fills_shard() {
            &spec.target
        } else {
            &spec.source
        };
        let opened = connector::open(own, secrets)?;
        for (other, connector) in &earlier {
            let pair = JobSpec::new(&spec.name, Endpoint::clone(other), own.clone());
            if let Err(error) = ensure_distinct(&**connector, &*opened, &pair, &[]).await {
                let what = format!(
                    "{} and {} are the same database, or replicas",
                    other.url, own.url
                );
                let failure = Failure::new(error.failure.code, what);
                return Err(Error::refused(
                    failure.fix("-- give each member its own database"),
                ));
            }
        }
        earlier.push((own, opened));
    }
    Ok(())
}

/// Runs one member's share of the checks, before any member has created a table.
pub(crate) async fn check_member(spec: &JobSpec, secrets: &Secrets) -> Vec<Check> {
    let Some(member) = spec.group.as_ref().filter(|_| spec.loads_live_database()) else {
        return Vec::new();
    };
    let checked = match &member.kind {
        GroupKind::Server(selection) => {
            Box::pin(server::check_selection(spec, member, selection, secrets)).await
        }
        GroupKind::Merge(map) => {
            let sources = spec.merged_sources.as_slice();
            let merge = merge::MergedSource {
                spec,
                member,
                map,
                sources,
                secrets,
            };
            Box::pin(merge.check()).await
        }
        _ => Ok(Vec::new()),
    };
    checked.unwrap_or_else(|error| vec![check_not_run("group", CheckScope::Both, error)])
}

/// Checks that each server has room for the change streams of all members at once.
async fn check_streams(members: &[JobSpec], secrets: &Secrets) -> Vec<Check> {
    let live = Vec::from_iter(
        members
            .iter()
            .filter(|member| member.follow == FollowMode::Live),
    );
    let sources = Vec::from_iter(live.iter().map(|member| &member.source));
    let targets = Vec::from_iter(
        live.iter()
            .filter(|member| member.cutover.reverse)
            .map(|member| &member.target),
    );
    // Reverse replication starts before the forward streams end, so the counts add up.
    let (mut counts, mut checks) = (BTreeMap::<String, u64>::new(), Vec::new());
    for (end, endpoints) in [(CheckScope::Source, sources), (CheckScope::Target, targets)] {
        let (mut servers, mut ids) = (BTreeMap::new(), BTreeMap::new());
        for endpoint in endpoints {
            let address = endpoint.with_database("").url;
            let id = match ids.get(&address) {
                Some(id) => String::clone(id),
                None => server_id(endpoint, secrets)
                    .await
                    .unwrap_or_else(|| address.clone()),
            };
            ids.insert(address, id.clone());
            *counts.entry(id.clone()).or_default() += 1;
            servers.entry(id).or_insert(endpoint);
        }
        for (id, endpoint) in servers {
            // The members' own checks report an unreachable server.
            checks.extend(
                check_server(endpoint, end, counts[&id], secrets)
                    .await
                    .ok()
                    .flatten(),
            );
        }
    }
    checks
}

async fn server_id(endpoint: &Endpoint, secrets: &Secrets) -> Option<String> {
    connector::server_capacity(endpoint, secrets)
        .await
        .ok()?
        .server_id
}

async fn check_server(
    endpoint: &Endpoint,
    end: CheckScope,
    count: u64,
    secrets: &Secrets,
) -> Result<Option<Check>> {
    const NAME: &str = "group-slots";
    let server = connector::open_server(endpoint, secrets)?;
    let shortages = server.database_server()?.stream_shortages(count).await?;
    let (found, fixes): (Vec<String>, Vec<String>) = shortages.into_iter().unzip();
    let check = match end {
        _ if found.is_empty() => return Ok(None),
        CheckScope::Source => Check::failed(NAME, end, Code::CheckFailed, found.join("; ")).means(
            "each member needs a replication slot and a WAL sender, so the group cannot start",
        ),
        _ => Check::warning(NAME, end, Code::LogUnusable, found.join("; "))
            .means("reverse replication cannot start, so the cutover needs --no-reverse"),
    };
    Ok(Some(with_fixes(check, fixes)))
}
