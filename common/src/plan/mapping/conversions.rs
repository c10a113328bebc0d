//! Chooses the built-in conversion and the source encoding of a column.

use super::casts::{TableOrigin, find_clauses, find_origin, find_time_zone};
use crate::engine::MappingContext;
use crate::engine::mapping::column_defaults::implicit_default;
use crate::engine::value_storage::SpecialType;
use crate::plan::data_loss::{ColumnVerdict, Loss};
use crate::row::conversion::encoding::{SourceEncoding, TextDecoder};
use crate::row::conversion::{CastClause, Conversion, Converter, ZoneShift, is_all_zero_date};
use crate::schema::{
    CanonicalType as T, Column, ColumnDefault, EndpointFacts, Engine, StoredForm, TableSchema,
};
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::TableRule;
use crate::sql::translate::TimeZones;

/// Returns the conversion between two columns, or `None` if the values keep their type or only the
/// target server can convert them. `declared` is the type that the target's type name denotes.
pub(super) fn choose_conversion(
    context: &MappingContext<'_>,
    spec: &JobSpec,
    (source, target): (&Column, &Column),
    declared: Option<&T>,
) -> Option<Conversion> {
    use Conversion as C;
    use SpecialType as S;
    let (reader, writer) = (context.from.dialect(), context.to.dialect());
    let special = (
        reader.values().special_type(source),
        writer.values().special_type(target),
    );
    let (from, to) = (&source.canonical, declared.unwrap_or(&T::Any));
    let is_string = matches!(from, T::Text { .. } | T::Bytes { .. } | T::Enum { .. });
    let is_countable = is_string || is_number(from);
    let unit_ns = source.stored_as.and_then(StoredForm::unit_ns);
    let holds_dates = from.is_dated() || source.stored_as.is_some_and(StoredForm::is_temporal);
    Some(match (special, unit_ns) {
        _ if spec.target.is_archive() => return None,
        ((Some(S::WkbGeometry), Some(S::ExtendedGeometry(column))), _) => C::WkbToExtended(column),
        ((Some(S::ExtendedGeometry(_)), Some(S::WkbGeometry)), _) => C::ExtendedToWkb,
        ((Some(S::WkbGeometry), _) | (_, Some(S::WkbGeometry)), _) => return None,
        ((Some(S::Duration), _), Some(unit_ns)) if is_number(to) => C::DurationToNumber { unit_ns },
        ((Some(S::Duration), _), None) if to.is_dated() && reader.says_less(source, true) => {
            C::DurationToTimestamp
        }
        ((Some(S::Duration), _), _) => return None,
        ((_, Some(S::Duration)), Some(unit_ns)) if is_countable => C::NumberToDuration { unit_ns },
        // On the other engines, the type of durations is also that of times of day.
        ((_, Some(S::Duration)), None) if holds_dates && writer.says_less(target, true) => {
            C::TimestampToDuration
        }
        (_, Some(unit_ns)) if is_countable && to.is_dated() => C::EpochToTimestamp {
            unit_ns,
            to: to.clone(),
        },
        (_, Some(unit_ns)) if from.is_dated() && is_number(to) => C::TimestampToEpoch { unit_ns },
        (_, Some(_)) => return None,
        _ if from.is_dated() && to.is_dated() && (*from == T::Date) == (*to == T::Date) => {
            return zero_date_conversion(context, to).filter(|_| spec.infinite_zero_dates);
        }
        _ if to.is_dated() && (is_string || holds_dates) => C::Iso8601(to.clone()),
        _ => return conversion_between_types(from, to),
    })
}

