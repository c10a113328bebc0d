//! Resolves column names, and adapts a target column to the type that the source expression sees.

use std::sync::Arc;

use sqlparser::ast::{Expr, Ident};

use super::context::{Context, NODE_WORK};
use super::scope::Scope;
use super::value::{ColumnPair, Fidelity, Kind, Output, Value};
use super::{Purpose, Result, refuse, unsupported};
use crate::engine::sql_dialect::{Collation, Operation, Storage, Typing};
use crate::schema::{CanonicalType, Column, Engine, TableSchema};

/// The significant digits that a double holds without loss.
pub(crate) const DOUBLE_DIGITS: u16 = 15;

/// Returns the parts of a column name.
pub(super) fn column_name(expr: &Expr) -> Option<&[Ident]> {
    match expr {
        Expr::Identifier(name) => Some(std::slice::from_ref(name)),
        Expr::CompoundIdentifier(parts) => Some(parts),
        Expr::Nested(inner) => column_name(inner),
        _ => None,
    }
}

/// Describes a computed column for an engine.
pub(crate) fn computed_column(engine: Engine, name: &str, kind: Kind) -> Column {
    let mut column = Column::new(name, "", kind.canonical());
    if let Some((_, native)) = engine
        .dialect()
        .column(&TableSchema::default(), &[], &column)
    {
        column.native_type = native;
    }
    column
}

