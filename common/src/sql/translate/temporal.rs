//! Dates, timestamps and the clock. A reading of the clock keeps its time zone: UTC stays UTC, and
//! the source session's zone becomes the target session's.

use jiff::civil::DateTime;
use sqlparser::ast::{DateTimeField, Expr};

use super::columns::fraction;
use super::context::Context;
use super::conversion::no_conversion;
use super::value::{Clock, Kind, Value};
use super::{Purpose, Result, unsupported};
use crate::engine::sql_dialect::{DateField, Operation, TimeFunction, Typing, Zone};

pub(super) const SECONDS_PER_DAY: i64 = 86_400;
/// The notation of a timestamp, in which `0` stands for any digit.
const NOTATION: &str = "0000-00-00 00:00:00.000000";
const DATE_LENGTH: usize = 10;
const SECONDS_LENGTH: usize = 19;

/// The fields of a timestamp in canonical text, each with the text before it.
const ISO_FORMAT: [(&str, DateField); 6] = [
    ("", DateField::Year),
    ("-", DateField::Month),
    ("-", DateField::Day),
    (" ", DateField::Hour),
    (":", DateField::Minute),
    (":", DateField::Second),
];

/// Whether text is a valid date or timestamp in canonical notation.
fn is_canonical(text: &str) -> bool {
    let fits = |(found, wanted): (char, char)| {
        found == wanted || (wanted == '0' && found.is_ascii_digit())
    };
    (text.len() == DATE_LENGTH || (SECONDS_LENGTH..=NOTATION.len()).contains(&text.len()))
        && text.chars().zip(NOTATION.chars()).all(fits)
        && !text.contains(":60")
        && text.parse().is_ok_and(|parsed: DateTime| parsed.year() > 0)
}

/// Parses an interval of one unit, such as `-3 days`, or of the form `01:30:00`.
pub(crate) fn parse_interval(text: &str) -> Option<(Operation, i64)> {
    if let [hours, minutes, seconds] = text
        .split(':')
        .map(str::parse::<u16>)
        .collect::<Vec<_>>()
        .as_slice()
    {
        let [hours, minutes, seconds] =
            [hours, minutes, seconds].map(|part| part.clone().ok().map(i64::from));
        return Some((
            Operation::AddSeconds,
            hours? * 3_600 + minutes? * 60 + seconds?,
        ));
    }
    let (count, unit) = text.split_once(' ')?;
    let (operation, factor) = match unit.to_ascii_lowercase().trim_end_matches('s') {
        "second" => (Operation::AddSeconds, 1),
        "minute" => (Operation::AddSeconds, 60),
        "hour" => (Operation::AddSeconds, 3_600),
        "day" => (Operation::AddSeconds, SECONDS_PER_DAY),
        "week" => (Operation::AddSeconds, 7 * SECONDS_PER_DAY),
        "quarter" => (Operation::AddMonths, 3),
        "mon" | "month" => (Operation::AddMonths, 1),
        "year" => (Operation::AddMonths, 12),
        _ => return None,
    };
    Some((operation, i64::from(count.parse::<i32>().ok()?) * factor))
}

fn format_zero_date(fields: &[(&str, DateField)], suffix: &str) -> String {
    let parts = fields.iter().flat_map(|(before, field)| {
        [
            *before,
            if *field == DateField::Year {
                "0000"
            } else {
                "00"
            },
        ]
    });
    String::from_iter(parts) + suffix
}

/// Whether a format has all fields of a timestamp, in their usual order.
fn is_complete(fields: &[(&str, DateField)]) -> bool {
    let mut pairs = fields.iter().zip(&ISO_FORMAT[..5]);
    fields.len() == ISO_FORMAT.len() && pairs.all(|(found, wanted)| found.1 == wanted.1)
}

fn named_field(name: &str) -> Result<DateField> {
    Ok(match name.to_ascii_lowercase().as_str() {
        "year" => DateField::Year,
        "quarter" => DateField::Quarter,
        "month" => DateField::Month,
        "day" => DateField::Day,
        "hour" => DateField::Hour,
        "minute" => DateField::Minute,
        "epoch" => DateField::Epoch,
        _ => return unsupported(format!("the date field '{name}'")),
    })
}

