//! Aggregate and window functions.

use sqlparser::ast::{
    self, DuplicateTreatment, Expr, FunctionArgumentClause, FunctionArguments, OrderByExpr,
    WindowFrameBound, WindowFrameUnits, WindowType,
};

use super::comparison::Usage;
use super::context::Context;
use super::value::{Fidelity, Kind, Value};
use super::{Result, unsupported};
use crate::engine::sql_dialect::{Aggregate, Operation};

/// The parts of an aggregate call besides its argument.
#[derive(Default)]
struct Modifiers<'a> {
    distinct: bool,
    order: &'a [OrderByExpr],
    separator: Option<Value>,
    /// The OVER clause, or empty SQL.
    window: Value,
}

impl<'a> Context<'a> {
    pub(super) fn aggregate(
        &mut self,
        aggregate: Aggregate,
        call: &'a ast::Function,
        arguments: &[&'a Expr],
    ) -> Result<Value> {
        if self.purpose.is_some() {
            return unsupported(call);
        }
        let ungrouped = self.scope.ungrouped.len();
        let mut modifiers = self.modifiers(call)?;
        let mut value = match (aggregate, self.exprs(arguments.iter().copied())?.as_slice()) {
            (Aggregate::Count, []) => Value::integer(1),
            (_, [value]) => value.clone(),
            (
                Aggregate::Join {
                    separator_argument: true,
                },
                [value, separator],
            ) => {
                modifiers.separator = Some(separator.clone());
                value.clone()
            }
            (
                Aggregate::Join {
                    separator_argument: false,
                },
                parts @ [_, ..],
            ) if !modifiers.distinct => self.concat(parts, false)?,
            _ => return unsupported(call),
        };
        if let Some(filter) = &call.filter {
            let filter = self.expr(filter)?;
            value = self.choose(&[filter], &[value])?;
        }
        if modifiers.distinct {
            value = self.key(&value, Usage::Identity)?;
        }
        let result = match aggregate {
            Aggregate::Count => self.count(&value, &modifiers)?,
            Aggregate::Sum | Aggregate::Average => {
                self.sum(&value, &modifiers, aggregate == Aggregate::Average)?
            }
            Aggregate::Min => self.min_or_max("min", &value, &modifiers)?,
            Aggregate::Max => self.min_or_max("max", &value, &modifiers)?,
            Aggregate::Join { .. } if call.over.is_none() => {
                self.join_strings(&value, modifiers)?
            }
            Aggregate::Join { .. } => return unsupported(call),
        };
        if call.over.is_none() {
            self.scope.ungrouped.truncate(ungrouped);
            self.scope.has_aggregate = true;
        }
        Ok(result)
    }

    fn modifiers(&mut self, call: &'a ast::Function) -> Result<Modifiers<'a>> {
        let mut modifiers = Modifiers {
            window: self.window(call)?,
            ..Modifiers::default()
        };
        if let FunctionArguments::List(list) = &call.args {
            modifiers.distinct = list.duplicate_treatment == Some(DuplicateTreatment::Distinct);
            for clause in &list.clauses {
                match clause {
                    FunctionArgumentClause::OrderBy(order) => modifiers.order = order,
                    FunctionArgumentClause::Separator(text) => {
                        modifiers.separator = Some(self.literal(&text.value)?)
                    }
                    _ => return unsupported(format!("{clause} in an aggregate")),
                }
            }
        }
        Ok(modifiers)
    }

    fn standard_aggregate(
        &mut self,
        name: &str,
        value: &Value,
        modifiers: &Modifiers<'_>,
    ) -> Result<Value> {
        let distinct = if modifiers.distinct { "DISTINCT " } else { "" };
        self.build(
            &format!("{name}({distinct}{{0}}){{1}}"),
            &[value, &modifiers.window],
            value.kind,
        )
    }

    fn count(&mut self, value: &Value, modifiers: &Modifiers<'_>) -> Result<Value> {
        let sql = self.standard_aggregate("count", value, modifiers)?.sql;
        Ok(Value {
            is_bigint: true,
            is_not_null: true,
            ..Value::new(sql, Kind::Integer)
        })
    }

    fn sum(&mut self, value: &Value, modifiers: &Modifiers<'_>, averages: bool) -> Result<Value> {
        let mut value = self.numeric_operand(value)?;
        if averages && self.source_is_dynamic() {
            value = Value {
                may_be_integer: false,
                ..self.convert(&value, Kind::Float)?
            };
        }
        if value.fidelity == Fidelity::Unrounded {
            self.rounding_caveat();
        }
        if value.kind == Kind::Float {
            let result =
                self.standard_aggregate(if averages { "avg" } else { "sum" }, &value, modifiers)?;
            return Ok(Value {
                fidelity: Fidelity::Approximate,
                ..result
            });
        }
        let stays_integer =
            self.source_is_dynamic() || (self.source_is_strict() && !value.is_bigint);
        let sum = match value.kind {
            Kind::Integer if stays_integer && !averages => {
                let sum = self.standard_aggregate("sum", &value, modifiers)?;
                Value {
                    is_bigint: true,
                    ..self.apply(Operation::ToInteger, &[&sum], Kind::Integer)?
                }
            }
            Kind::Integer => {
                let decimal = self.convert(&value, Kind::Decimal(Some(0)))?;
                self.standard_aggregate("sum", &decimal, modifiers)?
            }
            _ => {
                let sum = self.standard_aggregate("sum", &value, modifiers)?;
                self.computed_decimal(sum)?
            }
        };
        if !averages {
            return Ok(sum);
        }
        // The scale of the target's own AVG differs. Without rows, the sum is NULL.
        let count = self.count(&value, modifiers)?;
        self.divide_decimals(&sum, &count, sum.kind.scale())
    }

    fn min_or_max(
        &mut self,
        name: &str,
        value: &Value,
        modifiers: &Modifiers<'_>,
    ) -> Result<Value> {
        let key = match value.kind {
            Kind::Boolean if !self.source_is_strict() => self.convert(value, Kind::Integer)?,
            Kind::Boolean | Kind::Bytes | Kind::Uuid | Kind::Null => {
                return unsupported(format!("{name}() of {value}"));
            }
            kind if kind.is_number() => value.clone(),
            _ => self.key(value, Usage::Order)?,
        };
        self.standard_aggregate(name, &key, modifiers)
    }

    fn join_strings(&mut self, value: &Value, modifiers: Modifiers<'a>) -> Result<Value> {
        let Modifiers {
            distinct,
            order,
            separator,
            ..
        } = modifiers;
        let separator = separator.map_or_else(|| self.string(","), Ok)?;
        if separator.as_text().is_none() {
            return unsupported("a string aggregate whose separator is not a constant");
        }
        if [self.from, self.to].iter().any(|server| {
            server
                .engine
                .sql_dialect()
                .truncates_string_aggregates(server.version)
        }) {
            self.caveat("only one of the servers limits the length of a string aggregate");
        }
        let mut text = self.convert(value, Kind::Text)?;
        if distinct && !order.is_empty() {
            text = self.key(&text, Usage::Order)?;
            for item in order {
                let key = self.expr(&item.expr)?;
                if self.key(&key, Usage::Order)?.sql != text.sql {
                    return unsupported(
                        "a DISTINCT aggregate that is ordered by another expression",
                    );
                }
            }
        }
        let keys = Value::new(self.sort_keys(order)?, Kind::Opaque);
        let ordered = !order.is_empty();
        let mut joined = self.apply(
            Operation::Join { distinct, ordered },
            &[&text, &separator, &keys],
            Kind::Text,
        )?;
        if !ordered {
            joined.fidelity = Fidelity::Unordered;
        }
        Ok(joined)
    }

    fn sort_keys(&mut self, order: &'a [OrderByExpr]) -> Result<String> {
        let mut keys = Vec::new();
        for item in order {
            let value = self.expr(&item.expr)?;
            match self.sort_key(&value, item)? {
                Some(key) => keys.push(key),
                None => return unsupported("ordering a function's input by a constant"),
            }
        }
        Ok(keys.join(", "))
    }

    pub(crate) fn ranking(&mut self, name: &str, call: &'a ast::Function) -> Result<Value> {
        let rank = Value::new(format!("{name}(){}", self.window(call)?.sql), Kind::Integer);
        // A rank is unsigned in MySQL, so that a subtraction could fail.
        Ok(Value {
            is_bigint: true,
            ..self.apply(Operation::ToInteger, &[&rank], Kind::Integer)?
        })
    }

    pub(crate) fn neighbor(
        &mut self,
        name: &str,
        call: &'a ast::Function,
        arguments: Vec<&'a Expr>,
    ) -> Result<Value> {
        let (value, rows) = match self.exprs(arguments)?.as_slice() {
            [value] => (value.clone(), Value::integer(1)),
            [value, rows] if rows.as_integer() >= Some(0) => (value.clone(), rows.clone()),
            _ => return unsupported(format!("{name}() with a default or a variable offset")),
        };
        let (values, kind) = self.unify(&[value])?;
        let window = self.window(call)?;
        self.build(
            &format!("{name}({{0}}, {{1}}){{2}}"),
            &[&values[0], &rows, &window],
            kind,
        )
    }

    fn window(&mut self, call: &'a ast::Function) -> Result<Value> {
        let window = match &call.over {
            None => return Ok(Value::default()),
            Some(WindowType::WindowSpec(window)) if window.window_name.is_none() => window,
            Some(_) => return unsupported("a named window"),
        };
        let (mut clauses, mut keys) = (Vec::new(), Vec::new());
        for value in self
            .exprs(&window.partition_by)?
            .iter()
            .filter(|value| value.literal.is_none())
        {
            keys.push(self.key(value, Usage::Identity)?.sql);
        }
        if !keys.is_empty() {
            clauses.push(format!("PARTITION BY {}", keys.join(", ")));
        }
        if !window.order_by.is_empty() {
            clauses.push(format!("ORDER BY {}", self.sort_keys(&window.order_by)?));
        }
        if let Some(frame) = &window.window_frame {
            let (units, start) = (frame.units, &frame.start_bound);
            let end = frame
                .end_bound
                .as_ref()
                .unwrap_or(&WindowFrameBound::CurrentRow);
            let is_portable = |bound: &WindowFrameBound| match bound {
                WindowFrameBound::Preceding(Some(rows))
                | WindowFrameBound::Following(Some(rows)) => {
                    units == WindowFrameUnits::Rows && rows.to_string().parse::<u32>().is_ok()
                }
                _ => units != WindowFrameUnits::Groups,
            };
            let clause = format!("{units} BETWEEN {start} AND {end}");
            if !is_portable(start) || !is_portable(end) {
                return unsupported(clause);
            }
            clauses.push(clause);
        }
        Ok(Value::new(
            format!(" OVER ({})", clauses.join(" ")),
            Kind::Opaque,
        ))
    }
}
