//! Tests of type inference when copying from SQLite to another engine. A column's stored values
//! determine its type. A mismatched value causes an error unless the user has accepted the
//! conversion, so no value changes silently.

use common::base::error_code::Code;
use common::plan::data_loss::{Loss, PossibleLoss};
use common::plan::objects::omission_script::OmissionScript;
use common::schema::{
    CanonicalType, Catalog, CellForm, EndpointFacts, Engine, InspectedTable, KeySample, StoredForm,
    TableSchema,
};
use connector_base::{ReadRequest, Result, RowSource};
use connector_sqlite::SqliteConnector;

use super::support::*;

const POSTGRES_TARGET: &str = "postgres://u@h/d";

fn find_table<'a>(tables: &'a [TableSchema], name: &str) -> &'a TableSchema {
    let mut tables = tables.iter();
    tables.find(|table| table.name == name).expect("there")
}

/// Reads all rows as text, with NULL shown as `-`, while accepting the given losses for every
/// column.
async fn read_rows(
    source: &SqliteConnector,
    table: &TableSchema,
    accepted: &[Loss],
) -> Result<Vec<String>> {
    let mut plan = plan(table, table, CellForm::Canonical);
    let losses = accepted.iter().map(|loss| PossibleLoss {
        loss: *loss,
        accepted: true,
    });
    let losses: Vec<PossibleLoss> = losses.collect();
    for column in table.copied_columns() {
        plan.columns.push(common::plan::data_loss::ColumnVerdict {
            column: column.name.clone(),
            from: String::new(),
            to: String::new(),
            verdict: common::plan::data_loss::Fidelity::Guarded,
            losses: losses.clone(),
            why: String::new(),
            generated: false,
            unlike: false,
            encoding: None,
            conversion: None,
        });
    }
    let request = ReadRequest::whole_source(&plan);
    let mut reader = source.read(request).await?;
    let mut rows = Vec::new();
    while let Some(batch) = reader.next().await? {
        let cells: Vec<String> = batch
            .cells()
            .map(|cell| match cell {
                Some(cell) => String::from_utf8_lossy(cell).into_owned(),
                None => "-".to_owned(),
            })
            .collect();
        rows.extend(cells.chunks(batch.columns()).map(|row| row.join("|")));
    }
    Ok(rows)
}

async fn read_error(source: &SqliteConnector, table: &TableSchema, accepted: &[Loss]) -> String {
    let error = read_rows(source, table, accepted)
        .await
        .expect_err("a value does not match its type");
    assert_eq!(error.failure.code, Code::NotRepresentable);
    format!("{} {}", error.failure.what, error.failure.fixes.join(" "))
}

