//! Finds CHECK constraints, index keys and other clauses in native DDL.

mod ddl_clause_extraction;
mod tokens;

pub(crate) use self::ddl_clause_extraction::not_null_columns;
pub use self::ddl_clause_extraction::{
    deferred_foreign_keys, extract_checks, extract_generated_expressions, has_check_keyword,
    index_keys, references_column, retarget_index, where_clause,
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::Engine;

    #[test]
    fn clauses_are_found_in_definitions() {
        let create = "CREATE TABLE t (a INT CHECK (a > (1)), b TEXT DEFAULT 'CHECK (x)', -- CHECK (y)\n \
                  CONSTRAINT \"two\" CHECK(a <> 2), CONSTRAINT off CHECK (a = 3) NOT ENFORCED)";
        let found = extract_checks(create, Engine::Sqlite);
        let shown: Vec<(&str, &str)> = { found.iter() }
            .map(|check| (check.name.as_str(), check.expression.as_str()))
            .collect();
        assert_eq!(shown, [("", "a > (1)"), ("two", "a <> 2")]);
        let create = "CREATE UNIQUE INDEX \"where\" ON t(a, (b = 'where')) WHERE gone IS NULL";
        let found = where_clause(create, Engine::Sqlite);
        assert_eq!(found.as_deref(), Some("gone IS NULL"));
        assert_eq!(where_clause("CREATE INDEX i ON t(a)", Engine::Sqlite), None);
    }
}
