//! Parses SQL conditions. Supports the grammar common to all engines and the forms that PostgreSQL
//! prints in its catalog.

use super::ast::{Condition, OperandType};
use super::tokens::{ConditionToken, SpannedToken, tokenize_condition};
use crate::schema::Engine;

/// Parses a condition. Returns `None` if it uses unsupported syntax.
pub fn parse_condition(sql: &str, engine: Engine) -> Option<Condition> {
    let mut reader = ConditionParser {
        tokens: tokenize_condition(sql, engine),
        position: 0,
        depth: 0,
    };
    let condition = reader.parse_or()?;
    (reader.position == reader.tokens.len()).then_some(condition)
}

struct ConditionParser {
    tokens: Vec<SpannedToken>,
    position: usize,
    depth: u32,
}

/// Maximum nesting depth of parentheses.
const DEPTH_MAX: u32 = 50;

impl ConditionParser {
    fn peek(&self) -> Option<&ConditionToken> {
        self.tokens.get(self.position).map(|placed| &placed.word)
    }

    fn next_token(&mut self) -> Option<ConditionToken> {
        let word = self.peek().cloned();
        self.position += 1;
        word
    }

    fn peek_keyword(&self, bare: &str) -> bool {
        matches!(self.peek(), Some(ConditionToken::Bare(word)) if word == bare)
    }

    fn eat_keyword(&mut self, bare: &str) -> bool {
        let is = self.peek_keyword(bare);
        self.position += usize::from(is);
        is
    }

    fn eat_symbol(&mut self, symbol: &str) -> bool {
        let is = matches!(self.peek(), Some(ConditionToken::Mark(found)) if *found == symbol);
        self.position += usize::from(is);
        is
    }

    fn parse_or(&mut self) -> Option<Condition> {
        let mut all = vec![self.parse_and()?];
        while self.eat_keyword("or") {
            all.push(self.parse_and()?);
        }
        Some(combine(all, Condition::Any))
    }

    fn parse_and(&mut self) -> Option<Condition> {
        let mut all = vec![self.parse_not()?];
        while self.eat_keyword("and") || self.eat_symbol("&&") {
            all.push(self.parse_not()?);
        }
        Some(combine(all, Condition::All))
    }

    fn parse_not(&mut self) -> Option<Condition> {
        let mut negative = false;
        while self.eat_keyword("not") {
            negative = !negative;
        }
        let found = self.parse_comparison()?;
        Some(if negative { not(found) } else { found })
    }

    fn parse_comparison(&mut self) -> Option<Condition> {
        let left = Box::new(self.parse_sum()?);
        if self.eat_keyword("isnull") {
            return Some(Condition::IsNull(left));
        }
        if self.eat_keyword("notnull") {
            return Some(not(Condition::IsNull(left)));
        }
        if self.eat_keyword("is") {
            let negated = self.eat_keyword("not");
            let is_null = self
                .eat_keyword("null")
                .then_some(Condition::IsNull(left))?;
            return Some(if negated { not(is_null) } else { is_null });
        }
        let negated = self.eat_keyword("not");
        if self.eat_keyword("in") {
            let found = Condition::In(left, self.parse_list("(", ")")?);
            return Some(if negated { not(found) } else { found });
        }
        if self.eat_keyword("between") {
            let low = self.parse_sum()?;
            let high = self.eat_keyword("and").then(|| self.parse_sum())??;
            let found = Condition::All(vec![
                Condition::Compare(left.clone(), ">=", Box::new(low)),
                Condition::Compare(left, "<=", Box::new(high)),
            ]);
            return Some(if negated { not(found) } else { found });
        }
        if negated {
            return None;
        }
        let operator = match self.peek() {
            Some(ConditionToken::Mark("=" | "==")) => "=",
            Some(ConditionToken::Mark("<>" | "!=")) => "<>",
            Some(ConditionToken::Mark(symbol @ ("<" | "<=" | ">" | ">="))) => *symbol,
            _ => return Some(*left),
        };
        self.position += 1;
        self.parse_right_operand(left, operator)
    }

    /// Parses the right operand of a comparison. PostgreSQL prints `IN (…)` as `= ANY (ARRAY[…])`
    /// and `NOT IN (…)` as `<> ALL (ARRAY[…])`.
    fn parse_right_operand(
        &mut self,
        left: Box<Condition>,
        operator: &'static str,
    ) -> Option<Condition> {
        let quantified = match operator {
            "=" => self.eat_keyword("any"),
            "<>" => self.eat_keyword("all"),
            _ => false,
        };
        if !quantified {
            return Some(Condition::Compare(
                left,
                operator,
                Box::new(self.parse_sum()?),
            ));
        }
        self.eat_symbol("(").then_some(())?;
        let array = self.parse_sum()?;
        self.eat_symbol(")").then_some(())?;
        let Condition::Array(values) = array else {
            return None;
        };
        let found = Condition::In(left, values);
        Some(if operator == "=" { found } else { not(found) })
    }

    fn parse_sum(&mut self) -> Option<Condition> {
        let mut left = self.parse_product()?;
        loop {
            let operator = match self.peek() {
                Some(ConditionToken::Mark(symbol @ ("+" | "-"))) => *symbol,
                _ => return Some(left),
            };
            self.position += 1;
            let right = Box::new(self.parse_product()?);
            left = Condition::Arithmetic(Box::new(left), operator, right);
        }
    }

