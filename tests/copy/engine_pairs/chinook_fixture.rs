//! A music store fixture with the eleven tables and relations of the Chinook sample database and
//! generated rows. Three more tables cover common migration problems: no key, a unique key with
//! NULLs, and a generated column. The schema is defined once and rendered for each engine.

use FixtureType::{Big, Bool, Bytes, Chars, Date, Dec, Int, Moment, Real, Text};
use test_support::test_env::{Database, Kind};

use crate::apps::app_session::{AppSession, StatementOutcome};

/// An engine-independent column type.
#[derive(Clone, Copy, Debug)]
enum FixtureType {
    Int,
    Big,
    Bool,
    Chars(u32),
    Text,
    Dec(u32, u32),
    Real,
    Date,
    Moment,
    Bytes,
}

/// A value to insert.
#[derive(Clone, Debug)]
enum FixtureValue {
    Null,
    /// An unquoted literal, such as a number.
    Plain(String),
    Text(String),
    Bytes(Vec<u8>),
}

struct FixtureTable {
    name: &'static str,
    columns: &'static [(&'static str, FixtureType)],
    /// Key constraints that follow the column list. Double quotes are replaced with the engine's
    /// identifier quotes.
    keys: &'static str,
}

const TABLES: &[FixtureTable] = &[
    FixtureTable {
        name: "Artist",
        columns: &[("ArtistId", Int), ("Name", Chars(120))],
        keys: r#"PRIMARY KEY ("ArtistId")"#,
    },
    FixtureTable {
        name: "Album",
        columns: &[("AlbumId", Int), ("Title", Chars(160)), ("ArtistId", Int)],
        keys: r#"PRIMARY KEY ("AlbumId"), FOREIGN KEY ("ArtistId") REFERENCES "Artist" ("ArtistId")"#,
    },
    FixtureTable {
        name: "Genre",
        columns: &[("GenreId", Int), ("Name", Chars(120))],
        keys: r#"PRIMARY KEY ("GenreId")"#,
    },
    FixtureTable {
        name: "MediaType",
        columns: &[("MediaTypeId", Int), ("Name", Chars(120))],
        keys: r#"PRIMARY KEY ("MediaTypeId")"#,
    },
    FixtureTable {
        name: "Track",
        columns: &[
            ("TrackId", Int),
            ("Name", Chars(200)),
            ("AlbumId", Int),
            ("MediaTypeId", Int),
            ("GenreId", Int),
            ("Composer", Text),
            ("Milliseconds", Int),
            ("Bytes", Big),
            ("UnitPrice", Dec(10, 2)),
            ("Gain", Real),
            ("Cover", Bytes),
            ("Live", Bool),
        ],
        keys: r#"PRIMARY KEY ("TrackId"), FOREIGN KEY ("AlbumId") REFERENCES "Album" ("AlbumId"),
                FOREIGN KEY ("GenreId") REFERENCES "Genre" ("GenreId"),
                FOREIGN KEY ("MediaTypeId") REFERENCES "MediaType" ("MediaTypeId")"#,
    },
    FixtureTable {
        name: "Playlist",
        columns: &[("PlaylistId", Int), ("Name", Chars(120))],
        keys: r#"PRIMARY KEY ("PlaylistId")"#,
    },
    FixtureTable {
        name: "PlaylistTrack",
        columns: &[("PlaylistId", Int), ("TrackId", Int)],
        keys: r#"PRIMARY KEY ("PlaylistId", "TrackId"),
                FOREIGN KEY ("PlaylistId") REFERENCES "Playlist" ("PlaylistId"),
                FOREIGN KEY ("TrackId") REFERENCES "Track" ("TrackId")"#,
    },
    FixtureTable {
        name: "Employee",
        columns: &[
            ("EmployeeId", Int),
            ("LastName", Chars(20)),
            ("ReportsTo", Int),
            ("BirthDate", Date),
            ("HireDate", Moment),
        ],
        keys: r#"PRIMARY KEY ("EmployeeId"),
                FOREIGN KEY ("ReportsTo") REFERENCES "Employee" ("EmployeeId")"#,
    },
    FixtureTable {
        name: "Customer",
        columns: &[
            ("CustomerId", Int),
            ("FirstName", Chars(40)),
            ("Address", Chars(70)),
            ("SupportRepId", Int),
        ],
        keys: r#"PRIMARY KEY ("CustomerId"),
                FOREIGN KEY ("SupportRepId") REFERENCES "Employee" ("EmployeeId")"#,
    },
    FixtureTable {
        name: "Invoice",
        columns: &[
            ("InvoiceId", Big),
            ("CustomerId", Int),
            ("InvoiceDate", Moment),
            ("Total", Dec(10, 2)),
        ],
        keys: r#"PRIMARY KEY ("InvoiceId"),
                FOREIGN KEY ("CustomerId") REFERENCES "Customer" ("CustomerId")"#,
    },
    FixtureTable {
        name: "InvoiceLine",
        columns: &[
            ("InvoiceLineId", Big),
            ("InvoiceId", Big),
            ("TrackId", Int),
            ("UnitPrice", Dec(10, 2)),
            ("Quantity", Int),
        ],
        keys: r#"PRIMARY KEY ("InvoiceLineId"),
                FOREIGN KEY ("InvoiceId") REFERENCES "Invoice" ("InvoiceId"),
                FOREIGN KEY ("TrackId") REFERENCES "Track" ("TrackId")"#,
    },
    FixtureTable {
        name: "plays",
        columns: &[("track", Int), ("at", Moment), ("device", Chars(20))],
        keys: "",
    },
    FixtureTable {
        name: "coupon",
        columns: &[("code", Chars(20)), ("region", Int), ("percent", Dec(4, 1))],
        keys: r#"UNIQUE ("code", "region")"#,
    },
];