impl Context<'_> {
    /// Finds a column in one scope.
    pub(crate) fn find_field(&self, scope: &Scope<'_>, parts: &[Ident]) -> Result<Option<usize>> {
        let mut names = parts.iter().rev().map(|part| self.name(part));
        let (name, table) = (names.next().unwrap_or_default(), names.next());
        let is_table = |other: &String| {
            table
                .as_ref()
                .is_none_or(|table| self.same_table_name(table, other))
        };
        let mut found = scope.fields.iter().enumerate().filter(|(_, field)| {
            (table.is_some() || !field.is_merged)
                && is_table(&field.table)
                && self.same_name(&field.name, &name)
        });
        match (found.next(), found.next()) {
            (Some(_), Some(_)) => refuse(format!("the column name {name} is ambiguous")),
            (None, _) if scope.partial_tables.iter().any(is_table) => missing_column(&name),
            (found, _) => Ok(found.map(|(index, _)| index)),
        }
    }

    pub(crate) fn resolve_column(&mut self, parts: &[Ident]) -> Result<Value> {
        let name = parts.last().map(|part| self.name(part)).unwrap_or_default();
        if let Some(tables) = self.table {
            return self.own_column(tables, &name);
        }
        self.charge(self.scope.fields.len())?;
        let mut aliases = self.scope.aliases.iter().filter(|_| parts.len() == 1);
        let alias = aliases
            .find(|(alias, _)| self.same_name(alias, &name))
            .map(|(_, expr)| *expr);
        // A server that prints its own definitions qualifies every column, but no alias.
        if (alias.is_none() || self.source.typing != Typing::Coercing)
            && let Some(index) = self.find_field(&self.scope, parts)?
        {
            self.scope.ungrouped.push(index);
            return Ok(self.scope.fields[index].value.clone());
        }
        if let Some(expr) = alias {
            return self.select_item(expr);
        }
        for level in (0..self.outer_scopes.len()).rev() {
            self.charge(self.outer_scopes[level].fields.len())?;
            if let Some(index) = self.find_field(&self.outer_scopes[level], parts)? {
                let scope = &mut self.outer_scopes[level];
                scope.ungrouped.push(index);
                return Ok(scope.fields[index].value.clone());
            }
        }
        missing_column(&name)
    }

    /// Resolves a column of the table that a scalar expression belongs to.
    fn own_column(&mut self, tables: (&TableSchema, &TableSchema), name: &str) -> Result<Value> {
        let mut pairs = tables.0.columns.iter().zip(&tables.1.columns);
        let Some((source, target)) = pairs.find(|(column, _)| self.same_name(&column.name, name))
        else {
            return missing_column(name);
        };
        if matches!(self.purpose, Some(Purpose::Default(_))) {
            return unsupported(format!("a default that reads the column {name}"));
        }
        if !self.columns_read.contains(&target.name) {
            self.columns_read.push(target.name.clone());
        }
        // A strictly typed target forbids reading another generated column. The cast rounds as storing does.
        let is_inlined = matches!(self.purpose, Some(Purpose::Generated(_)))
            && self.target.typing == Typing::Strict;
        let sql = match target.generated.as_ref().filter(|_| is_inlined) {
            Some(_) if target.collation.is_some() => {
                return unsupported(format!(
                    "reading the generated column {name} with its collation"
                ));
            }
            Some(generated) => {
                format!("CAST(({}) AS {})", generated.expression, target.native_type)
            }
            None => self.quote(&target.name),
        };
        self.charge(sql.len())?;
        self.table_column(tables, (source, target), sql)
    }

    pub(crate) fn table_column(
        &mut self,
        tables: (&TableSchema, &TableSchema),
        (source, target): (&Column, &Column),
        sql: String,
    ) -> Result<Value> {
        let (from, to) = (self.from.engine.sql_dialect(), self.to.engine.sql_dialect());
        let mut pair = ColumnPair {
            table: tables.0.place(),
            source: source.clone(),
            target: target.clone(),
            storage: from.storage(source),
            time_zone: self.time_zones.get(&source.name).cloned(),
            source_collation: Collation::BINARY,
            target_collation: Collation::BINARY,
            case_folding: None,
        };
        if Kind::from_canonical(&source.canonical) == Kind::Text {
            if self.source_is_dynamic() {
                self.charge(tables.0.native_ddl.as_ref().map_or(0, String::len))?;
            }
            let collations = (
                from.collation(tables.0, source),
                to.collation(tables.1, target),
            );
            if collations.0.is_insensitive && !self.is_same_engine() {
                pair.case_folding = self.from.engine.dialect().case_folding(tables.0, source);
            }
            // An unchanged collation needs no adaptation, whatever it is.
            if !self.is_same_engine()
                || source.collation != target.collation
                || collations.0 != collations.1
            {
                (pair.source_collation, pair.target_collation) = collations;
            }
        }
        let value = self.read_column(Arc::new(pair), sql)?;
        Ok(Value {
            is_not_null: !source.nullable && !target.nullable,
            ..value
        })
    }

    /// Reads a column of a subquery or view.
    pub(crate) fn derived_column(&mut self, inner: &Value, sql: String) -> Result<Value> {
        if let Some((pair, _)) = &inner.column {
            return self.read_column(pair.clone(), sql);
        }
        self.charge(NODE_WORK + inner.sql.len())?;
        let mut value = Value {
            sql,
            literal: None,
            clock: None,
            case_conversion: None,
            is_not_null: false,
            ..inner.clone()
        };
        if value.kind == Kind::Null {
            return Ok(Value::null());
        }
        // The collation of a literal no longer yields to that of a column.
        if value.kind.is_text() {
            value
                .source_collation
                .get_or_insert(self.source.literal_collation);
            value
                .target_collation
                .get_or_insert(self.target.literal_collation);
        }
        Ok(value)
    }

    fn read_column(&mut self, pair: Arc<ColumnPair>, sql: String) -> Result<Value> {
        self.charge(NODE_WORK)?;
        let mut value = self.adapt_column(&pair, &Value::new(&sql, Kind::Opaque))?;
        if value.kind.is_text() {
            value.source_collation = Some(pair.source_collation);
            value.target_collation = Some(pair.target_collation);
            let target_storage = self.to.engine.sql_dialect().storage(&pair.target);
            value.has_other_encoding =
                [pair.storage, target_storage].contains(&Storage::OtherEncoding);
        }
        value.is_bigint = matches!(pair.source.canonical, CanonicalType::Int { bits: 64, .. });
        value.may_be_integer |= self.source_is_dynamic()
            && (matches!(value.kind, Kind::Decimal(_))
                || (value.kind == Kind::Float && pair.storage == Storage::Untyped));
        value.column = Some((pair, sql));
        Ok(value)
    }

    /// Returns `stored` unchanged, and thus opaque, unless both columns hold the same values.
    fn adapt_column(&mut self, pair: &ColumnPair, stored: &Value) -> Result<Value> {
        use Kind as K;
        let (source, target) = (&pair.source.canonical, &pair.target.canonical);
        let target_storage = self.to.engine.sql_dialect().storage(&pair.target);
        let kind = match (K::from_canonical(source), K::from_canonical(target)) {
            _ if pair.storage == Storage::Special => K::Opaque,
            (K::Integer | K::Decimal(_), K::Integer | K::Decimal(_)) => {
                return self.adapt_exact_number(pair, stored);
            }
            _ if target_storage == Storage::Special => K::Opaque,
            _ if pair.time_zone.is_some() => return self.adapt_zoned_column(pair, stored),
            (K::Integer, K::Boolean) if !self.source_is_strict() => K::Boolean,
            (_, K::Boolean)
                if *source == (CanonicalType::Bit { width: 1 }) && !self.source_is_strict() =>
            {
                K::Boolean
            }
            (K::Boolean, K::Integer) => return self.build("({0} <> 0)", &[stored], K::Boolean),
            (K::Text, K::Text) if self.has_enum_type(&pair.target) => {
                return self.enum_label(stored, &pair.target);
            }
            (K::Text, K::Text) if pair.storage == Storage::Padded => K::PaddedText,
            (K::Text, K::Text) if target_storage == Storage::Padded => K::Opaque,
            // A dynamically typed engine compares the notation, which the target does not keep.
            (K::Uuid | K::Time, _) if self.source_is_dynamic() && !self.is_same_engine() => {
                K::Opaque
            }
            (from @ (K::DateTime | K::Timestamp), to @ (K::DateTime | K::Timestamp))
                if fraction(source) <= fraction(target) =>
            {
                let from = if self.source_is_dynamic() {
                    K::DateTime
                } else {
                    from
                };
                match (from, to) {
                    _ if self.target_is_dynamic() || (self.is_same_engine() && from == to) => from,
                    (_, K::Timestamp) if !self.target.has_zoned_timestamps => K::Opaque,
                    (K::DateTime, K::Timestamp) => {
                        return self.apply(Operation::ToUtc, &[stored], from);
                    }
                    (K::Timestamp, K::DateTime) => {
                        return self.apply(Operation::FromUtc, &[stored], from);
                    }
                    _ => from,
                }
            }
            (from, to) if from == to && fraction(source) <= fraction(target) => from,
            _ => K::Opaque,
        };
        Ok(Value::new(&stored.sql, kind))
    }

    /// Returns whether the values of a target column are no strings, unlike on another engine's source.
    fn has_enum_type(&self, target: &Column) -> bool {
        self.target.typing == Typing::Strict
            && !self.is_same_engine()
            && matches!(target.canonical, CanonicalType::Enum { .. })
            && target.native_type != "text"
    }

    /// Returns the text of an enum's value. A cast is not immutable, as a stored expression must be.
    fn enum_label(&mut self, stored: &Value, target: &Column) -> Result<Value> {
        let is_stored = self
            .purpose
            .is_some_and(|purpose| purpose != Purpose::Check);
        let (CanonicalType::Enum { values }, true) = (&target.canonical, is_stored) else {
            return self.apply(Operation::ToText, &[stored], Kind::Text);
        };
        let mut sql = format!("(CASE {}", stored.sql);
        for label in values {
            sql += &format!(" WHEN {0} THEN {0}", self.string(label)?.sql);
        }
        self.charge(sql.len())?;
        Ok(Value::new(sql + " END)", Kind::Text))
    }

    /// Restores the source's local time. In the other direction, a local time is ambiguous.
    fn adapt_zoned_column(&mut self, pair: &ColumnPair, stored: &Value) -> Result<Value> {
        let (source, target) = (&pair.source.canonical, &pair.target.canonical);
        let from = Kind::from_canonical(source);
        let is_local =
            from == Kind::DateTime || (from == Kind::Timestamp && self.source_is_dynamic());
        let local = match (&pair.time_zone, Kind::from_canonical(target)) {
            (Some(zone), Kind::Timestamp) if is_local && fraction(source) <= fraction(target) => {
                self.at_time_zone(stored, zone, Kind::DateTime)?
            }
            _ => None,
        };
        Ok(local.unwrap_or_else(|| stored.clone()))
    }

    pub(crate) fn adapt_exact_number(
        &mut self,
        pair: &ColumnPair,
        stored: &Value,
    ) -> Result<Value> {
        use CanonicalType as T;
        let from = Kind::from_canonical(&pair.source.canonical);
        let to = Kind::from_canonical(&pair.target.canonical);
        let is_rounded = match (from.scale(), to.scale()) {
            (Some(from), Some(to)) => to < from,
            (None, Some(to)) => to < DOUBLE_DIGITS,
            (_, None) => false,
        };
        let mut value = match (from, to) {
            _ if is_rounded => return Ok(stored.clone()),
            (Kind::Decimal(_), Kind::Integer) => {
                self.apply(Operation::ToDecimal, &[stored], from)?
            }
            (Kind::Integer, Kind::Decimal(_)) if self.source.division_extra_scale.is_some() => {
                Value::new(&stored.sql, Kind::Decimal(Some(0)))
            }
            (Kind::Integer, Kind::Decimal(_)) => {
                self.apply(Operation::ToInteger, &[stored], from)?
            }
            _ => Value::new(&stored.sql, from),
        };
        if let Some(number) = self.to.engine.dialect().as_number(&pair.target, false) {
            value.sql = format!("CAST({} AS {number})", value.sql);
        }
        let is_wide = match pair.source.canonical {
            T::Decimal { precision, .. } => precision > DOUBLE_DIGITS,
            ref other => *other == T::Numeric,
        };
        if is_wide && self.target_is_dynamic() && !self.is_same_engine() {
            // Digits that a double cannot hold are stored as a BLOB, which is not a number.
            value.sql = format!("CAST({} AS NUMERIC)", stored.sql);
            value.fidelity = Fidelity::Approximate;
        }
        Ok(value)
    }

    /// Gives the outputs of a view their final types. Returns the source and target columns.
    pub(crate) fn view_columns(
        &mut self,
        outputs: &mut [Output],
    ) -> Result<(Vec<Column>, Vec<Column>)> {
        let names = self.output_names(outputs);
        let mut columns = Vec::new();
        for (Output { name, value }, target_name) in outputs.iter_mut().zip(names) {
            if self.relations.output_name(name) != target_name {
                return refuse(format!(
                    "the column name {name} is repeated or not valid on the target"
                ));
            }
            if value.kind == Kind::Boolean && value.column.is_none() && !self.source_is_strict() {
                *value = self.convert(value, Kind::Integer)?;
            }
            if value.kind == Kind::PaddedText && value.column.is_none() {
                return refuse(format!(
                    "{name} is computed from blank-padded text, which loses its padding on the target"
                ));
            }
            *value = self.round_quotient(value)?;
            let like = |column: &Column, name: &str| Column {
                charset: column.charset.clone(),
                stored_as: column.stored_as,
                collation: column.collation.clone(),
                ..Column::new(name, &column.native_type, column.canonical.clone())
            };
            columns.push(match value.pair() {
                Some(pair) => (like(&pair.source, name), like(&pair.target, &target_name)),
                None => (
                    computed_column(self.from.engine, name, value.kind),
                    computed_column(self.to.engine, &target_name, value.kind),
                ),
            });
        }
        Ok(columns.into_iter().unzip())
    }
}

/// Returns the fractional second digits of a type.
pub(super) fn fraction(canonical: &CanonicalType) -> u8 {
    use CanonicalType as T;
    match canonical {
        T::Time { fraction } | T::DateTime { fraction } | T::Timestamp { fraction } => *fraction,
        _ => 0,
    }
}

fn missing_column<T>(name: &str) -> Result<T> {
    refuse(format!(
        "it reads {name}, which is not a column that is migrated unchanged"
    ))
}
