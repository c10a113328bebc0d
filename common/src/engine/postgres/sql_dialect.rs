//! The expression language of PostgreSQL, for the SQL translator.

use sqlparser::dialect::PostgreSqlDialect;

use crate::engine::mapping::indexes_and_keys::type_name;
use crate::engine::sql_dialect::{
    Aggregate, CastType, Collation, Conditional, DateField, Function, Operation, Semantics,
    SqlDialect, Storage, TextFunction, TimeFunction, Typing, Zone,
};
use crate::engine::type_name_parser::parse_canonical_type;
use crate::schema::{CanonicalType, Column, Engine, TableSchema};

pub(crate) struct PostgresSql;

/// A database's default collation is deterministic, but its order depends on the host.
const DEFAULT_COLLATION: Collation = Collation {
    sorts_by_code_point: false,
    ..Collation::BINARY
};

const SEMANTICS: Semantics = Semantics {
    typing: Typing::Strict,
    division_extra_scale: None,
    nulls_first: false,
    literal_collation: DEFAULT_COLLATION,
    ascii_case_only: false,
    matches_globs: false,
    has_zoned_timestamps: true,
    format_codes: &[
        ("YYYY", DateField::Year),
        ("MM", DateField::Month),
        ("DD", DateField::Day),
        ("HH24", DateField::Hour),
        ("MI", DateField::Minute),
        ("SS.MS", DateField::SecondWithMillis),
        ("SS", DateField::Second),
    ],
};

const LEADING_NUMBER: &str = "CAST(coalesce(substring({0} FROM \
    '^ *[-+]?(?:[0-9]+[.]?[0-9]*|[.][0-9]+)(?:[eE][-+]?[0-9][0-9]?[0-9]?)?'), left({0}, 0) || '0') AS numeric)";

/// `left` defers decoding the letters until a row needs them, because not every encoding has them.
const MAP_NON_ASCII: &str = "(CASE WHEN octet_length({0}) = length({0}) \
    THEN {3}({0} COLLATE \"default\") COLLATE \"C\" ELSE translate({0}, \
    (left({0}, 0) || {1})::json #>> ARRAY[]::text[], (left({0}, 0) || {2})::json #>> ARRAY[]::text[]) END)";

const SUBSTRING_INDEX: &str = "array_to_string(CASE \
    WHEN {2} >= 0 THEN (string_to_array({0}, {1}))[:least({2}, length({0}) + 1)] \
    WHEN {2} < 0 THEN (string_to_array({0}, {1}))\
    [greatest(cardinality(string_to_array({0}, {1})) + {2} + 1, 1):] END, {1})";

const JSON_SCALAR: &str = "(CASE WHEN json_typeof({0}) IN ('string', 'number') \
    THEN {0} #>> ARRAY[]::text[] WHEN CAST({0} AS text) = 'true' THEN '1' \
    WHEN CAST({0} AS text) = 'false' THEN '0' END)";

/// Both patterns skip strings. The added comma lets the second one match up to the end.
const JSON_SPACED: &str = concat!(
    "left(regexp_replace(regexp_replace(CAST({0} AS text) || ',', ",
    r#"'("(?:[^"\\]|\\.)*")|\s+', '\1', 'g'), "#,
    r#"'(?:"(?:[^"\\]|\\.)*"|[^",:])*[,:]', '\& ', 'g'), -2)"#,
);

const MONTHS_BETWEEN: &str = "CAST(extract(year FROM age({1}, {0})) * 12 + \
    extract(month FROM age({1}, {0})) AS integer)";

