//! The syntax tree of a SQL condition, and the context needed to translate it.

use crate::schema::{Column, Engine};

/// A node in the syntax tree of a SQL condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    Column(String),
    Number(String),
    Text(String),
    Truth(bool),
    Array(Vec<Condition>),
    Any(Vec<Condition>),
    All(Vec<Condition>),
    Not(Box<Condition>),
    IsNull(Box<Condition>),
    In(Box<Condition>, Vec<Condition>),
    Compare(Box<Condition>, &'static str, Box<Condition>),
    Arithmetic(Box<Condition>, &'static str, Box<Condition>),
    /// A call to `upper` or `lower`.
    Case(Box<Condition>, &'static str),
    /// The length of a string. The flag is true if the function was written as LENGTH, which counts
    /// bytes in MySQL.
    Length(Box<Condition>, bool),
    Cast(Box<Condition>, OperandType),
}

/// The type category of an operand, which determines what it can be compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperandType {
    Number,
    /// An integer.
    Whole,
    Text,
    Truth,
    Date,
    /// A timestamp: the number of fractional digits, and whether it is time zone aware.
    Moment(u8, bool),
    Other,
}

/// The engines and the table columns between which a condition is translated. Both column lists
/// have the same order.
#[derive(Clone, Copy, Debug)]
pub struct TranslationContext<'a> {
    pub from: Engine,
    pub to: Engine,
    pub source: &'a [Column],
    pub target: &'a [Column],
    /// Whether the source compares strings bytewise in columns without an explicit collation.
    pub exact_texts: bool,
}
