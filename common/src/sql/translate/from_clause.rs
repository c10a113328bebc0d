//! Translates the FROM clause, and fills the scope with its columns and their dependencies.

use std::ops::Range;

use sqlparser::ast::{
    BinaryOperator, Expr, Join, JoinConstraint, JoinOperator, ObjectName, TableAlias, TableFactor,
    TableWithJoins,
};

use super::columns::column_name;
use super::context::Context;
use super::expression::{chain_operands, without_parentheses};
use super::relations::Definition;
use super::scope::{Dependency, Field};
use super::value::{Fidelity, Kind, Output};
use super::{Result, Untranslatable, refuse, unsupported};
use crate::engine::sql_dialect::Operation;
use crate::schema::{TableRef, TableSchema};

/// The sides of a join that are filled with NULLs for a row without a match.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Optional {
    Neither,
    Left,
    Right,
    Both,
}

impl<'a> Context<'a> {
    pub(super) fn table_list(&mut self, items: &'a [TableWithJoins]) -> Result<String> {
        let mut parts = Vec::new();
        for item in items {
            // In SQLite, a comma has the same precedence as JOIN.
            let start = if self.source_is_dynamic() {
                0
            } else {
                self.scope.fields.len()
            };
            let is_leading = parts.is_empty();
            let sql = self.joined_tables(item, start, is_leading)?;
            parts.push(if start == 0 || item.joins.is_empty() {
                sql
            } else {
                format!("({sql})")
            });
        }
        Ok(parts.join(&format!(" {} ", self.template(Operation::CrossJoin)?)))
    }

    /// `start` is the first field of the joins' left side.
    fn joined_tables(
        &mut self,
        item: &'a TableWithJoins,
        start: usize,
        is_leading: bool,
    ) -> Result<String> {
        let mut sql = self.nested(|this| this.table_factor(&item.relation, is_leading))?;
        for join in &item.joins {
            sql += &self.nested(|this| this.join(join, start))?;
        }
        Ok(sql)
    }

    fn join(&mut self, join: &'a Join, start: usize) -> Result<String> {
        use JoinOperator as J;
        let (keyword, optional, constraint) = match &join.join_operator {
            J::Join(on) | J::Inner(on) | J::CrossJoin(on) | J::StraightJoin(on) => {
                ("JOIN", Optional::Neither, on)
            }
            J::Left(on) | J::LeftOuter(on) => ("LEFT JOIN", Optional::Right, on),
            J::Right(on) | J::RightOuter(on) => ("RIGHT JOIN", Optional::Left, on),
            J::FullOuter(on) => (self.template(Operation::FullJoin)?, Optional::Both, on),
            _ => return unsupported(join),
        };
        let left = start..self.scope.fields.len();
        let table = self.table_factor(&join.relation, false)?;
        let right = left.end..self.scope.fields.len();
        let (condition, equalities) = match constraint {
            JoinConstraint::None => ("TRUE".to_owned(), Vec::new()),
            JoinConstraint::On(on) => (self.condition(on)?.sql, self.equalities(on)?),
            JoinConstraint::Using(names)
                if matches!(optional, Optional::Neither | Optional::Right) =>
            {
                self.using(names, [&left, &right])?
            }
            _ => return unsupported(join),
        };
        match (optional, equalities.as_slice()) {
            (Optional::Neither, _) => self.record_equalities(&equalities),
            // Any further condition could leave only some rows of a group without a match.
            (Optional::Right, &[Some((low, high))])
                if left.contains(&low) && right.contains(&high) =>
            {
                self.scope.dependencies.push(Dependency {
                    from: vec![low],
                    to: vec![high],
                });
            }
            _ => {}
        }
        let nullable = match optional {
            Optional::Neither => 0..0,
            Optional::Left => left,
            Optional::Right => right,
            Optional::Both => left.start..right.end,
        };
        for field in &mut self.scope.fields[nullable] {
            field.value.is_not_null = false;
        }
        Ok(format!(" {keyword} {table} ON {condition}"))
    }

