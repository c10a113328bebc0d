//! Common column types of each engine, with values that every engine can represent. Randomized runs
//! test the replication of changes; the type and coercion tests cover values that do not fit.

use crate::harness::lab::Kind;
use crate::random::Values::{
    self, Bits, Bytes, Date, Decimal, Float64, Inet6, Instant, Int, Json, Latin, Moment, One, Text,
    Time, Uuid,
};

#[derive(Clone, Copy, Debug)]
pub struct Type {
    pub sql: &'static str,
    pub values: Values,
    /// Types to which the column can be altered without data loss.
    pub wider: &'static [&'static str],
    /// Whether the type is used only in copies between servers of the same kind.
    pub own: bool,
    /// A valid default expression, or an empty string for none.
    pub default: &'static str,
}

const fn ty(sql: &'static str, values: Values, wider: &'static [&'static str]) -> Type {
    Type {
        sql,
        values,
        wider,
        own: false,
        default: "",
    }
}

impl Type {
    const fn own(self) -> Type {
        Type { own: true, ..self }
    }

    const fn or(self, default: &'static str) -> Type {
        Type { default, ..self }
    }

    /// Returns whether the type can hold values large enough to be stored out of line.
    pub fn is_long(&self) -> bool {
        matches!(
            self.sql,
            "TEXT" | "MEDIUMTEXT" | "LONGTEXT" | "text" | "BLOB" | "bytea"
        )
    }
}

const I32: Values = Int(-2_147_483_648, 2_147_483_647);
const I64: Values = Int(i64::MIN as i128, i64::MAX as i128);
const MONEY: Values = Decimal {
    whole: 8,
    scale: 2,
    unsigned: false,
};
const CLOCK: Values = Time {
    hours: 24,
    fraction: 0,
    signed: false,
};

const MYSQL: &[Type] = &[
    ty("TINYINT", Int(-128, 127), &["SMALLINT", "INT"]).or("-1"),
    ty("SMALLINT UNSIGNED", Int(0, 65535), &["INT", "BIGINT"]).or("7"),
    ty("INT", I32, &["BIGINT"]).or("5"),
    ty("INT UNSIGNED", Int(0, 4_294_967_295), &["BIGINT"]),
    ty("BIGINT", I64, &["DECIMAL(30,0)"]).or("9007199254740993"),
    ty(
        "BIGINT UNSIGNED",
        Int(0, u64::MAX as i128),
        &["DECIMAL(30,0)"],
    ),
    ty("DECIMAL(10,2)", MONEY, &["DECIMAL(20,4)"]).or("1.50"),
    ty("DOUBLE", Float64, &[]).or("0.5"),
    ty("VARCHAR(40)", Text(40), &["VARCHAR(300)", "TEXT"]).or("'d''é'"),
    ty("CHAR(10)", Text(10), &["VARCHAR(40)"]).or("'x'"),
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
    ty("DATE", Date, &["DATETIME"]).or("'2024-02-29'"),
    ty("DATETIME", Moment(0), &["DATETIME(6)"]).or("CURRENT_TIMESTAMP"),
    ty("DATETIME(6)", Moment(6), &[]),
    ty("TIMESTAMP", Instant(0), &["TIMESTAMP(6)"])
        .or("CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP"),
    ty("TIME", CLOCK, &["TIME(3)"]),
    ty("YEAR", Int(1901, 2155), &[]),
    ty(
        "ENUM('a','b,c','d''e')",
        One(&["'a'", "'b,c'", "'d''e'"]),
        &["ENUM('a','b,c','d''e','new')", "VARCHAR(20)"],
    )
    .or("'a'"),
    ty(
        "SET('x','y z')",
        One(&["'x'", "'x,y z'", "''"]),
        &["SET('x','y z','w')"],
    ),
    ty("BIT(12)", Bits(12), &["BIT(20)"]),
    ty("BOOLEAN", Int(0, 1), &["INT"]).or("1"),
    ty("JSON", Json, &[]),
];

const MARIADB: &[Type] = &[
    ty("UUID", Uuid, &["CHAR(36)"]).own(),
    ty("INET6", Inet6, &["VARCHAR(60)"]).own(),
];

const POSTGRES: &[Type] = &[
    ty("smallint", Int(-32768, 32767), &["integer", "bigint"]).or("-1"),
    ty("integer", I32, &["bigint", "numeric"]).or("5"),
    ty("bigint", I64, &["numeric"]).or("9007199254740993"),
    ty("numeric(10,2)", MONEY, &["numeric(20,2)", "numeric"]).or("1.50"),
    ty(
        "numeric",
        Decimal {
            whole: 20,
            scale: 10,
            unsigned: false,
        },
        &[],
    ),
    ty("double precision", Float64, &[]).or("0.5"),
    ty("text", Text(200), &[]).or("'d''é'"),
    ty("varchar(40)", Text(40), &["varchar(80)", "text"]).or("'x'"),
    ty("char(10)", Text(10), &["text"]),
    ty("bytea", Bytes { min: 0, max: 200 }, &[]),
    ty("boolean", One(&["true", "false"]), &["text"]).or("true"),
    ty("date", Date, &["timestamp"]).or("'2024-02-29'"),
    ty("timestamp", Moment(6), &[]).or("now()"),
    ty("timestamp with time zone", Instant(6), &[]).or("now()"),
    ty("time", CLOCK, &[]),
    ty("uuid", Uuid, &["text"]).or("gen_random_uuid()"),
    ty("json", Json, &["jsonb"]),
    ty("jsonb", Json, &[]),
    ty("inet", Inet6, &["text"]).own(),
    ty("bit(12)", Bits(12), &[]),
    ty(
        "integer[]",
        One(&["'{1,2,NULL}'", "'{}'", "'{{1},{2}}'"]),
        &["bigint[]", "text"],
    )
    .own(),
    ty("mood", One(&["'sad'", "'ok'", "'it''s'"]), &["text"]).or("'ok'"),
];

const SQLITE: &[Type] = &[
    ty("INTEGER", I64, &[]).or("9007199254740993"),
    ty("INT", I32, &[]).or("5"),
    ty("BOOLEAN", Int(0, 1), &[]).or("1"),
    ty("REAL", Float64, &[]).or("0.5"),
    ty("TEXT", Text(200), &[]).or("'d''é'"),
    ty("VARCHAR(40)", Text(40), &[]).or("'x'"),
    ty("BLOB", Bytes { min: 0, max: 200 }, &[]),
    ty("DATE", Date, &[]).or("'2024-02-29'"),
    ty("DATETIME", Moment(6), &[]).or("'2024-02-29 01:02:03'"),
    ty("TIME", CLOCK, &[]),
    ty("JSON", Json, &[]),
];

/// Returns the types of engine `from` that can be used in a copy to `to`.
pub fn of(from: Kind, to: Kind) -> Vec<Type> {
    let lists: &[&[Type]] = match from {
        Kind::Mariadb => &[MYSQL, MARIADB],
        Kind::Mysql9 => &[MYSQL],
        Kind::Postgres => &[POSTGRES],
        Kind::Sqlite => &[SQLITE],
    };
    let all = lists.iter().copied().flatten();
    all.filter(|ty| !ty.own || from == to).copied().collect()
}