/// Returns the converter that extends or replaces the `standard` conversion of a column, if any.
pub(crate) fn choose_converter(
    engines: (Engine, Engine),
    (spec, origin): (&JobSpec, &TableOrigin<'_>),
    (source, target): (&Column, &Column),
    declared: Option<&T>,
    standard: Option<&Conversion>,
) -> Option<Converter> {
    let to = declared.filter(|_| !spec.target.is_archive())?;
    if let Some((reads_local, writes_local)) = local_sides((engines.0, source), (engines.1, target))
    {
        let zone = find_time_zone(spec, origin, source).filter(|zone| !zone.is_utc())?;
        return Some(Converter::TimeZone(ZoneShift {
            zone,
            reads_local,
            writes_local,
            then: standard.cloned(),
        }));
    }
    let converter = match (&source.canonical, to) {
        (T::Int { .. }, T::Inet) => return Some(Converter::NumberToIpv4),
        (T::Inet, T::Int { .. }) => return Some(Converter::Ipv4ToNumber),
        (T::Float32, T::Float64) => Converter::ShortestDecimal(T::Float64),
        (T::Float32, T::Decimal { .. } | T::Numeric) => Converter::ShortestDecimal(T::Numeric),
        (T::Float64 | T::Decimal { .. } | T::Numeric, T::Float32) => Converter::NearestFloat,
        _ => return None,
    };
    find_clauses(spec, origin, source)
        .contains(&CastClause::ShortestDecimal)
        .then_some(converter)
}

/// Returns the zones that change a table's values, before its columns have verdicts.
pub(super) fn time_zones(
    context: &MappingContext<'_>,
    spec: &JobSpec,
    source: &TableSchema,
    target: &TableSchema,
) -> TimeZones {
    let origin = find_origin(spec, source);
    let pairs = source.columns.iter().zip(&target.columns);
    pairs
        .filter(|&(from, to)| needs_time_zone((context.from, from), (context.to, to)))
        .filter_map(|(from, _)| {
            let zone = find_time_zone(spec, &origin, from).filter(|zone| !zone.is_utc())?;
            Some((from.name.clone(), zone.name().to_owned()))
        })
        .collect()
}

/// Returns whether a time zone changes the values that are copied from one column to the other.
pub fn needs_time_zone(source: (Engine, &Column), target: (Engine, &Column)) -> bool {
    let has_offsets = source.1.stored_as == Some(StoredForm::Iso8601);
    local_sides(source, target).is_some_and(|(reads, writes)| reads != writes || has_offsets)
}

/// Returns whether the source and the target hold local times, or `None` if no time zone can matter.
fn local_sides(source: (Engine, &Column), target: (Engine, &Column)) -> Option<(bool, bool)> {
    let (from, to) = (&source.1.canonical, &target.1.canonical);
    let is_count = source.1.stored_as.and_then(StoredForm::unit_ns).is_some();
    let has_date = *from == T::Date || *to == T::Date;
    // A count that stands for a date is a calendar day.
    if !(from.is_dated() || to.is_dated()) || (is_count && has_date) {
        return None;
    }
    let is_local = |(engine, column): (Engine, &Column)| match &column.canonical {
        _ if is_duration(engine, column) => None,
        // A dynamically typed engine stores the same text for both types.
        T::Timestamp { .. } => Some(engine.facts().takes_any_value),
        T::DateTime { .. } | T::Date => Some(true),
        T::Text { .. } | T::Enum { .. } => Some(!is_count),
        T::Bytes { .. } if to.is_dated() => Some(!is_count),
        other if is_number(other) && source.1.stored_as.is_some_and(StoredForm::is_temporal) => {
            Some(!is_count)
        }
        _ => None,
    };
    let (reads, writes) = (is_local(source)?, is_local(target)?);
    let may_have_offsets = reads && !from.is_dated() && !has_date;
    (reads != writes || may_have_offsets).then_some((reads, writes))
}

fn conversion_between_types(from: &T, to: &T) -> Option<Conversion> {
    use Conversion as C;
    Some(match (from, to) {
        (T::Bytes { .. }, T::Uuid) => C::BytesToUuid,
        (
            T::Uuid,
            T::Bytes {
                max_len: None | Some(16),
            },
        ) => C::UuidToBytes,
        (T::Text { .. } | T::Enum { .. }, T::Bool) => C::WordToBoolean,
        (T::Bit { .. }, T::Bool)
        | (T::Text { .. } | T::Bytes { .. }, T::Json)
        | (T::Text { .. }, T::Inet) => C::Reinterpret(to.clone()),
        (T::Bytes { max_len }, T::Text { .. } | T::Enum { .. }) => C::Reinterpret(T::Text {
            max_chars: *max_len,
        }),
        (T::Text { .. } | T::Json | T::Enum { .. }, T::Bytes { .. }) => {
            C::Reinterpret(T::Bytes { max_len: None })
        }
        (T::Text { .. } | T::Enum { .. }, _) if is_number(to) => C::Reinterpret(T::Numeric),
        _ => return None,
    })
}

fn zero_date_conversion(context: &MappingContext<'_>, to: &T) -> Option<Conversion> {
    match [context.from, context.to].map(|engine| engine.dialect().values().has_infinite_dates()) {
        [false, true] => Some(Conversion::ZeroDateToInfinity),
        [true, false] => Some(Conversion::InfinityToZeroDate {
            has_time: *to != T::Date,
        }),
        _ => None,
    }
}

fn is_number(canonical: &T) -> bool {
    matches!(
        canonical,
        T::Int { .. } | T::Decimal { .. } | T::Numeric | T::Float32 | T::Float64
    )
}

pub(crate) fn is_duration(engine: Engine, column: &Column) -> bool {
    engine.dialect().values().special_type(column) == Some(SpecialType::Duration)
}

/// Returns whether numbers of an unknown unit would be copied to a duration column.
pub(super) fn lacks_unit(to: Engine, source: &Column, target: &Column) -> bool {
    is_number(&source.canonical) && is_duration(to, target)
}

/// Returns whether an accepted `type-cast` replaces the conversion, because a server accepts more
/// notations or gives another result.
pub(super) fn yields_to_server(conversion: &Conversion) -> bool {
    use Conversion as C;
    matches!(
        conversion,
        C::Iso8601(_)
            | C::WordToBoolean
            | C::UuidToBytes
            | C::Reinterpret(T::Numeric | T::Inet | T::Text { .. })
    )
}

/// Returns the losses of converted values in addition to those of their type.
pub(super) fn conversion_losses(
    context: &MappingContext<'_>,
    converter: &Converter,
    target: &Column,
) -> Vec<Loss> {
    use Conversion as C;
    let refused = |loss| {
        context
            .to
            .dialect()
            .refuses(loss, target, context.version)
            .then_some(loss)
    };
    let specific = match converter.standard() {
        Some(C::Reinterpret(T::Text { .. })) => [Some(Loss::InvalidText), refused(Loss::NulInText)],
        Some(C::Iso8601(_) | C::EpochToTimestamp { .. }) => {
            [Some(Loss::NumberRange), refused(Loss::DateRange)]
        }
        Some(C::NumberToDuration { .. }) => [Some(Loss::NumberRange), None],
        Some(C::ZeroDateToInfinity) => [Some(Loss::ZeroDate), None],
        Some(C::InfinityToZeroDate { .. }) => [refused(Loss::DateRange), None],
        None if converter.time_zone().is_some() => [refused(Loss::DateRange), None],
        _ => [None, None],
    };
    let invalid = converter.can_fail().then_some(Loss::InvalidValue);
    let inexact = converter.inexact_values().map(|_| Loss::NumberRange);
    specific
        .into_iter()
        .flatten()
        .chain(invalid)
        .chain(inexact)
        .collect()
}

/// Returns whether a column holds text that the server neither validates nor converts.
pub fn has_unknown_encoding(source: &EndpointFacts, column: &Column) -> bool {
    source.has_unknown_encoding && matches!(column.canonical, T::Text { .. } | T::Json)
}

/// Returns the encoding that the job states for a column, if the source can be wrong about it.
pub(super) fn choose_encoding(
    spec: &JobSpec,
    source: &EndpointFacts,
    origin: &TableOrigin<'_>,
    column: &Column,
) -> Option<SourceEncoding> {
    let own = origin
        .column_rule(&column.name)
        .and_then(|rule| rule.encoding.as_ref());
    let names = own.or(spec.source_encoding.as_ref())?.clone();
    let is_read_as_latin1 =
        source.engine.dialect().values().special_type(column) == Some(SpecialType::Latin1Text);
    let applies = origin.expression(&column.name).is_none()
        && (is_read_as_latin1 || has_unknown_encoding(source, column));
    applies.then_some(SourceEncoding {
        names,
        is_read_as_latin1,
    })
}

/// Returns the type that a column gets on the target if its values are stored in another form and
/// the job has no cast for it. For a timestamp or duration, the unit describes the target's numbers.
pub(super) fn denoted_type(engine: Engine, column: &Column) -> Option<T> {
    let form = column.stored_as.filter(|form| form.is_temporal())?;
    if form.unit_ns().is_some() && (column.canonical.is_dated() || is_duration(engine, column)) {
        return Some(T::Int {
            bits: 64,
            unsigned: false,
        });
    }
    // With more digits than the count has, the target would accept values that cannot go back.
    let scale = match column.canonical {
        T::Int { .. } => 0,
        T::Decimal { scale, .. } => scale.min(6) as u8,
        _ => 6,
    };
    let unit_digits = form
        .unit_ns()
        .map_or(6, |ns| 9_u8.saturating_sub(ns.ilog10() as u8));
    let fraction = (unit_digits + scale).min(6);
    Some(match form {
        StoredForm::Iso8601Local => T::DateTime { fraction },
        _ => T::Timestamp { fraction },
    })
}

/// Returns the form that a rule gives a column. A dynamically typed column that is dropped and unused
/// is read as bytes, so that its values cannot stop the job.
pub(super) fn stated_form(
    rule: &TableRule,
    column: &str,
    (from, to): (Engine, Engine),
) -> Option<StoredForm> {
    let own = rule.of(column)?;
    let mut expressions = rule
        .filter
        .iter()
        .chain(rule.computed.iter().map(|computed| &computed.expression));
    let is_unused = own.drop
        && !expressions.any(|expression| expression.contains(column) || expression.contains("row"));
    own.stored_as
        .or((is_unused && from != to && from.facts().takes_any_value).then_some(StoredForm::Bytes))
}

/// Returns the type in which a dynamically typed column with values of this form is read.
pub(super) fn dynamic_read_type(form: StoredForm, inferred: &T) -> T {
    match form {
        StoredForm::Bytes => T::Bytes { max_len: None },
        StoredForm::Number => T::Numeric,
        _ if form.unit_ns().is_some() && is_number(inferred) => inferred.clone(),
        _ => T::Text { max_chars: None },
    }
}

/// Gives each converted column of a new table the converted value of its constant default. Returns
/// the names of these columns.
pub(super) fn convert_defaults(
    engine: Engine,
    source: &TableSchema,
    target: &mut TableSchema,
    verdicts: &[ColumnVerdict],
) -> Vec<String> {
    let pairs = source
        .columns
        .iter()
        .zip(&mut target.columns)
        .filter(|(_, to)| to.generated.is_none());
    let mut converted = Vec::new();
    for ((from, to), verdict) in pairs.zip(verdicts) {
        if let Some(default) = converted_default(engine, from, verdict) {
            to.default = Some(ColumnDefault::Literal(default));
            converted.push(to.name.clone());
        }
    }
    converted
}

pub(crate) fn converted_default(
    engine: Engine,
    column: &Column,
    verdict: &ColumnVerdict,
) -> Option<String> {
    let implicit = implicit_default(column, engine);
    let default = column.default.as_ref().or(implicit.as_ref());
    let stored = match default.filter(|_| verdict.is_converted())? {
        ColumnDefault::Literal(text) => text.clone().into_bytes(),
        ColumnDefault::Bytes(digits) => hex::decode(digits).ok()?,
        _ => return None,
    };
    let value = match (verdict.converter(), &verdict.encoding) {
        (Some(converter), _) => {
            let value = converter.apply(&stored)?;
            // An unchanged date keeps the default that the type mapping has validated.
            let is_unchanged_date = column.canonical.is_dated() && *value == *stored;
            let is_binary = matches!(converter.output_type(&column.canonical), T::Bytes { .. });
            if is_unchanged_date
                || is_binary
                || (column.canonical.is_dated() && is_all_zero_date(&value))
            {
                return None;
            }
            value
        }
        (None, Some(encoding)) if encoding.is_read_as_latin1 => {
            TextDecoder::new(encoding).ok()?.decode(&stored)
        }
        (None, _) => return None,
    };
    String::from_utf8(value.into_owned())
        .ok()
        .filter(|text| !text.contains('\0'))
}
