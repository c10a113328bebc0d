//! Computed intervals, differences between timestamps, and Unix times of stored values.

use sqlparser::ast::{BinaryOperator, Expr};

use crate::engine::sql_dialect::{CastType, Operation, Typing};
use crate::schema::CanonicalType;
use crate::sql::translate::columns::fraction;
use crate::sql::translate::context::Context;
use crate::sql::translate::conversion::no_conversion;
use crate::sql::translate::expression::without_parentheses;
use crate::sql::translate::temporal::{SECONDS_PER_DAY, parse_interval};
use crate::sql::translate::value::{Kind, Value};
use crate::sql::translate::{Result, refuse, unsupported};

/// A number of seconds or months, with the operation that adds them.
type Unit = (Operation, i64);

const MICROSECONDS_PER_SECOND: i64 = 1_000_000;
const EPOCH: &str = "1970-01-01 00:00:00";
const RANGE_CAVEAT: &str = "some versions of the source have no Unix times after January 2038";

fn parse_unit(text: &str) -> Result<Unit> {
    parse_interval(text).map_or_else(|| unsupported(format!("the interval '{text}'")), Ok)
}

impl<'a> Context<'a> {
    pub(crate) fn date_arithmetic(
        &mut self,
        left: &Value,
        subtracts: bool,
        right: &'a Expr,
    ) -> Result<Value> {
        let (count, unit, keeps_date) = match self.interval(right)? {
            Some((count, unit)) => {
                let has_time = unit.0 == Operation::AddSeconds && unit.1 < SECONDS_PER_DAY;
                (count, unit, !has_time && !self.source_is_strict())
            }
            None if left.kind == Kind::Date && self.source_is_strict() => match self.expr(right)? {
                date if date.kind == Kind::Date && subtracts => {
                    return self.apply(Operation::DaysBetween, &[left, &date], Kind::Integer);
                }
                days => (days, (Operation::AddSeconds, SECONDS_PER_DAY), true),
            },
            None => {
                return refuse(format!(
                    "it computes with {left}, which the engines do differently"
                ));
            }
        };
        let unit = (unit.0, if subtracts { -unit.1 } else { unit.1 });
        let constant = count
            .literal
            .as_ref()
            .and_then(|text| text.parse::<i32>().ok());
        let shifted = match constant.and_then(|count| unit.1.checked_mul(count.into())) {
            Some(total) => self.shift(left, (unit.0, total))?,
            None if count.kind == Kind::Integer && count.literal.is_none() => {
                self.shift_by(left, &count, unit)?
            }
            None => return unsupported(format!("the interval {right}")),
        };
        if keeps_date && left.kind == Kind::Date {
            self.convert(&shifted, Kind::Date)
        } else {
            Ok(shifted)
        }
    }

    /// Reads `INTERVAL n DAY`, `'1 day'::interval` or a multiple of the latter as a count and a unit.
    fn interval(&mut self, expr: &'a Expr) -> Result<Option<(Value, Unit)>> {
        match without_parentheses(expr) {
            Expr::Interval(interval) if interval.last_field.is_none() => {
                let Some(field) = &interval.leading_field else {
                    return Ok(None);
                };
                Ok(Some((
                    self.expr(&interval.value)?,
                    parse_unit(&format!("1 {field}"))?,
                )))
            }
            Expr::BinaryOp {
                left,
                op: BinaryOperator::Multiply,
                right,
            } => {
                for (factor, constant) in [(left, right), (right, left)] {
                    if let Some(unit) = self.constant_interval(constant)? {
                        let count =
                            self.cast_operand(factor, CastType::Canonical(CanonicalType::Float64));
                        return Ok(Some((self.expr(count.unwrap_or(&**factor))?, unit)));
                    }
                }
                Ok(None)
            }
            _ => Ok(self
                .constant_interval(expr)?
                .map(|unit| (Value::integer(1), unit))),
        }
    }

    fn constant_interval(&mut self, expr: &'a Expr) -> Result<Option<Unit>> {
        match self.cast_operand(expr, CastType::Interval) {
            Some(text) => parse_unit(&self.expr(text)?.literal.unwrap_or_default()).map(Some),
            None => Ok(None),
        }
    }

