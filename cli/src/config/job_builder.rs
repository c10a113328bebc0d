//! Builds a [`JobSpec`] from command-line arguments or a job file. Passwords are returned
//! separately and are never part of the job.

use common::archive::is_archive;
use common::base::error_code::{Code, Failure};
use common::base::glob_pattern::Pattern;
use common::cdc::{DriftMode, FollowMode};
use common::engine::server_url::ServerUrl;
use common::schema::Engine;
use common::spec::group::expansion::GroupSpec;
use common::spec::group::{DatabaseSelection, GroupKind};
use common::spec::job::{Endpoint, JobSpec, TargetMode, VerifyMode};
use common::spec::job_file::JobDefinition;
use common::throttle::Replica;
use connector_base::shared::connection::secrets::Secrets;

use super::endpoint_url::{self, ParsedEndpoint};
use super::{job_file_reader, overrides};
use crate::cli::{DriftArg, DroppedArg, JobArgs, TargetModeArg, VerifyModeArg};
use crate::output::error::Result;

/// The name of a group that moves a server without a job file.
const SERVER_GROUP_NAME: &str = "server";

/// Builds and validates the job that the arguments describe. Also returns the passwords given to
/// this process.
pub fn build_spec(args: &JobArgs) -> Result<(JobSpec, Secrets)> {
    match build_definition(args, None)? {
        ((spec, None), secrets) => Ok((spec, secrets)),
        _ => {
            let what = "this command works on one database, and does not accept a job group";
            Err(Failure::new(Code::Usage, what)
                .fix("run it for each database, with that database's URL"))
        }
    }
}

/// Like [`build_spec`], for a job or a group. If `from` is given, the job skips the initial copy and
/// replicates changes from that position.
pub fn build_definition(args: &JobArgs, from: Option<&str>) -> Result<(JobDefinition, Secrets)> {
    let mut secrets = Secrets::default();
    let set = overrides::parse_all(&args.set)?;
    let is_server =
        args.all_databases || !args.databases.is_empty() || !args.exclude_databases.is_empty();
    let (mut spec, mut group) = match (&args.file, &args.source, &args.target) {
        (Some(file), _, _) => {
            let mut definition = job_file_reader::read_definition(file, &set)?;
            secrets = resolve_connections(&mut definition)?;
            definition
        }
        (None, Some(source), Some(target)) => {
            let spec = from_urls(source, target, is_server, &mut secrets)?;
            overrides::apply_overrides(spec, set)?
        }
        (None, _, _) => {
            let what = "specify a source and a target URL, or a job file with -f";
            return Err(Failure::new(Code::Usage, what));
        }
    };
    apply_options(args, &mut spec);
    if let Some(from) = from {
        spec.from = Some(from.to_owned());
        spec.follow = FollowMode::Live;
        spec.target_mode = TargetMode::Append;
    }
    if is_server {
        select_databases(args, &mut group)?;
    }
    validate_job(&spec)?;
    Ok(((spec, group), secrets))
}

/// Applies the options that select databases, in the same way as those that select tables.
fn select_databases(args: &JobArgs, group: &mut Option<GroupSpec>) -> Result<()> {
    let all = GroupSpec::new(GroupKind::Server(DatabaseSelection::default()), Vec::new());
    let GroupKind::Server(selection) = &mut group.get_or_insert(all).kind else {
        let what = "databases cannot be selected for a job file with `shards` or `sources`";
        return Err(Failure::new(Code::Usage, what));
    };
    for pattern in args.databases.iter().chain(&args.exclude_databases) {
        Pattern::parse(pattern).map_err(|error| Failure::new(Code::Usage, error.to_string()))?;
    }
    if !args.databases.is_empty() {
        selection.include.clone_from(&args.databases);
    }
    selection
        .exclude
        .extend(args.exclude_databases.iter().cloned());
    Ok(())
}

/// Validates a job and returns all of its problems in one error.
pub fn validate_job(spec: &JobSpec) -> Result<()> {
    let problems = spec.problems();
    if problems.is_empty() {
        return Ok(());
    }
    let lines = { problems.iter() }.map(|problem| format!("{}: {}", problem.path, problem.message));
    let what = lines.collect::<Vec<_>>().join("\n");
    Err(Failure::new(Code::Usage, what))
}

fn from_urls(
    source: &str,
    target: &str,
    is_server: bool,
    secrets: &mut Secrets,
) -> Result<JobSpec> {
    let parse = if is_server {
        endpoint_url::parse_server
    } else {
        endpoint_url::parse_endpoint
    };
    let source = register_password("source", parse("source", source)?, secrets);
    let target = register_password("target", parse("target", target)?, secrets);
    let name = if is_server {
        SERVER_GROUP_NAME.to_owned()
    } else {
        default_job_name(&target.url)
    };
    Ok(JobSpec::new(name, source, target))
}

/// Parses a source URL into an endpoint and its password.
pub fn parse_source(url: &str) -> Result<(Endpoint, Secrets)> {
    let mut secrets = Secrets::default();
    let endpoint = register_password(
        "source",
        endpoint_url::parse_endpoint("source", url)?,
        &mut secrets,
    );
    Ok((endpoint, secrets))
}

