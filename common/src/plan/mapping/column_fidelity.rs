//! Computes each column's fidelity verdict from the ranges of its source and target types, and from
//! each engine's handling of special values (NUL bytes, NaN, zero dates, -0).

use super::accepted_losses::AcceptanceMatcher;
use super::casts::{TableOrigin, find_cast, find_origin};
use super::type_compatibility::{
    TypeConversion, classify_conversion, is_wide_number, loses_time_precision,
};
use super::{conversions, existing_tables};
use crate::base::glob_pattern;
use crate::engine::mapping::indexes_and_keys;
use crate::engine::value_storage::SpecialType;
use crate::engine::{MappingContext, MappingDiagnostics, type_name_parser};
use crate::plan::data_loss::{ColumnVerdict, Fidelity, Loss, PossibleLoss};
use crate::plan::naming;
use crate::row::conversion::Converter;
use crate::row::conversion::encoding::SourceEncoding;
use crate::schema::{CanonicalType, Column, EndpointFacts, Engine, StoredForm, TableSchema};
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::ColumnRule;
use crate::transform::uuid_format::UuidFormat;

const MISREAD_FILTER: &str = "the filter reads this column before it is decoded; write characters \
    outside ASCII as escapes of their bytes, such as \\u00c3\\u00a9 for é";

/// A source table with its target definition.
pub(super) struct TablePair<'a> {
    pub context: MappingContext<'a>,
    pub spec: &'a JobSpec,
    pub source: &'a EndpointFacts,
    /// The source table before the job's rules.
    pub unshaped: Option<&'a TableSchema>,
    pub from: &'a TableSchema,
    pub to: &'a TableSchema,
    pub origin: TableOrigin<'a>,
}