    fn cast_operand(&self, cast: &'a Expr, wanted: CastType) -> Option<&'a Expr> {
        let Expr::Cast {
            expr, data_type, ..
        } = without_parentheses(cast)
        else {
            return None;
        };
        (self.cast_type(data_type) == Some(wanted)).then_some(&**expr)
    }

    /// Adds a computed number of units. A result outside the years 1 to 9999 is NULL.
    fn shift_by(&mut self, value: &Value, count: &Value, unit: Unit) -> Result<Value> {
        if self.source_is_strict() {
            self.caveat("a date outside the years 1 to 9999 is NULL on the target");
        }
        if unit.1 == 0 {
            return unsupported("a multiple of an empty interval");
        }
        self.require_exact(count);
        let local = self.convert(value, Kind::DateTime)?;
        let local = self.without_zero_date(&local)?;
        let mut bounds = Vec::new();
        for bound in ["0001-01-01 00:00:00", "9999-12-31 23:59:59.999999"] {
            let bound = self.temporal_literal(bound, Kind::DateTime)?;
            bounds.push(self.units_between(&local, &bound, unit)?);
        }
        bounds.rotate_left(usize::from(unit.1 < 0));
        let count = self.apply(Operation::ToInteger, &[count], Kind::Integer)?;
        let total = self.build(
            "(CASE WHEN {0} BETWEEN {1} AND {2} THEN {0} * {3} END)",
            &[&count, &bounds[0], &bounds[1], &Value::integer(unit.1)],
            Kind::Integer,
        )?;
        let operation = match unit.0 {
            Operation::AddMonths => Operation::AddComputedMonths,
            _ => Operation::AddComputedSeconds,
        };
        let shifted = self.apply(operation, &[&local, &total], Kind::DateTime)?;
        if value.kind == Kind::Timestamp && self.source.has_zoned_timestamps {
            return self.convert(&shifted, Kind::Timestamp);
        }
        Ok(shifted)
    }

    /// Counts whole units, truncating toward zero.
    fn units_between(&mut self, from: &Value, to: &Value, unit: Unit) -> Result<Value> {
        let (operation, divisor) = match unit.0 {
            Operation::AddMonths => (Operation::MonthsBetween, unit.1),
            _ => (
                Operation::MicrosecondsBetween,
                unit.1.saturating_mul(MICROSECONDS_PER_SECOND),
            ),
        };
        let difference = self.time_between(operation, from, to)?;
        self.apply(
            Operation::DivideIntegers,
            &[&difference, &Value::integer(divisor)],
            Kind::Integer,
        )
    }

    fn time_between(&mut self, operation: Operation, from: &Value, to: &Value) -> Result<Value> {
        let from = self.apply(Operation::NormalizeDateTime, &[from], Kind::DateTime)?;
        let to = self.apply(Operation::NormalizeDateTime, &[to], Kind::DateTime)?;
        self.apply(operation, &[&from, &to], Kind::Integer)
    }

    pub(crate) fn time_difference(&mut self, arguments: &[&'a Expr]) -> Result<Value> {
        let &[Expr::Identifier(unit), from, to] = arguments else {
            return unsupported("a time difference with these arguments");
        };
        let mut times = self.exprs([from, to])?;
        for time in &mut times {
            let parsed = self.time_argument(std::slice::from_ref(time))?;
            let local = self.convert(&parsed, Kind::DateTime)?;
            *time = self.without_zero_date(&local)?;
        }
        if unit.value.eq_ignore_ascii_case("microsecond") {
            return self.time_between(Operation::MicrosecondsBetween, &times[0], &times[1]);
        }
        self.units_between(&times[0], &times[1], parse_unit(&format!("1 {unit}"))?)
    }

    /// Returns the Unix time of a value that is not a reading of the clock.
    pub(crate) fn unix_time(&mut self, value: &Value) -> Result<Value> {
        if self.source.typing != Typing::Coercing {
            return unsupported("the Unix time of a stored or local timestamp");
        }
        let digits = match (value.pair(), &value.clock) {
            _ if value.kind == Kind::Date => Some(0),
            (Some(pair), _) => Some(fraction(&pair.source.canonical)),
            (None, Some(clock)) => Some(clock.fraction),
            (None, None) => value
                .literal
                .as_ref()
                .filter(|literal| !literal.contains('.'))
                .map(|_| 0),
        };
        let is_instant =
            value.kind == Kind::Timestamp && value.column.is_some() && !self.is_same_engine();
        let utc = if is_instant {
            self.apply(Operation::ToUtc, &[value], Kind::DateTime)?
        } else {
            self.require_session_zone()?;
            self.caveat(RANGE_CAVEAT);
            self.caveat("the engines interpret times before 1970 or at a daylight-saving change differently");
            let local = self.convert(value, Kind::DateTime)?;
            self.apply(Operation::SessionToUtc, &[&local], Kind::DateTime)?
        };
        let utc = self.without_zero_date(&utc)?;
        let epoch = self.temporal_literal(EPOCH, Kind::DateTime)?;
        let seconds = if digits == Some(0) {
            self.units_between(&epoch, &utc, (Operation::AddSeconds, 1))?
        } else {
            let count = self.time_between(Operation::MicrosecondsBetween, &epoch, &utc)?;
            let scale = digits.unwrap_or(6);
            let seconds = self.build(
                "round({0} * 0.000001, {1})",
                &[&count, &Value::integer(scale.into())],
                Kind::Decimal(Some(scale.into())),
            )?;
            self.computed_decimal(seconds)?
        };
        let template = if is_instant {
            // The zero TIMESTAMP is stored as 0.
            "(CASE WHEN {1} IS NOT NULL THEN coalesce({0}, 0) END)"
        } else {
            "(CASE WHEN {0} >= 0 THEN {0} END)"
        };
        self.build(template, &[&seconds, value], seconds.kind)
    }

    /// Converts a Unix time to the session's time zone.
    pub(crate) fn local_time(&mut self, seconds: &Value) -> Result<Value> {
        let seconds = self.numeric_operand(seconds)?;
        let seconds = self.round_quotient(&seconds)?;
        // A dynamically typed target adds only whole seconds.
        let scale_max = if self.target_is_dynamic() { 0 } else { 6 };
        if seconds.kind.scale().is_none_or(|scale| scale > scale_max) {
            return no_conversion(&seconds, Kind::DateTime);
        }
        self.require_session_zone()?;
        if seconds.is_quotient {
            self.rounding_caveat();
        }
        let canonical = seconds.pair().map(|pair| &pair.source.canonical);
        let has_31_bits = matches!(
            canonical,
            Some(CanonicalType::Int {
                bits: ..=32,
                unsigned: false
            })
        ) || seconds
            .as_integer()
            .is_some_and(|seconds| i32::try_from(seconds).is_ok());
        if !has_31_bits {
            self.caveat(RANGE_CAVEAT);
        }
        // No version goes beyond January 3001.
        let valid = self.build(
            "(CASE WHEN {0} BETWEEN 0 AND 32536771199 THEN {0} END)",
            &[&seconds],
            seconds.kind,
        )?;
        self.apply(Operation::FromUnixTime, &[&valid], Kind::DateTime)
    }
}