/// Parses an archive URL into an endpoint and its secret access key, if any.
pub fn parse_archive(url: &str) -> Result<(Endpoint, Secrets)> {
    if !is_archive(url) {
        let what = format!("{} is not an archive URL", endpoint_url::redact(url));
        let fix = "use file:///FOLDER, s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or \
             az://CONTAINER/FOLDER";
        return Err(Failure::new(Code::Usage, what).fix(fix));
    }
    let mut secrets = Secrets::default();
    let endpoint = register_password(
        "archive",
        endpoint_url::parse_endpoint("archive", url)?,
        &mut secrets,
    );
    Ok((endpoint, secrets))
}

fn register_password(role: &str, taken: ParsedEndpoint, secrets: &mut Secrets) -> Endpoint {
    match taken.password {
        Some(password) if taken.is_looked_up => {
            endpoint_url::track_password(secrets, role, &taken.endpoint.url, password)
        }
        Some(password) => secrets.insert(role, password),
        None => {}
    }
    taken.endpoint
}

/// Prepares a job file for connections from this process: resolves its URLs, and looks up the password of each
/// server that has no password reference.
pub fn resolve_connections(definition: &mut JobDefinition) -> Result<Secrets> {
    let mut secrets = Secrets::default();
    for (role, end) in job_file_reader::endpoints_mut(definition) {
        if end.password.is_none() && ServerUrl::parse(&end.url).is_some() {
            let parsed = endpoint_url::parse_server(&role, &end.url)?;
            end.password = register_password(&role, parsed, &mut secrets).password;
        }
    }
    *definition = resolve_urls(definition.clone())?;
    Ok(secrets)
}

/// Adds the settings of the environment and of client configuration files to every URL of a job file.
pub fn resolve_urls(mut definition: JobDefinition) -> Result<JobDefinition> {
    for (role, end) in job_file_reader::endpoints_mut(&mut definition) {
        end.url = endpoint_url::with_client_defaults(&role, &end.url)?;
    }
    for replica in &mut definition.0.throttle.replicas {
        if let Replica::At(end) = replica {
            end.url = endpoint_url::with_client_defaults("replica", &end.url)?;
        }
    }
    Ok(definition)
}

fn apply_selection(args: &JobArgs, spec: &mut JobSpec) {
    if !args.tables.is_empty() {
        spec.include.clone_from(&args.tables);
    }
    spec.exclude.extend(args.exclude.iter().cloned());
    spec.large_objects |= args.large_objects;
}

/// Applies command-line options to a job. Lists extend those of the job file; `--table` and single
/// values replace them.
pub fn apply_options(args: &JobArgs, spec: &mut JobSpec) {
    apply_selection(args, spec);
    spec.accept.extend(args.accept.iter().cloned());
    spec.casts.extend(args.casts.iter().cloned());
    if let Some(zone) = &args.time_zone {
        spec.set_time_zone(zone.clone());
    }
    if let Some(type_name) = &args.case_insensitive {
        spec.set_case_insensitive_type(type_name);
    }
    spec.schema_map.extend(args.schemas.iter().cloned());
    spec.name_rule = args.name_rule.or(spec.name_rule);
    spec.overwrite_active_target |= args.overwrite_active_target;
    spec.start_scheduled_jobs |= args.start_scheduled_jobs;
    spec.throttle.governor &= !args.no_governor;
    spec.set_replica_identity |= args.set_replica_identity;
    if args.publication.is_some() {
        spec.publication.clone_from(&args.publication);
    }
    if args.source_encoding.is_some() {
        spec.source_encoding.clone_from(&args.source_encoding);
    }
    spec.auto_resync |= args.auto_resync;
    spec.grants |= args.grants;
    spec.allow_changing_source |= args.allow_changing_source;
    spec.snapshot.always |= args.snapshot;
    spec.snapshot.lock |= args.snapshot_lock;
    if args.follow {
        spec.follow = FollowMode::Live;
    }
    if args.no_replay {
        spec.follow = FollowMode::Off;
    }
    match args.drift {
        None => {}
        Some(DriftArg::Stop) => spec.drift = DriftMode::Stop,
        Some(DriftArg::Apply) => spec.drift = DriftMode::Apply,
    }
    match args.dropped {
        None => {}
        Some(DroppedArg::Keep) => spec.dropped = common::spec::job::DroppedTablePolicy::Keep,
        Some(DroppedArg::Drop) => spec.dropped = common::spec::job::DroppedTablePolicy::Drop,
    }
    match args.target_mode {
        None => {}
        Some(TargetModeArg::RequireEmpty) => spec.target_mode = TargetMode::RequireEmpty,
        Some(TargetModeArg::Append) => spec.target_mode = TargetMode::Append,
        Some(TargetModeArg::Truncate) => spec.target_mode = TargetMode::Truncate,
        Some(TargetModeArg::Recreate) => spec.target_mode = TargetMode::Recreate,
    }
    match args.verify {
        None => {}
        Some(VerifyModeArg::Full) => spec.verify = VerifyMode::Full,
        Some(VerifyModeArg::None) => spec.verify = VerifyMode::None,
    }
    let parallel = &mut spec.parallel;
    parallel.max_source_connections = args
        .max_source_connections
        .or(parallel.max_source_connections);
    parallel.max_target_connections = args
        .max_target_connections
        .or(parallel.max_target_connections);
    if let Some(size) = args.partition_size {
        spec.partition_bytes = size;
        spec.bucket_bytes = spec.bucket_bytes.min(size);
        spec.split_bytes_min = spec.split_bytes_min.min(size);
    }
}

