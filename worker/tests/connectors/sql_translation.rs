//! Runs queries on the source and their translations on the target, over data on which the engines
//! disagree. A translation without a caveat must return the same rows.

#[path = "../../../tests/schema/sql_translation/inputs.rs"]
mod inputs;
#[path = "../../../tests/schema/sql_translation/session.rs"]
mod session;

use common::plan::mapping::map_tables;
use common::schema::{CanonicalType, Catalog};
use common::spec::job::{Endpoint, JobSpec};
use common::sql::translate::{ColumnComparison, Relations, TranslatedView, Translator};
use connector_base::shared::connection::secrets::Secrets;
use test_support::test_env::{Database, Kind, TestEnv};
use worker::preflight::plan_preview::preview;

use self::inputs::{QueryGenerator, lines_for};
use self::session::{Rows, Session};

const RANDOM_QUERIES: usize = 150;

/// What a query must give on every target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    /// The same rows, without a caveat.
    Exact,
    /// The same rows, possibly with a caveat.
    Equal,
    /// The same rows, a caveat or a refusal.
    NotWrong,
    Refused,
}

struct Case {
    view: String,
    sql: String,
    expected: Expected,
    rows: Rows,
}

async fn create_views(source: &Database) -> Vec<Case> {
    let (mut generator, count) = QueryGenerator::from_env(source.kind, RANDOM_QUERIES);
    let mut lines = lines_for(source.kind, "queries.txt");
    lines.extend((0..count).map(|_| format!("? {}", generator.generate('Q'))));
    let (mut session, mut cases) = (Session::open(source).await, Vec::new());
    for (number, line) in lines.iter().enumerate() {
        let (expected, sql) = match line.split_at(2) {
            ("= ", sql) => (Expected::Exact, sql),
            ("~ ", sql) => (Expected::Equal, sql),
            ("? ", sql) => (Expected::NotWrong, sql),
            ("! ", sql) => (Expected::Refused, sql),
            _ => panic!("no expectation in {line}"),
        };
        let view = format!("v{number}");
        let created = session.query(&format!("CREATE VIEW {view} AS {sql}")).await;
        match created.and(session.query(&format!("SELECT * FROM {view}")).await) {
            Ok(rows) => cases.push(Case {
                view,
                sql: sql.to_owned(),
                expected,
                rows,
            }),
            // A random query may overflow or divide by zero.
            Err(error) => {
                assert!(number + count >= lines.len(), "{sql}: {error}");
                session
                    .query(&format!("DROP VIEW IF EXISTS {view}"))
                    .await
                    .expect("dropped");
            }
        }
    }
    cases
}

async fn inspect(source: &Database, target: &Database) -> (Catalog, Relations) {
    let spec = JobSpec::new(
        "views",
        Endpoint::new(&source.url),
        Endpoint::new(&target.url),
    );
    let catalog = Box::pin(preview(&spec, &Secrets::default(), 1))
        .await
        .expect("inspected")
        .catalog;
    let tables = Vec::from_iter(catalog.tables.iter().map(|table| &table.schema));
    let mapped = map_tables(&tables, &catalog.source, &catalog.target, &spec).expect("mapped");
    let schema = catalog.source.engine.dialect().default_schema(&source.url);
    let mut relations = Relations::new(schema.as_deref(), None);
    for (table, (mapped, _)) in tables.iter().zip(&mapped.tables) {
        relations.add(table, mapped);
    }
    (catalog, relations)
}

#[derive(Debug, PartialEq, PartialOrd)]
enum Cell {
    Null,
    Text(String),
    Approximate(f64),
}

/// Removes the differences in notation between engines, and sorts the rows.
fn normalize(rows: &Rows, view: &TranslatedView) -> Vec<Vec<Cell>> {
    use CanonicalType as T;
    let cell = |(at, cell): (usize, &Option<String>)| {
        let Some(text) = cell else {
            return Cell::Null;
        };
        Cell::Text(
            match (view.comparisons[at], &view.source_columns[at].canonical) {
                (ColumnComparison::Approximate, _) | (_, T::Float64) => {
                    return Cell::Approximate(text.parse().unwrap_or(f64::MAX));
                }
                (ColumnComparison::UnorderedList, _) => {
                    let mut chars = Vec::from_iter(text.chars());
                    chars.sort_unstable();
                    String::from_iter(chars)
                }
                // A copy removes the padding.
                _ if view.source_columns[at]
                    .native_type
                    .starts_with("character(") =>
                {
                    text.trim_end().to_owned()
                }
                (_, T::Text { .. } | T::Enum { .. }) => text.clone(),
                (_, T::Bool) => text.replace('t', "1").replace('f', "0"),
                _ => match text.trim_end_matches("+00") {
                    text if text.parse() == Ok(0.0) => "0",
                    text if text.contains('.') => text.trim_end_matches('0').trim_end_matches('.'),
                    text => text,
                }
                .to_owned(),
            },
        )
    };
    let mut rows: Vec<Vec<Cell>> = rows
        .iter()
        .map(|row| row.iter().enumerate().map(cell).collect())
        .collect();
    rows.sort_by(|a, b| a.partial_cmp(b).expect("no NaN"));
    rows
}

