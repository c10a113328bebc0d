//! Counts what the user must decide to move each application to another engine with
//! `check --data --write-job` and `clone -f`.

use test_support::test_env::Kind;

use super::{App, dialect_index, gitea, nextcloud, recorded_frameworks};
use crate::assessment::fixture::Migration;

const MEDIAN_DECISIONS_MAX: usize = 3;

/// Migrates one application. Returns the codes of the decisions that block the job or offer a choice.
async fn migrate(setup: &[&str], from: Kind, to: Kind) -> Vec<String> {
    let job = Migration::new((from, ""), (to, "")).await;
    job.source.exec(setup).await;
    let report = job.assess(&[]).await;
    job.enable_choices();
    job.run_job("clone", &[]).await.expect_ok();
    let decisions = report["data"]["decisions"].as_array().expect("a list");
    let open = decisions.iter().filter(|decision| {
        decision["is_active"] == false
            && (decision["severity"] == "blocking" || !decision["settings"][0].is_null())
    });
    open.map(|decision| decision["code"].to_string()).collect()
}

async fn assert_few_decisions(from: Kind, to: Kind) {
    let recorded = |name| (name, recorded_frameworks::setup_statements(name, from));
    let modeled = |app: &App| [app.schema[dialect_index(from)], app.rows].concat();
    let applications = [
        recorded("django"),
        recorded("rails"),
        recorded("laravel"),
        ("gitea", modeled(&gitea::APP)),
        ("nextcloud", modeled(&nextcloud::APP)),
    ];
    let mut counts = Vec::new();
    for (name, setup) in applications {
        let codes = migrate(&setup, from, to).await;
        println!(
            "{name}, {from:?} to {to:?}: {} decisions: {}",
            codes.len(),
            codes.join(", ")
        );
        counts.push(codes.len());
    }
    counts.sort_unstable();
    assert!(
        counts[counts.len() / 2] <= MEDIAN_DECISIONS_MAX,
        "{counts:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn from_mariadb_to_postgres() {
    assert_few_decisions(Kind::Mariadb, Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn from_sqlite_to_postgres() {
    assert_few_decisions(Kind::Sqlite, Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn from_postgres_to_mariadb() {
    assert_few_decisions(Kind::Postgres, Kind::Mariadb).await;
}
