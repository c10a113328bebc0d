//! Case-insensitive comparisons in table definitions, where a caveat would omit the definition.
//!
//! A collation that folds only ASCII letters is reproduced exactly. Most others agree with it on
//! printable ASCII text, so a CHECK constraint is enforced for such values and passes the others.
//! The target thus never rejects a row that the source accepts.

use sqlparser::ast::{BinaryOperator, Expr};

use super::context::Context;
use super::expression::without_parentheses;
use super::value::{Kind, Value};
use super::{Purpose, Result};
use crate::engine::sql_dialect::{CaseRules, Collation, Operation, Typing};

impl<'a> Context<'a> {
    /// Converts plain columns and constants so that a binary comparison ignores case as the source
    /// does. Returns false, and changes nothing, if that is not possible.
    pub(super) fn fold_case(&mut self, values: &mut [Value], trims: bool) -> Result<bool> {
        let (Some(purpose), Ok(lower)) = (self.purpose, self.template(Operation::AsciiLower))
        else {
            return Ok(false);
        };
        // Columns that disagree on trailing spaces have no common collation.
        let common = self.source_collation(values);
        if values
            .iter()
            .filter_map(|value| value.source_collation)
            .any(|collation| collation != common)
        {
            return Ok(false);
        }
        let test = self.to.engine.sql_dialect().non_ascii_test();
        let is_printable = |text: &str| text.bytes().all(|byte| (b' '..=b'~').contains(&byte));
        let folds_as = |folding| {
            values.iter().any(|value| value.column.is_some())
                && values
                    .iter()
                    .all(|value| match (value.pair(), value.as_text()) {
                        (Some(pair), _) => pair.case_folding == Some(folding),
                        (None, Some(text)) => folding == CaseRules::Ascii || is_printable(text),
                        (None, None) => false,
                    })
        };
        let exemption = match test {
            _ if folds_as(CaseRules::Ascii) => None,
            Some(_) if purpose == Purpose::Check && folds_as(CaseRules::Neutral) => test,
            _ => return Ok(false),
        };
        for value in values {
            if let Some(text) = value.as_text() {
                let text = if trims {
                    text.trim_end_matches(' ')
                } else {
                    text
                };
                *value = self.string(&text.to_ascii_lowercase())?;
                continue;
            }
            if let Some(template) = exemption {
                let condition = self.build(template, &[value], Kind::Boolean)?;
                self.exemptions.insert(condition.sql);
            }
            if trims {
                *value = self.apply(Operation::TrimEnd, &[value], Kind::Text)?;
            }
            *value = self.build(lower, &[value], Kind::Text)?;
            value.target_collation = Some(Collation::BINARY);
        }
        Ok(true)
    }

    /// Translates a constraint so that each operand of its AND passes the values that
    /// [`Context::fold_case`] cannot compare in that operand.
    pub(crate) fn with_exemptions(&mut self, expr: &'a Expr) -> Result<Value> {
        let all = std::mem::take(&mut self.exemptions);
        let (mut pending, mut conditions) = (vec![expr], Vec::new());
        while let Some(expr) = pending.pop() {
            if let Expr::BinaryOp {
                left,
                op: BinaryOperator::And,
                right,
            } = without_parentheses(expr)
            {
                pending.extend([&**right, &**left]);
                continue;
            }
            let condition = self.condition(expr)?;
            let mut condition = self.reject_zero_division(condition)?;
            for exemption in std::mem::take(&mut self.exemptions) {
                condition.sql = format!("({} OR {exemption})", condition.sql);
            }
            conditions.push(condition);
        }
        self.exemptions = all;
        self.build("({ AND })", &Vec::from_iter(&conditions), Kind::Boolean)
    }

    pub(crate) fn exemption_caveat(&self) -> Option<String> {
        let caveat = "a comparison passes text with a character outside printable ASCII, which the source's \
                      collation may treat as another one";
        (!self.exemptions.is_empty()).then(|| caveat.to_owned())
    }

    /// Returns whether a value derives from a target column whose type ignores case. Such a type
    /// overloads string functions, and their results do not keep it.
    pub(crate) fn has_case_insensitive_type(&self, value: &Value) -> bool {
        self.target.typing == Typing::Strict
            && !self.is_same_engine()
            && value
                .target_collation
                .is_some_and(|collation| collation.is_insensitive)
    }
}
