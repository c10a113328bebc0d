//! Checks that a database exposes only complete transactions of the workload. Each check is one
//! consistent read. The auditor repeats the check until it is stopped and records all violations.
//!
//! - I1: the total balance in `acct` is constant.
//! - I2: each account's balance matches the ledger table.
//! - I3: the number of rows with changed keys matches the counters.
//! - I4: each session's transactions are numbered 1..n without gaps, and n never decreases.
//! - I5: no temporary rows, temporary unique values or parts of the big transaction are visible.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::connection::DbSession;
use super::{ACCOUNTS, UNIQUE_ROWS};
use crate::test_env::{Database, Kind};
use crate::wait::{MIN_TIMEOUT, until};

/// Pause between checks, which limits the load on the target.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of recorded violations. A persistent violation is found by every check.
const VIOLATIONS_MAX: usize = 20;

const TOTAL_BALANCE: &str = "SELECT count(*), sum(bal) FROM acct";
const MISMATCHED_ACCOUNTS: &str = "SELECT count(*) FROM acct \
     LEFT JOIN (SELECT dst AS id, sum(amt) AS s FROM ledger GROUP BY dst) i ON i.id = acct.id \
     LEFT JOIN (SELECT src AS id, sum(amt) AS s FROM ledger GROUP BY src) o ON o.id = acct.id \
     WHERE acct.bal <> 1000 + coalesce(i.s, 0) - coalesce(o.s, 0)";
const MOVED_ROWS: &str = "SELECT count(*) FROM bulk WHERE u LIKE 'w-%'";
const COUNTED_MOVES: &str = "SELECT coalesce(sum(n), 0) FROM wl_counter";
const SEQUENCE_RANGES: &str = "SELECT s, count(*), min(n), max(n) FROM wl_seq GROUP BY s";
const TEMPORARY_ROWS: &str = "SELECT count(*) FROM bulk WHERE u LIKE 'tmp-%'";
const UNIQUE_VALUES: &str = "SELECT count(*), count(DISTINCT u), min(u), max(u) FROM wl_uniq";
const PARTIAL_BIG_ROWS: &str = "SELECT count(*) FROM bulk WHERE u LIKE 'lg-%' AND k <> 3";

/// The result of one consistency check.
pub struct AuditSample {
    /// Sequence number of each session's last visible transaction.
    pub last: BTreeMap<i64, i64>,
    pub violations: Vec<String>,
}

/// Checks all invariants in one consistent read. Returns an error if a query fails.
pub async fn audit_once(conn: &mut DbSession) -> Result<AuditSample, String> {
    conn.run(match conn.kind() {
        Kind::Mariadb | Kind::Mysql9 => "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY",
        Kind::Postgres => "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY",
        Kind::Sqlite => "BEGIN",
    })
    .await?;
    let sample = check_invariants(conn).await;
    conn.run("ROLLBACK").await?;
    sample
}

async fn check_invariants(link: &mut DbSession) -> Result<AuditSample, String> {
    let mut violations = Vec::new();
    let mut last = BTreeMap::new();
    for row in link.query_ints(SEQUENCE_RANGES).await? {
        let (session, count, min, max) = (row[0], row[1], row[2], row[3]);
        if min != 1 || max != count {
            let what = format!("I4: session {session} has {count} numbers from {min} to {max}");
            violations.push(what);
        }
        last.insert(session, max);
    }
    let money = link.query_ints(TOTAL_BALANCE).await?.remove(0);
    if money != [ACCOUNTS, 1_000 * ACCOUNTS] {
        violations.push(format!("I1: {} accounts hold {}", money[0], money[1]));
    }
    let off = link.query_ints(MISMATCHED_ACCOUNTS).await?[0][0];
    if off != 0 {
        violations.push(format!("I2: {off} accounts do not match the ledger"));
    }
    let (moved, counted) = (
        link.query_ints(MOVED_ROWS).await?[0][0],
        link.query_ints(COUNTED_MOVES).await?[0][0],
    );
    if moved != counted {
        violations.push(format!("I3: {moved} moved rows, {counted} counted"));
    }
    let temporary = link.query_ints(TEMPORARY_ROWS).await?[0][0];
    let half = link.query_ints(PARTIAL_BIG_ROWS).await?[0][0];
    let unique = link.query_ints(UNIQUE_VALUES).await?.remove(0);
    if temporary + half != 0 {
        let what = format!(
            "I5: {temporary} temporary rows, {half} rows of a partially applied transaction"
        );
        violations.push(what);
    }
    if unique != [UNIQUE_ROWS, UNIQUE_ROWS, 0, UNIQUE_ROWS - 1] {
        violations.push(format!(
            "I5: wl_uniq (rows, values, least, most) {unique:?}"
        ));
    }
    Ok(AuditSample { last, violations })
}

