//! What the SQL translator knows about an engine: the meaning of its SQL as a source, and the
//! spelling of each [`Operation`] as a target.

use sqlparser::ast::Expr;
use sqlparser::tokenizer::Token;

use crate::schema::{CanonicalType, Column, TableSchema};

/// The expression language of one engine.
pub(crate) trait SqlDialect: Sync {
    fn grammar(&self) -> &'static dyn sqlparser::dialect::Dialect;

    fn semantics(&self) -> &'static Semantics;

    /// Replaces a token that the grammar lacks by equivalent ones. Returns `None` to refuse it.
    fn normalize_token(&self, token: Token, _previous: &Token) -> Option<Vec<Token>> {
        Some(vec![token])
    }

    /// Resolves a built-in function. `name` keeps its quotes and schema, which tell user-defined
    /// functions apart, and is otherwise in lower case.
    fn function(&self, name: &str, argument_count: usize) -> Option<Function>;

    /// Recognizes a default that assembles a random value from several calls.
    fn random_value(&self, _: &Expr) -> Option<RandomValue> {
        None
    }

    /// Interprets the lower-case type name of a cast.
    fn cast_type(&self, name: &str) -> Option<CastType>;

    fn storage(&self, column: &Column) -> Storage;

    fn collation(&self, table: &TableSchema, column: &Column) -> Collation;

    /// Returns whether a column has a user-defined collation, whose rules are unknown.
    fn has_custom_collation(&self, _: &Column) -> bool {
        false
    }

    /// Returns the collation that comes closest to ignoring only case.
    fn case_insensitive_collation(&self, _version: &str) -> Option<&'static str> {
        None
    }

    /// Returns the non-ASCII letters that LOWER or UPPER changes in a column and their replacements,
    /// if they are known.
    fn case_mapping(&self, _: &Column, _upper: bool) -> Option<(String, String)> {
        None
    }

    /// Returns the value that a column without a declared default gets when an insert omits it.
    fn implicit_default(&self, _: &Column) -> Option<String> {
        None
    }

    /// Returns the SQL for an operation, or `None` if this server version has none. `{0}` stands
    /// for the first operand, and `{, }` for all operands joined by the text between the braces.
    /// Operands and results never need further parentheses.
    fn template(&self, operation: Operation, version: &str) -> Option<&'static str>;

    /// Whether the server cuts off a string aggregate at a length that ordinary data reaches.
    fn truncates_string_aggregates(&self, _version: &str) -> bool {
        false
    }

    fn has_expression_defaults(&self, _version: &str) -> bool {
        true
    }

    /// Whether an index key can be an expression. `is_long` means that it reads long strings.
    fn has_expression_indexes(&self, _version: &str, _is_long: bool) -> bool {
        true
    }

    /// Whether an invisible virtual column can stand for the predicate of a unique index.
    fn has_invisible_key_columns(&self, _version: &str) -> bool {
        false
    }

    /// Whether a table can hold rows that violate one of its enforced CHECK constraints.
    fn admits_check_violations(&self, _version: &str) -> bool {
        true
    }

    /// Returns the expression for the next value of a sequence, if the server has sequences. `name`
    /// consists of letters, digits and underscores.
    fn next_value(&self, _name: &str, _version: &str) -> Option<String> {
        None
    }

    /// Returns the SQL name of the sequence whose next value a default expression takes.
    fn called_sequence<'a>(&self, _default: &'a str) -> Option<&'a str> {
        None
    }

    /// Returns the template of a condition that text has a character outside printable ASCII. The
    /// condition is false for NULL.
    fn non_ascii_test(&self) -> Option<&'static str> {
        None
    }
}

/// The rules in which engines evaluate the same SQL differently.
pub(crate) struct Semantics {
    pub typing: Typing,
    /// If set, `/` and AVG of exact numbers give a decimal with this many additional digits.
    /// Otherwise, `/` of two integers truncates.
    pub division_extra_scale: Option<u16>,
    /// Whether NULL comes first in ascending order.
    pub nulls_first: bool,
    /// The collation of text that comes from no column.
    pub literal_collation: Collation,
    /// Whether only ASCII letters have a case. LIKE then ignores it, and has no default escape.
    pub ascii_case_only: bool,
    /// Whether [`Operation::Match`] takes a glob pattern.
    pub matches_globs: bool,
    /// Whether expressions have a type for a point in time. Otherwise they hold it as UTC.
    pub has_zoned_timestamps: bool,
    /// The codes of the date formatting function. A code precedes any other that it starts with.
    pub format_codes: &'static [(&'static str, DateField)],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Typing {
    /// Booleans are not numbers, and the catalog prints every conversion as a cast. A call with
    /// unexpected argument types therefore refers to a user-defined function.
    Strict,
    /// Operands are converted implicitly.
    Coercing,
    /// Types belong to values. Decimals are integers or doubles, and dates are text in UTC.
    Dynamic,
}

