//! Creates a populated state directory and classifies how a coordinator handles a corrupted copy of
//! it.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use common::base::id::Millis;
use common::protocol::messages::WorkerHello;
use control::state::Command;
use coordinator::raft::{Consensus, IoHooks, RaftConfig, StartError};

use crate::START_DEADLINE;

const ENTRIES: u64 = 70;
const SNAPSHOT_EVERY: u64 = 25;

/// An intact state directory and the entries that were acknowledged in it.
pub struct StateDirFixture {
    pub kind: &'static str,
    pub dir: PathBuf,
    /// A copy of the directory taken after half of the entries.
    pub older: PathBuf,
    names: Vec<String>,
    _temp_dir: tempfile::TempDir,
}

#[derive(Debug)]
pub enum StartOutcome {
    Refused(String),
    Equal,
    Wrong(String),
}

pub fn rng(seed: u64) -> impl FnMut() -> u64 {
    let mut state = seed.wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    }
}

fn config(dir: &Path) -> RaftConfig {
    RaftConfig {
        name: "c1".to_owned(),
        data_dir: dir.to_owned(),
        advertise: "127.0.0.1:1".to_owned(),
        join: Vec::new(),
        bootstrap_expect: 1,
        snapshot_every: SNAPSHOT_EVERY,
        ground: IoHooks::default(),
    }
}

pub fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for file in std::fs::read_dir(from).expect("readable") {
        let file = file.expect("an entry");
        std::fs::copy(file.path(), to.join(file.file_name())).expect("copied");
    }
}

async fn register(consensus: &Consensus, number: u64) -> String {
    let name = format!("a-worker-with-a-name-{number}");
    let hello = WorkerHello {
        name: name.clone(),
        incarnation: 1,
        slots: 1,
        version: "1".to_owned(),
    };
    let command = Command::RegisterWorker(hello);
    let done = consensus.propose(vec![command], Millis(number)).await;
    done.expect("proposed")[0].as_ref().expect("registered");
    name
}

impl StateDirFixture {
    /// Creates the directory that a clean shutdown leaves.
    pub async fn after_shutdown() -> StateDirFixture {
        let (consensus, mut original) = StateDirFixture::populate().await;
        consensus.shutdown().await;
        original.kind = "stopped";
        original
    }

    /// Creates the directory that a crash leaves.
    pub async fn after_crash() -> StateDirFixture {
        let (consensus, mut original) = StateDirFixture::populate().await;
        let image = original._temp_dir.path().join("image");
        copy_dir(&original.dir, &image);
        consensus.shutdown().await;
        original.kind = "crashed";
        original.dir = image;
        original
    }

    async fn populate() -> (Consensus, StateDirFixture) {
        let held = tempfile::tempdir().expect("a directory");
        let (dir, older) = (held.path().join("state"), held.path().join("older"));
        let consensus = Consensus::start(config(&dir))
            .await
            .expect("the coordinator starts");
        let mut role = consensus.role();
        role.wait_for(|role| role.leading)
            .await
            .expect("the coordinator becomes leader");
        let mut names = Vec::new();
        for number in 0..ENTRIES {
            names.push(register(&consensus, number).await);
            if number == ENTRIES / 2 {
                copy_dir(&dir, &older);
            }
        }
        let original = StateDirFixture {
            kind: "",
            dir,
            older,
            names,
            _temp_dir: held,
        };
        (consensus, original)
    }
}

/// Starts a coordinator on `dir` and reports whether it refuses the directory, serves the original
/// state or misbehaves.
pub async fn classify_start(original: &StateDirFixture, dir: &Path) -> StartOutcome {
    let started = tokio::time::timeout(START_DEADLINE, Consensus::start(config(dir))).await;
    let consensus = match started {
        Err(_) => {
            return StartOutcome::Wrong(
                "the coordinator neither started nor reported an error".to_owned(),
            );
        }
        Ok(Ok(consensus)) => consensus,
        Ok(Err(StartError::Damaged(what))) => {
            let error = StartError::Damaged(what);
            return if STATE_FILES.iter().any(|f| error.to_string().contains(f)) {
                StartOutcome::Refused(error.to_string())
            } else {
                StartOutcome::Wrong(format!("the error does not name a file: {error}"))
            };
        }
        Ok(Err(other)) => {
            return StartOutcome::Wrong(format!(
                "the error is not reported as corruption: {other}"
            ));
        }
    };
    let (role, since) = (consensus.role(), Instant::now());
    while !role.borrow().leading
        && consensus.check_running().is_ok()
        && since.elapsed() < START_DEADLINE
    {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let led = role.borrow().leading;
    let outcome = match (led, consensus.check_running()) {
        // The corruption was detected after startup, but before any request was served.
        (_, Err(error)) if error.to_string().contains(".redb") => {
            StartOutcome::Refused(error.to_string())
        }
        (_, Err(error)) => StartOutcome::Wrong(format!("it stopped: {error}")),
        (false, Ok(())) => StartOutcome::Wrong(
            "the coordinator neither became leader nor reported an error".to_owned(),
        ),
        (true, Ok(())) => compare_state(original, &consensus),
    };
    consensus.shutdown().await;
    outcome
}

const STATE_FILES: [&str; 2] = ["log.redb", "snapshot.redb"];

fn compare_state(original: &StateDirFixture, consensus: &Consensus) -> StartOutcome {
    let names: Vec<String> = consensus.with_state(|state| {
        let workers = state.workers();
        workers
            .map(|(_, worker)| worker.hello.name.clone())
            .collect()
    });
    if names == original.names {
        StartOutcome::Equal
    } else {
        StartOutcome::Wrong(format!(
            "{} of {} entries are served",
            names.len(),
            original.names.len()
        ))
    }
}
