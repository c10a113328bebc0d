//! Randomized whole migrations. A seed draws a story, which runs on real servers and is judged by
//! four oracles; see docs/internals/testing.md. These variables select other stories than the fixed
//! sample:
//!
//! - `SEEDS=1000` runs that many seeds, starting at `FROM` (default 1). `SEED=7` runs one.
//! - Only seeds above 120 draw the extra features of `generate/features.rs`, such as `idle`.
//! - `FROM=100000` selects stories that mix repair, resync, reload, failover and cutover.
//! - `FROM=200000` selects stories of job groups.
//! - `WITH='from-postgres repair|resync !rules'` counts only seeds whose labels match.
//! - `KNOWN=1` also draws stories that trigger known bugs.
//! - `STORY` replays outlines or saved `story.json` files, separated by semicolons.
//! - `SHRINK=1` minimizes each failing story.
//! - `JOBS=4` sets the number of concurrent runs.
//! - `KEEP=DIR` sets the directory for failed runs; `KEEP_ALL=1` saves the others too.
//!
//! The module `behavior` draws schemas instead of stories, and compares how their copies behave.

mod behavior;
mod coverage;
mod generate;
mod known_bugs;
mod oracle;
mod run;
mod server_pool;
mod shrink;
mod site;
mod story;

use std::io::Write;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Instant;

use test_support::servers::mysql9::Mysql9;
use test_support::test_env::Kind;

use self::coverage::Pairs;
use self::known_bugs::{KNOWN_BUGS, KnownBug};
use self::oracle::{Checked, Oracle, Violation};
use self::run::Passed;
use self::story::{Labels, Story, satisfies};

/// The number of seeds in the fixed sample, which has every engine as a source and as a target.
const SAMPLE_SEEDS: u64 = 15;
/// The number of seeds after which the search for stories that match `WITH` ends.
const SEARCHED_SEEDS_MAX: u64 = 100_000;

fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name}={text} is not a number")),
    )
}

fn is_set(name: &str) -> bool {
    env_number(name).is_some_and(|value| value > 0)
}

/// Prints a line that the test runner does not capture.
fn say(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

fn results_dir() -> PathBuf {
    let default = || Path::new(env!("CARGO_TARGET_TMPDIR")).join("stories");
    let dir = std::env::var_os("KEEP").map_or_else(default, PathBuf::from);
    std::fs::create_dir_all(&dir).expect("writable");
    dir
}

/// Returns the first seed and the number of seeds. `scripts/test --full` sets `count_variable`.
fn selected_seeds(count_variable: &str, default_count: u64) -> (u64, u64) {
    match env_number("SEED") {
        Some(seed) => (seed, 1),
        None => (
            env_number("FROM").unwrap_or(1),
            env_number("SEEDS")
                .or(env_number(count_variable))
                .unwrap_or(default_count),
        ),
    }
}

/// Returns the stories that the environment selects, each with the name of its directory.
fn selected_stories() -> Vec<(String, Story)> {
    if let Ok(list) = std::env::var("STORY") {
        let stories = list.split(';').map(str::trim).map(|text| {
            if text.ends_with(".json") {
                Story::read(Path::new(text))
            } else {
                Story::from_outline(text)
            }
        });
        return (1..)
            .map(|number| format!("story{number}"))
            .zip(stories)
            .collect();
    }
    let (first, count) = selected_seeds("STERNA_TEST_STORIES", SAMPLE_SEEDS);
    let avoided = if is_set("KNOWN") { &[] } else { KNOWN_BUGS };
    let condition = std::env::var("WITH").unwrap_or_default();
    let seeds = (first..first + SEARCHED_SEEDS_MAX.max(count))
        .filter(|seed| satisfies(&generate::outline(*seed, avoided).labels(), &condition));
    let named = |seed| (format!("seed{seed}"), generate::story(seed, avoided));
    seeds.take(count as usize).map(named).collect()
}

fn run_one(name: &str, story: &Story) -> Checked<Passed> {
    run_in_directory(name, async |dir: &Path| {
        Box::pin(run::run_story(story, dir)).await
    })
}

/// Runs `work` in a temporary directory, which is saved under `name` if the work fails.
fn run_in_directory<T>(name: &str, work: impl AsyncFnOnce(&Path) -> Checked<T>) -> Checked<T> {
    let dir = tempfile::Builder::new()
        .prefix("sterna-story-")
        .tempdir()
        .expect("writable");
    let run = || {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(Box::pin(work(dir.path())))
    };
    let verdict = std::panic::catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<String>().cloned();
        Oracle::Remedies.reject("the test panicked", message.unwrap_or_default())
    });
    if let Err(violation) = &verdict {
        std::fs::write(dir.path().join("verdict"), &violation.details).expect("writable");
    }
    if verdict.is_err() || is_set("KEEP_ALL") {
        let saved = results_dir().join(name);
        let _ = std::fs::remove_dir_all(&saved);
        let copied = std::process::Command::new("cp")
            .arg("-r")
            .args([dir.path(), &saved])
            .status();
        assert!(copied.expect("cp runs").success(), "{}", saved.display());
    }
    verdict
}

