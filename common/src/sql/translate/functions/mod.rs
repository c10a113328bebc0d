//! Resolves function calls, and translates the conditional and random functions.

mod bits;
mod intervals;
mod json;

use sqlparser::ast::{
    self, CeilFloorKind, DateTimeField, Expr, FunctionArg, FunctionArgExpr, FunctionArguments,
    TrimWhereField,
};

use super::comparison::Usage;
use super::context::Context;
use super::value::{Kind, Value};
use super::{Result, unsupported};
use crate::engine::sql_dialect::{
    Conditional, Function, NumberFunction, Operation, RandomValue, TextFunction, TimeFunction,
};

/// Returns the arguments of a call. `count(*)` has none.
fn call_arguments(call: &ast::Function) -> Option<Vec<&Expr>> {
    if call.parameters != FunctionArguments::None
        || !call.within_group.is_empty()
        || call.null_treatment.is_some()
    {
        return None;
    }
    let arguments = match &call.args {
        FunctionArguments::None => &[],
        FunctionArguments::List(list) => list.args.as_slice(),
        FunctionArguments::Subquery(_) => return None,
    };
    if let [FunctionArg::Unnamed(FunctionArgExpr::Wildcard)] = arguments {
        return Some(Vec::new());
    }
    let exprs = arguments.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    });
    exprs.collect()
}

impl<'a> Context<'a> {
    pub(super) fn call(&mut self, call: &'a ast::Function) -> Result<Value> {
        let Some(arguments) = call_arguments(call) else {
            return unsupported(call);
        };
        let mut name = call.name.to_string();
        if !name.contains(self.from.engine.facts().lexis.quote) {
            name.make_ascii_lowercase();
        }
        let has_clauses = matches!(&call.args, FunctionArguments::List(list) if list.duplicate_treatment.is_some() || !list.clauses.is_empty());
        match self
            .from
            .engine
            .sql_dialect()
            .function(&name, arguments.len())
        {
            None => unsupported(format!("the function {name}()")),
            Some(Function::Aggregate(aggregate)) => self.aggregate(aggregate, call, &arguments),
            Some(Function::Ranking(name)) if call.over.is_some() && arguments.is_empty() => {
                self.ranking(name, call)
            }
            Some(Function::Neighbor(name)) if call.over.is_some() => {
                self.neighbor(name, call, arguments)
            }
            Some(_) if has_clauses || call.over.is_some() || call.filter.is_some() => {
                unsupported(call)
            }
            Some(Function::Json(function)) => self.json_call(function, &arguments),
            Some(Function::TimeDifference) => self.time_difference(&arguments),
            Some(function) => self.scalar_call(function, arguments),
        }
    }

