//! A source of accounts and transfers between them, in which a copy that mixes two points in time is recognizable.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{Sterna, SternaProcess, short_wait};
use test_support::servers::mysql9::Mysql9;
use test_support::servers::{mariadb, postgres};
use test_support::test_env::{Database, Kind, TestEnv, mysql_exec};
use test_support::wait::{pause, until};
use tokio::task::JoinSet;

pub const ACCOUNTS: u32 = 4_000;
pub const PASSWORD: &str = "only-reads-4Tz";
/// Partition size that splits `account` into about ten partitions.
pub const PARTITION_SIZE: &str = "64KiB";

pub struct Bank {
    /// The database, accessed as the superuser.
    pub db: Database,
    /// URL for the account that Sterna uses.
    pub url: String,
    server: Box<dyn Any + Send + Sync>,
}

impl Bank {
    /// Starts a server and fills the database. Returns `None` if that engine is disabled.
    pub async fn open(lab: &TestEnv, kind: Kind) -> Option<Bank> {
        Box::pin(Bank::open_with(lab, kind, &["--skip-log-bin"])).await
    }

    pub async fn open_with(lab: &TestEnv, kind: Kind, mariadb_options: &[&str]) -> Option<Bank> {
        let (mut name, url, server): (String, String, Box<dyn Any + Send + Sync>);
        name = "bank".to_owned();
        match kind {
            Kind::Postgres => {
                let started = postgres::PgServer::start(&[
                    "wal_level=replica",
                    "max_prepared_transactions=0",
                ]);
                started.create(&name);
                (url, server) = (started.url(&name), Box::new(started));
            }
            Kind::Mariadb => {
                let started = mariadb::MariadbServer::start(mariadb_options).await;
                (url, server) = (started.create(&name).await, Box::new(started));
            }
            Kind::Mysql9 => {
                let started = Mysql9::start_with(&["--gtid-mode=OFF", "--local-infile=0"])?;
                let root = format!("mysql://root@127.0.0.1:{}/", started.port);
                mysql_exec(&root, &["CREATE DATABASE bank"]).await;
                (url, server) = (root + &name, Box::new(started));
            }
            Kind::Sqlite => {
                Database { name, url, .. } = lab.database(kind, "bank").await;
                server = Box::new(());
            }
        }
        let bank = Bank {
            url: url
                .replace("//root@", "//auditor@")
                .replace("//postgres@", "//auditor@"),
            db: Database { kind, url, name },
            server,
        };
        bank.fill().await;
        Some(bank)
    }

    pub fn postgres(&self) -> &postgres::PgServer {
        self.server.downcast_ref().expect("a PostgreSQL source")
    }

    async fn fill(&self) {
        let rows: Vec<String> = (0..ACCOUNTS)
            .map(|id| format!("({id}, 0, '{id:0100}')"))
            .collect();
        let setup = match self.db.kind {
            Kind::Postgres => format!(
                "ANALYZE; CREATE USER auditor PASSWORD '{PASSWORD}'; GRANT SELECT ON account, entry TO auditor"
            ),
            Kind::Mariadb | Kind::Mysql9 => format!(
                "ANALYZE TABLE account; CREATE USER auditor IDENTIFIED BY '{PASSWORD}'; GRANT SELECT ON bank.* TO auditor"
            ),
            Kind::Sqlite => "PRAGMA journal_mode = WAL".to_owned(),
        };
        let exact = if self.db.kind.is_mysql() {
            "BINARY"
        } else {
            ""
        };
        let account = format!(
            "CREATE TABLE account (id integer PRIMARY KEY, balance integer NOT NULL, owner varchar(100) {exact} UNIQUE)"
        );
        self.db
            .exec(&[
                account.as_str(),
                "CREATE TABLE entry (account integer NOT NULL, amount integer NOT NULL)",
                &format!("INSERT INTO account VALUES {}", rows.join(", ")),
                &setup,
            ])
            .await;
    }

