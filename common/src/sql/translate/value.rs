//! A translated expression with the facts that the rules need about it.

use std::fmt;
use std::sync::Arc;

use super::ColumnComparison;
use crate::engine::sql_dialect::{CaseRules, Collation, Operation, Storage, Zone};
use crate::schema::TableRef;
use crate::schema::{CanonicalType, Column};

/// The type of an expression on the source. The target's SQL has the corresponding type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Kind {
    #[default]
    Null,
    Boolean,
    Integer,
    /// An exact number with at most this scale, if one is known.
    Decimal(Option<u16>),
    Float,
    Float32,
    Text,
    /// Text with [`Storage::Padded`].
    PaddedText,
    /// A string literal of a type such as an enum, which only a column can give meaning to.
    Label,
    Bytes,
    Uuid,
    Date,
    Time,
    DateTime,
    /// A point in time.
    Timestamp,
    /// A value that can only be selected, counted and tested for NULL.
    Opaque,
}

impl Kind {
    pub(super) fn is_number(self) -> bool {
        matches!(
            self,
            Kind::Integer | Kind::Decimal(_) | Kind::Float | Kind::Float32
        )
    }

    pub(super) fn is_text(self) -> bool {
        matches!(self, Kind::Text | Kind::PaddedText)
    }

    pub(crate) fn has_date(self) -> bool {
        matches!(self, Kind::Date | Kind::DateTime | Kind::Timestamp)
    }

    pub(super) fn scale(self) -> Option<u16> {
        match self {
            Kind::Null | Kind::Boolean | Kind::Integer => Some(0),
            Kind::Decimal(scale) => scale,
            _ => None,
        }
    }

    pub(crate) fn from_canonical(canonical: &CanonicalType) -> Kind {
        use CanonicalType as T;
        match canonical {
            T::Bool => Kind::Boolean,
            T::Int { .. } | T::Year => Kind::Integer,
            T::Decimal { scale, .. } => Kind::Decimal(Some(*scale)),
            T::Numeric => Kind::Decimal(None),
            T::Float32 => Kind::Float32,
            T::Float64 => Kind::Float,
            T::Text { .. } | T::Enum { .. } => Kind::Text,
            T::Bytes { .. } => Kind::Bytes,
            T::Uuid => Kind::Uuid,
            T::Date => Kind::Date,
            T::Time { .. } => Kind::Time,
            T::DateTime { .. } => Kind::DateTime,
            T::Timestamp { .. } => Kind::Timestamp,
            _ => Kind::Opaque,
        }
    }

    /// Returns a type that holds every value of this kind.
    pub(super) fn canonical(self) -> CanonicalType {
        use CanonicalType as T;
        match self {
            Kind::Boolean => T::Bool,
            Kind::Integer => T::Int {
                bits: 64,
                unsigned: false,
            },
            Kind::Decimal(_) => T::Numeric,
            Kind::Float => T::Float64,
            Kind::Float32 => T::Float32,
            Kind::Bytes => T::Bytes { max_len: None },
            Kind::Uuid => T::Uuid,
            Kind::Date => T::Date,
            Kind::Time => T::Time { fraction: 6 },
            Kind::DateTime => T::DateTime { fraction: 6 },
            Kind::Timestamp => T::Timestamp { fraction: 6 },
            Kind::Null | Kind::Text | Kind::PaddedText | Kind::Label | Kind::Opaque => {
                T::Text { max_chars: None }
            }
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Null => "NULL",
            Kind::Boolean => "a Boolean",
            Kind::Integer => "an integer",
            Kind::Decimal(_) => "a decimal",
            Kind::Float => "a floating-point number",
            Kind::Float32 => "a single-precision number",
            Kind::Text => "text",
            Kind::PaddedText => "blank-padded text",
            Kind::Bytes => "binary data",
            Kind::Uuid => "a UUID",
            Kind::Date => "a date",
            Kind::Time => "a time",
            Kind::DateTime => "a timestamp",
            Kind::Timestamp => "a timestamp with time zone",
            Kind::Label | Kind::Opaque => "a value of an engine-specific type",
        })
    }
}

/// How closely the target's value matches the source's, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fidelity {
    #[default]
    Exact,
    /// A quotient that is exact once it is rounded to its scale. The source also rounds it late.
    Unrounded,
    Approximate,
    Unordered,
}

/// The table column that a value reads.
#[derive(Debug)]
pub(super) struct ColumnPair {
    /// The source table that stores the column.
    pub table: TableRef,
    pub source: Column,
    pub target: Column,
    pub storage: Storage,
    /// The time zone in which the job interprets the side that has none, unless it is UTC.
    pub time_zone: Option<String>,
    pub source_collation: Collation,
    pub target_collation: Collation,
    /// How the source ignores case, if the target is another engine.
    pub case_folding: Option<CaseRules>,
}

