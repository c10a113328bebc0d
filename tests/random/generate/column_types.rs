//! Common column types of each engine, with values that every engine can represent. Randomized runs
//! test the replication of changes; the type and coercion tests cover values that do not fit.

use test_support::test_env::Kind;

use test_support::data::random_values::ValueGenerator::{
    self, Bits, Bytes, Date, Decimal, Float64, Inet6, Instant, Int, Json, Latin, Moment, One, Text,
    Time, Uuid,
};

#[derive(Clone, Copy, Debug)]
pub struct ColumnTypeSpec {
    pub sql: &'static str,
    pub values: ValueGenerator,
    /// Types to which the column can be altered without data loss.
    pub wider: &'static [&'static str],
    /// Whether the type is used only in copies between servers of the same kind.
    pub same_engine_only: bool,
    /// A valid default expression, or an empty string for none.
    pub default: &'static str,
}

const fn ty(
    sql: &'static str,
    values: ValueGenerator,
    wider: &'static [&'static str],
) -> ColumnTypeSpec {
    ColumnTypeSpec {
        sql,
        values,
        wider,
        same_engine_only: false,
        default: "",
    }
}

impl ColumnTypeSpec {
    const fn same_engine_only(self) -> ColumnTypeSpec {
        ColumnTypeSpec {
            same_engine_only: true,
            ..self
        }
    }

    const fn with_default(self, default: &'static str) -> ColumnTypeSpec {
        ColumnTypeSpec { default, ..self }
    }

    /// Limits the values to the numbers that SQLite stores exactly.
    fn fit_sqlite(self) -> ColumnTypeSpec {
        let values = match self.values {
            Int(min, max) => Int(min, max.min(i128::from(i64::MAX))),
            Decimal {
                whole,
                scale,
                unsigned,
            } => Decimal {
                whole: whole.min(10),
                scale: scale.min(4),
                unsigned,
            },
            other => other,
        };
        ColumnTypeSpec { values, ..self }
    }

    /// Returns whether the type can hold values large enough to be stored out of line.
    pub fn is_long(&self) -> bool {
        matches!(
            self.sql,
            "TEXT" | "MEDIUMTEXT" | "LONGTEXT" | "text" | "BLOB" | "bytea"
        )
    }
}

const I32: ValueGenerator = Int(-2_147_483_648, 2_147_483_647);
const I64: ValueGenerator = Int(i64::MIN as i128, i64::MAX as i128);
const MONEY: ValueGenerator = Decimal {
    whole: 8,
    scale: 2,
    unsigned: false,
};
const TIME_OF_DAY: ValueGenerator = Time {
    hours: 24,
    fraction: 0,
    signed: false,
};

const MYSQL: &[ColumnTypeSpec] = &[
    ty("TINYINT", Int(-128, 127), &["SMALLINT", "INT"]).with_default("-1"),
    ty("SMALLINT UNSIGNED", Int(0, 65535), &["INT", "BIGINT"]).with_default("7"),
    ty("INT", I32, &["BIGINT"]).with_default("5"),
    ty("INT UNSIGNED", Int(0, 4_294_967_295), &["BIGINT"]),
    ty("BIGINT", I64, &["DECIMAL(30,0)"]).with_default("9007199254740993"),
    ty(
        "BIGINT UNSIGNED",
        Int(0, u64::MAX as i128),
        &["DECIMAL(30,0)"],
    ),
    ty("DECIMAL(10,2)", MONEY, &["DECIMAL(20,4)"]).with_default("1.50"),
    ty("DOUBLE", Float64, &[]).with_default("0.5"),
    ty("VARCHAR(40)", Text(40), &["VARCHAR(300)", "TEXT"]).with_default("'d''é'"),
    ty("CHAR(10)", Text(10), &["VARCHAR(40)"]).with_default("'x'"),
    ty("TEXT", Text(200), &["MEDIUMTEXT", "LONGTEXT"]),
    ty(
        "VARCHAR(40) CHARACTER SET latin1",
        Latin(40),
        &["VARCHAR(40) CHARACTER SET utf8mb4"],
    ),
    ty(
        "VARBINARY(40)",
        Bytes { min: 0, max: 40 },
        &["VARBINARY(80)", "BLOB"],
    ),
    ty("BINARY(8)", Bytes { min: 0, max: 8 }, &["BINARY(16)"]),
    ty("BLOB", Bytes { min: 0, max: 200 }, &["LONGBLOB"]),
    ty("DATE", Date, &["DATETIME"]).with_default("'2024-02-29'"),
    ty("DATETIME", Moment(0), &["DATETIME(6)"]).with_default("CURRENT_TIMESTAMP"),
    ty("DATETIME(6)", Moment(6), &[]),
    ty("TIMESTAMP", Instant(0), &["TIMESTAMP(6)"])
        .with_default("CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP"),
    ty("TIME", TIME_OF_DAY, &["TIME(3)"]),
    ty("YEAR", Int(1901, 2155), &[]),
    ty(
        "ENUM('a','b,c','d''e')",
        One(&["'a'", "'b,c'", "'d''e'"]),
        &["ENUM('a','b,c','d''e','new')", "VARCHAR(20)"],
    )
    .with_default("'a'"),
    ty(
        "SET('x','y z')",
        One(&["'x'", "'x,y z'", "''"]),
        &["SET('x','y z','w')"],
    ),
    ty("BIT(12)", Bits(12), &["BIT(20)"]),
    ty("BOOLEAN", Int(0, 1), &["INT"]).with_default("1"),
    ty("JSON", Json, &[]),
];