/// Applies `work` concurrently to the stories whose engines are available.
fn run_all<T: Send>(
    mut stories: Vec<(String, Story)>,
    work: impl Fn(&str, &Story) -> T + Sync,
) -> Vec<T> {
    stories.retain(|(_, story)| match (story.from, story.to) {
        (Kind::Mysql9, _) | (_, Kind::Mysql9) => Mysql9::is_enabled(),
        (Kind::Sqlite, Kind::Sqlite) => test_support::skip::are_installed(&["sqlite3"]),
        _ => true,
    });
    // The tests of this binary take turns, because the oracles have time limits.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();
    let queue = Mutex::new(stories.iter());
    let next = || queue.lock().expect("the mutex is not poisoned").next();
    let worker = || Vec::from_iter(std::iter::from_fn(next).map(|(name, story)| work(name, story)));
    std::thread::scope(|scope| {
        let threads = (0..env_number("JOBS").unwrap_or(4)).map(|_| scope.spawn(worker));
        let threads: Vec<_> = threads.collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().expect("runs catch panics"))
            .collect()
    })
}

fn describe(story: &Story, violation: &Violation) -> String {
    let Violation {
        oracle,
        symptom,
        details,
    } = violation;
    let cause = details
        .rfind("error[")
        .map_or(&details[..], |at| &details[at..]);
    let cause = cause.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut text = format!("FAILED {oracle:?}: {symptom}: {cause:.500}");
    for bug in KNOWN_BUGS
        .iter()
        .filter(|bug| bug.explains(story, violation))
    {
        text += &format!("\n    known bug: {}", bug.summary);
    }
    text
}

#[test]
fn random_stories_satisfy_the_oracles() {
    let stories = selected_stories();
    assert!(!stories.is_empty(), "no story matches WITH");
    let results = run_all(stories, |name, story| {
        let started = Instant::now();
        let verdict = run_one(name, story);
        let result = match &verdict {
            Ok(Passed {
                inconclusive: Some(reason),
                ..
            }) => format!("inconclusive: {reason}"),
            Ok(passed) => format!("ok {}", passed.stops.join(", ")),
            Err(violation) => describe(story, violation),
        };
        say(&format!(
            "{name} ({:.0?}): {}\n    {result}",
            started.elapsed(),
            story.outline()
        ));
        if let (Err(violation), true) = (&verdict, is_set("SHRINK")) {
            let name = format!("{name}-shrunk");
            let fails = |story: &Story| {
                run_one(&name, story).is_err_and(|other| other.symptom == violation.symptom)
            };
            let shortest = shrink::shrink(story.clone(), fails);
            shortest.write(&results_dir().join(format!("{name}.json")));
            say(&format!("{name}.json: {}", shortest.outline()));
        }
        let covered = |passed: Passed| match passed.inconclusive {
            Some(_) => Labels::new(),
            None => story.features(passed.events.into_iter()),
        };
        verdict.map(covered).map_err(|_| name.to_owned())
    });
    let is_inconclusive = |result: &&Result<Labels, _>| result.as_ref().is_ok_and(Labels::is_empty);
    let inconclusive = results.iter().filter(is_inconclusive).count();
    let (mut pairs, mut failed, count) = (Pairs::default(), Vec::new(), results.len());
    for result in results {
        match result {
            Ok(features) => pairs.add(features),
            Err(name) => failed.push(name),
        }
    }
    let ((summary, table), dir) = (pairs.report(), results_dir());
    std::fs::write(dir.join("pairs.tsv"), table).expect("writable");
    let dir = dir.display();
    say(&format!("{count} stories {summary}; see {dir}/pairs.tsv"));
    assert!(
        failed.is_empty(),
        "{failed:?} failed; replay one with `STORY={dir}/NAME/story.json scripts/test random_stories`"
    );
    assert!(
        inconclusive <= 1 + count / 4,
        "{inconclusive} stories were inconclusive"
    );
}