/// Runs one check, asserts that it finds no violation and returns its result.
pub async fn assert_consistent(database: &Database) -> AuditSample {
    let mut conn = DbSession::open(database)
        .await
        .expect("the database accepts connections");
    let sample = audit_once(&mut conn)
        .await
        .expect("the workload tables exist");
    conn.close().await;
    let violations = &sample.violations;
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    sample
}

/// A background task that checks the workload invariants continuously.
pub struct Auditor {
    stop: Arc<AtomicBool>,
    checks: Arc<AtomicU64>,
    task: JoinSet<AuditReport>,
}

/// The accumulated results of an auditor.
#[derive(Debug, Default)]
pub struct AuditReport {
    pub checks: u64,
    /// Number of checks that could not run because the server was unavailable.
    pub unanswered: u64,
    pub violations: Vec<String>,
}

impl Auditor {
    /// Starts checking `database`, which must expose only complete transactions from now on.
    pub fn start(database: &Database) -> Auditor {
        let stop = Arc::new(AtomicBool::new(false));
        let checks = Arc::new(AtomicU64::new(0));
        let mut task = JoinSet::new();
        task.spawn(run_auditor(
            database.clone(),
            Arc::clone(&stop),
            Arc::clone(&checks),
        ));
        Auditor { stop, checks, task }
    }

    /// Waits for at least `checks_min` checks, stops the auditor and asserts that it found no
    /// violation.
    pub async fn assert_clean(self, checks_min: u64) -> AuditReport {
        until(
            "the auditor to finish enough checks",
            MIN_TIMEOUT,
            || async { (self.checks.load(Ordering::SeqCst) >= checks_min).then_some(()) },
        )
        .await;
        let found = self.stop().await;
        assert!(
            found.violations.is_empty(),
            "{} looks, {} unanswered:\n{}",
            found.checks,
            found.unanswered,
            found.violations.join("\n")
        );
        found
    }

    pub async fn stop(mut self) -> AuditReport {
        self.stop.store(true, Ordering::SeqCst);
        let found = self
            .task
            .join_next()
            .await
            .expect("the auditor task was spawned");
        found.expect("the auditor does not panic")
    }
}

async fn run_auditor(
    database: Database,
    stop: Arc<AtomicBool>,
    checks: Arc<AtomicU64>,
) -> AuditReport {
    let started = Instant::now();
    let mut found = AuditReport::default();
    let mut before: BTreeMap<i64, i64> = BTreeMap::new();
    let mut conn = None;
    while !stop.load(Ordering::SeqCst) {
        crate::wait::pause(CHECK_INTERVAL).await;
        let mut open = match conn.take() {
            Some(open) => open,
            None => match DbSession::open(&database).await {
                Ok(open) => open,
                Err(_) => {
                    found.unanswered += 1;
                    continue;
                }
            },
        };
        let Ok(seen) = audit_once(&mut open).await else {
            found.unanswered += 1;
            open.close().await;
            continue;
        };
        conn = Some(open);
        found.checks = checks.fetch_add(1, Ordering::SeqCst) + 1;
        let mut wrong = seen.violations;
        for (session, n) in &before {
            let now = seen.last.get(session).copied().unwrap_or_default();
            if now < *n {
                wrong.push(format!("I4: session {session} fell from {n} to {now}"));
            }
        }
        before = seen.last;
        let capacity = VIOLATIONS_MAX.saturating_sub(found.violations.len());
        let at = started.elapsed().as_secs_f64();
        let messages = wrong
            .into_iter()
            .map(|wrong| format!("after {at:.2} s: {wrong}"));
        found.violations.extend(messages.take(capacity));
    }
    if let Some(conn) = conn {
        conn.close().await;
    }
    found
}
