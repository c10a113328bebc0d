//! End-to-end tests of cutover and failback. The test in this file runs pgbench through PgBouncer
//! against two private PostgreSQL servers.

mod abort;
mod active_side;
mod altered_tables;
mod deferred_tables;
mod django_tenants;
pub(crate) mod engine_pairs;
pub(crate) mod fixture;
mod hook_checks;
mod migration_histories;
mod new_partitions;
mod own_objects;
mod proxy_hooks;
mod recovery;
mod rehearsal;
mod retained_tables;
mod reverse_values;
mod schema_mirroring;
mod tenant_move;
mod unchanged_definitions;
mod unlogged_changes;
mod write_block_modes;
mod write_downtime;
mod write_stop_cost;

use std::process::{Child, Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use test_support::oracle::leftovers;
use test_support::processes::sterna_command::TestDir;
use test_support::servers::pgbouncer::PgBouncer;
use test_support::servers::postgres::{PgServer, bin_dir};
use test_support::test_env::{Database, Kind};
use test_support::wait::{secs, until};

use self::fixture::CutoverFixture;

/// Query for the balance invariant that every pgbench transaction preserves.
const BALANCES: &str = "SELECT (SELECT sum(abalance) FROM pgbench_accounts) = (SELECT sum(delta) FROM \
    pgbench_history) AND (SELECT sum(tbalance) FROM pgbench_tellers) = (SELECT sum(delta) FROM \
    pgbench_history) AND (SELECT sum(bbalance) FROM pgbench_branches) = (SELECT sum(delta) FROM \
    pgbench_history)";
/// Query for a checksum of all pgbench tables.
const CHECKSUM_QUERY: &str = "SELECT (SELECT md5(string_agg(t::text, ',' ORDER BY t::text)) FROM pgbench_accounts t) \
    || (SELECT md5(string_agg(t::text, ',' ORDER BY t::text)) FROM pgbench_tellers t) || (SELECT \
    md5(string_agg(t::text, ',' ORDER BY t::text)) FROM pgbench_branches t) || coalesce((SELECT \
    md5(string_agg(t::text, ',' ORDER BY t::text)) FROM pgbench_history t), '')";

/// Limit on the time that a client waits during a cutover.
const PAUSE_MS: u64 = 1_500;

/// Starts the source and target servers, with PgBouncer in front of the source.
fn start_servers() -> (PgServer, PgServer, PgBouncer) {
    let (source, target) = (PgServer::start(&[]), PgServer::start(&[]));
    source.create("shop");
    target.create("shop");
    let filled = pgbench(source.port, &["-i", "-q", "-s", "1"]).status();
    assert!(filled.expect("pgbench runs").success());
    source.sql("shop", "ALTER TABLE pgbench_history REPLICA IDENTITY FULL");
    let pooler = PgBouncer::start(source.port, "shop");
    (source, target, pooler)
}

fn pgbench(port: u16, args: &[&str]) -> Command {
    let mut command = Command::new(bin_dir().join("pgbench"));
    let port = port.to_string();
    command.args(["-h", "127.0.0.1", "-U", "postgres", "-p", &port]);
    command.args(args).arg("shop").stdout(Stdio::piped());
    command.stderr(Stdio::piped());
    command
}

/// pgbench clients that run until they are stopped.
struct PgbenchClients {
    pgbench: Child,
    log: String,
}

impl PgbenchClients {
    /// Starts pgbench at a fixed rate, because at full speed it would starve the other tests.
    fn start(port: u16, log: String) -> PgbenchClients {
        let args = ["-n", "-c4", "-R100", "-T600", "-l", "--log-prefix", &log];
        let pgbench = pgbench(port, &args).spawn().expect("the process runs");
        PgbenchClients { pgbench, log }
    }

    /// Stops pgbench and returns its output and its logged transactions.
    fn stop(self) -> (String, Vec<TransactionTiming>) {
        let pid = self.pgbench.id().to_string();
        // SIGALRM fires pgbench's own timer, so that it exits cleanly.
        let status = Command::new("kill").args(["-ALRM", &pid]).status();
        assert!(status.expect("kill runs").success());
        let ended = self.pgbench.wait_with_output().expect("it ends");
        let output = String::from_utf8_lossy(&ended.stdout).into_owned()
            + &String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.success(), "{output}");
        let times = std::fs::read_to_string(format!("{}.{pid}", self.log)).expect("its log");
        (
            output,
            times.lines().filter_map(TransactionTiming::parse).collect(),
        )
    }
}

/// Timing of one pgbench transaction.
struct TransactionTiming {
    /// End time, in milliseconds since the Unix epoch.
    ended_at_ms: u64,
    /// Latency in milliseconds, excluding schedule lag.
    latency_ms: u64,
}

