//! The round trips of the write stop with many objects, and the accuracy of its estimate.

use std::time::Duration;

use test_support::network::fault_proxy::Proxy;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{TestDir, short_wait};
use test_support::test_env::Database;
use test_support::traffic::{Traffic, TrafficProxy};

use super::engine_pairs::DatabasePair;
use super::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

/// The definitions and firing order of the test's triggers.
const TRIGGERS_QUERY: &str = "SELECT CONCAT(trigger_name, ' ', action_statement) FROM \
    information_schema.triggers WHERE trigger_schema = DATABASE() AND trigger_name LIKE 'g%' ORDER \
    BY LOWER(event_object_table), CONCAT(event_manipulation), action_order";

fn port(database: &Database) -> u16 {
    database.port().parse().expect("a port")
}

fn url_through(proxy: &Proxy, database: &Database) -> String {
    database.url.replace(
        &format!(":{}/", port(database)),
        &format!(":{}/", proxy.port),
    )
}

/// Returns triggers with each kind of ending, and a view that the target rejects at first.
fn many_objects(triggers: usize) -> Vec<String> {
    let trigger = |no: usize| {
        let table = ["word", "bill", "customer", "MixedCase"][no % 4];
        let event = ["INSERT", "UPDATE", "DELETE"][no / 4 % 3];
        let body = ["SET @n = 1", "BEGIN SET @n = 2; END", "SET @n = 3 -- why"][no / 12 % 3];
        format!("CREATE TRIGGER g{no} AFTER {event} ON {table} FOR EACH ROW {body}")
    };
    let mut statements = Vec::from_iter((0..triggers).rev().map(trigger));
    statements.push("CREATE VIEW z AS SELECT n FROM word".to_owned());
    statements.push("CREATE VIEW a AS SELECT n FROM z".to_owned());
    statements
}

fn postgres_triggers(triggers: usize) -> Vec<String> {
    let function =
        "CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'";
    let trigger = |no| {
        format!("CREATE TRIGGER g{no} AFTER INSERT ON word FOR EACH ROW EXECUTE PROCEDURE g()")
    };
    let first = [function, "CREATE VIEW a AS SELECT n FROM word"].map(str::to_owned);
    first
        .into_iter()
        .chain((0..triggers).map(trigger))
        .collect()
}

async fn check_many_triggers(engines: [Engine; 2]) {
    let Some(few) = Box::pin(count_round_trips(engines, 12)).await else {
        return;
    };
    let many = Box::pin(count_round_trips(engines, 300))
        .await
        .expect("available");
    assert!(many.round_trips < 300, "{many:?}");
    // DDL runs on new connections. CDC and the monitors poll on theirs for as long as the stop lasts.
    assert!(
        many.new_connection_round_trips < few.new_connection_round_trips + 60,
        "{few:?} and {many:?}"
    );
}

/// Lets a switch finish, and returns its traffic from a fault point until writes are enabled.
async fn traffic_until_opened(
    fixture: &mut CutoverFixture,
    proxy: &TrafficProxy,
    (point, start): (&str, FaultHold),
    opened: FaultHold,
) -> Traffic {
    fixture.process().wait_output(point, short_wait()).await;
    proxy.take();
    start.release();
    fixture
        .process()
        .wait_output("cutover-opened", short_wait())
        .await;
    let traffic = proxy.take();
    opened.release();
    fixture.until_step("done").await;
    traffic
}

/// Returns the round trips to the target during the write stop.
async fn count_round_trips(engines: [Engine; 2], triggers: usize) -> Option<Traffic> {
    let dir = TestDir::new();
    let pair = DatabasePair::new(engines, &dir).await?;
    let (objects, query) = match engines[0] {
        Engine::PostgresPrepared => (
            postgres_triggers(triggers),
            TRIGGERS_QUERY.replace("DATABASE()", "'public'"),
        ),
        _ => (many_objects(triggers), TRIGGERS_QUERY.to_owned()),
    };
    pair.source.exec(&objects).await;
    let proxy = TrafficProxy::start(port(&pair.target), None).await;
    let (closed, opened) = (FaultHold::new(), FaultHold::new());
    let faults = [closed.at("cutover-closed"), opened.at("cutover-opened")];
    let (env, target) = (
        [
            ("STERNA_FAULT", faults.join(",")),
            ("STERNA_LOG", "warn".to_owned()),
        ],
        proxy.url(&pair.target.url),
    );
    // Triggers on a MySQL source rule out reverse replication.
    let options = format!("reverse = {}", !pair.source.kind.is_mysql());
    let mut fixture = CutoverFixture::start(dir, &pair.source.url, &target, &options, &env).await;
    fixture.run(&["cutover", "--yes"]).await.expect_ok();
    let traffic =
        traffic_until_opened(&mut fixture, &proxy, ("cutover-closed", closed), opened).await;
    let created = query_strings(&pair.target, &query).await;
    assert_eq!(created.len(), triggers);
    assert_eq!(created, query_strings(&pair.source, &query).await);
    assert_eq!(
        query_strings(&pair.target, "SELECT CONCAT(SUM(n)) FROM a").await,
        ["3"]
    );
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
    Some(traffic)
}

