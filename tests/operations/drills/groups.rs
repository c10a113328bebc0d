//! Live drills of job groups between two private servers, with least privileges.

use serde_json::Value;
use test_support::processes::sterna_command::TestDir;
use test_support::skip::report_skip;
use test_support::test_env::Kind;
use test_support::wait::secs;

use super::drill;
use super::live::{STEPS, assert_passed};
use crate::groups::fixture::{Server, query_strings};

const SERVER: &[&str] = &["--databases", "20"];
const SPLIT: &[&str] = &["--shards", "4"];

async fn start_servers(kind: Kind) -> [Server; 2] {
    let servers = [
        Server::start(kind, &[]).await,
        Server::start(kind, &[]).await,
    ];
    for server in &servers {
        server.create("login", &[]).await;
    }
    servers
}

/// Runs a scenario that must pass and leave no database behind, and returns its report.
async fn run_scenario(servers: &[Server; 2], name: &str, options: &[&str]) -> Value {
    let dir = TestDir::new();
    let [source, target] = servers.each_ref().map(|server| server.url("login"));
    let running = drill(&dir, &[name, &source, &target]).args(options).spawn();
    let scenario = assert_passed(&running.finish(secs(1_800)).await).remove(0);
    for server in servers {
        let list = match server.kind {
            Kind::Postgres => "SELECT datname::text FROM pg_database",
            _ => "SHOW DATABASES",
        };
        let names = query_strings(&server.database("login"), list).await;
        assert!(
            !names.iter().any(|name| name.starts_with("sterna")),
            "{names:?}"
        );
    }
    scenario
}

async fn survives_faults(kind: Kind, options: &[&str]) {
    let servers = start_servers(kind).await;
    for name in ["live-kill-worker", "live-kill-leader"] {
        let scenario = run_scenario(&servers, name, options).await;
        for stage in ["cutover", "failback"] {
            let faults = scenario["faults"].as_array().expect("a list").iter();
            let steps = faults
                .filter(|fault| fault["stage"] == stage)
                .filter_map(|fault| fault["step"].as_str());
            // A failback has no definitions to create unless it mirrors the schema.
            let with_work = |step: &&str| *step != "defining";
            assert!(
                steps
                    .filter(with_work)
                    .eq(STEPS.split(' ').filter(with_work)),
                "{scenario}"
            );
        }
    }
    let outage = run_scenario(&servers, "live-outage", options).await;
    assert_eq!(outage["switches"][0]["rolled_back"], true, "{outage}");
    assert_eq!(outage["switches"][2]["rolled_back"], true, "{outage}");
}

/// Compares the median write stops of `STERNA_GROUP_ROUNDS` cutovers and failbacks. The comparison
/// needs an optimized build and an idle machine.
#[tokio::test(flavor = "multi_thread")]
async fn write_stop_is_at_most_twice_that_of_one_job() {
    let Ok(rounds) = std::env::var("STERNA_GROUP_ROUNDS") else {
        report_skip("STERNA_GROUP_ROUNDS is not set, so the write stop of groups was not measured");
        return;
    };
    let mut results = Vec::new();
    for kind in [Kind::Postgres, Kind::Mariadb] {
        let servers = start_servers(kind).await;
        let mut medians = Vec::new();
        for options in [&[][..], SPLIT, SERVER] {
            let mut stops = Vec::new();
            for _ in 0..rounds.parse::<u32>().expect("a number of rounds") {
                let scenario = run_scenario(&servers, "live-baseline", options).await;
                let switches = scenario["switches"].as_array().expect("a list").iter();
                stops.extend(switches.filter_map(|switch| switch["write_downtime_ms"].as_u64()));
            }
            stops.sort_unstable();
            println!("{kind:?} {options:?}: write stops of {stops:?} ms");
            medians.push(stops[stops.len() / 2]);
        }
        results.push(medians);
    }
    assert!(
        results
            .iter()
            .all(|medians| medians[1].max(medians[2]) <= 2 * medians[0]),
        "{results:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn two_shards_switch_under_load() {
    let servers = start_servers(Kind::Postgres).await;
    run_scenario(&servers, "live-baseline", &["--shards", "2"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn four_shards_survive_faults_on_mariadb() {
    survives_faults(Kind::Mariadb, SPLIT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn four_shards_survive_faults_on_postgres() {
    survives_faults(Kind::Postgres, SPLIT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn twenty_databases_survive_faults_on_mariadb() {
    survives_faults(Kind::Mariadb, SERVER).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn twenty_databases_survive_faults_on_postgres() {
    survives_faults(Kind::Postgres, SERVER).await;
}
