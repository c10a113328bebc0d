//! The third oracle: an application that keeps writing to the active side. It loses no acknowledged
//! write, and outside the write stop of a switch, each transaction succeeds within a few seconds.

use std::sync::Arc;
use std::time::{Duration, Instant};

use test_support::data::random_values::Random;
use test_support::test_env::{Database, Kind};
use test_support::wait::pause;
use test_support::workload::connection::DbSession;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinSet;

use super::application_model::{Shop, deployment_steps};
use super::{Checked, Oracle, query};
use crate::story::{Deployment, Story};

/// The time for which a write may wait or fail. It allows for a busy test machine.
pub const BLOCKED_MAX: Duration = Duration::from_secs(8);
/// The default of `max_write_stop`. During the write stop, a write may wait instead of failing.
const WRITE_STOP_MAX: Duration = Duration::from_secs(30);
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// The message of the write block, as the manual quotes it.
const WRITE_BLOCK: &str = "read-only: Sterna moves this database";

pub struct Application {
    writer: Arc<Mutex<Writer>>,
    background: JoinSet<()>,
}

pub struct Writer {
    database: Database,
    session: Option<DbSession>,
    random: Random,
    /// The state after each acknowledged transaction, starting with the initial one.
    history: Vec<Shop>,
    /// Whether a cutover or failback is running, so that the write block may reject writes.
    pub is_switching: bool,
    /// The first violation in the background, which ends the writes.
    pub verdict: Checked,
}

impl Application {
    pub fn new(database: &Database, initial: Shop, seed: u64) -> Application {
        let writer = Writer {
            database: database.clone(),
            session: None,
            random: Random(seed),
            history: vec![initial],
            is_switching: false,
            verdict: Ok(()),
        };
        Application {
            writer: Arc::new(Mutex::new(writer)),
            background: JoinSet::new(),
        }
    }

    /// Starts writing in the background.
    pub fn start(&mut self) {
        let writer = Arc::clone(&self.writer);
        self.background.spawn(async move {
            loop {
                pause(WRITE_INTERVAL).await;
                let mut writer = writer.lock().await;
                writer.verdict = writer.write(1).await;
            }
        });
    }

    pub fn is_running(&self) -> bool {
        !self.background.is_empty()
    }

    /// Suspends the background writes until the result is dropped.
    pub async fn suspend(&self) -> OwnedMutexGuard<Writer> {
        Arc::clone(&self.writer).lock_owned().await
    }

    pub async fn stop(&mut self) -> Checked {
        let mut writer = self.suspend().await;
        self.background.shutdown().await;
        writer.disconnect().await;
        writer.verdict.clone()
    }
}

/// Returns the number of the last transaction in a database.
pub async fn last_transaction(database: &Database) -> Result<usize, String> {
    let rows = query(database, "SELECT COALESCE(MAX(number), 0) FROM journal").await?;
    Ok(rows[0][0] as usize)
}

impl Writer {
    pub fn acknowledged(&self) -> usize {
        self.history.len() - 1
    }

    /// Commits `count` transactions, unless the write stop prevents them.
    pub async fn write(&mut self, count: usize) -> Checked {
        self.verdict.clone()?;
        for _ in 0..count {
            let mut shop = self.history[self.acknowledged()].clone();
            let mut sql = shop.transact(&mut self.random, self.database.kind);
            sql.insert(0, "BEGIN".to_owned());
            sql.push("COMMIT".to_owned());
            if self.retry(&sql).await? {
                self.history.push(shop);
            }
        }
        Ok(())
    }

    /// Changes the schema, and commits a transaction that marks the change in the journal.
    pub async fn deploy(&mut self, story: &Story, deployment: Deployment) -> Checked {
        let steps = deployment_steps(story, deployment, self.database.kind);
        for (index, step) in steps.into_iter().enumerate() {
            if index > 0 {
                self.write(2).await?;
            }
            self.retry(&[step]).await?;
        }
        let last = self.acknowledged();
        let before = self.history[last].clone();
        self.history[last].deploy(deployment);
        self.write(1).await?;
        self.history[last] = before;
        Ok(())
    }

