//! Bit operators. The target computes on signed 64-bit integers, and the result becomes unsigned if
//! the source's is.

use sqlparser::ast::{self, BinaryOperator as B, Expr, UnaryOperator};

use crate::engine::sql_dialect::{Operation, Typing};
use crate::schema::CanonicalType;
use crate::sql::translate::context::Context;
use crate::sql::translate::conversion::no_conversion;
use crate::sql::translate::expression::without_parentheses;
use crate::sql::translate::value::{Fidelity, Kind, Value};
use crate::sql::translate::{Result, unsupported};

/// Returns the operation of a bit operator, and its precedence where the operators have several.
fn bit_operation(operator: &B) -> Option<(Operation, u8)> {
    Some(match operator {
        B::BitwiseOr => (Operation::BitOr, 0),
        B::BitwiseAnd => (Operation::BitAnd, 1),
        B::PGBitwiseShiftLeft => (Operation::ShiftLeft, 2),
        B::PGBitwiseShiftRight => (Operation::ShiftRight, 2),
        B::BitwiseXor | B::PGBitwiseXor => (Operation::BitXor, 3),
        _ => return None,
    })
}

/// Splits a chain of bit operators without parentheses. The parser's precedence is no engine's.
fn split_chain(mut expr: &Expr) -> (Vec<&Expr>, Vec<(Operation, u8)>) {
    let (mut operands, mut operators, mut pending) = (Vec::new(), Vec::new(), Vec::new());
    loop {
        while let Expr::BinaryOp { left, op, right } = expr
            && let Some(operator) = bit_operation(op)
        {
            pending.push((operator, &**right));
            expr = left;
        }
        operands.push(expr);
        let Some((operator, right)) = pending.pop() else {
            return (operands, operators);
        };
        operators.push(operator);
        expr = right;
    }
}

fn prefixed(expr: &Expr, operator: UnaryOperator) -> Option<&Expr> {
    match expr {
        Expr::UnaryOp { op, expr } if *op == operator => Some(expr),
        _ => None,
    }
}

impl<'a> Context<'a> {
    fn has_unsigned_bits(&self) -> bool {
        self.source.typing == Typing::Coercing
    }