    fn using(
        &mut self,
        names: &[ObjectName],
        sides: [&Range<usize>; 2],
    ) -> Result<(String, Vec<Equality>)> {
        let (mut conditions, mut equalities) = (Vec::new(), Vec::new());
        for name in names {
            let name = self.name_parts(name)?.concat();
            let fields = &self.scope.fields;
            let found = sides.map(|side| {
                side.clone()
                    .find(|at| !fields[*at].is_merged && self.same_name(&fields[*at].name, &name))
            });
            let [Some(left), Some(right)] = found else {
                return refuse(format!(
                    "it joins on {name}, which is not a column that is migrated unchanged"
                ));
            };
            let values = [left, right].map(|at| fields[at].value.clone());
            conditions.push(self.compare(&values[0], "=", &values[1])?.sql);
            equalities.push((values[0].kind == values[1].kind).then_some((left, right)));
            self.scope.fields[right].is_merged = true;
        }
        Ok((conditions.join(" AND "), equalities))
    }

    /// Returns one entry for each operand of AND.
    pub(crate) fn equalities(&self, condition: &Expr) -> Result<Vec<Equality>> {
        let mut equalities = Vec::new();
        for term in chain_operands(condition, &BinaryOperator::And) {
            let mut equality = None;
            if let Expr::BinaryOp {
                left,
                op: BinaryOperator::Eq,
                right,
            } = without_parentheses(term)
                && let (Some(left), Some(right)) = (column_name(left), column_name(right))
                && let (Some(left), Some(right)) = (
                    self.find_field(&self.scope, left)?,
                    self.find_field(&self.scope, right)?,
                )
            {
                let [a, b] = [left, right].map(|at| &self.scope.fields[at].value);
                let is_alike = a.source_collation == b.source_collation
                    && a.kind != Kind::Float
                    && b.kind != Kind::Float;
                equality = is_alike.then_some((left.min(right), left.max(right)));
            }
            equalities.push(equality);
        }
        Ok(equalities)
    }

    pub(crate) fn record_equalities(&mut self, equalities: &[Equality]) {
        for &(left, right) in equalities.iter().flatten() {
            let both = [(left, right), (right, left)].map(|(from, to)| Dependency {
                from: vec![from],
                to: vec![to],
            });
            self.scope.dependencies.extend(both);
        }
    }

    fn table_factor(&mut self, factor: &'a TableFactor, is_leading: bool) -> Result<String> {
        match factor {
            TableFactor::Table {
                name,
                alias,
                args: None,
                with_hints,
                version: None,
                with_ordinality: false,
                partitions,
                json_path: None,
                sample: None,
                index_directives: _,
                inheritance: None,
            } if with_hints.is_empty()
                && partitions.is_empty()
                && alias.as_ref().is_none_or(|alias| alias.columns.is_empty()) =>
            {
                self.named_table(name, alias.as_ref())
            }
            TableFactor::Derived {
                lateral: false,
                subquery,
                alias,
                sample: None,
            } => {
                // A derived table cannot see the items next to it.
                let siblings = std::mem::take(&mut self.scope);
                let mut body = self.query(subquery)?;
                self.scope = siblings;
                body.rename(self.alias_columns(alias.as_ref()))?;
                let name = alias
                    .as_ref()
                    .map(|alias| self.name(&alias.name))
                    .unwrap_or_default();
                let target_alias = self.table_alias(&name);
                let columns = self.read_outputs(&body.outputs, &target_alias)?;
                self.add_fields(&name, columns);
                Ok(format!("({}) AS {target_alias}", self.render(&body)?))
            }
            TableFactor::NestedJoin {
                table_with_joins,
                alias: None,
            } => {
                let sql = self.joined_tables(table_with_joins, self.scope.fields.len(), true)?;
                Ok(if is_leading { sql } else { format!("({sql})") })
            }
            _ => unsupported(format!("FROM {factor}")),
        }
    }

    pub(crate) fn alias_columns(&self, alias: Option<&TableAlias>) -> Vec<String> {
        alias
            .iter()
            .flat_map(|alias| &alias.columns)
            .map(|column| self.name(&column.name))
            .collect()
    }

    pub(crate) fn name_parts(&self, name: &ObjectName) -> Result<Vec<String>> {
        let parts = name
            .0
            .iter()
            .map(|part| part.as_ident().map(|ident| self.name(ident)));
        parts
            .collect::<Option<_>>()
            .map_or_else(|| unsupported(name), Ok)
    }

