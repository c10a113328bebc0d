//! Parses SQL conditions. Supports the grammar common to all engines and the forms that PostgreSQL
//! prints in its catalog.

use super::parts::{Condition, Kind};
use super::words::{Placed, Word, words};
use crate::schema::Engine;

/// Parses a condition. Returns `None` if it uses unsupported syntax.
pub fn read(sql: &str, engine: Engine) -> Option<Condition> {
    let mut reader = Reader {
        words: words(sql, engine),
        at: 0,
        depth: 0,
    };
    let condition = reader.any_of()?;
    (reader.at == reader.words.len()).then_some(condition)
}

struct Reader {
    words: Vec<Placed>,
    at: usize,
    depth: u32,
}

/// Maximum nesting depth of parentheses.
const DEPTH_MAX: u32 = 50;

impl Reader {
    fn peek(&self) -> Option<&Word> {
        self.words.get(self.at).map(|placed| &placed.word)
    }

    fn take(&mut self) -> Option<Word> {
        let word = self.peek().cloned();
        self.at += 1;
        word
    }

    fn is(&self, bare: &str) -> bool {
        matches!(self.peek(), Some(Word::Bare(word)) if word == bare)
    }

    fn took(&mut self, bare: &str) -> bool {
        let is = self.is(bare);
        self.at += usize::from(is);
        is
    }

    fn took_mark(&mut self, mark: &str) -> bool {
        let is = matches!(self.peek(), Some(Word::Mark(found)) if *found == mark);
        self.at += usize::from(is);
        is
    }

    fn any_of(&mut self) -> Option<Condition> {
        let mut all = vec![self.all_of()?];
        while self.took("or") {
            all.push(self.all_of()?);
        }
        Some(joined(all, Condition::Any))
    }

    fn all_of(&mut self) -> Option<Condition> {
        let mut all = vec![self.negated()?];
        while self.took("and") || self.took_mark("&&") {
            all.push(self.negated()?);
        }
        Some(joined(all, Condition::All))
    }

    fn negated(&mut self) -> Option<Condition> {
        let mut negative = false;
        while self.took("not") {
            negative = !negative;
        }
        let found = self.compared()?;
        Some(if negative { not(found) } else { found })
    }

    fn compared(&mut self) -> Option<Condition> {
        let left = Box::new(self.sum()?);
        if self.took("isnull") {
            return Some(Condition::IsNull(left));
        }
        if self.took("notnull") {
            return Some(not(Condition::IsNull(left)));
        }
        if self.took("is") {
            let negated = self.took("not");
            let is_null = self.took("null").then_some(Condition::IsNull(left))?;
            return Some(if negated { not(is_null) } else { is_null });
        }
        let negated = self.took("not");
        if self.took("in") {
            let found = Condition::In(left, self.list("(", ")")?);
            return Some(if negated { not(found) } else { found });
        }
        if self.took("between") {
            let low = self.sum()?;
            let high = self.took("and").then(|| self.sum())??;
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
            Some(Word::Mark("=" | "==")) => "=",
            Some(Word::Mark("<>" | "!=")) => "<>",
            Some(Word::Mark(mark @ ("<" | "<=" | ">" | ">="))) => *mark,
            _ => return Some(*left),
        };
        self.at += 1;
        self.right(left, operator)
    }

    /// Parses the right operand of a comparison. PostgreSQL prints `IN (…)` as `= ANY (ARRAY[…])`
    /// and `NOT IN (…)` as `<> ALL (ARRAY[…])`.
    fn right(&mut self, left: Box<Condition>, operator: &'static str) -> Option<Condition> {
        let quantified = match operator {
            "=" => self.took("any"),
            "<>" => self.took("all"),
            _ => false,
        };
        if !quantified {
            return Some(Condition::Compare(left, operator, Box::new(self.sum()?)));
        }
        self.took_mark("(").then_some(())?;
        let array = self.sum()?;
        self.took_mark(")").then_some(())?;
        let Condition::Array(values) = array else {
            return None;
        };
        let found = Condition::In(left, values);
        Some(if operator == "=" { found } else { not(found) })
    }

    fn sum(&mut self) -> Option<Condition> {
        let mut left = self.product()?;
        loop {
            let operator = match self.peek() {
                Some(Word::Mark(mark @ ("+" | "-"))) => *mark,
                _ => return Some(left),
            };
            self.at += 1;
            let right = Box::new(self.product()?);
            left = Condition::Arithmetic(Box::new(left), operator, right);
        }
    }

    fn product(&mut self) -> Option<Condition> {
        let mut left = self.signed()?;
        while self.took_mark("*") {
            let right = Box::new(self.signed()?);
            left = Condition::Arithmetic(Box::new(left), "*", right);
        }
        Some(left)
    }

