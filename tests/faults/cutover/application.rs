//! A simulated application that keeps writing to one side, whether or not that side is active. The
//! tests rely only on its record of accepted and rejected writes and their times.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use crate::faults::hands::Holder;
use crate::harness::lab::Database;
use crate::harness::wait::{pause, secs, until};

const PACE: Duration = Duration::from_millis(15);
/// Text of the error that a write block raises.
const REFUSAL: &str = "Sterna moves this database";

/// Current activity of a simulated application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Does {
    Nothing,
    /// Writes and rolls back, because only Sterna may change a target that has no write block yet.
    Tries,
    Writes,
}

/// Timing of an accepted write transaction, whether committed or rolled back.
#[derive(Clone, Copy, Debug)]
pub struct Written {
    /// Time when the first write was accepted.
    pub allowed: Instant,
    /// Time when COMMIT or ROLLBACK was requested. The write was pending at least until then.
    pub ending: Instant,
}

#[derive(Default)]
struct Seen {
    written: Vec<Written>,
    /// Start times of the transactions that the write block rejected.
    refused: Vec<Instant>,
    /// Sequence numbers of the committed rows.
    rows: Vec<u64>,
    /// Errors that a cutover must never cause.
    wrong: Vec<String>,
}

struct Shared {
    does: AtomicU8,
    /// Whether the application is idle, with no open transaction.
    rests: AtomicBool,
    next: AtomicU64,
    seen: Mutex<Seen>,
}

/// Handle to a background task that writes to one database.
pub struct Application {
    shared: Arc<Shared>,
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
        let shared = Arc::new(Shared {
            does: AtomicU8::new(Does::Nothing as u8),
            rests: AtomicBool::new(false),
            next: AtomicU64::new(1),
            seen: Mutex::default(),
        });
        let task = tokio::spawn(work(side, database.clone(), shared.clone()));
        Application { shared, task }
    }

    /// Changes the write mode. For `Nothing`, waits until the application is idle.
    pub async fn set(&self, does: Does) {
        self.shared.rests.store(false, SeqCst);
        self.shared.does.store(does as u8, SeqCst);
        if does == Does::Nothing {
            until("the application to become idle", secs(60), || async {
                self.shared.rests.load(SeqCst).then_some(())
            })
            .await;
        }
    }

    /// Waits for a new write to be accepted (if `may` is true) or rejected (if it is false).
    pub async fn until_told(&self, may: bool) {
        let now = Instant::now();
        let what = if may {
            "an accepted write on the active side"
        } else {
            "a rejected write on the inactive side"
        };
        until(what, secs(60), || async {
            let seen = self.shared.seen.lock().expect("never held across a panic");
            let told = if may {
                seen.written.iter().any(|one| one.allowed > now)
            } else {
                seen.refused.iter().any(|began| *began > now)
            };
            told.then_some(())
        })
        .await;
    }

    /// Returns the writes accepted after `since`. With `guarded`, returns only those after the
    /// first rejection.
    pub fn written_since(&self, since: Instant, guarded: bool) -> Vec<Written> {
        let seen = self.shared.seen.lock().expect("never held across a panic");
        let refused = seen.refused.iter().find(|began| **began >= since);
        let from = match (guarded, refused) {
            (false, _) => since,
            (true, Some(refused)) => *refused,
            (true, None) => return Vec::new(),
        };
        let all = seen.written.iter().filter(|one| one.allowed > from);
        all.copied().collect()
    }

    /// Returns the numbers of the committed rows in order. Panics if an unexpected error occurred.
    pub fn rows(&self) -> Vec<u64> {
        let seen = self.shared.seen.lock().expect("never held across a panic");
        assert!(seen.wrong.is_empty(), "{:#?}", seen.wrong);
        seen.rows.clone()
    }
}

async fn work(side: char, database: Database, shared: Arc<Shared>) {
    let mut session: Option<Holder> = None;
    loop {
        pause(PACE).await;
        let does = shared.does.load(SeqCst);
        if does == Does::Nothing as u8 {
            shared.rests.store(true, SeqCst);
            continue;
        }
        if session.is_none() {
            session = Holder::try_of(&database).await;
        }
        let Some(holder) = &mut session else { continue };
        let writes = does == Does::Writes as u8;
        let n = shared.next.fetch_add(1, SeqCst);
        let began = Instant::now();
        let told = if writes {
            write(holder, side, n).await
        } else {
            attempt(holder, side).await
        };
        let row = writes.then_some(n);
        if !shared.note(began, told, row) && holder.run("ROLLBACK").await.is_err() {
            session = None;
        }
    }
}

impl Shared {
    /// Records the result of a transaction and returns whether it succeeded.
    fn note(&self, began: Instant, told: Result<Written, String>, row: Option<u64>) -> bool {
        let mut seen = self.seen.lock().expect("never held across a panic");
        let is_written = told.is_ok();
        match told {
            Ok(written) => {
                seen.written.push(written);
                seen.rows.extend(row);
            }
            Err(said) if said.contains(REFUSAL) => seen.refused.push(began),
            // A generated id was reused, or a table is missing.
            Err(said) if said.contains("uplicate") || said.contains("exist") => {
                seen.wrong.push(said);
            }
            // The server is down, or aborted the transaction in favor of another.
            Err(_) => {}
        }
        is_written
    }
}

/// Commits a transaction that inserts a row with a generated id and increments a shared counter.
async fn write(session: &mut Holder, side: char, n: u64) -> Result<Written, String> {
    session.run("BEGIN").await?;
    let row = format!("INSERT INTO entry (side, n) VALUES ('{side}', {n})");
    session.run(&row).await?;
    let allowed = Instant::now();
    session
        .run("UPDATE total SET n = n + 1 WHERE id = 1")
        .await?;
    let ending = Instant::now();
    session.run("COMMIT").await?;
    Ok(Written { allowed, ending })
}

async fn attempt(session: &mut Holder, side: char) -> Result<Written, String> {
    session.run("BEGIN").await?;
    let row = format!("INSERT INTO entry (id, side, n) VALUES (-1, '{side}', 0)");
    session.run(&row).await?;
    let allowed = Instant::now();
    session.run("ROLLBACK").await?;
    Ok(Written {
        allowed,
        ending: allowed,
    })
}
