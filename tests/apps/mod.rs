//! Tests that five applications keep working after a migration: their queries must give the same
//! results on the source and the target. Three workloads are recorded from frameworks; two are
//! modeled on the definitions of Gitea and Nextcloud.
//!
//! Between engines, rows are copied both into tables created by the application's own migrations and
//! into tables created by Sterna. All applications share one database, because starting and finishing
//! a job takes longer than copying their rows.

pub(crate) mod app_session;
mod decisions;
mod documented_accounts;
mod gitea;
mod live;
mod nextcloud;
mod recorded_frameworks;
mod within_one_engine;

use Kind::{Mariadb, Mysql9, Postgres, Sqlite};
use test_support::test_env::{ACCEPT_CASE, Database, Kind, TestEnv};

use self::app_session::{AppSession, StatementOutcome};

/// One statement in the PostgreSQL, MySQL and SQLite dialects, in that order.
type SqlByDialect = [&'static str; 3];

/// A statement that an application runs, with its expected outcome.
#[derive(Clone, Copy)]
pub enum AppStep {
    /// A query that must return true.
    Yes(SqlByDialect),
    Done(SqlByDialect),
    /// A statement that the database must reject.
    Refused(SqlByDialect),
}

const APPS: [&App; 2] = [&gitea::APP, &nextcloud::APP];

/// An application whose statements are defined in Rust instead of being recorded.
pub struct App {
    /// DDL of the application's migrations for PostgreSQL, MySQL and SQLite.
    pub schema: [&'static [&'static str]; 3],
    /// Statements that insert the initial rows.
    pub rows: &'static [&'static str],
    pub steps: &'static [AppStep],
}

/// Uses the same statement for every dialect.
pub const fn portable_sql(sql: &'static str) -> SqlByDialect {
    [sql; 3]
}

fn dialect_index(kind: Kind) -> usize {
    match kind {
        Postgres => 0,
        Mariadb | Mysql9 => 1,
        Sqlite => 2,
    }
}

/// Runs the steps in the dialect of the given database and asserts their outcomes.
pub async fn assert_steps(steps: &[AppStep], at: &Database, title: &str) {
    let mut session = AppSession::open(at).await;
    for step in steps {
        let (words, expected) = match step {
            AppStep::Yes(words) => (words, StatementOutcome::Yes),
            AppStep::Done(words) => (words, StatementOutcome::Done),
            AppStep::Refused(words) => (words, StatementOutcome::Refused),
        };
        let sql = words[dialect_index(at.kind)];
        assert_eq!(session.execute(sql).await, expected, "{title}: {sql}");
    }
    session.close().await;
}

/// Returns the steps whose SQL is identical in all dialects. The other steps depend on details of
/// the application's own tables, such as booleans stored as integers.
fn portable_steps(app: &App) -> Vec<AppStep> {
    let steps = app.steps.iter();
    let same = |sql: &SqlByDialect| sql[0] == sql[1] && sql[1] == sql[2];
    let portable = steps.filter(|step| {
        let (AppStep::Yes(sql) | AppStep::Done(sql) | AppStep::Refused(sql)) = step;
        same(sql)
    });
    portable.copied().collect()
}

/// Creates a database and runs the schema migrations of all five applications in it.
async fn create_app_database(lab: &TestEnv, kind: Kind, name: &str) -> Database {
    let database = lab.database(kind, name).await;
    recorded_frameworks::run_section("schema", &database).await;
    for app in APPS {
        database.exec(app.schema[dialect_index(kind)]).await;
    }
    database
}

/// Creates a database with the tables and the initial rows of all five applications.
async fn create_source(lab: &TestEnv, kind: Kind) -> Database {
    let source = create_app_database(lab, kind, "src").await;
    recorded_frameworks::run_section("rows", &source).await;
    for app in APPS {
        source.exec(app.rows).await;
    }
    source
}

async fn assert_all_apps_work(at: &Database, title: &str) {
    recorded_frameworks::assert_recorded_steps(at, &[], title).await;
    for app in APPS {
        assert_steps(app.steps, at, title).await;
    }
}

