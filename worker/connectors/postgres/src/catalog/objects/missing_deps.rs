//! Finds, through `pg_depend`, the objects that depend on tables, such as a function that uses an
//! excluded table's row type.

use std::collections::BTreeMap;

use connector_base::Result;
use serde::Deserialize;

use crate::catalog::table_queries::query_as;
use crate::connection::session::PgSession;

/// For each affected object or table OID, the server's description of one dependency that is not
/// migrated.
pub(crate) type MissingDependencies = BTreeMap<u32, String>;

#[derive(Debug, Deserialize)]
struct MissingDependencyRow {
    id: u32,
    needs: String,
}

/// Finds all objects that depend, directly or indirectly, on the excluded tables.
pub(crate) async fn find_missing_dependencies(
    session: &mut PgSession,
    left_out: &[u32],
) -> Result<MissingDependencies> {
    if left_out.is_empty() {
        return Ok(MissingDependencies::new());
    }
    let roots =
        format!("SELECT tableoid, oid FROM pg_class WHERE oid = ANY (ARRAY{left_out:?}::oid[])");
    let sql = format!(
        "{} SELECT id::int8, min(pg_describe_object(root_class, root, 0) COLLATE \"C\") AS needs FROM g GROUP BY id \
         HAVING NOT bool_or(is_root)",
        dependents_cte(&roots)
    );
    let rows: Vec<MissingDependencyRow> = query_as(session, &sql).await?;
    Ok(rows.into_iter().map(|row| (row.id, row.needs)).collect())
}

/// Returns, for each object OID, the tables on which the object depends directly or indirectly.
pub(crate) async fn table_dependencies(session: &mut PgSession) -> Result<BTreeMap<u32, Vec<u32>>> {
    #[derive(Deserialize)]
    struct TableDependencyRow {
        id: u32,
        tables: Vec<u32>,
    }
    let roots = "SELECT tableoid, oid FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p')";
    let sql = format!(
        "{} SELECT id::int8, array_agg(DISTINCT root::int8) AS tables FROM g GROUP BY id HAVING NOT bool_or(is_root)",
        dependents_cte(roots)
    );
    let rows: Vec<TableDependencyRow> = query_as(session, &sql).await?;
    Ok(rows.into_iter().map(|row| (row.id, row.tables)).collect())
}

/// Returns the recursive CTE `g`: the root objects and their dependents. A view is reached through
/// its rule, and a composite type through its relation. Recursion stops at a dependent table,
/// because that table is either copied or fails the job.
fn dependents_cte(roots: &str) -> String {
    format!(
        "WITH RECURSIVE g(class, id, root_class, root, is_root) AS (SELECT class, id, class, id, true FROM ({roots}) \
         r(class, id) UNION SELECT x.class, x.id, g.root_class, g.root, false FROM g CROSS JOIN LATERAL (\
         SELECT d.classid, d.objid FROM pg_depend d WHERE d.refclassid = g.class AND d.refobjid = g.id AND (d.classid = \
         ANY ('{{pg_proc, pg_type, pg_rewrite, pg_trigger, pg_policy, pg_operator, pg_cast}}'::regclass[]) OR (d.classid = \
         'pg_class'::regclass AND d.objsubid > 0)) UNION ALL SELECT d.refclassid, d.refobjid FROM pg_depend d WHERE \
         d.classid = g.class AND d.objid = g.id AND d.deptype = 'i' AND d.refclassid = ANY ('{{pg_class, \
         pg_type}}'::regclass[])) x(class, id) WHERE g.is_root OR NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = \
         g.id AND c.relkind IN ('r', 'p')))"
    )
}
