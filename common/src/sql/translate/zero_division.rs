//! Makes a CHECK constraint reject the rows for which the source raises "division by zero".
//!
//! A translated quotient is NULL for such a row, which passes a constraint, and not every target can
//! raise an error. Each node therefore gets the condition under which its evaluation fails. The
//! condition respects short circuits: `b = 0 OR a / b > 1` never fails.

use sqlparser::ast::{BinaryOperator as B, Expr};

use super::context::Context;
use super::value::{Evaluated, Kind, Value};
use super::{Purpose, Result, unsupported};
use crate::engine::sql_dialect::{Conditional, Function, TextFunction};

const LENIENT_SOURCE: &str =
    "it rejects a division by zero, which the source accepts outside strict mode";

/// When the source skips operands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ShortCircuit {
    Never,
    AfterTrue,
    AfterFalse,
    AfterNull,
    AfterNotNull,
    /// The operands are this many conditions and then the results, after the subject if there is one.
    Case {
        conditions: usize,
        has_subject: bool,
    },
    If,
}

impl Context<'_> {
    /// Replaces the entries of `evaluated` from `first` on, which are the operands of `expr`, by its own.
    pub(crate) fn track_zero_division(
        &mut self,
        expr: &Expr,
        value: &Value,
        first: usize,
    ) -> Result<()> {
        if self.purpose != Some(Purpose::Check) || self.source_is_dynamic() {
            return Ok(());
        }
        let operands = self.evaluated.split_off(first);
        let mut failures = Vec::new();
        for (position, operand) in operands.iter().enumerate() {
            let Some(failure) = &operand.failure else {
                continue;
            };
            // The tested value is translated last.
            if matches!(expr, Expr::In { .. }) && position + 1 < operands.len() {
                return unsupported("a division in an IN list");
            }
            let circuit = self.short_circuit(expr, value.kind);
            let mut conditions = self.conditions_to_reach(circuit, &operands[..position])?;
            conditions.push(failure.clone());
            failures.push(self.build("({ AND })", &Vec::from_iter(&conditions), Kind::Boolean)?);
        }
        if let Expr::BinaryOp {
            op: B::Divide | B::Modulo | B::MyIntegerDivide,
            ..
        } = expr
            && let [dividend, divisor] = operands.as_slice()
            && !divisor.value.is_nonzero_constant()
        {
            if !self.source_is_strict() {
                self.notes.insert(LENIENT_SOURCE.to_owned());
            }
            let divisor = self.numeric_operand(&divisor.value)?;
            failures.push(self.build(
                "({0} IS NOT NULL AND {1} = 0)",
                &[&dividend.value, &divisor],
                Kind::Boolean,
            )?);
        }
        let failure = match failures.len() {
            0 | 1 => failures.pop(),
            _ => Some(self.build("({ OR })", &Vec::from_iter(&failures), Kind::Boolean)?),
        };
        self.evaluated.push(Evaluated {
            value: value.clone(),
            failure,
        });
        Ok(())
    }

    /// Completes the condition that was translated last.
    pub(crate) fn reject_zero_division(&mut self, condition: Value) -> Result<Value> {
        match self.evaluated.pop().and_then(|evaluated| evaluated.failure) {
            Some(failure) => self.build(
                "({0} AND ({1} IS NOT TRUE))",
                &[&condition, &failure],
                Kind::Boolean,
            ),
            None => Ok(condition),
        }
    }

    fn short_circuit(&self, expr: &Expr, kind: Kind) -> ShortCircuit {
        use ShortCircuit as S;
        // MySQL stops at a NULL operand, except in arithmetic on integers and floating-point numbers.
        let usual = if self.source_is_strict() {
            S::Never
        } else {
            S::AfterNull
        };
        match expr {
            Expr::BinaryOp { op: B::Or, .. } => S::AfterTrue,
            Expr::BinaryOp { op: B::And, .. } => S::AfterFalse,
            Expr::BinaryOp {
                op: B::Spaceship, ..
            }
            | Expr::In { .. } => S::Never,
            Expr::BinaryOp {
                op: B::Plus | B::Minus | B::Multiply | B::Divide | B::Modulo | B::MyIntegerDivide,
                ..
            } if matches!(kind, Kind::Integer | Kind::Float) => S::Never,
            Expr::Case {
                operand,
                conditions,
                ..
            } => S::Case {
                conditions: conditions.len(),
                has_subject: operand.is_some(),
            },
            Expr::Function(call) => {
                let name = call.name.to_string().to_ascii_lowercase();
                match self.from.engine.sql_dialect().function(&name, 2) {
                    Some(Function::Conditional(Conditional::Coalesce)) => S::AfterNotNull,
                    Some(Function::Conditional(Conditional::If)) => S::If,
                    Some(Function::Text(TextFunction::ConcatWithSeparator)) => S::Never,
                    _ => usual,
                }
            }
            _ => usual,
        }
    }

    /// Returns the conditions under which the source evaluates the operand that follows `earlier`.
    fn conditions_to_reach(
        &mut self,
        circuit: ShortCircuit,
        earlier: &[Evaluated],
    ) -> Result<Vec<Value>> {
        use ShortCircuit as S;
        let (template, is_condition) = match circuit {
            S::Never => return Ok(Vec::new()),
            S::AfterTrue => ("({0} IS NOT TRUE)", true),
            S::AfterFalse => ("({0} IS NOT FALSE)", true),
            S::AfterNull => ("({0} IS NOT NULL)", false),
            S::AfterNotNull => ("({0} IS NULL)", false),
            S::If => return self.conditions_of_branch(None, earlier, 1),
            S::Case {
                conditions,
                has_subject,
            } => {
                let subject = earlier.first().filter(|_| has_subject);
                let rest = &earlier[usize::from(subject.is_some())..];
                return self.conditions_of_branch(subject, rest, conditions);
            }
        };
        let mut conditions = Vec::new();
        for Evaluated { value, .. } in earlier {
            let value = self.convert(
                value,
                if is_condition {
                    Kind::Boolean
                } else {
                    value.kind
                },
            )?;
            conditions.push(self.build(template, &[&value], Kind::Boolean)?);
        }
        Ok(conditions)
    }

    fn conditions_of_branch(
        &mut self,
        subject: Option<&Evaluated>,
        earlier: &[Evaluated],
        count: usize,
    ) -> Result<Vec<Value>> {
        let chosen = earlier.len().checked_sub(count);
        let mut conditions = Vec::new();
        for (position, Evaluated { value, .. }) in earlier.iter().take(count).enumerate() {
            let test = match subject {
                Some(subject) => self.compare(&subject.value, "=", value)?,
                None => self.convert(value, Kind::Boolean)?,
            };
            if chosen == Some(position) {
                conditions.push(test);
                break;
            }
            conditions.push(self.build("({0} IS NOT TRUE)", &[&test], Kind::Boolean)?);
        }
        Ok(conditions)
    }
}
