//! Cutovers of jobs that own only some rows or tables of a database, whose other users keep writing.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize};
use std::time::Duration;

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::test_env::{Database, Kind};
use test_support::wait::{pause, until};
use tokio::task::JoinHandle;

use super::engine_pairs::{DatabasePair, EXIT_ABORTED};
use super::fixture::CutoverFixture;
use crate::faults::fixture::server_control::{HeldSession, query_strings};
use crate::faults::fixture::server_pool::Engine;

const BLOCKED: &str = "Sterna moves this database";
const WRITE_INTERVAL: Duration = Duration::from_millis(15);

/// An application that inserts, updates and deletes the orders of one tenant.
struct Tenant {
    id: u32,
    /// The number of acknowledged statements.
    writes: Arc<AtomicU32>,
    is_stopped: Arc<AtomicBool>,
    /// The index of the side to which the tenant is routed.
    route: Arc<AtomicUsize>,
    task: JoinHandle<()>,
}

impl Tenant {
    /// Starts writing to the first of `sides`, and repeats blocked writes. Any other error, and any
    /// error of a tenant with one side, fails the test.
    async fn start(id: u32, sides: &[&Database]) -> Tenant {
        let mut sessions = Vec::new();
        for side in sides {
            sessions.push(HeldSession::connect(side).await);
        }
        let (writes, is_stopped) = (
            Arc::new(AtomicU32::new(0)),
            Arc::new(AtomicBool::new(false)),
        );
        let (count, stop) = (Arc::clone(&writes), Arc::clone(&is_stopped));
        let route = Arc::new(AtomicUsize::new(0));
        let side = Arc::clone(&route);
        let task = tokio::spawn(async move {
            loop {
                let no = count.load(SeqCst);
                let order = no - no % 3;
                let sql = match no % 3 {
                    0 if stop.load(SeqCst) => break,
                    0 => format!(
                        "INSERT INTO orders (tenant, no) VALUES ({id}, {no}), ({id}, {no} + 1)"
                    ),
                    1 => format!(
                        "UPDATE orders SET paid = paid + 1 WHERE tenant = {id} AND no = {order}"
                    ),
                    _ => format!("DELETE FROM orders WHERE tenant = {id} AND no = {order} + 1"),
                };
                let outcome = sessions[side.load(SeqCst)].run(&sql).await;
                match outcome {
                    Ok(()) => count.store(no + 1, SeqCst),
                    Err(error) if sessions.len() > 1 && error.contains(BLOCKED) => {}
                    Err(error) => panic!("tenant {id}: {error}"),
                }
                pause(WRITE_INTERVAL).await;
            }
            for session in sessions {
                session.close().await;
            }
        });
        Tenant {
            id,
            writes,
            is_stopped,
            route,
            task,
        }
    }

    async fn until_written(&self) {
        let wanted = self.writes.load(SeqCst) + 6;
        until("the tenant to write", short_wait(), || async {
            assert!(!self.task.is_finished(), "tenant {} got an error", self.id);
            (self.writes.load(SeqCst) >= wanted).then_some(())
        })
        .await;
    }

    /// Stops writing, and waits until each of `sides` has exactly the acknowledged writes.
    async fn finish(self, sides: &[&Database]) {
        self.is_stopped.store(true, SeqCst);
        self.task.await.expect("the tenant got no unexpected error");
        let orders = self.writes.load(SeqCst) / 3;
        let rows = format!("orders WHERE tenant = {} AND no >= 0", self.id);
        let paid = format!("{rows} AND paid = 1");
        for side in sides {
            until_count(side, &paid, orders).await;
            until_count(side, &rows, orders).await;
        }
    }
}

async fn until_count(side: &Database, rows: &str, expected: u32) {
    let sql = format!("SELECT CAST(COUNT(*) AS char(20)) FROM {rows}");
    until(
        &format!("{expected} rows in {rows}"),
        short_wait(),
        || async {
            (query_strings(side, &sql).await[0].trim() == expected.to_string()).then_some(())
        },
    )
    .await;
}

