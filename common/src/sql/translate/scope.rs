//! The columns that one SELECT can see, and the functional dependencies among them.

use std::collections::BTreeSet;

use sqlparser::ast::Expr;

use super::value::Value;

/// A column of an item in the FROM clause.
pub(super) struct Field {
    /// The source name or alias of the item.
    pub table: String,
    pub name: String,
    pub value: Value,
    /// Whether USING merged the column into another one, so that only a qualified name finds it.
    pub is_merged: bool,
}

/// Rows that agree in the fields `from` also agree in the fields `to`.
pub(super) struct Dependency {
    pub from: Vec<usize>,
    pub to: Vec<usize>,
}

/// Fields are identified by their index in `fields`.
#[derive(Default)]
pub(super) struct Scope<'a> {
    pub fields: Vec<Field>,
    /// The items that have columns on the source that are missing from `fields`.
    pub partial_tables: Vec<String>,
    /// The aliases of the select list, while a clause that can refer to them is translated.
    pub aliases: Vec<(String, &'a Expr)>,
    pub dependencies: Vec<Dependency>,
    /// The SQL of each computed GROUP BY expression, and the key that replaces it.
    pub group_keys: Vec<(String, Value)>,
    /// The fields that were read outside aggregates and `group_keys`.
    pub ungrouped: Vec<usize>,
    pub has_aggregate: bool,
}

impl Scope<'_> {
    /// Returns all fields that have one value per group, given the fields in GROUP BY.
    pub(crate) fn determined_by(&self, grouped: &[usize]) -> BTreeSet<usize> {
        let mut known: BTreeSet<usize> = grouped.iter().copied().collect();
        let mut pending: Vec<&Dependency> = self.dependencies.iter().collect();
        loop {
            let before = known.len();
            pending.retain(|dependency| {
                let applies = dependency.from.iter().all(|field| known.contains(field));
                if applies {
                    known.extend(&dependency.to);
                }
                !applies
            });
            if known.len() == before {
                return known;
            }
        }
    }
}
