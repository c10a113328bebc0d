//! Tests corrupted state directories: flipped bits, and truncated, zeroed, mismatched or missing
//! files. A coordinator must either refuse to start and name the file, or recover exactly the
//! acknowledged entries.
//!
//! The directories come from a cleanly stopped coordinator and from a running one, as after a crash
//! with all data synced. Set `FLIPS=2000` to test more positions.

mod state_directory;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use self::state_directory::{StartOutcome, StateDirFixture, classify_start, copy_dir, rng};

/// Default number of bit flips tested in each of the four files.
const FLIPS: u64 = 60;
/// Number of cases that run concurrently. Each spends most of its time waiting for an election.
const CONCURRENCY: usize = 24;

fn flip_count() -> u64 {
    let given = std::env::var("FLIPS").ok();
    given.and_then(|text| text.parse().ok()).unwrap_or(FLIPS)
}

/// Applies `damage` to a fresh copy of the directory for each number. Returns the description and
/// outcome of each case.
async fn run_cases(
    original: &Arc<StateDirFixture>,
    numbers: std::ops::Range<u64>,
    damage: impl Fn(&Path, u64) -> String,
) -> Vec<(String, StartOutcome)> {
    let (slots, mut runs) = (Arc::new(Semaphore::new(CONCURRENCY)), Vec::new());
    for number in numbers {
        let slot = slots.clone().acquire_owned().await.expect("open");
        let dir = tempfile::tempdir().expect("a directory");
        copy_dir(&original.dir, dir.path());
        let what = damage(dir.path(), number);
        let original = original.clone();
        runs.push(tokio::spawn(async move {
            let outcome = classify_start(&original, dir.path()).await;
            drop(slot);
            (what, outcome)
        }));
    }
    let mut outcomes = Vec::new();
    for run in runs {
        outcomes.push(run.await.expect("no panic"));
    }
    outcomes
}

/// Asserts that each corrupted directory was refused or fully recovered. Prints the counts and
/// returns the number refused.
fn assert_outcomes(name: &str, outcomes: &[(String, StartOutcome)]) -> u64 {
    let count = |predicate: &dyn Fn(&StartOutcome) -> bool| {
        outcomes
            .iter()
            .filter(|(_, outcome)| predicate(outcome))
            .count() as u64
    };
    let refused = count(&|outcome| matches!(outcome, StartOutcome::Refused(_)));
    let equal = count(&|outcome| matches!(outcome, StartOutcome::Equal));
    println!("{name}: {refused} refused, {equal} had everything");
    let wrong: Vec<String> = outcomes
        .iter()
        .filter_map(|(what, outcome)| match outcome {
            StartOutcome::Wrong(why) => Some(format!("{what}: {why}")),
            StartOutcome::Refused(_) | StartOutcome::Equal => None,
        })
        .collect();
    assert!(wrong.is_empty(), "{name}: {}", wrong.join("\n"));
    refused
}

fn flip_bit(file: &Path, bit: u64) -> String {
    let mut bytes = std::fs::read(file).expect("read");
    let bit = bit % (bytes.len() as u64 * 8);
    bytes[(bit / 8) as usize] ^= 1 << (bit % 8);
    std::fs::write(file, bytes).expect("written");
    format!("{} bit {} of byte {}", file.display(), bit % 8, bit / 8)
}

/// Picks a random bit in a nonzero byte, because most of a redb file is zeros.
fn pick_used_bit(file: &Path, number: u64) -> u64 {
    let bytes = std::fs::read(file).expect("read");
    let mut random = rng(number);
    loop {
        let at = random() % bytes.len() as u64;
        if bytes[at as usize] != 0 {
            return at * 8 + random() % 8;
        }
    }
}

const FILES: [&str; 2] = ["log.redb", "snapshot.redb"];

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn bit_flips_are_detected_or_harmless() {
    for original in [
        StateDirFixture::after_shutdown().await,
        StateDirFixture::after_crash().await,
    ] {
        let original = Arc::new(original);
        for file in FILES {
            let damage = |dir: &Path, number: u64| {
                let file = dir.join(file);
                let bit = pick_used_bit(&file, number);
                flip_bit(&file, bit)
            };
            let outcomes = run_cases(&original, 0..flip_count(), damage).await;
            let refused = assert_outcomes(&format!("{} {file}, any bit", original.kind), &outcomes);
            assert!(refused > 0, "no corruption was detected in any case");
        }
    }
}

