//! A simulated application that keeps writing to one side, whether or not that side is active. The
//! tests rely only on its record of accepted and rejected writes and their times.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use test_support::test_env::Database;
use test_support::wait::{pause, secs, until};
use tokio::task::JoinHandle;

use crate::faults::fixture::server_control::HeldSession;

const WRITE_INTERVAL: Duration = Duration::from_millis(15);
/// Text of the error that a write block raises.
const WRITE_BLOCK_ERROR: &str = "Sterna moves this database";

/// Current activity of a simulated application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum WriteMode {
    Nothing,
    /// Writes and rolls back, because only Sterna may change a target that has no write block yet.
    Tries,
    Writes,
}

/// Timing of an accepted write transaction, whether committed or rolled back.
#[derive(Clone, Copy, Debug)]
pub struct AcceptedWrite {
    /// Time when the first write was accepted.
    pub accepted_at: Instant,
    /// Time when COMMIT or ROLLBACK was requested. The write was pending at least until then.
    pub end_requested_at: Instant,
}

#[derive(Default)]
struct WriteHistory {
    written: Vec<AcceptedWrite>,
    /// Start times of the transactions that the write block rejected.
    refused: Vec<Instant>,
    /// Sequence numbers of the committed rows.
    rows: Vec<u64>,
    /// Errors that a cutover must never cause.
    unexpected_errors: Vec<String>,
}

struct ApplicationState {
    mode: AtomicU8,
    /// Whether the application is idle, with no open transaction.
    is_idle: AtomicBool,
    next_row: AtomicU64,
    history: Mutex<WriteHistory>,
}

/// Handle to a background task that writes to one database.
pub struct Application {
    shared: Arc<ApplicationState>,
    task: JoinHandle<()>,
}

impl Drop for Application {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Application {
    /// Starts an idle application. `side` tags its rows to distinguish them from the other
    /// application's.
    pub fn start(side: char, database: &Database) -> Application {
        let shared = Arc::new(ApplicationState {
            mode: AtomicU8::new(WriteMode::Nothing as u8),
            is_idle: AtomicBool::new(false),
            next_row: AtomicU64::new(1),
            history: Mutex::default(),
        });
        let task = tokio::spawn(write_loop(side, database.clone(), shared.clone()));
        Application { shared, task }
    }

    /// Changes the write mode. For `Nothing`, waits until the application is idle.
    pub async fn set_mode(&self, does: WriteMode) {
        self.shared.is_idle.store(false, SeqCst);
        self.shared.mode.store(does as u8, SeqCst);
        if does == WriteMode::Nothing {
            until("the application to become idle", secs(60), || async {
                self.shared.is_idle.load(SeqCst).then_some(())
            })
            .await;
        }
    }

    /// Waits for a new write to be accepted (if `accepted` is true) or rejected (if it is false).
    pub async fn until_write_result(&self, accepted: bool) {
        let now = Instant::now();
        let what = if accepted {
            "an accepted write on the active side"
        } else {
            "a rejected write on the inactive side"
        };
        until(what, secs(60), || async {
            let history = self
                .shared
                .history
                .lock()
                .expect("the mutex is not poisoned");
            let observed = if accepted {
                history.written.iter().any(|write| write.accepted_at > now)
            } else {
                history.refused.iter().any(|started| *started > now)
            };
            observed.then_some(())
        })
        .await;
    }

    /// Returns the writes accepted after `since`. With `guarded`, returns only those after the
    /// first rejection.
    pub fn written_since(&self, since: Instant, guarded: bool) -> Vec<AcceptedWrite> {
        let history = self
            .shared
            .history
            .lock()
            .expect("the mutex is not poisoned");
        let refused = history.refused.iter().find(|started| **started >= since);
        let from = match (guarded, refused) {
            (false, _) => since,
            (true, Some(refused)) => *refused,
            (true, None) => return Vec::new(),
        };
        let all = history
            .written
            .iter()
            .filter(|write| write.accepted_at > from);
        all.copied().collect()
    }

    /// Returns the numbers of the committed rows in order. Panics if an unexpected error occurred.
    pub fn committed_rows(&self) -> Vec<u64> {
        let seen = self
            .shared
            .history
            .lock()
            .expect("the mutex is not poisoned");
        assert!(
            seen.unexpected_errors.is_empty(),
            "{:#?}",
            seen.unexpected_errors
        );
        seen.rows.clone()
    }
}

async fn write_loop(side: char, database: Database, shared: Arc<ApplicationState>) {
    let mut session: Option<HeldSession> = None;
    loop {
        pause(WRITE_INTERVAL).await;
        let mode = shared.mode.load(SeqCst);
        if mode == WriteMode::Nothing as u8 {
            shared.is_idle.store(true, SeqCst);
            continue;
        }
        if session.is_none() {
            session = HeldSession::try_connect(&database).await;
        }
        let Some(conn) = &mut session else { continue };
        let writes = mode == WriteMode::Writes as u8;
        let n = shared.next_row.fetch_add(1, SeqCst);
        let started = Instant::now();
        let result = if writes {
            write_and_commit(conn, side, n).await
        } else {
            write_and_roll_back(conn, side).await
        };
        let row = writes.then_some(n);
        if !shared.record(started, result, row) && conn.run("ROLLBACK").await.is_err() {
            session = None;
        }
    }
}

impl ApplicationState {
    /// Records the result of a transaction and returns whether it succeeded.
    fn record(
        &self,
        started: Instant,
        result: Result<AcceptedWrite, String>,
        row: Option<u64>,
    ) -> bool {
        let mut history = self.history.lock().expect("the mutex is not poisoned");
        let is_written = result.is_ok();
        match result {
            Ok(written) => {
                history.written.push(written);
                history.rows.extend(row);
            }
            Err(error) if error.contains(WRITE_BLOCK_ERROR) => history.refused.push(started),
            // A generated id was reused, or a table is missing.
            Err(error) if error.contains("uplicate") || error.contains("exist") => {
                history.unexpected_errors.push(error);
            }
            // The server is down, or aborted the transaction in favor of another.
            Err(_) => {}
        }
        is_written
    }
}

/// Commits a transaction that inserts a row with a generated id and increments a shared counter.
async fn write_and_commit(
    session: &mut HeldSession,
    side: char,
    n: u64,
) -> Result<AcceptedWrite, String> {
    session.run("BEGIN").await?;
    let row = format!("INSERT INTO entry (side, n) VALUES ('{side}', {n})");
    session.run(&row).await?;
    let allowed = Instant::now();
    session
        .run("UPDATE total SET n = n + 1 WHERE id = 1")
        .await?;
    let ending = Instant::now();
    session.run("COMMIT").await?;
    Ok(AcceptedWrite {
        accepted_at: allowed,
        end_requested_at: ending,
    })
}

async fn write_and_roll_back(
    session: &mut HeldSession,
    side: char,
) -> Result<AcceptedWrite, String> {
    session.run("BEGIN").await?;
    let row = format!("INSERT INTO entry (id, side, n) VALUES (-1, '{side}', 0)");
    session.run(&row).await?;
    let allowed = Instant::now();
    session.run("ROLLBACK").await?;
    Ok(AcceptedWrite {
        accepted_at: allowed,
        end_requested_at: allowed,
    })
}
