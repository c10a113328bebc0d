//! Renders a condition in the target's SQL dialect. Rendering fails if a comparison would mix
//! operand types, or compare strings under different collation rules than the source.

use super::parts::{Between, Condition, Kind};
use crate::canonical::is_date;
use crate::schema::{CanonicalType, Column};

pub fn print(condition: &Condition, between: &Between<'_>) -> Option<(String, Vec<String>)> {
    let mut printer = Printer {
        between,
        columns: Vec::new(),
    };
    let text = printer.truth(condition)?;
    Some((text, printer.columns))
}

struct Printer<'a> {
    between: &'a Between<'a>,
    columns: Vec<String>,
}

impl Printer<'_> {
    /// Renders a node as a Boolean expression.
    fn truth(&mut self, condition: &Condition) -> Option<String> {
        match condition {
            Condition::Any(all) => self.joined(all, " OR "),
            Condition::All(all) => self.joined(all, " AND "),
            Condition::Not(inner) => match &**inner {
                Condition::IsNull(value) => Some(format!("({} IS NOT NULL)", self.part(value)?.0)),
                Condition::In(value, list) => self.listed(value, "NOT IN", list),
                inner => Some(format!("(NOT {})", self.truth(inner)?)),
            },
            Condition::IsNull(value) => Some(format!("({} IS NULL)", self.part(value)?.0)),
            Condition::In(value, list) => self.listed(value, "IN", list),
            Condition::Compare(left, operator, right) => {
                let (left, right) = self.pair(left, operator, right)?;
                Some(format!("({left} {operator} {right})"))
            }
            value => match self.part(value)? {
                (text, Kind::Truth) => Some(text),
                (text, Kind::Number | Kind::Whole) => Some(format!("({text} <> 0)")),
                _ => None,
            },
        }
    }

    fn joined(&mut self, all: &[Condition], word: &str) -> Option<String> {
        let parts: Option<Vec<String>> = all.iter().map(|part| self.truth(part)).collect();
        Some(format!("({})", parts?.join(word)))
    }

    fn listed(&mut self, value: &Condition, word: &str, list: &[Condition]) -> Option<String> {
        let mut left = String::new();
        let mut values = Vec::new();
        for one in list {
            let (text, value) = self.pair(value, "=", one)?;
            left = text;
            values.push(value);
        }
        Some(format!("({left} {word} ({}))", values.join(", ")))
    }

    /// Renders both operands of a comparison, if it has the same meaning on source and target.
    fn pair(
        &mut self,
        left: &Condition,
        operator: &str,
        right: &Condition,
    ) -> Option<(String, String)> {
        let ((one, kind), (two, other)) = (self.part(left)?, self.part(right)?);
        let equality = matches!(operator, "=" | "<>");
        let number = |kind| matches!(kind, Kind::Number | Kind::Whole);
        match (kind, other) {
            _ if number(kind) && number(other) => Some((one, two)),
            (Kind::Truth, Kind::Truth) if equality => Some((one, two)),
            // Convert between 0/1 and FALSE/TRUE when only one of the engines has a Boolean type.
            (Kind::Truth, _) if equality && number(other) => Some((one, truth_of(right)?)),
            (_, Kind::Truth) if equality && number(kind) => Some((one, digit_of(right)?)),
            (Kind::Text, Kind::Text) if equality && self.is_exact(left) && self.is_exact(right) => {
                // Engines differ in the case conversion of non-ASCII letters.
                let plain = matches!(right, Condition::Text(text) if text.is_ascii());
                (plain || !(has_case(left) || has_case(right))).then_some((one, two))
            }
            (Kind::Date, Kind::Date) => Some((one, two)),
            (Kind::Moment(..), Kind::Moment(..)) if kind == other => Some((one, two)),
            (Kind::Date, Kind::Text) => match right {
                Condition::Text(text) if text.len() == 10 && is_date(text) => Some((one, two)),
                _ => None,
            },
            _ => None,
        }
    }

    fn part(&mut self, condition: &Condition) -> Option<(String, Kind)> {
        match condition {
            Condition::Column(name) => self.column(name, false),
            Condition::Number(digits) => {
                let whole = !digits.contains('.');
                let kind = if whole { Kind::Whole } else { Kind::Number };
                Some((digits.clone(), kind))
            }
            Condition::Text(text) if text.contains('\0') => None,
            Condition::Text(text) => {
                let text = if self.between.to.facts().lexis.escapes {
                    text.replace('\\', "\\\\")
                } else {
                    text.clone()
                };
                Some((format!("'{}'", text.replace('\'', "''")), Kind::Text))
            }
            Condition::Truth(value) => {
                let word = if *value { "TRUE" } else { "FALSE" };
                Some((word.to_owned(), Kind::Truth))
            }
            Condition::Arithmetic(left, operator, right) => {
                let ((one, kind), (two, other)) = (self.operand(left)?, self.operand(right)?);
                let number = |kind| matches!(kind, Kind::Number | Kind::Whole);
                (number(kind) && number(other))
                    .then(|| (format!("({one} {operator} {two})"), Kind::Number))
            }
            Condition::Case(inner, function) => {
                let (text, kind) = self.part(inner)?;
                (kind == Kind::Text).then(|| (format!("{function}({text})"), Kind::Text))
            }
            Condition::Length(inner, is_length) => {
                let bytes = *is_length && self.between.from.facts().lexis.length_in_bytes;
                let (text, kind) = self.part(inner)?;
                let function = self.between.to.facts().lexis.char_length;
                (kind == Kind::Text && !bytes).then(|| (format!("{function}({text})"), Kind::Whole))
            }
            Condition::Cast(inner, wanted) => {
                let (text, kind) = self.part(inner)?;
                let kept = kind == *wanted || (kind == Kind::Whole && *wanted == Kind::Number);
                kept.then_some((text, kind))
            }
            _ => None,
        }
    }

    /// Renders an operand of an arithmetic expression.
    fn operand(&mut self, condition: &Condition) -> Option<(String, Kind)> {
        match condition {
            Condition::Column(name) => self.column(name, true),
            other => self.part(other),
        }
    }

    fn column(&mut self, name: &str, is_computed: bool) -> Option<(String, Kind)> {
        let Between {
            from, to, target, ..
        } = *self.between;
        let column = &target[self.place(name)?];
        if !self.columns.contains(&column.name) {
            self.columns.push(column.name.clone());
        }
        let (name, kind) = (to.facts().lexis.quoted(&column.name), kind_of(column));
        if from == to || !matches!(kind, Kind::Number | Kind::Whole) {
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

    fn place(&self, name: &str) -> Option<usize> {
        let columns = self.between.source;
        let names = &self.between.from.facts().names;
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
            Condition::Column(name) => self.place(name).is_some_and(|at| {
                let Between { from, to, .. } = self.between;
                let own = &self.between.source[at].collation;
                if from == to && *own == self.between.target[at].collation {
                    return true;
                }
                let collation = own.as_deref().map(str::to_ascii_lowercase);
                collation.map_or(self.between.exact_texts, |name| name.ends_with("bin"))
            }),
            Condition::Cast(inner, _) | Condition::Case(inner, _) => self.is_exact(inner),
            _ => true,
        }
    }
}

