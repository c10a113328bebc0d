//! A concurrent, seeded write workload for CDC tests, independent of Sterna's code.
//!
//! Sessions run multi-table transactions with changes that are hard to replicate: key updates,
//! swaps of unique values, delete and reinsert, savepoints and identical rows. Invariants hold at
//! every commit, so an auditor can detect partially applied transactions.

pub mod audit;
pub mod connection;
mod initial_data;
mod transactions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use self::connection::DbSession;
pub use self::initial_data::populate;
use self::transactions::TransactionGenerator;
use crate::test_env::Database;
use crate::wait::{MIN_TIMEOUT, secs, until};

/// Number of rows in `acct`. `UNIQUE_ROWS` is the number of rows in `wl_uniq`.
const ACCOUNTS: i64 = 1_000;
const UNIQUE_ROWS: i64 = 500;
/// Time for which a session tries to reconnect after losing the server.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(300);
/// Factor by which pauses grow while no test waits for transactions, to leave CPU time for other
/// work.
const IDLE_SLOWDOWN: u32 = 5;
/// Percentage of transactions that are rolled back instead of committed.
const ROLLBACK_PERCENT: u64 = 10;

/// The size, rate and seed of a workload.
#[derive(Clone, Copy, Debug)]
pub struct WorkloadOptions {
    pub sessions: u32,
    pub seed: u64,
    /// Pause between the transactions of a session while a test waits for them.
    pub pace: Duration,
    /// Initial number of rows in `bulk`.
    pub bulk_rows: u32,
    /// Number of rows that [`Workload::run_big_transaction`] inserts and then updates in one
    /// transaction.
    pub big_rows: u32,
}

