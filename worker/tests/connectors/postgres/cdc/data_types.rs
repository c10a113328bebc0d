//! Tests that logical replication and the table reader produce identical values for every type in
//! the edge-case database.

use common::schema::CellForm;
use connector_base::{CdcSource, LogPositions};
use test_support::servers::postgres::PgServer;

use super::{
    Row, establish_start, open_stream, read_table, read_until, row_images, table_plans,
    without_partitions,
};
use crate::postgres::support::{connector, new_job_id};

const EDGE_CASE_SQL: &str = include_str!("../../../../../tests/torture/pg_torture.sql");

/// SQL that deletes, reinserts and updates every row without changing its values, one table at a
/// time. It returns the number of tables for which this succeeded.
const REWRITE_ROWS_SQL: &str = r#"
SET session_replication_role = replica; SET client_min_messages = error; SET TimeZone = 'UTC';
CREATE TEMP TABLE churned (name text);
DO $do$
DECLARE t record; list text; one text; name text;
BEGIN
  FOR t IN SELECT c.oid, n.nspname, c.relname FROM pg_class c JOIN pg_namespace n ON n.oid =
    c.relnamespace WHERE c.relkind = 'r' AND c.relpersistence = 'p' AND n.nspname NOT IN
    ('pg_catalog', 'information_schema') ORDER BY 1
  LOOP
    SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum), min(quote_ident(attname)) FILTER
      (WHERE attidentity <> 'a') INTO list, one FROM pg_attribute WHERE attrelid = t.oid AND attnum >
      0 AND NOT attisdropped AND attgenerated = '';
    name := format('%I.%I', t.nspname, t.relname);
    BEGIN
      EXECUTE format('CREATE TEMP TABLE kept AS SELECT %s FROM ONLY %s', list, name);
      EXECUTE format('DELETE FROM ONLY %s', name);
      IF list IS NULL THEN
        FOR i IN 1 .. (SELECT count(*) FROM kept) LOOP
          EXECUTE format('INSERT INTO %s DEFAULT VALUES', name);
        END LOOP;
      ELSE
        EXECUTE format('INSERT INTO %s (%s) OVERRIDING SYSTEM VALUE SELECT * FROM kept', name, list);
      END IF;
      IF one IS NOT NULL THEN
        EXECUTE format('UPDATE ONLY %s SET %s = %s', name, one, one);
      END IF;
      DROP TABLE kept;
      INSERT INTO churned VALUES (t.nspname || '.' || t.relname);
    EXCEPTION WHEN check_violation THEN NULL;
    END;
  END LOOP;
END $do$;
SELECT count(*) FROM churned;
"#;

/// SQL that sets REPLICA IDENTITY FULL on all tables, so that both row images are complete.
const FULL_IDENTITY_SQL: &str = r#"
SET client_min_messages = error;
DO $do$ DECLARE t record; BEGIN
  FOR t IN SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE
    c.relkind IN ('r', 'p') AND c.relpersistence = 'p' AND n.nspname NOT IN ('pg_catalog',
    'information_schema')
  LOOP EXECUTE format('ALTER TABLE %s REPLICA IDENTITY FULL', t.oid::regclass); END LOOP;
END $do$;
"#;

fn format_row(row: Option<&Row>) -> String {
    let cell = |cell: &Option<Vec<u8>>| {
        let text = cell
            .as_ref()
            .map(|cell| String::from_utf8_lossy(cell).into_owned());
        text.map(|text| text.chars().take(60).collect::<String>())
    };
    let cells = row.map(|row| row.iter().map(cell).collect::<Vec<_>>());
    format!("{cells:?}")
}

/// Describes the first differing row in sorted order, if any.
fn first_difference(found: &[Row], expected: &[Row]) -> Option<String> {
    let (mut found, mut expected) = (found.to_vec(), expected.to_vec());
    found.sort();
    expected.sort();
    if found == expected {
        return None;
    }
    let at = found.iter().zip(&expected).position(|(a, b)| a != b);
    let at = at.unwrap_or(found.len().min(expected.len()));
    let (found, expected) = (format_row(found.get(at)), format_row(expected.get(at)));
    Some(format!("{found}, not {expected}"))
}

async fn assert_stream_matches_reader(form: CellForm) {
    let server = PgServer::start(&[]);
    server.create("s");
    server.sql("s", EDGE_CASE_SQL);
    server.sql("s", FULL_IDENTITY_SQL);
    let url = server.url("s");
    let source = connector(&url);
    let mut tables = table_plans(&source, &url, form).await;
    if form == CellForm::Canonical {
        tables = without_partitions(tables);
    }
    tables.retain(|plan| plan.source.name != "unlog");
    let job = new_job_id();
    let from = establish_start(&source, &job, &tables).await;
    let churned: usize = server.sql("s", REWRITE_ROWS_SQL).parse().expect("a number");
    assert!(churned > 55, "{churned}");
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    let events = read_until(
        open_stream(&source, &job, &tables, &from).await.as_mut(),
        &end,
    )
    .await;
    let sides = row_images(&tables, &events);
    assert!(sides.len() > 50, "{}", sides.len());
    let mut wrong = Vec::new();
    for plan in &tables {
        let name = plan.source.full_name();
        let Some((old, new)) = sides.get(&name) else {
            continue;
        };
        let mut expected = read_table(&source, plan).await;
        // A trigger on another table writes to this table regardless of `session_replication_role`.
        if name == "torture.trg_log" {
            continue;
        }
        // Each row appears once for the delete and insert, and again for the update if the table
        // has an updatable column.
        if old.len() == 2 * expected.len() {
            expected.extend(expected.clone());
        }
        for (side, rows) in [("old", old), ("new", new)] {
            if let Some(rows) = first_difference(rows, &expected) {
                wrong.push(format!("{name} {side}: {rows}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{} tables: {wrong:#?}", wrong.len());
    source.release(&job).await.expect("released");
}

#[tokio::test]
async fn streamed_values_match_the_reader_in_native_form() {
    assert_stream_matches_reader(CellForm::Native).await;
}

#[tokio::test]
async fn streamed_values_match_the_reader_in_canonical_form() {
    assert_stream_matches_reader(CellForm::Canonical).await;
}
