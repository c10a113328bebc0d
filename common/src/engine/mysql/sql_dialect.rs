//! The expression language of MySQL and MariaDB, for the SQL translator.

use std::collections::BTreeMap;

use sqlparser::dialect::MySqlDialect;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::Token;

use super::flavor::{is_mariadb, parse_version};
use crate::engine::sql_dialect::{
    Aggregate, CastType, Collation, Conditional, DateField, Function, JsonFunction, Operation,
    Semantics, SqlDialect, Storage, TextFunction, TimeFunction, Typing, Zone,
};
use crate::engine::type_name_parser::parse_canonical_type;
use crate::schema::{CanonicalType, Column, Engine, TableSchema};

pub(crate) struct MysqlSql;

const SEMANTICS: Semantics = Semantics {
    typing: Typing::Coercing,
    // The default of `div_precision_increment`.
    division_extra_scale: Some(4),
    nulls_first: true,
    literal_collation: Collation {
        is_insensitive: true,
        ignores_trailing_spaces: true,
        sorts_by_code_point: false,
    },
    ascii_case_only: false,
    matches_globs: false,
    has_zoned_timestamps: false,
    format_codes: &[
        ("%Y", DateField::Year),
        ("%m", DateField::Month),
        ("%d", DateField::Day),
        ("%H", DateField::Hour),
        ("%i", DateField::Minute),
        ("%s", DateField::Second),
        ("%S", DateField::Second),
    ],
};

/// Whether the server is MySQL before 8.0.13, which introduced expressions in defaults and indexes.
fn predates_expressions(version: &str) -> bool {
    let patch = version.split(|c: char| !c.is_ascii_digit()).nth(2);
    let patch = patch.and_then(|patch| patch.parse::<u32>().ok());
    patch.is_some_and(|patch| (parse_version(version), patch) < ((8, 0), 13))
}