/// Copies the application database to each of `targets`, then runs the applications against each
/// copy and finally against the source.
async fn moves(from: Kind, targets: &[Kind]) {
    let Some(lab) = TestEnv::new(&[&[from], targets].concat()).await else {
        return;
    };
    let source = create_source(&lab, from).await;
    for &to in targets {
        let title = format!("{from:?} to {to:?}");
        let created = lab.database(to, "made").await;
        let args = [
            cast_args(from, to),
            lost_constraint_args(from),
            shortened_key_args(from, to),
        ]
        .concat();
        lab.copy(&source, &created, &args).await;
        let created_title = format!("{title}, tables made");
        recorded_frameworks::assert_recorded_steps(
            &created,
            &expected_differences(from, to),
            &created_title,
        )
        .await;
        for app in APPS {
            assert_steps(&portable_steps(app), &created, &created_title).await;
        }
        let own = create_app_database(&lab, to, "own").await;
        let args = [
            &["--target-mode", "truncate", ACCEPT_CASE],
            accept_args(from),
            lost_constraint_args(from),
        ];
        lab.copy(&source, &own, &args.concat()).await;
        assert_all_apps_work(&own, &title).await;
    }
    assert_all_apps_work(&source, "on the source").await;
}

/// Returns the `--cast` options that a user familiar with the applications would pass.
fn cast_args(from: Kind, to: Kind) -> &'static [&'static str] {
    match (from, to) {
        (Mariadb | Mysql9 | Sqlite, Postgres) => &["--cast", "tinyint(1)=boolean"],
        _ => &[],
    }
}

/// Returns the `--accept` options for constraints that are not translated. On SQLite, Django checks its
/// JSON text with `JSON_VALID`.
fn lost_constraint_args(from: Kind) -> &'static [&'static str] {
    match from {
        Sqlite => &["--accept=omitted-integrity:on shop_order"],
        _ => &[],
    }
}

/// Returns the `--accept` options for the primary keys that have no length in the source's schema.
fn shortened_key_args(from: Kind, to: Kind) -> &'static [&'static str] {
    match (from, to) {
        (Postgres | Sqlite, Mariadb | Mysql9) => &[
            "--accept=changed-results:ar_internal_metadata.key",
            "--accept=changed-results:schema_migrations.version",
            "--accept=changed-results:external_login_user.external_id",
            "--accept=changed-results:lv_sessions.id",
        ],
        _ => &[],
    }
}

/// Returns the `--accept` options required to copy into the applications' own tables. Their SQLite
/// schemas store JSON as text.
fn accept_args(from: Kind) -> &'static [&'static str] {
    match from {
        Sqlite => &[
            "--accept=type-cast:shop_order.extra",
            "--accept=type-cast:lv_articles.options",
        ],
        _ => &[],
    }
}

/// Returns the recorded steps that depend on the application's own tables and have a different
/// outcome on tables created by Sterna.
fn expected_differences(from: Kind, to: Kind) -> Vec<&'static str> {
    let mut steps = Vec::new();
    // The frameworks rely on MySQL's case-insensitive collation, but Sterna chooses a binary
    // collation.
    if to.is_mysql() && !from.is_mysql() {
        steps.push("django: a name without case");
        steps.push("rails: an address without case");
        steps.push("laravel: a name without case");
    }
    // On engines without a UUID type, Django stores 32 hexadecimal digits without dashes.
    let has_uuids = |kind| matches!(kind, Postgres | Mariadb);
    if has_uuids(from) != has_uuids(to) {
        steps.push("django: a UUID");
    }
    // Django's operators require `jsonb`; Laravel's require at least `json`.
    if to == Postgres {
        steps.push("django: a key in JSON");
    }
    if (from, to) == (Sqlite, Postgres) {
        steps.push("laravel: a key in JSON");
    }
    steps
}

macro_rules! moves {
    ($($name:ident: $from:ident, $targets:expr;)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            moves($from, &$targets).await;
        })*
    };
}

// Pairs that need MySQL 9 are separate tests, so that the others can run without it.
moves! {
    from_postgres: Postgres, [Mariadb, Sqlite];
    from_mariadb: Mariadb, [Postgres, Sqlite];
    from_sqlite: Sqlite, [Postgres, Mariadb];
    from_mysql9: Mysql9, [Postgres, Mariadb, Sqlite];
    postgres_to_mysql9: Postgres, [Mysql9];
    mariadb_to_mysql9: Mariadb, [Mysql9];
    sqlite_to_mysql9: Sqlite, [Mysql9];
}
