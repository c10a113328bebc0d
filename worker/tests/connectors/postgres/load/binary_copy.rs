//! Tests that the writer encodes text values for binary COPY, and switches to text COPY from the
//! first value that only the server can parse.

use common::plan::LoadSummary;
use common::row::batch::RowBatch;
use common::schema::CellForm;
use connector_base::BulkLoader;

use crate::postgres::support::{
    column, create_metadata, database, new_job_id, plan, server, table, text, txn,
};

/// SQL that creates the extension and user-defined types at the end of [`TYPES`].
const CREATE_TYPES: &str = "CREATE EXTENSION citext; CREATE TYPE mood AS ENUM ('sad', 'glad'); CREATE DOMAIN amount AS \
                    numeric(6,2); CREATE DOMAIN price AS amount CHECK (VALUE > 0)";

const TYPES: [&str; 19] = [
    "integer",
    "boolean",
    "smallint",
    "bigint",
    "numeric(12,3)",
    "real",
    "double precision",
    "date",
    "time(2)",
    "timestamp(3)",
    "timestamptz",
    "uuid",
    "char(4)",
    "varchar(6)",
    "json",
    "jsonb",
    "mood",
    "price",
    "citext",
];

/// A row of ordinary values, a row of special values and another ordinary row. The server rounds
/// some of the values.
const ROWS: [&str; 3] = [
    "1|1|-32768|9223372036854775807|-1234.5675|0.1|1e300|2024-02-29|23:59:59.999999|\
     1999-12-31 23:59:59.9996|0001-01-01 00:00:00|a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11|é|\\N|\
     {\"a\":  1}|{\"a\":  1}|sad|1.005|Ab",
    "2|0|0|-1|NaN|-0|Infinity|infinity|24:00:00|0044-03-15 00:00:00 BC|-infinity|\
     a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11||a\tb\nc|null|[]|glad|0.1|",
    "3|1|7|-7|0.0005|-1.5|5e-324|1970-01-01|00:00:00|2000-01-01 00:00:00|\
     9999-12-31 23:59:59.999999|a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11|abcd||0|\"\"|glad|7|x y",
];

#[tokio::test]
async fn binary_encoding_matches_the_server_text_input() {
    let server = server();
    let target = database(server, "packed");
    let types = || (0..).zip(TYPES);
    let declared: Vec<String> = types().map(|(at, name)| format!("c{at} {name}")).collect();
    let declared = declared.join(", ");
    let ddl =
        format!("{CREATE_TYPES}; CREATE TABLE t ({declared}); CREATE TABLE wanted ({declared})");
    server.sql("packed", &ddl);
    let columns = types().map(|(at, name)| column(&format!("c{at}"), name, text()));
    let plan = plan(&table("t", columns.collect()), CellForm::Canonical);
    let job = new_job_id();
    create_metadata(server, "packed", &job);
    let writer = target.writer(txn(&job, 0, 1), plan).await;
    let mut writer = writer.expect("opened");
    writer.begin(None).await.expect("begun");
    let mut loaded = LoadSummary::default();
    let is_binary = "SELECT query LIKE '%(FORMAT binary)' FROM pg_stat_activity WHERE datname = 'packed' \
                     AND query LIKE 'COPY %'";
    for (row, expected) in ROWS.into_iter().zip(["t", "f", "f"]) {
        let mut batch = RowBatch::new(TYPES.len());
        row.split('|').for_each(|cell| batch.push(cell.as_bytes()));
        writer.load(batch).await.expect("loaded");
        assert_eq!(server.sql("packed", is_binary), expected, "{row}");
        loaded.digest.rows += 1;
        let values = row.replace('|', "', '");
        let insert = format!("SET TimeZone = 'UTC'; INSERT INTO wanted VALUES ('{values}')");
        server.sql("packed", &insert);
    }
    writer.prepare(loaded).await.expect("prepared");
    writer.commit().await.expect("committed");
    let shown = |table: &str| {
        let rows = format!("SELECT string_agg({table}::text, ' ' ORDER BY c0) FROM {table}");
        server.sql("packed", &rows)
    };
    assert_eq!(shown("t"), shown("wanted"));
}
