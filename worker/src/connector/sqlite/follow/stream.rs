//! The SQLite change stream. It polls `PRAGMA data_version`, which is very cheap, emits all new
//! change table entries as one transaction, and purges entries that the target has confirmed.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use common::change::{LogOrder, Position};
use common::code::{Code, ErrorClass};
use common::id::{Millis, TableNo};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::keyless::{InOne, Taker, deliver};
use super::look::{self, Told};
use super::place::Place;
use super::watch::{CHANGES, LOG, Watch};
use super::window::{Filling, Gone, Sink, Span, Touched, keyed, touched};
use super::{cookie, is_logged, last, lost, open, watch_of};
use crate::connector::changes::{ALWAYS, Drift, Event};
use crate::connector::sqlite::session::{Access, Session, args, cell};
use crate::connector::{ChangeStream, Error, Result, StreamRequest};

/// Capacity of the event channel from the polling task to the consumer.
const EVENTS_WAITING: usize = 2;
/// Polling interval while the database is receiving writes.
const PAUSE_MS: u64 = 20;
const PAUSE_IDLE_MS: u64 = 100;
/// Time without changes after which the longer polling interval applies.
const IDLE_AFTER: Duration = Duration::from_secs(2);
const IDLE_EVERY: Duration = Duration::from_secs(1);
/// Minimum interval between purges of confirmed change table entries.
const REMOVE_EVERY: Duration = Duration::from_millis(500);
const REMOVE_AT_ONCE: u32 = 4_000;
const REMOVE_ROUNDS: u32 = 8;
const REMOVE_WAIT_MS: u64 = 20;

/// The [`ChangeStream`] for SQLite. Dropping it aborts the polling task.
pub struct Stream {
    path: PathBuf,
    job: String,
    events: mpsc::Receiver<Event>,
    task: Option<AbortOnDropHandle<Result<()>>>,
    cleaner: Option<Session>,
    /// Highest change ID that the target has durably applied.
    confirmed: u64,
    removed: u64,
    removed_at: Option<Instant>,
}

impl Stream {
    pub async fn start(path: &Path, request: StreamRequest) -> Result<Stream> {
        let place = Place::parse(&request.after.text)?;
        let mut session = open(path, Access::Read).await?;
        let wide = session.is_wide().await?;
        let numbered = (0u32..).map(TableNo).zip(&request.tables);
        let watches = numbered.map(|(no, table)| {
            let followed = request.since.get(&no) != Some(&ALWAYS);
            followed.then(|| watch_of(table)).transpose()
        });
        let watches = watches.collect::<Result<_>>()?;
        let job = request.job.0.clone();
        let follower = Follower {
            path: path.to_owned(),
            inode: inode(path).await?,
            request,
            watches,
            wide,
            place,
            job: 0,
            readable: false,
        };
        let (sender, events) = mpsc::channel(EVENTS_WAITING);
        let task = tokio::spawn(follower.run(session, sender));
        Ok(Stream {
            path: path.to_owned(),
            job,
            events,
            task: Some(AbortOnDropHandle::new(task)),
            cleaner: None,
            confirmed: 0,
            removed: 0,
            removed_at: None,
        })
    }

    /// Purges a bounded number of confirmed entries if the purge interval has elapsed.
    async fn tidy(&mut self) -> Result<()> {
        let due = self
            .removed_at
            .is_none_or(|at| at.elapsed() >= REMOVE_EVERY);
        if self.confirmed <= self.removed || !due {
            return Ok(());
        }
        self.removed_at = Some(Instant::now());
        match self.remove(self.confirmed).await {
            // The database is locked or the disk is full. Retry at the next interval.
            Err(error)
                if error.class == ErrorClass::Transient
                    || error.failure.code == Code::TargetFull =>
            {
                self.cleaner = None;
                Ok(())
            }
            done => done,
        }
    }

