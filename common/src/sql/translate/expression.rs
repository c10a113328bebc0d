//! Dispatches on the syntax of an expression. Syntax that is not listed here is refused.

use sqlparser::ast::{self, BinaryOperator, CaseWhen, CastKind, Expr, UnaryOperator};

use super::columns::DOUBLE_DIGITS;
use super::context::Context;
use super::value::{Fidelity, Kind, Value};
use super::{Result, unsupported};
use crate::engine::sql_dialect::{JsonFunction, Operation, Typing};

pub(crate) fn without_parentheses(mut expr: &Expr) -> &Expr {
    while let Expr::Nested(inner) = expr {
        expr = inner;
    }
    expr
}

/// Returns the operands of a chain of an associative operator, without recursion.
pub(crate) fn chain_operands<'a>(expr: &'a Expr, operator: &BinaryOperator) -> Vec<&'a Expr> {
    let (mut operands, mut pending) = (Vec::new(), vec![expr]);
    while let Some(expr) = pending.pop() {
        match without_parentheses(expr) {
            Expr::BinaryOp { left, op, right } if op == operator => {
                pending.extend([&**right, &**left])
            }
            _ => operands.push(expr),
        }
    }
    operands
}

impl<'a> Context<'a> {
    pub(super) fn expr(&mut self, expr: &'a Expr) -> Result<Value> {
        let ungrouped = self.scope.ungrouped.len();
        let (expr, first_operand) = (without_parentheses(expr), self.evaluated.len());
        let value = self.nested(|this| this.dispatch(expr))?;
        self.track_zero_division(expr, &value, first_operand)?;
        self.charge(value.sql.len() + self.scope.group_keys.len())?;
        Ok(self.substitute_group_key(value, ungrouped))
    }

    pub(crate) fn exprs(
        &mut self,
        exprs: impl IntoIterator<Item = &'a Expr>,
    ) -> Result<Vec<Value>> {
        let mut values = Vec::new();
        for expr in exprs {
            values.push(self.expr(expr)?);
        }
        Ok(values)
    }

    pub(super) fn condition(&mut self, expr: &'a Expr) -> Result<Value> {
        let value = self.expr(expr)?;
        self.convert(&value, Kind::Boolean)
    }

    fn dispatch(&mut self, expr: &'a Expr) -> Result<Value> {
        match expr {
            Expr::Identifier(name) => self.resolve_column(std::slice::from_ref(name)),
            Expr::CompoundIdentifier(parts) => self.resolve_column(parts),
            Expr::Value(value) => self.literal(&value.value),
            // ASCII text is the same in these character sets.
            Expr::Prefixed { prefix, value }
                if ["_latin1", "_ascii"].contains(&prefix.value.as_str())
                    && value.to_string().is_ascii() =>
            {
                self.expr(value)
            }
            Expr::TypedString(typed) => {
                let text = self.literal(&typed.value.value)?;
                self.cast(&text, &typed.data_type)
            }
            Expr::Cast {
                kind: CastKind::Cast | CastKind::DoubleColon,
                expr,
                data_type,
                format: None,
            } => {
                let value = self.expr(expr)?;
                self.cast(&value, data_type)
            }
            _ if self.is_bit_operation(expr) => self.bit_expression(expr),
            Expr::UnaryOp { op, expr } => self.unary(op, expr),
            Expr::BinaryOp { left, op, right } => self.binary(expr, left, op, right),
            Expr::Case {
                operand,
                conditions,
                else_result,
                ..
            } => self.case(operand.as_deref(), conditions, else_result.as_deref()),
            Expr::Function(call) => self.call(call),
            Expr::Subquery(query) => self.scalar_subquery(query),
            Expr::Substring { .. }
            | Expr::Trim { .. }
            | Expr::Position { .. }
            | Expr::Convert { .. }
            | Expr::Floor { .. }
            | Expr::Ceil { .. }
            | Expr::Extract { .. }
            | Expr::AtTimeZone { .. } => self.keyword_call(expr),
            _ => self.predicate(expr),
        }
    }

    pub(super) fn literal(&mut self, literal: &ast::Value) -> Result<Value> {
        match literal {
            ast::Value::Null => Ok(Value::null()),
            ast::Value::Boolean(true) => Ok(Value::constant("TRUE", Kind::Boolean, "1")),
            ast::Value::Boolean(false) => Ok(Value::constant("FALSE", Kind::Boolean, "0")),
            ast::Value::Number(digits, false) => self.number(digits),
            ast::Value::SingleQuotedString(text) | ast::Value::EscapedStringLiteral(text) => {
                self.string(text)
            }
            _ => unsupported(format!("the literal {literal}")),
        }
    }

