//! `sterna set`: shows or changes the throttling settings of a running job.

use std::collections::{BTreeMap, BTreeSet};

use common::code::{Code, Failure};
use common::job::JobSpec;
use common::job_file::{flat, merge, read_throttle, remove, tree, unknown_keys};
use common::status::API_VERSION;

use crate::cli::{Global, Output, SetArgs};
use crate::client::Client;
use crate::error::Result;
use crate::{output, settings};

/// Maximum number of attempts when another client changes the same job concurrently.
const ATTEMPTS: u32 = 4;

const OTHERS: &str = "to change options other than throttling, edit the job file and run `sterna apply`";

type Settings = BTreeMap<String, String>;

pub async fn run(args: &SetArgs, client: &Client, global: &Global) -> Result<u8> {
    let job = &args.job.job;
    let mut attempt = 1;
    let (before, after) = loop {
        let known = client.spec(job).await?;
        let wanted = changed(&known, args)?;
        if wanted != known {
            match client.amend_if(job, &wanted, Some(&known)).await {
                Err(failure) if failure.code == Code::WrongState && attempt < ATTEMPTS => {
                    attempt += 1;
                    continue;
                }
                answer => answer.map(drop)?,
            }
        }
        break (flat(&tree(&known.throttle)), flat(&tree(&wanted.throttle)));
    };
    let keys = asked(args, &before, &after)?;
    match global.output {
        Output::Json => {
            let told = |key: &String| (key.clone(), told(key, &before, &after));
            let settings: serde_json::Map<_, _> = keys.iter().map(told).collect();
            output::json(&serde_json::json!({
                "api_version": API_VERSION, "job": job, "settings": settings,
            }))?;
        }
        Output::Table => {
            for key in &keys {
                output::line(&line(key, before.get(key), after.get(key)))?;
            }
        }
    }
    Ok(0)
}

/// Returns the job's options with the requested changes applied and validated.
fn changed(known: &JobSpec, args: &SetArgs) -> Result<JobSpec> {
    let mut root = tree(&known.throttle);
    for key in &args.unset {
        remove(&mut root, &settings::path(key)?);
        check(key)?;
    }
    let questions = args.settings.iter().filter(|setting| is_question(setting));
    for (key, _) in questions.filter_map(|setting| settings::split(setting)) {
        check(key)?;
    }
    let set: Vec<String> = { args.settings.iter() }
        .filter(|setting| !is_question(setting))
        .cloned()
        .collect();
    for node in settings::parse_all(&set)? {
        merge(&mut root, node);
    }
    let throttle =
        read_throttle(&root).map_err(|problems| settings::failure(&problems).fix(OTHERS))?;
    let wanted = JobSpec {
        throttle: Box::new(throttle),
        ..known.clone()
    };
    let problems = wanted.throttle.problems(&wanted);
    if problems.is_empty() {
        return Ok(wanted);
    }
    let lines = { problems.iter() }.map(|problem| format!("{} {}", problem.path, problem.message));
    Err(Failure::new(
        Code::Usage,
        lines.collect::<Vec<_>>().join("\n"),
    ))
}

/// Rejects an unknown key. Otherwise a misspelled key would be shown as "not set", and `--unset`
/// would silently do nothing.
fn check(key: &str) -> Result<()> {
    let nodes = settings::parse_all(&[format!("{key}=0")])?;
    let unknown: Vec<_> = nodes.iter().flat_map(unknown_keys).collect();
    if unknown.is_empty() {
        Ok(())
    } else {
        Err(settings::failure(&unknown).fix(OTHERS))
    }
}

fn is_question(setting: &str) -> bool {
    settings::split(setting).is_some_and(|(_, value)| value == "?")
}

/// Returns the keys to print: those that were named or changed, or all keys if the command has no
/// arguments.
fn asked(args: &SetArgs, before: &Settings, after: &Settings) -> Result<BTreeSet<String>> {
    let all: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    if args.settings.is_empty() && args.unset.is_empty() {
        return Ok(all.into_iter().cloned().collect());
    }
    let differs = |key: &&&String| before.get(**key) != after.get(**key);
    let mut told: BTreeSet<String> = all
        .iter()
        .filter(differs)
        .map(|key| (*key).clone())
        .collect();
    let named = args
        .settings
        .iter()
        .filter_map(|setting| settings::split(setting));
    for key in named
        .map(|(key, _)| key)
        .chain(args.unset.iter().map(String::as_str))
    {
        let known = settings::normal(key)?;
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
            told.insert(known);
        } else {
            told.extend(below);
        }
    }
    Ok(told)
}

fn told(key: &str, before: &Settings, after: &Settings) -> serde_json::Value {
    serde_json::json!({"was": before.get(key), "is": after.get(key)})
}

/// Formats a setting and its change, such as `throttle.max_rate.rows  20k/s -> 50k/s`.
fn line(key: &str, before: Option<&String>, after: Option<&String>) -> String {
    let shown = |value: Option<&String>| value.map_or("not set", String::as_str).to_owned();
    if before == after {
        format!("{key}  {}", shown(after))
    } else {
        format!("{key}  {} -> {}", shown(before), shown(after))
    }
}
