//! Updates rows whose values violate a NOT VALID constraint of their domain. PostgreSQL checks a domain
//! only when a value is converted to it, so an application can update the other columns of such a row.
//!
//! Invariant: a value that differs from the stored one is checked, as on any other column.

use serde::Deserialize;

use crate::connection::quote::ident;

/// The subquery for the [`UnvalidatedDomain`] columns of the relation `r`. It follows domains over
/// domains to their base type.
pub(super) const COLUMNS_QUERY: &str = "WITH RECURSIVE chain(name, declared, type, typmod, is_unvalidated) AS \
     (SELECT attname, atttypid, atttypid, atttypmod, false FROM pg_catalog.pg_attribute WHERE attrelid = r \
     AND attnum > 0 AND NOT attisdropped UNION ALL SELECT c.name, c.declared, d.typbasetype, d.typtypmod, \
     c.is_unvalidated OR EXISTS (SELECT FROM pg_catalog.pg_constraint k WHERE k.contypid = d.oid AND NOT \
     k.convalidated) FROM chain c JOIN pg_catalog.pg_type d ON d.oid = c.type AND d.typtype = 'd') SELECT \
     json_build_object('column', c.name, 'domain', format_type(c.declared, NULL), 'base_type', \
     format_type(c.type, c.typmod)) FROM chain c JOIN pg_catalog.pg_type b ON b.oid = c.type AND b.typtype \
     <> 'd' WHERE c.is_unvalidated";

/// A target column whose domain has a NOT VALID constraint.
#[derive(Deserialize)]
pub(super) struct UnvalidatedDomain {
    pub column: String,
    domain: String,
    pub base_type: String,
}

impl UnvalidatedDomain {
    /// Returns the assignment of `value` that keeps an equal value of the table alias `t`.
    pub(super) fn assignment(&self, value: &str) -> String {
        let (column, domain, base) = (ident(&self.column), &self.domain, &self.base_type);
        format!(
            "{column} = CASE WHEN t.{column}::text COLLATE \"C\" IS NOT DISTINCT FROM CAST({value} AS \
             {base})::text THEN t.{column} ELSE CAST({value} AS {domain}) END"
        )
    }

    /// Returns the condition, preceded by AND, that a cast does not truncate `value`; or nothing if the
    /// type has no length. The row of a longer value does not match, which fails the update.
    pub(super) fn length_condition(&self, value: &str) -> String {
        let base = &self.base_type;
        if !(base.starts_with("character") || base.starts_with("bit")) {
            return String::new();
        }
        format!(" AND length(concat(CAST({value} AS {base}))) >= length(concat({value}))")
    }
}
