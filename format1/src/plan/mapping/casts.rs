//! Finds the user-specified cast for a column, validates it and applies it to the target type.

use crate::schema::{Column, TableSchema};
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::{TableRule, TypeCast};

/// The source table and rule behind a transformed table, whose table and column names may have
/// changed.
#[derive(Clone)]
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

/// Returns the cast type of a source column. A cast in the column's rule takes precedence; otherwise
/// the first matching job-wide cast applies.
pub fn find_source_cast<'a>(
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