/// Runs the examples of known bugs, and asserts that each fails with its symptom.
fn assert_bugs_occur(bugs: Vec<&KnownBug>) {
    let examples = bugs.iter().map(|bug| {
        (
            bug.example.replace(' ', "_"),
            Story::from_outline(bug.example),
        )
    });
    let stale = run_all(examples.collect(), |name, story| {
        let bug = bugs
            .iter()
            .find(|bug| Story::from_outline(bug.example) == *story);
        let bug = bug.expect("the story is an example");
        let mut result = String::new();
        // Some bugs depend on timing.
        for _ in 0..3 {
            result = match run_one(name, story) {
                Err(violation) if bug.explains(story, &violation) => return None,
                Err(violation) => describe(story, &violation),
                Ok(_) => "its example passes; remove the entry if the bug is fixed".to_owned(),
            };
        }
        Some(format!("{}: {result}\n", bug.summary))
    });
    let stale: String = stale.into_iter().flatten().collect();
    assert!(stale.is_empty(), "{stale}");
}

#[test]
fn known_bugs_still_occur() {
    assert_bugs_occur(KNOWN_BUGS.iter().collect());
}

/// The application oracle has its own tests, because its known bugs depend on timing.
#[test]
fn the_oracles_detect_known_bugs() {
    let first = |symptom: &str| {
        KNOWN_BUGS
            .iter()
            .find(|bug| bug.symptoms.ends_with(symptom))
    };
    let symptoms = ["definitions", "changed", "dead end"];
    assert_bugs_occur(symptoms.into_iter().filter_map(first).collect());
}

#[test]
fn a_starting_resync_continues_after_a_target_switchover() {
    let story = Story::from_outline("sqlite mariadb follow pause resync target-failover");
    for verdict in run_all(vec![("switchover".to_owned(), story)], run_one) {
        assert_eq!(verdict.unwrap().stops, Vec::<String>::new());
    }
}

/// No story of the fixed sample draws `conversions`.
#[test]
fn conversions_and_own_objects_hold_through_a_failback() {
    let outline = "mariadb postgres apply truncate conversions own-objects reload cutover failback";
    let story = Story::from_outline(outline);
    for verdict in run_all(vec![("conversions".to_owned(), story)], run_one) {
        assert!(verdict.unwrap().events.contains(&story::Event::Failback));
    }
}

