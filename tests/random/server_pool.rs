//! A pool of database servers for randomized runs. Each run has exclusive use of a source and a
//! target server and returns them empty. Runs therefore cannot affect each other, and a seed is
//! reproducible.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use mysql_async::prelude::Queryable;
use sqlx::Connection;
use test_support::accounts::{self, Account};
use test_support::oracle::hex;
use test_support::servers::mysql_replica_pair::PairedServer;
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Database, Kind, connect_mysql};
use test_support::wait::{secs, until};

/// Returns the settings that restore the server defaults which the harness overrides.
fn stock_settings(kind: Kind) -> &'static [&'static str] {
    match kind {
        Kind::Sqlite => &[],
        Kind::Mariadb => &[
            "--skip-log-bin",
            "--binlog-format=MIXED",
            "--max-allowed-packet=16M",
        ],
        Kind::Mysql9 => &[
            "--gtid-mode=OFF",
            "--enforce-gtid-consistency=OFF",
            "--local-infile=0",
            "--max-allowed-packet=64M",
        ],
        Kind::Postgres => &[
            "wal_level=replica",
            "max_prepared_transactions=0",
            "max_connections=100",
            "max_replication_slots=10",
            "max_wal_senders=10",
        ],
    }
}

static SERVER_ID: AtomicU32 = AtomicU32::new(10);
/// The idle servers, which stop when the process exits.
static IDLE: Mutex<Vec<Server>> = Mutex::new(Vec::new());

/// A server reserved for one run.
pub struct Server {
    kind: Kind,
    is_stock: bool,
    process: Process,
}

enum Process {
    Mysql(PairedServer),
    Postgres(PgServer),
}

impl Server {
    /// Takes an idle server or starts a new one.
    pub async fn acquire(kind: Kind, is_stock: bool) -> Server {
        {
            let mut idle = IDLE.lock().expect("the mutex is not poisoned");
            let fits = |server: &Server| (server.kind, server.is_stock) == (kind, is_stock);
            if let Some(at) = idle.iter().position(fits) {
                return idle.swap_remove(at);
            }
        }
        let settings = if is_stock { stock_settings(kind) } else { &[] };
        let process = if kind == Kind::Postgres {
            Process::Postgres(PgServer::start(settings))
        } else {
            let options = [&["--innodb-buffer-pool-size=64M"], settings].concat();
            let id = SERVER_ID.fetch_add(1, Ordering::Relaxed);
            let server = PairedServer::start(kind, id, &options).await;
            Process::Mysql(server.expect("stories with a disabled engine are skipped"))
        };
        Server {
            kind,
            is_stock,
            process,
        }
    }

    pub fn port(&self) -> u16 {
        match &self.process {
            Process::Mysql(server) => server.port(),
            Process::Postgres(server) => server.port,
        }
    }

    pub fn database(&self, name: &str) -> Database {
        match &self.process {
            Process::Mysql(server) => server.database(name),
            Process::Postgres(server) => Database {
                kind: self.kind,
                url: server.url(name),
                name: name.to_owned(),
            },
        }
    }

    pub async fn create_database(&self, name: &str) -> Database {
        match &self.process {
            Process::Mysql(server) => server.exec(&[&format!("CREATE DATABASE {name}")]).await,
            Process::Postgres(server) => server.create(name),
        }
        self.database(name)
    }

    /// Returns a new replica of this server.
    pub async fn replica(&self) -> Server {
        match &self.process {
            Process::Postgres(primary) => Server {
                process: Process::Postgres(primary.standby()),
                ..*self
            },
            // The binlog starts when the server was last emptied, so an empty server can replay it.
            Process::Mysql(primary) => {
                let replica = Server::acquire(self.kind, false).await;
                if let Process::Mysql(server) = &replica.process {
                    // A former primary would skip the events that carry its old server ID.
                    let id = SERVER_ID.fetch_add(1, Ordering::Relaxed);
                    server
                        .exec(&[&format!("SET GLOBAL server_id = {id}")])
                        .await;
                    // The test accounts are not in the binlog, but statements there may name them.
                    for account in [Account::Source, Account::Target, Account::Cutover] {
                        accounts::mysql::provision(server.port(), "shop", account);
                    }
                    server.replicate_from(primary).await;
                }
                replica
            }
        }
    }

    /// Waits until this PostgreSQL standby has replayed all that `primary` has committed.
    pub async fn catch_up_with(&self, primary: &Server) {
        let (Process::Postgres(standby), Process::Postgres(primary)) =
            (&self.process, &primary.process)
        else {
            panic!("only PostgreSQL has standbys");
        };
        // The checkpoint flushes asynchronous commits.
        let lsn = primary.sql("postgres", "CHECKPOINT; SELECT pg_current_wal_flush_lsn()");
        let query = format!("SELECT pg_last_wal_replay_lsn() >= '{lsn}'");
        until("the standby to catch up", secs(60), || async {
            (standby.sql("postgres", &query) == "t").then_some(())
        })
        .await;
    }

    /// Lets this replica catch up with `primary`, and makes it an independent, writable server.
    pub async fn promote(&self, primary: &Server) {
        match (&self.process, &primary.process) {
            (Process::Mysql(replica), Process::Mysql(primary)) => {
                replica.detach_from(primary).await;
            }
            (Process::Postgres(standby), _) => {
                self.catch_up_with(primary).await;
                standby.promote();
            }
            _ => panic!("a replica has the engine of its primary"),
        }
    }

