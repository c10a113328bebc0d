//! Finds the user-specified cast for a column, validates it and applies it to the target type.

use crate::engine::{MappingDiagnostics, type_name_parser};
use crate::row::conversion::{CastClause, Zone};
use crate::schema::{CanonicalType, Column, Engine, TableSchema};
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::{ColumnRule, TableRule, TypeCast};

/// The source table and rule behind a transformed table, whose table and column names may have
/// changed.
#[derive(Clone, Debug)]
pub struct TableOrigin<'a> {
    /// The full name of the source table, which rules and accepted losses refer to.
    pub full_name: String,
    pub rule: Option<&'a TableRule>,
}

impl<'a> TableOrigin<'a> {
    /// Returns the source name of a transformed column. A computed column keeps its own name.
    pub fn column<'b>(&'b self, shaped: &'b str) -> &'b str {
        let behind = self.rule.and_then(|rule| rule.behind(shaped));
        behind.map_or(shaped, |rule| &rule.column)
    }

    /// Returns the rule of a transformed column, if any.
    pub(crate) fn column_rule(&self, shaped: &str) -> Option<&'a ColumnRule> {
        self.rule?.behind(shaped)
    }

    /// Returns the column's expression if it is a computed column.
    pub fn expression(&self, shaped: &str) -> Option<&'a str> {
        let computed = self.rule.and_then(|rule| rule.computed(shaped));
        computed.map(|computed| computed.expression.as_str())
    }
}

/// Finds the source table name and the rule that produced a transformed table.
pub fn find_origin<'a>(spec: &'a JobSpec, shaped: &TableSchema) -> TableOrigin<'a> {
    let name = shaped.full_name();
    let rule = { spec.rules.iter() }.find(|rule| rule.makes(shaped, &name));
    TableOrigin {
        full_name: rule.map_or(name, |rule| rule.table.clone()),
        rule,
    }
}

/// Returns the native target type that the job specifies for a column of a transformed table, if
/// any.
pub fn find_cast<'a>(
    spec: &'a JobSpec,
    origin: &TableOrigin<'a>,
    column: &Column,
) -> Option<&'a str> {
    if let Some(computed) = origin.rule.and_then(|rule| rule.computed(&column.name)) {
        return Some(&computed.ty);
    }
    let name = origin.column(&column.name);
    find_source_cast(spec, origin.rule, name, column)
}

/// Returns the cast type of a source column. A cast in the column's rule takes precedence; otherwise
/// the first matching job-wide cast applies.
pub(crate) fn find_source_cast<'a>(
    spec: &'a JobSpec,
    rule: Option<&'a TableRule>,
    name: &str,
    column: &Column,
) -> Option<&'a str> {
    let own = rule.and_then(|rule| rule.of(name)?.cast_type());
    own.or_else(|| matching_casts(spec, column).find_map(TypeCast::type_name))
}

/// Returns the job-wide casts that match a column, in the order of their precedence.
fn matching_casts<'a>(spec: &'a JobSpec, column: &Column) -> impl Iterator<Item = &'a TypeCast> {
    let listed = spec.casts.iter().filter(|cast| !cast.is_fallback());
    let settings = spec.casts.iter().filter(|cast| cast.is_fallback());
    listed
        .chain(settings)
        .filter(move |cast| cast.takes_column(column))
}

/// Returns the conversions that the job requests for a column of a transformed table, in the order of
/// their precedence. A computed column has none.
pub(super) fn find_clauses(
    spec: &JobSpec,
    origin: &TableOrigin<'_>,
    column: &Column,
) -> Vec<CastClause> {
    if origin.expression(&column.name).is_some() {
        return Vec::new();
    }
    let own = origin
        .column_rule(&column.name)
        .and_then(ColumnRule::cast_clause);
    let general = matching_casts(spec, column).filter_map(TypeCast::clause);
    own.into_iter().chain(general).collect()
}

/// Returns the time zone that the job states for a column of a transformed table, even if it has no effect.
pub fn find_time_zone(spec: &JobSpec, origin: &TableOrigin<'_>, column: &Column) -> Option<Zone> {
    find_clauses(spec, origin, column)
        .into_iter()
        .find_map(CastClause::into_time_zone)
}

/// Sets the column's type to `cast`. For an unknown type the canonical type is kept, and the column
/// is later classified as lossy.
pub(super) fn apply_cast(
    column: &mut Column,
    cast: &str,
    to: Engine,
    mapping: &mut MappingDiagnostics,
    table: &TableSchema,
) {
    let name = format!("{}.{}", table.full_name(), column.name);
    if !is_safe_type_name(cast) {
        let what = format!("{name}: the cast {cast:?} is not a valid type name");
        mapping.spec.push(what);
        return;
    }
    let (type_name, collation) = to.dialect().split_collation(cast);
    column.native_type = type_name;
    column.collation = collation;
    column.charset = None;
    match type_name_parser::parse_canonical_type(to, &column.native_type) {
        Some(canonical) => column.canonical = canonical,
        None if column.canonical == CanonicalType::Any => {
            let what = format!(
                "{name}: the cast type {cast:?} is unknown, and the source column has no \
                 declared type"
            );
            mapping.types.push(what);
        }
        None => {}
    }
}

/// Returns whether `cast` is safe to embed in DDL: only words, numbers, balanced parentheses and
/// string literals, with no way to end the statement.
fn is_safe_type_name(cast: &str) -> bool {
    let mut quoted = false;
    let mut depth = 0i32;
    for character in cast.chars() {
        match character {
            '\'' => quoted = !quoted,
            _ if quoted => {
                if matches!(character, '\\' | '\0') {
                    return false;
                }
            }
            '(' => depth += 1,
            ')' => depth -= 1,
            ',' if depth == 0 => return false,
            c if c.is_alphanumeric() || matches!(c, ' ' | '_' | ',' | '[' | ']' | '.' | '"') => {}
            _ => return false,
        }
        if depth < 0 {
            return false;
        }
    }
    let starts = cast.trim_start().chars().next();
    !quoted && depth == 0 && starts.is_some_and(|c| c.is_alphabetic() || c == '_' || c == '"')
}

#[cfg(test)]
mod tests {
    use super::is_safe_type_name;

    #[test]
    fn type_name_cannot_end_a_statement() {
        for good in [
            "varchar(20)",
            "enum('a''b','c')",
            "double precision",
            "text[]",
            "\"My\".t",
        ] {
            assert!(is_safe_type_name(good), "{good}");
        }
        for bad in [
            "",
            "int; drop table x",
            "int, b int",
            "int)",
            "enum('a",
            "int -- x",
            "x(('a)",
        ] {
            assert!(!is_safe_type_name(bad), "{bad}");
        }
    }
}
