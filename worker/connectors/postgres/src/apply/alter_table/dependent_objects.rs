//! Preserves the objects that depend on dropped or converted columns.
//!
//! PostgreSQL refuses to convert a column that a view, rule, trigger or policy uses, so these are dropped
//! and restored within the transaction. It silently drops the indexes and constraints of a dropped
//! column, so any that remain once the planned ones are gone block the alteration.

use common::base::error_code::ErrorClass;
use common::plan::TablePlan;
use common::schema::SchemaObject;
use connector_base::Result;
use connector_base::api::table_alteration::SchemaAlteration;
use serde::Deserialize;

use super::script::ChangedColumn;
use crate::catalog::objects::read_objects;
use crate::catalog::table_queries::query_as;
use crate::ddl::initial_privileges::{Created, SavedPrivileges};
use crate::ddl::{DdlSession, sql_builder};

#[derive(Deserialize)]
struct DependentRow {
    /// The position of the altered table in the alteration.
    position: usize,
    description: String,
    /// The kind and name of the object as catalog inspection reports it, if it does.
    kind: Option<String>,
    name: Option<String>,
    /// For a foreign key, its name, its table and the statement that drops it.
    key_name: Option<String>,
    key_table: Option<String>,
    drop_key: Option<String>,
}

/// Returns the query for the dependents, each after the views that it uses.
fn dependents_query(columns: &[ChangedColumn]) -> String {
    let row = |column: &ChangedColumn| {
        format!(
            "({}, {}::oid, {}, {})",
            column.table, column.oid, column.number, column.is_dropped
        )
    };
    format!(
        "WITH RECURSIVE changed(no, relid, attnum, dropped) AS (VALUES {}), used(no, class, id, sub, depth) AS (\
         SELECT no, classid, objid, objsubid, 0 FROM changed JOIN pg_depend ON refclassid = 'pg_class'::regclass AND \
         refobjid = relid AND refobjsubid = attnum WHERE dropped OR classid::regclass::text IN ('pg_rewrite', \
         'pg_trigger', 'pg_policy', 'pg_publication_rel') \
         UNION SELECT no, classid, objid, objsubid, depth + 1 FROM used JOIN pg_rewrite r ON (r.tableoid, r.oid) = \
         (class, id) AND rulename = '_RETURN' JOIN pg_depend ON refclassid = 'pg_class'::regclass AND refobjid = \
         ev_class WHERE objid <> id AND depth < 100 AND classid::regclass::text IN ('pg_rewrite', 'pg_trigger', 'pg_policy')) \
         SELECT u.no AS position, coalesce(o.kind || ' ' || o.name, pg_describe_object(class, id, sub)) AS description, \
         o.kind, o.name, CASE k.contype WHEN 'f' THEN k.conname END AS key_name, \
         (SELECT relname FROM pg_class WHERE oid = k.conrelid) AS key_table, 'ALTER TABLE ' || \
         k.conrelid::regclass || ' DROP CONSTRAINT IF EXISTS ' || quote_ident(k.conname) AS drop_key \
         FROM (SELECT min(no) AS no, class, id, sub, max(depth) AS depth FROM used GROUP BY class, id, sub) u \
         LEFT JOIN pg_constraint k ON (k.tableoid, k.oid) = (class, id) \
         LEFT JOIN pg_attrdef f ON (f.tableoid, f.oid) = (class, id) \
         LEFT JOIN pg_class s ON (s.tableoid, s.oid) = (class, id) \
         LEFT JOIN pg_trigger g ON (g.tableoid, g.oid) = (class, id) \
         LEFT JOIN LATERAL (SELECT CASE WHEN rulename <> '_RETURN' THEN 'rule' WHEN v.relkind = 'v' THEN 'view' ELSE \
         'materialized view' END, concat(quote_ident(nullif(rulename, '_RETURN')) || ' on ', ev_class::regclass) \
         FROM pg_rewrite r JOIN pg_class v ON v.oid = ev_class WHERE (r.tableoid, r.oid) = (class, id) \
         UNION ALL SELECT 'trigger', quote_ident(g.tgname) || ' on ' || g.tgrelid::regclass WHERE g.oid IS NOT NULL \
         UNION ALL SELECT 'check', quote_ident(k.conname) || ' on ' || k.conrelid::regclass WHERE k.contype = 'c' \
         UNION ALL SELECT 'policy', format('%I on %s', polname, polrelid::regclass) FROM pg_policy p \
         WHERE (p.tableoid, p.oid) = (class, id) \
         UNION ALL SELECT 'statistics', concat(CASE WHEN NOT pg_statistics_obj_is_visible(id) THEN \
         stxnamespace::regnamespace || '.' END, quote_ident(stxname)) FROM pg_statistic_ext x \
         WHERE (x.tableoid, x.oid) = (class, id)) o(kind, name) ON true \
         WHERE (k.contype = 'n' OR k.coninhcount > 0 OR s.relkind = 'S' OR g.tgisinternal OR g.tgparentid <> 0) IS NOT TRUE \
         AND NOT EXISTS (SELECT FROM changed WHERE dropped AND (relid, attnum) IN ((f.adrelid, f.adnum), (s.oid, sub))) \
         ORDER BY depth, id",
        Vec::from_iter(columns.iter().map(row)).join(", ")
    )
}

