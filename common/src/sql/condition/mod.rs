//! Translates the conditions of CHECK constraints and partial indexes between SQL dialects. A
//! condition is translated only if it certainly has the same meaning on both engines; the caller
//! reports all others.

mod ast;
mod ddl_clause_extraction;
mod parser;
mod render;
mod tokens;

pub use self::ast::TranslationContext;
pub use self::ddl_clause_extraction::{
    deferred_foreign_keys, extract_checks, extract_generated_expressions, has_check_keyword,
    references_column, retarget_index, where_clause,
};

/// Returns the condition in the target's dialect and the target columns that it references. Returns
/// `None` if the target cannot express it or might evaluate it differently.
pub fn translate_condition(
    sql: &str,
    between: &TranslationContext<'_>,
) -> Option<(String, Vec<String>)> {
    let condition = parser::parse_condition(sql, between.from)?;
    render::render_condition(&condition, between)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::{CanonicalType as T, Column, Engine};

    fn column(name: &str, canonical: T) -> Column {
        Column::new(name, "", canonical)
    }

    fn columns() -> Vec<Column> {
        let int = T::Int {
            bits: 32,
            unsigned: false,
        };
        vec![
            column("n", int),
            column("Name", T::Text { max_chars: None }),
            column("live", T::Bool),
            column("day", T::Date),
            column("at", T::DateTime { fraction: 6 }),
        ]
    }

    fn translated(sql: &str, from: Engine, to: Engine) -> Option<String> {
        let columns = columns();
        let between = TranslationContext {
            from,
            to,
            source: &columns,
            target: &columns,
            exact_texts: from != Engine::Mysql,
        };
        translate_condition(sql, &between).map(|(text, _)| text)
    }

    #[test]
    fn equivalent_conditions_are_translated() {
        use Engine::{Mysql, Postgres, Sqlite};
        for (from, to, sql, expected) in [
            (Postgres, Mysql, "(n > 0)", "(`n` > 0)"),
            (
                Postgres,
                Mysql,
                "((\"Name\")::text = ANY ((ARRAY['a'::character varying, 'b\\'::character \
             varying])::text[]))",
                "(`Name` IN ('a', 'b\\\\'))",
            ),
            (
                Postgres,
                Sqlite,
                "((n >= '-1'::integer) AND (n <= 5))",
                "((\"n\" >= -1) AND (\"n\" <= 5))",
            ),
            (
                Mysql,
                Postgres,
                "`n` between 1 and 5",
                "((\"n\" >= 1) AND (\"n\" <= 5))",
            ),
            (
                Mysql,
                Postgres,
                "`n` is not null or `n` + 1 <> 3",
                "((\"n\" IS NOT NULL) OR ((CAST(\"n\" AS bigint) + 1) <> 3))",
            ),
            (Mysql, Postgres, "`live` = 1", "(\"live\" = TRUE)"),
            (Mysql, Postgres, "`n`", "(\"n\" <> 0)"),
            (
                Mysql,
                Postgres,
                "char_length(`name`) > 2",
                "(char_length(\"Name\") > 2)",
            ),
            (
                Sqlite,
                Postgres,
                "n isnull /* x */ AND day > '2020-01-31'",
                "((\"n\" IS NULL) AND (\"day\" > '2020-01-31'))",
            ),
            (
                Sqlite,
                Mysql,
                "[name] NOT IN ('a', 'it''s')",
                "(`Name` NOT IN ('a', 'it''s'))",
            ),
            (Postgres, Mysql, "(NOT live)", "(NOT `live`)"),
            (
                Postgres,
                Mysql,
                "((upper((\"Name\")::text) = ANY (ARRAY['M'::text, 'F'::text])) OR (at >= at) OR (day < day))",
                "((upper(`Name`) IN ('M', 'F')) OR (`at` >= `at`) OR (`day` < `day`))",
            ),
        ] {
            assert_eq!(
                translated(sql, from, to).as_deref(),
                Some(expected),
                "{sql}"
            );
        }
    }

    #[test]
    fn conditions_with_different_semantics_are_not_translated() {
        use Engine::{Mysql, Postgres, Sqlite};
        for (from, sql) in [
            // These depend on the case sensitivity or sort order of a collation.
            (Mysql, "`Name` = 'a'"),
            (Postgres, "(\"Name\" > 'a'::text)"),
            (Postgres, "(name ~~ 'a%'::text)"),
            (Mysql, "length(`Name`) > 2"),
            (Mysql, "ucase(`Name`) = 'A'"),
            (Postgres, "(lower(\"Name\") = 'ä'::text)"),
            (Postgres, "(day < at)"),
            (Postgres, "(n > 0) COLLATE \"C\""),
            (
                Postgres,
                "(at > '2020-01-01 00:00:00'::timestamp without time zone)",
            ),
            (Sqlite, "day > '2020-02-31'"),
            (Sqlite, "typeof(n) = 'integer'"),
            (Sqlite, "n / 2 > 1"),
            (Sqlite, "Name > 5"),
            (Sqlite, "\"no column\" = 'x'"),
            (Sqlite, "n > 0)"),
            (Sqlite, "n > 0 OR"),
            (Mysql, "`Name` = _binary'a'"),
        ] {
            assert_eq!(translated(sql, from, Postgres), None, "{sql}");
        }
        let deep = format!("{}n{} > 0", "(".repeat(10_000), ")".repeat(10_000));
        assert_eq!(translated(&deep, Sqlite, Postgres), None);
    }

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
