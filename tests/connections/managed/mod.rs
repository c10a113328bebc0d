//! Migrations from `check` to failback between two private servers whose account `administrator`
//! imitates that of a managed service. No test contacts a provider.

use serde_json::Value;
use test_support::oracle::row_diff;
use test_support::processes::sterna_command::{Sterna, TestDir, clone};
use test_support::servers::mysql9::Mysql9;
use test_support::servers::postgres::PgServer;
use test_support::skip::report_skip;
use test_support::test_env::{Database, Kind, mysql_exec};

use crate::cutover::fixture::CutoverFixture;

const WRITES: &[&str] = &[
    "INSERT INTO customer (name) VALUES ('Ada'), ('Grace')",
    "INSERT INTO orders (customer) SELECT id FROM customer",
    "INSERT INTO audit VALUES (0)",
    "DELETE FROM customer WHERE name = 'Grace'",
    "UPDATE customer SET name = concat(name, '.')",
];

/// The warning for a target that cannot receive changes once it has its keys and triggers.
const ACTIVE_TRIGGERS: &str = "replication-role";

/// A source and a target, with the URLs of their superusers.
struct Imitation([Database; 2]);

fn shop(kind: Kind, url: String) -> Database {
    let name = "shop".to_owned();
    Database { kind, url, name }
}

impl Imitation {
    /// Uses PostgreSQL 18, where CREATEROLE does not let an account join the provider's roles.
    fn postgres(script: &str) -> Option<(Imitation, [PgServer; 2])> {
        let Some(bin) = std::env::var_os("STERNA_TEST_POSTGRES_18") else {
            report_skip("STERNA_TEST_POSTGRES_18 is not set");
            return None;
        };
        let servers = [(); 2].map(|()| {
            let server =
                PgServer::start_binaries_with(bin.as_ref(), &["max_prepared_transactions=0"]);
            server.create("shop");
            server.sql("shop", script);
            server
        });
        let schema = concat!("SET ROLE administrator;", include_str!("shop_postgres.sql"));
        servers[0].sql("shop", schema);
        let sides = servers
            .each_ref()
            .map(|server| shop(Kind::Postgres, server.url("shop")));
        Some((Imitation(sides), servers))
    }

    async fn mysql(script: &str) -> Option<(Imitation, [Mysql9; 2])> {
        let servers = [Mysql9::start()?, Mysql9::start()?];
        let url = |server: &Mysql9| format!("mysql://root@127.0.0.1:{}/", server.port);
        for server in &servers {
            mysql_exec(&url(server), &["CREATE DATABASE shop"]).await;
        }
        let sides = servers
            .each_ref()
            .map(|server| shop(Kind::Mysql9, url(server) + "shop"));
        sides[0].script(include_str!("shop_mysql.sql")).await;
        for side in &sides {
            side.script(script).await;
        }
        Some((Imitation(sides), servers))
    }

    fn administrators(&self) -> [Database; 2] {
        self.0.each_ref().map(|side| {
            let url = side.url.replace("root@", "postgres@");
            shop(side.kind, url.replace("postgres@", "administrator@"))
        })
    }

    /// Asserts that `check` passes with at least these warnings.
    async fn check(&self, options: &[&str], warnings: &[&str]) {
        let (dir, [source, target]) = (TestDir::new(), self.administrators());
        let command = Sterna::new(dir.path(), &["check", &source.url, &target.url]);
        let command = command.args(&["--follow", "-o", "json"]).args(options);
        let report = command.ok().await.json();
        let checks = report["checks"].as_array().expect("a list");
        for name in warnings {
            let is_it = |check: &Value| check["name"] == *name && check["verdict"] == "warning";
            assert!(checks.iter().any(is_it), "{name}: {report:#}");
        }
    }