async fn until_no_triggers(side: &Database) {
    let triggers = match side.kind {
        Kind::Postgres => "pg_trigger WHERE tgname",
        Kind::Sqlite => "sqlite_master WHERE name",
        _ => "information_schema.triggers WHERE trigger_schema = DATABASE() AND trigger_name",
    };
    until_count(side, &format!("{triggers} LIKE 'sterna_guard%'"), 0).await;
}

async fn assert_blocked(side: &Database, statements: &[&str]) {
    let mut session = HeldSession::connect(side).await;
    for sql in statements {
        let error = session.run(sql).await.expect_err(sql);
        assert!(error.contains(BLOCKED), "{error}");
    }
    session.close().await;
}

/// Creates a source with one order for each of the tenants 1 to 3.
async fn orders_pair(engine: Engine, is_partitioned: bool, dir: &TestDir) -> DatabasePair {
    let pair = Box::pin(DatabasePair::new([engine; 2], dir))
        .await
        .expect("available");
    let key = match engine.kind() {
        Kind::Postgres => "serial",
        Kind::Sqlite => "text NOT NULL DEFAULT (hex(randomblob(8)))",
        _ => "int AUTO_INCREMENT",
    };
    let columns = format!(
        "id {key}, tenant int NOT NULL, no int NOT NULL, paid int NOT NULL DEFAULT 0, UNIQUE (tenant, no)"
    );
    let orders = if is_partitioned {
        format!(
            "CREATE TABLE orders ({columns}, PRIMARY KEY (id, no)) PARTITION BY RANGE (no); \
             CREATE TABLE orders_early PARTITION OF orders FOR VALUES FROM (-9) TO (9); \
             CREATE TABLE orders_late PARTITION OF orders DEFAULT"
        )
    } else {
        format!("CREATE TABLE orders ({columns}, PRIMARY KEY (id))")
    };
    let rows = "INSERT INTO orders (tenant, no) VALUES (1, -1), (2, -2), (3, -3)";
    pair.source.exec(&[orders.as_str(), rows]).await;
    pair
}

fn tenant_filter(tenant: u32) -> String {
    format!("[[table]]\nname = 'orders'\nfilter = 'tenant == {tenant}'\n")
}

async fn start_move(pair: &DatabasePair, tenant: u32, mode: &str) -> CutoverFixture {
    let urls = (pair.source.url.as_str(), pair.target.url.as_str());
    let (filter, options) = (
        tenant_filter(tenant),
        ["-t", "orders", "--target-mode", mode],
    );
    CutoverFixture::start_with(TestDir::new(), urls, &filter, &[], &options).await
}

async fn set_key_series(side: &Database, offset: u32, increment: u32) {
    let sql = match side.kind {
        Kind::Postgres => {
            format!("ALTER SEQUENCE orders_id_seq INCREMENT {increment} RESTART 1{offset}")
        }
        Kind::Sqlite => return,
        _ => format!(
            "SET GLOBAL auto_increment_increment = {increment}, GLOBAL auto_increment_offset = {offset}"
        ),
    };
    side.exec(&[sql]).await;
}

async fn assert_check_names_triggers(pair: &DatabasePair, dir: &TestDir) {
    let (source, target) = (&pair.source, &pair.target);
    if source.kind != Kind::Postgres {
        let filter = "table=[{ name = 'orders', filter = 'tenant == 3' }]";
        let words = [
            "check",
            &source.url,
            &target.url,
            "--follow",
            "--set",
            filter,
        ];
        let checked = Sterna::new(dir.path(), &words).run().await;
        let mut names = ["write-stop-account", "way-back-capture"].into_iter();
        assert!(names.any(|name| checked.stdout.contains(name)), "{checked}");
    }
}