fn assert_stories_pass(stories: Vec<(String, Story)>) {
    let failures = run_all(stories, |name, story| {
        let violation = run_one(name, story).err()?;
        Some(format!("{name}: {violation:?}"))
    });
    let failures = Vec::from_iter(failures.into_iter().flatten());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn group_stories_satisfy_the_oracles() {
    let count = env_number("STERNA_TEST_STORIES").map_or(1, |all| all / 8);
    let seeds = generate::GROUP_SEEDS.take(count as usize);
    let named = |seed| (format!("seed{seed}"), generate::story(seed, KNOWN_BUGS));
    assert_stories_pass(seeds.map(named).collect());
}

/// Requires that each story passes, that all of its events take effect, and that `is_expected` holds.
fn assert_examples_pass(outlines: &[&str], is_expected: fn(&Passed) -> bool) {
    let named = |outline: &&str| (outline.replace(' ', "_"), Story::from_outline(outline));
    let stories = Vec::from_iter(outlines.iter().map(named));
    for (name, story) in &stories {
        let labels = story.labels();
        assert!(generate::features::are_supported(story, &labels), "{name}");
    }
    let failures = run_all(stories, |name, story| match run_one(name, story) {
        Ok(passed) if is_expected(&passed) && story.events().eq(passed.events.iter().copied()) => {
            None
        }
        other => Some(format!("{name}: {other:?}")),
    });
    let failures = Vec::from_iter(failures.into_iter().flatten());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// The fixed samples draw none of these features.
#[test]
fn examples_of_the_extra_features_pass() {
    let outlines = [
        "mariadb mariadb follow idle target-failover cutover",
        "mariadb mariadb follow idle cutover target-failover",
        "mariadb mariadb apply cutover drop-table catch-up failback recreate-table cutover",
        "mariadb mariadb restore backup rewrite-values",
        "mariadb mariadb restore shared-sequence write-after-restore backup restore-point drop-sequence",
        "postgres postgres follow shared-sequence cutover",
        "mysql9 mysql9 restore json-documents",
        "sqlite mariadb follow truncate json-documents cutover",
        "postgres postgres restore restore-beside existing-roles",
        "postgres postgres follow mask-rule masked-key verify reload",
        "mariadb sqlite copy mask-rule masked-key",
        "postgres postgres restore superuser definer-function existing-roles masked-key counters",
        "mariadb mariadb copy superuser recreate scheduled-event counters",
        "mariadb mariadb restore superuser scheduled-event existing-roles masked-key counters backup",
        "postgres postgres copy superuser definer-function counters",
    ];
    // These failovers lose no commit, so replication must accept the new server.
    assert_examples_pass(&outlines, |passed| {
        !passed.stops.iter().any(|stop| stop.contains("ST2014"))
    });
}

/// The fixed samples draw none of these features either.
#[test]
fn examples_of_the_deployment_features_pass() {
    let outlines = [
        "postgres postgres apply cutover drop-trigger rename-table catch-up failback",
        // The failover loses the replication slot, so only a resync finds the exchange.
        "postgres postgres apply kill exchange-tables source-failover cutover",
        "postgres postgres restore scheduled-backup backup replace-key",
        "postgres postgres apply row-security cutover disable-row-security failback",
    ];
    assert_examples_pass(&outlines, |_| true);
}

/// Stories that showed a bug which is now fixed.
#[test]
fn fixed_bugs_stay_fixed() {
    let outlines = [
        "postgres postgres copy superuser grants default-privileges",
        "postgres postgres follow row-security default-privileges",
        "postgres postgres follow row-security adopt",
        "postgres postgres follow lagging-replica @foreign-keys-midway target-failover",
        "sqlite postgres apply auto-resync lagging-replica drop-column catch-up target-failover",
        "postgres postgres apply truncate drop-column",
        "sqlite mariadb follow stock-target cutover",
        "sqlite sqlite apply rename-table cutover",
        "sqlite mysql9 copy recreate",
        "postgres sqlite follow @inspect-midway copying:source-failover",
        "postgres sqlite follow truncate cutover failback",
        "mariadb mariadb follow auto-resync cutover catch-up target-failover catch-up failback",
        "postgres postgres follow keyless-table verify pause repair",
        "mariadb sqlite restore scheduled-backup backup add-table",
        "postgres postgres restore backup rename-table restore-point",
        "sqlite sqlite follow append target-rows repair",
        "mariadb mariadb apply recreate target-index target-failover",
        "postgres postgres follow row-filter serial-key add-index",
        "sqlite sqlite follow row-filter cutover failback",
        "postgres postgres follow excluded-parent cutover",
        "mariadb sqlite follow excluded-parent",
        "mariadb mariadb follow external-parent cutover",
        "mariadb mariadb restore external-parent backup restore-point",
        "sqlite postgres follow truncate target-column reload",
        "sqlite sqlite apply target-index reload",
        "postgres postgres follow target-publication reload",
        "postgres postgres follow source-publication cutover reload",
        "postgres postgres follow append row-filter target-rows",
        "postgres postgres follow rename-rule add-index",
        "postgres postgres copy rename-rule serial-key",
        "postgres postgres follow extension-operators reload cutover",
        "mariadb postgres apply truncate add-column",
        "postgres postgres follow truncate add-column",
        "postgres postgres follow reload catch-up adopt",
    ];
    let stories = outlines.map(|outline| (outline.replace(' ', "_"), Story::from_outline(outline)));
    assert_stories_pass(stories.into());
}