/// Creates `objects` after a cutover, and returns the failback's round trips to the source from a
/// fault point on.
async fn count_failback_round_trips(engine: Engine, objects: &[String], point: &str) -> u64 {
    let dir = TestDir::new();
    let pair = DatabasePair::new([engine; 2], &dir)
        .await
        .expect("available");
    let proxy = TrafficProxy::start(port(&pair.source), None).await;
    let (start, opened) = (FaultHold::new(), FaultHold::new());
    let faults = format!("{}@2,{}@2", start.at(point), opened.at("cutover-opened"));
    let env = [("STERNA_FAULT", faults), ("STERNA_LOG", "warn".to_owned())];
    let source = proxy.url(&pair.source.url);
    let mut fixture = CutoverFixture::start(dir, &source, &pair.target.url, "", &env).await;
    fixture.switch("cutover").await;
    fixture.until_step("done").await;
    pair.target.exec(objects).await;
    fixture
        .run(&["reverse", "--yes", "--no-reverse"])
        .await
        .expect_ok();
    let traffic = traffic_until_opened(&mut fixture, &proxy, (point, start), opened).await;
    let query = if pair.source.kind.is_mysql() {
        TRIGGERS_QUERY.to_owned()
    } else {
        TRIGGERS_QUERY.replace("DATABASE()", "'public'")
    };
    let created = query_strings(&pair.source, &query).await;
    assert!(!created.is_empty());
    assert_eq!(created, query_strings(&pair.target, &query).await);
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
    println!("{} objects: {traffic:?}", objects.len());
    traffic.new_connection_round_trips
}

#[tokio::test(flavor = "multi_thread")]
async fn failback_batches_new_triggers_on_mariadb() {
    let mut counts = Vec::new();
    for triggers in [12, 300] {
        let objects = many_objects(triggers);
        let counting =
            count_failback_round_trips(Engine::Mariadb, &objects[..triggers], "cutover-closed");
        counts.push(Box::pin(counting).await);
    }
    assert!(counts[1] < 300 && counts[1] < counts[0] + 60, "{counts:?}");
}

/// This account may create the triggers before the write stop, so the count starts at the checks.
#[tokio::test(flavor = "multi_thread")]
async fn failback_batches_new_triggers_and_functions_on_postgres() {
    let with_function = |no: usize| {
        [
            format!(
                "CREATE FUNCTION g{no}() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'"
            ),
            format!(
                "CREATE TRIGGER g{no} AFTER INSERT ON word FOR EACH ROW EXECUTE PROCEDURE g{no}()"
            ),
        ]
    };
    let mut counts = Vec::new();
    for triggers in [12, 300] {
        let objects = Vec::from_iter((0..triggers).flat_map(with_function));
        let counting =
            count_failback_round_trips(Engine::PostgresPrepared, &objects, "cutover-looked");
        counts.push(Box::pin(counting).await);
    }
    assert!(counts[1] < counts[0] + 200, "{counts:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn triggers_share_round_trips_on_postgres() {
    Box::pin(check_many_triggers([Engine::PostgresPrepared; 2])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn triggers_share_round_trips_on_mariadb() {
    Box::pin(check_many_triggers([Engine::Mariadb; 2])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn triggers_share_round_trips_from_mariadb_to_mysql9() {
    Box::pin(check_many_triggers([Engine::Mariadb, Engine::Mysql9])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_estimate_is_within_a_factor_of_two_at_high_latency() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::Mariadb; 2], &dir)
        .await
        .expect("available");
    pair.source.exec(&many_objects(200)).await;
    let proxies = [
        Proxy::to(port(&pair.source)).await,
        Proxy::to(port(&pair.target)).await,
    ];
    let (source, target) = (
        url_through(&proxies[0], &pair.source),
        url_through(&proxies[1], &pair.target),
    );
    let fixture = CutoverFixture::start(dir, &source, &target, "reverse = false", &[]).await;
    // The latency must outweigh the delays of a busy machine.
    for proxy in &proxies {
        proxy.delay(Duration::from_millis(20));
    }
    let dry_run = fixture.run(&["cutover", "--dry-run", "-o", "json"]).await;
    let estimate_ms = dry_run.json()["cutover"]["estimated_stop_ms"]
        .as_u64()
        .expect("an estimate");
    let switched = fixture
        .run(&["cutover", "--yes", "--wait", "-o", "json"])
        .await;
    switched.expect_ok();
    let stopped_ms = switched.json()["cutover"]["stopped_ms"]
        .as_u64()
        .expect("a downtime");
    assert!(
        (estimate_ms / 2..=estimate_ms * 2).contains(&stopped_ms),
        "estimated {estimate_ms} ms: {switched}"
    );
    for proxy in &proxies {
        proxy.delay(Duration::ZERO);
    }
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}
