//! Arithmetic and numeric functions. The target computes in at least the range of the source, and
//! division by zero gives NULL. `zero_division` makes a CHECK constraint reject it.

use sqlparser::ast::BinaryOperator;

use super::context::Context;
use super::value::{Fidelity, Kind, Value};
use super::{Result, refuse, unsupported};
use crate::engine::sql_dialect::{NumberFunction, Operation, Storage, Typing};
use crate::schema::CanonicalType;

/// The largest scale that every engine with decimals keeps.
const SCALE_MAX: u16 = 30;
/// MySQL computes a quotient in groups of this many digits, and truncates the rest.
const QUOTIENT_DIGIT_GROUP: u16 = 9;

impl Context<'_> {
    /// Converts an operand to the type in which the source computes with it.
    pub(crate) fn numeric_operand(&mut self, value: &Value) -> Result<Value> {
        if value.has_storage(Storage::FixedScale) && !self.is_same_engine() {
            self.rounding_caveat();
        }
        match value.kind {
            Kind::Null | Kind::Boolean if !self.source_is_strict() => {
                self.convert(value, Kind::Integer)
            }
            Kind::Float32 if !self.source_is_strict() => self.convert(value, Kind::Float),
            Kind::Decimal(_) if self.source_is_dynamic() => self.convert(value, Kind::Float),
            Kind::Integer | Kind::Decimal(_) | Kind::Float => Ok(value.clone()),
            _ => refuse(format!(
                "it computes with {value}, which the engines do differently"
            )),
        }
    }

    /// Gives an integer 64 bits and a sign, where the target would compute in the column's type.
    fn widen(&mut self, value: &Value) -> Result<Value> {
        let is_narrow = match value.pair() {
            Some(pair) => {
                self.to
                    .engine
                    .dialect()
                    .as_number(&pair.target, true)
                    .is_some()
                    || matches!(
                        pair.target.canonical,
                        CanonicalType::Int { unsigned: true, .. }
                    )
            }
            None => self.target.typing == Typing::Strict,
        };
        if value.kind == Kind::Integer
            && is_narrow
            && (!self.is_same_engine() || self.source_is_strict())
        {
            return self.apply(Operation::ToInteger, &[value], Kind::Integer);
        }
        Ok(value.clone())
    }

    pub(crate) fn minus(&mut self, value: &Value) -> Result<Value> {
        let number = self.numeric_operand(value)?;
        if let Some(digits) = number.literal.as_ref().filter(|_| number.is_not_negative) {
            return Ok(Value {
                is_bigint: number.is_bigint,
                ..self.number(&format!("-{digits}"))?
            });
        }
        let number = self.widen(&number)?;
        self.build("(- {0})", &[&number], number.kind)
    }

    pub(crate) fn arithmetic(
        &mut self,
        left: &Value,
        operator: &BinaryOperator,
        right: &Value,
    ) -> Result<Value> {
        use BinaryOperator as B;
        let operands = [self.numeric_operand(left)?, self.numeric_operand(right)?];
        if operands
            .iter()
            .any(|operand| operand.fidelity == Fidelity::Unrounded)
        {
            self.rounding_caveat();
        }
        let scales = operands.each_ref().map(|operand| operand.kind.scale());
        let mut kind = self.result_kind(&operands)?;
        if *operator == B::Divide
            && kind == Kind::Integer
            && self.source.division_extra_scale.is_some()
        {
            kind = Kind::Decimal(Some(0));
        }
        let left = self.convert(&operands[0], kind)?;
        let left = self.widen(&left)?;
        let mut right = self.convert(&operands[1], kind)?;
        if right.column.is_some() {
            right = self.widen(&right)?;
        }
        let may_be_integer = left.may_be_integer && right.may_be_integer;
        let is_nonzero = right.is_nonzero_constant();
        if matches!(operator, B::Divide | B::Modulo | B::MyIntegerDivide) && !is_nonzero {
            right = self.build("nullif({0}, 0)", &[&right], kind)?;
        }
        let result = match (operator, kind) {
            (B::Divide | B::MyIntegerDivide, Kind::Integer) => {
                self.apply(Operation::DivideIntegers, &[&left, &right], kind)?
            }
            (B::Divide, Kind::Decimal(_)) => self.divide_decimals(&left, &right, scales[0])?,
            (B::Divide, _) if may_be_integer => {
                return refuse(
                    "the source truncates a quotient only if both values happen to be integers",
                );
            }
            (B::Modulo | B::MyIntegerDivide, Kind::Decimal(_) | Kind::Float) => {
                return unsupported(format!("{operator} on {kind}"));
            }
            _ => {
                if let (B::Multiply, Kind::Decimal(scale)) = (operator, &mut kind) {
                    *scale = scales[0]
                        .zip(scales[1])
                        .map(|(a, b)| a.saturating_add(b))
                        .filter(|sum| *sum <= SCALE_MAX);
                }
                let mut result =
                    self.build(&format!("({{0}} {operator} {{1}})"), &[&left, &right], kind)?;
                if *operator == B::Multiply && kind == Kind::Decimal(None) && !self.is_same_engine()
                {
                    result.fidelity = Fidelity::Approximate;
                }
                self.computed_decimal(result)?
            }
        };
        Ok(Value {
            may_be_integer,
            ..result
        })
    }

    /// Removes the error of binary arithmetic from a decimal that the target computes as a double.
    pub(crate) fn computed_decimal(&mut self, mut value: Value) -> Result<Value> {
        if let (Kind::Decimal(scale), true) = (value.kind, self.target_is_dynamic()) {
            if value.fidelity == Fidelity::Unrounded {
                return Ok(value);
            }
            if let Some(scale @ 1..) = scale {
                value = self.build(
                    "round({0}, {1})",
                    &[&value, &Value::integer(scale.into())],
                    value.kind,
                )?;
            }
            value.fidelity = Fidelity::Approximate;
        }
        Ok(value)
    }

    pub(crate) fn divide_decimals(
        &mut self,
        dividend: &Value,
        divisor: &Value,
        dividend_scale: Option<u16>,
    ) -> Result<Value> {
        let scale = dividend_scale
            .zip(self.source.division_extra_scale)
            .map(|(scale, extra)| scale.saturating_add(extra));
        if scale.is_some_and(|scale| scale % QUOTIENT_DIGIT_GROUP == 0 || scale > SCALE_MAX) {
            self.rounding_caveat();
        }
        let quotient = self.apply(
            Operation::DivideDecimals,
            &[dividend, divisor],
            Kind::Decimal(scale),
        )?;
        let fidelity = if scale.is_some() {
            Fidelity::Unrounded
        } else {
            Fidelity::Approximate
        };
        Ok(Value {
            fidelity,
            ..quotient
        })
    }

    /// Rounds a quotient as the source does when it returns one.
    pub(crate) fn round_quotient(&mut self, value: &Value) -> Result<Value> {
        match (value.fidelity, value.kind) {
            (Fidelity::Unrounded, Kind::Decimal(Some(scale))) => Ok(Value {
                is_quotient: true,
                ..self.round(value, scale)?
            }),
            _ => Ok(value.clone()),
        }
    }

    /// Rounds a decimal, with ties away from zero.
    pub(super) fn round(&mut self, value: &Value, scale: u16) -> Result<Value> {
        let has_digits = value.kind.scale().is_none_or(|own| own > scale);
        let fidelity = if self.target_is_dynamic() {
            Fidelity::Approximate
        } else {
            Fidelity::Exact
        };
        let is_uncertain = match value.fidelity {
            Fidelity::Unrounded => self.target_is_dynamic() || value.kind.scale() < Some(scale),
            Fidelity::Exact => has_digits && scale > 0 && self.target_is_dynamic(),
            _ => has_digits,
        };
        if is_uncertain || scale > SCALE_MAX {
            self.rounding_caveat();
        }
        let rounded = self.build(
            "round({0}, {1})",
            &[value, &Value::integer(scale.into())],
            Kind::Decimal(Some(scale)),
        )?;
        Ok(Value {
            fidelity,
            ..rounded
        })
    }

    pub(crate) fn number_function(
        &mut self,
        function: NumberFunction,
        arguments: &[Value],
    ) -> Result<Value> {
        let (value, digits) = match (function, arguments) {
            (_, [value]) => (value, Some(0)),
            (NumberFunction::Round, [value, digits]) => (value, digits.as_integer()),
            _ => return unsupported("a numeric function with these arguments"),
        };
        let Some(digits) = digits.and_then(|digits| u16::try_from(digits).ok()) else {
            return unsupported("rounding to a negative or variable number of digits");
        };
        let value = self.numeric_operand(value)?;
        match (function, value.kind) {
            (NumberFunction::Abs, kind) => {
                let value = self.widen(&value)?;
                self.build("abs({0})", &[&value], kind)
            }
            (_, Kind::Integer) if self.source_is_strict() => {
                unsupported("a user-defined numeric function")
            }
            (NumberFunction::Round, Kind::Integer) if self.source_is_dynamic() => {
                self.apply(Operation::ToFloat, &[&value], Kind::Float)
            }
            (_, Kind::Integer) => Ok(Value {
                column: None,
                ..value
            }),
            (NumberFunction::Round, Kind::Decimal(_)) => self.round(&value, digits),
            (NumberFunction::Round, _) => {
                self.rounding_caveat();
                let rounded = self.apply(
                    Operation::RoundFloat,
                    &[&value, &Value::integer(digits.into())],
                    Kind::Float,
                )?;
                Ok(Value {
                    may_be_integer: false,
                    fidelity: Fidelity::Approximate,
                    ..rounded
                })
            }
            (_, kind) => {
                self.require_exact(&value);
                let operation = if function == NumberFunction::Floor {
                    Operation::Floor
                } else {
                    Operation::Ceiling
                };
                if kind != Kind::Float {
                    return self.apply(operation, &[&value], Kind::Decimal(Some(0)));
                }
                // In MySQL, the result behaves like `Storage::FixedScale` until it is converted.
                if self.source.typing == Typing::Coercing {
                    self.rounding_caveat();
                }
                let integral = self.apply(operation, &[&value], kind)?;
                self.apply(Operation::ToFloat, &[&integral], kind)
            }
        }
    }
}