/// Queries that must return true. Sums are rounded because SQLite adds floating-point numbers.
const QUERIES: &[&str] = &[
    r#"SELECT round(sum("Total"), 2) = 84227.22 FROM "Invoice""#,
    r#"SELECT round(sum(l."UnitPrice" * "Quantity"), 2) = 214.92 FROM "InvoiceLine" l JOIN "Track" USING ("TrackId")
       JOIN "Album" USING ("AlbumId") JOIN "Artist" a USING ("ArtistId") WHERE a."Name" = 'Motörhead'"#,
    r#"SELECT "CustomerId" = 59 FROM "Invoice" GROUP BY "CustomerId" ORDER BY sum("Total") DESC LIMIT 1"#,
    // If the totals were compared as text, 99.99 would be the largest.
    r#"SELECT max("Total") = 407.88 FROM "Invoice""#,
    r#"SELECT count(*) = 30 FROM "Invoice" WHERE "InvoiceDate" >= '2024-02-10' AND "InvoiceDate" < '2024-02-20'"#,
    r#"SELECT "InvoiceId" = 1000000007 FROM "Invoice" WHERE "InvoiceDate" = '1999-02-02 01:07:01'"#,
    r#"SELECT count(*) = 2 FROM "Employee" e JOIN "Employee" boss ON boss."EmployeeId" = e."ReportsTo"
       WHERE boss."BirthDate" = '1942-12-31'"#,
    r#"SELECT count(*) = 88 FROM "Track" LEFT JOIN "Album" USING ("AlbumId") WHERE "Title" IS NULL"#,
];

/// Asserts that every query in [`QUERIES`] returns true.
pub async fn assert_queries(at: &Database, title: &str) {
    let mut session = AppSession::open(at).await;
    for question in QUERIES {
        let sql = convert_quotes(at.kind, question);
        assert_eq!(
            session.execute(&sql).await,
            StatementOutcome::Yes,
            "{title}: {sql}"
        );
    }
    session.close().await;
}

/// Returns the names of the fixture's tables.
pub fn table_names() -> Vec<&'static str> {
    let plain = TABLES.iter().map(|shape| shape.name);
    plain.chain(["rounded"]).collect()
}

