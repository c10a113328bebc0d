//! Tests how each kind of database object is migrated to each target engine, and generates the
//! tables in docs/reference/objects.md. One object of each kind is created, and the plan must
//! either create or report it. The lists must cover every system catalog of the server.

mod administrative;
mod mysql;
mod postgres;
mod sqlite;

use std::collections::BTreeSet;
use std::fmt::Write;

use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Database, Kind, TestEnv};

/// The handling of an object on one target engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectHandling {
    /// The plan creates the object.
    Created,
    /// The plan reports that the object is not migrated or is converted to something else.
    Reported,
    /// The object is created if both servers are MariaDB or both are MySQL, and reported otherwise.
    SameFlavor,
}

/// Target engines, in the order of the array in [`ObjectKindCase`].
const TARGETS: [(Kind, &str); 4] = [
    (Kind::Postgres, "PostgreSQL"),
    (Kind::Mariadb, "MariaDB"),
    (Kind::Mysql9, "MySQL"),
    (Kind::Sqlite, "SQLite"),
];

/// Shorthand for the object lists.
pub const CREATED: ObjectHandling = ObjectHandling::Created;
pub const REPORTED: ObjectHandling = ObjectHandling::Reported;

/// A kind of object: its catalogs, its description, SQL that creates an example (empty if the
/// server may not support it), the text to search for in the plan, and its handling on each target.
pub type ObjectKindCase = (
    &'static str,
    &'static str,
    &'static str,
    &'static str,
    [ObjectHandling; 4],
);

/// The reason why some catalogs hold no schema objects, and the names of those catalogs.
pub type IgnoredCatalogs = (&'static str, &'static [&'static str]);

/// Creates the objects in `source` and asserts that the plan for each target engine handles them as
/// listed.
async fn assert_plans_handle_objects(env: &TestEnv, source: &Database, objects: &[ObjectKindCase]) {
    let statements: Vec<&str> = objects.iter().map(|object| object.2).collect();
    let statements: Vec<&str> = statements
        .into_iter()
        .filter(|sql| !sql.is_empty())
        .collect();
    match source.kind {
        Kind::Sqlite | Kind::Postgres => source.script(&statements.join(";\n")).await,
        _ => source.exec(&statements).await,
    }
    let mut wrong = Vec::new();
    for (at, (kind, title)) in TARGETS.into_iter().enumerate() {
        if kind == Kind::Mysql9 && env.mysql9.is_none() {
            continue;
        }
        let target = env.database(kind, "tgt").await;
        let mut args = vec!["plan", &source.url, &target.url, "-o", "json"];
        if source.kind == Kind::Postgres && kind != Kind::Postgres {
            args.extend(["--accept", "omitted-rows:contents"]);
        }
        if kind != source.kind {
            args.extend([
                "--accept=omitted-integrity:k_own_check *",
                "--accept=omitted-integrity:k_exclusion *",
                "--accept=omitted-integrity:k_partial *",
                "--accept=changed-results:*",
            ]);
        }
        match (source.kind, kind) {
            (Kind::Postgres, Kind::Postgres) => target.script(postgres::EXTENSION_TABLE).await,
            (Kind::Postgres, _) => args.extend(["--accept", "omitted-rows:k_setting of plpgsql"]),
            _ => {}
        }
        let planned = Sterna::new(env.dir.path(), &args).run().await;
        let plan = planned.json();
        assert_eq!(planned.code, 0, "to {title}: {:#}", plan["problems"]);
        assert_all_kinds_classified(&plan);
        let texts = |keys: &[&str]| -> String {
            let lists = keys.iter().filter_map(|key| plan[*key].as_array());
            let lines = lists.flatten().filter_map(|line| line.as_str());
            lines.collect::<Vec<_>>().join("\n").to_lowercase()
        };
        let (ddl, reported) = (texts(&["ddl"]), texts(&["not_carried", "notes"]));
        for (_, what, sql, word, handlings) in objects {
            let text = match handlings[at] {
                ObjectHandling::Created => &ddl,
                ObjectHandling::SameFlavor if kind == source.kind => &ddl,
                ObjectHandling::Reported | ObjectHandling::SameFlavor => &reported,
            };
            let found = text.contains(&word.to_lowercase());
            if !sql.is_empty() && !found {
                wrong.push(format!(
                    "to {title}: {what} ({word}) is not {:?}",
                    handlings[at]
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Fails if the source has a catalog or a kind of object that the inventory does not classify.
fn assert_all_kinds_classified(plan: &serde_json::Value) {
    let mut unknown = super::inventory::omitted(plan);
    unknown.retain(|item| item.contains(" unknown_kind "));
    assert!(unknown.is_empty(), "{unknown:#?}");
}

/// Asserts that every catalog in `found` appears in one of the two lists.
fn assert_catalogs_covered(
    found: impl IntoIterator<Item = String>,
    objects: &[ObjectKindCase],
    rest: &[IgnoredCatalogs],
) {
    let catalogs = objects.iter().flat_map(|object| object.0.split(", "));
    let known: BTreeSet<&str> = { rest.iter() }
        .flat_map(|(_, catalogs)| catalogs.iter().copied())
        .chain(catalogs)
        .collect();
    let missing: Vec<String> = { found.into_iter() }
        .filter(|catalog| !known.contains(catalog.as_str()))
        .collect();
    assert!(
        missing.is_empty(),
        "the object lists do not cover these catalogs: {}",
        missing.join(", ")
    );
}

#[test]
fn objects_reference_page_is_up_to_date() {
    const PAGE: &str = "docs/reference/objects.md";
    const BEGIN: &str = "<!-- written by tests/schema/object_kinds/mod.rs -->\n";
    let page =
        std::fs::read_to_string(test_support::project_file(PAGE)).expect("the page should exist");
    let (before, _) = page
        .split_once(BEGIN)
        .expect("the page should contain the marker for generated tables");
    let mut expected = format!("{before}{BEGIN}");
    for (title, objects) in [
        ("PostgreSQL", postgres::OBJECTS),
        ("MySQL and MariaDB", mysql::OBJECTS),
        ("SQLite", sqlite::OBJECTS),
    ] {
        let targets = TARGETS.map(|(_, title)| format!("to {title}")).join(" | ");
        let _ = writeln!(
            expected,
            "\n## From {title}\n\n| Object | {targets} |\n|---|---|---|---|---|"
        );
        for (_, what, _, _, handlings) in objects {
            let handlings = handlings.map(|handling| match handling {
                ObjectHandling::Created => "created",
                ObjectHandling::Reported => "reported",
                ObjectHandling::SameFlavor => "same flavor",
            });
            let _ = writeln!(expected, "| {what} | {} |", handlings.join(" | "));
        }
    }
    if std::env::var_os("UPDATE").is_some() {
        return std::fs::write(test_support::project_file(PAGE), expected).expect("written");
    }
    assert_eq!(page, expected, "run this test with UPDATE=1");
}
