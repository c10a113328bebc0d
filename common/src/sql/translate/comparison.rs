//! Predicates, and the keys by which rows are grouped and sorted. All of them adapt their operands
//! through [`Context::comparable`], which holds the rules for collations and mixed types.

use sqlparser::ast::{BinaryOperator, DataType, Expr, InTarget, OrderByExpr, OrderBySort};

use super::columns::fraction;
use super::context::{Context, merge_collations};
use super::conversion::no_conversion;
use super::expression::without_parentheses;
use super::value::{Fidelity, Kind, Value};
use super::{Result, refuse, unsupported};
use crate::engine::sql_dialect::{Collation, Operation, Storage};
use crate::schema::CanonicalType;

/// The purpose for which values are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Usage {
    /// `=` and IN, which may normalize their operands.
    Equality,
    /// GROUP BY, DISTINCT and others, which return one of the equal values.
    Identity,
    Order,
}

fn comparison_symbol(operator: &BinaryOperator) -> Option<&'static str> {
    Some(match operator {
        BinaryOperator::Eq => "=",
        BinaryOperator::NotEq => "<>",
        BinaryOperator::Lt => "<",
        BinaryOperator::LtEq => "<=",
        BinaryOperator::Gt => ">",
        BinaryOperator::GtEq => ">=",
        _ => return None,
    })
}

impl<'a> Context<'a> {
    /// Translates an operand of a predicate. The engines and the parser disagree on the precedence
    /// among predicates, so a nested one needs parentheses.
    pub(super) fn operand(&mut self, expr: &'a Expr) -> Result<Value> {
        let is_ambiguous = match expr {
            Expr::BinaryOp { op, .. } => {
                comparison_symbol(op).is_some()
                    || matches!(
                        op,
                        BinaryOperator::Spaceship | BinaryOperator::And | BinaryOperator::Or
                    )
            }
            _ => matches!(
                expr,
                Expr::Between { .. } | Expr::Like { .. } | Expr::In { .. }
            ),
        };
        if is_ambiguous {
            return unsupported("a chain of comparisons without parentheses");
        }
        self.expr(expr)
    }

    pub(super) fn predicate(&mut self, expr: &'a Expr) -> Result<Value> {
        let (template, operand) = match expr {
            Expr::IsNull(operand) => ("({0} IS NULL)", self.null_test_operand(operand)),
            Expr::IsNotNull(operand) => ("({0} IS NOT NULL)", self.expr(operand)),
            Expr::IsTrue(operand) => ("({0} IS TRUE)", self.condition(operand)),
            Expr::IsNotTrue(operand) => ("({0} IS NOT TRUE)", self.condition(operand)),
            Expr::IsFalse(operand) => ("({0} IS FALSE)", self.condition(operand)),
            Expr::IsNotFalse(operand) => ("({0} IS NOT FALSE)", self.condition(operand)),
            Expr::IsDistinctFrom(left, right) => return self.not_distinct(left, right, true),
            Expr::IsNotDistinctFrom(left, right) => return self.not_distinct(left, right, false),
            Expr::Between {
                expr,
                negated,
                low,
                high,
            } => return self.between([expr, low, high], *negated),
            Expr::In {
                expr,
                target: InTarget::List(list),
                negated,
                global: false,
            } => {
                let list = self.exprs(list)?;
                return self.in_list(expr, list, *negated);
            }
            Expr::In {
                expr,
                target: InTarget::Subquery(query),
                negated,
                global: false,
            } => return self.in_subquery(expr, query, *negated),
            Expr::AnyOp {
                left,
                compare_op: BinaryOperator::Eq,
                right,
                ..
            }
            | Expr::AllOp {
                left,
                compare_op: BinaryOperator::NotEq,
                right,
            } => {
                let list = self.array_elements(right)?;
                return self.in_list(left, list, matches!(expr, Expr::AllOp { .. }));
            }
            Expr::Like {
                negated,
                any: false,
                expr,
                pattern,
                escape_char,
            } => {
                let matched = self.like(expr, pattern, escape_char.as_deref(), false)?;
                return self.negate_if(*negated, matched);
            }
            Expr::Exists { subquery, negated } => return self.exists(subquery, *negated),
            _ => return unsupported(expr),
        };
        self.build(template, &[&operand?], Kind::Boolean)
    }