    /// Builds `sterna VERB… SOURCE TARGET`. Repeating the call resumes the job.
    pub fn command(&self, lab: &TestEnv, verb: &[&str], target: &str) -> Sterna {
        let state = lab.dir.file(&format!(
            "state-{}",
            target.rsplit('/').next().unwrap_or_default()
        ));
        let command = Sterna::new(lab.dir.path(), verb)
            .args(&[&self.url, target, "--state-dir", &state, "-o", "json"])
            .args(&[
                "--partition-size",
                PARTITION_SIZE,
                "--progress",
                "none",
                "--no-governor",
            ]);
        match self.db.kind {
            Kind::Sqlite => command,
            Kind::Postgres => command.env("STERNA_SOURCE_PASSWORD", PASSWORD),
            // With only SELECT, the account sees no triggers, events or routines.
            Kind::Mariadb | Kind::Mysql9 => command
                .env("STERNA_SOURCE_PASSWORD", PASSWORD)
                .args(&["--accept", "unknown-effect:of the source"]),
        }
    }

    /// Transfers money until the result is dropped.
    pub async fn start_transfers(&self) -> Transfers {
        let (db, committed) = (self.db.clone(), Arc::new(AtomicU32::new(0)));
        let mut transfers = Transfers {
            committed: Arc::clone(&committed),
            task: JoinSet::new(),
        };
        transfers.task.spawn(async move {
            loop {
                let from = committed.load(Ordering::Relaxed) * 397 % ACCOUNTS;
                transfer(&db, from, (from + ACCOUNTS / 2) % ACCOUNTS).await;
                committed.fetch_add(1, Ordering::Relaxed);
                pause(Duration::from_millis(20)).await;
            }
        });
        transfers.wait_for_more().await;
        transfers
    }
}

pub struct Transfers {
    committed: Arc<AtomicU32>,
    task: JoinSet<()>,
}

impl Transfers {
    /// Waits until accounts all over the table have changed.
    pub async fn wait_for_more(&self) {
        let count = || self.committed.load(Ordering::Relaxed);
        let goal = count() + 10;
        until("more transfers", short_wait(), || async {
            (count() >= goal).then_some(())
        })
        .await;
    }
}

pub async fn transfer(db: &Database, from: u32, to: u32) {
    db.exec(&[
        "BEGIN",
        &format!("UPDATE account SET balance = balance - 5 WHERE id = {from}"),
        &format!("UPDATE account SET balance = balance + 5 WHERE id = {to}"),
        &format!("INSERT INTO entry VALUES ({from}, -5), ({to}, 5)"),
        "COMMIT",
    ])
    .await;
}

/// Asserts that all accounts exist, that money was moved and none was lost, and that each balance
/// is the sum of its entries.
pub async fn assert_balanced(copy: &Database) {
    let invariant = format!(
        "SELECT count(*) = {ACCOUNTS} AND sum(balance) = 0 AND count(e.total) > 0 AND sum(abs(balance - \
         coalesce(e.total, 0))) = 0 FROM account a LEFT JOIN (SELECT account, sum(amount) AS total FROM entry GROUP BY \
         account) e ON e.account = a.id"
    );
    assert_eq!(copy.query_bool(&invariant).await, Ok(true), "{}", copy.url);
}

/// Restores the newest backup into a new SQLite file.
pub async fn restore(lab: &TestEnv, archive: &str) -> Database {
    let copy = lab.database(Kind::Sqlite, "restored").await;
    Sterna::new(lab.dir.path(), &["restore", archive, &copy.url])
        .ok()
        .await;
    copy
}

/// Starts a command with one slot and holds it at a fault point of its third partition.
pub async fn held_midway(command: Sterna, point: &str) -> (SternaProcess, FaultHold) {
    let hold = FaultHold::new();
    let command = command.args(&["--slots", "1"]).env("STERNA_LOG", "warn");
    let mut running = command
        .env("STERNA_FAULT", &(hold.at(point) + "@3"))
        .spawn();
    running
        .wait_output("fault point stalls", short_wait())
        .await;
    (running, hold)
}