async fn compare(case: &Case, view: &TranslatedView, target: &mut Session) -> Result<(), String> {
    if case.expected == Expected::Refused
        || (case.expected == Expected::Exact && !view.caveats.is_empty())
    {
        return Err(format!("translated with the caveats {:?}", view.caveats));
    }
    target
        .query(&format!("CREATE VIEW {} AS {}", case.view, view.select))
        .await?;
    if case.expected == Expected::NotWrong && !view.caveats.is_empty() {
        return Ok(());
    }
    let rows = target
        .query(&format!("SELECT * FROM {}", case.view))
        .await?;
    let (expected, found) = (normalize(&case.rows, view), normalize(&rows, view));
    let is_same = |pair| match pair {
        (&Cell::Approximate(a), &Cell::Approximate(b)) => {
            (a - b).abs() <= 1e-10 * a.abs().max(1e-3)
        }
        (a, b) => a == b,
    };
    match expected
        .iter()
        .zip(&found)
        .find(|(a, b)| !a.iter().zip(*b).all(is_same))
    {
        Some((expected, found)) => Err(format!("{expected:?} became {found:?}")),
        None if expected.len() != found.len() => {
            Err(format!("{} rows became {}", expected.len(), found.len()))
        }
        None => Ok(()),
    }
}

async fn assert_no_wrong_translation(from: Kind, targets: &[Kind]) {
    let Some(lab) = TestEnv::new(&[&[from], targets].concat()).await else {
        return;
    };
    let source = lab.database(from, "translated").await;
    source.exec(&lines_for(from, "tables.txt")).await;
    let mut copies = Vec::new();
    for to in targets {
        let target = lab.database(*to, "translated_copy").await;
        let enum_order = "--accept=changed-results:t.mood";
        lab.copy(&source, &target, &[enum_order]).await;
        copies.push(target);
    }
    let (cases, mut failures) = (create_views(&source).await, Vec::new());
    for target in &copies {
        let (catalog, relations) = inspect(&source, target).await;
        let translator = Translator::new((&catalog.source).into(), (&catalog.target).into());
        let (mut session, mut exact) = (Session::open(target).await, 0);
        for case in &cases {
            let object = catalog
                .objects
                .iter()
                .find(|object| object.name == case.view)
                .unwrap_or_else(|| panic!("{} is missing: {:?}", case.view, catalog.notes));
            let create = object
                .statements
                .iter()
                .rfind(|sql| sql.starts_with("CREATE"))
                .expect("a definition");
            let result = match translator.view(create, None, &relations) {
                Ok(view) => {
                    exact += usize::from(view.caveats.is_empty());
                    compare(case, &view, &mut session)
                        .await
                        .map_err(|error| format!("{error}\n  {}", view.select))
                }
                Err(_) if matches!(case.expected, Expected::NotWrong | Expected::Refused) => Ok(()),
                Err(reason) => Err(format!("{reason}\n  {create:?}")),
            };
            failures.extend(
                result
                    .err()
                    .map(|error| format!("{from:?} to {:?}: {}\n  {error}", target.kind, case.sql)),
            );
        }
        println!(
            "{from:?} to {:?}: {exact} of {} without a caveat",
            target.kind,
            cases.len()
        );
        assert!(exact * 3 > cases.len(), "too few queries were compared");
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn from_postgres() {
    assert_no_wrong_translation(Kind::Postgres, &[Kind::Mariadb, Kind::Sqlite]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn from_mariadb() {
    assert_no_wrong_translation(Kind::Mariadb, &[Kind::Postgres, Kind::Sqlite]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn from_sqlite() {
    assert_no_wrong_translation(Kind::Sqlite, &[Kind::Postgres, Kind::Mariadb]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn from_mysql9() {
    assert_no_wrong_translation(Kind::Mysql9, &[Kind::Postgres, Kind::Sqlite]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_to_mysql9() {
    assert_no_wrong_translation(Kind::Postgres, &[Kind::Mysql9]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_to_mysql9() {
    assert_no_wrong_translation(Kind::Sqlite, &[Kind::Mysql9]).await;
}
