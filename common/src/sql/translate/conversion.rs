//! Implicit conversions and casts. Every conversion is explicit on the target.

use sqlparser::ast::DataType;

use super::columns::computed_column;
use super::context::Context;
use super::value::{Fidelity, Kind, Value};
use super::{Result, refuse, unsupported};
use crate::engine::sql_dialect::{
    CastType, Collation, NumberFunction, Operation, Storage, Typing, Zone,
};
use crate::row::canonical_text::canonical_uuid;
use crate::schema::CanonicalType;

pub(crate) fn no_conversion<T>(value: &Value, kind: Kind) -> Result<T> {
    refuse(format!(
        "it uses {value} as {kind}, which the engines convert differently"
    ))
}

impl Context<'_> {
    /// Returns the type in which the source combines two types, if it is known.
    fn common_kind(&self, left: Kind, right: Kind) -> Option<Kind> {
        use Kind as K;
        let ordered = |left, right| match (left, right) {
            (K::Opaque, _) | (_, K::Opaque) => None,
            (K::Null, other) => Some(other),
            _ if left == right => Some(left),
            (K::Boolean, K::Integer) | (K::Label, K::Text | K::PaddedText) => Some(right),
            (K::Boolean | K::Integer | K::Decimal(_), K::Decimal(scale)) => {
                Some(K::Decimal(left.scale().zip(scale).map(|(a, b)| a.max(b))))
            }
            (K::Boolean | K::Integer | K::Decimal(_) | K::Float32, K::Float)
            | (K::Integer | K::Decimal(_), K::Float32) => Some(K::Float),
            (K::Date | K::Timestamp, K::DateTime) | (K::Date, K::Timestamp)
                if !self.source_is_dynamic() =>
            {
                Some(K::DateTime)
            }
            _ => None,
        };
        ordered(left, right).or_else(|| ordered(right, left))
    }

    pub(crate) fn result_kind(&self, values: &[Value]) -> Result<Kind> {
        let mut kind = Kind::Null;
        for value in values {
            kind = match self.common_kind(kind, value.kind) {
                Some(common) => common,
                None if value.kind == Kind::Opaque => {
                    return refuse(format!("{value} can only be selected and tested for NULL"));
                }
                None => return no_conversion(value, kind),
            };
        }
        Ok(kind)
    }

    /// Converts alternative results, such as the branches of CASE, to one type.
    pub(crate) fn unify(&mut self, values: &[Value]) -> Result<(Vec<Value>, Kind)> {
        let kind = self.result_kind(values)?;
        let mut converted = Vec::new();
        for value in values {
            // The result would sort and compare by the rules of that type.
            if self.source_is_strict() && (value.labels().is_some() || kind == Kind::Label) {
                return unsupported("a computed value of an enum or another engine-specific type");
            }
            let mut value = self.convert(value, kind)?;
            value.column = None;
            converted.push(value);
        }
        Ok((converted, kind))
    }

    /// Applies an implicit conversion of the source.
    pub(super) fn convert(&mut self, value: &Value, kind: Kind) -> Result<Value> {
        use Kind as K;
        match (value.kind, kind) {
            (from, to) if from == to => Ok(value.clone()),
            (K::Null, _) => {
                let name = computed_column(self.to.engine, "", kind).native_type;
                self.apply(Operation::TypedNull, &[&Value::new(name, kind)], kind)
            }
            (K::Label, K::Text | K::PaddedText) | (K::Decimal(_), K::Decimal(_)) => Ok(Value {
                kind,
                ..value.clone()
            }),
            (from, K::Boolean) if from.is_number() => {
                self.require_exact(value);
                self.build("({0} <> 0)", &[value], kind)
            }
            (K::Boolean, to) if to.is_number() => {
                let integer = match &value.literal {
                    Some(digit) => self.number(digit)?,
                    None => self.apply(Operation::BooleanToInteger, &[value], K::Integer)?,
                };
                self.convert(&integer, to)
            }
            (K::Float32, K::Float) if self.target_is_dynamic() => no_conversion(value, kind),
            (K::Integer, K::Decimal(_)) | (K::Integer | K::Decimal(_) | K::Float32, K::Float) => {
                if value.fidelity == Fidelity::Unrounded {
                    self.rounding_caveat();
                }
                let operation = if kind == K::Float {
                    Operation::ToFloat
                } else {
                    Operation::ToDecimal
                };
                let mut number = self.apply(operation, &[value], kind)?;
                number.may_be_integer |= self.source_is_dynamic() && value.kind == K::Integer;
                number.literal.clone_from(&value.literal);
                Ok(number)
            }
            (from, to) if from.has_date() && to.has_date() => self.convert_temporal(value, to),
            (_, K::Text) => self.convert_to_text(value),
            _ => no_conversion(value, kind),
        }
    }

    fn convert_to_text(&mut self, value: &Value) -> Result<Value> {
        let has_fixed_scale = value
            .pair()
            .is_some_and(|pair| Kind::from_canonical(&pair.target.canonical) == value.kind);
        let is_year = value
            .pair()
            .is_some_and(|pair| pair.source.canonical == CanonicalType::Year);
        self.require_exact(value);
        match value.kind {
            _ if value.has_storage(Storage::Padded) || is_year => no_conversion(value, Kind::Text),
            Kind::Integer | Kind::Uuid => self.apply(Operation::ToText, &[value], Kind::Text),
            Kind::Decimal(Some(_))
                if has_fixed_scale && !self.source_is_dynamic() && !self.target_is_dynamic() =>
            {
                self.apply(Operation::ToText, &[value], Kind::Text)
            }
            Kind::Boolean if !self.source_is_strict() => {
                let integer = self.convert(value, Kind::Integer)?;
                self.convert_to_text(&integer)
            }
            kind if kind.has_date() => self.temporal_to_text(value),
            _ => no_conversion(value, Kind::Text),
        }
    }

    /// Reads a string literal as a constant of another type.
    pub(super) fn parse_literal(&mut self, text: &str, kind: Kind) -> Result<Value> {
        let string = self.string(text)?;
        match kind {
            _ if kind.is_number() => self.number(text),
            _ if kind.has_date() => self.temporal_literal(text, kind),
            Kind::Uuid if canonical_uuid(text.as_bytes()).as_deref() == Some(text.as_bytes()) => {
                Ok(Value { kind, ..string })
            }
            _ => no_conversion(&string, kind),
        }
    }

    pub(crate) fn cast_type(&self, data_type: &DataType) -> Option<CastType> {
        self.from
            .engine
            .sql_dialect()
            .cast_type(&data_type.to_string().to_ascii_lowercase())
    }

    pub(super) fn cast(&mut self, value: &Value, data_type: &DataType) -> Result<Value> {
        let mut result = match self.cast_type(data_type) {
            Some(CastType::Canonical(canonical))
                if Kind::from_canonical(&canonical) != Kind::Opaque =>
            {
                self.cast_to(value, &canonical)?
            }
            Some(_) if value.kind == Kind::Null => Value::null(),
            Some(CastType::Label) if value.as_text().is_some() => Value {
                kind: Kind::Label,
                ..value.clone()
            },
            _ => return unsupported(format!("a cast to {data_type}")),
        };
        result.column = None;
        Ok(result)
    }

    fn cast_to(&mut self, value: &Value, canonical: &CanonicalType) -> Result<Value> {
        use CanonicalType as T;
        let kind = Kind::from_canonical(canonical);
        let value = &match value.as_text() {
            // PostgreSQL before 10 prints CURRENT_DATE as ('now'::text)::date.
            Some("now") if kind.has_date() && self.source_is_strict() => {
                self.now(Zone::Aware, 6)?
            }
            Some(text) if kind != Kind::Text => self.parse_literal(text, kind)?,
            _ => value.clone(),
        };
        match *canonical {
            // The result has the connection's collation.
            T::Text { max_chars } if self.source.typing == Typing::Coercing => Ok(Value {
                source_collation: Some(self.source.literal_collation),
                ..self.cast_to_text(value, max_chars)?
            }),
            T::Text { max_chars } => self.cast_to_text(value, max_chars),
            T::Int { bits, .. } => Ok(Value {
                is_bigint: bits == 64,
                may_be_integer: false,
                ..self.cast_to_integer(value)?
            }),
            T::Numeric if self.source_is_dynamic() => match value.pair() {
                Some(pair)
                    if pair.storage == Storage::Special
                        && Kind::from_canonical(&pair.target.canonical).is_number() =>
                {
                    Ok(Value {
                        may_be_integer: true,
                        ..self.adapt_exact_number(pair, value)?
                    })
                }
                _ if value.kind.is_number() => Ok(value.clone()),
                _ => no_conversion(value, kind),
            },
            T::Numeric => self.convert(value, Kind::Decimal(value.kind.scale())),
            T::Decimal { precision, scale } => {
                if !self.source_is_strict() {
                    self.caveat(format!(
                        "the source clips values that exceed DECIMAL({precision},{scale})"
                    ));
                }
                let decimal = self.convert(value, Kind::Decimal(value.kind.scale()))?;
                self.round(&decimal, scale)
            }
            T::Float64 => Ok(Value {
                may_be_integer: false,
                ..self.convert(value, kind)?
            }),
            T::DateTime { fraction: ..6 }
            | T::Timestamp { fraction: ..6 }
            | T::Time { fraction: ..6 }
                if value.kind != Kind::Date
                    && value.clock.is_none()
                    && value.literal.as_ref().is_none_or(|text| text.contains('.')) =>
            {
                unsupported("a cast that rounds fractional seconds")
            }
            _ => self.convert(value, kind),
        }
    }

    pub(crate) fn cast_to_integer(&mut self, value: &Value) -> Result<Value> {
        let integral = match value.kind {
            Kind::Text if value.is_digits => value.clone(),
            Kind::Decimal(_) | Kind::Float if self.source_is_dynamic() => {
                let number = std::slice::from_ref(value);
                let up = self.number_function(NumberFunction::Ceiling, number)?;
                let down = self.number_function(NumberFunction::Floor, number)?;
                self.build(
                    "(CASE WHEN {0} < 0 THEN {1} ELSE {2} END)",
                    &[value, &up, &down],
                    value.kind,
                )?
            }
            Kind::Decimal(_) => self.round(value, 0)?,
            _ => return self.convert(value, Kind::Integer),
        };
        let integer = self.apply(Operation::ToInteger, &[&integral], Kind::Integer)?;
        Ok(Value {
            clock: value.clock.clone(),
            ..integer
        })
    }

    pub(crate) fn cast_to_text(&mut self, value: &Value, max_chars: Option<u32>) -> Result<Value> {
        let is_text = |canonical: &CanonicalType| matches!(canonical, CanonicalType::Text { .. });
        let mut text = match (value.kind, value.pair()) {
            (Kind::PaddedText, _) => self.apply(Operation::TrimEnd, &[value], Kind::Text)?,
            // A type that is migrated as text, such as a domain, is copied in its text form.
            (Kind::Opaque, Some(pair))
                if is_text(&pair.source.canonical)
                    && is_text(&pair.target.canonical)
                    && pair.storage == Storage::Special =>
            {
                Value {
                    source_collation: Some(pair.source_collation),
                    target_collation: Some(pair.target_collation),
                    ..self.apply(Operation::ToText, &[value], Kind::Text)?
                }
            }
            _ if value.labels().is_some() && self.is_same_engine() => {
                self.apply(Operation::ToText, &[value], Kind::Text)?
            }
            _ => self.convert(value, Kind::Text)?,
        };
        if value.kind == Kind::PaddedText {
            text.source_collation = text.source_collation.map(|collation| Collation {
                ignores_trailing_spaces: false,
                ..collation
            });
        }
        match max_chars {
            Some(max) => self.build(
                "substr({0}, 1, {1})",
                &[&text, &Value::integer(max.into())],
                Kind::Text,
            ),
            None => Ok(text),
        }
    }
}
