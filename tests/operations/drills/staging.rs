//! Drills on a user's source and target, with the unprivileged test accounts.

use test_support::accounts::{Profile, use_profile};
use test_support::oracle::row_diff::{self, CompareMode};
use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::servers::postgres::ACCOUNT_PASSWORD;
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::secs;

use super::{
    EXIT_FAILED, assert_no_local_leftovers, assert_passed, children, drill, read, row_counts,
};
use crate::copy::engine_pairs::edge_case_databases::EdgeCaseSource;
use crate::copy::torture::{accepted_omissions, create_torture_database};

const ROWS: u64 = 1_200;
/// A table without a key, whose name must stay text in an HTML report.
const VISITS: &str = "<b>visits";
const POSTGRES_OBJECTS: [&str; 6] = [
    "CREATE TYPE mood AS ENUM ('calm', 'busy')",
    "ALTER TABLE customer ADD mood mood, ADD serial_no serial, ADD last_order int REFERENCES orders",
    "CREATE FUNCTION label(c customer) RETURNS text LANGUAGE sql AS 'SELECT c.name'",
    "CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'",
    "CREATE TRIGGER keep BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION keep()",
    "CREATE VIEW labels AS SELECT label(c) FROM customer c",
];

/// A source with three tables and a view, and an empty target.
struct StagingPair {
    env: TestEnv,
    source: Database,
    target: Database,
}

impl StagingPair {
    async fn new(from: Kind, to: Kind) -> Option<StagingPair> {
        let env = TestEnv::new(&[from, to]).await?;
        use_profile(env.dir.path(), Profile::ReadOnlySource);
        let source = env.database(from, "drill_source").await;
        let target = env.database(to, "drill_target").await;
        let quote = if from.is_mysql() { '`' } else { '"' };
        let visits = format!("{quote}{VISITS}{quote}");
        let insert = |table: &str, row: fn(u64) -> String| {
            let rows = Vec::from_iter((1..=ROWS / 3).map(row));
            format!("INSERT INTO {table} VALUES ({})", rows.join("), ("))
        };
        let statements = [
            "CREATE TABLE customer (id int PRIMARY KEY, name varchar(40))".to_owned(),
            "CREATE TABLE orders (id int PRIMARY KEY, customer int, total decimal(8, 2), \
             FOREIGN KEY (customer) REFERENCES customer (id))"
                .to_owned(),
            format!("CREATE TABLE {visits} (page int, note varchar(40))"),
            format!("CREATE INDEX by_page ON {visits} (page)"),
            "CREATE VIEW names AS SELECT name FROM customer".to_owned(),
            insert("customer", |id| format!("{id}, 'customer {id}'")),
            insert("orders", |id| format!("{id}, {id}, {id}.5")),
            // Every row occurs twice.
            insert(&visits, |id| format!("{}, NULL", id.div_ceil(2))),
        ];
        source.exec(&statements).await;
        if (from, to) == (Kind::Postgres, Kind::Postgres) {
            source.exec(&POSTGRES_OBJECTS).await;
        }
        Some(StagingPair {
            env,
            source,
            target,
        })
    }

    async fn of(from: Kind, to: Kind) -> StagingPair {
        let pair = StagingPair::new(from, to).await;
        pair.expect("these engines are always tested")
    }

    fn drill(&self, scenario: &str) -> Sterna {
        drill(
            &self.env.dir,
            &[scenario, &self.source.url, &self.target.url],
        )
    }

    /// Asserts that the target has no tables, views or types, and that Sterna left nothing behind.
    async fn assert_clean(&self) {
        let is_empty = match self.target.kind {
            Kind::Sqlite => return assert!(!std::path::Path::new(&self.target.name).exists()),
            Kind::Postgres => {
                "SELECT count(*) = 0 FROM pg_type JOIN pg_namespace n ON n.oid = typnamespace \
                 WHERE nspname NOT IN ('pg_catalog', 'information_schema')"
            }
            _ => {
                "SELECT count(*) = 0 FROM information_schema.tables WHERE table_schema = DATABASE()"
            }
        };
        assert_eq!(self.target.query_bool(is_empty).await, Ok(true));
        self.env.no_leftovers(&self.target).await;
        self.env.no_leftovers(&self.source).await;
    }

