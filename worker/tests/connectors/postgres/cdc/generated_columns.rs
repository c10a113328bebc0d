//! Tests of CDC for generated columns, which PostgreSQL does not stream before version 18. Other
//! engines receive them as ordinary columns with the source's values.

use common::base::id::TableNo;
use common::schema::CellForm;
use connector_base::api::change_stream_and_applier::{ChangeEvent, DdlEffect};
use connector_base::{CdcSource, FetchRequest, LogPositions};

use super::{
    batch_rows, cdc_server, establish_start, format_events, open_stream, read_table, read_until,
    row_images, table_plans,
};
use crate::postgres::support::{connector, new_job_id};

/// A table whose generated columns use implicit casts, collations, and user-defined types and
/// functions.
const TABLE: &str = r#"
CREATE TYPE mood AS ENUM ('sad', 'ok');
CREATE FUNCTION twice(n int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT n * 2';
CREATE TABLE t (next bigint GENERATED ALWAYS AS (n + 1) STORED, id int PRIMARY KEY, n int, f real,
  m mood, c char(4), "Odd ""name" text COLLATE "C", b bytea, at timestamptz, y bit(3),
  price numeric(6, 2) GENERATED ALWAYS AS (n / 3.0) STORED,
  ok boolean GENERATED ALWAYS AS (m = 'ok') STORED,
  wide char(9) GENERATED ALWAYS AS (c || '!') STORED,
  before boolean GENERATED ALWAYS AS ("Odd ""name" < 'a') STORED,
  double int GENERATED ALWAYS AS (twice(n)) STORED,
  half real GENERATED ALWAYS AS (f / 2) STORED,
  bytes bytea GENERATED ALWAYS AS (b || '\x00ff') STORED,
  bits bit(3) GENERATED ALWAYS AS (~ y) STORED,
  day timestamp GENERATED ALWAYS AS (at AT TIME ZONE 'UTC') STORED,
  one int NOT NULL GENERATED ALWAYS AS (1) STORED);
ALTER TABLE t REPLICA IDENTITY FULL;
"#;
const CHANGES: &str = r#"
INSERT INTO t (id, n, f, m, c, "Odd ""name", b, at, y) VALUES
  (1, 1, 0.1, 'ok', 'a', 'B', '\x5c', '2024-02-29 23:00+05:30', '101'),
  (2, 10, 1e-20, 'sad', 'it''s', E'b\\é\n', '', '0044-03-15 BC', '000');
INSERT INTO t (id) VALUES (3);
UPDATE t SET n = 7 WHERE id = 1;
UPDATE t SET id = 9, m = 'ok' WHERE id = 2;
"#;

#[tokio::test]
async fn streamed_generated_columns_match_the_source() {
    let server = cdc_server();
    server.create("generated");
    server.sql("generated", TABLE);
    let source = connector(&server.url("generated"));
    let tables = table_plans(&source, &server.url("generated"), CellForm::Canonical).await;
    let job = new_job_id();
    let from = establish_start(&source, &job, &tables).await;
    server.sql("generated", CHANGES);
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    let events = read_until(
        open_stream(&source, &job, &tables, &from).await.as_mut(),
        &end,
    )
    .await;
    let (old, mut new) = row_images(&tables, &events)
        .remove("t")
        .expect("the table should have changes");
    for old_row in &old {
        let at = new.iter().position(|row| row == old_row);
        new.remove(at.expect("each old row image should equal an earlier new row image"));
    }
    let mut source_rows = read_table(&source, &tables[0]).await;
    source_rows.sort();
    new.sort();
    assert_eq!(new, source_rows);
    assert_eq!((old.len(), source_rows.len()), (2, 3));
    source.release(&job).await.expect("released");
}

/// Returns whether the server includes generated columns in logical replication.
fn streams_generated_columns() -> bool {
    let is_new = "SELECT current_setting('server_version_num') >= '180000'";
    cdc_server().sql("postgres", is_new) == "t"
}

/// The expression comes from the current catalog, but the row in the WAL has the earlier column
/// names.
#[tokio::test]
async fn renamed_input_column_is_reported_as_drift() {
    if streams_generated_columns() {
        return;
    }
    let server = cdc_server();
    server.create("renamed_input");
    let table =
        "CREATE TABLE t (id int PRIMARY KEY, n int, next int GENERATED ALWAYS AS (n + 1) STORED)";
    server.sql("renamed_input", table);
    let url = server.url("renamed_input");
    let source = connector(&url);
    let tables = table_plans(&source, &url, CellForm::Canonical).await;
    let job = new_job_id();
    let from = establish_start(&source, &job, &tables).await;
    let mut stream = open_stream(&source, &job, &tables, &from).await;
    let changes = "INSERT INTO t VALUES (1, 1); ALTER TABLE t RENAME n TO m";
    server.sql("renamed_input", changes);
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    let events = read_until(stream.as_mut(), &end).await;
    let Some(ChangeEvent::Drift(drift)) = events.last() else {
        panic!("{events:?}");
    };
    assert_eq!(
        (&drift.tables[..], drift.effect),
        (&[TableNo(0)][..], DdlEffect::Rows)
    );
    assert!(
        !events
            .iter()
            .any(|event| matches!(event, ChangeEvent::Rows(_)))
    );
    drop(stream);
    source.release(&job).await.expect("released");
}

/// If an update changes one input of a generated column and omits another as an unchanged TOAST
/// value, the result must be fetched from the source.
#[tokio::test]
async fn uncomputable_generated_value_is_marked_unknown() {
    if streams_generated_columns() {
        return;
    }
    let server = cdc_server();
    server.create("untold");
    server.sql(
        "untold",
        "CREATE TABLE t (id int PRIMARY KEY, n int, body text, size int GENERATED ALWAYS AS \
         (length(body)) STORED, next int GENERATED ALWAYS AS (n + 1) STORED, mix text GENERATED \
         ALWAYS AS (n::text || left(body, 2)) STORED); ALTER TABLE t ALTER body SET STORAGE EXTERNAL; \
         INSERT INTO t VALUES (1, 1, repeat('xy', 5000))",
    );
    let source = connector(&server.url("untold"));
    let tables = table_plans(&source, &server.url("untold"), CellForm::Canonical).await;
    let job = new_job_id();
    let from = establish_start(&source, &job, &tables).await;
    server.sql("untold", "UPDATE t SET n = 5");
    let end = source
        .log_end()
        .await
        .expect("the end position should be readable");
    let events = read_until(
        open_stream(&source, &job, &tables, &from).await.as_mut(),
        &end,
    )
    .await;
    let rendered = format_events(&tables, &events);
    let update = "t: update key 1|NULL|NULL|NULL|NULL|NULL -> 1|5|NULL|NULL|6|NULL";
    assert_eq!(rendered, [update, "commit"]);
    let Some(ChangeEvent::Rows(batch)) = events
        .iter()
        .find(|event| matches!(event, ChangeEvent::Rows(_)))
    else {
        panic!("{events:?}");
    };
    assert_eq!(batch.unchanged, [(1, 2), (1, 3), (1, 5)]);
    assert_eq!(batch.unknown, [(1, 5)]);
    let mut keys = common::row::batch::RowBatch::new(1);
    keys.push(b"1");
    let request = FetchRequest {
        table: tables[0].clone(),
        no: TableNo(0),
        keys,
    };
    let held = source.open_lookup_snapshot().await.expect("held");
    let fetched = held.expect("a snapshot").fetch(request).await;
    let row = batch_rows(&fetched.expect("fetched")).remove(0);
    assert_eq!(row[5].as_deref(), Some(&b"5xy"[..]));
    source.release(&job).await.expect("released");
}
