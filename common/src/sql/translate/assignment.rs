//! Completes a scalar expression for its purpose: a condition, an index key, or a value that is
//! stored in a column.

use sqlparser::ast::Expr;

use super::columns::fraction;
use super::comparison::Usage;
use super::context::Context;
use super::conversion::no_conversion;
use super::value::{Clock, Kind, Value};
use super::{Purpose, Result, TranslatedExpression, refuse};
use crate::engine::sql_dialect::{Operation, Storage, Typing, Zone};
use crate::schema::{CanonicalType, Column};

impl<'a> Context<'a> {
    pub(crate) fn table_expression(
        mut self,
        expr: &'a Expr,
        purpose: Purpose,
    ) -> Result<TranslatedExpression> {
        let value = match purpose {
            Purpose::Check | Purpose::IndexPredicate => self.constraint(expr)?,
            Purpose::IndexKey | Purpose::UniqueKey => {
                self.index_key(expr, purpose == Purpose::UniqueKey)?
            }
            Purpose::Default(position) | Purpose::Generated(position) => {
                self.column_value(expr, position)?
            }
        };
        let mut caveats = self.all_caveats();
        let intolerable = match purpose {
            Purpose::IndexKey => None,
            // Folding more letters than the source could make existing rows duplicates.
            Purpose::UniqueKey if !self.source.ascii_case_only => self.caveats.first(),
            _ => caveats.first(),
        };
        if let Some(caveat) = intolerable {
            return refuse(caveat);
        }
        let exemption = self.exemption_caveat();
        caveats.extend(exemption.clone());
        caveats.extend(std::mem::take(&mut self.notes));
        let is_plain = |clock: &Clock| {
            clock.shifts.is_empty() && (clock.zone != Zone::Utc || self.target_is_dynamic())
        };
        let is_current_timestamp =
            value.kind.has_date() && value.clock.as_ref().is_some_and(is_plain);
        if matches!(purpose, Purpose::Default(_))
            && !is_current_timestamp
            && !self
                .to
                .engine
                .sql_dialect()
                .has_expression_defaults(self.to.version)
        {
            return refuse("the target's version has no expression defaults");
        }
        Ok(TranslatedExpression {
            sql: value.sql,
            columns: self.columns_read,
            caveats,
            exemption,
            is_current_timestamp,
            reads_session_zone: self.reads_session_zone,
        })
    }

    /// MySQL requires a predicate, and does not accept a Boolean column, function or CASE for one.
    fn constraint(&mut self, expr: &'a Expr) -> Result<Value> {
        let condition = self.condition(expr)?;
        let condition = self.reject_zero_division(condition)?;
        if !self.exemptions.is_empty() {
            return self.with_exemptions(expr);
        }
        let is_predicate = condition.sql.starts_with('(') && !condition.sql.starts_with("(CASE");
        if is_predicate || self.target.typing != Typing::Coercing {
            return Ok(condition);
        }
        self.build("({0} <> 0)", &[&condition], Kind::Boolean)
    }

    fn index_key(&mut self, expr: &'a Expr, is_unique: bool) -> Result<Value> {
        let mut value = self.expr(expr)?;
        if self.columns_read.is_empty() {
            return refuse("a key is a constant");
        }
        // As in any unique key, text takes the collation of the target's columns.
        if value.kind == Kind::Opaque || (is_unique && !value.kind.is_text()) {
            value = self.key(&value, Usage::Identity)?;
        }
        // MySQL rejects a plain column in parentheses, which a cast that is not needed leaves behind.
        if value.sql == self.quote(&self.columns_read[0]) {
            return Ok(value);
        }
        if is_unique && self.has_case_insensitive_type(&value) {
            value = match value.source_collation {
                Some(source) if source.is_insensitive => {
                    self.build("lower({0})", &[&value], value.kind)?
                }
                _ => self.apply(Operation::ToText, &[&value], value.kind)?,
            };
        }
        self.build("({0})", &[&value], value.kind)
    }

    fn column_value(&mut self, expr: &'a Expr, position: usize) -> Result<Value> {
        let columns = self.table.and_then(|(source, target)| {
            source
                .columns
                .get(position)
                .zip(target.columns.get(position))
        });
        let Some((source, target)) = columns else {
            return refuse("its column is not migrated");
        };
        let value = match self.from.engine.sql_dialect().random_value(expr) {
            Some(random) => self.random(random)?,
            None => self.expr(expr)?,
        };
        if let Some(zone) = self.time_zones.get(&source.name).cloned() {
            return self.assign_in_zone(&value, &zone, (source, target));
        }
        match (&value.clock, Kind::from_canonical(&target.canonical)) {
            (Some(clock), Kind::DateTime | Kind::Timestamp) => {
                self.assign_clock(clock, source, target)
            }
            _ => self.assign(&value, source, target),
        }
    }

