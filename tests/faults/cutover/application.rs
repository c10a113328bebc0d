//! An application that writes at one side all the time, whoever has the authority. What it was allowed to
//! do, and when, is all that the judgement knows.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use crate::faults::hands::Holder;
use crate::harness::lab::Database;
use crate::harness::wait::{pause, secs, until};

const PACE: Duration = Duration::from_millis(15);
/// The words of a closed gate.
const REFUSAL: &str = "Sterna moves this database";

/// What it does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Does {
    Nothing,
    /// Takes back what it wrote: of a side that isn't guarded yet only Sterna may make something.
    Tries,
    Writes,
}

/// A transaction that was committed, or taken back.
#[derive(Clone, Copy, Debug)]
pub struct Written {
    /// Its first change was accepted.
    pub allowed: Instant,
    /// Its end was asked for: till then the change stood.
    pub ending: Instant,
}

#[derive(Default)]
struct Seen {
    written: Vec<Written>,
    /// Began then, and was refused.
    refused: Vec<Instant>,
    /// Numbers of rows that are committed.
    rows: Vec<u64>,
    /// Errors that no cutover may bring about.
    wrong: Vec<String>,
}

struct Shared {
    does: AtomicU8,
    /// It is between two transactions, and has nothing to do.
    rests: AtomicBool,
    next: AtomicU64,
    seen: Mutex<Seen>,
}

/// See the module.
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
    /// `side` tells its rows from the other one's.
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

    /// Returns when it does that, and nothing else any more.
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

    /// Until it was refused, or (`may`) has written, by an attempt that began after now.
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

    /// What it wrote since then. `guarded` = only after it was refused once.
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

    /// Its rows that are committed, in their order.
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
    /// False: it came to nothing.
    fn note(&self, began: Instant, told: Result<Written, String>, row: Option<u64>) -> bool {
        let mut seen = self.seen.lock().expect("never held across a panic");
        let is_written = told.is_ok();
        match told {
            Ok(written) => {
                seen.written.push(written);
                seen.rows.extend(row);
            }
            Err(said) if said.contains(REFUSAL) => seen.refused.push(began),
            // A number that was given out already, or a table that isn't there.
            Err(said) if said.contains("uplicate") || said.contains("exist") => {
                seen.wrong.push(said);
            }
            // The server is gone, or gave it up for another.
            Err(_) => {}
        }
        is_written
    }
}

/// A row of its own, whose number the database gives, and a change of one that all have in common.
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