    /// Translates the functions that have a syntax of their own.
    pub(crate) fn keyword_call(&mut self, call: &'a Expr) -> Result<Value> {
        const PLAIN: CeilFloorKind = CeilFloorKind::DateTimeField(DateTimeField::NoDateTime);
        let (function, arguments): (_, Vec<&Expr>) = match call {
            Expr::Substring {
                expr,
                substring_from: Some(start),
                substring_for,
                ..
            } => {
                let arguments = [&**expr, start].into_iter().chain(substring_for.as_deref());
                (Function::Text(TextFunction::Substring), arguments.collect())
            }
            Expr::Trim {
                trim_where,
                trim_what: None,
                expr,
                trim_characters: None,
            } => {
                let operation = match trim_where {
                    Some(TrimWhereField::Leading) => Operation::TrimStart,
                    Some(TrimWhereField::Trailing) => Operation::TrimEnd,
                    Some(TrimWhereField::Both) | None => Operation::Trim,
                };
                // No user-defined function has this syntax, and the catalog prints no cast in it.
                let text = self.expr(expr)?;
                let text = self.cast_to_text(&text, None)?;
                self.require_exact(&text);
                return self.apply(operation, &[&text], Kind::Text);
            }
            Expr::Position { expr, r#in } => (
                Function::Text(TextFunction::Position { needle_first: true }),
                vec![expr, r#in],
            ),
            Expr::Floor { expr, field } if *field == PLAIN => {
                (Function::Number(NumberFunction::Floor), vec![expr])
            }
            Expr::Ceil { expr, field } if *field == PLAIN => {
                (Function::Number(NumberFunction::Ceiling), vec![expr])
            }
            Expr::AtTimeZone {
                timestamp,
                time_zone,
            } => (
                Function::Time(TimeFunction::InZone),
                vec![time_zone, timestamp],
            ),
            Expr::Extract { field, expr, .. } => return self.extract_clause(field, expr),
            // The server inserts this conversion between columns of different character sets.
            Expr::Convert {
                expr,
                data_type: None,
                charset: Some(charset),
                ..
            } if charset.to_string() == "utf8mb4" => {
                let text = self.expr(expr)?;
                let text = self.convert(&text, Kind::Text)?;
                return Ok(Value {
                    source_collation: Some(self.source.literal_collation),
                    column: None,
                    ..text
                });
            }
            _ => return unsupported(call),
        };
        self.scalar_call(function, arguments)
    }

    fn scalar_call(&mut self, function: Function, arguments: Vec<&'a Expr>) -> Result<Value> {
        let arguments = self.exprs(arguments)?;
        match function {
            Function::Conditional(function) => self.conditional(function, &arguments),
            Function::Number(function) => self.number_function(function, &arguments),
            Function::Text(function) => self.text_function(function, &arguments),
            Function::Time(function) => self.time_function(function, &arguments),
            Function::RandomUuid if arguments.is_empty() => self.random(RandomValue::Uuid),
            Function::JsonConstant(json) if arguments.is_empty() => Ok(Value {
                kind: Kind::Opaque,
                ..self.string(json)?
            }),
            Function::JsonConstant(_) => unsupported("building a JSON document"),
            _ => unsupported("a function with these arguments"),
        }
    }

    fn conditional(&mut self, function: Conditional, arguments: &[Value]) -> Result<Value> {
        match (function, arguments) {
            (Conditional::Coalesce, [_, _, ..]) => {
                let (values, kind) = self.unify(arguments)?;
                self.build("coalesce({, })", &Vec::from_iter(&values), kind)
            }
            (Conditional::If, [_, _, _]) => self.choose(&arguments[..1], &arguments[1..]),
            (Conditional::IsNull, [value]) => self.build("({0} IS NULL)", &[value], Kind::Boolean),
            (Conditional::NullIf, [value, other]) => {
                // Unlike `=`, the function does not convert a constant to the column's type.
                self.result_kind(arguments)?;
                let is_equal = self.compare(value, "=", other)?;
                self.choose(&[is_equal], &[Value::null(), value.clone()])
            }
            (
                Conditional::Extreme {
                    greatest,
                    skips_nulls,
                },
                [_, _, ..],
            ) => self.extreme(arguments, greatest, skips_nulls),
            _ => unsupported("a conditional function with these arguments"),
        }
    }

    /// Translates GREATEST or LEAST without relying on the target's treatment of NULL.
    fn extreme(&mut self, arguments: &[Value], greatest: bool, skips_nulls: bool) -> Result<Value> {
        let (mut values, kind) = self.unify(arguments)?;
        if !kind.is_number() {
            values = self.comparable(&values, Usage::Order)?;
        }
        let operation = if greatest {
            Operation::Greatest
        } else {
            Operation::Least
        };
        let mut operands = Vec::from_iter(&values);
        if !skips_nulls {
            let has_null = self.build("({ IS NULL OR } IS NULL)", &operands, Kind::Boolean)?;
            let extreme = self.apply(operation, &operands, kind)?;
            return self.choose(&[has_null], &[Value::null(), extreme]);
        }
        let mut filled = Vec::new();
        for _ in &values {
            filled.push(self.build("coalesce({, })", &operands, kind)?);
            operands.rotate_left(1);
        }
        self.apply(operation, &Vec::from_iter(&filled), kind)
    }

    pub(super) fn random(&mut self, random: RandomValue) -> Result<Value> {
        const DIGITS_PER_CALL: usize = 32;
        self.require_mutable("random numbers")?;
        self.volatile = true;
        let RandomValue::Hex { digits, upper_case } = random else {
            return self.apply(Operation::RandomUuid, &[], Kind::Uuid);
        };
        let part = self.apply(Operation::RandomHex, &[], Kind::Text)?;
        let hex = self.apply(
            Operation::Concat,
            &vec![&part; digits.div_ceil(DIGITS_PER_CALL)],
            Kind::Text,
        )?;
        let template = if upper_case {
            "upper(substr({0}, 1, {1}))"
        } else {
            "substr({0}, 1, {1})"
        };
        self.build(
            template,
            &[&hex, &Value::integer(digits as i64)],
            Kind::Text,
        )
    }
}