/// Creates and populates the fixture's tables in an empty database.
pub async fn populate(database: &Database) {
    let kind = database.kind;
    let mut statements = Vec::new();
    for shape in TABLES {
        let columns = shape
            .columns
            .iter()
            .map(|(name, ty)| format!("\"{name}\" {}", sql_type(kind, *ty)));
        let mut parts: Vec<String> = columns.collect();
        if !shape.keys.is_empty() {
            parts.push(shape.keys.to_owned());
        }
        let create = format!("CREATE TABLE \"{}\" ({})", shape.name, parts.join(", "));
        statements.push(convert_quotes(kind, &create));
        for rows in generate_rows(shape.name).chunks(200) {
            let rows: Vec<String> = rows.iter().map(|row| row_literal(kind, row)).collect();
            let insert = convert_quotes(kind, &format!("INSERT INTO \"{}\" VALUES ", shape.name));
            statements.push(format!("{insert}{}", rows.join(", ")));
        }
    }
    let generated = r#"CREATE TABLE "rounded" ("id" INTEGER PRIMARY KEY, "n" INTEGER,
                     "twice" INTEGER GENERATED ALWAYS AS ("n" * 2) STORED)"#;
    statements.push(convert_quotes(kind, generated));
    let fill = r#"INSERT INTO "rounded" ("id", "n") VALUES (1, 21), (2, NULL), (3, -4)"#;
    statements.push(convert_quotes(kind, fill));
    database.exec(&statements).await;
}

fn convert_quotes(kind: Kind, sql: &str) -> String {
    if kind.is_mysql() {
        sql.replace('"', "`")
    } else {
        sql.to_owned()
    }
}

fn sql_type(kind: Kind, ty: FixtureType) -> String {
    let postgres = kind == Kind::Postgres;
    let sqlite = kind == Kind::Sqlite;
    match ty {
        FixtureType::Int => "INTEGER".into(),
        FixtureType::Big => "BIGINT".into(),
        FixtureType::Bool if kind.is_mysql() => "TINYINT(1)".into(),
        FixtureType::Bool => "BOOLEAN".into(),
        FixtureType::Chars(n) if sqlite => format!("NVARCHAR({n})"),
        FixtureType::Chars(n) if kind.is_mysql() => format!("VARCHAR({n}) COLLATE utf8mb4_bin"),
        FixtureType::Chars(n) => format!("VARCHAR({n})"),
        FixtureType::Text => "TEXT".into(),
        FixtureType::Dec(p, s) => format!("NUMERIC({p},{s})"),
        FixtureType::Real if sqlite => "REAL".into(),
        FixtureType::Real => "DOUBLE PRECISION".into(),
        FixtureType::Date => "DATE".into(),
        FixtureType::Moment if postgres => "TIMESTAMP".into(),
        FixtureType::Moment if sqlite => "DATETIME".into(),
        FixtureType::Moment => "DATETIME(6)".into(),
        FixtureType::Bytes if postgres => "BYTEA".into(),
        FixtureType::Bytes => "BLOB".into(),
    }
}

fn row_literal(kind: Kind, row: &[FixtureValue]) -> String {
    let cells: Vec<String> = row.iter().map(|value| literal(kind, value)).collect();
    format!("({})", cells.join(", "))
}

fn literal(kind: Kind, value: &FixtureValue) -> String {
    match value {
        FixtureValue::Null => "NULL".into(),
        FixtureValue::Plain(text) => text.clone(),
        FixtureValue::Text(text) => test_support::data::sql_literal::text(kind, text),
        FixtureValue::Bytes(bytes) => test_support::data::sql_literal::bytes(kind, bytes),
    }
}

fn int(n: i64) -> FixtureValue {
    FixtureValue::Plain(n.to_string())
}

fn text(text: impl Into<String>) -> FixtureValue {
    FixtureValue::Text(text.into())
}

/// Formats a number of hundredths as a decimal with two fractional digits.
fn price(hundredths: i64) -> FixtureValue {
    FixtureValue::Plain(format!("{}.{:02}", hundredths / 100, hundredths % 100))
}

const NAMES: &[&str] = &[
    "AC/DC",
    "Sigur Rós",
    "Motörhead",
    "椎名林檎",
    "Мумий Тролль",
    "🐦 & the 'Terns'",
    "back\\slash \\N \\.",
    "tab\there\nand there",
    "",
    "NULL",
    "שלום",
    "a  ",
];

fn name(i: i64) -> FixtureValue {
    match i % 13 {
        12 => FixtureValue::Null,
        n => text(format!(
            "{}{}",
            NAMES[n as usize],
            if i < 13 {
                String::new()
            } else {
                format!(" {i}")
            }
        )),
    }
}