impl TablePair<'_> {
    /// Returns the verdicts of the table's copied columns, in column order.
    pub(super) fn verdicts(
        &self,
        accepted: &mut AcceptanceMatcher<'_>,
        mapping: &mut MappingDiagnostics,
    ) -> Vec<ColumnVerdict> {
        let (context, spec, from, origin) = (&self.context, self.spec, self.from, &self.origin);
        let default = naming::default_schema(&spec.source);
        // In a table with a rule or cast, values are read according to their declared types.
        let is_typed = origin.rule.is_some() || { from.copied_columns() }
            .any(|column| find_cast(spec, origin, column).is_some());
        let pairs = from.columns.iter().zip(&self.to.columns);
        let mut verdicts = Vec::with_capacity(from.columns.len());
        for (source, target) in pairs.filter(|(_, target)| target.generated.is_none()) {
            let names = acceptance_names(origin, &source.name, from, default.as_deref());
            let mut assessed = self.assess(source, target, accepted.accepts_cast(&names));
            if context.from == context.to && source.canonical != CanonicalType::Any && is_typed {
                let strays = context.from.dialect().strays(from, source, target);
                assessed.losses.extend(strays);
            }
            let encoding = conversions::choose_encoding(spec, self.source, origin, source);
            assessed
                .losses
                .extend(self.text_losses(source, target, encoding.is_some()));
            let rounding = self.storage_rounding(target, &assessed.losses);
            assessed.losses.extend(rounding);
            assessed.losses.sort();
            assessed.losses.dedup();
            if assessed.impossible {
                mapping.types.push(format!(
                    "{} ({}) cannot be converted to {}",
                    names[0], source.native_type, target.native_type
                ));
            }
            let problems = self.rule_problems(source, &assessed, encoding.as_ref());
            mapping
                .spec
                .extend(problems.map(|why| format!("{}: {why}", names[0])));
            let rule = origin.column_rule(&source.name);
            if rule.is_some_and(|rule| rule.cast.is_some() || rule.stored_as.is_some()) {
                accepted.excuse(&names);
            }
            let mut allowed = accepted.meet(&names, &assessed.losses);
            let lossy = assessed
                .losses
                .iter()
                .position(|loss| *loss == Loss::TypeCast);
            if let Some(at) = lossy {
                allowed[at] |= spec.is_reverse() && restores_original_type(context, source, target);
                self.report_lossy_cast(&names[0], (source, target), allowed[at], mapping);
            }
            let expression = origin.expression(&source.name);
            verdicts.push(ColumnVerdict {
                column: target.name.clone(),
                from: expression.unwrap_or(&source.native_type).to_owned(),
                to: target.native_type.clone(),
                verdict: assessed.verdict(lossy.is_some()),
                losses: { assessed.losses.into_iter() }
                    .zip(allowed)
                    .map(|(loss, accepted)| PossibleLoss { loss, accepted })
                    .collect(),
                why: assessed.remark,
                generated: false,
                unlike: is_known_to_differ(spec, origin, &source.name),
                encoding: encoding.map(Box::new),
                conversion: assessed.conversion.map(Box::new),
            });
        }
        verdicts
    }

    /// Assesses a column with its built-in conversion, if it has one. `accepts_cast` is whether the
    /// user leaves its conversion to the target server.
    fn assess(&self, source: &Column, target: &Column, accepts_cast: bool) -> ColumnAssessment {
        let TablePair {
            context,
            spec,
            from,
            to,
            origin,
            ..
        } = self;
        let is_cast =
            is_implicit_cast(context, source, target) || find_cast(spec, origin, source).is_some();
        let declared = if is_cast {
            known_target_type(context, target)
        } else {
            Some(target.canonical.clone())
        };
        let standard =
            conversions::choose_conversion(context, spec, (source, target), declared.as_ref());
        let extended = conversions::choose_converter(
            (context.from, context.to),
            (*spec, origin),
            (source, target),
            declared.as_ref(),
            standard.as_ref(),
        );
        let standard = standard.filter(|conversion| {
            !(accepts_cast && is_cast && conversions::yields_to_server(conversion))
        });
        let Some(conversion) = extended.or(standard.map(Converter::Standard)) else {
            let guards_numbers = context.onto && !accepts_cast;
            return assess_column(
                context,
                (from, source),
                (to, target),
                is_cast,
                guards_numbers,
            );
        };
        let converted = conversion.output_type(&source.canonical);
        let mut losses =
            match classify_conversion(&converted, declared.as_ref().unwrap_or(&converted)) {
                TypeConversion::Kept(losses) => losses,
                _ => vec![Loss::NumberRange],
            };
        losses.extend(conversions::conversion_losses(context, &conversion, target));
        losses.extend(context.from.dialect().strays(from, source, target));
        if conversion.standard().is_none() && context.from != context.to {
            losses.extend(special_value_losses(context, from, source, target));
        }
        ColumnAssessment {
            losses,
            remark: conversion.description(),
            conversion: Some(conversion),
            ..ColumnAssessment::default()
        }
    }

    /// Returns the loss of a column that stores fewer digits than its canonical type has.
    fn storage_rounding(&self, target: &Column, losses: &[Loss]) -> Option<Loss> {
        let MappingContext { from, to, .. } = self.context;
        let rounds = if to.facts().takes_any_value {
            // The acceptance of a lossy cast includes its rounding.
            target.stored_as == Some(StoredForm::Number) && !losses.contains(&Loss::TypeCast)
        } else {
            target.float_scale().is_some()
        };
        (from != to && rounds).then_some(Loss::NumberRange)
    }

    /// Returns the losses of text that depend on more than the two types.
    fn text_losses(
        &self,
        source: &Column,
        target: &Column,
        is_decoded: bool,
    ) -> impl Iterator<Item = Loss> + use<> {
        let MappingContext { from, to, .. } = self.context;
        let is_binary = matches!(target.canonical, CanonicalType::Bytes { .. });
        let is_unchecked =
            from != to && !is_binary && conversions::has_unknown_encoding(self.source, source);
        let decodes_json = from != to
            && to.dialect().values().special_type(target) == Some(SpecialType::DecodedJson);
        let may_be_utf8 = !is_decoded && self.may_garble(source, target);
        let invalid = (is_decoded || is_unchecked).then_some(Loss::InvalidText);
        invalid
            .into_iter()
            .chain(decodes_json.then_some(Loss::NulInText))
            .chain(may_be_utf8.then_some(Loss::Utf8InLatin1))
    }

    /// Explains why the table's rules cannot be applied to a column as the user expects.
    fn rule_problems(
        &self,
        source: &Column,
        assessed: &ColumnAssessment,
        encoding: Option<&SourceEncoding>,
    ) -> impl Iterator<Item = &'static str> + use<> {
        let is_misread =
            encoding.is_some_and(|stated| stated.is_read_as_latin1) && self.filter_misreads(source);
        let rule = self.origin.column_rule(&source.name);
        let unusable =
            rule.and_then(|rule| self.unusable_option(rule, assessed, encoding.is_some()));
        is_misread
            .then_some(MISREAD_FILTER)
            .into_iter()
            .chain(unusable)
    }

    /// Explains why a column rule's `encoding` or `stored_as` would have no effect.
    fn unusable_option(
        &self,
        rule: &ColumnRule,
        assessed: &ColumnAssessment,
        is_decoded: bool,
    ) -> Option<&'static str> {
        if rule.encoding.is_some() && !is_decoded {
            return Some(
                "`encoding` applies only to latin1 columns and to text in a SQL_ASCII database",
            );
        }
        if rule.stored_as?.is_temporal() {
            let why = "this `stored_as` needs text or numbers on one side, and a date, timestamp \
                       or interval on the other";
            assessed.conversion.is_none().then_some(why)
        } else {
            let why = "this `stored_as` applies only to a dynamically typed source; use `cast`";
            (!self.context.from.facts().takes_any_value).then_some(why)
        }
    }

    /// Records the error or note for a cast that may change values. `shown` is the column's qualified
    /// name.
    fn report_lossy_cast(
        &self,
        shown: &str,
        (source, target): (&Column, &Column),
        accepted: bool,
        mapping: &mut MappingDiagnostics,
    ) {
        let types = format!("({} to {})", source.native_type, target.native_type);
        if self.spec.target.is_archive() {
            let why =
                "this cast must be performed by a database server, but the target is an archive";
            mapping.types.push(format!("{shown} {types}: {why}"));
            mapping
                .fixes
                .insert("specify the cast when you run `sterna restore` instead".to_owned());
        } else if !accepted {
            let loss = naming::shell_word(&format!(
                "{}:{}",
                Loss::TypeCast,
                glob_pattern::escape(shown)
            ));
            let (why, fix) = if conversions::lacks_unit(self.context.to, source, target) {
                let fix = format!(
                    "state the unit of {shown} with `stored_as` in the job file, which needs a \
                     new job; --accept {loss} lets the target server guess the unit, and \
                     prevents failback"
                );
                ("the unit of the numbers needs a `stored_as` rule", fix)
            } else {
                (
                    "the conversion may change values",
                    format!("--accept {loss}"),
                )
            };
            mapping.losses.push(format!("{shown} {types}: {why}"));
            mapping.fixes.insert(fix);
        } else if !source.canonical.rounds_to(&target.canonical) {
            mapping.notes.push(format!(
                "{shown}: its values are not verified, because the target server converts them \
                 {types}"
            ));
        }
    }
}

