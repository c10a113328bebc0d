//! Translates whole queries: WITH, set operations, ORDER BY, LIMIT and subqueries.

use std::collections::BTreeSet;

use sqlparser::ast::{
    Expr, LimitClause, OrderByExpr, OrderByKind, Query, SetExpr, SetOperator, SetQuantifier, With,
};

use super::comparison::Usage;
use super::context::{CommonTable, Context};
use super::value::{Kind, Output, QueryBody, Value};
use super::{Result, refuse, unsupported};

impl QueryBody {
    /// Applies a list of column names, which may be empty.
    pub(super) fn rename(&mut self, names: Vec<String>) -> Result<()> {
        if names.len() > self.outputs.len() {
            return refuse("it names more columns than it selects");
        }
        for (output, name) in self.outputs.iter_mut().zip(names) {
            output.name = name;
        }
        Ok(())
    }
}

impl<'a> Context<'a> {
    pub(super) fn query(&mut self, query: &'a Query) -> Result<QueryBody> {
        self.nested(|this| this.query_clauses(query, true))
    }

    /// `returns_rows` is false under EXISTS, where it does not matter which rows LIMIT keeps.
    fn query_clauses(&mut self, query: &'a Query, returns_rows: bool) -> Result<QueryBody> {
        let Query {
            with,
            body,
            order_by,
            limit_clause,
            fetch: None,
            locks,
            for_clause: None,
            settings: None,
            format_clause: None,
            pipe_operators,
        } = query
        else {
            return unsupported(query);
        };
        if self.purpose.is_some() || !locks.is_empty() || !pipe_operators.is_empty() {
            return unsupported(query);
        }
        let order = match order_by.as_ref().map(|order| &order.kind) {
            None => &[],
            Some(OrderByKind::Expressions(items)) => items.as_slice(),
            Some(OrderByKind::All(_)) => return unsupported("ORDER BY ALL"),
        };
        let visible_tables = self.common_tables.len();
        let with = with.as_ref().map(|with| self.with(with)).transpose()?;
        let (mut body, sorted) = self.set_expr(body, order)?;
        self.common_tables.truncate(visible_tables);
        // Without LIMIT, the order does not decide which rows the query returns.
        let caveats = limit_clause.is_none().then(|| self.caveats.clone());
        let mut keys = Vec::new();
        for (value, item) in sorted.iter().zip(order) {
            keys.extend(self.sort_key(value, item)?);
        }
        if let Some(caveats) = caveats {
            self.caveats = caveats;
        }
        if !keys.is_empty() {
            body.tail += &format!(" ORDER BY {}", keys.join(", "));
        }
        if let Some(limit) = limit_clause {
            if keys.is_empty() && returns_rows {
                self.caveat("LIMIT without ORDER BY returns arbitrary rows");
            }
            body.tail += &self.limit(limit)?;
        }
        body.is_closed = with.is_some() || !keys.is_empty() || limit_clause.is_some();
        body.head.insert_str(0, &with.unwrap_or_default());
        Ok(body)
    }

    fn with(&mut self, with: &'a With) -> Result<String> {
        if with.recursive {
            return unsupported("WITH RECURSIVE");
        }
        let mut definitions = Vec::new();
        for (position, table) in with.cte_tables.iter().enumerate() {
            let mut body = self.query(&table.query)?;
            body.rename(self.alias_columns(Some(&table.alias)))?;
            let name = self.name(&table.alias.name);
            // In SQLite, the name is also visible in this and in earlier definitions.
            if self.source_is_dynamic()
                && self
                    .reads
                    .iter()
                    .any(|read| self.same_name(&read.name, &name))
            {
                return refuse(format!("a WITH query has the name of the table {name}"));
            }
            let target_name = self.table_alias(&format!("{name}_{}", position + 1));
            definitions.push(format!("{target_name} AS ({})", self.render(&body)?));
            self.common_tables.push(CommonTable {
                name,
                target_name,
                outputs: body.outputs,
            });
        }
        Ok(format!("WITH {} ", definitions.join(", ")))
    }