/// The current time plus constant intervals, which can be written anew for any time zone.
#[derive(Clone, Debug)]
pub(super) struct Clock {
    pub zone: Zone,
    pub fraction: u8,
    pub shifts: Vec<(Operation, i64)>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Value {
    /// SQL for the target that can be an operand without parentheses.
    pub sql: String,
    pub kind: Kind,
    pub fidelity: Fidelity,
    /// The text of a constant.
    pub literal: Option<String>,
    /// For a plain column, its definitions and the SQL for its stored value.
    pub column: Option<(Arc<ColumnPair>, String)>,
    /// The collations of text that derives from a column.
    pub source_collation: Option<Collation>,
    pub target_collation: Option<Collation>,
    pub clock: Option<Clock>,
    /// For the result of UPPER or LOWER, its entry in `Context::case_conversions`.
    pub case_conversion: Option<usize>,
    pub is_not_null: bool,
    pub is_not_negative: bool,
    /// Whether the value was [`Fidelity::Unrounded`] before it was returned.
    pub is_quotient: bool,
    /// Whether text consists of the digits of an integer.
    pub is_digits: bool,
    /// Whether an integer can only be 0, 1 or NULL.
    pub is_truth_value: bool,
    /// Whether text was extracted from JSON by a source that converts it to a number when needed.
    pub is_json_text: bool,
    /// Whether an integer has 64 bits on the source.
    pub is_bigint: bool,
    /// Whether a dynamically typed source may hold the number as an integer.
    pub may_be_integer: bool,
    /// Whether text derives from a column that is not in UTF-8.
    pub has_other_encoding: bool,
}

impl Value {
    pub(super) fn new(sql: impl Into<String>, kind: Kind) -> Value {
        Value {
            sql: sql.into(),
            kind,
            ..Value::default()
        }
    }

    pub(super) fn constant(sql: impl Into<String>, kind: Kind, text: &str) -> Value {
        Value {
            literal: Some(text.to_owned()),
            is_not_null: true,
            is_not_negative: !text.starts_with('-'),
            ..Value::new(sql, kind)
        }
    }

    pub(super) fn integer(number: i64) -> Value {
        let text = number.to_string();
        Value::constant(&text, Kind::Integer, &text)
    }

    pub(super) fn null() -> Value {
        Value::new("NULL", Kind::Null)
    }

    pub(super) fn pair(&self) -> Option<&ColumnPair> {
        self.column.as_ref().map(|(pair, _)| &**pair)
    }

    pub(super) fn has_storage(&self, storage: Storage) -> bool {
        self.pair().is_some_and(|pair| pair.storage == storage)
    }

    /// Returns the SQL that selects the value, leaving a plain column as it is stored.
    pub(super) fn selected(&self) -> &str {
        self.column.as_ref().map_or(&self.sql, |(_, stored)| stored)
    }

    pub(crate) fn as_integer(&self) -> Option<i64> {
        self.literal
            .as_ref()
            .filter(|_| self.kind == Kind::Integer)?
            .parse()
            .ok()
    }

    pub(crate) fn is_nonzero_constant(&self) -> bool {
        self.literal
            .as_ref()
            .is_some_and(|text| text.parse() != Ok(0.0))
    }

    pub(super) fn as_text(&self) -> Option<&str> {
        self.literal
            .as_deref()
            .filter(|_| matches!(self.kind, Kind::Text | Kind::Label))
    }

    /// Returns the values of an enum column.
    pub(super) fn labels(&self) -> Option<&[String]> {
        match &self.pair()?.source.canonical {
            CanonicalType::Enum { values } => Some(values),
            _ => None,
        }
    }

    pub(super) fn comparison(&self) -> ColumnComparison {
        match self.fidelity {
            Fidelity::Unordered if self.kind.is_text() => ColumnComparison::UnorderedList,
            Fidelity::Approximate if self.kind.is_number() => ColumnComparison::Approximate,
            _ => ColumnComparison::Exact,
        }
    }
}

/// Describes the value in a reason.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.pair() {
            Some(ColumnPair { source, target, .. }) if self.kind == Kind::Opaque => {
                write!(
                    f,
                    "{} ({}, migrated as {})",
                    source.name, source.native_type, target.native_type
                )
            }
            Some(pair) => write!(f, "{} ({})", pair.source.name, self.kind),
            None => self.kind.fmt(f),
        }
    }
}

/// A translated node whose parent is not complete yet.
pub(super) struct Evaluated {
    pub value: Value,
    /// The condition under which the source fails to evaluate the node.
    pub failure: Option<Value>,
}

/// A column of a query's result or of a relation.
#[derive(Clone, Debug)]
pub(super) struct Output {
    /// The name on the source.
    pub name: String,
    pub value: Value,
}

/// A translated query whose select list can still be converted and renamed.
#[derive(Default)]
pub(super) struct QueryBody {
    /// The text before the select list.
    pub head: String,
    pub outputs: Vec<Output>,
    /// The text after the select list.
    pub tail: String,
    /// Whether the query has WITH, ORDER BY or LIMIT, so that it cannot take further clauses.
    pub is_closed: bool,
    /// Whether the query aggregates all its rows into one.
    pub is_single_row: bool,
}