/// The header locates all data and identifies the newer of two commits.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn header_bit_flips_are_detected_or_harmless() {
    for original in [
        StateDirFixture::after_shutdown().await,
        StateDirFixture::after_crash().await,
    ] {
        let original = Arc::new(original);
        for file in FILES {
            // Flip every bit of the flags byte, and every eleventh bit elsewhere.
            let damage = |dir: &Path, number: u64| {
                let bit = if number < 8 {
                    72 + number
                } else {
                    (number - 8) * 11
                };
                flip_bit(&dir.join(file), bit)
            };
            let outcomes = run_cases(&original, 0..8 + 320 * 8 / 11, damage).await;
            assert_outcomes(&format!("{} {file}, its header", original.kind), &outcomes);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn truncation_and_zeroed_pages_are_detected_or_harmless() {
    for original in [
        StateDirFixture::after_shutdown().await,
        StateDirFixture::after_crash().await,
    ] {
        let original = Arc::new(original);
        for file in FILES {
            let cut = |dir: &Path, number: u64| {
                let (path, mut random) = (dir.join(file), rng(number));
                let length = std::fs::metadata(&path).expect("a file").len();
                let new_length = if number == 0 { 0 } else { random() % length };
                let opened = std::fs::File::options().write(true).open(&path);
                opened.and_then(|f| f.set_len(new_length)).expect("cut");
                format!("{file} cut to {new_length} of {length}")
            };
            let outcomes = run_cases(&original, 0..flip_count() / 4, cut).await;
            assert_outcomes(&format!("{} {file}, cut", original.kind), &outcomes);
            let zero = |dir: &Path, number: u64| {
                let path = dir.join(file);
                let mut bytes = std::fs::read(&path).expect("read");
                let page = (pick_used_bit(&path, number) / 8 / 4096 * 4096) as usize;
                let end = bytes.len().min(page + 4096);
                bytes[page..end].fill(0);
                std::fs::write(&path, bytes).expect("written");
                format!("{file} without the page at {page}")
            };
            let outcomes = run_cases(&original, 0..flip_count() / 4, zero).await;
            assert_outcomes(
                &format!("{} {file}, a page zeroed", original.kind),
                &outcomes,
            );
        }
    }
}

/// Each remaining file is intact, but the set of files is inconsistent.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn missing_or_mismatched_files_are_reported_by_name() {
    let original = Arc::new(StateDirFixture::after_shutdown().await);
    let older = original.older.clone();
    let lose = |file: &'static str| move |dir: &Path| std::fs::remove_file(dir.join(file));
    let old = |file: &'static str| {
        let from = older.join(file);
        move |dir: &Path| std::fs::copy(&from, dir.join(file)).map(drop)
    };
    type Damage = Box<dyn Fn(&Path) -> std::io::Result<()>>;
    let cases: [(&str, Damage, &str); 3] = [
        ("a lost log", Box::new(lose("log.redb")), "log.redb"),
        (
            "a lost snapshot",
            Box::new(lose("snapshot.redb")),
            "log.redb",
        ),
        (
            "a snapshot of last week",
            Box::new(old("snapshot.redb")),
            "log.redb",
        ),
    ];
    for (what, damage, named) in cases {
        let dir = tempfile::tempdir().expect("a directory");
        copy_dir(&original.dir, dir.path());
        damage(dir.path()).expect("damaged");
        match classify_start(&original, dir.path()).await {
            StartOutcome::Refused(why) => assert!(why.contains(named), "{what}: {why}"),
            other => panic!("{what}: {other:?}"),
        }
    }
}

/// The error must state the file, the problem and the remedy.
#[tokio::test(flavor = "multi_thread")]
async fn corruption_error_names_the_file_and_the_remedy() {
    let original = StateDirFixture::after_shutdown().await;
    let dir = tempfile::tempdir().expect("a directory");
    copy_dir(&original.dir, dir.path());
    let file: PathBuf = dir.path().join("log.redb");
    std::fs::write(&file, b"not a database").expect("written");
    let StartOutcome::Refused(why) = classify_start(&original, dir.path()).await else {
        panic!("the corrupted directory was not refused");
    };
    assert!(why.contains("log.redb"), "{why}");
    assert!(why.contains("damaged"), "{why}");
    assert!(why.contains("remove the directory"), "{why}");
}

/// Startup timeout, generous enough for slow machines. A single-node election takes 0.3 s.
pub const START_DEADLINE: Duration = Duration::from_secs(120);