/// How strings are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Collation {
    /// Whether strings that differ in case, or in other ways such as accents, can be equal.
    pub is_insensitive: bool,
    pub ignores_trailing_spaces: bool,
    pub sorts_by_code_point: bool,
}

impl Collation {
    pub(crate) const BINARY: Collation = Collation {
        is_insensitive: false,
        ignores_trailing_spaces: false,
        sorts_by_code_point: true,
    };

    /// Whether only identical strings are equal.
    pub(crate) fn is_exact(self) -> bool {
        !self.is_insensitive && !self.ignores_trailing_spaces
    }
}

/// Which strings a case-insensitive column treats as equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CaseRules {
    /// Those that differ in the case of ASCII letters.
    Ascii,
    /// Like `Ascii` for printable ASCII text. Other characters follow further rules.
    Neutral,
    /// The rules of a language or locale apply to ASCII letters too, as with the Turkish I.
    Language,
}

/// How a column behaves in expressions, beyond its canonical type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Storage {
    Plain,
    /// Text that is padded with spaces until it is cast, or a number that is printed with zeros.
    Padded,
    /// Text that built-in functions receive through a cast.
    Varying,
    /// Text in an encoding other than UTF-8.
    OtherEncoding,
    /// A floating-point number with a scale, to which computed results are also rounded.
    FixedScale,
    /// The declared type does not convert values to the canonical type.
    Untyped,
    /// A type with operators of its own, such as an array.
    Special,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CastType {
    Canonical(CanonicalType),
    /// A type that can take a string literal, such as an enum.
    Label,
    Interval,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RandomValue {
    Uuid,
    Hex { digits: usize, upper_case: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DateField {
    Year,
    Quarter,
    Month,
    Day,
    Hour,
    Minute,
    Second,
    /// `SS.fff`.
    SecondWithMillis,
    /// Seconds since 1970.
    Epoch,
}

/// The form in which the clock is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Zone {
    /// A point in time, for a column that converts between time zones.
    Aware,
    Session,
    Utc,
}

/// The meaning of a source function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Function {
    Aggregate(Aggregate),
    Conditional(Conditional),
    Number(NumberFunction),
    Text(TextFunction),
    Time(TimeFunction),
    /// The whole units, which the first argument names, between two timestamps.
    TimeDifference,
    Json(JsonFunction),
    /// A window function that has no arguments and the same name in every engine.
    Ranking(&'static str),
    /// A window function that returns its argument from a neighboring row.
    Neighbor(&'static str),
    RandomUuid,
    /// A call that always returns this JSON document.
    JsonConstant(&'static str),
}

/// What a function returns for a path in a JSON document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JsonFunction {
    Document,
    /// The content of a string, or the JSON text of another value.
    Text,
    /// The text of a scalar, with 1 and 0 for Booleans.
    Scalar,
    /// Turns its argument from `Document` into `Text`.
    Unquote,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Aggregate {
    Count,
    Sum,
    Average,
    Min,
    Max,
    /// Joins strings. The separator is the second argument, or else is given in a clause.
    Join {
        separator_argument: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conditional {
    Coalesce,
    If,
    IsNull,
    NullIf,
    Extreme { greatest: bool, skips_nulls: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NumberFunction {
    Abs,
    Round,
    Floor,
    Ceiling,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TextFunction {
    Concat { skips_nulls: bool },
    ConcatWithSeparator,
    Lower,
    Upper,
    CharLength,
    ByteLength,
    Substring,
    Left,
    Right,
    Trim(Operation),
    Replace,
    Pad(Operation),
    SubstringIndex,
    Position { needle_first: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeFunction {
    Now(Zone),
    Today(Zone),
    TimeOfDay(Zone),
    Date,
    DateTime,
    Extract(DateField),
    Format {
        format_first: bool,
    },
    /// Days since the year 0.
    DayNumber,
    /// Extracts the field that the first argument names, as a floating-point number.
    Part,
    /// Truncates to the field that the first argument names.
    Truncate,
    /// `AT TIME ZONE`, with the zone as first argument.
    InZone,
    FromUnixTime,
}

impl Function {
    /// Resolves the functions that have the same name and meaning in every engine.
    pub(crate) fn standard(name: &str) -> Option<Function> {
        Some(match name {
            "count" => Function::Aggregate(Aggregate::Count),
            "sum" => Function::Aggregate(Aggregate::Sum),
            "avg" => Function::Aggregate(Aggregate::Average),
            "min" => Function::Aggregate(Aggregate::Min),
            "max" => Function::Aggregate(Aggregate::Max),
            "row_number" => Function::Ranking("row_number"),
            "rank" => Function::Ranking("rank"),
            "dense_rank" => Function::Ranking("dense_rank"),
            "lag" => Function::Neighbor("lag"),
            "lead" => Function::Neighbor("lead"),
            "coalesce" => Function::Conditional(Conditional::Coalesce),
            "nullif" => Function::Conditional(Conditional::NullIf),
            "abs" => Function::Number(NumberFunction::Abs),
            "round" => Function::Number(NumberFunction::Round),
            "ceiling" => Function::Number(NumberFunction::Ceiling),
            "lower" => Function::Text(TextFunction::Lower),
            "upper" => Function::Text(TextFunction::Upper),
            "octet_length" => Function::Text(TextFunction::ByteLength),
            "ltrim" => Function::Text(TextFunction::Trim(Operation::TrimStart)),
            "rtrim" => Function::Text(TextFunction::Trim(Operation::TrimEnd)),
            "lpad" => Function::Text(TextFunction::Pad(Operation::PadStart)),
            "rpad" => Function::Text(TextFunction::Pad(Operation::PadEnd)),
            "replace" => Function::Text(TextFunction::Replace),
            "date" => Function::Time(TimeFunction::Date),
            _ => return None,
        })
    }
}

/// An operation whose spelling depends on the target. Unless stated otherwise, the result is NULL
/// if an operand is NULL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// NULL with the type that the operand names.
    TypedNull,
    /// Equality in which NULL equals NULL.
    NotDistinct,
    /// The treatment of NULL is unspecified for this operation and the next.
    Greatest,
    Least,
    BooleanToInteger,
    /// Converts an integral number to a signed 64-bit integer.
    ToInteger,
    ToDecimal,
    ToFloat,
    /// Converts an exact number, a UUID or an enum value to text.
    ToText,
    /// Truncates toward zero.
    DivideIntegers,
    DivideDecimals,
    /// The treatment of ties is unspecified.
    RoundFloat,
    Floor,
    Ceiling,
    /// Bit operations take and return signed 64-bit integers.
    BitAnd,
    BitOr,
    BitXor,
    /// The result of a shift is unspecified unless the count is between 0 and 63.
    ShiftLeft,
    /// Keeps the sign.
    ShiftRight,
    /// The number with which text starts, or 0.
    LeadingNumber,
    Concat,
    /// The operands are the text, a length that is not negative, and padding that is not empty.
    PadStart,
    PadEnd,
    /// The operands are the text, a delimiter, and the number of fields from the start or, if it is
    /// negative, from the end.
    SubstringIndex,
    /// The operands are the text, a delimiter and the position of a field. A missing field is empty.
    FieldLength,
    /// Replaces the characters of the second operand, none of which is ASCII, by those of the third.
    /// Both are JSON strings. A single-byte encoding uses the function that the fourth operand names.
    MapNonAscii,
    /// Prepares a document for `JsonMember`. `FromJson` restores a part of it.
    ToJson,
    FromJson,
    /// The member with a key, or the element at an index.
    JsonMember,
    /// The first element of an array, or any other value itself.
    JsonFirst,
    /// See [`JsonFunction::Scalar`].
    JsonScalar,
    /// JSON text with one space after each comma and colon, and no other white space.
    JsonSpaced,
    /// The content of a JSON string, or else the second operand.
    JsonStringOr,
    /// The text at a path such as `$."a"[0]`, for a target without `JsonMember`.
    JsonTextAtPath,
    /// Gives text the collation [`Collation::BINARY`].
    CollateBinary,
    AsciiLower,
    AsciiUpper,
    ByteLength,
    Right,
    Trim,
    TrimStart,
    TrimEnd,
    /// The position of the second operand in the first.
    Position,
    /// Matches a glob pattern, or a LIKE pattern with the escape character `!`.
    Match,
    /// The operand is the least number of fractional digits that is wanted.
    Now(Zone),
    DateLiteral,
    DateTimeLiteral,
    ToDate,
    /// Converts a date, or a point in time in the session's zone, to a date and time.
    ToDateTime,
    ToTime,
    /// Makes timestamps of different precision comparable.
    NormalizeDateTime,
    ToUtc,
    FromUtc,
    Extract(DateField),
    Format,
    /// Formats [`DateField::SecondWithMillis`].
    FormatMillis,
    /// The second operand of this operation and the next is an integer literal.
    AddSeconds,
    AddMonths,
    AddComputedSeconds,
    AddComputedMonths,
    DaysBetween,
    /// The time from the first operand to the second, both after `NormalizeDateTime`.
    MicrosecondsBetween,
    /// Like `MicrosecondsBetween`, in whole months.
    MonthsBetween,
    /// Gives a date and time in the session's zone.
    FromUnixTime,
    SessionToUtc,
    /// Converts a local time to a point in time or back. The second operand is the zone.
    AtTimeZone {
        is_offset: bool,
    },
    /// The second operand if the first stands for a zero date, and otherwise the third.
    IfZeroDate,
    NullIfZeroDate,
    RandomUuid,
    /// 32 lower-case hexadecimal digits.
    RandomHex,
    /// A string aggregate. The operands are the text, the separator and the sort keys.
    Join {
        distinct: bool,
        ordered: bool,
    },
    /// A sort key. The operands are the expression and its direction.
    Sort {
        nulls_first: bool,
    },
    CrossJoin,
    FullJoin,
}