/// The dependents that the open transaction has dropped.
#[derive(Default)]
pub(super) struct DroppedDependents {
    objects: Vec<(DependentRow, SchemaObject)>,
    privileges: SavedPrivileges,
}

/// Returns whether the caller recreates the object as the source has it.
fn is_recreated(alteration: &SchemaAlteration, object: &SchemaObject) -> bool {
    let views = alteration.recreated.as_ref();
    views.is_some_and(|views| !object.kind.ends_with("view") || views.contains(&object.name))
}

fn is_planned_key(alteration: &SchemaAlteration, plans: &[TablePlan], row: &DependentRow) -> bool {
    plans.iter().any(|plan| {
        let table = &alteration.new_plan(plan).unwrap_or(plan).target.name;
        row.key_table.as_ref() == Some(table)
            && sql_builder::foreign_key_statements(plan, false, "")
                .iter()
                .any(|(name, _)| row.key_name.as_ref() == Some(name))
    })
}

/// Drops the dependents of `columns`. A foreign key of the job's `plans` is not restored, because the
/// source has lost it with its column.
pub(super) async fn drop_dependents(
    ddl: &mut DdlSession,
    alteration: &SchemaAlteration,
    columns: &[ChangedColumn],
    plans: &[TablePlan],
) -> Result<DroppedDependents> {
    if columns.is_empty() {
        return Ok(DroppedDependents::default());
    }
    let rows: Vec<DependentRow> = query_as(&mut ddl.session, &dependents_query(columns)).await?;
    if rows.is_empty() {
        return Ok(DroppedDependents::default());
    }
    let existing = Box::pin(read_objects(&mut ddl.session)).await?;
    let (mut objects, mut drops) = (Vec::new(), Vec::new());
    for row in rows {
        if is_planned_key(alteration, plans, &row) {
            drops.extend(row.drop_key);
            continue;
        }
        let key = (row.kind.as_ref(), row.name.as_ref());
        let object = existing
            .iter()
            .map(|found| &found.object)
            .find(|object| (Some(&object.kind), Some(&object.name)) == key);
        // A restored materialized view would lack its rows.
        let has_rows = row.kind.as_deref() == Some("materialized view");
        let Some(object) = object.filter(|object| !has_rows || is_recreated(alteration, object))
        else {
            return Err(alteration.tables[row.position]
                .blocked(&format!("{} depends on a changed column", row.description)));
        };
        drops.extend(object.undo.clone());
        objects.extend((!has_rows).then(|| (row, object.clone())));
    }
    let created = Vec::from_iter(objects.iter().map(|(_, object)| Created::Object(object)));
    let privileges = ddl.save_privileges(&created).await?;
    drops.reverse();
    ddl.execute(&drops.join(";\n")).await?;
    Ok(DroppedDependents {
        objects,
        privileges,
    })
}

impl DroppedDependents {
    /// Fails if an object does not fit the new definitions, unless the caller recreates it.
    pub(super) async fn restore(
        &self,
        ddl: &mut DdlSession,
        alteration: &SchemaAlteration,
    ) -> Result<()> {
        for (row, object) in &self.objects {
            let sql = format!(
                "SAVEPOINT restored; {};\nRELEASE restored",
                sql_builder::object_script(object)
            );
            match ddl.execute(&sql).await {
                Err(failed) if failed.error.class == ErrorClass::Permanent => {
                    if !is_recreated(alteration, object) {
                        let reason = format!(
                            "{} does not fit the new definition ({})",
                            row.description,
                            failed.error.server_message()
                        );
                        return Err(alteration.tables[row.position].blocked(&reason));
                    }
                    ddl.execute("ROLLBACK TO restored; RELEASE restored")
                        .await?;
                }
                outcome => outcome?,
            }
        }
        Ok(ddl.restore_privileges(&self.privileges).await?)
    }
}