    async fn migrate_and_fail_back(&self, options: &[&str], warnings: &[&str]) {
        let [source, target] = self.administrators();
        let options = [options, &["--grants"]].concat();
        source.exec(WRITES).await;
        self.check(&options, warnings).await;
        let urls = (source.url.as_str(), target.url.as_str());
        let job = CutoverFixture::start_with(TestDir::new(), urls, "", &[], &options).await;
        source.exec(WRITES).await;
        if source.kind.is_mysql() {
            let trust = "SET GLOBAL log_bin_trust_function_creators = 1";
            let refused = job.run(&["cutover", "--dry-run"]).await;
            assert!(
                refused.code != 0 && refused.stdout.contains(trust),
                "{refused}"
            );
            for side in &self.0 {
                side.exec(&[trust]).await;
            }
        }
        job.switch("cutover").await;
        target.exec(WRITES).await;
        if warnings.contains(&ACTIVE_TRIGGERS) {
            let failback = ["reverse", "--no-reverse", "--yes", "--wait"];
            job.run(&failback).await.expect_ok();
        } else {
            job.switch("reverse").await;
        }
        job.complete().await;
        if warnings.contains(&"primary-keys") {
            let generated = [
                "SET sql_generate_invisible_primary_key = 0",
                "ALTER TABLE audit DROP COLUMN my_row_id",
            ];
            self.0[1].exec(&generated).await;
        }
        row_diff::assert_same(&self.0[0], &self.0[1], &[]).await;
    }
}

async fn on_postgres(script: &str) {
    if let Some((imitation, _servers)) = Imitation::postgres(script) {
        Box::pin(imitation.migrate_and_fail_back(&[], &[])).await;
    }
}

async fn on_mysql(script: &str, warnings: &[&str]) {
    if let Some((imitation, _servers)) = Imitation::mysql(script).await {
        Box::pin(imitation.migrate_and_fail_back(&[], warnings)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rds_postgres() {
    on_postgres(include_str!("imitations/rds_postgres.sql")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cloud_sql_postgres() {
    on_postgres(include_str!("imitations/cloud_sql_postgres.sql")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn azure_postgres() {
    let Some((imitation, servers)) =
        Imitation::postgres(include_str!("imitations/azure_postgres.sql"))
    else {
        return;
    };
    imitation.check(&[], &["way-back-triggers"]).await;
    let fix = "GRANT SET ON PARAMETER session_replication_role TO administrator";
    servers[0].sql("shop", fix);
    Box::pin(imitation.migrate_and_fail_back(&[], &[ACTIVE_TRIGGERS])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn supabase() {
    let Some((imitation, servers)) = Imitation::postgres(include_str!("imitations/supabase.sql"))
    else {
        return;
    };
    let additions = "INSERT INTO auth.users VALUES (2, 'grace@example.com');
        ALTER TABLE customer ADD login int DEFAULT 2 REFERENCES auth.users, ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON customer TO authenticated USING (login = auth.uid())";
    servers[0].sql("shop", additions);
    let (dir, [source, target]) = (TestDir::new(), imitation.administrators());
    let logins = ["-t", "auth.users", "--target-mode", "truncate"];
    clone(&dir, &source.url, &target.url)
        .args(&logins)
        .ok()
        .await;
    Box::pin(imitation.migrate_and_fail_back(&["-x", "auth.*", "-x", "schema auth"], &[])).await;
    let protection = "SELECT count(*) FROM pg_constraint WHERE confrelid = 'auth.users'::regclass;
        SET ROLE anon; SELECT count(*) FROM customer";
    assert_eq!(servers[1].sql("shop", protection), "1\n0");
}

#[tokio::test(flavor = "multi_thread")]
async fn rds_mysql() {
    on_mysql(include_str!("imitations/rds_mysql.sql"), &["log-retention"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cloud_sql_mysql() {
    on_mysql(include_str!("imitations/cloud_sql_mysql.sql"), &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn azure_mysql() {
    let Some((imitation, _servers)) =
        Imitation::mysql(include_str!("imitations/azure_mysql.sql")).await
    else {
        return;
    };
    Box::pin(imitation.migrate_and_fail_back(&[], &["log-retention", "primary-keys"])).await;
}