    /// Deletes the job's entries up to ID `upto` in batches. The last row of the change table is
    /// always kept.
    async fn remove(&mut self, upto: u64) -> Result<()> {
        if self.cleaner.is_none() {
            let mut session = open(&self.path, Access::Write).await?;
            let sql = format!("PRAGMA busy_timeout = {REMOVE_WAIT_MS}");
            session.rows(&sql, args([])).await?;
            // Purges need not be durable: entries that reappear after a power failure are purged
            // again.
            session
                .rows("PRAGMA synchronous = NORMAL", args([]))
                .await?;
            self.cleaner = Some(session);
        }
        let Some(session) = &mut self.cleaner else {
            return Ok(());
        };
        for _ in 0..REMOVE_ROUNDS {
            session.begin_write(0).await?;
            let sql = format!(
                "DELETE FROM {CHANGES} WHERE id IN (SELECT id FROM {CHANGES} \
                 WHERE job = (SELECT no FROM {LOG} WHERE job = ?) AND id <= {upto} \
                 AND id < (SELECT max(id) FROM {CHANGES}) ORDER BY id LIMIT {REMOVE_AT_ONCE})"
            );
            let removed = session.run(&sql, args([&self.job])).await?;
            if removed > 0 {
                let sql = format!("UPDATE {LOG} SET purged = max(purged, {upto}) WHERE job = ?");
                session.quick(&sql, args([&self.job])).await?;
            }
            session.commit().await?;
            if removed < u64::from(REMOVE_AT_ONCE) {
                self.removed = upto;
                break;
            }
        }
        Ok(())
    }
}

async fn inode(path: &Path) -> Result<u64> {
    match tokio::fs::metadata(path).await {
        Ok(found) => Ok(found.ino()),
        Err(error) => {
            let what = format!("cannot access {}: {error}", path.display());
            Err(Error::transient(Code::SourceFailed, what))
        }
    }
}

#[async_trait]
impl ChangeStream for Stream {
    async fn next(&mut self) -> Result<Event> {
        self.tidy().await?;
        if let Some(event) = self.events.recv().await {
            return Ok(event);
        }
        let ended = match self.task.take() {
            None => Ok(Ok(())),
            Some(task) => task.await,
        };
        match ended {
            Ok(Err(error)) => Err(error),
            Ok(Ok(())) => Err(Error::permanent(Code::Internal, "the SQLite change stream has already ended")),
            Err(error) => {
                let what = format!("the task that reads the SQLite change table failed: {error}");
                Err(Error::permanent(Code::Internal, what))
            }
        }
    }

    async fn confirm(&mut self, position: &Position) -> Result<()> {
        let upto = Place::parse(&position.text)?.id;
        self.confirmed = self.confirmed.max(upto);
        self.tidy().await
    }
}

/// The background task that polls the change table and emits change events.
struct Follower {
    path: PathBuf,
    inode: u64,
    request: StreamRequest,
    /// Capture settings by table number. `None` for a table that is excluded from CDC.
    watches: Vec<Option<Watch>>,
    wide: bool,
    place: Place,
    /// The job's number in the change table.
    job: i64,
    /// Whether the copied columns have been checked to exist.
    readable: bool,
}

/// The result of polling the change table once.
enum Looked {
    Delivered,
    Nothing,
    /// The stream must stop, because a schema change was reported or the consumer has closed.
    Ended,
}

impl Follower {
    async fn run(mut self, mut session: Session, out: mpsc::Sender<Event>) -> Result<()> {
        let ended = self.follow(&mut session, &out).await;
        session.close().await;
        ended
    }

    async fn follow(&mut self, session: &mut Session, out: &mpsc::Sender<Event>) -> Result<()> {
        let mut version = None;
        let mut told: Option<Instant> = None;
        let mut busy_at = Instant::now();
        loop {
            let now = session.number("PRAGMA data_version", args([])).await?;
            if now != version {
                version = now;
                session.begin_read().await?;
                let looked = self.look(session, out).await?;
                session.commit().await?;
                match looked {
                    Looked::Ended => return Ok(()),
                    Looked::Delivered => {
                        busy_at = Instant::now();
                        told = None;
                        continue;
                    }
                    Looked::Nothing => {}
                }
            }
            if told.is_none_or(|at| at.elapsed() >= IDLE_EVERY) {
                told = Some(Instant::now());
                if inode(&self.path).await? != self.inode {
                    let what = format!("database file {} was replaced by another file", self.path.display());
                    return Err(Error::transient(Code::SourceFailed, what));
                }
                let position = self.place.position();
                if out.send(Event::Idle { position }).await.is_err() {
                    return Ok(());
                }
            }
            if out.is_closed() {
                return Ok(());
            }
            let idle = busy_at.elapsed() >= IDLE_AFTER;
            sleep(Duration::from_millis(if idle {
                PAUSE_IDLE_MS
            } else {
                PAUSE_MS
            }))
            .await;
        }
    }