    pub(crate) fn binary_predicate(
        &mut self,
        left: &'a Expr,
        operator: &BinaryOperator,
        right: &'a Expr,
    ) -> Result<Value> {
        use BinaryOperator as B;
        if let Some(symbol) = comparison_symbol(operator) {
            let (left, right) = (self.operand(left)?, self.operand(right)?);
            return self.compare(&left, symbol, &right);
        }
        match operator {
            B::Spaceship | B::Is | B::IsNot if !self.source_is_strict() => {
                self.not_distinct(left, right, *operator == B::IsNot)
            }
            B::PGLikeMatch | B::PGNotLikeMatch | B::PGILikeMatch | B::PGNotILikeMatch => {
                let matched = self.like(
                    left,
                    right,
                    None,
                    matches!(operator, B::PGILikeMatch | B::PGNotILikeMatch),
                )?;
                self.negate_if(
                    matches!(operator, B::PGNotLikeMatch | B::PGNotILikeMatch),
                    matched,
                )
            }
            _ => unsupported(format!("the operator {operator}")),
        }
    }

    pub(super) fn compare(&mut self, left: &Value, symbol: &str, right: &Value) -> Result<Value> {
        let usage = if matches!(symbol, "=" | "<>") {
            Usage::Equality
        } else {
            Usage::Order
        };
        let (symbol, right) = self.text_date_bound(left, symbol, right)?;
        let operands = self.comparable(&[left.clone(), right], usage)?;
        self.build(
            &format!("({{ {symbol} }})"),
            &Vec::from_iter(&operands),
            Kind::Boolean,
        )
    }

