//! The behavior oracle. A seed draws a small schema, which `sterna clone` copies with default
//! settings and the remedies that it prints. Both sides must then answer the same probes alike,
//! except where an accepted item explains the difference. None of Sterna's code is used.
//!
//! `SEEDS`, `FROM`, `SEED`, `KNOWN`, `JOBS` and `KEEP` work as they do for stories.
//! `SCHEMA='mariadb postgres varchar/unique'` runs an outline.

mod comparison;
mod features;
mod schema;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use test_support::test_env::{Database, Kind};

use self::schema::{LOCAL_ZONE, PAIRS, Schema};
use crate::known_bugs::{KNOWN_BEHAVIOR_BUGS, KnownBug};
use crate::oracle::{Checked, Violation};
use crate::run::job::Job;
use crate::site::{Side, Site};
use crate::{env_number, is_set, run_all, run_in_directory, say, selected_seeds};

async fn create_tables(schema: &Schema, source: &Database) {
    // Each table has its own session, because some disable checks.
    for table in &schema.tables {
        source.exec(&schema.definition(table)).await;
    }
}

/// Copies a schema and returns the unexplained differences. Fails if no remedy leads to a copy.
async fn copy_and_compare(
    schema: &Schema,
    avoided: &[KnownBug],
    dir: &Path,
) -> Checked<Vec<Violation>> {
    let story = &schema.story;
    let source = Box::pin(Site::open(story, Side::Source, &dir.join("source.db"))).await;
    let target = Box::pin(Site::open(story, Side::Target, &dir.join("target.db"))).await;
    let databases = [&source.database, &target.database];
    for database in databases {
        if schema.has(LOCAL_ZONE) && database.kind == Kind::Postgres {
            let name = &database.name;
            let set_zone = format!("ALTER DATABASE {name} SET TimeZone = 'Asia/Tokyo'");
            database.exec(&[set_zone]).await;
        }
    }
    Box::pin(create_tables(schema, &source.database)).await;
    let mut job = Job::new(story, dir, [source.url.as_str(), target.url.as_str()]);
    job.options = schema.options();
    let copied = Box::pin(job.run_to_end(databases)).await;
    let accepted = job.accepted_items();
    let result = match copied {
        Ok(_) => Ok(Box::pin(comparison::compare(schema, databases, &accepted, avoided)).await),
        Err(violation) => Err(violation),
    };
    for site in [source, target] {
        Box::pin(site.close()).await;
    }
    result
}

/// Runs the schemas whose engines are available, and returns the violations of each by its name.
fn run_schemas(
    schemas: &BTreeMap<String, Schema>,
    avoided: &[KnownBug],
) -> Vec<(String, Vec<Violation>)> {
    let stories = schemas
        .iter()
        .map(|(name, schema)| (name.clone(), schema.story.clone()));
    run_all(stories.collect(), |name, _| {
        let (schema, started) = (&schemas[name], Instant::now());
        let result = run_in_directory(name, async |dir: &Path| {
            Box::pin(copy_and_compare(schema, avoided, dir)).await
        });
        let violations = result.unwrap_or_else(|mut violation| {
            let command = schema.replay_command(&schema.tables);
            let definitions = schema.tables.iter();
            let sql = Vec::from_iter(definitions.flat_map(|table| schema.definition(table)));
            let sql = sql.join(";\n    ");
            violation.details = format!("{command}\n    {sql}\n{}", violation.details);
            vec![violation]
        });
        let (elapsed, setup, count) = (started.elapsed(), &schema.setup, violations.len());
        say(&format!(
            "{name} ({elapsed:.1?}): {setup}: {count} unaccepted differences"
        ));
        (name.to_owned(), violations)
    })
}

#[test]
fn random_schemas_behave_like_their_sources() {
    let avoided = if is_set("KNOWN") {
        &[]
    } else {
        KNOWN_BEHAVIOR_BUGS
    };
    let named = |schema: Schema| (format!("schema{}", schema.story.seed), schema);
    let schemas = match std::env::var("SCHEMA") {
        Ok(outline) => vec![Schema::from_outline(
            env_number("SEED").unwrap_or(1),
            &outline,
        )],
        Err(_) => {
            let (first, count) = selected_seeds("STERNA_TEST_SCHEMAS", PAIRS);
            Vec::from_iter((first..first + count).map(|seed| Schema::draw(seed, avoided)))
        }
    };
    let schemas = BTreeMap::from_iter(schemas.into_iter().map(named));
    let mut classes = BTreeMap::<String, Vec<String>>::new();
    for (_, violations) in run_schemas(&schemas, avoided) {
        for violation in violations {
            let class = classes.entry(violation.symptom).or_default();
            class.push(violation.details);
        }
    }
    let (mut report, mut summary) = (Vec::new(), Vec::new());
    for (class, details) in classes {
        summary.push(format!("{class}: {}", details.len()));
        report.push(format!("=== {class} ==="));
        report.extend(details);
    }
    assert!(
        report.is_empty(),
        "{}\n\nunaccepted differences by class: {}",
        report.join("\n\n"),
        summary.join(", ")
    );
}

#[test]
fn known_behavior_bugs_still_occur() {
    let name = |bug: &KnownBug| bug.example.replace([' ', '/'], "_");
    let examples = KNOWN_BEHAVIOR_BUGS
        .iter()
        .map(|bug| (name(bug), Schema::from_outline(1, bug.example)));
    let results = BTreeMap::from_iter(run_schemas(&BTreeMap::from_iter(examples), &[]));
    let mut stale = Vec::new();
    for bug in KNOWN_BEHAVIOR_BUGS {
        let Some(violations) = results.get(&name(bug)) else {
            continue;
        };
        if !violations.iter().any(|found| bug.has_symptom(found)) {
            stale.push(format!("{}: {violations:?}", bug.summary));
        }
    }
    assert!(
        stale.is_empty(),
        "remove these entries if the bugs are fixed:\n{}",
        stale.join("\n")
    );
}