    fn parse_product(&mut self) -> Option<Condition> {
        let mut left = self.parse_unary()?;
        while self.eat_symbol("*") {
            let right = Box::new(self.parse_unary()?);
            left = Condition::Arithmetic(Box::new(left), "*", right);
        }
        Some(left)
    }

    fn parse_unary(&mut self) -> Option<Condition> {
        let negative = self.eat_symbol("-");
        let mut value = self.parse_primary()?;
        while self.eat_symbol("::") {
            let cast_type = self.parse_cast_type()?;
            value = cast(value, cast_type)?;
        }
        match (negative, value) {
            (false, value) => Some(value),
            (true, Condition::Number(digits)) => Some(Condition::Number(format!("-{digits}"))),
            (true, _) => None,
        }
    }

    fn parse_primary(&mut self) -> Option<Condition> {
        self.depth += 1;
        let found = (self.depth < DEPTH_MAX).then(|| self.parse_primary_inner());
        self.depth -= 1;
        found.flatten()
    }

    fn parse_primary_inner(&mut self) -> Option<Condition> {
        match self.next_token()? {
            ConditionToken::Number(digits) => Some(Condition::Number(digits)),
            ConditionToken::Text(text) => Some(Condition::Text(text)),
            ConditionToken::Name(name) => self.parse_column(name),
            ConditionToken::Mark("(") => {
                let inner = self.parse_or()?;
                self.eat_symbol(")").then_some(inner)
            }
            ConditionToken::Bare(word) => match word.as_str() {
                "true" => Some(Condition::Truth(true)),
                "false" => Some(Condition::Truth(false)),
                "array" => Some(Condition::Array(self.parse_list("[", "]")?)),
                "char_length" | "character_length" | "length" if self.eat_symbol("(") => {
                    // MySQL's LENGTH counts bytes; the renderer accounts for that.
                    let inner = Box::new(self.parse_sum()?);
                    self.eat_symbol(")").then_some(())?;
                    Some(Condition::Length(inner, word == "length"))
                }
                "upper" | "ucase" | "lower" | "lcase" if self.eat_symbol("(") => {
                    let case = if word.starts_with('u') {
                        "upper"
                    } else {
                        "lower"
                    };
                    let inner = Box::new(self.parse_sum()?);
                    self.eat_symbol(")").then_some(())?;
                    Some(Condition::Case(inner, case))
                }
                _ if RESERVED.contains(&word.as_str()) => None,
                _ => self.parse_column(word),
            },
            ConditionToken::Mark(_) | ConditionToken::Other => None,
        }
    }

    /// Parses a column reference. Function calls and qualified names are not supported.
    fn parse_column(&mut self, name: String) -> Option<Condition> {
        match self.peek() {
            Some(ConditionToken::Mark("(" | ".")) => None,
            _ => Some(Condition::Column(name)),
        }
    }

    fn parse_list(&mut self, open: &str, close: &str) -> Option<Vec<Condition>> {
        self.eat_symbol(open).then_some(())?;
        let mut values = vec![self.parse_sum()?];
        while self.eat_symbol(",") {
            values.push(self.parse_sum()?);
        }
        self.eat_symbol(close).then_some(values)
    }

    /// Parses the type name after `::`, as PostgreSQL prints it.
    fn parse_cast_type(&mut self) -> Option<OperandType> {
        let mut name = Vec::new();
        while let Some(ConditionToken::Bare(word)) = self.peek() {
            if RESERVED.contains(&word.as_str()) {
                break;
            }
            name.push(word.clone());
            self.position += 1;
        }
        if self.eat_symbol("(") {
            while !self.eat_symbol(")") {
                self.next_token()?;
            }
        }
        while self.eat_symbol("[") {
            self.eat_symbol("]").then_some(())?;
        }
        match name.join(" ").as_str() {
            "text" | "character varying" | "bpchar" | "character" => Some(OperandType::Text),
            "numeric" | "double precision" | "real" => Some(OperandType::Number),
            "integer" | "bigint" | "smallint" => Some(OperandType::Whole),
            "date" => Some(OperandType::Date),
            _ => None,
        }
    }
}

/// Keywords that are never treated as column names.
const RESERVED: [&str; 14] = [
    "and", "or", "not", "is", "in", "null", "between", "like", "case", "when", "select", "exists",
    "collate", "escape",
];

fn not(condition: Condition) -> Condition {
    Condition::Not(Box::new(condition))
}

fn combine(mut all: Vec<Condition>, join: fn(Vec<Condition>) -> Condition) -> Condition {
    match all.len() {
        1 => all.remove(0),
        _ => join(all),
    }
}

/// Applies a cast. Literals are converted immediately; other operands keep the cast, which the
/// renderer checks.
fn cast(value: Condition, cast_type: OperandType) -> Option<Condition> {
    match (value, cast_type) {
        (Condition::Text(text), OperandType::Text | OperandType::Date) => {
            Some(Condition::Text(text))
        }
        (Condition::Text(text), OperandType::Number | OperandType::Whole) => {
            let plain = text.chars().all(|c| c.is_ascii_digit() || "-.".contains(c));
            (plain && text.parse::<f64>().is_ok()).then_some(Condition::Number(text))
        }
        (Condition::Number(digits), OperandType::Number | OperandType::Whole) => {
            Some(Condition::Number(digits))
        }
        (Condition::Array(values), cast_type) => {
            let values = values.into_iter().map(|value| cast(value, cast_type));
            Some(Condition::Array(values.collect::<Option<_>>()?))
        }
        (value, cast_type) => Some(Condition::Cast(Box::new(value), cast_type)),
    }
}