    /// Repeats the statements until they succeed. Returns false if the write stop rejects them.
    async fn retry(&mut self, statements: &[String]) -> Checked<bool> {
        let started = Instant::now();
        let wait_max = if self.is_switching {
            WRITE_STOP_MAX
        } else {
            BLOCKED_MAX
        };
        loop {
            let attempt = tokio::time::timeout(wait_max, Box::pin(self.execute(statements)));
            let error = match attempt.await {
                Ok(Ok(())) => return Ok(true),
                Ok(Err(error)) => error,
                Err(_) => {
                    self.session = None;
                    return Oracle::Application.reject("write blocked", statements.join("; "));
                }
            };
            self.disconnect().await;
            if self.is_switching && error.contains(WRITE_BLOCK) {
                return Ok(false);
            }
            if started.elapsed() > BLOCKED_MAX {
                return Oracle::Application.reject("write rejected", error);
            }
            // Applications repeat a transaction after a conflict, but not after a duplicate ID.
            if error.to_lowercase().contains("duplicate") {
                return Oracle::Application.reject("duplicate key", error);
            }
            pause(WRITE_INTERVAL).await;
        }
    }

    async fn execute(&mut self, statements: &[String]) -> Result<(), String> {
        let session = match &mut self.session {
            Some(session) => session,
            None => self.session.insert(DbSession::open(&self.database).await?),
        };
        for sql in statements {
            let sql = match (sql.as_str(), session.kind()) {
                ("BEGIN", Kind::Sqlite) => "BEGIN IMMEDIATE",
                (sql, _) => sql,
            };
            session
                .run(sql)
                .await
                .map_err(|error| format!("{sql}: {error}"))?;
        }
        Ok(())
    }

    pub async fn disconnect(&mut self) {
        if let Some(session) = self.session.take() {
            session.close().await;
        }
    }

    /// Continues on `database`, which must hold the first `kept` transactions and no others.
    pub async fn move_to(&mut self, database: &Database, kept: usize) -> Checked {
        self.disconnect().await;
        self.database = database.clone();
        self.history.truncate(kept + 1);
        self.check(database, kept).await
    }

    /// Checks that a second application can continue on `copy`, which holds `count` transactions.
    pub async fn continue_on_copy(&self, copy: &Database, count: usize) -> Checked {
        let application = Application::new(copy, self.history[count].clone(), count as u64);
        let mut writer = application.suspend().await;
        Box::pin(writer.write(5)).await?;
        writer.disconnect().await;
        writer.check(copy, 5).await
    }

    /// Checks that `database` holds exactly the result of the first `count` transactions.
    pub async fn check(&self, database: &Database, count: usize) -> Checked {
        let Some(shop) = self.history.get(count) else {
            return Oracle::Application.reject("rows", format!("no transaction {count}"));
        };
        for (sql, mut missing) in shop.expected_rows(database.kind) {
            let mut extra = match query(database, &sql).await {
                Ok(rows) => rows,
                Err(error) => return Oracle::Application.reject("read rejected", error),
            };
            extra.retain(|row| {
                let expected = missing.iter().position(|other| other == row);
                expected.map(|at| missing.swap_remove(at)).is_none()
            });
            if !missing.is_empty() || !extra.is_empty() {
                let details = format!("{sql}: missing {missing:?}, extra {extra:?}");
                return Oracle::Application.reject("rows", details);
            }
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_and_repeated_writes_are_detected() {
    let story = crate::story::Story::from_outline("sqlite sqlite copy keyless-table");
    let env = test_support::test_env::TestEnv::new(&[]).await.unwrap();
    for damage in [
        "DELETE FROM journal WHERE number = 20",
        "UPDATE orders SET amount = 0",
        "INSERT INTO visit VALUES (-1)",
    ] {
        let database = env.database(Kind::Sqlite, "shop").await;
        let (shop, rows) = Shop::initial(&story);
        database
            .exec(&super::application_model::schema(&story, Kind::Sqlite))
            .await;
        database.exec(&rows).await;
        let mut writer = Application::new(&database, shop, 1).suspend().await;
        writer.write(20).await.unwrap();
        writer.check(&database, 20).await.unwrap();
        database.exec(&[damage]).await;
        assert!(writer.check(&database, 20).await.is_err(), "{damage}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_and_rejected_writes_are_detected() {
    let story = crate::story::Story::from_outline("postgres postgres copy");
    let env = test_support::test_env::TestEnv::new(&[Kind::Postgres])
        .await
        .unwrap();
    let symptom = async |obstacle: &str| {
        let database = env.database(Kind::Postgres, "shop").await;
        database
            .exec(&super::application_model::schema(&story, Kind::Postgres))
            .await;
        let mut other = DbSession::open(&database).await.unwrap();
        other.run(obstacle).await.unwrap();
        let mut writer = Application::new(&database, Shop::initial(&story).0, 1)
            .suspend()
            .await;
        writer.write(1).await.unwrap_err().symptom
    };
    let (blocked, rejected) = tokio::join!(
        symptom("BEGIN; LOCK journal"),
        symptom("ALTER TABLE journal ADD CHECK (false)")
    );
    assert_eq!([blocked, rejected], ["write blocked", "write rejected"]);
}