    /// Removes what a run created and, if that succeeds, returns the server to the pool.
    pub async fn release(self) {
        let is_reusable = match &self.process {
            Process::Mysql(_) => empty_mysql(&self.database("")).await,
            Process::Postgres(server) => {
                // A standby, even if promoted, shares its system identifier with another server.
                let list = "SELECT pg_is_in_recovery() OR EXISTS (SELECT FROM pg_ls_waldir() \
                    WHERE name LIKE '%.history'); SELECT datname FROM pg_database \
                    WHERE NOT datistemplate AND datname <> 'postgres'";
                let Some(names) = server
                    .sql("postgres", list)
                    .strip_prefix('f')
                    .map(String::from)
                else {
                    return;
                };
                for name in names.split_whitespace() {
                    drop_postgres(&self.database(name), &self.database("postgres")).await;
                }
                let roles = "DROP ROLE IF EXISTS reader, dba_analyst, dba_anon, dba_api, \
                    dba_clerk, dba_payroll";
                server.try_sql("postgres", roles).is_ok()
            }
        };
        if is_reusable {
            IDLE.lock().expect("the mutex is not poisoned").push(self);
        }
    }
}

/// Drops a database, along with the prepared transactions and slots that a job left behind.
async fn drop_postgres(database: &Database, server: &Database) {
    let name = &database.name;
    let mut conn = database.pg().await;
    let prepared = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()";
    let prepared: Vec<String> = sqlx::query_scalar(prepared)
        .fetch_all(&mut conn)
        .await
        .unwrap_or_default();
    let _ = conn.close().await;
    let end = { prepared.iter() }.map(|gid| format!("ROLLBACK PREPARED '{gid}'"));
    database.exec(&end.collect::<Vec<_>>()).await;
    let slots = format!("FROM pg_replication_slots WHERE database = '{name}'");
    let drop_slots = format!(
        "SELECT pg_terminate_backend(active_pid) {slots} AND active; \
         SELECT pg_drop_replication_slot(slot_name) {slots} AND NOT active"
    );
    let count = format!("SELECT count(*) {slots}");
    // A WAL sender holds its replication slot briefly after the client disconnects.
    until("the replication slots to be dropped", secs(20), || async {
        let mut conn = server.pg().await;
        let drop = sqlx::AssertSqlSafe(drop_slots.clone());
        let _ = sqlx::raw_sql(drop).execute(&mut conn).await;
        let count = sqlx::query_scalar(sqlx::AssertSqlSafe(count.clone()));
        let left: Option<i64> = count.fetch_one(&mut conn).await.ok();
        let _ = conn.close().await;
        (left == Some(0)).then_some(())
    })
    .await;
    let drop = format!("DROP DATABASE \"{name}\" WITH (FORCE)");
    server.exec(&[drop]).await;
}

/// Removes all databases, the story's accounts and the binlog. Returns false on failure.
async fn empty_mysql(server: &Database) -> bool {
    let mut conn = connect_mysql(&server.url).await;
    // A binlog reader of a killed job would prevent the reset of the binlog.
    let sessions = "SELECT id FROM information_schema.processlist \
        WHERE id <> CONNECTION_ID() AND command <> 'Daemon'";
    for id in conn.query::<u64, _>(sessions).await.unwrap_or_default() {
        let _ = conn.query_drop(format!("KILL {id}")).await;
    }
    let prepared: Vec<mysql_async::Row> = conn.query("XA RECOVER").await.unwrap_or_default();
    for row in prepared {
        let (length, data): (Option<u64>, Option<Vec<u8>>) = (row.get(1), row.get(3));
        let (format, data): (Option<u64>, _) = (row.get(0), data.unwrap_or_default());
        let (first, second) = data.split_at(length.unwrap_or_default() as usize);
        let (first, second, format) = (hex(first), hex(second), format.unwrap_or(1));
        let end = format!("XA ROLLBACK X'{first}', X'{second}', {format}");
        let _ = conn.query_drop(end).await;
    }
    let names = "SELECT schema_name FROM information_schema.schemata WHERE schema_name NOT IN \
        ('mysql', 'sys', 'information_schema', 'performance_schema')";
    let mut script = vec!["SET lock_wait_timeout = 5, foreign_key_checks = 0".to_owned()];
    for name in conn.query::<String, _>(names).await.unwrap_or_default() {
        script.push(format!("DROP DATABASE `{name}`"));
    }
    script.push("DROP USER IF EXISTS reader, dba_analyst, dba_clerk".to_owned());
    script.push("DROP ROLE IF EXISTS dba_payroll".to_owned());
    // `--grants` copies these accounts with only their privileges on the database, after which they
    // would count as provisioned.
    script.push("DROP USER IF EXISTS job_reader, job_source, job_target, job_cutover".to_owned());
    if matches!(conn.query_first("SELECT @@log_bin").await, Ok(Some(true))) {
        let reset: &[&str] = match server.kind {
            Kind::Mariadb => &["RESET MASTER", "SET GLOBAL gtid_slave_pos = ''"],
            _ => &["RESET BINARY LOGS AND GTIDS"],
        };
        script.extend(reset.iter().map(|sql| (*sql).to_owned()));
    }
    let mut is_empty = true;
    for sql in script {
        is_empty &= conn.query_drop(sql).await.is_ok();
    }
    let _ = conn.disconnect().await;
    is_empty
}
