//! Tests that five applications keep working after a migration: their queries must give the same
//! results on the source and the target. Three workloads are recorded from frameworks; two are
//! modeled on the definitions of Gitea and Nextcloud.
//!
//! Between servers of the same kind, the whole schema is copied. Otherwise, rows are copied both
//! into tables created by the application's own migrations and into tables created by Sterna. All
//! applications share one database, because starting and finishing a job takes longer than copying
//! their rows.

mod gitea;
mod nextcloud;
mod recorded;
pub mod session;

use crate::archived::archive;
use crate::harness::lab::{Database, Kind, Lab};
use session::{Answer, Session};

use Kind::{Mariadb, Mysql9, Postgres, Sqlite};

/// One statement in the PostgreSQL, MySQL and SQLite dialects, in that order.
type Words = [&'static str; 3];

/// A statement that an application runs, with its expected outcome.
#[derive(Clone, Copy)]
pub enum Step {
    /// A query that must return true.
    Yes(Words),
    Done(Words),
    /// A statement that the database must reject.
    Refused(Words),
}

const APPS: [&App; 2] = [&gitea::APP, &nextcloud::APP];

/// An application whose statements are defined in Rust instead of being recorded.
pub struct App {
    /// DDL of the application's migrations for PostgreSQL, MySQL and SQLite.
    pub schema: [&'static [&'static str]; 3],
    /// Statements that insert the initial rows.
    pub rows: &'static [&'static str],
    pub steps: &'static [Step],
}

/// Uses the same statement for every dialect.
pub const fn all(sql: &'static str) -> Words {
    [sql; 3]
}

fn place(kind: Kind) -> usize {
    match kind {
        Postgres => 0,
        Mariadb | Mysql9 => 1,
        Sqlite => 2,
    }
}

/// Runs the steps in the dialect of the given database and asserts their outcomes.
pub async fn works(steps: &[Step], at: &Database, title: &str) {
    let mut session = Session::open(at).await;
    for step in steps {
        let (words, expected) = match step {
            Step::Yes(words) => (words, Answer::Yes),
            Step::Done(words) => (words, Answer::Done),
            Step::Refused(words) => (words, Answer::Refused),
        };
        let sql = words[place(at.kind)];
        assert_eq!(session.send(sql).await, expected, "{title}: {sql}");
    }
    session.close().await;
}

/// Returns the steps whose SQL is identical in all dialects. The other steps depend on details of
/// the application's own tables, such as booleans stored as integers.
fn common(app: &App) -> Vec<Step> {
    let steps = app.steps.iter();
    let same = |words: &Words| words[0] == words[1] && words[1] == words[2];
    let kept = steps.filter(|step| {
        let (Step::Yes(words) | Step::Done(words) | Step::Refused(words)) = step;
        same(words)
    });
    kept.copied().collect()
}

/// Creates a database and runs the schema migrations of all five applications in it.
async fn migrated(lab: &Lab, kind: Kind, name: &str) -> Database {
    let database = lab.database(kind, name).await;
    recorded::run("schema", &database).await;
    for app in APPS {
        database.exec(app.schema[place(kind)]).await;
    }
    database
}

async fn all_work(at: &Database, title: &str) {
    recorded::works(at, &[], title).await;
    for app in APPS {
        works(app.steps, at, title).await;
    }
}

/// Copies the application database to each of `targets`, then runs the applications against each
/// copy and finally against the source.
async fn moves(from: Kind, targets: &[Kind]) {
    let Some(lab) = Lab::new(&[&[from], targets].concat()).await else {
        return;
    };
    let source = migrated(&lab, from, "src").await;
    recorded::run("rows", &source).await;
    for app in APPS {
        source.exec(app.rows).await;
    }
    for &to in targets {
        let title = format!("{from:?} to {to:?}");
        let made = lab.database(to, "made").await;
        lab.copy(&source, &made, casts(from, to)).await;
        if to == from {
            all_work(&made, &title).await;
            let (kept, restored) = (archive(&lab, from), lab.database(to, "restored").await);
            lab.clone(&source, &kept, &[]).ok().await;
            lab.copy(&kept, &restored, &[]).await;
            all_work(&restored, &format!("{title}, through an archive")).await;
            continue;
        }
        let made_title = format!("{title}, tables made");
        recorded::works(&made, &differences(from, to), &made_title).await;
        for app in APPS {
            works(&common(app), &made, &made_title).await;
        }
        let own = migrated(&lab, to, "own").await;
        let args = [&["--target-mode", "truncate"], needed(from)].concat();
        lab.copy(&source, &own, &args).await;
        all_work(&own, &title).await;
    }
    all_work(&source, "on the source").await;
}

/// Returns the `--cast` options that a user familiar with the applications would pass.
fn casts(from: Kind, to: Kind) -> &'static [&'static str] {
    match (from, to) {
        (Mariadb | Mysql9 | Sqlite, Postgres) => &["--cast", "tinyint(1)=boolean"],
        _ => &[],
    }
}

/// Returns the `--accept` options required to copy into the applications' own tables. Their SQLite
/// schemas store JSON as text.
fn needed(from: Kind) -> &'static [&'static str] {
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
fn differences(from: Kind, to: Kind) -> Vec<&'static str> {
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
    // An ENUM column becomes a text column.
    if from.is_mysql() && to == Sqlite {
        steps.push("laravel: a status that is none");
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
    from_postgres: Postgres, [Postgres, Mariadb, Sqlite];
    from_mariadb: Mariadb, [Postgres, Mariadb, Sqlite];
    from_sqlite: Sqlite, [Postgres, Mariadb, Sqlite];
    from_mysql9: Mysql9, [Postgres, Mariadb, Mysql9, Sqlite];
    postgres_to_mysql9: Postgres, [Mysql9];
    mariadb_to_mysql9: Mariadb, [Mysql9];
    sqlite_to_mysql9: Sqlite, [Mysql9];
}
