//! Renders a condition in the target's SQL dialect. Rendering fails if a comparison would mix
//! operand types, or compare strings under different collation rules than the source.

use super::ast::{Condition, OperandType, TranslationContext};
use crate::row::canonical_text::is_date;
use crate::schema::{CanonicalType, Column};

pub fn render_condition(
    condition: &Condition,
    between: &TranslationContext<'_>,
) -> Option<(String, Vec<String>)> {
    let mut printer = ConditionRenderer {
        context: between,
        columns: Vec::new(),
    };
    let text = printer.render_predicate(condition)?;
    Some((text, printer.columns))
}

struct ConditionRenderer<'a> {
    context: &'a TranslationContext<'a>,
    columns: Vec<String>,
}

impl ConditionRenderer<'_> {
    /// Renders a node as a Boolean expression.
    fn render_predicate(&mut self, condition: &Condition) -> Option<String> {
        match condition {
            Condition::Any(all) => self.render_joined(all, " OR "),
            Condition::All(all) => self.render_joined(all, " AND "),
            Condition::Not(inner) => match &**inner {
                Condition::IsNull(value) => {
                    Some(format!("({} IS NOT NULL)", self.render_value(value)?.0))
                }
                Condition::In(value, list) => self.render_in_list(value, "NOT IN", list),
                inner => Some(format!("(NOT {})", self.render_predicate(inner)?)),
            },
            Condition::IsNull(value) => Some(format!("({} IS NULL)", self.render_value(value)?.0)),
            Condition::In(value, list) => self.render_in_list(value, "IN", list),
            Condition::Compare(left, operator, right) => {
                let (left, right) = self.render_comparison(left, operator, right)?;
                Some(format!("({left} {operator} {right})"))
            }
            value => match self.render_value(value)? {
                (text, OperandType::Truth) => Some(text),
                (text, OperandType::Number | OperandType::Whole) => Some(format!("({text} <> 0)")),
                _ => None,
            },
        }
    }

    fn render_joined(&mut self, all: &[Condition], word: &str) -> Option<String> {
        let parts: Option<Vec<String>> =
            all.iter().map(|part| self.render_predicate(part)).collect();
        Some(format!("({})", parts?.join(word)))
    }

    fn render_in_list(
        &mut self,
        value: &Condition,
        word: &str,
        list: &[Condition],
    ) -> Option<String> {
        let mut left = String::new();
        let mut values = Vec::new();
        for one in list {
            let (text, value) = self.render_comparison(value, "=", one)?;
            left = text;
            values.push(value);
        }
        Some(format!("({left} {word} ({}))", values.join(", ")))
    }

    /// Renders both operands of a comparison, if it has the same meaning on source and target.
    fn render_comparison(
        &mut self,
        left: &Condition,
        operator: &str,
        right: &Condition,
    ) -> Option<(String, String)> {
        let ((lhs, kind), (rhs, other)) = (self.render_value(left)?, self.render_value(right)?);
        let equality = matches!(operator, "=" | "<>");
        let number = |kind| matches!(kind, OperandType::Number | OperandType::Whole);
        match (kind, other) {
            _ if number(kind) && number(other) => Some((lhs, rhs)),
            (OperandType::Truth, OperandType::Truth) if equality => Some((lhs, rhs)),
            // Convert between 0/1 and FALSE/TRUE when only one of the engines has a Boolean type.
            (OperandType::Truth, _) if equality && number(other) => {
                Some((lhs, digit_to_boolean(right)?))
            }
            (_, OperandType::Truth) if equality && number(kind) => {
                Some((lhs, boolean_to_digit(right)?))
            }
            (OperandType::Text, OperandType::Text)
                if equality && self.is_exact(left) && self.is_exact(right) =>
            {
                // Engines differ in the case conversion of non-ASCII letters.
                let plain = matches!(right, Condition::Text(text) if text.is_ascii());
                (plain || !(has_case_conversion(left) || has_case_conversion(right)))
                    .then_some((lhs, rhs))
            }
            (OperandType::Date, OperandType::Date) => Some((lhs, rhs)),
            (OperandType::Moment(..), OperandType::Moment(..)) if kind == other => Some((lhs, rhs)),
            (OperandType::Date, OperandType::Text) => match right {
                Condition::Text(text) if text.len() == 10 && is_date(text) => Some((lhs, rhs)),
                _ => None,
            },
            _ => None,
        }
    }

    fn render_value(&mut self, condition: &Condition) -> Option<(String, OperandType)> {
        match condition {
            Condition::Column(name) => self.render_column(name, false),
            Condition::Number(digits) => {
                let is_integer = !digits.contains('.');
                let kind = if is_integer {
                    OperandType::Whole
                } else {
                    OperandType::Number
                };
                Some((digits.clone(), kind))
            }
            Condition::Text(text) if text.contains('\0') => None,
            Condition::Text(text) => {
                let text = if self.context.to.facts().lexis.escapes {
                    text.replace('\\', "\\\\")
                } else {
                    text.clone()
                };
                Some((format!("'{}'", text.replace('\'', "''")), OperandType::Text))
            }
            Condition::Truth(value) => {
                let word = if *value { "TRUE" } else { "FALSE" };
                Some((word.to_owned(), OperandType::Truth))
            }
            Condition::Arithmetic(left, operator, right) => {
                let ((lhs, kind), (rhs, other)) =
                    (self.render_operand(left)?, self.render_operand(right)?);
                let number = |kind| matches!(kind, OperandType::Number | OperandType::Whole);
                (number(kind) && number(other))
                    .then(|| (format!("({lhs} {operator} {rhs})"), OperandType::Number))
            }
            Condition::Case(inner, function) => {
                let (text, kind) = self.render_value(inner)?;
                (kind == OperandType::Text)
                    .then(|| (format!("{function}({text})"), OperandType::Text))
            }
            Condition::Length(inner, is_length) => {
                let bytes = *is_length && self.context.from.facts().lexis.length_in_bytes;
                let (text, kind) = self.render_value(inner)?;
                let function = self.context.to.facts().lexis.char_length;
                (kind == OperandType::Text && !bytes)
                    .then(|| (format!("{function}({text})"), OperandType::Whole))
            }
            Condition::Cast(inner, cast_type) => {
                let (text, kind) = self.render_value(inner)?;
                let lossless = kind == *cast_type
                    || (kind == OperandType::Whole && *cast_type == OperandType::Number);
                lossless.then_some((text, kind))
            }
            _ => None,
        }
    }

    /// Renders an operand of an arithmetic expression.
    fn render_operand(&mut self, condition: &Condition) -> Option<(String, OperandType)> {
        match condition {
            Condition::Column(name) => self.render_column(name, true),
            other => self.render_value(other),
        }
    }

    fn render_column(&mut self, name: &str, is_computed: bool) -> Option<(String, OperandType)> {
        let TranslationContext {
            from, to, target, ..
        } = *self.context;
        let column = &target[self.column_index(name)?];
        if !self.columns.contains(&column.name) {
            self.columns.push(column.name.clone());
        }
        let (name, kind) = (to.facts().lexis.quoted(&column.name), operand_type(column));
        if from == to || !matches!(kind, OperandType::Number | OperandType::Whole) {
            return Some((name, kind));
        }
        // SQLite computes in double precision, where 0.1 + 0.2 does not equal 0.3.
        let is_decimal = matches!(
            column.canonical,
            CanonicalType::Decimal { scale: 1.., .. } | CanonicalType::Numeric
        );
        if is_computed && is_decimal && to.facts().takes_any_value {
            return None;
        }
        match to.dialect().as_number(column, is_computed) {
            Some(number) => Some((format!("CAST({name} AS {number})"), kind)),
            None => Some((name, kind)),
        }
    }

    fn column_index(&self, name: &str) -> Option<usize> {
        let columns = self.context.source;
        let names = &self.context.from.facts().names;
        let exact = columns.iter().position(|column| column.name == name);
        let loose = || {
            let mut columns = columns.iter();
            columns.position(|column| names.alike(&column.name, name))
        };
        exact.or_else(loose)
    }

    /// Returns whether the source compares this string operand bytewise, or with the same collation
    /// as the target.
    fn is_exact(&self, condition: &Condition) -> bool {
        match condition {
            Condition::Column(name) => self.column_index(name).is_some_and(|at| {
                let TranslationContext { from, to, .. } = self.context;
                let own = &self.context.source[at].collation;
                if from == to && *own == self.context.target[at].collation {
                    return true;
                }
                let collation = own.as_deref().map(str::to_ascii_lowercase);
                collation.map_or(self.context.exact_texts, |name| name.ends_with("bin"))
            }),
            Condition::Cast(inner, _) | Condition::Case(inner, _) => self.is_exact(inner),
            _ => true,
        }
    }
}