    /// Emits the changes after the current position that are visible to the open transaction.
    async fn look(&mut self, session: &mut Session, out: &mpsc::Sender<Event>) -> Result<Looked> {
        self.check_log(session).await?;
        let upto = last(session).await?;
        if upto < self.place.id {
            let why = format!("the change table ends at ID {upto}, before the job's position {}", self.place.id);
            return Err(lost(&self.path, &why));
        }
        let cookie = cookie(session).await?;
        if self.place.cookie != Some(cookie)
            && let Some(drift) = self.check_schema(session, cookie).await?
        {
            // A failed send is harmless: the next stream detects the schema change again.
            let _ = out.send(Event::Drift(drift)).await;
            return Ok(Looked::Ended);
        }
        if !self.readable {
            look::check_readable(session, &self.watches).await?;
            self.readable = true;
        }
        let beyond = Place {
            id: upto,
            cookie: self.place.cookie,
            replay: None,
        };
        if upto == self.place.id {
            self.place = beyond;
            return Ok(Looked::Nothing);
        }
        match self.deliver(session, upto, &beyond, out).await? {
            Ok(true) => Ok(Looked::Delivered),
            Ok(false) => Ok(Looked::Nothing),
            Err(Gone) => Ok(Looked::Ended),
        }
    }

    /// Checks that the database has the expected identity and that no unread entries have been
    /// purged.
    async fn check_log(&mut self, session: &mut Session) -> Result<()> {
        if !is_logged(session).await? {
            return Err(lost(&self.path, "the change table sterna_changes or the table sterna_log no longer exists"));
        }
        let sql = format!("SELECT no, identity, purged FROM {LOG} WHERE job = ?");
        let Some(row) = session.row(&sql, args([&self.request.job.0])).await? else {
            return Err(lost(&self.path, "changes are not being captured for this job: it has no row in sterna_log"));
        };
        let (identity, purged): (String, i64) = (cell(&row, 1)?, cell(&row, 2)?);
        if identity != self.request.identity {
            let what = format!(
                "{} is not the database that the job copied",
                self.path.display()
            );
            return Err(Error::permanent(Code::SourceOther, what));
        }
        if purged.unsigned_abs() > self.place.id {
            let (id, path) = (self.place.id, &self.path);
            return Err(lost(
                path,
                &format!("the changes from ID {id} to {purged} are still needed but were purged \
                     from the change table"),
            ));
        }
        self.job = cell(&row, 0)?;
        Ok(())
    }

    /// Handles a new schema version. Returns the drift if captured tables changed, and otherwise
    /// recreates any outdated triggers.
    async fn check_schema(&mut self, session: &mut Session, cookie: i64) -> Result<Option<Drift>> {
        let told = look::drifted(session, &self.watches, &self.request.job.0).await?;
        if let Some(effect) = told.iter().map(|told| told.effect).max() {
            // Resume at the same change ID with the new schema version. The next stream reads the
            // pending rows with its own column list.
            let place = Place {
                cookie: Some(cookie),
                ..self.place.clone()
            };
            let all = |part: &dyn Fn(&Told) -> String| {
                let mut parts: Vec<String> = told.iter().map(part).collect();
                parts.dedup();
                parts.join(", ")
            };
            let name = |told: &Told| self.request.tables[told.no.0 as usize].source.name.clone();
            return Ok(Some(Drift {
                position: place.position(),
                tables: told.iter().map(|told| told.no).collect(),
                new: Vec::new(),
                effect,
                added: None,
                name: all(&name),
                statement: all(&|told| told.statement.clone()),
                why: all(&|told| told.why.to_owned()),
            }));
        }
        self.place.cookie = Some(cookie);
        let uid = &self.request.job;
        if !look::triggers_stand(session, &self.watches, &uid.0, self.job).await? {
            let mut writer = open(&self.path, Access::Write).await?;
            let after = self.place.id;
            let renewed = look::renew(&mut writer, &self.watches, uid, self.job, after).await;
            writer.close().await;
            renewed?;
        }
        Ok(None)
    }