impl WorkloadOptions {
    /// Returns options for at least 100 transactions per second while a test waits. With
    /// `STERNA_LIVING=full`, the workload runs without pauses on 100,000 rows.
    pub fn new(seed: u64) -> WorkloadOptions {
        if is_full() {
            WorkloadOptions {
                sessions: 8,
                seed,
                pace: Duration::ZERO,
                bulk_rows: 100_000,
                big_rows: 100_000,
            }
        } else {
            WorkloadOptions {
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
struct WorkloadState {
    stop: AtomicBool,
    /// Whether a test is waiting for more transactions.
    awaited: AtomicBool,
    /// Sequence number of each session's last acknowledged commit.
    acknowledged: Vec<AtomicU64>,
}

/// A running write workload.
pub struct Workload {
    database: Database,
    options: WorkloadOptions,
    shared: Arc<WorkloadState>,
    sessions: JoinSet<WorkloadStats>,
}

/// Counts of a workload's finished and failed transactions.
#[derive(Clone, Debug, Default)]
pub struct WorkloadStats {
    /// Finished transactions by operation name.
    pub done: BTreeMap<String, u64>,
    /// Failed transactions by error message. Failures are expected, because sessions conflict.
    pub failed: BTreeMap<String, u64>,
}

impl Workload {
    /// Starts the sessions on a database prepared by [`populate`].
    pub async fn start(database: &Database, options: WorkloadOptions) -> Workload {
        let mut conn = DbSession::open(database)
            .await
            .expect("the source accepts connections");
        let max_id = "SELECT coalesce(max(id), 0) FROM bulk";
        let max_id = conn.query_ints(max_id).await.expect("table bulk exists")[0][0];
        let mut before = vec![0; options.sessions as usize];
        for (no, before) in (0..).zip(&mut before) {
            *before = last_sequence_number(&mut conn, no)
                .await
                .expect("table wl_seq exists");
            let known = format!("SELECT count(*) FROM wl_counter WHERE s={no}");
            if conn
                .query_ints(&known)
                .await
                .expect("table wl_counter exists")[0][0]
                == 0
            {
                let insert = format!("INSERT INTO wl_counter VALUES ({no}, 0)");
                conn.run(&insert).await.expect("a counter");
            }
        }
        conn.close().await;
        let shared = Arc::new(WorkloadState {
            stop: AtomicBool::new(false),
            awaited: AtomicBool::new(false),
            acknowledged: before.into_iter().map(AtomicU64::new).collect(),
        });
        let mut sessions = JoinSet::new();
        for no in 0..options.sessions {
            let ops = TransactionGenerator::new(no, options, max_id);
            sessions.spawn(run_session(
                database.clone(),
                ops,
                options,
                Arc::clone(&shared),
            ));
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
    pub async fn wait_commits(&self, more: u64) {
        let sum = || self.acknowledged().iter().sum::<u64>();
        let goal = sum() + more;
        self.shared.awaited.store(true, Ordering::SeqCst);
        until("the workload to commit", secs(120), || async {
            (sum() >= goal).then_some(())
        })
        .await;
        self.shared.awaited.store(false, Ordering::SeqCst);
    }

    /// Runs one transaction with twice [`WorkloadOptions::big_rows`] row changes, concurrently with
    /// the sessions.
    pub async fn run_big_transaction(&self) {
        let mut conn = DbSession::open(&self.database)
            .await
            .expect("the source accepts connections");
        let begin = transactions::begin_statement(self.database.kind);
        let max_id_sql = "SELECT coalesce(max(id), 0) FROM bulk";
        let first = conn
            .query_ints(max_id_sql)
            .await
            .expect("table bulk exists")[0][0]
            + 900_000_000;
        let rows = i64::from(self.options.big_rows);
        conn.run(begin).await.expect("a transaction");
        for chunk in 0..(rows + 4_999) / 5_000 {
            let from = first + chunk * 5_000;
            let to = (first + rows).min(from + 5_000);
            let values: Vec<String> = (from..to).map(|i| format!("({i},2,'lg-{i}')")).collect();
            let insert = format!("INSERT INTO bulk(id,k,u) VALUES {}", values.join(","));
            conn.run(&insert).await.expect("the large insert succeeds");
        }
        let last = first + rows;
        let update = format!("UPDATE bulk SET k=3 WHERE id>={first} AND id<{last}");
        conn.run(&update).await.expect("the large update succeeds");
        conn.run("COMMIT")
            .await
            .expect("the large transaction commits");
        conn.close().await;
    }

    /// Adds a column with a default to each of two workload tables.
    pub async fn add_columns(&self) {
        let mut link = DbSession::open(&self.database)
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
    pub async fn stop(mut self) -> (Vec<u64>, WorkloadStats) {
        self.shared.stop.store(true, Ordering::SeqCst);
        let mut all = WorkloadStats::default();
        while let Some(stats) = self.sessions.join_next().await {
            let stats = stats.expect("a session doesn't panic");
            for (name, count) in stats.done {
                *all.done.entry(name).or_default() += count;
            }
            for (error, count) in stats.failed {
                *all.failed.entry(error).or_default() += count;
            }
        }
        (self.acknowledged(), all)
    }
}

/// Waits until a database contains every transaction that the source acknowledged.
pub async fn wait_replicated(database: &Database, acknowledged: &[u64], deadline: Duration) {
    let what = format!("{acknowledged:?} to arrive");
    let mut last = Vec::new();
    let started = Instant::now();
    let deadline = deadline.max(MIN_TIMEOUT);
    let mut session = None;
    while started.elapsed() < deadline {
        last = last_sequence_numbers(database, &mut session, acknowledged.len())
            .await
            .unwrap_or(last);
        if last
            .iter()
            .zip(acknowledged)
            .all(|(actual, expected)| actual >= expected)
            && !last.is_empty()
        {
            if let Some(session) = session {
                session.close().await;
            }
            return;
        }
        crate::wait::pause(Duration::from_millis(50)).await;
    }
    panic!("timed out after {deadline:?} waiting for {what}: found {last:?}");
}

/// Reads through the connection in `kept`, or opens one. A connection is kept unless it fails.
async fn last_sequence_numbers(
    database: &Database,
    kept: &mut Option<DbSession>,
    sessions: usize,
) -> Option<Vec<u64>> {
    let mut link = match kept.take() {
        Some(link) => link,
        None => DbSession::open(database).await.ok()?,
    };
    let mut all = Vec::new();
    for no in 0..sessions {
        all.push(last_sequence_number(&mut link, no as u32).await.ok()?);
    }
    *kept = Some(link);
    Some(all)
}

/// Returns the sequence number of the last transaction of session `no` in the connected database.
async fn last_sequence_number(link: &mut DbSession, no: u32) -> Result<u64, String> {
    let query = format!("SELECT coalesce(max(n), 0) FROM wl_seq WHERE s={no}");
    let rows = link.query_ints(&query).await?;
    Ok(u64::try_from(rows[0][0]).expect("numbers from 1"))
}

async fn run_session(
    database: Database,
    mut ops: TransactionGenerator,
    options: WorkloadOptions,
    shared: Arc<WorkloadState>,
) -> WorkloadStats {
    let mut stats = WorkloadStats::default();
    let acknowledged = &shared.acknowledged[ops.session as usize];
    let mut conn = DbSession::open(&database)
        .await
        .expect("the source accepts connections");
    while !shared.stop.load(Ordering::SeqCst) {
        let seq = acknowledged.load(Ordering::SeqCst) + 1;
        match run_transaction(&mut conn, &mut ops, seq).await {
            Ok((name, committed)) => {
                *stats.done.entry(name.to_owned()).or_default() += 1;
                if committed {
                    acknowledged.store(seq, Ordering::SeqCst);
                }
            }
            Err(error) => {
                let error: String = error.chars().take(60).collect();
                *stats.failed.entry(error).or_default() += 1;
                if conn.run("ROLLBACK").await.is_err() && !conn.is_alive().await {
                    conn = reconnect(&database).await;
                    // Read from the source whether the last COMMIT took effect.
                    if let Ok(last_seq) = last_sequence_number(&mut conn, ops.session).await {
                        acknowledged.store(last_seq, Ordering::SeqCst);
                    }
                }
            }
        }
        let pace = if shared.awaited.load(Ordering::SeqCst) {
            options.pace
        } else {
            options.pace * IDLE_SLOWDOWN
        };
        crate::wait::pause(pace).await;
    }
    conn.close().await;
    stats
}

/// Runs one transaction. Returns the operation name and whether it was committed rather than
/// deliberately rolled back.
async fn run_transaction(
    link: &mut DbSession,
    ops: &mut TransactionGenerator,
    seq: u64,
) -> Result<(&'static str, bool), String> {
    let (name, statements) = ops.next(link).await?;
    let rolled_back = ops.rng.below(100) < ROLLBACK_PERCENT;
    link.run(transactions::begin_statement(link.kind())).await?;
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
async fn reconnect(database: &Database) -> DbSession {
    let started = Instant::now();
    loop {
        if let Ok(link) = DbSession::open(database).await {
            return link;
        }
        let waited = started.elapsed();
        assert!(
            waited < RECONNECT_TIMEOUT,
            "the source has been unreachable for {waited:?}"
        );
        crate::wait::pause(Duration::from_millis(200)).await;
    }
}
