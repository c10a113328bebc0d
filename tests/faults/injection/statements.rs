//! Interference from other database sessions: long-held locks, a deadlock whose victim is the job's
//! transaction, and queries or sessions killed by an administrator. The job must recover
//! automatically.

use std::time::{Duration, Instant};

use test_support::test_env::Database;
use test_support::wait::{secs, until};

use crate::faults::fixture::FaultFixture;
use crate::faults::fixture::server_control::{
    HeldSession, ServerSession, query_strings, wait_duration,
};
use crate::faults::fixture::server_pool::{Engine, TestServer};

/// Time for which a lock is held, longer than the job's lock timeout.
const LOCK_DURATION: Duration = Duration::from_secs(5);
/// Limit on kills, below a work unit's number of attempts even if all hit the same unit.
const KILLED_MAX: usize = 6;

/// Returns the SQL name of the metadata table `table` (fence or ledger) on `target`.
pub fn metadata_table(target: &Database, table: &str) -> String {
    match target.kind {
        test_support::test_env::Kind::Sqlite => format!("sterna_{table}"),
        _ => format!("sterna.{table}"),
    }
}

/// Locks a table exclusively for a few seconds while it is being loaded.
pub async fn table_locked(fixture: &mut FaultFixture) {
    let mut holder = HeldSession::connect(&fixture.target).await;
    let statements: &[&str] = match fixture.engine {
        Engine::Mariadb | Engine::Mysql9 => {
            &["SET lock_wait_timeout = 60", "LOCK TABLES reading WRITE"]
        }
        Engine::Sqlite => &["BEGIN EXCLUSIVE"],
        _ => &["BEGIN", "LOCK TABLE reading IN ACCESS EXCLUSIVE MODE"],
    };
    for statement in statements {
        holder
            .run(statement)
            .await
            .expect("the lock is eventually granted");
    }
    wait_duration(LOCK_DURATION).await;
    let end = match fixture.engine {
        Engine::Mariadb | Engine::Mysql9 => "UNLOCK TABLES",
        _ => "ROLLBACK",
    };
    holder.run(end).await.expect("the lock is released");
    holder.close().await;
}

/// Locks every fence row for a few seconds.
pub async fn metadata_locked(fixture: &mut FaultFixture) {
    let mut holder = HeldSession::connect(&fixture.target).await;
    let fence = metadata_table(&fixture.target, "fence");
    holder.run("BEGIN").await.expect("it begins");
    // This session may be the victim of a deadlock with the job, which is an equally useful test.
    let locked = holder
        .run(&format!("SELECT n FROM {fence} FOR UPDATE"))
        .await;
    if locked.is_ok() {
        wait_duration(LOCK_DURATION).await;
    }
    holder.run("ROLLBACK").await.expect("it ends");
    holder.close().await;
}

/// Returns the tables that contain uncommitted rows of the job.
async fn tables_with_uncommitted_rows(fixture: &FaultFixture) -> Vec<&'static str> {
    const TABLES: [&str; 5] = ["customer", "product", "purchase", "reading", "logbook"];
    let count = |table: &'static str, level: &'static str| async move {
        let HeldSession::Mysql(mut conn) = HeldSession::connect(&fixture.target).await else {
            return 0;
        };
        use mysql_async::prelude::Queryable;
        let set = format!("SET SESSION TRANSACTION ISOLATION LEVEL {level}");
        conn.query_drop(set).await.expect("a level");
        let rows = conn.query_first::<u64, _>(format!("SELECT COUNT(*) FROM {table}"));
        let rows = rows.await.expect("a count").unwrap_or_default();
        let _ = conn.disconnect().await;
        rows
    };
    let mut found = Vec::new();
    for table in TABLES {
        // Count in this order, so that rows committed in between are not mistaken for uncommitted
        // rows.
        let all = count(table, "READ UNCOMMITTED").await;
        if count(table, "READ COMMITTED").await < all {
            found.push(table);
        }
    }
    found
}

/// Returns the paused transaction's table: one that has uncommitted rows in two consecutive polls.
async fn held_table(fixture: &FaultFixture) -> &'static str {
    until("a table with uncommitted rows", secs(60), || async {
        let before = tables_with_uncommitted_rows(fixture).await;
        wait_duration(Duration::from_millis(500)).await;
        let now = tables_with_uncommitted_rows(fixture).await;
        now.into_iter().find(|table| before.contains(table))
    })
    .await
}

/// Runs the statements in order and stops at the first error.
async fn run_all(holder: &mut HeldSession, statements: &[String]) -> Result<(), String> {
    for statement in statements {
        holder.run(statement).await?;
    }
    Ok(())
}