/// Derives a job name from the target's database or file name, replacing characters that job names
/// do not allow.
fn default_job_name(url: &str) -> String {
    let path = url.split('?').next().unwrap_or_default();
    let last = path.rsplit(['/', ':']).next().unwrap_or_default();
    let is_file = Engine::of_url(url).is_some_and(|engine| engine.facts().is_file);
    let stem = if is_file {
        last.rsplit_once('.').map_or(last, |(stem, _)| stem)
    } else {
        last
    };
    let allowed = |c: char| {
        if c.is_ascii_alphanumeric() || "-_.".contains(c) {
            c
        } else {
            '_'
        }
    };
    let name: String = stem.chars().map(allowed).take(64).collect();
    if name.is_empty() {
        "clone".to_owned()
    } else {
        name
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command};

    fn args(words: &str) -> JobArgs {
        let words = ["sterna", "clone"].into_iter().chain(words.split(' '));
        match Cli::try_parse_from(words).map(|cli| cli.command) {
            Ok(Command::Clone(args)) => args.job,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn options_become_part_of_the_job() {
        let words = "mysql://u:p@h/a postgres://u@h/b?schema=s --accept zero-date:*.* --cast \
                     tinyint(1)=boolean --map-schema x=y --large-objects --partition-size 1MiB \
                     --no-governor";
        let (spec, _) = build_spec(&args(words)).expect("valid");
        assert_eq!(spec.name, "b");
        assert_eq!(spec.target.url, "postgres://u@h/b?schema=s");
        assert_eq!(spec.accept[0].column, "*.*");
        assert_eq!(spec.casts[0].to, "boolean");
        assert_eq!(spec.schema_map, [("x".to_owned(), "y".to_owned())]);
        assert!(spec.large_objects && !spec.throttle.governor);
        assert_eq!(spec.bucket_bytes, 1 << 20);
        let (plain, _) =
            build_spec(&args("mysql://u:p@h/a postgres://u@h/b?schema=s")).expect("valid");
        assert!(plain.throttle.governor);
        assert_ne!(spec, plain, "a resumed clone must detect changed options");
    }

    #[test]
    fn options_extend_and_override_the_job_file() {
        let dir = tempfile::tempdir().expect("a folder");
        let file = dir.path().join("job.toml");
        let toml = "name = \"shop\"\n[source]\nurl = \"postgresql://u@h/a\"\n[target]\n\
                    url = \"sqlite:b.db\"\nmode = \"append\"\n[tables]\nexclude = [\"x\"]\n";
        std::fs::write(&file, toml).expect("writable");
        let words = format!("-f {} -x y", file.display());
        let (spec, _) = build_spec(&args(&words)).expect("valid");
        assert_eq!(
            (spec.name.as_str(), spec.target_mode),
            ("shop", TargetMode::Append)
        );
        assert_eq!(spec.source.url, "postgres://u@h/a");
        assert_eq!(spec.exclude, ["x", "y"]);
        let words = format!("-f {} --target-mode recreate", file.display());
        let (spec, _) = build_spec(&args(&words)).expect("valid");
        assert_eq!(spec.target_mode, TargetMode::Recreate);
    }

    #[test]
    fn resolving_keeps_the_spelling_of_a_complete_url() {
        for url in [
            "postgres://u@h?sslmode=require",
            "postgres://u@h/?sslmode=require",
            "postgres://u@h/größe?sslmode=require&schema=a b",
            "sqlite:/a.db",
        ] {
            assert_eq!(
                endpoint_url::with_client_defaults("source", url).expect(url),
                url
            );
        }
    }

    #[test]
    fn requires_either_a_file_or_two_urls() {
        for words in [
            "-f a.toml sqlite:a sqlite:b",
            "-f a.toml sqlite:a",
            "sqlite:a",
            "",
        ] {
            let words = ["sterna", "plan"].into_iter().chain(words.split(' '));
            assert!(Cli::try_parse_from(words).is_err());
        }
    }

    #[test]
    fn jobs_are_named_after_their_target() {
        assert_eq!(
            default_job_name("sqlite:/x/Chinook v2.sqlite"),
            "Chinook_v2"
        );
        assert_eq!(default_job_name("sqlite:/x/.db"), "clone");
        assert_eq!(default_job_name("mysql://me@h:3306/shop?tls=1"), "shop");
        assert_eq!(
            default_job_name("postgres://u@h:5432/shop?schema=a/b"),
            "shop"
        );
    }
}