const MARIADB: &[ColumnTypeSpec] = &[
    ty("UUID", Uuid, &["CHAR(36)"]).same_engine_only(),
    ty("INET6", Inet6, &["VARCHAR(60)"]).same_engine_only(),
];

const POSTGRES: &[ColumnTypeSpec] = &[
    ty("smallint", Int(-32768, 32767), &["integer", "bigint"]).with_default("-1"),
    ty("integer", I32, &["bigint", "numeric"]).with_default("5"),
    ty("bigint", I64, &["numeric"]).with_default("9007199254740993"),
    ty("numeric(10,2)", MONEY, &["numeric(20,2)", "numeric"]).with_default("1.50"),
    ty(
        "numeric",
        Decimal {
            whole: 20,
            scale: 10,
            unsigned: false,
        },
        &[],
    ),
    ty("double precision", Float64, &[]).with_default("0.5"),
    ty("text", Text(200), &[]).with_default("'d''é'"),
    ty("varchar(40)", Text(40), &["varchar(80)", "text"]).with_default("'x'"),
    ty("char(10)", Text(10), &["text"]),
    ty("bytea", Bytes { min: 0, max: 200 }, &[]),
    ty("boolean", One(&["true", "false"]), &["text"]).with_default("true"),
    ty("date", Date, &["timestamp"]).with_default("'2024-02-29'"),
    ty("timestamp", Moment(6), &[]).with_default("now()"),
    ty("timestamp with time zone", Instant(6), &[]).with_default("now()"),
    ty("time", TIME_OF_DAY, &[]),
    ty("uuid", Uuid, &["text"]).with_default("gen_random_uuid()"),
    ty("json", Json, &["jsonb"]),
    ty("jsonb", Json, &[]),
    ty("inet", Inet6, &["text"]).same_engine_only(),
    ty("bit(12)", Bits(12), &[]),
    ty(
        "integer[]",
        One(&["'{1,2,NULL}'", "'{}'", "'{{1},{2}}'"]),
        &["bigint[]", "text"],
    )
    .same_engine_only(),
    ty("mood", One(&["'sad'", "'ok'", "'it''s'"]), &["text"]).with_default("'ok'"),
];

const SQLITE: &[ColumnTypeSpec] = &[
    ty("INTEGER", I64, &[]).with_default("9007199254740993"),
    ty("INT", I32, &[]).with_default("5"),
    ty("BOOLEAN", Int(0, 1), &[]).with_default("1"),
    ty("REAL", Float64, &[]).with_default("0.5"),
    ty("TEXT", Text(200), &[]).with_default("'d''é'"),
    ty("VARCHAR(40)", Text(40), &[]).with_default("'x'"),
    ty("BLOB", Bytes { min: 0, max: 200 }, &[]),
    ty("DATE", Date, &[]).with_default("'2024-02-29'"),
    ty("DATETIME", Moment(6), &[]).with_default("'2024-02-29 01:02:03'"),
    ty("TIME", TIME_OF_DAY, &[]),
    ty("JSON", Json, &[]),
];

/// Returns the types of engine `from` that can be used in a copy to `to`.
pub fn types_for_pair(from: Kind, to: Kind) -> Vec<ColumnTypeSpec> {
    let lists: &[&[ColumnTypeSpec]] = match from {
        Kind::Mariadb => &[MYSQL, MARIADB],
        Kind::Mysql9 => &[MYSQL],
        Kind::Postgres => &[POSTGRES],
        Kind::Sqlite => &[SQLITE],
    };
    let all = lists.iter().copied().flatten();
    all.filter(|ty| !ty.same_engine_only || from == to)
        .map(|ty| match to {
            Kind::Sqlite => ty.fit_sqlite(),
            _ => *ty,
        })
        .collect()
}
