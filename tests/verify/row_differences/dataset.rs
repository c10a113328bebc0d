//! Source data for the mutation test: one table per category of value, with each engine's column
//! types and functions that compute every row.

use test_support::test_env::Kind;

use crate::verify::report_matching::TestValue;

/// Number of rows in each value-type table.
pub const ROWS: u32 = 60;
/// Number of rows in the table that is split into ranges. Its keys are 3, 6, 9 and so on.
pub const MANY: u32 = 3_000;
/// Number of duplicates of each row in the keyless table.
pub const COPIES: u32 = 3;
/// Id of the rows that contain NULLs.
pub const NULL_ROW: u32 = 50;
/// Id of the rows that contain empty values.
pub const EMPTY_ROW: u32 = 51;

pub const TABLES: &[&str] = &[
    "num", "txt", "bin", "day", "doc", "pair", "bag", "many", "void", "lone",
];

struct ColumnTypes {
    big: &'static str,
    decimal: &'static str,
    double: &'static str,
    float: &'static str,
    bool: &'static str,
    /// Text type whose collation ignores case, accents and trailing spaces, as far as the engine
    /// supports that.
    loose: &'static str,
    exact: &'static str,
    bytes: &'static str,
    moment: &'static str,
    instant: &'static str,
    json: &'static str,
    uuid: &'static str,
}

const MARIADB: ColumnTypes = ColumnTypes {
    big: "BIGINT",
    decimal: "DECIMAL(65,30)",
    double: "DOUBLE",
    float: "FLOAT",
    bool: "BOOLEAN",
    loose: "VARCHAR(200) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci",
    exact: "VARCHAR(200) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin",
    bytes: "LONGBLOB",
    moment: "DATETIME(6)",
    instant: "TIMESTAMP(6) NULL",
    json: "JSON",
    uuid: "UUID",
};

const MYSQL9: ColumnTypes = ColumnTypes {
    uuid: "CHAR(36)",
    ..MARIADB
};

const POSTGRES: ColumnTypes = ColumnTypes {
    big: "BIGINT",
    decimal: "NUMERIC(65,30)",
    double: "DOUBLE PRECISION",
    float: "REAL",
    bool: "BOOLEAN",
    loose: "VARCHAR(200)",
    exact: "TEXT",
    bytes: "BYTEA",
    moment: "TIMESTAMP(6)",
    instant: "TIMESTAMPTZ(6)",
    json: "JSON",
    uuid: "UUID",
};

const SQLITE: ColumnTypes = ColumnTypes {
    big: "BIGINT",
    // SQLite stores numbers with at most double precision.
    decimal: "TEXT",
    double: "DOUBLE",
    float: "REAL",
    bool: "INTEGER",
    loose: "VARCHAR(200) COLLATE NOCASE",
    exact: "TEXT",
    bytes: "BLOB",
    moment: "DATETIME",
    instant: "TEXT",
    json: "TEXT",
    uuid: "TEXT",
};

fn types(kind: Kind) -> &'static ColumnTypes {
    match kind {
        Kind::Mariadb => &MARIADB,
        Kind::Mysql9 => &MYSQL9,
        Kind::Postgres => &POSTGRES,
        Kind::Sqlite => &SQLITE,
    }
}

/// Returns the statements that create and fill the source.
pub fn statements(kind: Kind) -> Vec<String> {
    let mut all = create_tables(kind);
    let insert = |table: &str, rows: Vec<Vec<TestValue>>| {
        let rows: Vec<String> = rows.iter().map(|row| sql_tuple(kind, row)).collect();
        format!("INSERT INTO {table} VALUES {}", rows.join(", "))
    };
    let keyed = |row: fn(u32) -> Vec<TestValue>| (1..=ROWS).map(row).collect::<Vec<_>>();
    all.push(insert("num", keyed(num_row)));
    all.push(insert("txt", keyed(txt_row)));
    all.push(insert("bin", keyed(bin_row)));
    all.push(insert("day", keyed(day_row)));
    all.push(insert("doc", keyed(doc_row)));
    all.push(insert("pair", keyed(pair_row)));
    let copies = (0..COPIES).flat_map(|_| 1..=ROWS).map(bag_row);
    all.push(insert("bag", copies.collect()));
    all.push(insert(
        "many",
        (1..=MANY).map(|n| many_row(n * 3)).collect(),
    ));
    all.push(insert(
        "lone",
        vec![vec![TestValue::number(7), TestValue::text("alone")]],
    ));
    match kind {
        // Size estimates come from the server's statistics.
        Kind::Mariadb | Kind::Mysql9 => all.push("ANALYZE TABLE many".to_owned()),
        Kind::Postgres => all.push("ANALYZE".to_owned()),
        Kind::Sqlite => {}
    }
    all
}

