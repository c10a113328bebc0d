//! Test values that a target cannot store, grouped by engine pair, with the result of accepting
//! each loss.

/// A value that the target cannot store exactly.
pub struct Planted {
    /// The column's type at the source.
    pub declared: &'static str,
    /// A value that the target can store, so that the column also has valid data.
    pub good: &'static str,
    pub bad: &'static str,
    /// The loss code that the error must suggest for `--accept`.
    pub loss: &'static str,
    /// The result once the loss is accepted.
    pub becomes: Becomes,
}

pub enum Becomes {
    Null,
    Value(&'static str),
    /// The value stops the job even if the loss is accepted.
    Refused,
}

use Becomes::{Null, Refused, Value};

const fn planted(
    declared: &'static str,
    good: &'static str,
    bad: &'static str,
    loss: &'static str,
    becomes: Becomes,
) -> Planted {
    Planted {
        declared,
        good,
        bad,
        loss,
        becomes,
    }
}

pub const MYSQL_TO_POSTGRES: &[Planted] = &[
    planted("DATE", "'2024-02-29'", "'0000-00-00'", "zero-date", Null),
    planted("DATE", "'2024-02-29'", "'2024-02-31'", "zero-date", Null),
    planted(
        "DATETIME(6)",
        "'2024-02-29 01:02:03'",
        "'2024-00-00 00:00:00'",
        "zero-date",
        Null,
    ),
    planted(
        "TIMESTAMP NULL",
        "'2024-02-29 01:02:03'",
        "'0000-00-00 00:00:00'",
        "zero-date",
        Null,
    ),
    planted("VARCHAR(20)", "'ab'", "'a\\0b'", "nul-in-text", Value("ab")),
    planted("LONGTEXT", "''", "'\\0'", "nul-in-text", Value("")),
    planted("ENUM('a','b')", "'a'", "0", "not-a-member", Null),
];

pub const POSTGRES_TO_MYSQL: &[Planted] = &[
    planted("numeric", "1.5", "'NaN'", "not-a-number", Null),
    planted("numeric", "1.5", "'-Infinity'", "not-a-number", Null),
    planted(
        "numeric",
        "0",
        "('0.' || repeat('1', 40))::numeric",
        "number-range",
        Value("0.111111111111111111111111111111"),
    ),
    planted(
        "numeric",
        "0",
        "(repeat('9', 1000))::numeric",
        "number-range",
        Refused,
    ),
    planted(
        "numeric(80,40)",
        "0",
        "('0.' || repeat('1', 40))::numeric",
        "number-range",
        Value("0.111111111111111111111111111111"),
    ),
    planted("double precision", "0.5", "'NaN'", "not-a-number", Null),
    planted(
        "double precision",
        "0.5",
        "'Infinity'",
        "not-a-number",
        Null,
    ),
    planted("real", "0.5", "'-Infinity'", "not-a-number", Null),
    planted("date", "'2024-02-29'", "'infinity'", "date-range", Null),
    planted(
        "date",
        "'2024-02-29'",
        "'0044-03-15 BC'",
        "date-range",
        Null,
    ),
    planted(
        "timestamp",
        "'2024-02-29 00:00:00'",
        "'294276-12-31 23:59:59'",
        "date-range",
        Null,
    ),
    planted(
        "timestamptz",
        "'2024-02-29 00:00:00+00'",
        "'-infinity'",
        "date-range",
        Null,
    ),
];

/// Negative zeros, which MySQL preserves and MariaDB does not.
pub const POSTGRES_TO_MARIADB: &[Planted] = &[
    planted(
        "double precision",
        "0.5",
        "'-0'",
        "negative-zero",
        Value("0"),
    ),
    planted("real", "0.5", "'-0'", "negative-zero", Value("0")),
];

pub const POSTGRES_TO_SQLITE: &[Planted] = &[
    planted(
        "double precision",
        "0.5",
        "'-0'",
        "negative-zero",
        Value("0"),
    ),
    planted("numeric(10,2)", "1.5", "'NaN'", "not-a-number", Null),
    planted("real", "1.5", "'NaN'", "not-a-number", Null),
];

pub const SQLITE_TO_MYSQL: &[Planted] = &[
    planted("INTEGER", "1", "'abc'", "storage-class", Value("0")),
    planted("INTEGER", "1", "1.5", "storage-class", Value("1")),
    planted("TEXT", "'a'", "X'00FF'", "storage-class", Refused),
    planted(
        "NVARCHAR(3)",
        "'abc'",
        "'abcdef'",
        "text-length",
        Value("abc"),
    ),
    planted(
        "TEXT",
        "'a'",
        "CAST(X'C328' AS TEXT)",
        "invalid-text",
        Value("\u{fffd}("),
    ),
    planted("REAL", "0.5", "9e999", "not-a-number", Null),
    planted("REAL", "0.5", "-9e999", "not-a-number", Null),
    planted("DATE", "'2024-02-29'", "'0000-00-00'", "zero-date", Null),
    planted("DATE", "'2024-02-29'", "'2023-02-30'", "zero-date", Null),
    planted(
        "DATETIME",
        "'2024-02-29 00:00:00'",
        "'not a date'",
        "storage-class",
        Null,
    ),
    planted(
        "DECIMAL(5,2)",
        "123.45",
        "1.005",
        "number-range",
        Value("1.01"),
    ),
    planted("DECIMAL(5,2)", "123.45", "123456", "number-range", Refused),
];

pub const SQLITE_TO_POSTGRES: &[Planted] = &[
    planted("INTEGER", "1", "'abc'", "storage-class", Value("0")),
    planted(
        "NVARCHAR(3)",
        "'abc'",
        "'abcdef'",
        "text-length",
        Value("abc"),
    ),
    planted(
        "TEXT",
        "'a'",
        "CAST(X'610062' AS TEXT)",
        "nul-in-text",
        Value("ab"),
    ),
    planted(
        "TEXT",
        "'a'",
        "CAST(X'C328' AS TEXT)",
        "invalid-text",
        Value("\u{fffd}("),
    ),
    planted("DATE", "'2024-02-29'", "'0000-00-00'", "zero-date", Null),
    planted("DATE", "'2024-02-29'", "'2023-02-30'", "zero-date", Null),
    planted(
        "DATETIME",
        "'2024-02-29 00:00:00'",
        "'not a date'",
        "storage-class",
        Null,
    ),
    planted("DECIMAL(5,2)", "123.45", "123456", "number-range", Refused),
];
