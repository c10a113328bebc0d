//! The expression language of SQLite, for the SQL translator.
//!
//! Templates avoid optional functions and recent syntax: an application whose SQLite library
//! cannot parse one definition cannot open the database at all.

use sqlparser::ast::Expr;
use sqlparser::dialect::SQLiteDialect;
use sqlparser::tokenizer::Token;

use super::random_defaults;
use crate::engine::sql_dialect::{
    Aggregate, CastType, Collation, Conditional, DateField, Function, JsonFunction, Operation,
    RandomValue, Semantics, SqlDialect, Storage, TextFunction, TimeFunction, Typing, Zone,
};
use crate::schema::{CanonicalType, Column, Engine, TableSchema};
use crate::sql::lexer::TokenKind;

pub(crate) struct SqliteSql;

const SEMANTICS: Semantics = Semantics {
    typing: Typing::Dynamic,
    division_extra_scale: None,
    nulls_first: true,
    literal_collation: Collation::BINARY,
    ascii_case_only: true,
    matches_globs: true,
    has_zoned_timestamps: false,
    format_codes: &[
        ("%Y", DateField::Year),
        ("%m", DateField::Month),
        ("%d", DateField::Day),
        ("%H", DateField::Hour),
        ("%M", DateField::Minute),
        ("%S", DateField::Second),
        ("%f", DateField::SecondWithMillis),
        ("%s", DateField::Epoch),
    ],
};

const RANDOM_UUID: &str = "lower(hex(randomblob(4)) || '-' || hex(randomblob(2)) || '-4' || \
    substr(hex(randomblob(2)), 2) || '-' || substr('89ab', 1 + (random() & 3), 1) || \
    substr(hex(randomblob(2)), 2) || '-' || hex(randomblob(6)))";

/// Returns the type to which a declared type converts values, if it has INTEGER, TEXT or REAL
/// affinity.
fn affinity(declared: &str) -> Option<CanonicalType> {
    let declared = declared.to_ascii_lowercase();
    let has = |words: &[&str]| words.iter().any(|word| declared.contains(word));
    if has(&["int"]) {
        Some(CanonicalType::Int {
            bits: 64,
            unsigned: false,
        })
    } else if has(&["char", "clob", "text"]) {
        Some(CanonicalType::Text { max_chars: None })
    } else {
        has(&["real", "floa", "doub"]).then_some(CanonicalType::Float64)
    }
}

/// Returns the collation in a column's definition, which the catalog does not report otherwise.
fn declared_collation(create: &str, column: &str) -> Option<String> {
    let tokens = Engine::Sqlite.syntax().tokens(create).filter(|token| {
        token.depth == 1 && !matches!(token.kind, TokenKind::Whitespace | TokenKind::Comment)
    });
    let tokens: Vec<_> = tokens.collect();
    let definition = tokens
        .split(|token| token.is_symbol(','))
        .find(|definition| {
            definition
                .first()
                .is_some_and(|name| name.value().eq_ignore_ascii_case(column))
        })?;
    let clause = definition
        .windows(2)
        .rfind(|pair| pair[0].is_keyword("collate"))?;
    Some(clause[1].value())
}

/// Returns whether a column has `COLLATE NOCASE`, or has no collation but gets this one in a unique key.
pub(super) fn declares_nocase(table: &TableSchema, column: &str) -> bool {
    let has_clause = |sql: &&str| sql.to_ascii_lowercase().contains("collate");
    let create = table.native_ddl.as_deref().filter(has_clause);
    if let Some(name) = create.and_then(|create| declared_collation(create, column)) {
        return name.eq_ignore_ascii_case("nocase");
    }
    let unique = table.indexes.iter().filter(|index| index.unique);
    let indexes = unique.filter_map(|index| index.native.as_deref());
    indexes.filter(has_clause).chain(create).any(|sql| {
        let tokens = Engine::Sqlite.syntax().tokens(sql);
        let tokens = tokens
            .filter(|token| !matches!(token.kind, TokenKind::Whitespace | TokenKind::Comment));
        let words = Vec::from_iter(tokens.map(|token| token.value().to_ascii_lowercase()));
        words.windows(5).any(|key| {
            matches!(key[0].as_str(), "(" | ",")
                && key[1].eq_ignore_ascii_case(column)
                && key[2..4] == ["collate", "nocase"]
                && matches!(key[4].as_str(), ")" | "," | "asc" | "desc")
        })
    })
}