/// On a dynamically typed target, marks the columns whose numbers may not fit the integer or double in
/// which they are stored.
pub(super) fn mark_wide_numbers(table: &mut TableSchema, to: Engine, spec: &JobSpec) {
    if !to.facts().takes_any_value || spec.has_earlier_defaults {
        return;
    }
    for column in &mut table.columns {
        if is_wide_number(&column.canonical) && !to.dialect().is_called_text(column) {
            column.stored_as = Some(StoredForm::Number);
        }
    }
}

/// Returns whether the target column already exists with a different type, which amounts to a cast.
fn is_implicit_cast(context: &MappingContext<'_>, source: &Column, target: &Column) -> bool {
    let is_same = context.from == context.to
        && source.canonical == target.canonical
        && existing_tables::is_same_type(source, target, context.to);
    context.onto && !is_same
}

/// Returns whether the initial copy changed the column's values, so that source and target are
/// known to differ.
fn is_known_to_differ(spec: &JobSpec, origin: &TableOrigin<'_>, shaped: &str) -> bool {
    let mut unlike = spec.unlike_columns().iter();
    let column = origin.column(shaped);
    unlike.any(|(table, name)| *table == origin.full_name && name == column)
}

/// In reverse replication, returns whether a column that was mapped to text is converted back to
/// its original type. This is safe, because the server parses its own text format and rejects
/// anything else.
fn restores_original_type(context: &MappingContext<'_>, source: &Column, target: &Column) -> bool {
    use CanonicalType as T;
    let known = type_name_parser::parse_canonical_type(context.to, &target.native_type);
    let is_kind = matches!(
        target.canonical,
        T::Time { .. } | T::Set { .. } | T::Inet | T::Json
    );
    matches!(source.canonical, T::Text { .. }) && (known.is_none() || is_kind)
}

/// Updates the accepted flags in existing verdicts from the job's current options. A lossy cast
/// stays accepted, because rows have already been written with it.
pub fn refresh_accepted_losses(
    rows: &TableSchema,
    target: &TableSchema,
    verdicts: &mut [ColumnVerdict],
    spec: &JobSpec,
) {
    let default = naming::default_schema(&spec.source);
    let mut accepted = AcceptanceMatcher::new(spec);
    let origin = find_origin(spec, rows);
    let pairs = rows.columns.iter().zip(&target.columns);
    let copied = pairs.filter(|(_, target)| target.generated.is_none());
    for ((source, _), verdict) in copied.zip(verdicts) {
        let names = acceptance_names(&origin, &source.name, rows, default.as_deref());
        let losses: Vec<Loss> = verdict
            .losses
            .iter()
            .map(|possible| possible.loss)
            .collect();
        let flags = accepted.meet(&names, &losses);
        for (possible, flag) in verdict.losses.iter_mut().zip(flags) {
            possible.accepted = flag || possible.loss == Loss::TypeCast;
        }
    }
}