impl SqlDialect for MysqlSql {
    fn grammar(&self) -> &'static dyn sqlparser::dialect::Dialect {
        &MySqlDialect {}
    }

    fn semantics(&self) -> &'static Semantics {
        &SEMANTICS
    }

    /// MariaDB prints `%` as MOD and NOT as `!`. The latter binds as tightly as `~` and takes its
    /// place, so `~` becomes `+~`.
    fn normalize_token(&self, token: Token, previous: &Token) -> Option<Vec<Token>> {
        let is_charset =
            |token: &Token| matches!(token, Token::Word(word) if word.keyword == Keyword::CHARSET);
        Some(match token {
            // `CAST(x AS char charset utf8mb4)`. Any other character set remains as a syntax error.
            _ if is_charset(&token) => Vec::new(),
            Token::Word(word) if is_charset(previous) && word.value == "utf8mb4" => Vec::new(),
            Token::Word(word) if word.keyword == Keyword::MOD => vec![Token::Mod],
            Token::Word(word)
                if word.quote_style.is_none()
                    && ["_utf8mb4", "_utf8mb3", "_utf8"].contains(&word.value.as_str()) =>
            {
                Vec::new()
            }
            Token::ExclamationMark => vec![Token::Tilde],
            Token::Tilde => vec![Token::Plus, Token::Tilde],
            Token::StringConcat => return None,
            token => vec![token],
        })
    }

    /// The server prints the names of stored functions in quotes.
    fn function(&self, name: &str, _: usize) -> Option<Function> {
        let extract = |field| Function::Time(TimeFunction::Extract(field));
        Some(match name {
            "group_concat" => Function::Aggregate(Aggregate::Join {
                separator_argument: false,
            }),
            "ifnull" => Function::Conditional(Conditional::Coalesce),
            "if" => Function::Conditional(Conditional::If),
            "isnull" => Function::Conditional(Conditional::IsNull),
            "greatest" | "least" => Function::Conditional(Conditional::Extreme {
                greatest: name == "greatest",
                skips_nulls: false,
            }),
            "concat" => Function::Text(TextFunction::Concat { skips_nulls: false }),
            "concat_ws" => Function::Text(TextFunction::ConcatWithSeparator),
            "lcase" => Function::Text(TextFunction::Lower),
            "ucase" => Function::Text(TextFunction::Upper),
            "char_length" | "character_length" => Function::Text(TextFunction::CharLength),
            "length" => Function::Text(TextFunction::ByteLength),
            "left" => Function::Text(TextFunction::Left),
            "right" => Function::Text(TextFunction::Right),
            "substring_index" => Function::Text(TextFunction::SubstringIndex),
            "locate" => Function::Text(TextFunction::Position { needle_first: true }),
            "now" | "current_timestamp" | "sysdate" => {
                Function::Time(TimeFunction::Now(Zone::Session))
            }
            "utc_timestamp" => Function::Time(TimeFunction::Now(Zone::Utc)),
            "curdate" | "current_date" => Function::Time(TimeFunction::Today(Zone::Session)),
            "utc_date" => Function::Time(TimeFunction::Today(Zone::Utc)),
            "curtime" => Function::Time(TimeFunction::TimeOfDay(Zone::Session)),
            "utc_time" => Function::Time(TimeFunction::TimeOfDay(Zone::Utc)),
            "year" => extract(DateField::Year),
            "month" => extract(DateField::Month),
            "dayofmonth" => extract(DateField::Day),
            "hour" => extract(DateField::Hour),
            "minute" => extract(DateField::Minute),
            "unix_timestamp" => extract(DateField::Epoch),
            "date_format" => Function::Time(TimeFunction::Format {
                format_first: false,
            }),
            "quarter" => extract(DateField::Quarter),
            "timestampdiff" => Function::TimeDifference,
            "from_unixtime" => Function::Time(TimeFunction::FromUnixTime),
            "to_days" => Function::Time(TimeFunction::DayNumber),
            "uuid" => Function::RandomUuid,
            "json_extract" => Function::Json(JsonFunction::Document),
            "json_unquote" => Function::Json(JsonFunction::Unquote),
            // MySQL prints a RETURNING clause, which is refused, so this is MariaDB's function.
            "json_value" => Function::Json(JsonFunction::Scalar),
            "json_array" => Function::JsonConstant("[]"),
            "json_object" => Function::JsonConstant("{}"),
            _ => return Function::standard(name),
        })
    }

    fn cast_type(&self, name: &str) -> Option<CastType> {
        let canonical = match name.split('(').next()? {
            "char" if name == "char" => CanonicalType::Text { max_chars: None },
            "signed" => CanonicalType::Int {
                bits: 64,
                unsigned: false,
            },
            "decimal" | "double" | "date" | "datetime" => {
                parse_canonical_type(Engine::Mysql, name)?
            }
            _ => return None,
        };
        Some(CastType::Canonical(canonical))
    }

    fn storage(&self, column: &Column) -> Storage {
        let is_utf8 = |charset: &str| charset.starts_with("utf8") || charset == "ascii";
        if column.native_type.contains("zerofill") {
            Storage::Padded
        } else if matches!(
            column.canonical,
            CanonicalType::Float32 | CanonicalType::Float64
        ) && column.native_type.contains(',')
        {
            Storage::FixedScale
        } else if Engine::Mysql.dialect().is_own_kind(column) {
            Storage::Special
        } else if column.charset.as_deref().is_none_or(is_utf8) {
            Storage::Plain
        } else {
            Storage::OtherEncoding
        }
    }

    fn collation(&self, _: &TableSchema, column: &Column) -> Collation {
        let Some(name) = &column.collation else {
            return SEMANTICS.literal_collation;
        };
        let is_binary = name.to_ascii_lowercase().ends_with("_bin");
        let pads = Engine::Mysql.dialect().pads(column);
        Collation {
            is_insensitive: !is_binary,
            ignores_trailing_spaces: pads,
            sorts_by_code_point: is_binary && !pads && self.storage(column) == Storage::Plain,
        }
    }

    fn case_insensitive_collation(&self, version: &str) -> Option<&'static str> {
        Some(match (is_mariadb(version), parse_version(version)) {
            (true, number) if number >= (10, 10) => "utf8mb4_uca1400_nopad_as_ci",
            (true, _) => "utf8mb4_general_nopad_ci",
            (false, (8.., _)) => "utf8mb4_0900_as_ci",
            _ => "utf8mb4_general_ci",
        })
    }

    fn case_mapping(&self, column: &Column, upper: bool) -> Option<(String, String)> {
        let (charset, name) = column.collation.as_deref()?.split_once('_')?;
        let generation = match name.replace("nopad_", "").as_str() {
            "swedish_ci" | "bin" if charset == "latin1" => "0",
            _ if charset == "ascii" => "0",
            _ if !charset.starts_with("utf8") => return None,
            "general_ci" | "unicode_ci" | "bin" => "1",
            "unicode_520_ci" => "2",
            name if name.starts_with("0900_") => "3",
            name if name.starts_with("uca1400_a") => "4",
            _ => return None,
        };
        let mut mapping = BTreeMap::new();
        for line in include_str!("letter_case.txt").lines() {
            if let Some((since, pairs)) = line.split_once(if upper { " upper " } else { " lower " })
                && since <= generation
            {
                mapping.extend(
                    pairs
                        .chars()
                        .step_by(2)
                        .zip(pairs.chars().skip(1).step_by(2)),
                );
            }
        }
        Some(mapping.into_iter().unzip())
    }

    /// Even in strict mode, an ENUM that is NOT NULL defaults to its first value.
    fn implicit_default(&self, column: &Column) -> Option<String> {
        match &column.canonical {
            CanonicalType::Enum { values } if !column.nullable => values.first().cloned(),
            _ => None,
        }
    }

    fn template(&self, operation: Operation, version: &str) -> Option<&'static str> {
        use Operation as O;
        Some(match operation {
            O::TypedNull => "NULL",
            O::NotDistinct => "({0} <=> {1})",
            O::Greatest => "greatest({, })",
            O::Least => "least({, })",
            O::BooleanToInteger | O::NormalizeDateTime | O::ToUtc | O::FromUtc => "{0}",
            O::ToInteger => "CAST({0} AS SIGNED)",
            O::ToDecimal => "CAST({0} AS DECIMAL(20,0))",
            O::ToFloat => "({0} + 0e0)",
            O::ToText | O::Concat => "concat({, })",
            O::DivideIntegers => "({0} DIV {1})",
            O::DivideDecimals => "(CAST({0} AS DECIMAL(65,26)) / {1})",
            O::RoundFloat => "(round({0}, {1}) + 0e0)",
            O::Floor => "floor({0})",
            O::Ceiling => "ceiling({0})",
            O::CollateBinary if is_mariadb(version) => {
                "(CONVERT({0} USING utf8mb4) COLLATE utf8mb4_nopad_bin)"
            }
            O::CollateBinary => "(CONVERT({0} USING utf8mb4) COLLATE utf8mb4_0900_bin)",
            O::ByteLength => "octet_length({0})",
            O::Right => "right({0}, {1})",
            O::Trim => "trim({0})",
            O::TrimStart => "ltrim({0})",
            O::TrimEnd => "rtrim({0})",
            O::Position => "instr({0}, {1})",
            O::Match => "({0} LIKE {1} ESCAPE '!')",
            O::Now(Zone::Aware | Zone::Session) => "now({0})",
            O::Now(Zone::Utc) => "utc_timestamp({0})",
            O::DateLiteral => "DATE {0}",
            O::DateTimeLiteral => "TIMESTAMP {0}",
            O::ToDate => "CAST({0} AS DATE)",
            O::ToDateTime => "CAST({0} AS DATETIME(6))",
            O::ToTime => "CAST({0} AS TIME(6))",
            O::Extract(DateField::Year) => "year({0})",
            O::Extract(DateField::Month) => "month({0})",
            O::Extract(DateField::Day) => "dayofmonth({0})",
            O::Extract(DateField::Hour) => "hour({0})",
            O::Extract(DateField::Minute) => "minute({0})",
            O::Extract(DateField::Epoch) => "timestampdiff(SECOND, '1970-01-01', {0})",
            O::Format => "date_format({0}, {1})",
            O::FormatMillis => "left(date_format({0}, '%s.%f'), 6)",
            O::AddSeconds => "({0} + INTERVAL {1} SECOND)",
            O::AddMonths => "({0} + INTERVAL {1} MONTH)",
            O::DaysBetween => "datediff({0}, {1})",
            O::RandomUuid => "uuid()",
            O::RandomHex if is_mariadb(version) && parse_version(version) < (10, 10) => {
                return None;
            }
            O::RandomHex => "lower(hex(random_bytes(16)))",
            O::Join { distinct, ordered } => match (distinct, ordered) {
                (false, false) => "group_concat({0} SEPARATOR {1})",
                (false, true) => "group_concat({0} ORDER BY {2} SEPARATOR {1})",
                (true, false) => "group_concat(DISTINCT {0} SEPARATOR {1})",
                (true, true) => "group_concat(DISTINCT {0} ORDER BY {2} SEPARATOR {1})",
            },
            O::Sort { nulls_first: true } => "{0} IS NOT NULL, {0}{1}",
            O::Sort { nulls_first: false } => "{0} IS NULL, {0}{1}",
            O::CrossJoin => "CROSS JOIN",
            _ => return function_template(operation),
        })
    }

    /// `group_concat_max_len` defaults to 1 KiB in MySQL and to 1 MiB in MariaDB.
    fn truncates_string_aggregates(&self, version: &str) -> bool {
        !is_mariadb(version)
    }

    fn has_expression_defaults(&self, version: &str) -> bool {
        !predates_expressions(version)
    }

    /// An expression key has no prefix length, so a long value would exceed the key size.
    fn has_expression_indexes(&self, version: &str, is_long: bool) -> bool {
        !is_mariadb(version) && !predates_expressions(version) && !is_long
    }

    fn has_invisible_key_columns(&self, version: &str) -> bool {
        is_mariadb(version)
    }

    fn admits_check_violations(&self, version: &str) -> bool {
        is_mariadb(version)
    }

    fn next_value(&self, name: &str, version: &str) -> Option<String> {
        is_mariadb(version).then(|| format!("nextval(`{name}`)"))
    }
}