impl SqlDialect for SqliteSql {
    fn grammar(&self) -> &'static dyn sqlparser::dialect::Dialect {
        &SQLiteDialect {}
    }

    fn semantics(&self) -> &'static Semantics {
        &SEMANTICS
    }

    fn normalize_token(&self, token: Token, _: &Token) -> Option<Vec<Token>> {
        Some(match token {
            Token::Word(word)
                if word.quote_style.is_none() && word.value.eq_ignore_ascii_case("isnull") =>
            {
                vec![Token::make_keyword("IS"), Token::make_keyword("NULL")]
            }
            token => vec![token],
        })
    }

    fn function(&self, name: &str, argument_count: usize) -> Option<Function> {
        Some(match name {
            "group_concat" | "string_agg" => Function::Aggregate(Aggregate::Join {
                separator_argument: true,
            }),
            "max" | "min" if argument_count > 1 => Function::Conditional(Conditional::Extreme {
                greatest: name == "max",
                skips_nulls: false,
            }),
            "ifnull" => Function::Conditional(Conditional::Coalesce),
            "iif" => Function::Conditional(Conditional::If),
            "concat" => Function::Text(TextFunction::Concat { skips_nulls: true }),
            "length" => Function::Text(TextFunction::CharLength),
            "instr" => Function::Text(TextFunction::Position {
                needle_first: false,
            }),
            "current_timestamp" | "datetime" => Function::Time(TimeFunction::DateTime),
            "current_date" => Function::Time(TimeFunction::Today(Zone::Utc)),
            "current_time" | "time" => Function::Time(TimeFunction::TimeOfDay(Zone::Utc)),
            "unixepoch" => Function::Time(TimeFunction::Extract(DateField::Epoch)),
            "strftime" => Function::Time(TimeFunction::Format { format_first: true }),
            "json_extract" => Function::Json(JsonFunction::Text),
            // Only an application can define these.
            "lpad" | "rpad" => return None,
            "json_array" => Function::JsonConstant("[]"),
            "json_object" => Function::JsonConstant("{}"),
            _ => return Function::standard(name),
        })
    }

    fn random_value(&self, default: &Expr) -> Option<RandomValue> {
        random_defaults::recognize(default)
    }

    fn cast_type(&self, name: &str) -> Option<CastType> {
        let numeric = (name == "numeric").then_some(CanonicalType::Numeric);
        affinity(name).or(numeric).map(CastType::Canonical)
    }

    fn storage(&self, column: &Column) -> Storage {
        use CanonicalType as T;
        match (&column.canonical, affinity(&column.native_type)) {
            // Numbers that are stored as text compare as text.
            (T::Int { .. } | T::Decimal { .. } | T::Numeric, Some(T::Text { .. })) => {
                Storage::Special
            }
            (T::Text { .. }, Some(T::Text { .. })) | (T::Float64, Some(T::Float64)) => {
                Storage::Plain
            }
            (T::Text { .. } | T::Float64, _) => Storage::Untyped,
            _ => Storage::Plain,
        }
    }

    fn collation(&self, table: &TableSchema, column: &Column) -> Collation {
        let name = table
            .native_ddl
            .as_deref()
            .and_then(|create| declared_collation(create, &column.name));
        match name.map(|name| name.to_ascii_lowercase()).as_deref() {
            None | Some("binary") if !Engine::Sqlite.dialect().equates(column) => Collation::BINARY,
            Some("rtrim") => Collation {
                ignores_trailing_spaces: true,
                ..Collation::BINARY
            },
            _ => Collation {
                is_insensitive: true,
                ignores_trailing_spaces: false,
                sorts_by_code_point: false,
            },
        }
    }

    fn case_insensitive_collation(&self, _: &str) -> Option<&'static str> {
        Some("NOCASE")
    }

    fn template(&self, operation: Operation, _: &str) -> Option<&'static str> {
        use Operation as O;
        Some(match operation {
            O::TypedNull => "NULL",
            O::NotDistinct => "({0} IS {1})",
            O::Greatest => "max({, })",
            O::Least => "min({, })",
            O::BooleanToInteger
            | O::ToDecimal
            | O::DateLiteral
            | O::DateTimeLiteral
            | O::ToUtc
            | O::FromUtc => "{0}",
            O::ToInteger => "CAST({0} AS INTEGER)",
            O::ToFloat => "CAST({0} AS REAL)",
            O::ToText => "CAST({0} AS TEXT)",
            O::DivideIntegers => "({0} / {1})",
            O::DivideDecimals => "(CAST({0} AS REAL) / {1})",
            O::RoundFloat => "round({0}, {1})",
            O::Floor => "(round({0}) - (round({0}) > {0}))",
            O::Ceiling => "(round({0}) + (round({0}) < {0}))",
            O::Concat => "({ || })",
            O::CollateBinary => "({0} COLLATE BINARY)",
            O::AsciiLower => "lower({0})",
            O::AsciiUpper => "upper({0})",
            O::ByteLength => "length(CAST({0} AS BLOB))",
            O::Right => "substr({0}, -{1}, {1})",
            O::Trim => "trim({0})",
            O::TrimStart => "ltrim({0})",
            O::TrimEnd => "rtrim({0})",
            O::Position => "instr({0}, {1})",
            O::Match => "({0} GLOB {1})",
            // SQLite has no session time zone.
            O::Now(_) => "CURRENT_TIMESTAMP",
            // Date functions round to milliseconds, so they never receive the fraction.
            O::ToDate => "substr({0}, 1, 10)",
            O::ToDateTime => "({0} || substr('0000-00-00 00:00:00', length({0}) + 1))",
            O::ToTime => "substr({0}, 12)",
            O::NormalizeDateTime => {
                "({0} || substr('0000-00-00 00:00:00.000000', length({0}) + 1))"
            }
            O::Extract(DateField::Year) => "CAST(substr({0}, 1, 4) AS INTEGER)",
            O::Extract(DateField::Month) => "CAST(substr({0}, 6, 2) AS INTEGER)",
            O::Extract(DateField::Day) => "CAST(substr({0}, 9, 2) AS INTEGER)",
            O::Extract(DateField::Hour) => "CAST(substr({0}, 12, 2) AS INTEGER)",
            O::Extract(DateField::Minute) => "CAST(substr({0}, 15, 2) AS INTEGER)",
            O::Extract(DateField::Epoch) => "CAST(strftime('%s', {0}) AS INTEGER)",
            O::Format => "strftime({1}, substr({0}, 1, 19))",
            O::FormatMillis => "strftime('%f', substr({0}, 1, 23))",
            O::AddSeconds => "(datetime(substr({0}, 1, 19), '{1} seconds') || substr({0}, 20))",
            O::DaysBetween => "CAST(julianday({0}) - julianday({1}) AS INTEGER)",
            O::RandomUuid => RANDOM_UUID,
            O::RandomHex => "lower(hex(randomblob(16)))",
            O::Join {
                distinct: false,
                ordered: false,
            } => "group_concat({0}, {1})",
            O::Sort { nulls_first: true } => "{0} IS NOT NULL, {0}{1}",
            O::Sort { nulls_first: false } => "{0} IS NULL, {0}{1}",
            // CROSS JOIN would fix the join order.
            O::CrossJoin => "JOIN",
            O::FullJoin => "FULL JOIN",
            _ => return function_template(operation),
        })
    }
}