    /// Stores a value in a column that the job converts to or from the local time of `zone`. The
    /// application's sessions are taken to be in that zone.
    fn assign_in_zone(
        &mut self,
        value: &Value,
        zone: &str,
        (source, target): (&Column, &Column),
    ) -> Result<Value> {
        let to = Kind::from_canonical(&target.canonical);
        let operand = match (&value.clock, to) {
            // Its clock gives UTC for every type.
            _ if self.target_is_dynamic() => None,
            (Some(clock), Kind::Timestamp) if clock.zone != Zone::Utc => {
                return self.assign_clock(clock, source, target);
            }
            (Some(clock), Kind::Timestamp) => Some(self.clock_sql(clock, Zone::Utc)?),
            (Some(clock), Kind::DateTime) if self.target.has_zoned_timestamps => {
                Some(self.clock_sql(clock, Zone::Aware)?)
            }
            (Some(clock), Kind::DateTime) if clock.zone != Zone::Utc => {
                return self.assign_clock(clock, target, target);
            }
            _ => None,
        };
        if let Some(sql) = operand
            && let Some(converted) = self.at_time_zone(&Value::new(sql, Kind::Opaque), zone, to)?
        {
            return Ok(converted);
        }
        refuse(format!(
            "the target cannot convert its value in the time zone {zone} as the job does"
        ))
    }

    /// Reads the clock in the time zone of the rows that are copied into the column.
    fn assign_clock(&mut self, clock: &Clock, source: &Column, target: &Column) -> Result<Value> {
        let is_aware =
            |column: &Column| matches!(column.canonical, CanonicalType::Timestamp { .. });
        let zone = if is_aware(target) {
            Zone::Aware
        } else if clock.zone == Zone::Utc || (is_aware(source) && !self.source_is_dynamic()) {
            Zone::Utc
        } else {
            Zone::Session
        };
        let clock = Clock {
            zone,
            fraction: fraction(&target.canonical),
            shifts: clock.shifts.clone(),
        };
        let sql = self.clock_sql(&clock, zone)?;
        Ok(Value {
            clock: Some(clock),
            ..Value::new(sql, Kind::DateTime)
        })
    }

    /// Returns an upper bound for the fractional digits of the times that the expression computes.
    fn input_fraction(&self) -> u8 {
        let is_unknown = self.source_is_dynamic() || self.input.contains(['.', '/']);
        let Some((source, target)) = self.table.filter(|_| !is_unknown) else {
            return 6;
        };
        let pairs = source.columns.iter().zip(&target.columns);
        let read = pairs.filter(|(_, to)| self.columns_read.contains(&to.name));
        read.map(|(from, _)| fraction(&from.canonical))
            .max()
            .unwrap_or_default()
    }

    /// Converts a value as the source does when it stores it, and then as the copy does.
    fn assign(&mut self, value: &Value, source: &Column, target: &Column) -> Result<Value> {
        use Kind as K;
        let (from, to) = (
            K::from_canonical(&source.canonical),
            K::from_canonical(&target.canonical),
        );
        let storage = self.from.engine.sql_dialect().storage(source);
        let is_exact_number = |kind| matches!(kind, K::Boolean | K::Integer | K::Decimal(_));
        let keeps_fraction = fraction(&source.canonical) >= self.input_fraction()
            || value.kind == K::Date
            || value.literal.is_some()
            || self.volatile;
        let assigned = match (value.kind, from, to) {
            (K::Null, ..) => Value::null(),
            (K::Opaque | K::Text, ..)
                if value.literal.is_some()
                    && (source.canonical == CanonicalType::Json
                        || (from, to) == (K::Text, K::Text)) =>
            {
                value.clone()
            }
            (K::Uuid, K::Uuid | K::Text, K::Uuid | K::Text) => self.convert(value, to)?,
            (_, K::Text, _) if matches!(storage, Storage::Padded | Storage::Special) => {
                return no_conversion(value, K::Opaque);
            }
            (K::Text, K::Integer, K::Integer) if value.is_digits => self.cast_to_integer(value)?,
            (K::Boolean, K::Boolean | K::Integer, K::Boolean) => value.clone(),
            (K::Text, K::Integer | K::Decimal(_), K::Integer | K::Decimal(_))
                if value.is_json_text =>
            {
                let number = self.apply(Operation::LeadingNumber, &[value], K::Decimal(None))?;
                self.round(&number, from.scale().unwrap_or_default())?
            }
            (K::Integer, K::Integer, K::Boolean) if value.is_truth_value => {
                self.convert(value, to)?
            }
            (K::Integer, K::Boolean, K::Boolean) => self.convert(value, to)?,
            (kind, _, K::Integer | K::Decimal(_))
                if is_exact_number(kind) && is_exact_number(from) =>
            {
                match (kind, from.scale()) {
                    (K::Decimal(_), Some(scale)) if !self.source_is_dynamic() => {
                        self.round(value, scale)?
                    }
                    (K::Decimal(_), _) => value.clone(),
                    _ => self.convert(value, K::Integer)?,
                }
            }
            (_, K::Text | K::Float | K::Bytes | K::Date, _) if from == to => {
                self.convert(value, to)?
            }
            (_, K::Time | K::DateTime, _) if from == to && keeps_fraction => {
                self.convert(value, to)?
            }
            (K::Timestamp, K::Timestamp, K::DateTime) if keeps_fraction => {
                self.apply(Operation::ToUtc, &[value], to)?
            }
            _ => {
                return refuse(format!(
                    "it stores {value} in a column of type {}, which the engines convert differently",
                    target.native_type
                ));
            }
        };
        self.require_exact(&assigned);
        Ok(assigned)
    }
}