/// Tenant 3 moves to an empty target and stays. Tenant 1 then joins it and returns to tenant 2.
async fn check_tenant_round_trip(engine: Engine, is_partitioned: bool) {
    let dir = TestDir::new();
    let pair = orders_pair(engine, is_partitioned, &dir).await;
    let (source, target) = (&pair.source, &pair.target);
    assert_check_names_triggers(&pair, &dir).await;
    let earlier = start_move(&pair, 3, "require-empty").await;
    if engine != Engine::Sqlite {
        let dry_run = earlier.run(&["cutover", "--dry-run"]).await;
        assert!(
            dry_run.code == EXIT_ABORTED && dry_run.stdout.contains("orders.id"),
            "{dry_run}"
        );
    }
    earlier
        .run(&["cutover", "--no-reverse", "--yes", "--wait"])
        .await
        .expect_ok();
    set_key_series(source, 1, 2).await;
    set_key_series(target, 2, 2).await;

    let moving = Tenant::start(1, &[source, target]).await;
    let staying = Tenant::start(2, &[source]).await;
    let resident = Tenant::start(3, &[target]).await;
    let job = start_move(&pair, 1, "append").await;
    for (verb, inactive, other) in [("cutover", source, 2), ("reverse", target, 3)] {
        job.switch(verb).await;
        moving.route.fetch_xor(1, SeqCst);
        for tenant in [&moving, &staying, &resident] {
            tenant.until_written().await;
        }
        let entering =
            format!("UPDATE orders SET tenant = 1 WHERE tenant = {other} AND no = -{other}");
        let rejected = [
            "INSERT INTO orders (tenant, no) VALUES (1, -9)",
            "UPDATE orders SET tenant = 9 WHERE tenant = 1 AND no = -1",
            "DELETE FROM orders WHERE tenant = 1 AND no = -1",
            entering.as_str(),
        ];
        assert_blocked(inactive, &rejected).await;
        if is_partitioned {
            let direct = [
                "DELETE FROM orders_early WHERE no = -1",
                "TRUNCATE orders_late",
            ];
            assert_blocked(inactive, &direct).await;
        }
        if verb == "cutover" {
            until_no_triggers(target).await;
        }
    }
    moving.finish(&[source, target]).await;
    job.complete().await;
    staying.finish(&[source]).await;
    resident.finish(&[target]).await;
    until_count(source, "orders WHERE tenant = 3", 1).await;
    until_count(target, "orders WHERE tenant = 2", 0).await;
    assert_blocked(source, &["DELETE FROM orders WHERE tenant = 3"]).await;

    earlier.complete().await;
    set_key_series(source, 1, 1).await;
    set_key_series(target, 1, 1).await;
    pair.tear_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_moves_and_returns_on_postgres() {
    Box::pin(check_tenant_round_trip(Engine::PostgresPrepared, false)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_of_a_partitioned_table_moves_and_returns() {
    Box::pin(check_tenant_round_trip(Engine::PostgresPrepared, true)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_moves_and_returns_on_mariadb() {
    Box::pin(check_tenant_round_trip(Engine::Mariadb, false)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_moves_and_returns_on_sqlite() {
    Box::pin(check_tenant_round_trip(Engine::Sqlite, false)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_that_has_moved_on_cannot_fail_back() {
    let (dir, onward_dir) = (TestDir::new(), TestDir::new());
    let pair = orders_pair(Engine::Sqlite, false, &dir).await;
    let first = start_move(&pair, 1, "require-empty").await;
    first.switch("cutover").await;
    let third = format!("sqlite:{}", onward_dir.file("third.db"));
    let urls = (pair.target.url.as_str(), third.as_str());
    let settings = format!("reverse = false\n{}", tenant_filter(1));
    let onward =
        CutoverFixture::start_with(onward_dir, urls, &settings, &[], &["-t", "orders"]).await;
    onward.switch("cutover").await;
    let refused = first.run(&["reverse", "--dry-run"]).await;
    assert!(
        refused.code == EXIT_ABORTED && refused.stdout.contains("moved-again"),
        "{refused}"
    );
    onward.complete().await;
    first.complete().await;
    pair.tear_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn target_only_columns_survive_a_round_trip() {
    let dir = TestDir::new();
    let pair = orders_pair(Engine::PostgresPrepared, false, &dir).await;
    let (source, target) = (&pair.source, &pair.target);
    let urls = (source.url.as_str(), target.url.as_str());
    let job = CutoverFixture::start_with(dir, urls, "", &[], &["-t", "orders"]).await;
    target.exec(&["ALTER TABLE orders ADD note int"]).await;
    job.switch("cutover").await;
    target.exec(&["UPDATE orders SET paid = 1, note = 7"]).await;
    job.switch("reverse").await;
    source.exec(&["UPDATE orders SET paid = paid + 1"]).await;
    job.switch("cutover").await;
    until_count(target, "orders WHERE paid = 2 AND note = 7", 3).await;
    job.complete().await;
    pair.tear_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_moving_tenants_writes_are_late() {
    let (dir, hold) = (TestDir::new(), FaultHold::new());
    let pair = orders_pair(Engine::PostgresPrepared, false, &dir).await;
    let urls = (pair.source.url.as_str(), pair.target.url.as_str());
    let settings = format!(
        "reverse = false\nstop = {{ exec = ['true'] }}\n{}",
        tenant_filter(1)
    );
    let env = [("STERNA_FAULT", hold.at("cutover-settled"))];
    let job = CutoverFixture::start_with(dir, urls, &settings, &env, &["-t", "orders"]).await;
    let staying = Tenant::start(2, &[&pair.source]).await;
    let late_write = async {
        job.until_step("settling").await;
        pair.source
            .exec(&["DELETE FROM orders WHERE tenant = 1"])
            .await;
        hold.release();
    };
    let (aborted, ()) = tokio::join!(job.run(&["cutover", "--yes", "--wait"]), late_write);
    assert!(
        aborted.code == EXIT_ABORTED && aborted.stderr.contains("orders"),
        "{aborted}"
    );
    job.switch("cutover").await;
    staying.finish(&[&pair.source]).await;
    job.complete().await;
    pair.tear_down().await;
}

/// Moves `bill`, to which deletes cascade from `region` through `customer`.
async fn check_writable_parents(engine: Engine) {
    let dir = TestDir::new();
    let pair = Box::pin(DatabasePair::new([engine; 2], &dir))
        .await
        .expect("available");
    let source = &pair.source;
    source
        .exec(&[
            "CREATE TABLE region (id int PRIMARY KEY)",
            "INSERT INTO region VALUES (1), (2), (3), (4)",
            "ALTER TABLE customer ADD FOREIGN KEY (id) REFERENCES region (id) ON DELETE CASCADE",
        ])
        .await;
    let urls = (source.url.as_str(), pair.target.url.as_str());
    let job = CutoverFixture::start_with(dir, urls, "reverse = false", &[], &["-t", "bill"]).await;
    let dry_run = job.run(&["cutover", "--dry-run"]).await;
    let is_warning = |line: &str| line.starts_with("WARN") && line.contains("boundary-keys");
    assert!(dry_run.stdout.lines().any(is_warning), "{dry_run}");
    job.switch("cutover").await;
    until_no_triggers(&pair.target).await;
    source
        .exec(&[
            "INSERT INTO customer VALUES (4, 'new')",
            "UPDATE customer SET name = 'renamed'",
            "DELETE FROM customer WHERE id = 4",
            "DELETE FROM region WHERE id = 2",
        ])
        .await;
    let cascading = [
        "DELETE FROM customer WHERE id = 1",
        "DELETE FROM region WHERE id = 3",
    ];
    assert_blocked(source, &cascading).await;
    source.exec(&["DROP TABLE bill"]).await;
    source.exec(&cascading).await;
    job.complete().await;
    pair.tear_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn parents_outside_the_job_stay_writable() {
    Box::pin(check_writable_parents(Engine::PostgresPrepared)).await;
    Box::pin(check_writable_parents(Engine::Mariadb)).await;
}
