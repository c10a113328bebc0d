//! Measures the lag of the other tables while a large one is altered or synced.
//!
//! The table has `STERNA_BENCH_ROWS` rows, which determine how long that takes. The other tables receive
//! [`RATE`] transactions per second, and the large one an update every 100 ms.

use std::time::{Duration, Instant};

use test_support::test_env::{Database, Kind};
use test_support::wait::{pause, secs};
use test_support::workload::connection::DbSession;

use super::load::{self, WriteLoad};
use super::{CATCH_UP_TIMEOUT, env_count, is_enabled, percentile, print_measurement};
use crate::cdc::fixture::{CdcFixture, CdcSetup, JOB};
use crate::faults::fixture::server_pool::Engine;

const RATE: f64 = 200.0;

async fn create_large_table(source: &Database) {
    let rows = env_count("STERNA_BENCH_ROWS", 2_000_000);
    let numbers = match source.kind {
        Kind::Postgres => format!("generate_series(1, {rows}) seq"),
        _ => format!("seq_1_to_{rows}"),
    };
    let mut statements = vec![
        "CREATE TABLE large (id int PRIMARY KEY, n int NOT NULL, v int NOT NULL, body char(32))"
            .into(),
        format!("INSERT INTO large SELECT seq, seq, 0, md5(concat(seq, '')) FROM {numbers}"),
    ];
    let indexes = 1..=env_count("STERNA_BENCH_INDEXES", 4);
    statements.extend(indexes.map(|no| {
        let columns = ["body", "body, n", "body, id", "body, id, n"][no as usize % 4];
        format!("CREATE INDEX large_{no} ON large ({columns})")
    }));
    source.exec(&statements).await;
}

/// Runs `ddl` on the source, and samples the age of the target's newest heartbeat until the large table
/// has caught up.
async fn measure(fixture: &CdcFixture, name: &str, ddl: &str, marker: i64) {
    let mut source = DbSession::open(&fixture.source).await.expect("a session");
    let mut target = DbSession::open(&fixture.target).await.expect("a session");
    source.run(ddl).await.expect("the statement");
    let mark = format!("UPDATE large SET v = {marker} WHERE id = 1");
    source.run(&mark).await.expect("the marker");
    let (started, mut ages) = (Instant::now(), Vec::new());
    let sampling = async {
        loop {
            ages.extend(load::heartbeat_age_ms(&mut target).await);
        }
    };
    let updating = async {
        for id in 2.. {
            let update = format!("UPDATE large SET v = v + 1 WHERE id = {id}");
            source.run(&update).await.expect("an update");
            pause(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        () = sampling => {}
        () = updating => {}
        () = until_caught_up(fixture, name, started) => {}
    }
    ages.sort_by(f64::total_cmp);
    for (what, part) in [("median", 0.5), ("maximum", 1.0)] {
        let what = format!("{name} lag of other tables {what}");
        print_measurement(&what, percentile(&ages, part), "ms");
    }
}

/// Waits for the job's status, because a query of the large table would wait for its lock. Reports how
/// long the table was altered and how long it was synced.
async fn until_caught_up(fixture: &CdcFixture, name: &str, started: Instant) {
    let (mut sync_began, mut in_sync_since) = (None, Instant::now());
    let mut updates = None;
    while in_sync_since.elapsed() < secs(5) {
        assert!(
            started.elapsed() < CATCH_UP_TIMEOUT,
            "the table does not catch up"
        );
        let status = fixture.until("a status", |_| true).await;
        assert_eq!(status["phase"], "Following", "{status:#}");
        let mut tables = status["table_states"].as_object().into_iter().flatten();
        let (_, table) = tables
            .find(|(name, _)| name.ends_with("large"))
            .expect("the table");
        let (is_syncing, applied) = (
            table["in_sync"] == false,
            table["changes"]["updates"].as_u64(),
        );
        let has_updates = applied > *updates.get_or_insert(applied);
        if is_syncing {
            sync_began.get_or_insert_with(Instant::now);
        }
        if is_syncing
            || !has_updates
            || status["follow"]["lag_ms"]
                .as_u64()
                .is_none_or(|lag| lag > 1_000)
        {
            in_sync_since = Instant::now();
        }
        pause(Duration::from_millis(250)).await;
    }
    let sync_began = sync_began.unwrap_or(in_sync_since);
    for (what, time) in [
        ("altered", sync_began - started),
        ("synced", in_sync_since - sync_began),
    ] {
        print_measurement(&format!("{name} {what} for"), time.as_secs_f64(), "s");
    }
}

async fn other_tables(engine: Engine, statements: &[&str]) {
    if !is_enabled() {
        return;
    }
    let setup = CdcSetup::new(engine, engine).durable().workers(1);
    let Some(fixture) = setup.setup_sql(load::tables).build().await else {
        return;
    };
    create_large_table(&fixture.source).await;
    let (source, target) = (&fixture.source.url, &fixture.target.url);
    let follow = "[follow]\nmode = 'live'\ndrift = 'apply'";
    let path = fixture.cluster.job_file(JOB, source, target, follow);
    fixture.cluster.sterna(&["apply", "-f", &path]).ok().await;
    fixture.until_following().await;
    let load = WriteLoad::new(&fixture.source, 0);
    let measuring = async {
        for (marker, ddl) in (1..).zip(statements) {
            measure(&fixture, &format!("{} {ddl}:", engine.name()), ddl, marker).await;
        }
    };
    tokio::select! {
        () = load.run_with_heartbeats(RATE, secs(3_600)) => panic!("the load has ended"),
        () = measuring => {}
    }
    pause(secs(2)).await;
    fixture.complete().await;
}

/// PostgreSQL does not log the rewritten rows, so a sync follows each `ALTER`. The second one writes a
/// fifth of the rows.
#[tokio::test(flavor = "multi_thread")]
async fn other_tables_postgres() {
    let statements = [
        "ALTER TABLE large ALTER n TYPE bigint",
        "ALTER TABLE large ADD lot float8 DEFAULT CASE WHEN random() < 0.2 THEN random() END",
    ];
    Box::pin(other_tables(Engine::PostgresPrepared, &statements)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_tables_mariadb() {
    let statements = [
        "ALTER TABLE large MODIFY n bigint NOT NULL",
        "ALTER TABLE large ADD lot double DEFAULT (rand())",
    ];
    Box::pin(other_tables(Engine::Mariadb, &statements)).await;
}
