//! Test values that a target cannot store, grouped by engine pair, with the result of accepting
//! each loss.

use AcceptedResult::{Null, Refused, Value};

/// A value that the target cannot store exactly.
pub struct LossyValue {
    /// The column's type on the source.
    pub declared: &'static str,
    /// A value that the target can store, so that the column also has valid data.
    pub good: &'static str,
    pub bad: &'static str,
    /// The loss code that the error must suggest for `--accept`.
    pub loss: &'static str,
    /// The result once the loss is accepted.
    pub becomes: AcceptedResult,
}

pub enum AcceptedResult {
    Null,
    Value(&'static str),
    /// The value stops the job even if the loss is accepted.
    Refused,
}

const fn lossy(
    declared: &'static str,
    good: &'static str,
    bad: &'static str,
    loss: &'static str,
    becomes: AcceptedResult,
) -> LossyValue {
    LossyValue {
        declared,
        good,
        bad,
        loss,
        becomes,
    }
}

pub const MYSQL_TO_POSTGRES: &[LossyValue] = &[
    lossy("DATE", "'2024-02-29'", "'0000-00-00'", "zero-date", Null),
    lossy("DATE", "'2024-02-29'", "'2024-02-31'", "zero-date", Null),
    lossy(
        "DATETIME(6)",
        "'2024-02-29 01:02:03'",
        "'2024-00-00 00:00:00'",
        "zero-date",
        Null,
    ),
    lossy(
        "TIMESTAMP NULL",
        "'2024-02-29 01:02:03'",
        "'0000-00-00 00:00:00'",
        "zero-date",
        Null,
    ),
    lossy("VARCHAR(20)", "'ab'", "'a\\0b'", "nul-in-text", Value("ab")),
    lossy("LONGTEXT", "''", "'\\0'", "nul-in-text", Value("")),
    lossy("ENUM('a','b')", "'a'", "0", "not-a-member", Null),
];

pub const POSTGRES_TO_MYSQL: &[LossyValue] = &[
    lossy("numeric", "1.5", "'NaN'", "not-a-number", Null),
    lossy("numeric", "1.5", "'-Infinity'", "not-a-number", Null),
    lossy(
        "numeric",
        "0",
        "('0.' || repeat('1', 40))::numeric",
        "number-range",
        Value("0.111111111111111111111111111111"),
    ),
    lossy(
        "numeric",
        "0",
        "(repeat('9', 1000))::numeric",
        "number-range",
        Refused,
    ),
    lossy(
        "numeric(80,40)",
        "0",
        "('0.' || repeat('1', 40))::numeric",
        "number-range",
        Value("0.111111111111111111111111111111"),
    ),
    lossy("double precision", "0.5", "'NaN'", "not-a-number", Null),
    lossy(
        "double precision",
        "0.5",
        "'Infinity'",
        "not-a-number",
        Null,
    ),
    lossy("real", "0.5", "'-Infinity'", "not-a-number", Null),
    lossy("date", "'2024-02-29'", "'infinity'", "date-range", Null),
    lossy(
        "date",
        "'2024-02-29'",
        "'0044-03-15 BC'",
        "date-range",
        Null,
    ),
    lossy(
        "timestamp",
        "'2024-02-29 00:00:00'",
        "'294276-12-31 23:59:59'",
        "date-range",
        Null,
    ),
    lossy(
        "timestamptz",
        "'2024-02-29 00:00:00+00'",
        "'-infinity'",
        "date-range",
        Null,
    ),
];

/// Negative zeros, which MySQL preserves and MariaDB does not.
pub const POSTGRES_TO_MARIADB: &[LossyValue] = &[
    lossy(
        "double precision",
        "0.5",
        "'-0'",
        "negative-zero",
        Value("0"),
    ),
    lossy("real", "0.5", "'-0'", "negative-zero", Value("0")),
];

pub const POSTGRES_TO_SQLITE: &[LossyValue] = &[
    lossy(
        "double precision",
        "0.5",
        "'-0'",
        "negative-zero",
        Value("0"),
    ),
    lossy("numeric(10,2)", "1.5", "'NaN'", "not-a-number", Null),
    lossy("real", "1.5", "'NaN'", "not-a-number", Null),
    lossy(
        "numeric",
        "1.50",
        "0.50000000000000000001",
        "number-range",
        Value("0.5"),
    ),
    lossy("numeric", "0", "1e400", "number-range", Refused),
];

pub const SQLITE_TO_MYSQL: &[LossyValue] = &[
    lossy("INTEGER", "1", "'abc'", "storage-class", Value("0")),
    lossy("INTEGER", "1", "1.5", "storage-class", Value("1")),
    lossy("TEXT", "'a'", "X'00FF'", "storage-class", Refused),
    lossy(
        "NVARCHAR(3)",
        "'abc'",
        "'abcdef'",
        "text-length",
        Value("abc"),
    ),
    lossy(
        "TEXT",
        "'a'",
        "CAST(X'C328' AS TEXT)",
        "invalid-text",
        Value("\u{fffd}("),
    ),
    lossy("REAL", "0.5", "9e999", "not-a-number", Null),
    lossy("REAL", "0.5", "-9e999", "not-a-number", Null),
    lossy("DATE", "'2024-02-29'", "'0000-00-00'", "zero-date", Null),
    lossy("DATE", "'2024-02-29'", "'2023-02-30'", "zero-date", Null),
    lossy(
        "DATETIME",
        "'2024-02-29 00:00:00'",
        "'not a date'",
        "storage-class",
        Null,
    ),
    lossy(
        "DECIMAL(5,2)",
        "123.45",
        "1.005",
        "number-range",
        Value("1.01"),
    ),
    lossy("DECIMAL(5,2)", "123.45", "123456", "number-range", Refused),
];

pub const SQLITE_TO_POSTGRES: &[LossyValue] = &[
    lossy("INTEGER", "1", "'abc'", "storage-class", Value("0")),
    lossy(
        "NVARCHAR(3)",
        "'abc'",
        "'abcdef'",
        "text-length",
        Value("abc"),
    ),
    lossy(
        "TEXT",
        "'a'",
        "CAST(X'610062' AS TEXT)",
        "nul-in-text",
        Value("ab"),
    ),
    lossy(
        "TEXT",
        "'a'",
        "CAST(X'C328' AS TEXT)",
        "invalid-text",
        Value("\u{fffd}("),
    ),
    lossy("DATE", "'2024-02-29'", "'0000-00-00'", "zero-date", Null),
    lossy("DATE", "'2024-02-29'", "'2023-02-30'", "zero-date", Null),
    lossy(
        "DATETIME",
        "'2024-02-29 00:00:00'",
        "'not a date'",
        "storage-class",
        Null,
    ),
    lossy("DECIMAL(5,2)", "123.45", "123456", "number-range", Refused),
];
