//! The definitions of a job's transformation rules: renames, row filters, column changes, masks,
//! computed columns and casts. This module holds only the data; `Transform` applies it to rows.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::cast::{self, Cast, CastClause};
use super::group::GroupMember;
use crate::base::glob_pattern::Pattern;
use crate::row::conversion::Zone;
use crate::schema::{CanonicalType, Column, TableSchema};

pub use super::column_rule::{ColumnRule, InheritedRule, Mask, Trim};
pub use crate::base::secret_ref::SecretRef;

/// The transformation rule for one table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableRule {
    /// The full name of the source table.
    pub table: String,
    /// The table's new name on the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rename: Option<String>,
    /// A CEL expression over the source columns. Only rows for which it is true are copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
    /// Set if planning has extended or replaced the user's filter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub derived_filter: Option<DerivedFilter>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub columns: Vec<ColumnRule>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub computed: Vec<ComputedColumn>,
    /// Set in the first rule of a split's or merge's member, which applies to all tables. Planning
    /// derives each table's filter from the member's shard map.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<Box<GroupMember>>,
    /// Whether the renames also apply to the SQL of constraints, indexes and generated columns before
    /// it is translated. Planning sets it in a job with a name rule.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub renames_in_expressions: bool,
}

/// The part of a row filter that planning derives from a shard map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DerivedFilter {
    /// The filter's last conjunct selects the rows of the job's shard.
    Shard,
    /// The filter selects no rows, because the primary of a merge copies this reference table.
    ReferenceTable,
}

impl TableRule {
    /// Returns whether the rule selects rows and changes nothing else.
    pub fn only_filters(&self) -> bool {
        self.filter.is_some()
            && self.rename.is_none()
            && self.columns.is_empty()
            && self.computed.is_empty()
    }

    /// Returns the rule for a source column, if any.
    pub fn of(&self, column: &str) -> Option<&ColumnRule> {
        self.columns.iter().find(|rule| rule.column == column)
    }

    /// Returns whether `shaped`, whose full name is `full_name`, is the table that this rule
    /// produces.
    pub fn makes(&self, shaped: &TableSchema, full_name: &str) -> bool {
        let Some(name) = &self.rename else {
            return self.table == full_name;
        };
        let same_schema = match &shaped.schema {
            Some(schema) => { self.table.strip_prefix(schema.as_str()) }
                .is_some_and(|rest| rest.starts_with('.')),
            None => !self.table.contains('.'),
        };
        *name == shaped.name && same_schema
    }

    /// Returns the column rule whose output column is called `name`.
    pub fn behind(&self, name: &str) -> Option<&ColumnRule> {
        let renamed = |rule: &&ColumnRule| rule.rename.as_deref() == Some(name);
        let unrenamed = |rule: &&ColumnRule| rule.column == name && rule.rename.is_none();
        let found = self.columns.iter().find(renamed);
        found.or_else(|| self.columns.iter().find(unrenamed))
    }

    /// Returns the rule for a source column, after adding an empty one if there is none.
    pub fn column_mut(&mut self, column: &str) -> &mut ColumnRule {
        let known = self.columns.iter().position(|rule| rule.column == column);
        let index = known.unwrap_or_else(|| {
            self.columns.push(ColumnRule {
                column: column.to_owned(),
                ..ColumnRule::default()
            });
            self.columns.len() - 1
        });
        &mut self.columns[index]
    }

    /// Returns the computed column called `name`, if any.
    pub fn computed(&self, name: &str) -> Option<&ComputedColumn> {
        self.computed
            .iter()
            .find(|computed| computed.column == name)
    }
}

/// Maps each table name to the index of its first rule.
pub(crate) fn index_rules(rules: &[TableRule]) -> BTreeMap<String, usize> {
    let indexed = rules.iter().enumerate().rev();
    indexed.map(|(at, rule)| (rule.table.clone(), at)).collect()
}

impl ColumnRule {
    /// Returns the column's name on the target.
    pub fn name(&self) -> &str {
        self.rename.as_deref().unwrap_or(&self.column)
    }

    /// Returns whether the rule changes at most the column's name.
    pub(crate) fn only_renames(&self) -> bool {
        let renaming = ColumnRule {
            column: self.column.clone(),
            rename: self.rename.clone(),
            ..ColumnRule::default()
        };
        *self == renaming
    }

