//! Translates one SELECT. Wildcards, aliases and positions are expanded, because the engines
//! resolve them differently. A column outside GROUP BY is accepted only if keys and join conditions
//! prove that it has one value per group, and is then added to GROUP BY.

use std::collections::BTreeSet;

use sqlparser::ast::{
    Distinct, Expr, GroupByExpr, OrderByExpr, Select, SelectItem, SelectItemQualifiedWildcardKind,
};

use super::columns::column_name;
use super::comparison::Usage;
use super::context::{Context, NODE_WORK};
use super::expression::without_parentheses;
use super::value::{Kind, Output, QueryBody, Value};
use super::{Result, refuse, unsupported};

/// An entry of the select list.
#[derive(Clone, Copy)]
enum Item<'a> {
    Expr(&'a Expr),
    Field(usize),
}

/// A translated GROUP BY clause.
#[derive(Default)]
struct Grouping {
    keys: Vec<String>,
    /// The keys that are plain columns.
    fields: Vec<usize>,
}

/// Returns the index that a position in GROUP BY or ORDER BY stands for.
fn position(expr: &Expr) -> Option<usize> {
    let Expr::Value(value) = without_parentheses(expr) else {
        return None;
    };
    value.to_string().parse::<usize>().ok()?.checked_sub(1)
}

fn has_only_standard_clauses(select: &Select) -> bool {
    select.top.is_none()
        && select.exclude.is_none()
        && select.into.is_none()
        && select.lateral_views.is_empty()
        && select.prewhere.is_none()
        && select.connect_by.is_empty()
        && select.cluster_by.is_empty()
        && select.distribute_by.is_empty()
        && select.sort_by.is_empty()
        && select.qualify.is_none()
        && select.value_table_mode.is_none()
}

impl<'a> Context<'a> {
    /// Returns the query and the value of each ORDER BY item.
    pub(super) fn select(
        &mut self,
        select: &'a Select,
        order: &'a [OrderByExpr],
    ) -> Result<(QueryBody, Vec<Value>)> {
        if matches!(select.distinct, Some(Distinct::On(_))) {
            return unsupported("DISTINCT ON");
        }
        if !has_only_standard_clauses(select) {
            return unsupported(select);
        }
        self.outer_scopes.push(std::mem::take(&mut self.scope));
        let mut body = QueryBody {
            head: "SELECT ".to_owned(),
            ..QueryBody::default()
        };
        if !select.from.is_empty() {
            body.tail = format!(" FROM {}", self.table_list(&select.from)?);
        }
        let items = self.select_list(&select.projection)?;
        if let Some(condition) = &select.selection {
            body.tail += &format!(" WHERE {}", self.condition(condition)?.sql);
            self.record_equalities(&self.equalities(condition)?);
        }
        let grouping = self.group_by(&select.group_by, &items)?;
        self.scope.ungrouped.clear();
        for (name, item) in items {
            body.outputs.push(Output {
                name,
                value: self.item(item)?,
            });
        }
        let having = select
            .having
            .as_ref()
            .map(|having| self.condition(having))
            .transpose()?;
        let mut sorted = Vec::new();
        for item in order {
            sorted.push(match self.named_output(&item.expr, &body.outputs)? {
                Some(value) => value,
                None => self.expr(&item.expr)?,
            });
        }
        body.is_single_row = self.scope.has_aggregate && grouping.keys.is_empty();
        body.tail += &self.grouping_clauses(grouping, having)?;
        self.scope = self.outer_scopes.pop().unwrap_or_default();
        if select.distinct == Some(Distinct::Distinct) {
            return self.distinct(body, &sorted);
        }
        Ok((body, sorted))
    }

