//! A concurrent, seeded write workload for CDC tests, independent of Sterna's code.
//!
//! Sessions run multi-table transactions with changes that are hard to replicate: key updates,
//! swaps of unique values, delete and reinsert, savepoints and identical rows. Invariants hold at
//! every commit, so an auditor can detect partially applied transactions.

pub mod audit;
mod base;
pub mod link;
mod ops;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use self::link::Link;
use self::ops::Ops;
use super::lab::Database;
use super::wait::{LEAST, secs, until};

pub use self::base::fill;

/// Number of rows in `acct`. `UNIQUES` is the number of rows in `wl_uniq`.
const ACCOUNTS: i64 = 1_000;
const UNIQUES: i64 = 500;
/// Time for which a session tries to reconnect after losing the server.
const AWAY: Duration = Duration::from_secs(300);
/// Factor by which pauses grow while no test waits for transactions, to leave CPU time for other
/// work.
const UNHURRIED: u32 = 5;
/// Percentage of transactions that are rolled back instead of committed.
const ROLLED_BACK: u64 = 10;

/// The size, rate and seed of a workload.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub sessions: u32,
    pub seed: u64,
    /// Pause between the transactions of a session while a test waits for them.
    pub pace: Duration,
    /// Initial number of rows in `bulk`.
    pub bulk_rows: u32,
    /// Number of rows that [`Workload::big`] inserts and then updates in one transaction.
    pub big_rows: u32,
}

impl Options {
    /// Returns options for at least 100 transactions per second while a test waits. With
    /// `STERNA_LIVING=full`, the workload runs without pauses on 100,000 rows.
    pub fn new(seed: u64) -> Options {
        if is_full() {
            Options {
                sessions: 8,
                seed,
                pace: Duration::ZERO,
                bulk_rows: 100_000,
                big_rows: 100_000,
            }
        } else {
            Options {
                sessions: 4,
                seed,
                pace: Duration::from_millis(20),
                bulk_rows: 10_000,
                big_rows: 10_000,
            }
        }
    }
}

/// Returns true if `STERNA_LIVING=full` selects the full-size workload.
pub fn is_full() -> bool {
    std::env::var("STERNA_LIVING").is_ok_and(|text| text == "full")
}

/// State shared between the sessions and the test.
struct Shared {
    stop: AtomicBool,
    /// Whether a test is waiting for more transactions.
    awaited: AtomicBool,
    /// Sequence number of each session's last acknowledged commit.
    acknowledged: Vec<AtomicU64>,
}

/// A running write workload.
pub struct Workload {
    database: Database,
    options: Options,
    shared: Arc<Shared>,
    sessions: JoinSet<Tally>,
}

/// Counts of a workload's finished and failed transactions.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Finished transactions by operation name.
    pub done: BTreeMap<String, u64>,
    /// Failed transactions by error message. Failures are expected, because sessions conflict.
    pub failed: BTreeMap<String, u64>,
}

impl Workload {
    /// Starts the sessions on a database prepared by [`fill`].
    pub async fn start(database: &Database, options: Options) -> Workload {
        let mut link = Link::open(database).await.expect("the source accepts connections");
        let most = "SELECT coalesce(max(id), 0) FROM bulk";
        let most = link.numbers(most).await.expect("table bulk exists")[0][0];
        let mut before = vec![0; options.sessions as usize];
        for (no, before) in (0..).zip(&mut before) {
            *before = acknowledged(&mut link, no).await.expect("table wl_seq exists");
            let known = format!("SELECT count(*) FROM wl_counter WHERE s={no}");
            if link.numbers(&known).await.expect("table wl_counter exists")[0][0] == 0 {
                let insert = format!("INSERT INTO wl_counter VALUES ({no}, 0)");
                link.run(&insert).await.expect("a counter");
            }
        }
        link.close().await;
        let shared = Arc::new(Shared {
            stop: AtomicBool::new(false),
            awaited: AtomicBool::new(false),
            acknowledged: before.into_iter().map(AtomicU64::new).collect(),
        });
        let mut sessions = JoinSet::new();
        for no in 0..options.sessions {
            let ops = Ops::new(no, options, most);
            sessions.spawn(session(database.clone(), ops, options, Arc::clone(&shared)));
        }
        Workload {
            database: database.clone(),
            options,
            shared,
            sessions,
        }
    }

    /// Returns the number of acknowledged commits of each session.
    pub fn acknowledged(&self) -> Vec<u64> {
        let counts = self.shared.acknowledged.iter();
        counts.map(|n| n.load(Ordering::SeqCst)).collect()
    }

    /// Waits until `more` additional transactions have committed.
    pub async fn until_more(&self, more: u64) {
        let sum = || self.acknowledged().iter().sum::<u64>();
        let wanted = sum() + more;
        self.shared.awaited.store(true, Ordering::SeqCst);
        until("the workload to commit", secs(120), || async {
            (sum() >= wanted).then_some(())
        })
        .await;
        self.shared.awaited.store(false, Ordering::SeqCst);
    }

    /// Runs one transaction with twice [`Options::big_rows`] row changes, concurrently with the
    /// sessions.
    pub async fn big(&self) {
        let mut link = Link::open(&self.database)
            .await
            .expect("the source accepts connections");
        let begin = ops::begin(self.database.kind);
        let most = "SELECT coalesce(max(id), 0) FROM bulk";
        let first = link.numbers(most).await.expect("table bulk exists")[0][0] + 900_000_000;
        let rows = i64::from(self.options.big_rows);
        link.run(begin).await.expect("a transaction");
        for chunk in 0..(rows + 4_999) / 5_000 {
            let from = first + chunk * 5_000;
            let to = (first + rows).min(from + 5_000);
            let values: Vec<String> = (from..to).map(|i| format!("({i},2,'lg-{i}')")).collect();
            let insert = format!("INSERT INTO bulk(id,k,u) VALUES {}", values.join(","));
            link.run(&insert)
                .await
                .expect("the large insert succeeds");
        }
        let last = first + rows;
        let update = format!("UPDATE bulk SET k=3 WHERE id>={first} AND id<{last}");
        link.run(&update).await.expect("the large update succeeds");
        link.run("COMMIT").await.expect("the large transaction commits");
        link.close().await;
    }