    /// Returns the target type that the cast sets, if any.
    pub(crate) fn cast_type(&self) -> Option<&str> {
        cast::split(self.cast.as_deref()?).0
    }

    /// Returns the conversion that the cast requests. Job validation rejects an invalid one.
    pub(crate) fn cast_clause(&self) -> Option<CastClause> {
        Cast::parse(self.cast.as_deref()?).ok()?.clause
    }

    /// Sets the cast's type and keeps its conversion.
    pub(crate) fn set_cast_type(&mut self, type_name: &str) {
        self.cast = Some(Cast::new(Some(type_name), self.cast_clause()).to_string());
    }

    /// Sets the cast's conversion and keeps its type.
    pub(crate) fn set_cast_clause(&mut self, clause: CastClause) {
        self.cast = Some(Cast::new(self.cast_type(), Some(clause)).to_string());
    }

    /// Returns whether the rule keeps values from the target.
    pub fn hides_values(&self) -> bool {
        self.drop || self.mask.is_some() || !self.null_if.is_empty()
    }

    /// Returns whether the rule changes values by trim, null_if or mask.
    pub fn changes_values(&self) -> bool {
        self.trim.is_some() || !self.null_if.is_empty() || self.mask.is_some()
    }
}

/// Length in characters of a value masked by hashing.
pub(crate) const HASH_CHARS: u32 = 64;

/// An additional target column whose values are computed from the source row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComputedColumn {
    pub column: String,
    /// The column's native target type.
    pub ty: String,
    /// A CEL expression over the source columns.
    pub expression: String,
}

/// A job-wide cast from a source type to a target type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TypeCast {
    /// A case-insensitive glob over native source type names, such as `tinyint(1)*`, or the class
    /// `case-insensitive`, whose columns the planner selects.
    pub from: String,
    /// The native target type and the conversion, as a [`Cast`].
    pub to: String,
}

impl TypeCast {
    /// Returns the target type that the cast sets, if any.
    pub fn type_name(&self) -> Option<&str> {
        cast::split(&self.to).0
    }

    /// Returns the conversion that the cast requests. Job validation rejects an invalid one.
    pub fn clause(&self) -> Option<CastClause> {
        Cast::parse(&self.to).ok()?.clause
    }

    pub(crate) fn is_case_insensitive_class(&self) -> bool {
        self.from == cast::CASE_INSENSITIVE
    }

    /// Returns whether the cast is a conversion for all types, which every other cast overrides.
    pub(crate) fn is_fallback(&self) -> bool {
        self.from == cast::ALL_TYPES && self.type_name().is_none()
    }

    /// Returns the zone if the cast holds the job's `time_zone`.
    pub(super) fn job_time_zone(&self) -> Option<Zone> {
        self.clause()
            .filter(|_| self.is_fallback())?
            .into_time_zone()
    }

    /// Returns whether the cast applies to the column. `json` also matches MariaDB's JSON columns,
    /// which its catalog reports as LONGTEXT.
    pub(crate) fn takes_column(&self, column: &Column) -> bool {
        self.takes(&column.native_type)
            || (column.canonical == CanonicalType::Json && self.takes("json"))
    }

    /// Returns whether the cast applies to this native type.
    pub fn takes(&self, native_type: &str) -> bool {
        Pattern::stored_ignoring_case(&self.from).is_match(native_type)
    }
}

impl FromStr for TypeCast {
    type Err = String;

    /// Parses `FROM=TO`.
    fn from_str(text: &str) -> Result<TypeCast, String> {
        let (from, to) = text.split_once('=').unwrap_or_default();
        let (from, to) = (from.trim().to_owned(), to.trim().to_owned());
        if from.is_empty() || to.is_empty() {
            return Err("expected FROM=TO, as in 'tinyint(1)=boolean'".to_owned());
        }
        Pattern::parse(&from).map_err(|error| error.to_string())?;
        Cast::parse(&to)?;
        Ok(TypeCast { from, to })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cast_has_two_types() {
        let cast: TypeCast = "tinyint(1) = boolean".parse().expect("a cast");
        assert_eq!(
            (cast.from.as_str(), cast.to.as_str()),
            ("tinyint(1)", "boolean")
        );
        for text in ["", "a", "a=", "=b", "[=boolean"] {
            assert!(text.parse::<TypeCast>().is_err(), "{text}");
        }
    }
}