    fn distinct(
        &mut self,
        mut body: QueryBody,
        sorted: &[Value],
    ) -> Result<(QueryBody, Vec<Value>)> {
        let find = |value: &Value| {
            body.outputs
                .iter()
                .position(|output| output.value.sql == value.sql)
        };
        let Some(positions) = sorted.iter().map(find).collect::<Option<Vec<_>>>() else {
            return unsupported("DISTINCT with ORDER BY a value that is not selected");
        };
        body.head += "DISTINCT ";
        for output in &mut body.outputs {
            output.value = self.key(&output.value, Usage::Identity)?;
        }
        if !positions.is_empty() {
            // The sort keys on the target need not be in the select list.
            body = self.enclose(&body)?;
        }
        let sorted = positions
            .iter()
            .map(|at| body.outputs[*at].value.clone())
            .collect();
        Ok((body, sorted))
    }

    /// Resolves an ORDER BY item that is a position or the name of an output.
    pub(crate) fn named_output(
        &mut self,
        expr: &Expr,
        outputs: &[Output],
    ) -> Result<Option<Value>> {
        let output = match column_name(expr) {
            Some([name]) => outputs
                .iter()
                .find(|output| self.same_name(&output.name, &self.name(name))),
            _ => position(expr).and_then(|at| outputs.get(at)),
        };
        self.charge(outputs.len() + output.map_or(0, |output| output.value.sql.len()))?;
        Ok(output.map(|output| output.value.clone()))
    }

    fn select_list(&mut self, projection: &'a [SelectItem]) -> Result<Vec<(String, Item<'a>)>> {
        let mut items = Vec::new();
        for item in projection {
            match item {
                SelectItem::UnnamedExpr(expr) => {
                    items.push((self.implicit_name(expr)?, Item::Expr(expr)))
                }
                SelectItem::ExprWithAlias { expr, alias } => {
                    self.scope.aliases.push((self.name(alias), expr));
                    items.push((self.name(alias), Item::Expr(expr)));
                }
                SelectItem::Wildcard(_) => items.extend(self.wildcard(None)?),
                SelectItem::QualifiedWildcard(
                    SelectItemQualifiedWildcardKind::ObjectName(table),
                    _,
                ) => {
                    items.extend(self.wildcard(self.name_parts(table)?.pop())?);
                }
                _ => return unsupported(item),
            }
        }
        if items.is_empty() {
            return unsupported("an empty select list");
        }
        Ok(items)
    }

    fn wildcard(&mut self, table: Option<String>) -> Result<Vec<(String, Item<'a>)>> {
        self.charge(self.scope.fields.len() * NODE_WORK)?;
        let is_table = |other: &String| {
            table
                .as_ref()
                .is_none_or(|table| self.same_table_name(table, other))
        };
        if let Some(table) = self
            .scope
            .partial_tables
            .iter()
            .find(|table| is_table(table))
        {
            return refuse(format!(
                "it selects all columns of {table}, some of which are not migrated unchanged"
            ));
        }
        let fields = self.scope.fields.iter().enumerate();
        let fields = fields
            .filter(|(_, field)| is_table(&field.table) && (table.is_some() || !field.is_merged));
        Ok(fields
            .map(|(at, field)| (field.name.clone(), Item::Field(at)))
            .collect())
    }

    /// Returns the name of an item without an alias: that of its column, or else its text.
    fn implicit_name(&mut self, expr: &Expr) -> Result<String> {
        self.charge(self.scope.fields.len())?;
        if let Some(parts) = column_name(expr)
            && let Some(at) = self.find_field(&self.scope, parts)?
        {
            return Ok(self.scope.fields[at].name.clone());
        }
        if self.source_is_strict() {
            return Ok("?column?".to_owned());
        }
        self.charge(self.input.len())?;
        let printed = expr.to_string();
        Ok(original_spelling(self.input, &printed).map_or(printed, str::to_owned))
    }

    fn item(&mut self, item: Item<'a>) -> Result<Value> {
        match item {
            Item::Expr(expr) => self.select_item(expr),
            Item::Field(at) => {
                let ungrouped = self.scope.ungrouped.len();
                self.scope.ungrouped.push(at);
                Ok(self.substitute_group_key(self.scope.fields[at].value.clone(), ungrouped))
            }
        }
    }