fn timestamp(i: i64) -> FixtureValue {
    let (day, hour, minute) = (1 + i % 28, i % 24, i * 7 % 60);
    let year = [1970, 1999, 2000, 2024, 2037][(i % 5) as usize];
    text(format!(
        "{year}-02-{day:02} {hour:02}:{minute:02}:{:02}",
        i % 60
    ))
}

fn generate_rows(table: &str) -> Vec<Vec<FixtureValue>> {
    let many = |n: i64, row: &dyn Fn(i64) -> Vec<FixtureValue>| (1..=n).map(row).collect();
    let numbered =
        |n: i64| -> Vec<Vec<FixtureValue>> { (1..=n).map(|i| vec![int(i), name(i)]).collect() };
    match table {
        "Artist" => numbered(60),
        "Genre" => numbered(25),
        "MediaType" => numbered(5),
        "Playlist" => numbered(18),
        "Album" => many(120, &|i| {
            vec![
                int(i),
                text(format!("{} {i}", NAMES[i as usize % 12])),
                int(1 + i % 60),
            ]
        }),
        "Track" => many(1500, &track_row),
        "PlaylistTrack" => many(1800, &|i| vec![int(1 + i % 18), int(1 + i * 7 % 1500)])
            .into_iter()
            .take(1500)
            .collect(),
        "Employee" => many(8, &employee_row),
        "Customer" => many(59, &|i| {
            vec![
                int(i),
                text(NAMES[i as usize % 12]),
                name(i + 6),
                int(1 + i % 8),
            ]
        }),
        "Invoice" => many(412, &|i| {
            vec![
                int(i * 1_000_000_007),
                int(1 + i % 59),
                timestamp(i),
                price(i * 99),
            ]
        }),
        "InvoiceLine" => many(2240, &|i| {
            let invoice = int((1 + i % 412) * 1_000_000_007);
            vec![
                int(i),
                invoice,
                int(1 + i % 1500),
                price(99 + i % 2 * 100),
                int(1 + i % 3),
            ]
        }),
        "plays" => many(300, &|i| {
            vec![int(i % 10), timestamp(i % 10), name(i % 4 + 11)]
        }),
        "coupon" => many(40, &coupon_row),
        other => panic!("no rows are defined for table {other}"),
    }
}

fn employee_row(i: i64) -> Vec<FixtureValue> {
    let boss = if i == 1 {
        FixtureValue::Null
    } else {
        int(i / 2)
    };
    let birth = text(format!("19{}-12-31", 40 + i));
    vec![
        int(i),
        text(format!("Ødegård {i}")),
        boss,
        birth,
        timestamp(i),
    ]
}

fn coupon_row(i: i64) -> Vec<FixtureValue> {
    let code = if i % 3 == 0 {
        FixtureValue::Null
    } else {
        text(format!("c{i}"))
    };
    let region = if i % 4 == 0 {
        FixtureValue::Null
    } else {
        int(i)
    };
    vec![code, region, FixtureValue::Plain(format!("{}.5", i % 100))]
}

fn track_row(i: i64) -> Vec<FixtureValue> {
    let none = |cond: bool, value: FixtureValue| if cond { FixtureValue::Null } else { value };
    let cover: Vec<u8> = (0..i % 40).map(|k| (k * 37 + i) as u8).collect();
    vec![
        int(i),
        text(format!("Track {i} {}", NAMES[i as usize % 12])),
        none(i % 17 == 0, int(1 + i % 120)),
        int(1 + i % 5),
        none(i % 11 == 0, int(1 + i % 25)),
        name(i),
        int(i * 1009 % 5_000_000),
        none(i % 19 == 0, int(i * 3_037_000_493)),
        price(i % 300),
        none(
            i % 5 == 0,
            FixtureValue::Plain(format!("{:e}", 1.0 / (i as f64) - 0.001)),
        ),
        none(i % 7 == 0, FixtureValue::Bytes(cover)),
        none(
            i % 9 == 0,
            FixtureValue::Plain(if i % 2 == 0 { "TRUE" } else { "FALSE" }.into()),
        ),
    ]
}
