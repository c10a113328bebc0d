//! CDC benchmarks, which `scripts/follow-bench` runs in release mode. They are skipped in normal
//! test runs and fail only if the data is wrong.
//!
//! - catch-up: time to apply a backlog of `STERNA_BENCH_TRANSACTIONS` (default 62,500) transactions
//!   of four row changes, for Sterna and for native replication, on servers with durable settings
//! - lag: p99 replication lag with the same transactions at half the catch-up rate
//! - latency: time from COMMIT on an idle source until the row is visible on the target, over 200
//!   commits
//! - `busy_table`: the lag of the other tables while a large one is altered or synced

mod busy_table;
mod load;
mod native_replication;

use std::time::{Duration, Instant};

use test_support::skip::report_skip;
use test_support::wait::{secs, until};
use test_support::workload::connection::DbSession;

use self::load::WriteLoad;
use super::fixture::{CdcFixture, CdcSetup, JOB};
use crate::faults::fixture::server_pool::Engine;

/// Timeout for applying the backlog.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(900);

fn env_count(name: &str, default: u64) -> u64 {
    let text = std::env::var(name).ok();
    text.and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Returns whether `STERNA_BENCH` is set, as by `scripts/follow-bench`. Reports a skip if not.
fn is_enabled() -> bool {
    let enabled = std::env::var_os("STERNA_BENCH").is_some();
    if !enabled {
        report_skip("STERNA_BENCH is not set, so nothing was measured");
    }
    enabled
}

fn transactions() -> u64 {
    env_count("STERNA_BENCH_TRANSACTIONS", 62_500)
}

/// Prints a measurement in the format that the benchmark script collects.
fn print_measurement(what: &str, value: f64, unit: &str) {
    println!("FIGURE {what}: {value:.2} {unit}");
}

/// Starts a caught-up CDC job on an idle source that has the benchmark tables.
async fn start_idle_job(engine: Engine) -> Option<CdcFixture> {
    let set = CdcSetup::new(engine, engine)
        .durable()
        .setup_sql(load::tables);
    set.start_idle().await
}

/// Measures Sterna's catch-up time: pauses the job, writes the backlog and resumes the job.
async fn measure_sterna_catch_up(engine: Engine) -> Option<(Duration, CdcFixture)> {
    let fixture = start_idle_job(engine).await?;
    fixture.cluster.sterna(&["pause", "-j", JOB]).ok().await;
    let load = WriteLoad::new(&fixture.source, 0);
    let wrote = load.run(transactions(), None).await;
    print_measurement(
        "the source wrote",
        transactions() as f64 / wrote.as_secs_f64(),
        "transactions/s",
    );
    let started = Instant::now();
    fixture.resume().await;
    until("the target to catch up", CATCH_UP_TIMEOUT, || async {
        (load.applied_count(&fixture.target).await? == transactions()).then_some(())
    })
    .await;
    let took = started.elapsed();
    fixture.assert_same().await;
    Some((took, fixture))
}

async fn catch_up(engine: Engine) {
    if !is_enabled() {
        return;
    }
    let native = match engine {
        Engine::PostgresPrepared => {
            native_replication::measure_postgres_subscription(transactions()).await
        }
        _ => native_replication::measure_mariadb_replica(transactions()).await,
    };
    let name = engine.name();
    print_measurement(
        &format!("catch-up {name} by itself"),
        native.as_secs_f64(),
        "s",
    );
    let Some((sterna, fixture)) = Box::pin(measure_sterna_catch_up(engine)).await else {
        return;
    };
    fixture.complete().await;
    print_measurement(
        &format!("catch-up {name} by sterna"),
        sterna.as_secs_f64(),
        "s",
    );
    print_measurement(
        &format!("catch-up {name} ratio"),
        sterna.as_secs_f64() / native.as_secs_f64(),
        "",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn catch_up_mariadb() {
    catch_up(Engine::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn catch_up_postgres() {
    catch_up(Engine::PostgresPrepared).await;
}

/// Measures replication lag while the source is written at half the catch-up rate.
async fn lag(engine: Engine) {
    if !is_enabled() {
        return;
    }
    let Some((took, fixture)) = Box::pin(measure_sterna_catch_up(engine)).await else {
        return;
    };
    let rate = transactions() as f64 / took.as_secs_f64() / 2.0;
    let load = WriteLoad::new(&fixture.source, 1);
    let (mut behind, seconds) = (Vec::new(), env_count("STERNA_BENCH_SECONDS", 60));
    let beats = load.run_with_heartbeats(rate, secs(seconds));
    tokio::pin!(beats);
    let mut target = DbSession::open(&fixture.target)
        .await
        .expect("the server responds");
    loop {
        tokio::select! {
            () = &mut beats => break,
            late = load::heartbeat_age_ms(&mut target) => behind.extend(late),
        }
    }
    behind.sort_by(f64::total_cmp);
    let name = engine.name();
    print_measurement(&format!("lag {name} at"), rate, "transactions/s");
    print_measurement(
        &format!("lag {name} median"),
        percentile(&behind, 0.5),
        "ms",
    );
    print_measurement(&format!("lag {name} p99"), percentile(&behind, 0.99), "ms");
    target.close().await;
    fixture.complete().await;
}

fn percentile(sorted: &[f64], part: f64) -> f64 {
    let last = sorted.len().saturating_sub(1);
    let index = (last as f64 * part).round() as usize;
    sorted.get(index).copied().unwrap_or(f64::NAN)
}

#[tokio::test(flavor = "multi_thread")]
async fn lag_mariadb() {
    lag(Engine::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lag_postgres() {
    lag(Engine::PostgresPrepared).await;
}

/// Measures the time from a COMMIT's response until the row is visible on the target.
async fn latency(engine: Engine) {
    if !is_enabled() {
        return;
    }
    let Some(fixture) = start_idle_job(engine).await else {
        return;
    };
    let mut source = DbSession::open(&fixture.source)
        .await
        .expect("the server responds");
    let mut target = DbSession::open(&fixture.target)
        .await
        .expect("the server responds");
    let mut took = Vec::new();
    for n in 1..=i64::try_from(env_count("STERNA_BENCH_COMMITS", 200)).expect("few") {
        let beat = format!("INSERT INTO beat VALUES ({n}, 0)");
        source.run(&beat).await.expect("a commit");
        let committed = Instant::now();
        let query = format!("SELECT count(*) FROM beat WHERE id={n}");
        while target.query_ints(&query).await.expect("a count")[0][0] == 0 {
            assert!(committed.elapsed() < secs(60), "{n} doesn't arrive");
            test_support::wait::pause(Duration::from_millis(1)).await;
        }
        took.push(committed.elapsed().as_secs_f64() * 1e3);
        // Vary the idle time, so that commits fall neither inside a batch nor in step with a timer.
        test_support::wait::pause(Duration::from_millis(60 + n.unsigned_abs() * 37 % 90)).await;
    }
    took.sort_by(f64::total_cmp);
    print_measurement(
        &format!("latency {} median", engine.name()),
        percentile(&took, 0.5),
        "ms",
    );
    print_measurement(
        &format!("latency {} p99", engine.name()),
        percentile(&took, 0.99),
        "ms",
    );
    source.close().await;
    target.close().await;
    fixture.complete().await;
}

macro_rules! latencies {
    ($($name:ident: $engine:ident;)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            latency(Engine::$engine).await;
        })*
    };
}

latencies! {
    latency_mariadb: Mariadb;
    latency_mysql9: Mysql9;
    latency_postgres: PostgresPrepared;
    latency_sqlite: Sqlite;
}