    pub(super) fn number(&mut self, text: &str) -> Result<Value> {
        const DIGITS_MAX: usize = 30;
        if let Ok(integer) = text.parse() {
            return Ok(Value::integer(integer));
        }
        if !text.parse().is_ok_and(f64::is_finite) || text.len() > DIGITS_MAX {
            return unsupported(format!("the number {text}"));
        }
        let scale = text.split_once('.').map_or(0, |(_, digits)| digits.len());
        let mut value = Value::constant(text, Kind::Decimal(Some(scale as u16)), text);
        if text.contains(['e', 'E']) || self.source_is_dynamic() {
            value.sql = self.apply(Operation::ToFloat, &[&value], Kind::Float)?.sql;
            value.kind = Kind::Float;
        } else if self.target_is_dynamic() && text.len() > usize::from(DOUBLE_DIGITS) + 1 {
            value.fidelity = Fidelity::Approximate;
        }
        Ok(value)
    }

    fn unary(&mut self, operator: &UnaryOperator, operand: &'a Expr) -> Result<Value> {
        // See `SqlDialect::normalize_token`. The parser lets `~` bind less tightly than `*`.
        let is_negation = *operator == UnaryOperator::BitwiseNot
            && self.source.typing == Typing::Coercing
            && !matches!(operand, Expr::BinaryOp { .. });
        if is_negation || *operator == UnaryOperator::Not {
            let value = self.condition(operand)?;
            return self.negate_if(true, value);
        }
        if *operator != UnaryOperator::Minus {
            return unsupported(format!("the prefix operator {operator}"));
        }
        let value = self.expr(operand)?;
        self.minus(&value)
    }

    pub(crate) fn negate_if(&mut self, negated: bool, condition: Value) -> Result<Value> {
        if negated {
            self.build("(NOT {0})", &[&condition], Kind::Boolean)
        } else {
            Ok(condition)
        }
    }

    fn binary(
        &mut self,
        whole: &'a Expr,
        left: &'a Expr,
        operator: &BinaryOperator,
        right: &'a Expr,
    ) -> Result<Value> {
        use BinaryOperator as B;
        match operator {
            B::And | B::Or => {
                let mut operands = Vec::new();
                for operand in chain_operands(whole, operator) {
                    operands.push(self.condition(operand)?);
                }
                self.build(
                    &format!("({{ {operator} }})"),
                    &Vec::from_iter(&operands),
                    Kind::Boolean,
                )
            }
            B::StringConcat => {
                let operands = chain_operands(whole, operator);
                if operands
                    .iter()
                    .any(|operand| matches!(operand, Expr::BinaryOp { .. }))
                {
                    return unsupported("mixing || with other operators without parentheses");
                }
                let operands = self.exprs(operands)?;
                self.concat(&operands, false)
            }
            B::Plus | B::Minus | B::Multiply | B::Divide | B::Modulo | B::MyIntegerDivide => {
                let left = self.expr(left)?;
                if left.kind.has_date() && matches!(operator, B::Plus | B::Minus) {
                    return self.date_arithmetic(&left, *operator == B::Minus, right);
                }
                let right = self.expr(right)?;
                self.arithmetic(&left, operator, &right)
            }
            B::LongArrow => self.json_call(JsonFunction::Text, &[left, right]),
            _ => self.binary_predicate(left, operator, right),
        }
    }

    fn case(
        &mut self,
        operand: Option<&'a Expr>,
        branches: &'a [CaseWhen],
        otherwise: Option<&'a Expr>,
    ) -> Result<Value> {
        let operand = operand.map(|operand| self.expr(operand)).transpose()?;
        let mut conditions = Vec::new();
        for branch in branches {
            let value = self.expr(&branch.condition)?;
            conditions.push(match &operand {
                Some(operand) => self.compare(operand, "=", &value)?,
                None => value,
            });
        }
        let results = self.exprs(
            branches
                .iter()
                .map(|branch| &branch.result)
                .chain(otherwise),
        )?;
        self.choose(&conditions, &results)
    }

    /// Builds a CASE expression. A result without a condition is the ELSE branch.
    pub(super) fn choose(&mut self, conditions: &[Value], results: &[Value]) -> Result<Value> {
        let (mut branches, kind) = self.unify(results)?;
        for (position, branch) in branches.iter_mut().enumerate() {
            branch.sql = match conditions.get(position) {
                Some(condition) => format!(
                    "WHEN {} THEN {}",
                    self.convert(condition, Kind::Boolean)?.sql,
                    branch.sql
                ),
                None => format!("ELSE {}", branch.sql),
            };
        }
        let is_truth_value = results.iter().all(|result| {
            result.is_truth_value
                || matches!(result.kind, Kind::Null | Kind::Boolean)
                || matches!(result.as_integer(), Some(0 | 1))
        });
        Ok(Value {
            is_truth_value,
            ..self.build("(CASE { } END)", &Vec::from_iter(&branches), kind)?
        })
    }
}