impl SqlDialect for PostgresSql {
    fn grammar(&self) -> &'static dyn sqlparser::dialect::Dialect {
        &PostgreSqlDialect {}
    }

    fn semantics(&self) -> &'static Semantics {
        &SEMANTICS
    }

    fn function(&self, name: &str, argument_count: usize) -> Option<Function> {
        // These belong to extensions, which can be installed in any schema.
        if let Some(
            "gen_random_uuid" | "uuid_generate_v4" | "uuid_generate_v1" | "uuid_generate_v1mc",
        ) = name.rsplit('.').next()
        {
            return Some(Function::RandomUuid);
        }
        Some(match name {
            "string_agg" if argument_count == 2 => Function::Aggregate(Aggregate::Join {
                separator_argument: true,
            }),
            "greatest" | "least" => Function::Conditional(Conditional::Extreme {
                greatest: name == "greatest",
                skips_nulls: true,
            }),
            "concat" => Function::Text(TextFunction::Concat { skips_nulls: true }),
            "concat_ws" => Function::Text(TextFunction::ConcatWithSeparator),
            "length" | "char_length" | "character_length" => {
                Function::Text(TextFunction::CharLength)
            }
            "\"substring\"" => Function::Text(TextFunction::Substring),
            "\"left\"" => Function::Text(TextFunction::Left),
            "\"right\"" => Function::Text(TextFunction::Right),
            "btrim" => Function::Text(TextFunction::Trim(Operation::Trim)),
            "strpos" | "\"position\"" => Function::Text(TextFunction::Position {
                needle_first: false,
            }),
            "now"
            | "current_timestamp"
            | "transaction_timestamp"
            | "statement_timestamp"
            | "clock_timestamp" => Function::Time(TimeFunction::Now(Zone::Aware)),
            "localtimestamp" => Function::Time(TimeFunction::Now(Zone::Session)),
            "current_date" => Function::Time(TimeFunction::Today(Zone::Session)),
            "localtime" | "current_time" => Function::Time(TimeFunction::TimeOfDay(Zone::Session)),
            "to_char" => Function::Time(TimeFunction::Format {
                format_first: false,
            }),
            "date_part" => Function::Time(TimeFunction::Part),
            "date_trunc" => Function::Time(TimeFunction::Truncate),
            "timezone" => Function::Time(TimeFunction::InZone),
            "json_build_array" | "jsonb_build_array" => Function::JsonConstant("[]"),
            "json_build_object" | "jsonb_build_object" => Function::JsonConstant("{}"),
            _ => return Function::standard(name),
        })
    }

    fn cast_type(&self, name: &str) -> Option<CastType> {
        Some(match (name, parse_canonical_type(Engine::Postgres, name)) {
            ("interval", _) => CastType::Interval,
            _ if name.starts_with("character(") || name == "oid" => return None,
            _ if name.ends_with("citext") => CastType::Label,
            (_, None) => CastType::Label,
            (_, Some(canonical)) => CastType::Canonical(canonical),
        })
    }

    fn storage(&self, column: &Column) -> Storage {
        match (type_name(column).as_str(), &column.canonical) {
            _ if column.native_type.ends_with(']') => Storage::Special,
            ("character" | "char" | "bpchar", _) => Storage::Padded,
            ("character varying", _) => Storage::Varying,
            ("text" | "varchar" | "citext" | "", _) => Storage::Plain,
            (name, _) if name.ends_with(".citext") => Storage::Plain,
            ("money" | "oid", _) | (_, CanonicalType::Text { .. }) => Storage::Special,
            _ => Storage::Plain,
        }
    }

    fn collation(&self, _: &TableSchema, column: &Column) -> Collation {
        let name = column.collation.as_deref();
        let name = name.map(|name| name.trim_start_matches("pg_catalog.").trim_matches('"'));
        let is_binary = matches!(name, Some("C" | "POSIX" | "ucs_basic"));
        Collation {
            // Any other collation may be nondeterministic.
            is_insensitive: type_name(column).ends_with("citext") || (name.is_some() && !is_binary),
            ignores_trailing_spaces: self.storage(column) == Storage::Padded,
            sorts_by_code_point: is_binary,
        }
    }

    /// The catalog omits the schema of a visible collation, so predefined ones are known by name.
    fn has_custom_collation(&self, column: &Column) -> bool {
        let name = column
            .collation
            .as_deref()
            .unwrap_or("default")
            .trim_matches('"');
        let stem = name.split(['.', '@']).next().unwrap_or_default();
        let is_locale = matches!(stem.as_bytes(), [_, _, b'_', b'A'..=b'Z', b'A'..=b'Z']);
        let is_standard = ["C", "POSIX", "default", "ucs_basic", "unicode"].contains(&stem);
        !(is_locale || is_standard || name.starts_with("pg_") || name.ends_with("-x-icu"))
    }

    fn template(&self, operation: Operation, _: &str) -> Option<&'static str> {
        use Operation as O;
        Some(match operation {
            O::TypedNull => "CAST(NULL AS {0})",
            O::NotDistinct => "({0} IS NOT DISTINCT FROM {1})",
            O::Greatest => "greatest({, })",
            O::Least => "least({, })",
            O::BooleanToInteger => "CAST({0} AS integer)",
            O::ToInteger => "CAST({0} AS bigint)",
            O::ToDecimal => "CAST({0} AS numeric)",
            O::ToFloat => "CAST({0} AS double precision)",
            O::ToText => "CAST({0} AS text)",
            O::DivideIntegers => "({0} / {1})",
            // A quotient has at least the scale of its operands.
            O::DivideDecimals => "(round({0}, 40) / {1})",
            O::RoundFloat => "CAST(round(CAST({0} AS numeric), {1}) AS double precision)",
            O::Floor => "floor({0})",
            O::Ceiling => "ceil({0})",
            O::Concat => "({ || })",
            O::CollateBinary => "(CAST({0} AS text) COLLATE \"C\")",
            O::AsciiLower => "lower({0} COLLATE \"C\")",
            O::AsciiUpper => "upper({0} COLLATE \"C\")",
            O::ByteLength => "octet_length({0})",
            O::Right => "right({0}, {1})",
            O::Trim => "btrim({0})",
            O::TrimStart => "ltrim({0})",
            O::TrimEnd => "rtrim({0})",
            O::Position => "strpos({0}, {1})",
            O::Match => "({0} LIKE {1} ESCAPE '!')",
            O::Now(Zone::Aware) => "CURRENT_TIMESTAMP",
            O::Now(Zone::Session) => "LOCALTIMESTAMP",
            O::Now(Zone::Utc) => "(now() AT TIME ZONE 'UTC')",
            O::DateLiteral => "DATE {0}",
            O::DateTimeLiteral => "TIMESTAMP {0}",
            O::ToDate => "CAST({0} AS date)",
            O::ToDateTime => "CAST({0} AS timestamp)",
            O::ToTime => "CAST({0} AS time)",
            O::NormalizeDateTime => "{0}",
            O::ToUtc | O::FromUtc => "({0} AT TIME ZONE 'UTC')",
            O::Extract(DateField::Year) => "CAST(extract(year FROM {0}) AS integer)",
            O::Extract(DateField::Month) => "CAST(extract(month FROM {0}) AS integer)",
            O::Extract(DateField::Day) => "CAST(extract(day FROM {0}) AS integer)",
            O::Extract(DateField::Hour) => "CAST(extract(hour FROM {0}) AS integer)",
            O::Extract(DateField::Minute) => "CAST(extract(minute FROM {0}) AS integer)",
            O::Extract(DateField::Epoch) => "CAST(floor(extract(epoch FROM {0})) AS bigint)",
            O::Format => "to_char({0}, {1})",
            O::FormatMillis => "to_char({0}, 'SS.MS')",
            O::AddSeconds => "({0} + INTERVAL '{1} seconds')",
            O::AddMonths => "({0} + INTERVAL '{1} months')",
            O::DaysBetween => "({0} - {1})",
            O::RandomUuid => "gen_random_uuid()",
            O::RandomHex => "substr(encode(sha256(uuid_send(gen_random_uuid())), 'hex'), 1, 32)",
            O::Join { distinct, ordered } => match (distinct, ordered) {
                (false, false) => "string_agg({0}, {1})",
                (false, true) => "string_agg({0}, {1} ORDER BY {2})",
                (true, false) => "string_agg(DISTINCT {0}, {1})",
                (true, true) => "string_agg(DISTINCT {0}, {1} ORDER BY {2})",
            },
            O::Sort { nulls_first: true } => "{0}{1} NULLS FIRST",
            O::Sort { nulls_first: false } => "{0}{1} NULLS LAST",
            O::CrossJoin => "CROSS JOIN",
            O::FullJoin => "FULL JOIN",
            _ => return function_template(operation),
        })
    }

    fn non_ascii_test(&self) -> Option<&'static str> {
        Some("((CAST({0} AS text) COLLATE \"C\" ~ '[^ -~]') IS TRUE)")
    }

    fn next_value(&self, name: &str, _: &str) -> Option<String> {
        Some(format!("nextval('\"{name}\"'::regclass)"))
    }

    fn called_sequence<'a>(&self, default: &'a str) -> Option<&'a str> {
        let name = default
            .strip_prefix("nextval('")
            .and_then(|rest| rest.strip_suffix("'::regclass)"));
        name.filter(|name| !name.contains('\''))
    }
}