    /// Returns the operand of `~`. See `SqlDialect::normalize_token`.
    fn complemented(&self, mut expr: &'a Expr) -> Option<&'a Expr> {
        if self.has_unsigned_bits() {
            expr = prefixed(expr, UnaryOperator::Plus)?;
        }
        // The parser lets `~` bind less tightly than `*`.
        prefixed(expr, UnaryOperator::BitwiseNot)
            .filter(|operand| !matches!(operand, Expr::BinaryOp { .. }))
    }

    pub(crate) fn is_bit_operation(&self, expr: &'a Expr) -> bool {
        matches!(expr, Expr::BinaryOp { op, .. } if bit_operation(op).is_some())
            || self.complemented(expr).is_some()
    }

    pub(crate) fn bit_expression(&mut self, expr: &'a Expr) -> Result<Value> {
        let bits = self.signed_bits(expr)?;
        if bits.is_not_negative || !self.has_unsigned_bits() {
            return Ok(bits);
        }
        let mut unsigned = self.build(
            "(CASE WHEN {0} < 0 THEN {0} + 18446744073709551616 ELSE {0} END)",
            &[&bits],
            Kind::Decimal(Some(0)),
        )?;
        if self.target_is_dynamic() {
            self.rounding_caveat();
            unsigned.fidelity = Fidelity::Approximate;
        }
        Ok(unsigned)
    }

    fn signed_bits(&mut self, expr: &'a Expr) -> Result<Value> {
        let expr = without_parentheses(expr);
        self.nested(|this| match this.complemented(expr) {
            Some(operand) => {
                let bits = this.signed_bits(operand)?;
                this.complement(&bits)
            }
            None if this.is_bit_operation(expr) => this.bit_chain(expr),
            None => this.bit_operand(expr),
        })
    }

    fn complement(&mut self, bits: &Value) -> Result<Value> {
        self.build("(-1 - {0})", &[bits], Kind::Integer)
    }

    fn bit_chain(&mut self, expr: &'a Expr) -> Result<Value> {
        let (operands, mut operators) = split_chain(expr);
        // `^` binds more tightly than arithmetic.
        let has_xor = operators
            .iter()
            .any(|operator| operator.0 == Operation::BitXor);
        let mut values = Vec::new();
        for operand in operands {
            if has_xor && matches!(operand, Expr::BinaryOp { .. }) {
                return unsupported("mixing ^ with arithmetic without parentheses");
            }
            values.push(self.signed_bits(operand)?);
        }
        let has_precedence = self.has_unsigned_bits();
        while let Some(at) = (0..operators.len())
            .rev()
            .max_by_key(|at| has_precedence.then_some(operators[*at].1))
        {
            let right = values.remove(at + 1);
            values[at] = self.combine_bits(&values[at], operators.remove(at).0, &right)?;
        }
        Ok(values.remove(0))
    }

    fn bit_operand(&mut self, expr: &'a Expr) -> Result<Value> {
        // `0x04` is a number, but the parser gives the string `x'04'` the same node.
        if let Expr::Value(literal) = expr
            && let ast::Value::HexStringLiteral(digits) = &literal.value
            && self.input.contains(&format!("0x{digits}"))
            && let Ok(number) = i64::from_str_radix(digits, 16)
        {
            return Ok(Value::integer(number));
        }
        let value = self.expr(expr)?;
        let unsigned_width = value.pair().and_then(|pair| match pair.source.canonical {
            CanonicalType::Int {
                bits,
                unsigned: true,
            } if self.has_unsigned_bits() => Some(bits),
            _ => None,
        });
        let mut number = self.numeric_operand(&value)?;
        self.require_exact(&number);
        if unsigned_width == Some(64) && self.target_is_dynamic() {
            self.rounding_caveat();
        }
        if number.kind != Kind::Integer {
            if unsigned_width.is_none() {
                return no_conversion(&value, Kind::Integer);
            }
            number = self.build(
                "(CASE WHEN {0} > 9223372036854775807 THEN {0} - 18446744073709551616 ELSE {0} END)",
                &[&number],
                number.kind,
            )?;
        }
        if number.literal.is_some() {
            return Ok(number);
        }
        Ok(Value {
            is_not_negative: value.is_not_negative
                || value.kind == Kind::Boolean
                || unsigned_width.is_some_and(|bits| bits < 64),
            ..self.apply(Operation::ToInteger, &[&number], Kind::Integer)?
        })
    }

    fn combine_bits(&mut self, left: &Value, operation: Operation, right: &Value) -> Result<Value> {
        let is_not_negative = match operation {
            Operation::BitAnd => left.is_not_negative || right.is_not_negative,
            Operation::BitOr | Operation::BitXor => left.is_not_negative && right.is_not_negative,
            _ => return self.shift_bits(left, operation, right),
        };
        Ok(Value {
            is_not_negative,
            ..self.apply(operation, &[left, right], Kind::Integer)?
        })
    }

    fn shift_bits(&mut self, bits: &Value, operation: Operation, count: &Value) -> Result<Value> {
        let is_right = operation == Operation::ShiftRight;
        let width = if self.source_is_strict() { 32 } else { 64 };
        let is_in_range = count
            .as_integer()
            .is_some_and(|count| (0..width).contains(&count));
        if !is_in_range && !self.has_unsigned_bits() {
            self.caveat("the engines shift by a negative or large number of bits differently");
        }
        if !is_right && self.source_is_strict() {
            self.caveat("the source discards the bits that a shift moves beyond its integer type");
        }
        let mut shifted = self.apply(operation, &[bits, count], Kind::Integer)?;
        if is_right && self.has_unsigned_bits() && !bits.is_not_negative {
            // Clears the copies of the sign bit.
            let kept = self.build("(63 - {0})", &[count], Kind::Integer)?;
            let copies = self.apply(
                Operation::ShiftLeft,
                &[&Value::integer(-2), &kept],
                Kind::Integer,
            )?;
            let mask = self.complement(&copies)?;
            shifted = self.apply(Operation::BitAnd, &[&shifted, &mask], Kind::Integer)?;
        }
        if !is_in_range {
            shifted = self.build(
                "(CASE WHEN {1} BETWEEN 0 AND 63 THEN {2} ELSE 0 * {0} * {1} END)",
                &[bits, count, &shifted],
                Kind::Integer,
            )?;
        }
        shifted.is_not_negative = if is_right {
            bits.is_not_negative || (self.has_unsigned_bits() && count.as_integer() > Some(0))
        } else {
            let constants = bits.as_integer().zip(count.as_integer());
            is_in_range && constants.is_some_and(|(bits, count)| (bits << count) >= 0)
        };
        Ok(shifted)
    }
}
