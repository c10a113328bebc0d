//! The application of a live drill. Routed writers follow the cutover hooks, like clients behind a
//! proxy. One direct writer per side ignores them, so that only the write block stops it. In a
//! group, every writer visits the databases or shards in turn, and also inserts a row with a
//! generated key, whose shard key (`home`) its next transaction changes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use cli::{Result, io_failure};
use common::base::error_code::Code;
use common::cutover::{HookCall, HookKind, Side};
use connector_base::Connector;
use connector_base::shared::connection::scratch_database::ScratchSession;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::history::{Commit, Content, GeneratedRows, History, IDS_PER_WRITER, lane};
use super::layout::{Layout, LiveDatabases};

/// The side of each direct writer, or `None` for a routed one.
const WRITERS: [Option<Side>; 4] = [None, None, Some(Side::Source), Some(Side::Target)];
const WRITE_INTERVAL: Duration = Duration::from_millis(40);
/// The number of transactions after which a writer moves to the next database.
pub const VISIT_TRANSACTIONS: i64 = 8;
/// On a side with more databases, a client keeps only one session, to leave the connections to the jobs.
const SESSIONS_MAX: usize = 4;
const TABLES: [&str; 4] = [
    "CREATE TABLE drill_keyed (id BIGINT NOT NULL PRIMARY KEY)",
    "CREATE TABLE drill_keyless (id BIGINT NOT NULL)",
    "CREATE TABLE drill_latest (id BIGINT NOT NULL PRIMARY KEY)",
    "CREATE TABLE drill_totals (lane BIGINT NOT NULL PRIMARY KEY, total BIGINT NOT NULL)",
];

/// A running write load. Dropping it cancels its tasks.
pub struct WriteLoad {
    /// The URL of the `hold`, `switch` and `release` hooks. Other users cannot guess its path.
    pub hook_url: String,
    shared: Arc<Shared>,
    reader: Client,
    writers: JoinSet<()>,
    _hook_server: JoinSet<()>,
}

struct Shared {
    connectors: [Vec<Box<dyn Connector>>; 2],
    layout: Layout,
    started: Instant,
    history: Mutex<History>,
    route: watch::Sender<Route>,
    /// False before the first cutover, and after its rollback. The target's direct writer holds the
    /// lock while it writes.
    target_has_block: tokio::sync::Mutex<bool>,
}

#[derive(Clone, Copy, Default)]
struct Route {
    side: Side,
    is_paused: bool,
    has_switched: bool,
    is_stopped: bool,
}

/// Sessions by side and database, opened on demand.
struct Client {
    shared: Arc<Shared>,
    sessions: [BTreeMap<usize, Box<dyn ScratchSession>>; 2],
    /// The id of the previous transaction.
    previous_id: i64,
}

impl WriteLoad {
    /// Creates the tables on the source, and starts the writers.
    pub async fn start(databases: &LiveDatabases) -> Result<WriteLoad> {
        let [sources, targets] = databases.endpoints.each_ref().map(|endpoints| {
            let opened = endpoints
                .iter()
                .map(|endpoint| databases.first.open(endpoint));
            opened.collect::<Result<Vec<_>>>()
        });
        let shared = Arc::new(Shared {
            connectors: [sources?, targets?],
            layout: databases.layout,
            started: Instant::now(),
            history: Mutex::default(),
            route: watch::Sender::new(Route::default()),
            target_has_block: tokio::sync::Mutex::new(false),
        });
        let mut reader = Client::new(&shared);
        reader.run(Side::Target, 0, "SELECT 1").await?;
        let mut tables = Vec::from(TABLES.map(str::to_owned));
        if databases.layout != Layout::Job {
            let generated = shared.connect(Side::Source, 0).await?.generated_key_type();
            // No constraint rejects a repeated `serial_no`, so a collision remains visible.
            tables.push(format!(
                "CREATE TABLE drill_generated (id BIGINT NOT NULL PRIMARY KEY, \
                 serial_no {generated}, home BIGINT NOT NULL, UNIQUE (serial_no, home, id))"
            ));
        }
        for database in 0..databases.layout.databases(Side::Source) as i64 {
            for sql in &tables {
                reader.run(Side::Source, database, sql).await?;
            }
        }
        for lane in 0..WRITERS.len() as i64 * shared.layout.members() {
            let sql = format!("INSERT INTO drill_totals VALUES ({lane}, 0)");
            reader.run(Side::Source, lane, &sql).await?;
        }
        let failed = |error| io_failure(Code::Internal, "no free port on 127.0.0.1", &error);
        let socket = TcpListener::bind("127.0.0.1:0").await.map_err(failed)?;
        let address = socket.local_addr().map_err(failed)?;
        let path = format!("/{}", proto::tls::authority::new_token_secret());
        let router: Router = Router::new()
            .route(&path, post(on_hook))
            .with_state(Arc::clone(&shared));
        let (mut writers, mut hook_server) = (JoinSet::new(), JoinSet::new());
        // The cutover reports a hook that does not answer.
        hook_server.spawn(async move { drop(axum::serve(socket, router).await) });
        for (number, direct) in (0..).zip(WRITERS) {
            writers.spawn(run_writer(Arc::clone(&shared), number, direct));
        }
        Ok(WriteLoad {
            hook_url: format!("http://{address}{path}"),
            shared,
            reader,
            writers,
            _hook_server: hook_server,
        })
    }