    async fn deliver(
        &mut self,
        session: &mut Session,
        upto: u64,
        beyond: &Place,
        out: &mpsc::Sender<Event>,
    ) -> Result<std::result::Result<bool, Gone>> {
        let span = Span {
            job: self.job,
            after: self.place.id,
            upto,
            wide: self.wide,
            replay: self.place.replay.is_some(),
        };
        let touched = touched(session, &span).await?;
        let at = Millis(touched.iter().map(|touched| touched.at).max().unwrap_or(0));
        if let Err(gone) = self.replay(session, &span, &touched, at, out).await? {
            return Ok(Err(gone));
        }
        let mut sink = Sink {
            out,
            order: LogOrder(0, upto),
            begun: false,
        };
        for touched in &touched {
            let no = touched.table as usize;
            let (Some(Some(watch)), Some(plan)) =
                (self.watches.get(no), self.request.tables.get(no))
            else {
                continue;
            };
            let span = self.span_of(touched.table, &span);
            let done = match watch.is_keyless() {
                false => keyed(session, &span, watch, plan, touched, &mut sink).await?,
                true if self.place.replay.is_some() => Ok(()),
                true => {
                    let mut taker = InOne(&mut sink);
                    match deliver(session, &span, watch, plan, touched.table, &mut taker).await? {
                        Ok(mut rest) => sink.rows(rest.take()).await,
                        Err(gone) => Err(gone),
                    }
                }
            };
            if let Err(gone) = done {
                return Ok(Err(gone));
            }
        }
        let begun = sink.begun;
        if begun {
            let position = beyond.position();
            if let Err(gone) = sink.say(Event::Commit { position, at }).await {
                return Ok(Err(gone));
            }
        }
        self.place = beyond.clone();
        Ok(Ok(begun))
    }

    /// Returns the part of `span` that a reloaded copy of the table does not contain yet.
    fn span_of(&self, table: u32, span: &Span) -> Span {
        let reloaded = self.request.since.get(&TableNo(table));
        Span {
            after: reloaded.map_or(0, |order| order.1).max(span.after),
            ..*span
        }
    }

    /// Emits each change of a keyless table as a separate transaction during the first catch-up
    /// pass. Each table was copied in its own snapshot somewhere within `span`, so the applier must
    /// be able to skip individual changes.
    async fn replay(
        &mut self,
        session: &mut Session,
        span: &Span,
        touched: &[Touched],
        at: Millis,
        out: &mpsc::Sender<Event>,
    ) -> Result<std::result::Result<(), Gone>> {
        let Some(done) = self.place.replay.clone() else {
            return Ok(Ok(()));
        };
        for touched in touched {
            let table = touched.table;
            let (Some(Some(watch)), Some(plan)) = (
                self.watches.get(table as usize),
                self.request.tables.get(table as usize),
            ) else {
                continue;
            };
            if !watch.is_keyless() {
                continue;
            }
            let mut span = self.span_of(table, span);
            span.after = span.after.max(done.get(&table).copied().unwrap_or(0));
            let mut taker = Singly {
                out,
                place: &mut self.place,
                table,
                at,
            };
            if let Err(gone) = deliver(session, &span, watch, plan, table, &mut taker).await? {
                return Ok(Err(gone));
            }
        }
        Ok(Ok(()))
    }
}

/// A handler that emits each change as a separate transaction.
struct Singly<'a> {
    out: &'a mpsc::Sender<Event>,
    place: &'a mut Place,
    table: u32,
    at: Millis,
}

impl Taker for Singly<'_> {
    async fn take(&mut self, id: u64, filling: &mut Filling) -> std::result::Result<(), Gone> {
        self.place
            .replay
            .get_or_insert_default()
            .insert(self.table, id);
        let mut sink = Sink {
            out: self.out,
            order: LogOrder(0, id),
            begun: false,
        };
        sink.rows(filling.take()).await?;
        let commit = Event::Commit {
            position: self.place.position(),
            at: self.at,
        };
        sink.say(commit).await
    }
}
