//! Write load for the CDC benchmarks, modeled on sysbench's `oltp_write_only`. Several sessions run
//! transactions of four row changes: an indexed update, a non-indexed update, and a delete and
//! insert of one key. Timestamped heartbeat rows measure lag.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use test_support::test_env::Database;
use test_support::workload::connection::DbSession;
use tokio::task::JoinSet;

pub const ROWS: u64 = 100_000;
const SESSIONS: u64 = 8;

const FILL: &str = "INSERT INTO sbtest1 SELECT a.id * 1000 + b.id + 1, a.id * 7 + b.id, \
                    lpad('', 119, 'c'), lpad('', 59, 'p') FROM acct a, acct b WHERE a.id < 100";

/// Returns the statements that create the benchmark tables. They are filled from the standard
/// workload's `acct` table, which must exist.
pub fn tables(_: &Database) -> Vec<&'static str> {
    vec![
        "CREATE TABLE sbtest1 (id int PRIMARY KEY, k int NOT NULL, c char(120) NOT NULL, \
         pad char(60) NOT NULL)",
        FILL,
        "CREATE INDEX k_1 ON sbtest1 (k)",
        "CREATE TABLE done (s int PRIMARY KEY, n bigint NOT NULL)",
        "CREATE TABLE beat (id bigint PRIMARY KEY, ms bigint NOT NULL)",
    ]
}

pub struct WriteLoad {
    source: Database,
    /// Number of runs started, used to give each run's sessions unique numbers.
    runs: AtomicU64,
}

fn now_ms() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    i64::try_from(now.expect("after 1970").as_millis()).expect("the time fits in i64")
}

impl WriteLoad {
    /// Creates a load for tables on which `first_run` runs have already been made.
    pub fn new(source: &Database, first_run: u64) -> WriteLoad {
        WriteLoad {
            source: source.clone(),
            runs: AtomicU64::new(first_run),
        }
    }

    /// Runs `transactions` transactions, at most `rate` per second in total, and returns the
    /// elapsed time.
    pub async fn run(&self, transactions: u64, rate: Option<f64>) -> Duration {
        let started = Instant::now();
        let run = self.runs.fetch_add(1, Ordering::SeqCst);
        let mut sessions = JoinSet::new();
        for session in 0..SESSIONS {
            let share = transactions / SESSIONS + u64::from(session < transactions % SESSIONS);
            let pace = rate.map(|rate| Duration::from_secs_f64(SESSIONS as f64 / rate));
            let number = (run * SESSIONS + session, share);
            sessions.spawn(run_session(self.source.clone(), number, pace));
        }
        while let Some(ended) = sessions.join_next().await {
            ended.expect("a session of the load");
        }
        started.elapsed()
    }

    /// Returns the number of load transactions recorded in `database`, or `None` if the query
    /// fails.
    pub async fn applied_count(&self, database: &Database) -> Option<u64> {
        let mut link = DbSession::open(database).await.ok()?;
        let sum = link
            .query_ints("SELECT coalesce(sum(n), 0) FROM done")
            .await
            .ok()?;
        link.close().await;
        u64::try_from(sum[0][0]).ok()
    }

    /// Runs the load at `rate` for `time` while also inserting heartbeat rows.
    pub async fn run_with_heartbeats(&self, rate: f64, time: Duration) {
        let transactions = (rate * time.as_secs_f64()) as u64;
        let mut beats = JoinSet::new();
        let source = self.source.clone();
        beats.spawn(async move {
            let mut link = DbSession::open(&source).await.expect("the server responds");
            for n in 1_000_000i64.. {
                let beat = format!("INSERT INTO beat VALUES ({n}, {})", now_ms());
                link.run(&beat).await.expect("a beat");
                test_support::wait::pause(Duration::from_millis(20)).await;
            }
        });
        self.run(transactions, Some(rate)).await;
        beats.shutdown().await;
    }
}

/// Returns the age of the target's newest heartbeat row, in milliseconds.
pub async fn heartbeat_age_ms(target: &mut DbSession) -> Option<f64> {
    test_support::wait::pause(Duration::from_millis(25)).await;
    let newest = target
        .query_ints("SELECT coalesce(max(ms), 0) FROM beat")
        .await;
    let newest = newest.expect("the target answers")[0][0];
    (newest > 0).then(|| (now_ms() - newest) as f64)
}

/// Runs one session's share of the transactions, then records their count in the `done` table.
async fn run_session(source: Database, (number, share): (u64, u64), pace: Option<Duration>) {
    let session = number % SESSIONS;
    let mut link = DbSession::open(&source).await.expect("the source answers");
    let mut seed = number + 1;
    let mut random = |n: u64| {
        seed = seed
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        1 + (seed >> 33) % n
    };
    let started = Instant::now();
    let mut done = 0;
    while done < share {
        // Sessions use disjoint rows to avoid lock waits.
        let own = |id: u64| (id / SESSIONS * SESSIONS + session) % ROWS + 1;
        let (a, b, c) = (own(random(ROWS)), own(random(ROWS)), own(random(ROWS)));
        let (k, fresh) = (random(ROWS), random(1 << 30));
        let statements = [
            "BEGIN".to_owned(),
            format!("UPDATE sbtest1 SET k=k+1 WHERE id={a}"),
            format!("UPDATE sbtest1 SET c='{fresh:0>119}' WHERE id={b}"),
            format!("DELETE FROM sbtest1 WHERE id={c}"),
            format!("INSERT INTO sbtest1 VALUES ({c}, {k}, '{fresh:0>119}', '{k:0>59}')"),
            "COMMIT".to_owned(),
        ];
        for statement in statements {
            link.run(&statement).await.expect("a write of the load");
        }
        done += 1;
        if let Some(pace) = pace {
            let due = started + pace.mul_f64(done as f64);
            test_support::wait::pause(due.saturating_duration_since(Instant::now())).await;
        }
    }
    let marker = format!("INSERT INTO done VALUES ({number}, {share})");
    link.run(&marker).await.expect("the last write of the load");
    link.close().await;
}
