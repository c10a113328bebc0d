//! Migrates real applications to PostgreSQL and back. `migrate.py` runs and judges each migration;
//! these tests provide its databases. Each application is also copied within both of its engines.

use std::path::Path;
use std::time::Duration;

use test_support::network::ports::free_port;
use test_support::processes::sterna_command::Sterna;
use test_support::skip::report_skip;
use test_support::test_env::{Kind, TestEnv};

use super::documented_accounts::clone_and_restore;

const DEADLINE: Duration = Duration::from_secs(2000);

async fn migrate(application: &str, from: Kind) {
    let installed = std::env::var("STERNA_TEST_APPLICATIONS").ok();
    let Some(installed) = installed.filter(|dir| Path::new(dir).join("installed").exists()) else {
        report_skip("the applications are not installed: run `scripts/test --full`");
        return;
    };
    let Some(lab) = TestEnv::new(&[from, Kind::Postgres]).await else {
        return;
    };
    for schema in ["translated", "own"] {
        let source = lab.database(from, application).await;
        let target = lab.database(Kind::Postgres, application).await;
        let driver = test_support::project_file("tests/apps/live/migrate.py");
        let script = format!(
            "exec python3 -B '{driver}' {application} {schema} '{}' '{}' \
             --port {} --installed '{installed}' --directory '{}'",
            source.url,
            target.url,
            free_port(),
            lab.dir.file(schema)
        );
        let driver = Sterna::shell(lab.dir.path(), &script).spawn();
        let finished = driver.finish(DEADLINE).await;
        finished.expect_ok();
        let mut lines = finished.stdout.lines();
        println!(
            "{}",
            lines
                .find(|line| line.contains(" decisions"))
                .expect("a count")
        );
    }
    for kind in [from, Kind::Postgres] {
        copy_installation(&lab, kind, &format!("{installed}/databases/{application}")).await;
    }
}

/// Copies the database that an application's installer created, and that `migrate.py` has cached.
async fn copy_installation(lab: &TestEnv, kind: Kind, cache: &str) {
    let source = lab.database(kind, "installed").await;
    let (engine, _) = source.url.split_once(':').expect("a URL");
    let cached = format!("{cache}.{engine}");
    if kind == Kind::Sqlite {
        std::fs::copy(&cached, &source.name).expect(&cached);
    } else {
        let dump = std::fs::read_to_string(&cached).expect(&cached);
        source.script(&dump).await;
    }
    clone_and_restore(lab, &source).await;
}

macro_rules! migrations {
    ($($name:ident: $application:literal, $from:ident;)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            migrate($application, Kind::$from).await;
        })*
    };
}

migrations! {
    gitea_from_mariadb: "gitea", Mariadb;
    redmine_from_mariadb: "redmine", Mariadb;
    synapse_from_sqlite: "synapse", Sqlite;
    trac_from_sqlite: "trac", Sqlite;
    wagtail_from_mariadb: "wagtail", Mariadb;
    wagtail_from_sqlite: "wagtail", Sqlite;
}