    /// Returns the time since the start, as the history counts it.
    pub fn now(&self) -> Duration {
        self.shared.started.elapsed()
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.shared.history()
    }

    /// Lets the writers finish their transactions and exit.
    pub async fn stop(&mut self) {
        self.shared
            .route
            .send_modify(|route| route.is_stopped = true);
        while self.writers.join_next().await.is_some() {}
    }

    pub async fn has_transaction(&mut self, side: Side, id: i64) -> Result<bool> {
        let sql = format!("SELECT id FROM drill_keyed WHERE id = {id}");
        Ok(!self.reader.run(side, id, &sql).await?.is_empty())
    }

    pub async fn read(&mut self, side: Side) -> Result<Content> {
        let count = self.shared.connectors[side as usize].len() as i64;
        let totals = format!("SELECT lane * {IDS_PER_WRITER} + total FROM drill_totals");
        let mut content = Content::default();
        for database in 0..count {
            for (table, all) in [
                ("drill_keyed", &mut content.keyed),
                ("drill_keyless", &mut content.keyless),
                ("drill_latest", &mut content.latest),
            ] {
                let sql = format!("SELECT id FROM {table}");
                let ids = self.reader.run(side, database, &sql).await?;
                content
                    .misplaced
                    .extend(ids.iter().filter(|id| **id % count != database));
                all.extend(ids);
                all.sort_unstable();
            }
            content
                .totals
                .extend(self.reader.run(side, database, &totals).await?);
        }
        content.totals.sort_unstable();
        for total in &mut content.totals {
            *total %= IDS_PER_WRITER;
        }
        Ok(content)
    }

    /// Reads the table that only a group has. No writer may be running.
    pub async fn read_generated(&mut self, side: Side) -> Result<GeneratedRows> {
        let count = self.shared.layout.databases(side) as i64;
        let is_split = matches!(self.shared.layout, Layout::Split(_));
        let mut rows = GeneratedRows::default();
        for database in 0..count {
            let placed =
                format!("SELECT id FROM drill_generated WHERE home % {count} = {database}");
            rows.ids
                .extend(self.reader.run(side, database, &placed).await?);
            let sql = "SELECT serial_no FROM drill_generated";
            let keys = self.reader.run(side, database, sql).await?;
            let sequence = if is_split { 0 } else { database };
            rows.keys
                .extend(keys.into_iter().map(|key| (sequence, key)));
        }
        rows.ids.sort_unstable();
        Ok(rows)
    }
}