    fn signed(&mut self) -> Option<Condition> {
        let negative = self.took_mark("-");
        let mut value = self.single()?;
        while self.took_mark("::") {
            let wanted = self.kind()?;
            value = cast(value, wanted)?;
        }
        match (negative, value) {
            (false, value) => Some(value),
            (true, Condition::Number(digits)) => Some(Condition::Number(format!("-{digits}"))),
            (true, _) => None,
        }
    }

    fn single(&mut self) -> Option<Condition> {
        self.depth += 1;
        let found = (self.depth < DEPTH_MAX).then(|| self.single_within());
        self.depth -= 1;
        found.flatten()
    }

    fn single_within(&mut self) -> Option<Condition> {
        match self.take()? {
            Word::Number(digits) => Some(Condition::Number(digits)),
            Word::Text(text) => Some(Condition::Text(text)),
            Word::Name(name) => self.column(name),
            Word::Mark("(") => {
                let inner = self.any_of()?;
                self.took_mark(")").then_some(inner)
            }
            Word::Bare(word) => match word.as_str() {
                "true" => Some(Condition::Truth(true)),
                "false" => Some(Condition::Truth(false)),
                "array" => Some(Condition::Array(self.list("[", "]")?)),
                "char_length" | "character_length" | "length" if self.took_mark("(") => {
                    // MySQL's LENGTH counts bytes; the renderer accounts for that.
                    let inner = Box::new(self.sum()?);
                    self.took_mark(")").then_some(())?;
                    Some(Condition::Length(inner, word == "length"))
                }
                "upper" | "ucase" | "lower" | "lcase" if self.took_mark("(") => {
                    let case = if word.starts_with('u') {
                        "upper"
                    } else {
                        "lower"
                    };
                    let inner = Box::new(self.sum()?);
                    self.took_mark(")").then_some(())?;
                    Some(Condition::Case(inner, case))
                }
                _ if RESERVED.contains(&word.as_str()) => None,
                _ => self.column(word),
            },
            Word::Mark(_) | Word::Other => None,
        }
    }

    /// Parses a column reference. Function calls and qualified names are not supported.
    fn column(&mut self, name: String) -> Option<Condition> {
        match self.peek() {
            Some(Word::Mark("(" | ".")) => None,
            _ => Some(Condition::Column(name)),
        }
    }

    fn list(&mut self, open: &str, close: &str) -> Option<Vec<Condition>> {
        self.took_mark(open).then_some(())?;
        let mut values = vec![self.sum()?];
        while self.took_mark(",") {
            values.push(self.sum()?);
        }
        self.took_mark(close).then_some(values)
    }

    /// Parses the type name after `::`, as PostgreSQL prints it.
    fn kind(&mut self) -> Option<Kind> {
        let mut name = Vec::new();
        while let Some(Word::Bare(word)) = self.peek() {
            if RESERVED.contains(&word.as_str()) {
                break;
            }
            name.push(word.clone());
            self.at += 1;
        }
        if self.took_mark("(") {
            while !self.took_mark(")") {
                self.take()?;
            }
        }
        while self.took_mark("[") {
            self.took_mark("]").then_some(())?;
        }
        match name.join(" ").as_str() {
            "text" | "character varying" | "bpchar" | "character" => Some(Kind::Text),
            "numeric" | "double precision" | "real" => Some(Kind::Number),
            "integer" | "bigint" | "smallint" => Some(Kind::Whole),
            "date" => Some(Kind::Date),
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

fn joined(mut all: Vec<Condition>, join: fn(Vec<Condition>) -> Condition) -> Condition {
    match all.len() {
        1 => all.remove(0),
        _ => join(all),
    }
}

/// Applies a cast. Literals are converted immediately; other operands keep the cast, which the
/// renderer checks.
fn cast(value: Condition, wanted: Kind) -> Option<Condition> {
    match (value, wanted) {
        (Condition::Text(text), Kind::Text | Kind::Date) => Some(Condition::Text(text)),
        (Condition::Text(text), Kind::Number | Kind::Whole) => {
            let plain = text.chars().all(|c| c.is_ascii_digit() || "-.".contains(c));
            (plain && text.parse::<f64>().is_ok()).then_some(Condition::Number(text))
        }
        (Condition::Number(digits), Kind::Number | Kind::Whole) => Some(Condition::Number(digits)),
        (Condition::Array(values), wanted) => {
            let values = values.into_iter().map(|value| cast(value, wanted));
            Some(Condition::Array(values.collect::<Option<_>>()?))
        }
        (value, wanted) => Some(Condition::Cast(Box::new(value), wanted)),
    }
}