    /// Runs a drill that must pass, and returns the description of its first fault.
    async fn passes(&self, scenario: &str) -> String {
        let finished = self.drill(scenario).spawn().finish(secs(600)).await;
        let scenarios = assert_passed(&finished, ROWS);
        self.assert_clean().await;
        assert_no_local_leftovers(&self.env.dir);
        scenarios[0]["faults"][0]["description"].to_string()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_target_keeps_only_its_own_objects() {
    let pair = StagingPair::of(Kind::Postgres, Kind::Postgres).await;
    let own = "CREATE FUNCTION own() RETURNS int LANGUAGE sql AS 'SELECT 1'";
    pair.source.exec(&[own]).await;
    pair.target.exec(&[own]).await;
    pair.passes("crash-before-commit").await;
    let only_own = "SELECT array_agg(proname::text) = '{own}' FROM pg_proc \
                    WHERE pronamespace = 'public'::regnamespace";
    assert_eq!(pair.target.query_bool(only_own).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_to_both_servers_are_cut() {
    let pair = StagingPair::of(Kind::Postgres, Kind::Mariadb).await;
    let fault = pair.passes("cut-connection").await;
    assert!(fault.contains("leader, source, target"), "{fault}");
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_sqlite_file_is_emptied_and_kept() {
    let pair = StagingPair::of(Kind::Sqlite, Kind::Sqlite).await;
    pair.target.exec(&["VACUUM"]).await;
    assert_passed(&pair.drill("scale-workers").run().await, ROWS);
    let is_empty = "SELECT count(*) = 0 FROM sqlite_schema WHERE name NOT LIKE 'sqlite%'";
    assert_eq!(pair.target.query_bool(is_empty).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_changed_on_the_target_are_counted() {
    let pair = StagingPair::of(Kind::Sqlite, Kind::Postgres).await;
    // The job builds this index after it has copied all rows of the table.
    let tamper = format!(
        "CREATE FUNCTION tamper() RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER AS $$
         BEGIN
           IF EXISTS (SELECT FROM pg_event_trigger_ddl_commands()
                      WHERE object_identity LIKE '%by_page%') THEN
             DELETE FROM public.\"{VISITS}\" WHERE page <= 3;
             INSERT INTO public.\"{VISITS}\" SELECT * FROM public.\"{VISITS}\" WHERE page IN (4, 5);
             UPDATE public.\"{VISITS}\" SET note = '' WHERE page = 6;
           END IF;
         END $$"
    );
    let trigger = "CREATE EVENT TRIGGER tamper ON ddl_command_end EXECUTE FUNCTION tamper()";
    pair.target.exec(&[tamper.as_str(), trigger]).await;
    let html = pair.env.dir.file("drill.html");
    let finished = pair.drill("standard").args(&["--html", &html]).run().await;
    assert_eq!(finished.code, EXIT_FAILED, "{finished}");
    let report = finished.json();
    assert_eq!(row_counts(&report["scenarios"][0]), [8, 4, 2], "{report}");
    assert_eq!(report["not_run"][0], "kill-leader", "{report}");
    let page = read(&html);
    assert!(
        page.contains("&lt;b&gt;visits") && !page.contains(VISITS),
        "{page}"
    );
    pair.assert_clean().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_to_the_source_are_not_reported_as_lost_rows() {
    let pair = StagingPair::of(Kind::Postgres, Kind::Sqlite).await;
    let mut running = pair.drill("kill-worker").spawn();
    running.wait_output("kill -9", short_wait()).await;
    let write = "INSERT INTO customer VALUES (0, 'new')";
    pair.source.exec(&[write]).await;
    let finished = running.finish(short_wait()).await;
    assert_eq!(finished.code, 11, "{finished}");
    assert_eq!(finished.json()["error"]["code"], "ST6003");
    pair.assert_clean().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn target_with_any_table_is_refused_unchanged() {
    let pair = StagingPair::of(Kind::Sqlite, Kind::Postgres).await;
    pair.target.exec(&["CREATE TABLE unrelated (id int)"]).await;
    let finished = pair.drill("standard").run().await;
    assert_eq!(finished.code, 8, "{finished}");
    assert_eq!(finished.json()["error"]["code"], "ST3001");
    assert_eq!(
        row_diff::tables(&pair.target, CompareMode::Exact)
            .await
            .len(),
        1
    );
    assert_no_local_leftovers(&pair.env.dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupt_removes_a_frozen_worker_and_its_prepared_transaction() {
    let pair = StagingPair::of(Kind::Mariadb, Kind::Mariadb).await;
    let mut running = pair.drill("freeze-worker").args(&["--seed", "2"]).spawn();
    running.wait_output("kill -STOP", short_wait()).await;
    let (notes, processes) = (running.err(), children(&pair.env.dir));
    running.signal("INT");
    assert!(notes.contains("at worker-after-prepare"), "{notes}");
    assert_eq!(processes.len(), 6, "{processes:?}");
    assert!(
        processes
            .iter()
            .all(|(_, line)| !line.contains(ACCOUNT_PASSWORD))
    );
    let finished = running.finish(short_wait()).await;
    assert_eq!(finished.code, 130, "{finished}");
    assert_no_local_leftovers(&pair.env.dir);
    pair.assert_clean().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn password_in_a_url_reaches_no_report_or_log() {
    let pair = StagingPair::of(Kind::Sqlite, Kind::Postgres).await;
    let account = format!("//job_target:{ACCOUNT_PASSWORD}@");
    let target = pair.target.url.replace("//postgres@", &account);
    assert!(target.contains(ACCOUNT_PASSWORD));
    let args = [
        "scale-workers",
        &pair.source.url,
        &target,
        "--keep",
        "--html",
        "drill.html",
    ];
    assert_passed(&drill(&pair.env.dir, &args).run().await, ROWS);
    let search = format!("! grep -r {ACCOUNT_PASSWORD} drill* sterna-drill-*");
    Sterna::shell(pair.env.dir.path(), &search).ok().await;
    row_diff::assert_same(&pair.source, &pair.target, &[]).await;
    pair.env.no_leftovers(&pair.target).await;
}

async fn standard_drill_passes(from: Kind, to: Kind) {
    if let Some(pair) = StagingPair::new(from, to).await {
        pair.passes("standard").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn standard_on_postgres() {
    standard_drill_passes(Kind::Postgres, Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn standard_on_mariadb() {
    standard_drill_passes(Kind::Mariadb, Kind::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn standard_from_mariadb_to_postgres() {
    standard_drill_passes(Kind::Mariadb, Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn standard_from_postgres_to_mysql9() {
    standard_drill_passes(Kind::Postgres, Kind::Mysql9).await;
}

/// The comparison must accept every value that a copy preserves, and the cleanup must drop every kind
/// of object.
async fn edge_cases_pass(from: Kind, to: Kind) {
    let env = TestEnv::new(&[from, to]).await.expect("always tested");
    let (source, options) = if from == to {
        let options = accepted_omissions(from)
            .iter()
            .map(|option| (*option).to_owned());
        (
            create_torture_database(&env, from).await,
            Vec::from_iter(options),
        )
    } else {
        let edge_cases = EdgeCaseSource::new(&env, from, to).await;
        let options = Vec::from_iter(edge_cases.exclude_args().into_iter().map(str::to_owned));
        (edge_cases.source, options)
    };
    let target = env.database(to, "drill_target").await;
    let pair = StagingPair {
        env,
        source,
        target,
    };
    let options = Vec::from_iter(options.iter().map(String::as_str));
    pair.drill("crash-before-commit").args(&options).ok().await;
    pair.assert_clean().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn edge_cases_on_postgres() {
    edge_cases_pass(Kind::Postgres, Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn edge_cases_on_mariadb() {
    edge_cases_pass(Kind::Mariadb, Kind::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn edge_cases_on_sqlite() {
    edge_cases_pass(Kind::Sqlite, Kind::Sqlite).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn edge_cases_between_engines() {
    edge_cases_pass(Kind::Mariadb, Kind::Postgres).await;
    edge_cases_pass(Kind::Postgres, Kind::Mariadb).await;
    edge_cases_pass(Kind::Postgres, Kind::Sqlite).await;
    edge_cases_pass(Kind::Sqlite, Kind::Mariadb).await;
}