    fn limit(&mut self, clause: &'a LimitClause) -> Result<String> {
        let (limit, offset) = match clause {
            LimitClause::LimitOffset {
                limit,
                offset,
                limit_by,
            } if limit_by.is_empty() => {
                (limit.as_ref(), offset.as_ref().map(|offset| &offset.value))
            }
            LimitClause::OffsetCommaLimit { offset, limit } => (Some(limit), Some(offset)),
            LimitClause::LimitOffset { .. } => return unsupported(clause),
        };
        let mut count = |expr: &'a Expr| match self.expr(expr)?.as_integer() {
            Some(count @ 0..) => Ok(count),
            _ => unsupported(format!("a row count of {expr}")),
        };
        let limit = limit.map_or(Ok(i64::MAX), &mut count)?;
        Ok(match offset {
            Some(offset) => format!(" LIMIT {limit} OFFSET {}", count(offset)?),
            None => format!(" LIMIT {limit}"),
        })
    }

    /// Returns a query that can take further clauses, and the value of each ORDER BY item.
    fn set_expr(
        &mut self,
        expr: &'a SetExpr,
        order: &'a [OrderByExpr],
    ) -> Result<(QueryBody, Vec<Value>)> {
        let mut body = match expr {
            SetExpr::Select(select) => return self.nested(|this| this.select(select, order)),
            SetExpr::Query(query) => self.query(query)?,
            SetExpr::SetOperation { .. } => self.nested(|this| this.set_operation(expr))?,
            _ => return unsupported(expr),
        };
        if body.is_closed || (!order.is_empty() && matches!(expr, SetExpr::Query(_))) {
            body = self.enclose(&body)?;
        }
        let mut sorted = Vec::new();
        for item in order {
            match self.named_output(&item.expr, &body.outputs)? {
                Some(value) => sorted.push(value),
                None => return unsupported(format!("ORDER BY {item} after a set operation")),
            }
        }
        Ok((body, sorted))
    }

    /// Translates a chain of one set operator. Other operators become subqueries, because their
    /// precedence differs between engines.
    fn set_operation(&mut self, mut expr: &'a SetExpr) -> Result<QueryBody> {
        let (mut operands, mut operator) = (Vec::new(), None);
        while let SetExpr::SetOperation {
            left,
            op,
            set_quantifier,
            right,
        } = expr
            && *operator.get_or_insert((op, set_quantifier)) == (op, set_quantifier)
        {
            if self.source_is_dynamic() && matches!(**right, SetExpr::SetOperation { .. }) {
                return unsupported("INTERSECT after another set operator");
            }
            operands.push(&**right);
            expr = left;
        }
        operands.push(expr);
        let (keyword, is_distinct) = match operator {
            Some((SetOperator::Union, SetQuantifier::All)) => (" UNION ALL ".to_owned(), false),
            Some((op, SetQuantifier::None | SetQuantifier::Distinct)) => (format!(" {op} "), true),
            _ => return unsupported("EXCEPT ALL or INTERSECT ALL"),
        };
        let mut branches = Vec::new();
        for operand in operands.into_iter().rev() {
            branches.push(self.set_expr(operand, &[])?.0);
        }
        let mut outputs = branches[0].outputs.clone();
        if branches
            .iter()
            .any(|branch| branch.outputs.len() != outputs.len())
        {
            return refuse("the operands of a set operation have different numbers of columns");
        }
        for (position, output) in outputs.iter_mut().enumerate() {
            output.value = self.unify_column(&mut branches, position, is_distinct)?;
        }
        let parts = branches
            .iter()
            .map(|branch| self.render(branch))
            .collect::<Result<Vec<_>>>()?;
        self.select_from(&parts.join(&keyword), &outputs)
    }

    /// Gives one column the same type in all branches, and returns a value that describes it.
    fn unify_column(
        &mut self,
        branches: &mut [QueryBody],
        position: usize,
        is_distinct: bool,
    ) -> Result<Value> {
        let values = branches
            .iter()
            .map(|branch| self.round_quotient(&branch.outputs[position].value));
        let values = values.collect::<Result<Vec<_>>>()?;
        let has_same_types = |value: &Value| {
            value.pair().zip(values[0].pair()).is_some_and(|(a, b)| {
                a.source.native_type == b.source.native_type
                    && a.source.canonical == b.source.canonical
                    && a.target.native_type == b.target.native_type
            })
        };
        if !is_distinct && values[0].kind != Kind::Text && values.iter().all(has_same_types) {
            return Ok(values[0].clone());
        }
        let (mut values, kind) = self.unify(&values)?;
        if is_distinct {
            values = self.comparable(&values, Usage::Identity)?;
        }
        let mut column = self.build("", &Vec::from_iter(&values), kind)?;
        column.source_collation = kind.is_text().then(|| self.source_collation(&values));
        for (branch, value) in branches.iter_mut().zip(values) {
            branch.outputs[position].value = value;
        }
        Ok(column)
    }

    /// Returns a query that selects all columns from `body`.
    pub(crate) fn enclose(&mut self, body: &QueryBody) -> Result<QueryBody> {
        let sql = self.render(body)?;
        self.select_from(&sql, &body.outputs)
    }

    fn select_from(&mut self, sql: &str, outputs: &[Output]) -> Result<QueryBody> {
        let alias = self.table_alias("");
        Ok(QueryBody {
            head: "SELECT ".to_owned(),
            outputs: self.read_outputs(outputs, &alias)?,
            tail: format!(" FROM ({sql}) AS {alias}"),
            ..QueryBody::default()
        })
    }

    /// Returns the outputs of a query as an enclosing query reads them.
    pub(crate) fn read_outputs(&mut self, outputs: &[Output], alias: &str) -> Result<Vec<Output>> {
        let mut columns = Vec::new();
        for (output, name) in outputs.iter().zip(self.output_names(outputs)) {
            let value =
                self.derived_column(&output.value, format!("{alias}.{}", self.quote(&name)))?;
            columns.push(Output {
                name: output.name.clone(),
                value,
            });
        }
        Ok(columns)
    }

    pub(super) fn render(&mut self, body: &QueryBody) -> Result<String> {
        let items = body.outputs.iter().zip(self.output_names(&body.outputs));
        let items: Vec<String> = items
            .map(|(output, name)| format!("{} AS {}", output.value.selected(), self.quote(&name)))
            .collect();
        let sql = format!("{}{}{}", body.head, items.join(", "), body.tail);
        self.charge_sql(&sql)?;
        Ok(sql)
    }

    /// Returns the names of a query's columns on the target.
    pub(crate) fn output_names(&self, outputs: &[Output]) -> Vec<String> {
        let mut taken = BTreeSet::new();
        outputs
            .iter()
            .map(|output| self.relations.output_name(&output.name))
            .map(|name| self.unique_name(&name, "column", &mut taken))
            .collect()
    }

    /// Returns a quoted alias that no other table in the statement has.
    pub(crate) fn table_alias(&mut self, wanted: &str) -> String {
        let mut taken = std::mem::take(&mut self.table_aliases);
        let alias = self.unique_name(wanted, "table", &mut taken);
        self.table_aliases = taken;
        self.quote(&alias)
    }

    fn unique_name(&self, wanted: &str, fallback: &str, taken: &mut BTreeSet<String>) -> String {
        let (mut name, mut number) = (wanted.to_owned(), taken.len());
        while name.is_empty()
            || !self.to.engine.facts().names.fits(&name)
            || !taken.insert(name.to_lowercase())
        {
            number += 1;
            name = format!("{fallback}_{number}");
        }
        name
    }

    fn single_column(&mut self, query: &'a Query) -> Result<QueryBody> {
        let body = self.query(query)?;
        if body.outputs.len() != 1 {
            return unsupported("a comparison of rows");
        }
        Ok(body)
    }

    pub(crate) fn scalar_subquery(&mut self, query: &'a Query) -> Result<Value> {
        let body = self.single_column(query)?;
        if self.source_is_dynamic() && query.limit_clause.is_none() && !body.is_single_row {
            self.caveat("a subquery that returns several rows is an error only on the target");
        }
        let sql = format!("({})", self.render(&body)?);
        let mut value = self.derived_column(&body.outputs[0].value, sql)?;
        if self.source_is_dynamic() {
            value.source_collation = None;
        }
        Ok(value)
    }

    pub(super) fn exists(&mut self, query: &'a Query, negated: bool) -> Result<Value> {
        let body = self.query_clauses(query, false)?;
        let exists = Value::new(format!("(EXISTS ({}))", self.render(&body)?), Kind::Boolean);
        self.negate_if(negated, exists)
    }

    pub(crate) fn in_subquery(
        &mut self,
        operand: &'a Expr,
        query: &'a Query,
        negated: bool,
    ) -> Result<Value> {
        let operand = self.operand(operand)?;
        let mut body = self.single_column(query)?;
        if body.is_closed {
            // MySQL does not allow LIMIT directly in an IN subquery.
            body = self.enclose(&body)?;
        }
        let mut values =
            self.comparable(&[operand, body.outputs[0].value.clone()], Usage::Equality)?;
        body.outputs[0].value = Value {
            column: None,
            ..values.remove(1)
        };
        let rows = Value::new(self.render(&body)?, Kind::Opaque);
        let found = self.build("({0} IN ({1}))", &[&values[0], &rows], Kind::Boolean)?;
        self.negate_if(negated, found)
    }
}