fn has_case_conversion(condition: &Condition) -> bool {
    match condition {
        Condition::Case(..) => true,
        Condition::Cast(inner, _) => has_case_conversion(inner),
        _ => false,
    }
}

fn digit_to_boolean(condition: &Condition) -> Option<String> {
    match condition {
        Condition::Number(digits) if digits == "0" => Some("FALSE".to_owned()),
        Condition::Number(digits) if digits == "1" => Some("TRUE".to_owned()),
        _ => None,
    }
}

fn boolean_to_digit(condition: &Condition) -> Option<String> {
    match condition {
        Condition::Truth(value) => Some(u8::from(*value).to_string()),
        _ => None,
    }
}

fn operand_type(column: &Column) -> OperandType {
    match column.canonical {
        CanonicalType::Bool => OperandType::Truth,
        CanonicalType::Int { .. } | CanonicalType::Year => OperandType::Whole,
        CanonicalType::Decimal { scale: 0, .. } => OperandType::Whole,
        CanonicalType::Decimal { .. }
        | CanonicalType::Numeric
        | CanonicalType::Float32
        | CanonicalType::Float64 => OperandType::Number,
        CanonicalType::Text { .. } | CanonicalType::Enum { .. } => OperandType::Text,
        CanonicalType::Date => OperandType::Date,
        CanonicalType::DateTime { fraction } => OperandType::Moment(fraction, false),
        CanonicalType::Timestamp { fraction } => OperandType::Moment(fraction, true),
        _ => OperandType::Other,
    }
}