/// Returns the templates for bits, padding, JSON and computed intervals.
fn function_template(operation: Operation) -> Option<&'static str> {
    use Operation as O;
    Some(match operation {
        O::BitAnd => "({0} & {1})",
        O::BitOr => "({0} | {1})",
        O::BitXor => "(({0} | {1}) & ~({0} & {1}))",
        O::ShiftLeft => "({0} << {1})",
        O::ShiftRight => "({0} >> {1})",
        O::PadStart => {
            "(substr(replace(hex(zeroblob({1})), '00', {2}), 1, max({1} - length({0}), 0)) \
            || substr({0}, 1, {1}))"
        }
        O::PadEnd => "substr({0} || replace(hex(zeroblob({1})), '00', {2}), 1, {1})",
        // This occurs only in views, whose functions are not resolved until they are read.
        O::JsonTextAtPath => "CAST(json_extract({, }) AS TEXT)",
        O::Extract(DateField::Quarter) => "((CAST(substr({0}, 6, 2) AS INTEGER) + 2) / 3)",
        O::AddComputedSeconds => {
            "(datetime(substr({0}, 1, 19), {1} || ' seconds') || substr({0}, 20))"
        }
        O::MicrosecondsBetween => {
            "((strftime('%s', substr({1}, 1, 19)) - strftime('%s', substr({0}, 1, 19))) \
            * 1000000 + substr({1}, 21) - substr({0}, 21))"
        }
        // The last term is NULL for a zero date.
        O::MonthsBetween => {
            "((substr({1}, 1, 4) - substr({0}, 1, 4)) * 12 + substr({1}, 6, 2) - substr({0}, 6, 2) \
            - ({1} > {0} AND substr({1}, 9) < substr({0}, 9)) \
            + ({1} < {0} AND substr({1}, 9) > substr({0}, 9)) + 0 * length(date(min({0}, {1}))))"
        }
        O::FromUnixTime => "datetime({0}, 'unixepoch')",
        O::SessionToUtc => "{0}",
        _ => return None,
    })
}