/// Returns the templates for bits, padding, JSON and computed intervals.
fn function_template(operation: Operation) -> Option<&'static str> {
    use Operation as O;
    Some(match operation {
        O::BitAnd => "CAST({0} & {1} AS SIGNED)",
        O::BitOr => "CAST({0} | {1} AS SIGNED)",
        O::BitXor => "CAST({0} ^ {1} AS SIGNED)",
        O::ShiftLeft => "CAST({0} << {1} AS SIGNED)",
        O::ShiftRight => {
            "if({0} < 0, -1 - CAST(~ {0} >> {1} AS SIGNED), CAST({0} >> {1} AS SIGNED))"
        }
        O::PadStart => "lpad({, })",
        O::PadEnd => "rpad({, })",
        O::SubstringIndex => "substring_index({, })",
        O::JsonTextAtPath => {
            "if(json_type(json_extract({, })) = 'NULL', NULL, json_unquote(json_extract({, })))"
        }
        O::Extract(DateField::Quarter) => "quarter({0})",
        O::AddComputedSeconds => "({0} + INTERVAL {1} SECOND)",
        O::AddComputedMonths => "({0} + INTERVAL {1} MONTH)",
        O::MicrosecondsBetween => "timestampdiff(MICROSECOND, {0}, {1})",
        O::MonthsBetween => "timestampdiff(MONTH, {0}, {1})",
        _ => return None,
    })
}