    /// Translates an expression of the select list, which cannot refer to the list's aliases.
    pub(crate) fn select_item(&mut self, expr: &'a Expr) -> Result<Value> {
        let aliases = std::mem::take(&mut self.scope.aliases);
        let value = self.expr(expr);
        self.scope.aliases = aliases;
        value
    }

    /// Replaces a GROUP BY expression by its key. `ungrouped` is the number of ungrouped fields
    /// before the expression was translated.
    pub(crate) fn substitute_group_key(&mut self, value: Value, ungrouped: usize) -> Value {
        let Some((_, key)) = self
            .scope
            .group_keys
            .iter()
            .find(|(sql, _)| *sql == value.sql)
        else {
            return value;
        };
        self.scope.ungrouped.truncate(ungrouped);
        if key.sql == value.sql {
            return value;
        }
        Value {
            sql: key.sql.clone(),
            column: None,
            target_collation: key.target_collation,
            ..value
        }
    }

    fn group_by(
        &mut self,
        group_by: &'a GroupByExpr,
        items: &[(String, Item<'a>)],
    ) -> Result<Grouping> {
        let exprs = match group_by {
            GroupByExpr::Expressions(exprs, modifiers) if modifiers.is_empty() => exprs,
            _ => return unsupported(group_by),
        };
        let mut grouping = Grouping::default();
        for expr in exprs {
            self.scope.ungrouped.clear();
            let value = match position(expr).and_then(|at| items.get(at)) {
                Some((_, item)) => self.item(*item)?,
                None => self.expr(expr)?,
            };
            if value.literal.is_some() || value.kind == Kind::Null {
                continue;
            }
            let key = self.key(&value, Usage::Identity)?;
            let fields = self.scope.ungrouped.iter().copied();
            grouping
                .fields
                .extend(fields.filter(|at| self.scope.fields[*at].value.sql == value.sql));
            grouping.keys.push(key.selected().to_owned());
            if key.column.is_none() {
                self.scope.group_keys.push((value.sql, key));
            }
        }
        if grouping.keys.is_empty() && !exprs.is_empty() {
            return unsupported("grouping only by constants");
        }
        Ok(grouping)
    }

    fn grouping_clauses(
        &mut self,
        Grouping { mut keys, fields }: Grouping,
        having: Option<Value>,
    ) -> Result<String> {
        if keys.is_empty() && !self.scope.has_aggregate {
            return having.map_or(Ok(String::new()), |_| {
                unsupported("HAVING without grouping")
            });
        }
        self.charge(self.scope.dependencies.len().saturating_pow(2))?;
        let determined = self.scope.determined_by(&fields);
        for at in BTreeSet::from_iter(&self.scope.ungrouped) {
            let field = &self.scope.fields[*at];
            if !determined.contains(at) {
                return refuse(format!(
                    "{} is neither grouped nor aggregated, so the source returns an arbitrary row's value",
                    field.name
                ));
            }
            if !keys.iter().any(|key| key == field.value.selected()) {
                keys.push(field.value.selected().to_owned());
            }
        }
        let mut sql = String::new();
        if !keys.is_empty() {
            sql = format!(" GROUP BY {}", keys.join(", "));
        }
        Ok(sql
            + &having
                .map(|having| format!(" HAVING {}", having.sql))
                .unwrap_or_default())
    }
}

/// Finds the part of `input` that equals `printed` apart from white space and letter case.
fn original_spelling<'a>(input: &'a str, printed: &str) -> Option<&'a str> {
    let compact = |text: &str| {
        text.replace(|c: char| c.is_ascii_whitespace(), "")
            .to_ascii_lowercase()
    };
    let wanted = compact(printed);
    let start = compact(input).find(&wanted)?;
    let offsets = input
        .bytes()
        .enumerate()
        .filter(|(_, byte)| !byte.is_ascii_whitespace());
    let offsets: Vec<usize> = offsets
        .map(|(at, _)| at)
        .skip(start)
        .take(wanted.len())
        .collect();
    input.get(*offsets.first()?..=*offsets.last()?)
}