/// Creates a deadlock: another session locks the fence and waits for a row of the job's
/// transaction, which then waits for the fence. The other session has done more work, so the server
/// aborts the job's transaction.
pub async fn deadlock_victim(fixture: &mut FaultFixture) {
    let postgres = fixture
        .servers
        .target
        .as_ref()
        .expect("served")
        .is_postgres();
    let fence = metadata_table(&fixture.target, "fence");
    // On PostgreSQL, this INSERT skips committed rows and waits for the first uncommitted one.
    let wait = if postgres {
        let ids = query_strings(&fixture.source, "SELECT id::text FROM reading ORDER BY id").await;
        let rows: Vec<String> = ids.iter().map(|id| format!("({id}, 'x')")).collect();
        let rows = rows.join(",");
        format!("INSERT INTO reading (id, sensor) VALUES {rows} ON CONFLICT DO NOTHING")
    } else {
        // Rows that stay uncommitted belong to the paused transaction.
        let table = held_table(fixture).await;
        format!("SELECT * FROM {table} FOR UPDATE")
    };
    let mut other = HeldSession::connect(&fixture.target).await;
    let mut all = Vec::new();
    if postgres {
        // The session that checks for a deadlock first becomes the victim.
        all.push("SET deadlock_timeout = '30s'".to_owned());
        all.push("BEGIN".to_owned());
    } else {
        all.push("CREATE TABLE IF NOT EXISTS weight (x INT)".to_owned());
        all.push("SET innodb_lock_wait_timeout = 60".to_owned());
        all.push("BEGIN".to_owned());
        all.push(format!(
            "INSERT INTO weight VALUES {}",
            vec!["(1)"; 20_000].join(",")
        ));
    }
    all.push(format!("SELECT n FROM {fence} FOR UPDATE"));
    // The job also locks fence rows, so this session may lose a deadlock here and must retry.
    let mut lost = 0;
    while let Err(error) = run_all(&mut other, &all).await {
        lost += 1;
        assert!(error.contains("eadlock") && lost < 20, "{error}");
        other.run("ROLLBACK").await.expect("it ends");
    }
    let waited = Instant::now();
    let release = async {
        wait_duration(Duration::from_millis(300)).await;
        fixture.release_hold();
    };
    let (won, ()) = tokio::join!(other.run(&wait), release);
    println!("   waited {:?}: {won:?}", waited.elapsed());
    other.run("ROLLBACK").await.expect("it ends");
    if !postgres {
        other.run("DROP TABLE weight").await.expect("it goes");
    }
    other.close().await;
    won.expect("the job's transaction was the victim");
}

/// Cancels the query of each busy session once, until `hits` were cancelled or time runs out.
async fn kill_busy(server: &TestServer, mut hits: usize) {
    let started = Instant::now();
    let mut seen: Vec<u64> = Vec::new();
    while hits > 0 && started.elapsed() < LOCK_DURATION {
        let clients = server.clients().await;
        let fresh: Vec<ServerSession> = { clients.into_iter() }
            .filter(|client| client.busy && !seen.contains(&client.id))
            .collect();
        for client in fresh.into_iter().take(hits) {
            seen.push(client.id);
            hits -= usize::from(server.kill_query(&client).await);
        }
        wait_duration(Duration::from_millis(20)).await;
    }
    println!("   {} queries ended", KILLED_MAX - hits);
}

pub async fn queries_killed(fixture: &mut FaultFixture) {
    let target = fixture.servers.target.as_ref().expect("served");
    kill_busy(target, KILLED_MAX).await;
}

async fn kill_all(server: &TestServer) {
    let mut killed = 0;
    for client in server.clients().await {
        killed += usize::from(server.kill_session(&client).await);
    }
    println!("   {killed} sessions ended");
}

/// Kills all of the job's target sessions, and their replacements one second later.
pub async fn sessions_killed(fixture: &mut FaultFixture) {
    let target = fixture.servers.target.as_ref().expect("served");
    kill_all(target).await;
    wait_duration(secs(1)).await;
    kill_all(target).await;
}

/// Kills several of the job's source sessions in succession.
pub async fn source_sessions_killed(fixture: &mut FaultFixture) {
    let source = fixture.servers.source.as_ref().expect("served");
    let started = Instant::now();
    let mut killed = 0;
    while killed < KILLED_MAX && started.elapsed() < LOCK_DURATION {
        for client in source.clients().await {
            killed += usize::from(source.kill_session(&client).await);
        }
        wait_duration(Duration::from_millis(20)).await;
    }
    println!("   {killed} sessions ended");
    let status = fixture.cluster.status(&fixture.job).await;
    let is_over = status["phase"] == "Completed";
    assert!(killed > 0 || is_over, "nobody read: {status:#}");
}
