//! Recreates the schema of the PostgreSQL edge-case database and compares it with the original.

use test_support::servers::postgres::PgServer;

use super::fixture::SchemaOnlyJob;
use super::pg_dump;

const EDGE_CASE_SQL: &str = include_str!("../../../../../tests/torture/pg_torture.sql");

/// Prefixes of differences that are acceptable. There are currently none.
const EXPECTED_DIFFERENCES: &[&str] = &[];

async fn assert_schema_recreated(schema: &str) {
    let server = PgServer::start(&[]);
    server.create("s");
    server.create("t");
    server.sql("s", EDGE_CASE_SQL);
    let (source, target) = (server.url("s"), server.url("t"));
    let job = SchemaOnlyJob::new(&format!("{source}{schema}"), &format!("{target}{schema}")).await;
    let notes = &job.inspection.notes;
    assert_eq!(notes.len(), 1, "roles: {notes:?}");
    job.create(1).await.expect("created");
    job.create(2).await.expect("created again");
    server.sql("t", &pg_dump::rows(&server, "s"));
    job.finish(1).await.expect("finished");
    job.finish(2).await.expect("finished again");
    server.sql("t", "DROP SCHEMA sterna CASCADE");
    let differences = pg_dump::differences(
        &pg_dump::schema(&server, "s"),
        &pg_dump::schema(&server, "t"),
    );
    let unjustified: Vec<&String> = differences
        .iter()
        .filter(|found| {
            !EXPECTED_DIFFERENCES
                .iter()
                .any(|known| found.starts_with(known))
        })
        .collect();
    assert!(unjustified.is_empty(), "{}", {
        let texts: Vec<&str> = unjustified.iter().map(|text| text.as_str()).collect();
        texts.join("\n")
    });
    assert_eq!(
        pg_dump::sequences(&server, "s"),
        pg_dump::sequences(&server, "t")
    );
}

#[tokio::test]
async fn edge_case_schema_is_recreated_exactly() {
    assert_schema_recreated("").await;
}

#[tokio::test]
async fn default_schema_in_the_url_does_not_change_the_result() {
    assert_schema_recreated("?schema=torture").await;
}

#[tokio::test]
async fn source_and_target_default_schemas_may_differ() {
    let server = PgServer::start(&[]);
    server.create("s");
    server.create("t");
    server.sql("s", EDGE_CASE_SQL);
    let source = format!("{}?schema=torture", server.url("s"));
    let target = format!("{}?schema=Else%20where", server.url("t"));
    let job = SchemaOnlyJob::new(&source, &target).await;
    job.create(1).await.expect("created");
    job.finish(1).await.expect("finished");
    let count = |schema: &str| {
        format!(
            "SELECT relkind, count(*) FROM pg_class WHERE relnamespace = '{schema}'::regnamespace \
             GROUP BY 1 ORDER BY 1"
        )
    };
    let at_target = server.sql("t", &count("\"Else where\""));
    assert_eq!(at_target, server.sql("s", &count("torture")));
    let left = "SELECT count(*) FROM pg_namespace WHERE nspname = 'torture'";
    assert_eq!(server.sql("t", left), "0");
}