    fn between(&mut self, [value, low, high]: [&'a Expr; 3], negated: bool) -> Result<Value> {
        let (value, low, high) = (
            self.operand(value)?,
            self.operand(low)?,
            self.operand(high)?,
        );
        let (above, below) = (
            self.compare(&value, ">=", &low)?,
            self.compare(&value, "<=", &high)?,
        );
        let within = self.build("({ AND })", &[&above, &below], Kind::Boolean)?;
        self.negate_if(negated, within)
    }

    fn not_distinct(&mut self, left: &'a Expr, right: &'a Expr, negated: bool) -> Result<Value> {
        let operands = [self.operand(left)?, self.operand(right)?];
        if self.source_is_dynamic()
            && operands[1].kind == Kind::Boolean
            && operands[1].literal.is_some()
        {
            return unsupported("IS with a Boolean constant in parentheses");
        }
        let operands = self.comparable(&operands, Usage::Equality)?;
        let same = self.apply(
            Operation::NotDistinct,
            &Vec::from_iter(&operands),
            Kind::Boolean,
        )?;
        self.negate_if(negated, same)
    }

    fn array_elements(&mut self, array: &'a Expr) -> Result<Vec<Value>> {
        let (inner, cast) = match without_parentheses(array) {
            Expr::Cast {
                expr, data_type, ..
            } => (without_parentheses(expr), Some(data_type.to_string())),
            other => (other, None),
        };
        match (inner, cast.as_deref()) {
            (Expr::Array(array), None) => self.exprs(&array.elem),
            (Expr::Array(array), Some("TEXT[]")) => {
                let elements = self.exprs(&array.elem)?;
                elements
                    .iter()
                    .map(|element| self.cast(element, &DataType::Text))
                    .collect()
            }
            _ => unsupported(format!("ANY or ALL over {array}")),
        }
    }

    fn in_list(&mut self, operand: &'a Expr, mut list: Vec<Value>, negated: bool) -> Result<Value> {
        if list.is_empty() {
            return unsupported("an empty IN list");
        }
        list.insert(0, self.operand(operand)?);
        if self.source_is_dynamic() {
            // Only the left operand gives its affinity and collation to the comparison.
            let collation = list[0].source_collation;
            for element in &mut list[1..] {
                (element.column, element.source_collation) = (None, collation);
            }
        }
        let values = self.comparable(&list, Usage::Equality)?;
        let elements = self.build("({, })", &Vec::from_iter(&values[1..]), Kind::Opaque)?;
        let template = if negated {
            "({0} NOT IN {1})"
        } else {
            "({0} IN {1})"
        };
        self.build(template, &[&values[0], &elements], Kind::Boolean)
    }

    /// Adapts values so that the target compares them as the source does.
    pub(super) fn comparable(&mut self, values: &[Value], usage: Usage) -> Result<Vec<Value>> {
        if usage != Usage::Order && are_mapped_one_to_one(values) {
            return Ok(values.to_vec());
        }
        let mut values = self.coerce_constants(values)?;
        let kind = self.result_kind(&values)?;
        let constants = values
            .iter()
            .filter(|value| value.literal.is_some())
            .count();
        let against_constants = constants > 0 && constants + 1 == values.len();
        for value in &mut values {
            if !(against_constants && value.column.is_some()) {
                self.require_exact(value);
            }
            // All engines compare different numeric types by value.
            if !value.kind.is_number() || (value.kind == Kind::Float32 && kind != Kind::Float32) {
                *value = self.convert(value, kind)?;
            }
        }
        match kind {
            Kind::Text | Kind::PaddedText => self.collate(&mut values, usage, against_constants)?,
            Kind::DateTime | Kind::Timestamp
                if self.target_is_dynamic()
                    && !have_same_notation(&values)
                    && !self.is_same_engine() =>
            {
                for value in &mut values {
                    *value = self.apply(Operation::NormalizeDateTime, &[value], kind)?;
                }
            }
            Kind::DateTime
                if self.source_is_dynamic()
                    && !self.is_same_engine()
                    && ((usage == Usage::Equality && against_constants)
                        || self.may_mix_notations(&values)) =>
            {
                self.text_date_caveat()
            }
            Kind::Time
                if self.target_is_dynamic()
                    && !self.is_same_engine()
                    && !(self.source_is_strict() && have_same_notation(&values)) =>
            {
                return refuse("the target compares times as text");
            }
            Kind::Uuid if usage == Usage::Order && !self.source_is_strict() => {
                self.caveat("the engines sort UUIDs differently")
            }
            Kind::Label => return unsupported("a comparison in an engine-specific type"),
            _ => {}
        }
        Ok(values)
    }

    /// Whether timestamps that the source holds as text may be written in different ways.
    fn may_mix_notations(&self, values: &[Value]) -> bool {
        let variables = values
            .iter()
            .filter(|value| value.literal.is_none() && value.clock.is_none());
        // A table's definition must not depend on the rows that were sampled.
        let notation = |value: &Value| {
            Some(value.pair()?.source.always_has_fraction && self.purpose.is_none())
        };
        let notations = Vec::from_iter(variables.map(notation));
        notations
            .iter()
            .any(|notation| notation.is_none() || *notation != notations[0])
    }

    /// Converts constants to the type of the value that they are compared with.
    fn coerce_constants(&mut self, values: &[Value]) -> Result<Vec<Value>> {
        let Some(variable) = values.iter().find(|value| {
            value.literal.is_none() && value.clock.is_none() && value.kind != Kind::Null
        }) else {
            return Ok(values.to_vec());
        };
        let is_year = variable
            .pair()
            .is_some_and(|pair| pair.source.canonical == CanonicalType::Year);
        let is_dynamic = self.source_is_dynamic();
        let coerce = |value: &Value| match (variable.kind, value.kind, value.literal.as_deref()) {
            (_, _, Some(text))
                if is_year
                    && text
                        .parse()
                        .is_ok_and(|year: f64| year > 0.0 && year < 100.0) =>
            {
                unsupported("a comparison with a two-digit year")
            }
            (Kind::Timestamp, Kind::DateTime, None) if value.clock.is_some() => {
                self.convert(value, Kind::Timestamp)
            }
            (Kind::Text, Kind::Date | Kind::DateTime, _) if is_dynamic => {
                self.convert(value, Kind::Text)
            }
            (Kind::Boolean, Kind::Integer, Some(digit @ ("0" | "1"))) => {
                self.literal(&sqlparser::ast::Value::Boolean(digit == "1"))
            }
            (Kind::Float32, kind, Some(text))
                if kind.is_number() && text.parse::<i16>().is_ok() =>
            {
                Ok(Value::constant(text, Kind::Float32, text))
            }
            (Kind::Text, Kind::Integer, Some(digits))
                if is_dynamic && variable.has_storage(Storage::Plain) =>
            {
                self.string(digits)
            }
            (Kind::Text, Kind::Text, Some(text))
                if variable.has_storage(Storage::Untyped) && text.trim().parse::<f64>().is_ok() =>
            {
                no_conversion(variable, Kind::Float)
            }
            (kind, Kind::Text, Some(text))
                if kind.has_date() || (!is_dynamic && (kind.is_number() || kind == Kind::Uuid)) =>
            {
                self.parse_literal(text, kind)
            }
            // The cast that the catalog prints around a constant is not needed.
            (Kind::Integer | Kind::Decimal(_), Kind::Decimal(_), Some(text))
            | (Kind::Float, Kind::Float, Some(text)) => Ok(Value {
                sql: text.to_owned(),
                ..value.clone()
            }),
            _ => Ok(value.clone()),
        };
        values.iter().map(coerce).collect()
    }

    pub(crate) fn source_collation(&self, values: &[Value]) -> Collation {
        merge_collations(values.iter().map(|value| value.source_collation))
            .unwrap_or(self.source.literal_collation)
    }

    pub(crate) fn collation_caveat(&mut self) {
        self.caveat("it compares text in a collation that ignores case, accents or trailing spaces, which the target does not reproduce exactly");
    }

    fn collate(
        &mut self,
        values: &mut [Value],
        usage: Usage,
        against_constants: bool,
    ) -> Result<()> {
        let mut source = self.source_collation(values);
        if let Some(labels) = values.iter().find_map(Value::labels) {
            if usage == Usage::Order {
                return unsupported("the order of enum values in a comparison");
            }
            // No two values of an enum are equal in its collation.
            let is_label = |value: &&Value| {
                value
                    .literal
                    .as_ref()
                    .is_some_and(|text| labels.contains(text))
            };
            if values.iter().filter(is_label).count() + 1 == values.len() {
                source = Collation::BINARY;
            }
        }
        let mut constants = values.iter().filter_map(|value| value.literal.as_deref());
        let is_match = usage == Usage::Equality && against_constants;
        if is_match && constants.clone().all(str::is_empty) {
            source.is_insensitive = false;
        }
        let is_ascii_match = is_match && constants.all(str::is_ascii);
        for conversion in values.iter().filter_map(|value| value.case_conversion) {
            self.case_conversions[conversion] = false;
            self.case_conversions.push(!is_ascii_match);
        }
        if source.is_insensitive
            && usage == Usage::Equality
            && self.fold_case(values, source.ignores_trailing_spaces)?
        {
            return Ok(());
        }
        let has_one_length = matches!(values, [only] if only.has_storage(Storage::Padded));
        if source.is_insensitive
            || (source.ignores_trailing_spaces && usage != Usage::Equality && !has_one_length)
        {
            self.collation_caveat();
        } else if usage == Usage::Order && !source.sorts_by_code_point {
            self.caveat("it depends on the sort order of the source's collation, which the target does not have");
        }
        // Columns that are compared inexactly anyway stay plain, so that joins can use indexes.
        if usage == Usage::Equality && (against_constants || !source.is_insensitive) {
            for value in values.iter_mut() {
                if source.ignores_trailing_spaces
                    && value
                        .literal
                        .as_ref()
                        .is_none_or(|text| text.ends_with(' '))
                {
                    *value = self.apply(Operation::TrimEnd, &[value], Kind::Text)?;
                }
                if source.is_insensitive {
                    *value = self.build("lower({0})", &[value], Kind::Text)?;
                }
            }
        }
        if source.is_insensitive {
            return Ok(());
        }
        self.collate_binary(values, usage == Usage::Order && source.sorts_by_code_point)
    }

    /// Makes the target compare text exactly, and if `ordered`, by code point.
    pub(crate) fn collate_binary(&mut self, values: &mut [Value], ordered: bool) -> Result<()> {
        let target = merge_collations(values.iter().map(|value| value.target_collation))
            .unwrap_or(self.target.literal_collation);
        if target.is_exact() && (!ordered || target.sorts_by_code_point) {
            return Ok(());
        }
        for (position, value) in values.iter_mut().enumerate() {
            if position == 0 || value.literal.is_none() {
                let collated = self.apply(Operation::CollateBinary, &[value], value.kind)?;
                *value = Value {
                    target_collation: Some(Collation::BINARY),
                    ..collated
                };
            }
        }
        Ok(())
    }

    /// Adapts an expression whose values are compared with each other.
    pub(super) fn key(&mut self, value: &Value, usage: Usage) -> Result<Value> {
        if value.literal.is_some() {
            return Ok(value.clone());
        }
        let value = self.round_quotient(value)?;
        if usage == Usage::Identity
            && value.column.is_some()
            && value.fidelity == Fidelity::Approximate
        {
            self.rounding_caveat();
            return Ok(Value {
                sql: value.selected().to_owned(),
                ..value
            });
        }
        Ok(self.comparable(&[value], usage)?.remove(0))
    }

    /// Returns an ORDER BY item, or `None` for a constant, which the target would take for a position.
    pub(crate) fn sort_key(&mut self, value: &Value, item: &OrderByExpr) -> Result<Option<String>> {
        let descending = match (&item.options.sort, &item.with_fill) {
            (None | Some(OrderBySort::Asc), None) => false,
            (Some(OrderBySort::Desc), None) => true,
            _ => return unsupported(format!("ORDER BY {item}")),
        };
        if value.literal.is_some() || value.kind == Kind::Null {
            return Ok(None);
        }
        let key = match value.labels() {
            Some(labels) => {
                let mut sql = format!("(CASE {}", value.sql);
                for (position, label) in labels.iter().enumerate() {
                    sql += &format!(" WHEN {} THEN {position}", self.string(label)?.sql);
                }
                Value::new(sql + " END)", Kind::Integer)
            }
            None => self.key(value, Usage::Order)?,
        };
        let nulls_first = item
            .options
            .nulls_first
            .unwrap_or(self.source.nulls_first != descending);
        let is_default = nulls_first == (self.target.nulls_first != descending);
        let template = if is_default || value.is_not_null {
            "{0}{1}"
        } else {
            self.template(Operation::Sort { nulls_first })?
        };
        let direction = Value::new(if descending { " DESC" } else { "" }, Kind::Opaque);
        Ok(Some(
            self.build(template, &[&key, &direction], Kind::Opaque)?.sql,
        ))
    }
}

/// Whether times that are stored as text have the same number of fractional digits when equal.
fn have_same_notation(values: &[Value]) -> bool {
    let digits = |value: &Value| match (&value.literal, value.pair()) {
        (Some(text), _) => (!text.contains('.')).then_some(0),
        (None, pair) => Some(fraction(&pair?.source.canonical)),
    };
    values
        .iter()
        .all(|value| digits(value).is_some() && digits(value) == digits(&values[0]))
}

/// Whether all values are columns with the same mapping, under which distinct values stay distinct.
fn are_mapped_one_to_one(values: &[Value]) -> bool {
    use CanonicalType as T;
    let types = Vec::from_iter(values.iter().map(|value| {
        value
            .pair()
            .map(|pair| (&pair.source.canonical, &pair.target.canonical))
    }));
    matches!(
        types[0],
        Some((T::Bytes { .. }, T::Uuid) | (T::Bit { .. }, T::Bit { .. }))
    ) && types.iter().all(|other| *other == types[0])
}