impl<'a> Context<'a> {
    pub(super) fn now(&mut self, zone: Zone, fraction: u8) -> Result<Value> {
        self.read_clock(Clock {
            zone,
            fraction,
            shifts: Vec::new(),
        })
    }

    fn read_clock(&mut self, clock: Clock) -> Result<Value> {
        let is_aware = clock.zone == Zone::Aware;
        let zone = if is_aware && !self.target.has_zoned_timestamps {
            Zone::Utc
        } else {
            clock.zone
        };
        let sql = self.clock_sql(&clock, zone)?;
        let kind = if is_aware {
            Kind::Timestamp
        } else {
            Kind::DateTime
        };
        Ok(Value {
            clock: Some(clock),
            ..Value::new(sql, kind)
        })
    }

    pub(crate) fn clock_sql(&mut self, clock: &Clock, zone: Zone) -> Result<String> {
        self.require_mutable("the current time")?;
        self.volatile = true;
        self.reads_session_zone |= zone == Zone::Session;
        if zone == Zone::Session && self.target_is_dynamic() && self.purpose.is_none() {
            self.time_zone_caveat();
        }
        let mut value = self.apply(
            Operation::Now(zone),
            &[&Value::integer(clock.fraction.into())],
            Kind::DateTime,
        )?;
        for (operation, count) in &clock.shifts {
            value = self.apply(
                *operation,
                &[&value, &Value::integer(*count)],
                Kind::DateTime,
            )?;
        }
        Ok(value.sql)
    }

    fn time_zone_caveat(&mut self) {
        self.reads_session_zone = true;
        self.caveat(super::UTC_CAVEAT);
    }

    pub(crate) fn require_session_zone(&mut self) -> Result<()> {
        self.reads_session_zone = true;
        if !self.target.has_zoned_timestamps {
            self.time_zone_caveat();
        }
        self.require_mutable("the session's time zone")
    }

    /// Converts between a local time and a point in time, if the target can.
    pub(crate) fn at_time_zone(
        &mut self,
        value: &Value,
        zone: &str,
        kind: Kind,
    ) -> Result<Option<Value>> {
        let is_offset = zone.starts_with(['+', '-']);
        // The target would read a name such as CET as an abbreviation, which has a fixed offset.
        match self.template(Operation::AtTimeZone { is_offset }) {
            Ok(template) if is_offset || zone.contains('/') => self
                .build(template, &[value, &self.string(zone)?], kind)
                .map(Some),
            _ => Ok(None),
        }
    }

    /// Whether the value may be a zero date that the target holds as `-infinity`.
    fn may_be_zero_date(&self, value: &Value) -> bool {
        self.source.typing == Typing::Coercing
            && self.template(Operation::IfZeroDate).is_ok()
            && value.literal.is_none()
            && value.clock.is_none()
    }

    /// Translates the operand of IS NULL.
    pub(crate) fn null_test_operand(&mut self, operand: &'a Expr) -> Result<Value> {
        let value = self.expr(operand)?;
        if self.purpose.is_none()
            && self.source.typing == Typing::Coercing
            && value.is_not_null
            && matches!(value.kind, Kind::Date | Kind::DateTime)
        {
            self.caveat("IS NULL can match the zero date of a NOT NULL column only on the source");
        }
        Ok(value)
    }

    /// Returns `zero` if `date` is the zero date, and `usual` otherwise.
    fn if_zero_date(&mut self, date: &Value, zero: &Value, usual: Value) -> Result<Value> {
        if self.may_be_zero_date(date) {
            self.apply(Operation::IfZeroDate, &[date, zero, &usual], usual.kind)
        } else {
            Ok(usual)
        }
    }

    /// Replaces the zero date by NULL, which is what the source computes from it.
    pub(crate) fn without_zero_date(&mut self, date: &Value) -> Result<Value> {
        if self.may_be_zero_date(date) {
            self.apply(Operation::NullIfZeroDate, &[date], date.kind)
        } else {
            Ok(date.clone())
        }
    }