    /// Adds a column with a default to each of two workload tables.
    pub async fn add_columns(&self) {
        let mut link = Link::open(&self.database)
            .await
            .expect("the source accepts connections");
        for sql in [
            "ALTER TABLE wl_dup ADD COLUMN c int DEFAULT 7",
            "ALTER TABLE bulk ADD COLUMN mid_ddl int DEFAULT 1",
        ] {
            link.run(sql).await.expect("a new column");
        }
        link.close().await;
    }

    /// Stops all sessions after their current transaction. Returns the final commit counts and
    /// statistics.
    pub async fn stop(mut self) -> (Vec<u64>, Tally) {
        self.shared.stop.store(true, Ordering::SeqCst);
        let mut all = Tally::default();
        while let Some(tally) = self.sessions.join_next().await {
            let tally = tally.expect("a session doesn't panic");
            for (name, count) in tally.done {
                *all.done.entry(name).or_default() += count;
            }
            for (said, count) in tally.failed {
                *all.failed.entry(said).or_default() += count;
            }
        }
        (self.acknowledged(), all)
    }
}

/// Waits until a database contains every transaction that the source acknowledged.
pub async fn until_arrived(database: &Database, acknowledged: &[u64], deadline: Duration) {
    let what = format!("{acknowledged:?} to arrive");
    let mut last = Vec::new();
    let started = Instant::now();
    let deadline = deadline.max(LEAST);
    while started.elapsed() < deadline {
        last = arrived(database, acknowledged.len()).await.unwrap_or(last);
        if last
            .iter()
            .zip(acknowledged)
            .all(|(there, said)| there >= said)
            && !last.is_empty()
        {
            return;
        }
        crate::harness::wait::pause(Duration::from_millis(50)).await;
    }
    panic!("timed out after {deadline:?} waiting for {what}: found {last:?}");
}

async fn arrived(database: &Database, sessions: usize) -> Option<Vec<u64>> {
    let mut link = Link::open(database).await.ok()?;
    let mut all = Vec::new();
    for no in 0..sessions {
        all.push(acknowledged(&mut link, no as u32).await.ok()?);
    }
    link.close().await;
    Some(all)
}

/// Returns the sequence number of the last transaction of session `no` in the connected database.
async fn acknowledged(link: &mut Link, no: u32) -> Result<u64, String> {
    let query = format!("SELECT coalesce(max(n), 0) FROM wl_seq WHERE s={no}");
    let rows = link.numbers(&query).await?;
    Ok(u64::try_from(rows[0][0]).expect("numbers from 1"))
}

async fn session(database: Database, mut ops: Ops, options: Options, shared: Arc<Shared>) -> Tally {
    let mut tally = Tally::default();
    let own = &shared.acknowledged[ops.session as usize];
    let mut link = Link::open(&database).await.expect("the source accepts connections");
    while !shared.stop.load(Ordering::SeqCst) {
        let seq = own.load(Ordering::SeqCst) + 1;
        match transaction(&mut link, &mut ops, seq).await {
            Ok((name, committed)) => {
                *tally.done.entry(name.to_owned()).or_default() += 1;
                if committed {
                    own.store(seq, Ordering::SeqCst);
                }
            }
            Err(said) => {
                let said: String = said.chars().take(60).collect();
                *tally.failed.entry(said).or_default() += 1;
                if link.run("ROLLBACK").await.is_err() && !link.is_alive().await {
                    link = again(&database).await;
                    // Read from the source whether the last COMMIT took effect.
                    if let Ok(there) = acknowledged(&mut link, ops.session).await {
                        own.store(there, Ordering::SeqCst);
                    }
                }
            }
        }
        let pace = if shared.awaited.load(Ordering::SeqCst) {
            options.pace
        } else {
            options.pace * UNHURRIED
        };
        crate::harness::wait::pause(pace).await;
    }
    link.close().await;
    tally
}

/// Runs one transaction. Returns the operation name and whether it was committed rather than
/// deliberately rolled back.
async fn transaction(
    link: &mut Link,
    ops: &mut Ops,
    seq: u64,
) -> Result<(&'static str, bool), String> {
    let (name, statements) = ops.next(link).await?;
    let rolled_back = ops.dice.below(100) < ROLLED_BACK;
    link.run(ops::begin(link.kind())).await?;
    for statement in &statements {
        link.run(statement).await?;
    }
    if rolled_back {
        link.run("ROLLBACK").await?;
        return Ok(("rolled_back", false));
    }
    let number = format!("INSERT INTO wl_seq VALUES ({}, {seq})", ops.session);
    link.run(&number).await?;
    link.run("COMMIT").await?;
    Ok((name, true))
}

/// Opens a new connection, retrying until the server is available again.
async fn again(database: &Database) -> Link {
    let started = Instant::now();
    loop {
        if let Ok(link) = Link::open(database).await {
            return link;
        }
        let waited = started.elapsed();
        assert!(waited < AWAY, "the source has been unreachable for {waited:?}");
        crate::harness::wait::pause(Duration::from_millis(200)).await;
    }
}