/// Returns the names by which `--accept` can refer to a column, with the preferred name first.
fn acceptance_names(
    origin: &TableOrigin<'_>,
    shaped: &str,
    table: &TableSchema,
    default: Option<&str>,
) -> Vec<String> {
    let column = origin.column(shaped);
    let mut names = vec![format!("{}.{column}", origin.full_name)];
    match (&table.schema, default) {
        (Some(_), _) => names.push(format!("{}.{column}", table.name)),
        (None, Some(schema)) => names.push(format!("{schema}.{}.{column}", table.name)),
        (None, None) => {}
    }
    names
}

#[derive(Default)]
struct ColumnAssessment {
    conversion: Option<Converter>,
    losses: Vec<Loss>,
    /// Whether the target type is wider or less specific than the source type.
    widened: bool,
    impossible: bool,
    remark: String,
}

impl ColumnAssessment {
    fn verdict(&self, lossy: bool) -> Fidelity {
        match (lossy, self.losses.is_empty(), self.widened) {
            (true, ..) => Fidelity::Lossy,
            (false, false, _) => Fidelity::Guarded,
            (false, true, true) => Fidelity::Widened,
            (false, true, false) => Fidelity::Exact,
        }
    }
}

/// Assesses a column without a built-in conversion. With `guards_numbers`, another numeric type is no
/// lossy cast: each value is checked instead.
fn assess_column(
    context: &MappingContext<'_>,
    (from, source): (&TableSchema, &Column),
    (to, target): (&TableSchema, &Column),
    is_cast: bool,
    guards_numbers: bool,
) -> ColumnAssessment {
    let mut assessed = ColumnAssessment::default();
    if context.from == context.to && !is_cast {
        // MariaDB and MySQL count as one engine but differ in some types and collations.
        assessed.widened = source.native_type != target.native_type;
        if source.collation != target.collation
            && indexes_and_keys::is_in_unique_key(to, &target.name)
        {
            assessed.losses.push(Loss::RowIdentity);
        }
        return assessed;
    }
    let known = known_target_type(context, target);
    match column_conversion(context, source, target) {
        _ if is_cast && known.is_none() => {
            assessed.losses.push(Loss::TypeCast);
            assessed.remark =
                "unknown type: the target server decides how values are converted".into();
            return assessed;
        }
        _ if context.onto && is_reinterpreted(source, target, known.as_ref()) => {
            assessed.losses.push(Loss::TypeCast);
            assessed.remark = "the server parses each value's text as another type".into();
            return assessed;
        }
        TypeConversion::Kept(losses) => assessed.losses = losses,
        TypeConversion::Changed
            if guards_numbers && source.canonical.rounds_to(&target.canonical) =>
        {
            assessed.losses.push(Loss::NumberRange)
        }
        TypeConversion::Changed => {
            assessed.losses.push(Loss::TypeCast);
            assessed.remark = "the target type cannot represent every source value exactly".into();
            return assessed;
        }
        TypeConversion::Impossible => {
            assessed.impossible = true;
            return assessed;
        }
    }
    if context.from != context.to {
        assessed
            .losses
            .extend(special_value_losses(context, from, source, target));
    }
    if (is_cast || context.to.dialect().folds_case(target))
        && context.to.dialect().equates(target)
        && indexes_and_keys::is_in_unique_key(to, &target.name)
    {
        assessed.losses.push(Loss::RowIdentity);
    }
    assessed.widened = is_widened(context, source, target, known.as_ref());
    assessed.remark = conversion_remark(context, source, target);
    assessed
}

/// Returns the canonical type of a target column, or `None` if Sterna does not know the type.
fn known_target_type(context: &MappingContext<'_>, target: &Column) -> Option<CanonicalType> {
    // The catalog of MariaDB names a JSON column's type `longtext`.
    if context.onto && target.canonical == CanonicalType::Json {
        return Some(CanonicalType::Json);
    }
    let known = type_name_parser::parse_canonical_type(context.to, &target.native_type);
    // For an existing enum or domain, trust the canonical type from the target's catalog, unless it
    // is text, which could stand for any type.
    let is_open = matches!(
        target.canonical,
        CanonicalType::Text { .. } | CanonicalType::Any
    );
    let trusts_catalog = context.onto && !is_open;
    known.or_else(|| trusts_catalog.then(|| target.canonical.clone()))
}