fn create_tables(kind: Kind) -> Vec<String> {
    let t = types(kind);
    let (big, decimal, double, float, bool) = (t.big, t.decimal, t.double, t.float, t.bool);
    let (loose, exact, bytes) = (t.loose, t.exact, t.bytes);
    let (timestamp, instant, json, uuid) = (t.moment, t.instant, t.json, t.uuid);
    // Key columns are declared the same way on every engine.
    vec![
        format!(
            "CREATE TABLE num (id INTEGER PRIMARY KEY, big {big}, dec_ {decimal}, dbl {double}, \
             flt {float}, yes {bool})"
        ),
        format!(
            "CREATE TABLE txt (id INTEGER PRIMARY KEY, loose {loose}, exact_ {exact}, \
             code VARCHAR(40) NOT NULL UNIQUE)"
        ),
        format!("CREATE TABLE bin (id INTEGER PRIMARY KEY, b {bytes}, long_ {bytes})"),
        format!("CREATE TABLE day (id INTEGER PRIMARY KEY, d DATE, m {timestamp}, i {instant})"),
        format!("CREATE TABLE doc (id INTEGER PRIMARY KEY, j {json}, u {uuid})"),
        "CREATE TABLE pair (a VARCHAR(40) NOT NULL, n INTEGER NOT NULL, v VARCHAR(40), \
         PRIMARY KEY (a, n))"
            .to_owned(),
        format!("CREATE TABLE bag (x INTEGER, y VARCHAR(40), f {double})"),
        "CREATE TABLE many (id INTEGER PRIMARY KEY, v VARCHAR(60) NOT NULL)".to_owned(),
        "CREATE TABLE void (id INTEGER PRIMARY KEY, v VARCHAR(40))".to_owned(),
        "CREATE TABLE lone (id INTEGER PRIMARY KEY, v VARCHAR(40))".to_owned(),
    ]
}

/// Formats a row as a SQL tuple, such as `(1, 'x')`.
pub fn sql_tuple(kind: Kind, row: &[TestValue]) -> String {
    let cells: Vec<String> = row.iter().map(|value| value.literal(kind)).collect();
    format!("({})", cells.join(", "))
}

fn or_null(id: u32, value: TestValue) -> TestValue {
    if id == NULL_ROW {
        TestValue::Null
    } else {
        value
    }
}

/// Returns a decimal with 31 integer digits and 30 fractional digits, the last of which is not 0.
pub fn decimal(id: u32) -> String {
    format!(
        "{}234567890123456789012345678901.{:030}",
        1 + id % 9,
        id * 10 + 1
    )
}

pub fn double(id: u32) -> f64 {
    f64::from(id) * 0.1
}

pub fn float(id: u32) -> f32 {
    id as f32 / 8.0
}

pub fn num_row(id: u32) -> Vec<TestValue> {
    vec![
        TestValue::number(id),
        or_null(id, TestValue::number(i64::from(id) * 1_000_003)),
        or_null(id, TestValue::Number(decimal(id))),
        // One value is zero, to test its sign.
        or_null(
            id,
            TestValue::Double(if id == EMPTY_ROW { 0.0 } else { double(id) }),
        ),
        or_null(id, TestValue::Float(float(id))),
        or_null(id, TestValue::Bool(id % 2 == 1)),
    ]
}

pub fn text_value(id: u32) -> TestValue {
    match id {
        NULL_ROW => TestValue::Null,
        EMPTY_ROW => TestValue::text(""),
        _ => TestValue::text(format!("the text {id}")),
    }
}

pub fn txt_row(id: u32) -> Vec<TestValue> {
    let code = TestValue::text(format!("code-{id:04}"));
    vec![TestValue::number(id), text_value(id), text_value(id), code]
}

pub fn blob(id: u32) -> Vec<u8> {
    match id {
        EMPTY_ROW => Vec::new(),
        _ => vec![0, 255, id as u8, 39, 92, 10, 0],
    }
}

/// Returns a binary value that is longer than a report displays.
pub fn long_blob(id: u32) -> Vec<u8> {
    (0..5_000u32).map(|at| (at * 7 + id) as u8).collect()
}

pub fn bin_row(id: u32) -> Vec<TestValue> {
    vec![
        TestValue::number(id),
        or_null(id, TestValue::Bytes(blob(id))),
        or_null(id, TestValue::Long(long_blob(id))),
    ]
}

pub fn timestamp_text(id: u32) -> String {
    format!("2024-03-{:02} {:02}:30:15.250001", 1 + id % 28, 2 + id % 20)
}

pub fn day_row(id: u32) -> Vec<TestValue> {
    let date = format!("2023-12-{:02}", 1 + id % 28);
    vec![
        TestValue::number(id),
        or_null(id, TestValue::Moment(date)),
        or_null(id, TestValue::Moment(timestamp_text(id))),
        or_null(id, TestValue::Instant(timestamp_text(id))),
    ]
}

pub fn document(id: u32) -> String {
    format!(r#"{{"number": {id}, "list": [1, 2, {id}], "text": "x {id}"}}"#)
}

pub fn uuid(id: u32) -> String {
    format!("0190b2c3-d4e5-7f60-8123-4567890a{id:04x}")
}

pub fn doc_row(id: u32) -> Vec<TestValue> {
    vec![
        TestValue::number(id),
        or_null(id, TestValue::Json(document(id))),
        or_null(id, TestValue::text(uuid(id))),
    ]
}

/// Returns a composite key. Six rows share each value of the first column.
pub fn pair_key(id: u32) -> Vec<TestValue> {
    vec![
        TestValue::text(format!("key {}", id % 10)),
        TestValue::number(id),
    ]
}

pub fn pair_row(id: u32) -> Vec<TestValue> {
    let mut row = pair_key(id);
    row.push(text_value(id));
    row
}

pub fn bag_row(id: u32) -> Vec<TestValue> {
    vec![
        or_null(id, TestValue::number(id)),
        text_value(id),
        TestValue::Double(double(id)),
    ]
}

pub fn many_row(id: u32) -> Vec<TestValue> {
    vec![
        TestValue::number(id),
        TestValue::text(format!("a row under {id:010}")),
    ]
}