#[tokio::test(flavor = "multi_thread")]
async fn date_columns_are_typed_by_their_stored_format() {
    let (_keep, from, _) = temp_paths();
    run_script(
        &from,
        "CREATE TABLE d (id INTEGER PRIMARY KEY, iso DATETIME, day DATE, zone TIMESTAMP, t DATETIME,
           unix DATETIME, julian DATE, mixed TIMESTAMP, none DATETIME, flag BOOLEAN, word BOOLEAN);
         INSERT INTO d VALUES
           (1, '2024-02-29 23:59:59.5', '2024-02-29', '2024-02-29T12:00:00+05:30', '2024-01-01T00:00:00',
            1709164800, 2460370.5, '2024-02-29 00:00:00', NULL, 1, 't'),
           (2, '2024-02-29 00:00:00', NULL, '2024-02-29T00:00:00Z', '2024-01-01T00:00:00.5',
            0, 2460371, 1709164800, NULL, 0, 'f');",
    )
    .await;
    let inspection = inspect_for(&from, POSTGRES_TARGET).await;
    let d = find_table(&inspection.tables, "d");
    let kinds: Vec<&CanonicalType> = d.columns.iter().map(|column| &column.canonical).collect();
    let text = CanonicalType::Text { max_chars: None };
    let int = CanonicalType::Int {
        bits: 64,
        unsigned: false,
    };
    let datetime = CanonicalType::DateTime { fraction: 6 };
    assert_eq!(
        kinds,
        [
            &int,
            &datetime,
            &CanonicalType::Date,
            &text,
            &text,
            &int,
            &CanonicalType::Float64,
            &text,
            &datetime,
            &CanonicalType::Bool,
            &text
        ]
    );
    let forms = [3, 4].map(|index| d.columns[index].stored_as);
    assert_eq!(
        forms,
        [StoredForm::Iso8601, StoredForm::Iso8601Local].map(Some)
    );
    for column in ["unix", "julian", "mixed", "word"] {
        let prefix = format!("d.{column} has values ");
        let found = inspection
            .notes
            .iter()
            .any(|note| note.starts_with(&prefix));
        assert!(found, "{column}: {:?}", inspection.notes);
    }
    let source = connector(&from);
    assert_eq!(
        read_rows(&source, d, &[]).await.expect("read"),
        [
            "1|2024-02-29 23:59:59.5|2024-02-29|2024-02-29T12:00:00+05:30|2024-01-01T00:00:00\
             |1709164800|2460370.5|2024-02-29 00:00:00|-|1|t",
            "2|2024-02-29 00:00:00|-|2024-02-29T00:00:00Z|2024-01-01T00:00:00.5\
             |0|2460371|1709164800|-|0|f"
        ]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn mismatched_value_is_rejected_unless_the_loss_is_accepted() {
    let (_keep, from, _) = temp_paths();
    run_script(
        &from,
        "CREATE TABLE s (k TEXT PRIMARY KEY, i INTEGER, r REAL, b BLOB) WITHOUT ROWID;
         INSERT INTO s VALUES ('it''s', 1, 1.5, x'00'), ('x', 'abc', 'y', 'text');
         CREATE TABLE keyless (t TEXT);
         INSERT INTO keyless VALUES ('ok'), (x'c328'), (CAST(x'c328' AS TEXT));
         CREATE TABLE late (id INTEGER PRIMARY KEY, v VARCHAR(3), p DECIMAL(5,2), at DATETIME(3));
         INSERT INTO late VALUES (1, 'abc', 1.25, '2024-01-01 00:00:00.125');",
    )
    .await;
    let inspection = inspect_for(&from, POSTGRES_TARGET).await;
    let source = connector(&from);
    let s = find_table(&inspection.tables, "s");
    let message = read_error(&source, s, &[]).await;
    for part in [
        "s.i contains a TEXT value (\"abc\") in the row k = \"x\"",
        "(INTEGER)",
        "--accept 'storage-class:s.i'",
    ] {
        assert!(message.contains(part), "{message}");
    }
    assert_eq!(
        read_rows(&source, s, &[Loss::StorageClass])
            .await
            .expect("read"),
        ["it's|1|1.5|\0", "x|0|0.0|text"]
    );
    let keyless = find_table(&inspection.tables, "keyless");
    let message = read_error(&source, keyless, &[]).await;
    assert!(
        message.contains("a BLOB value (x'c328') in the row rowid = 2"),
        "{message}"
    );
    let message = read_error(&source, keyless, &[Loss::StorageClass]).await;
    assert!(
        message.contains("--accept 'invalid-text:keyless.t'"),
        "{message}"
    );
    let both = [Loss::StorageClass, Loss::InvalidText];
    assert_eq!(
        read_rows(&source, keyless, &both).await.expect("read"),
        ["ok", "\u{fffd}(", "\u{fffd}("]
    );
    // For rows written after inspection, the reader enforces the declared limits that SQLite
    // ignores.
    let late = find_table(&inspection.tables, "late");
    assert!(read_rows(&source, late, &[]).await.is_ok());
    for (set, part) in [
        ("v = 'abcd'", "4 characters (the declared maximum is 3)"),
        (
            "v = 'abc', p = 1.255",
            "1.255 (too many digits for DECIMAL(5,2))",
        ),
        (
            "p = 1, at = '2024-01-01 00:00:00.1255'",
            "declared 3 fractional digits",
        ),
        ("at = '2024-01-01 23:59:60'", "23:59:60"),
    ] {
        run_script(&from, &format!("UPDATE late SET {set};")).await;
        let message = read_error(&source, late, &[]).await;
        assert!(
            message.contains(part) && message.contains("row id = 1"),
            "{message}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn declared_limits_are_widened_to_fit_the_values() {
    let (_keep, from, _) = temp_paths();
    run_script(
        &from,
        "CREATE TABLE b (id INTEGER PRIMARY KEY, v VARCHAR(3), p DECIMAL(5,2), n NUMERIC, x, y, u UNKNOWN);
         INSERT INTO b VALUES (1, 'abcdef', 1.255, 1.5, 'text', x'00', 'a'), (2, '', 2, 7, 'x', x'', 5);
         CREATE TABLE nokey (k TEXT PRIMARY KEY, a INT, b INT, UNIQUE (a, b));
         INSERT INTO nokey VALUES (NULL, 1, NULL), (NULL, 1, NULL), ('x', NULL, NULL);
         CREATE TABLE gen (id INTEGER PRIMARY KEY, a INT, g TEXT AS (a || '-x'));
         INSERT INTO gen (id, a) VALUES (1, 2);",
    )
    .await;
    let inspection = inspect_for(&from, POSTGRES_TARGET).await;
    let b = find_table(&inspection.tables, "b");
    let kinds: Vec<&CanonicalType> = b.columns.iter().map(|column| &column.canonical).collect();
    let text = CanonicalType::Text { max_chars: None };
    assert_eq!(
        kinds[1..],
        [
            &text,
            &CanonicalType::Numeric,
            &CanonicalType::Numeric,
            &text,
            &CanonicalType::Bytes { max_len: None },
            &text
        ]
    );
    let source = connector(&from);
    assert_eq!(
        read_rows(&source, b, &[]).await.expect("read"),
        ["1|abcdef|1.255|1.5|text|\0|a", "2||2|7|x||5"]
    );
    let nokey = find_table(&inspection.tables, "nokey");
    assert!(nokey.primary_key.is_empty());
    let index = nokey
        .indexes
        .last()
        .expect("the primary key should become an index");
    assert!(index.unique && index.columns[0].name == "k");
    assert!(read_rows(&source, nokey, &[]).await.is_ok());
    // For other engines, a generated column is read as an ordinary column.
    let mut plain = find_table(&inspection.tables, "gen").clone();
    plain.columns[2].generated = None;
    assert_eq!(
        read_rows(&source, &plain, &[]).await.expect("read"),
        ["1|2|2-x"]
    );
}

/// The edge-case database can be planned for PostgreSQL and MySQL, and every value has a canonical
/// form once the reported losses are accepted.
#[tokio::test(flavor = "multi_thread")]
async fn edge_case_database_can_be_read_for_other_engines() {
    let (_keep, from, _) = temp_paths();
    let script = include_str!("../../../../tests/torture/sqlite_torture.sql");
    run_script(&from, script).await;
    let source = connector(&from);
    for (target, engine) in [
        ("postgres://u@h/d", Engine::Postgres),
        ("mysql://u@h/d", Engine::Mysql),
    ] {
        let inspection = inspect_for(&from, target).await;
        let mut job = spec(&from, target);
        // Exclude the table with an empty column name and a quote in its own name, which other
        // engines cannot represent.
        job.exclude = vec!["we*".into()];
        let is_selected = |table: &&TableSchema| !table.name.starts_with("we");
        let tables: Vec<&TableSchema> = inspection.tables.iter().filter(is_selected).collect();
        let catalog = Catalog {
            source: inspection.facts.clone(),
            target: EndpointFacts {
                archive: None,
                folds_names: false,
                engine,
                version: "10.11.19-MariaDB".into(),
                durable_prepare: true,
                writers_max: 4,
                has_unknown_encoding: false,
                schema: None,
            },
            tables: { tables.iter() }
                .map(|table| InspectedTable {
                    schema: (*table).clone(),
                    key: KeySample::default(),
                })
                .collect(),
            objects: inspection.objects.clone(),
            mark: None,
            log: None,
            there: None,
            notes: Vec::new(),
            servers: None,
            findings: Default::default(),
        };
        let plan = common::plan::build_plan(catalog, &job, 7, 1).expect("a plan");
        let omissions = OmissionScript::from_plan(&plan).omissions;
        assert!(omissions.iter().any(|omission| omission.name == "v_broken"));
        let all = [Loss::StorageClass, Loss::InvalidText, Loss::NumberRange];
        for table in &plan.tables {
            let strict = read_rows(&source, &table.source, &[]).await;
            let has_mismatches = matches!(
                table.source.name.as_str(),
                "strict_t"
                    | "affinity"
                    | "texty"
                    | "wr_comp"
                    | "mixedkey"
                    | "intpk_desc"
                    | "gen"
                    | "dates"
            );
            let name = &table.source.name;
            assert_eq!(strict.is_err(), has_mismatches, "{name}: {strict:?}");
            let read = read_rows(&source, &table.source, &all).await;
            let count = format!("SELECT count(*) || '' FROM \"{name}\"");
            let count = query_column(&from, &count).await.remove(0);
            let rows = read.map(|rows| rows.len().to_string());
            assert_eq!(rows.ok(), Some(count), "{}", table.source.name);
        }
    }
}
