//! The rows of a table for which a job has made a database the active side, and whether an older job
//! writes any of them.
//!
//! [`ActiveRows`] is stored in users' databases, where any account may be able to forge it. It
//! therefore holds a filter expression, never SQL.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{RowPredicate, translation};
use crate::engine::server_url::database_location;
use crate::plan::{Plan, TablePlan};
use crate::schema::{Engine, TableSchema};
use crate::spec::job::JobSpec;

/// A job's rows of one table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ActiveRows {
    All,
    /// Other jobs and tenants may own the remaining rows.
    Part {
        /// A hash of the source table's address and row filter.
        origin: String,
        /// A filter over this side's columns, if one sets the rows apart from all others.
        filter: Option<String>,
    },
}

/// Whether two jobs have rows of a table in common.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RowOverlap {
    No,
    Yes,
    /// They do if a row of the table satisfies this SQL condition.
    IfAnyRow(String),
}

impl Plan {
    /// Returns the job's rows of a source table.
    pub fn active_source_rows(&self, spec: &JobSpec, table: &TablePlan) -> ActiveRows {
        let predicate = table.source_predicate(self.source.engine);
        match predicate.and_then(|predicate| predicate.cel()) {
            None => ActiveRows::All,
            filter => ActiveRows::part(spec, table, filter),
        }
    }

    /// Returns the job's rows of a target table.
    pub fn active_target_rows(&self, spec: &JobSpec, table: &TablePlan) -> ActiveRows {
        // The members of a merge switch together, so only a job with the same source replaces one.
        if spec.is_merged() {
            return ActiveRows::part(spec, table, None);
        }
        let scope = self.scope(spec, table);
        let is_owned = scope.target.predicate().is_some();
        let bound = scope
            .target_bound
            .filter(|bound| is_owned || bound.selects_values(&table.target));
        match bound.and_then(|bound| bound.cel()) {
            None if !spec.shares_tables() => ActiveRows::All,
            filter => ActiveRows::part(spec, table, filter),
        }
    }
}

impl ActiveRows {
    fn part(spec: &JobSpec, table: &TablePlan, filter: Option<String>) -> ActiveRows {
        let source_filter = table.rule.as_ref().and_then(|rule| rule.filter.as_ref());
        let location = database_location(&spec.source.url);
        let origin = serde_json::json!((location, table.source.full_name(), source_filter));
        let origin = hex::encode(&Sha256::digest(origin.to_string().as_bytes())[..8]);
        ActiveRows::Part { origin, filter }
    }

    /// Compares the rows that two jobs have in `table`. A filter that cannot be tested overlaps.
    pub fn overlap(&self, other: &ActiveRows, table: &TableSchema, engine: Engine) -> RowOverlap {
        let (
            ActiveRows::Part { origin, filter },
            ActiveRows::Part {
                origin: other_origin,
                filter: other_filter,
            },
        ) = (self, other)
        else {
            return RowOverlap::Yes;
        };
        let condition = |filter: &str| {
            let node = translation::translate_filter(filter, table)?;
            Some(RowPredicate::bind(&node, engine, &|test| Some(test.column.clone()))?.sql(None))
        };
        match filter.as_deref().zip(other_filter.as_deref()) {
            _ if origin == other_origin => RowOverlap::Yes,
            None => RowOverlap::No,
            Some((own, other)) => match condition(own).zip(condition(other)) {
                Some((own, other)) if own != other => {
                    RowOverlap::IfAnyRow(format!("({own} AND {other})"))
                }
                _ => RowOverlap::Yes,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::schema::{CanonicalType, Column};

    #[test]
    fn jobs_overlap_unless_their_origins_and_filters_set_them_apart() {
        let integer = CanonicalType::Int {
            bits: 32,
            unsigned: false,
        };
        let table = TableSchema {
            columns: vec![Column::new("tenant", "integer", integer)],
            ..TableSchema::default()
        };
        // This is the stored form.
        let part = |origin: &str, filter: Option<&str>| json!({"part": {"origin": origin, "filter": filter}});
        let seven = Some("tenant == 7");
        for (own, other, expected) in [
            (json!("all"), part("b", seven), "yes"),
            (part("a", None), json!("all"), "yes"),
            (part("a", None), part("a", None), "yes"),
            (part("a", None), part("b", seven), "no"),
            (part("a", seven), part("b", seven), "yes"),
            (
                part("a", seven),
                part("b", Some("tenant in [7, 8]")),
                "test",
            ),
            (part("a", seven), part("b", Some("1; DROP TABLE t")), "yes"),
        ] {
            let [own, other]: [ActiveRows; 2] =
                [own, other].map(|rows| serde_json::from_value(rows).unwrap());
            let found = match own.overlap(&other, &table, Engine::Postgres) {
                RowOverlap::Yes => "yes",
                RowOverlap::No => "no",
                RowOverlap::IfAnyRow(_) => "test",
            };
            assert_eq!(found, expected, "{own:?} {other:?}");
        }
    }
}