fn has_case(condition: &Condition) -> bool {
    match condition {
        Condition::Case(..) => true,
        Condition::Cast(inner, _) => has_case(inner),
        _ => false,
    }
}

fn truth_of(condition: &Condition) -> Option<String> {
    match condition {
        Condition::Number(digits) if digits == "0" => Some("FALSE".to_owned()),
        Condition::Number(digits) if digits == "1" => Some("TRUE".to_owned()),
        _ => None,
    }
}

fn digit_of(condition: &Condition) -> Option<String> {
    match condition {
        Condition::Truth(value) => Some(u8::from(*value).to_string()),
        _ => None,
    }
}

fn kind_of(column: &Column) -> Kind {
    match column.canonical {
        CanonicalType::Bool => Kind::Truth,
        CanonicalType::Int { .. } | CanonicalType::Year => Kind::Whole,
        CanonicalType::Decimal { scale: 0, .. } => Kind::Whole,
        CanonicalType::Decimal { .. }
        | CanonicalType::Numeric
        | CanonicalType::Float32
        | CanonicalType::Float64 => Kind::Number,
        CanonicalType::Text { .. } | CanonicalType::Enum { .. } => Kind::Text,
        CanonicalType::Date => Kind::Date,
        CanonicalType::DateTime { fraction } => Kind::Moment(fraction, false),
        CanonicalType::Timestamp { fraction } => Kind::Moment(fraction, true),
        _ => Kind::Other,
    }
}