    pub(crate) fn text_date_caveat(&mut self) {
        self.caveat(
            "the source compares timestamps as text, so that the result depends on their notation",
        );
    }

    pub(crate) fn temporal_literal(&mut self, text: &str, kind: Kind) -> Result<Value> {
        if let (Some(utc), Kind::Timestamp) = (text.strip_suffix("+00"), kind) {
            let value = self.temporal_literal(utc, Kind::DateTime)?;
            let sql = self.apply(Operation::FromUtc, &[&value], kind)?.sql;
            return Ok(Value { sql, kind, ..value });
        }
        if !is_canonical(text) {
            return unsupported(format!("the date '{text}'"));
        }
        let (operation, kind) = match text.len() {
            DATE_LENGTH => (Operation::DateLiteral, Kind::Date),
            _ => (Operation::DateTimeLiteral, Kind::DateTime),
        };
        let sql = self.apply(operation, &[&self.string(text)?], kind)?.sql;
        Ok(Value::constant(sql, kind, text))
    }

    /// Rewrites the comparison of a date with a bound, where the source compares both as text. Of
    /// two notations of the same time, the longer one is greater.
    pub(crate) fn text_date_bound<'s>(
        &mut self,
        left: &Value,
        symbol: &'s str,
        right: &Value,
    ) -> Result<(&'s str, Value)> {
        if !self.source_is_dynamic() || matches!(symbol, "=" | "<>") {
            return Ok((symbol, right.clone()));
        }
        let bound = match right.as_text() {
            Some(text) if left.kind.has_date() => self.temporal_literal(text, left.kind)?,
            _ => right.clone(),
        };
        let is_lower_bound = symbol.starts_with('>');
        match (left.kind, bound.kind) {
            (Kind::DateTime, Kind::Date) => {
                return Ok((
                    if is_lower_bound { ">=" } else { "<" },
                    self.convert(&bound, left.kind)?,
                ));
            }
            (Kind::Date, Kind::DateTime) => {
                return Ok((
                    if is_lower_bound { ">" } else { "<=" },
                    self.convert(&bound, left.kind)?,
                ));
            }
            (_, Kind::DateTime) if left.literal.is_some() => self.text_date_caveat(),
            (Kind::DateTime, Kind::DateTime) => match bound.literal.as_ref().map(String::len) {
                Some(SECONDS_LENGTH) if matches!(symbol, ">" | "<=") => {
                    self.text_date_caveat();
                    if left
                        .pair()
                        .is_some_and(|pair| pair.source.always_has_fraction)
                    {
                        return Ok((if is_lower_bound { ">=" } else { "<" }, bound));
                    }
                }
                Some(SECONDS_LENGTH) | None => {}
                Some(_) => self.text_date_caveat(),
            },
            _ => {}
        }
        Ok((symbol, bound))
    }

    /// Converts between dates, timestamps and points in time, in the session's time zone.
    pub(crate) fn convert_temporal(&mut self, value: &Value, kind: Kind) -> Result<Value> {
        match (value.kind, kind, &value.clock) {
            (Kind::Timestamp, Kind::DateTime, Some(clock)) => self.read_clock(Clock {
                zone: Zone::Session,
                ..clock.clone()
            }),
            (Kind::DateTime, Kind::Timestamp, Some(clock)) if clock.zone == Zone::Session => self
                .read_clock(Clock {
                    zone: Zone::Aware,
                    ..clock.clone()
                }),
            (Kind::Timestamp, Kind::DateTime, None) => {
                self.require_session_zone()?;
                self.apply(Operation::ToDateTime, &[value], kind)
            }
            (Kind::Date, Kind::DateTime, _) => match &value.literal {
                Some(date) => self.temporal_literal(&format!("{date} 00:00:00"), kind),
                None => self.apply(Operation::ToDateTime, &[value], kind),
            },
            (_, Kind::Date, _) => {
                let local = self.convert(value, Kind::DateTime)?;
                self.apply(Operation::ToDate, &[&local], kind)
            }
            _ if self.target.has_zoned_timestamps => no_conversion(value, kind),
            _ => {
                self.time_zone_caveat();
                Ok(Value {
                    kind,
                    column: None,
                    clock: None,
                    ..self.convert(value, Kind::DateTime)?
                })
            }
        }
    }

    pub(crate) fn temporal_to_text(&mut self, value: &Value) -> Result<Value> {
        let has_whole_seconds = match (&value.clock, value.pair()) {
            (Some(clock), _) => clock.fraction == 0,
            (None, pair) => pair.is_some_and(|pair| fraction(&pair.source.canonical) == 0),
        };
        match (value.kind, &value.literal) {
            (Kind::Date | Kind::DateTime, Some(text)) => self.string(text),
            (Kind::Date, _) => self.format_fields(value, &ISO_FORMAT[..3], ""),
            (Kind::DateTime, _) if has_whole_seconds => self.format_fields(value, &ISO_FORMAT, ""),
            _ => no_conversion(value, Kind::Text),
        }
    }

    pub(crate) fn time_function(
        &mut self,
        function: TimeFunction,
        arguments: &[Value],
    ) -> Result<Value> {
        use TimeFunction as F;
        match (function, arguments) {
            (F::Now(zone), []) => self.now(zone, if self.source_is_strict() { 6 } else { 0 }),
            (F::Now(zone), [digits]) if digits.as_integer().is_some() => {
                self.now(zone, if digits.as_integer() == Some(0) { 0 } else { 6 })
            }
            (F::Today(zone), []) => {
                let now = self.now(zone, 0)?;
                self.convert(&now, Kind::Date)
            }
            (F::TimeOfDay(zone), _) if matches!(self.purpose, Some(Purpose::Default(_))) => {
                let now = if self.source_is_dynamic() {
                    self.time_argument(arguments)?
                } else {
                    self.now(zone, 0)?
                };
                self.apply(Operation::ToTime, &[&now], Kind::Time)
            }
            (F::Date, _) => {
                let value = self.time_argument(arguments)?;
                self.convert(&value, Kind::Date)
            }
            (F::DateTime, _) => {
                let value = self.time_argument(arguments)?;
                let is_whole = value
                    .literal
                    .as_ref()
                    .is_some_and(|text| text.len() == SECONDS_LENGTH);
                if value.kind == Kind::Date || value.clock.is_some() || is_whole {
                    return self.convert(&value, Kind::DateTime);
                }
                self.format_fields(&value, &ISO_FORMAT, "")
            }
            (F::Extract(field), _) => {
                let value = self.time_argument(arguments)?;
                self.extract(field, &value)
            }
            (F::Format { format_first: true }, [format, rest @ ..])
            | (
                F::Format {
                    format_first: false,
                },
                [rest @ .., format],
            ) => {
                let value = self.time_argument(rest)?;
                self.format(&value, format)
            }
            (F::DayNumber, [value]) => self.day_number(value),
            (F::Part, [field, value]) => {
                let number =
                    self.extract(named_field(field.as_text().unwrap_or_default())?, value)?;
                self.convert(&number, Kind::Float)
            }
            (F::Truncate, [field, value]) => {
                self.truncate(named_field(field.as_text().unwrap_or_default())?, value)
            }
            (F::FromUnixTime, [seconds]) => self.local_time(seconds),
            (F::InZone, [zone, value]) => self.in_zone(zone, value),
            _ => unsupported("a date or time function with these arguments"),
        }
    }

    fn day_number(&mut self, value: &Value) -> Result<Value> {
        let date = self.time_function(TimeFunction::Date, std::slice::from_ref(value))?;
        let date = self.without_zero_date(&date)?;
        let epoch = self.temporal_literal("1970-01-01", Kind::Date)?;
        let days = self.apply(Operation::DaysBetween, &[&date, &epoch], Kind::Integer)?;
        self.build("({0} + 719528)", &[&days], Kind::Integer)
    }

    fn in_zone(&mut self, zone: &Value, value: &Value) -> Result<Value> {
        if !zone
            .as_text()
            .is_some_and(|zone| zone.eq_ignore_ascii_case("utc"))
        {
            return unsupported("a time zone other than UTC");
        }
        match (value.kind, &value.clock) {
            (Kind::Timestamp, Some(clock)) => self.read_clock(Clock {
                zone: Zone::Utc,
                ..clock.clone()
            }),
            (Kind::Timestamp, None) => self.apply(Operation::ToUtc, &[value], Kind::DateTime),
            (Kind::DateTime, _) => self.apply(Operation::FromUtc, &[value], Kind::Timestamp),
            _ => no_conversion(value, Kind::Timestamp),
        }
    }

    /// Formats the fields up to `last`, and completes the text with the least values of the others.
    fn truncate(&mut self, last: DateField, value: &Value) -> Result<Value> {
        let Some(position) = ISO_FORMAT.iter().position(|(_, field)| *field == last) else {
            return unsupported("truncation to this date field");
        };
        let text = self.format_fields(
            value,
            &ISO_FORMAT[..=position],
            &"-01-01 00:00:00"[3 * position..],
        )?;
        let local = self.apply(Operation::ToDateTime, &[&text], Kind::DateTime)?;
        self.convert(&local, value.kind)
    }

    /// Evaluates the time that a function receives, with any modifiers after it. It defaults to now.
    pub(crate) fn time_argument(&mut self, arguments: &[Value]) -> Result<Value> {
        let Some((first, modifiers)) = arguments.split_first() else {
            return self.now(Zone::Utc, 0);
        };
        let mut value = match first.as_text() {
            Some(text) if text.eq_ignore_ascii_case("now") && self.source_is_dynamic() => {
                self.now(Zone::Utc, 0)?
            }
            Some(text) => self.temporal_literal(text, Kind::DateTime)?,
            None if first.kind.has_date() => first.clone(),
            None => return no_conversion(first, Kind::DateTime),
        };
        for modifier in modifiers {
            let text = modifier
                .as_text()
                .filter(|_| self.source_is_dynamic())
                .unwrap_or_default();
            value = match (parse_interval(text), &value.clock) {
                // The source lets the addition of months overflow into the next month.
                (Some(shift @ (Operation::AddSeconds, _)), _) => self.shift(&value, shift)?,
                (None, Some(clock)) if text == "localtime" && clock.zone == Zone::Utc => self
                    .read_clock(Clock {
                        zone: Zone::Session,
                        ..clock.clone()
                    })?,
                _ => return unsupported(format!("the date modifier {}", modifier.sql)),
            };
        }
        Ok(value)
    }

    pub(super) fn shift(
        &mut self,
        value: &Value,
        (operation, count): (Operation, i64),
    ) -> Result<Value> {
        if let Some(mut clock) = value.clock.clone() {
            clock.shifts.push((operation, count));
            return self.read_clock(clock);
        }
        let local = self.convert(value, Kind::DateTime)?;
        let local = self.without_zero_date(&local)?;
        let shifted = self.apply(operation, &[&local, &Value::integer(count)], Kind::DateTime)?;
        if value.kind == Kind::Timestamp && self.source.has_zoned_timestamps {
            return self.convert(&shifted, Kind::Timestamp);
        }
        Ok(shifted)
    }

    pub(crate) fn extract_clause(
        &mut self,
        field: &DateTimeField,
        operand: &'a Expr,
    ) -> Result<Value> {
        let field = named_field(&field.to_string())?;
        let value = self.expr(operand)?;
        let number = self.extract(field, &value)?;
        if self.source_is_strict() {
            self.convert(&number, Kind::Decimal(Some(0)))
        } else {
            Ok(number)
        }
    }

    fn extract(&mut self, field: DateField, value: &Value) -> Result<Value> {
        if field != DateField::Epoch {
            let local = self.convert(value, Kind::DateTime)?;
            let number = self.apply(Operation::Extract(field), &[&local], Kind::Integer)?;
            return self.if_zero_date(value, &Value::integer(0), number);
        }
        // The engines disagree on the zone of any time but the clock's own.
        let Some(clock) = value
            .clock
            .as_ref()
            .filter(|clock| clock.zone != Zone::Session)
        else {
            return self.unix_time(value);
        };
        let utc = Value::new(self.clock_sql(clock, Zone::Utc)?, Kind::DateTime);
        let seconds = self.apply(Operation::Extract(field), &[&utc], Kind::Integer)?;
        Ok(Value {
            clock: Some(clock.clone()),
            ..seconds
        })
    }

    fn format(&mut self, value: &Value, format: &Value) -> Result<Value> {
        let text = format.as_text().unwrap_or_default();
        let (mut fields, mut start, mut at) = (Vec::new(), 0, 0);
        while let Some(c) = text[at..].chars().next() {
            let code = self
                .source
                .format_codes
                .iter()
                .find(|(code, _)| text[at..].starts_with(code));
            match code {
                // A repeated code can be another code, as DDD is.
                Some((code, field)) if !text[..at].ends_with(c) => {
                    fields.push((&text[start..at], *field));
                    at += code.len();
                    start = at;
                }
                None if " -:/.0".contains(c) || ("TZ+".contains(c) && !self.source_is_strict()) => {
                    at += 1
                }
                _ => return unsupported(format!("the date format {}", format.sql)),
            }
        }
        let suffix = &text[start..];
        let mut formatted = match (fields.as_slice(), suffix) {
            ([], _) => return unsupported(format!("the date format {}", format.sql)),
            ([("", DateField::Epoch)], "") => {
                let seconds = self.extract(DateField::Epoch, value)?;
                Value {
                    clock: seconds.clock.clone(),
                    ..self.convert(&seconds, Kind::Text)?
                }
            }
            _ => self.format_fields(value, &fields, suffix)?,
        };
        formatted.is_digits = suffix.is_empty()
            && matches!(fields[..], [("", field)] if field != DateField::SecondWithMillis);
        Ok(formatted)
    }

    fn format_fields(
        &mut self,
        value: &Value,
        fields: &[(&str, DateField)],
        suffix: &str,
    ) -> Result<Value> {
        self.require_mutable("date formatting, which is not immutable on every target")?;
        let mut local = self.convert(value, Kind::DateTime)?;
        if let Some(clock) = &local.clock {
            local = self.read_clock(Clock {
                fraction: 6,
                ..clock.clone()
            })?;
        }
        // Punctuation joins the target's format. Any other text is concatenated.
        let (mut parts, mut format) = (Vec::new(), String::new());
        for (before, field) in fields
            .iter()
            .map(|(text, field)| (*text, Some(*field)))
            .chain([(suffix, None)])
        {
            let code = self
                .target
                .format_codes
                .iter()
                .find(|(_, other)| Some(*other) == field);
            let code = code.filter(|(_, field)| {
                !matches!(field, DateField::SecondWithMillis | DateField::Epoch)
            });
            if code.is_some() && matches!(before, " " | "-" | ":" | "/" | ".") {
                format += before;
            } else {
                if !format.is_empty() {
                    parts.push(self.apply(
                        Operation::Format,
                        &[&local, &self.string(&std::mem::take(&mut format))?],
                        Kind::Text,
                    )?);
                }
                if !before.is_empty() {
                    parts.push(self.string(before)?);
                }
            }
            match (code, field) {
                (Some((code, _)), _) => format += code,
                (None, Some(DateField::SecondWithMillis)) if local.clock.is_some() => {
                    parts.push(self.apply(Operation::FormatMillis, &[&local], Kind::Text)?)
                }
                (None, Some(_)) => return unsupported("formatting milliseconds or Unix time"),
                (None, None) => {}
            }
        }
        let text = if parts.len() == 1 {
            parts.remove(0)
        } else {
            self.concat(&parts, false)?
        };
        let text = self.if_zero_date(
            value,
            &self.string(&format_zero_date(fields, suffix))?,
            text,
        )?;
        Ok(Value {
            clock: local.clock.filter(|_| is_complete(fields)),
            ..text
        })
    }
}
