//! Applications go on with a copy: the schemas of five, and their queries, which source and target answer alike.
//! Three are `recorded` from their frameworks; two are written by hand, after Gitea's and Nextcloud's definitions.
//! To a server of the same kind the whole schema is copied; to another one rows go into the tables that each
//! application's own migrations made there, and into tables of Sterna's making.
//! All share one database, as a copy's beginning and end take longer than their rows.

mod gitea;
mod nextcloud;
mod recorded;
pub mod session;

use crate::archived::archive;
use crate::harness::lab::{Database, Kind, Lab};
use session::{Answer, Session};

use Kind::{Mariadb, Mysql9, Postgres, Sqlite};

/// In PostgreSQL's, MySQL's and SQLite's words.
type Words = [&'static str; 3];

/// Something that an application does.
#[derive(Clone, Copy)]
pub enum Step {
    /// A question whose answer is yes.
    Yes(Words),
    Done(Words),
    /// The database refuses it.
    Refused(Words),
}

const APPS: [&App; 2] = [&gitea::APP, &nextcloud::APP];

/// One that is written by hand.
pub struct App {
    /// What its migrations run.
    pub schema: [&'static [&'static str]; 3],
    /// What it has written so far.
    pub rows: &'static [&'static str],
    pub steps: &'static [Step],
}

/// The same words for all.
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

/// Asks and does all that is said in `at`'s words.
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

/// The steps that all engines are told in the same words: others rely on what only an application's own
/// tables have, as a boolean that is a number.
fn common(app: &App) -> Vec<Step> {
    let steps = app.steps.iter();
    let same = |words: &Words| words[0] == words[1] && words[1] == words[2];
    let kept = steps.filter(|step| {
        let (Step::Yes(words) | Step::Done(words) | Step::Refused(words)) = step;
        same(words)
    });
    kept.copied().collect()
}

/// A database in which all five have run their migrations.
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

/// Copies the applications' database to each of `targets`, and goes on with each copy, then with the source.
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

/// What a user who knows the application says of its types.
fn casts(from: Kind, to: Kind) -> &'static [&'static str] {
    match (from, to) {
        (Mariadb | Mysql9 | Sqlite, Postgres) => &["--cast", "tinyint(1)=boolean"],
        _ => &[],
    }
}

/// Without these a copy into the applications' own tables is refused: JSON is a text in their SQLite files.
fn needed(from: Kind) -> &'static [&'static str] {
    match from {
        Sqlite => &[
            "--accept=type-cast:shop_order.extra",
            "--accept=type-cast:lv_articles.options",
        ],
        _ => &[],
    }
}

/// The recorded steps that need the application's own tables, and end otherwise in those of Sterna's making.
fn differences(from: Kind, to: Kind) -> Vec<&'static str> {
    let mut steps = Vec::new();
    // The frameworks leave it to MySQL's collation, and ours compares bytes.
    if to.is_mysql() && !from.is_mysql() {
        steps.push("django: a name without case");
        steps.push("rails: an address without case");
        steps.push("laravel: a name without case");
    }
    // Django writes 32 digits without dashes where there is no such type.
    let has_uuids = |kind| matches!(kind, Postgres | Mariadb);
    if has_uuids(from) != has_uuids(to) {
        steps.push("django: a UUID");
    }
    // Django's operators want `jsonb`, Laravel's at least `json`.
    if to == Postgres {
        steps.push("django: a key in JSON");
    }
    if (from, to) == (Sqlite, Postgres) {
        steps.push("laravel: a key in JSON");
    }
    // An ENUM becomes a text.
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

// What needs MySQL 9 stands apart, so that the rest runs without it.
moves! {
    from_postgres: Postgres, [Postgres, Mariadb, Sqlite];
    from_mariadb: Mariadb, [Postgres, Mariadb, Sqlite];
    from_sqlite: Sqlite, [Postgres, Mariadb, Sqlite];
    from_mysql9: Mysql9, [Postgres, Mariadb, Mysql9, Sqlite];
    postgres_to_mysql9: Postgres, [Mysql9];
    mariadb_to_mysql9: Mariadb, [Mysql9];
    sqlite_to_mysql9: Sqlite, [Mysql9];
}