/// Returns whether an existing target column is transferred as text but has a `declared` type that
/// would reinterpret the source's values. For example, an interval reads a bare number as seconds.
fn is_reinterpreted(source: &Column, target: &Column, declared: Option<&CanonicalType>) -> bool {
    let is_text = |canonical: &CanonicalType| matches!(canonical, CanonicalType::Text { .. });
    let Some(declared) = declared.filter(|declared| !is_text(declared)) else {
        return false;
    };
    let keeps_meaning = match &source.canonical {
        CanonicalType::Text { .. } => true,
        CanonicalType::Any => false,
        from => matches!(classify_conversion(from, declared), TypeConversion::Kept(_)),
    };
    is_text(&target.canonical) && !keeps_meaning
}

/// Classifies a column's conversion. Within one engine, values are passed through. Across engines
/// and for existing target tables, Sterna checks and converts them itself.
fn column_conversion(
    context: &MappingContext<'_>,
    source: &Column,
    target: &Column,
) -> TypeConversion {
    let held = context.from.dialect().held(&source.canonical);
    match UuidFormat::new(source, target) {
        _ if context.from == context.to && !context.onto => {
            classify_conversion(&held, &target.canonical)
        }
        Some(spelling) => TypeConversion::Kept(spelling.losses()),
        None if loses_time_precision(&held, &target.canonical) => {
            TypeConversion::Kept(vec![Loss::NumberRange])
        }
        None => classify_conversion(&held, &target.canonical),
    }
}

/// Returns the losses for special values that the source column can hold and the target column
/// rejects. Each dialect answers only for itself.
fn special_value_losses(
    context: &MappingContext<'_>,
    from: &TableSchema,
    source: &Column,
    target: &Column,
) -> Vec<Loss> {
    let (reader, writer) = (context.from.dialect(), context.to.dialect());
    let lost =
        |loss: &Loss| reader.holds(*loss, source) && writer.refuses(*loss, target, context.version);
    let mut losses = reader.strays(from, source, target);
    losses.extend(Loss::ALL.iter().copied().filter(lost));
    losses
}

/// Returns whether the target type is wider or less specific than the source type.
fn is_widened(
    context: &MappingContext<'_>,
    source: &Column,
    target: &Column,
    known: Option<&CanonicalType>,
) -> bool {
    let text = matches!(source.canonical, CanonicalType::Text { .. });
    let kind = std::mem::discriminant::<CanonicalType>;
    let other = known.is_some_and(|known| kind(known) != kind(&target.canonical));
    let to = context.to.dialect();
    source.canonical != target.canonical
        || (!text && (other || to.is_called_text(target)) && !to.lists_values(target))
        || context.from.dialect().is_own_kind(source)
        || to.says_less(target, context.from != context.to)
}

/// Returns a short remark that explains the conversion, or an empty string.
fn conversion_remark(context: &MappingContext<'_>, source: &Column, target: &Column) -> String {
    use CanonicalType as T;
    if let Some(remark) = context.to.dialect().remark(source, target) {
        return remark.to_owned();
    }
    let native = target.native_type.to_ascii_lowercase();
    let is_own_kind = context.from.dialect().is_own_kind(source);
    let is_text = context.to.dialect().is_called_text(target);
    let largest = context.to.facts().largest_decimal;
    let text = match (&source.canonical, &target.canonical) {
        (T::Set { .. }, _) => "stored as comma-separated text",
        (T::Timestamp { .. }, T::DateTime { .. }) => "stored in UTC",
        (T::Bytes { .. }, _) if is_own_kind => "stored as bytes: SRID and WKB",
        (T::Text { .. }, _) if is_own_kind => "stored in its text format",
        _ if is_own_kind => "the values are copied, but the type itself is not migrated",
        (T::Int { unsigned: true, .. }, T::Decimal { .. }) => {
            "no integer type on the target is large enough"
        }
        (T::Numeric | T::Decimal { .. }, T::Decimal { .. }) if largest == Some(native.as_str()) => {
            "the widest decimal type on the target"
        }
        (T::Decimal { .. }, _) if is_text => "stored as text, because a double would lose digits",
        (_, T::Text { .. }) if !matches!(source.canonical, T::Text { .. }) => "stored as text",
        _ => "",
    };
    text.to_owned()
}
