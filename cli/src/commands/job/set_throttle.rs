//! `sterna set`: shows or changes the throttling settings of a running job.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::{Code, Failure};
use common::base::failure_json::API_VERSION;
use common::spec::job::JobSpec;
use common::spec::job_file::{
    flatten_tree, merge_tree, read_throttle, remove_key, throttle_to_tree, unknown_throttle_keys,
};

use crate::cli::{GlobalArgs, OutputFormat, SetArgs};
use crate::cluster_client::ClusterClient;
use crate::config::overrides;
use crate::output;
use crate::output::error::Result;

/// Maximum number of attempts when another client changes the same job concurrently.
const ATTEMPTS: u32 = 4;

const OTHER_OPTIONS_HINT: &str =
    "to change options other than throttling, edit the job file and run `sterna apply`";

type FlatSettings = BTreeMap<String, String>;

pub async fn run(args: &SetArgs, client: &ClusterClient, global: &GlobalArgs) -> Result<u8> {
    let job = &args.job.job;
    let mut attempt = 1;
    let (before, after) = loop {
        let known = client.spec(job).await?;
        let amended = apply_changes(&known, args)?;
        if amended != known {
            match client.amend_if(job, &amended, Some(&known)).await {
                Err(failure) if failure.code == Code::WrongState && attempt < ATTEMPTS => {
                    attempt += 1;
                    continue;
                }
                answer => answer.map(drop)?,
            }
        }
        break (
            flatten_tree(&throttle_to_tree(&known.throttle)),
            flatten_tree(&throttle_to_tree(&amended.throttle)),
        );
    };
    let keys = keys_to_show(args, &before, &after)?;
    match global.output {
        OutputFormat::Json => {
            let entry = |key: &String| (key.clone(), setting_json(key, &before, &after));
            let settings: serde_json::Map<_, _> = keys.iter().map(entry).collect();
            output::print_json(&serde_json::json!({
                "api_version": API_VERSION, "job": job, "settings": settings,
            }))?;
        }
        OutputFormat::Table => {
            for key in &keys {
                output::print_line(&format_setting(key, before.get(key), after.get(key)))?;
            }
        }
    }
    Ok(0)
}

/// Returns the job's options with the requested changes applied and validated.
fn apply_changes(known: &JobSpec, args: &SetArgs) -> Result<JobSpec> {
    let mut root = throttle_to_tree(&known.throttle);
    for key in &args.unset {
        remove_key(&mut root, &overrides::parse_key_path(key)?);
        require_known_key(key)?;
    }
    let questions = args.settings.iter().filter(|setting| is_query(setting));
    for (key, _) in questions.filter_map(|setting| overrides::split_key_value(setting)) {
        require_known_key(key)?;
    }
    let set: Vec<String> = { args.settings.iter() }
        .filter(|setting| !is_query(setting))
        .cloned()
        .collect();
    for node in overrides::parse_all(&set)? {
        merge_tree(&mut root, node);
    }
    let throttle = read_throttle(&root)
        .map_err(|problems| overrides::usage_failure(&problems).fix(OTHER_OPTIONS_HINT))?;
    let amended = JobSpec {
        throttle: Box::new(throttle),
        ..known.clone()
    };
    let problems = amended.throttle.problems(&amended);
    if problems.is_empty() {
        return Ok(amended);
    }
    let lines = { problems.iter() }.map(|problem| format!("{} {}", problem.path, problem.message));
    Err(Failure::new(
        Code::Usage,
        lines.collect::<Vec<_>>().join("\n"),
    ))
}

/// Rejects an unknown key. Otherwise a misspelled key would be shown as "not set", and `--unset`
/// would silently do nothing.
fn require_known_key(key: &str) -> Result<()> {
    let nodes = overrides::parse_all(&[format!("{key}=0")])?;
    let unknown: Vec<_> = nodes.iter().flat_map(unknown_throttle_keys).collect();
    if unknown.is_empty() {
        Ok(())
    } else {
        Err(overrides::usage_failure(&unknown).fix(OTHER_OPTIONS_HINT))
    }
}

fn is_query(setting: &str) -> bool {
    overrides::split_key_value(setting).is_some_and(|(_, value)| value == "?")
}

/// Returns the keys to print: those that were named or changed, or all keys if the command has no
/// arguments.
fn keys_to_show(
    args: &SetArgs,
    before: &FlatSettings,
    after: &FlatSettings,
) -> Result<BTreeSet<String>> {
    let all: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    if args.settings.is_empty() && args.unset.is_empty() {
        return Ok(all.into_iter().cloned().collect());
    }
    let differs = |key: &&&String| before.get(**key) != after.get(**key);
    let mut shown: BTreeSet<String> = all
        .iter()
        .filter(differs)
        .map(|key| (*key).clone())
        .collect();
    let named = args
        .settings
        .iter()
        .filter_map(|setting| overrides::split_key_value(setting));
    for key in named
        .map(|(key, _)| key)
        .chain(args.unset.iter().map(String::as_str))
    {
        let known = overrides::normalize_key(key)?;
        let within = |other: &&&String| {
            let rest = other.strip_prefix(&known);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        let below: Vec<String> = all
            .iter()
            .filter(within)
            .map(|key| (*key).clone())
            .collect();
        if below.is_empty() {
            shown.insert(known);
        } else {
            shown.extend(below);
        }
    }
    Ok(shown)
}

fn setting_json(key: &str, before: &FlatSettings, after: &FlatSettings) -> serde_json::Value {
    serde_json::json!({"was": before.get(key), "is": after.get(key)})
}

/// Formats a setting and its change, such as `throttle.max_rate.rows  20k/s -> 50k/s`.
fn format_setting(key: &str, before: Option<&String>, after: Option<&String>) -> String {
    let shown = |value: Option<&String>| value.map_or("not set", String::as_str).to_owned();
    if before == after {
        format!("{key}  {}", shown(after))
    } else {
        format!("{key}  {} -> {}", shown(before), shown(after))
    }
}