impl TransactionTiming {
    /// Parses a line of pgbench's transaction log.
    fn parse(line: &str) -> Option<TransactionTiming> {
        let cells: Vec<&str> = line.split(' ').collect();
        let cell = |at: usize| cells.get(at)?.parse::<u64>().ok();
        Some(TransactionTiming {
            ended_at_ms: cell(4)? * 1_000 + cell(5)? / 1_000,
            latency_ms: cell(2)?.saturating_sub(cell(6)?) / 1_000,
        })
    }
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.expect("a clock").as_millis() as u64
}

/// Returns the number of traffic switches, which must be odd, and whether `STERNA_CUTOVER_ROUNDS`
/// set it. If so, the median pause must be below [`PAUSE_MS`], which requires an otherwise idle
/// machine.
fn switch_count() -> (usize, bool) {
    match std::env::var("STERNA_CUTOVER_ROUNDS") {
        Ok(count) => (count.parse().expect("a number of rounds"), true),
        Err(_) => (3, false),
    }
}

/// Returns the longest transaction latency of each round. `starts_ms` holds the start times of the
/// rounds, in milliseconds since the Unix epoch.
fn longest_latencies_ms(starts_ms: &[u64], transactions: &[TransactionTiming]) -> Vec<u64> {
    let longest = |(at, from): (usize, &u64)| {
        let next = starts_ms.get(at + 1).copied().unwrap_or(u64::MAX);
        let in_round = transactions
            .iter()
            .filter(|timing| (*from..next).contains(&timing.ended_at_ms));
        in_round
            .map(|timing| timing.latency_ms)
            .max()
            .expect("some transactions")
    };
    starts_ms.iter().enumerate().map(longest).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn cutover_and_failback_under_pgbench() {
    if !test_support::skip::are_installed(&["pgbouncer"]) {
        return;
    }
    let (source, target, pooler) = start_servers();
    let (hook, settings) = pooler.hook();
    let hook = format!(
        "{{ exec = [{:?}], timeout = \"60s\" }}",
        hook.display().to_string()
    );
    let hooks = format!("hold = {hook}\nswitch = {hook}\nrelease = {hook}\n");
    let urls = (source.url("shop"), target.url("shop"));
    let fixture = CutoverFixture::start(TestDir::new(), &urls.0, &urls.1, &hooks, &settings).await;
    let dry_run = fixture.run(&["cutover", "--dry-run"]).await;
    dry_run.expect_ok();
    println!("{}", dry_run.stdout);
    let clients = PgbenchClients::start(pooler.port, fixture.file("clients"));
    let (rounds, is_measured) = switch_count();
    let mut starts_ms = Vec::new();
    for verb in ["cutover", "reverse"].into_iter().cycle().take(rounds) {
        starts_ms.push(now_ms());
        fixture.switch(verb).await;
        let active = if verb == "cutover" { &target } else { &source };
        assert_eq!(active.sql("shop", BALANCES), "t", "after {verb}");
    }
    let (output, transactions) = clients.stop();
    let mut pauses = longest_latencies_ms(&starts_ms, &transactions);
    println!("{output}\nlongest transaction of each round: {pauses:?} ms");
    assert!(
        output.contains("number of failed transactions: 0"),
        "{output}"
    );
    pauses.sort_unstable();
    // A pause lasts a few hundred milliseconds on an idle machine. Clients that are never released
    // wait for a minute.
    assert!(pauses[rounds - 1] < 30_000, "{pauses:?} ms");
    assert!(
        !is_measured || pauses[rounds / 2] < PAUSE_MS,
        "{pauses:?} ms"
    );
    until("source and target to be equal", secs(30), || async {
        let (one, other) = (
            source.sql("shop", CHECKSUM_QUERY),
            target.sql("shop", CHECKSUM_QUERY),
        );
        (one == other).then_some(())
    })
    .await;
    for server in [&source, &target] {
        assert_eq!(server.sql("shop", BALANCES), "t");
    }
    let refused = source.try_sql("shop", "INSERT INTO pgbench_branches VALUES (9, 9)");
    assert!(
        refused.is_err_and(|output| output.contains("Sterna")),
        "the inactive side must reject writes"
    );
    fixture.complete().await;
    // Close PgBouncer's sessions before looking for leftovers.
    drop(pooler);
    for server in [&source, &target] {
        let database = Database {
            kind: Kind::Postgres,
            url: server.url("shop"),
            name: "shop".to_owned(),
        };
        leftovers::none_in_postgres(&database).await;
    }
}