impl Shared {
    async fn connect(&self, side: Side, database: usize) -> Result<Box<dyn ScratchSession>> {
        let opened = self.connectors[side as usize][database]
            .scratch_session()
            .await;
        let mut session = opened.map_err(|error| error.failure)?;
        if let (Layout::Split(shards), Side::Target) = (self.layout, side) {
            let selected = session.select_shard(database, shards).await;
            selected.map_err(|error| error.failure)?;
        }
        Ok(session)
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn on_hook(State(shared): State<Arc<Shared>>, Json(call): Json<HookCall>) {
    shared.route.send_modify(|route| match call.hook {
        HookKind::Switch => (route.side, route.has_switched) = (call.authority, true),
        hook => route.is_paused = hook == HookKind::Hold,
    });
    let route = *shared.route.borrow();
    if !route.has_switched {
        *shared.target_has_block.lock().await = route.is_paused;
    }
}

async fn run_writer(shared: Arc<Shared>, number: i64, direct: Option<Side>) {
    let mut client = Client::new(&shared);
    let members = shared.layout.members();
    for counter in 1..IDS_PER_WRITER / members {
        // The two routed writers are half a round apart.
        let member = (counter / VISIT_TRANSACTIONS + number * members / 2) % members;
        let id = (number * IDS_PER_WRITER / members + counter) * members + member;
        sleep(WRITE_INTERVAL).await;
        let route = *shared.route.borrow();
        match direct {
            _ if route.is_stopped => return,
            None if route.is_paused => {}
            None => client.write(route.side, id, true).await,
            Some(Side::Source) => client.write(Side::Source, id, false).await,
            Some(Side::Target) => {
                let has_block = shared.target_has_block.lock().await;
                if *has_block {
                    client.write(Side::Target, id, false).await;
                }
            }
        }
    }
}

impl Client {
    fn new(shared: &Arc<Shared>) -> Client {
        Client {
            shared: Arc::clone(shared),
            sessions: Default::default(),
            previous_id: 0,
        }
    }

    /// Runs a statement in the database that `key` belongs in. After an error, it rolls back, or else
    /// closes the session.
    async fn run(&mut self, side: Side, key: i64, sql: &str) -> Result<Vec<i64>> {
        let connectors = &self.shared.connectors[side as usize];
        let database = key as usize % connectors.len();
        let sessions = &mut self.sessions[side as usize];
        let mut session = match sessions.remove(&database) {
            Some(session) => session,
            None => {
                if connectors.len() > SESSIONS_MAX {
                    sessions.clear();
                }
                self.shared.connect(side, database).await?
            }
        };
        let result = session.run_sql(sql).await;
        if result.is_ok() || session.run_sql("ROLLBACK").await.is_ok() {
            sessions.insert(database, session);
        }
        result.map_err(|error| error.failure)
    }

    /// Runs one transaction and records its outcome. An id is never tried again.
    async fn write(&mut self, side: Side, id: i64, is_routed: bool) {
        let members = self.shared.layout.members();
        let (lane, member) = (lane(id, members), id % members);
        let first = id - id % IDS_PER_WRITER;
        let earlier = format!("id >= {first} AND id < {id} AND id % {members} = {member}");
        let mut statements = vec![
            "BEGIN".to_owned(),
            format!("INSERT INTO drill_keyed VALUES ({id})"),
            format!("INSERT INTO drill_keyless (id) VALUES ({id})"),
            format!("UPDATE drill_totals SET total = total + 1 WHERE lane = {lane}"),
            format!("INSERT INTO drill_latest VALUES ({id})"),
            format!("DELETE FROM drill_latest WHERE {earlier}"),
        ];
        if self.shared.layout != Layout::Job {
            let previous = std::mem::replace(&mut self.previous_id, id);
            statements.extend([
                format!("INSERT INTO drill_generated (id, home) VALUES ({id}, {id})"),
                format!("UPDATE drill_generated SET home = {id} WHERE id = {previous}"),
            ]);
        }
        for sql in statements {
            if let Err(failure) = self.run(side, id, &sql).await {
                tracing::debug!(%failure, %side, id, "a transaction of the drill was rejected");
                self.shared.history().rejected[side as usize] += 1;
                return;
            }
        }
        let mut commit = Commit {
            side,
            is_routed,
            sent: self.shared.started.elapsed(),
            acknowledged: None,
        };
        self.shared.history().commits.insert(id, commit);
        if self.run(side, id, "COMMIT").await.is_ok() {
            commit.acknowledged = Some(self.shared.started.elapsed());
            self.shared.history().commits.insert(id, commit);
        }
    }
}