/// Returns the templates for bits, padding, JSON and computed intervals.
fn function_template(operation: Operation) -> Option<&'static str> {
    use Operation as O;
    Some(match operation {
        O::BitAnd => "({0} & {1})",
        O::BitOr => "({0} | {1})",
        O::BitXor => "({0} # {1})",
        O::ShiftLeft => "(CAST({0} AS bigint) << CAST({1} AS integer))",
        O::ShiftRight => "(CAST({0} AS bigint) >> CAST({1} AS integer))",
        O::LeadingNumber => LEADING_NUMBER,
        O::PadStart => "lpad({0}, CAST({1} AS integer), {2})",
        O::PadEnd => "rpad({0}, CAST({1} AS integer), {2})",
        O::SubstringIndex => SUBSTRING_INDEX,
        O::FieldLength => "length(split_part({, }))",
        O::MapNonAscii => MAP_NON_ASCII,
        // The operators reject NUL, or a character that the encoding lacks, anywhere in a document.
        O::ToJson => r"CAST(replace(replace({0}::text, '\b', '\bb'), '\u', '\ba') AS json)",
        O::FromJson => r"CAST(replace(replace({0}::text, '\ba', '\u'), '\bb', '\b') AS json)",
        O::JsonMember => "({0} -> {1})",
        O::JsonFirst => "(CASE json_typeof({0}) WHEN 'array' THEN {0} -> 0 ELSE {0} END)",
        O::JsonScalar => JSON_SCALAR,
        O::JsonSpaced => JSON_SPACED,
        O::JsonStringOr => {
            "(CASE json_typeof({0}) WHEN 'string' THEN {0} #>> ARRAY[]::text[] ELSE {1} END)"
        }
        O::Extract(DateField::Quarter) => "CAST(extract(quarter FROM {0}) AS integer)",
        O::AddComputedSeconds => "({0} + {1} * INTERVAL '1 second')",
        O::AddComputedMonths => "({0} + {1} * INTERVAL '1 month')",
        O::MicrosecondsBetween => "CAST(extract(epoch FROM {1} - {0}) * 1000000 AS bigint)",
        O::MonthsBetween => MONTHS_BETWEEN,
        O::FromUnixTime => "CAST(to_timestamp({0}) AS timestamp)",
        O::SessionToUtc => "(CAST({0} AS timestamptz) AT TIME ZONE 'UTC')",
        O::AtTimeZone { is_offset: false } => "({0} AT TIME ZONE {1})",
        // As a string, an offset would count westward.
        O::AtTimeZone { is_offset: true } => "({0} AT TIME ZONE INTERVAL {1})",
        O::IfZeroDate => "(CASE WHEN {0} = '-infinity' THEN {1} ELSE {2} END)",
        O::NullIfZeroDate => "nullif({0}, '-infinity')",
        _ => return None,
    })
}