    fn named_table(&mut self, name: &ObjectName, alias: Option<&TableAlias>) -> Result<String> {
        let parts = self.name_parts(name)?;
        let (schema, name) = match parts.as_slice() {
            [name] => (None, name),
            [schema, name] => (Some(schema.as_str()), name),
            _ => return unsupported(format!("FROM {name}")),
        };
        let alias = alias.map_or_else(|| name.clone(), |alias| self.name(&alias.name));
        let target_alias = self.table_alias(&alias);
        let common = self
            .common_tables
            .iter()
            .rfind(|table| schema.is_none() && self.same_name(&table.name, name));
        if let Some((sql, outputs)) =
            common.map(|table| (table.target_name.clone(), table.outputs.clone()))
        {
            let columns = self.read_outputs(&outputs, &target_alias)?;
            self.add_fields(&alias, columns);
            return Ok(format!("{sql} AS {target_alias}"));
        }
        let schema = self.relations.explicit_schema(schema.or(self.schema));
        let wanted = TableRef {
            schema: schema.map(str::to_owned),
            name: name.clone(),
        };
        let Some(relation) = self
            .relations
            .find(&wanted, self.from.engine.facts().names.folds_tables)
        else {
            return Err(Untranslatable::UnknownRelation(wanted));
        };
        self.reads.insert(relation.source.clone());
        let columns = match &relation.definition {
            Definition::Table {
                source,
                target,
                is_partial,
                time_zones,
            } => {
                self.time_zones.clone_from(time_zones);
                self.scope
                    .partial_tables
                    .extend(is_partial.then(|| alias.clone()));
                self.read_table(source, target, &target_alias)?
            }
            Definition::View(view) => {
                self.volatile |= view.volatile;
                self.caveats.extend(view.caveats.iter().cloned());
                let mut columns = self.read_outputs(&view.outputs, &target_alias)?;
                // The source may merge the view into this query, and then rounds quotients later.
                for column in columns.iter_mut().filter(|column| column.value.is_quotient) {
                    column.value.fidelity = Fidelity::Unrounded;
                }
                columns
            }
        };
        self.add_fields(&alias, columns);
        Ok(format!(
            "{} AS {target_alias}",
            self.target_table_name(&relation.target)?
        ))
    }

    fn target_table_name(&self, table: &TableRef) -> Result<String> {
        let name = self.quote(&table.name);
        match &table.schema {
            // A qualified name would break the view when its file is attached under another name.
            Some(schema) if !self.to.engine.facts().is_file => {
                Ok(format!("{}.{name}", self.quote(schema)))
            }
            _ if self
                .common_tables
                .iter()
                .any(|common| common.target_name.eq_ignore_ascii_case(&name)) =>
            {
                refuse(format!("a WITH query has the name of the table {name}"))
            }
            _ => Ok(name),
        }
    }

    /// Returns the columns of a table, and records its unique keys for the fields they will become.
    fn read_table(
        &mut self,
        source: &TableSchema,
        target: &TableSchema,
        alias: &str,
    ) -> Result<Vec<Output>> {
        let mut columns = Vec::new();
        for pair in source.columns.iter().zip(&target.columns) {
            if !pair.0.is_implicit {
                let sql = format!("{alias}.{}", self.quote(&pair.1.name));
                columns.push(Output {
                    name: pair.0.name.clone(),
                    value: self.table_column((source, target), pair, sql)?,
                });
            }
        }
        let start = self.scope.fields.len();
        let field =
            |name: &String| Some(start + columns.iter().position(|column| column.name == *name)?);
        let mut keys: Vec<Option<Vec<usize>>> =
            vec![source.primary_key.iter().map(field).collect()];
        for index in source.indexes.iter().filter(|index| index.names_rows()) {
            let parts = index
                .columns
                .iter()
                .map(|part| field(&part.name).filter(|at| columns[at - start].value.is_not_null));
            keys.push(parts.collect());
        }
        for from in keys.into_iter().flatten().filter(|key| !key.is_empty()) {
            self.scope.dependencies.push(Dependency {
                from,
                to: (start..start + columns.len()).collect(),
            });
        }
        Ok(columns)
    }

    fn add_fields(&mut self, table: &str, columns: Vec<Output>) {
        let fields = columns.into_iter().map(|Output { name, value }| Field {
            table: table.to_owned(),
            name,
            value,
            is_merged: false,
        });
        self.scope.fields.extend(fields);
    }
}

/// The two fields that a condition equates, in ascending order, if it has that form.
type Equality = Option<(usize, usize)>;
