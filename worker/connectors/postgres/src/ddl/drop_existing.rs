//! Drops the job's existing tables and objects for `--target-mode recreate`, including job objects
//! that depend on them, such as a function that returns a table's row type. If an object outside
//! the job depends on them, the task fails before anything is dropped.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::Code;
use common::base::limits::BATCH_TABLES_MAX;
use common::base::remedy::{Remedy, StepKind};
use common::schema::{ObjectStage, SchemaObject};
use common::spec::job::JobSpec;
use common::verify::schema_drift_and_failures;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{DdlRequest, Error, Result};
use serde::Deserialize;

use super::create_objects::{is_same_definition, object_key};
use super::{DdlSession, object_editor, query_first_column, sql_builder};
use crate::catalog::objects::{self, CatalogObject};
use crate::catalog::table_queries::{chunks_of, is_hypertable, query_as};
use crate::connection::session::PgSession;

/// `pg_depend` condition that leads from an internal component to its owner, such as from a view's
/// rule to the view.
const TO_OWNER: &str = "d.deptype = 'i'";
/// `pg_depend` condition that leads from an object to its tables, such as from a constraint to its
/// table or from a view to the tables that it reads. A publication does not connect its tables.
const TO_TABLES: &str = "(d.deptype IN ('i', 'a') AND d.classid <> 'pg_publication_rel'::regclass OR \
    d.classid = 'pg_rewrite'::regclass AND d.refclassid = 'pg_class'::regclass)";

/// Condition that the view `g` reads, at any depth, a table that is not dropped.
const READS_OTHER_TABLES: &str = "EXISTS (WITH RECURSIVE below(id) AS (SELECT g.id UNION SELECT d.refobjid FROM below b \
    JOIN pg_rewrite r ON r.ev_class = b.id JOIN pg_depend d ON d.classid = 'pg_rewrite'::regclass AND d.objid = r.oid \
    AND d.refclassid = 'pg_class'::regclass) SELECT FROM below b JOIN pg_class c ON c.oid = b.id WHERE c.relkind <> 'v' \
    AND b.id NOT IN (SELECT id FROM goes))";

/// An object that `DROP … CASCADE` would remove and that is not a component of another dropped
/// object.
#[derive(Debug, Deserialize)]
struct CascadedObject {
    id: u32,
    /// The server's description of the object, such as `view totals`.
    title: String,
    /// The statement that drops the object, or `None` for kinds whose removal could destroy data or
    /// columns.
    removal: Option<String>,
}

/// Drops the job's tables and objects. Drops nothing if an object outside the job depends on them.
pub(crate) async fn drop_for_recreate(ddl: &mut DdlSession, work: &DdlRequest) -> Result<()> {
    let tables = work.tables.iter().map(|plan| &plan.target);
    let oids = sql_builder::oid_array(tables, &ddl.schema);
    let to_drop = objects_to_drop(&mut ddl.session, &work.spec, &oids, &work.objects).await?;
    let undo = |stage| {
        let objects = to_drop
            .iter()
            .rev()
            .filter(move |object| object.stage == stage);
        objects.flat_map(|object| object.undo.clone())
    };
    // A relation that is now a table on the source may still be a view on the target. A hypertable
    // cannot be dropped together with other tables.
    let views = format!(
        "SELECT format('DROP %s IF EXISTS %s', CASE relkind WHEN 'm' THEN 'MATERIALIZED VIEW' WHEN 'v' THEN \
         'VIEW' ELSE 'TABLE' END, oid::regclass) FROM pg_catalog.pg_class WHERE oid = ANY ({oids}) AND \
         (relkind IN ('v', 'm') OR {})",
        is_hypertable("oid")
    );
    let views = query_first_column(&mut ddl.session, &views).await?;
    // A statement locks all the tables that it drops, so table partitions go before their parents.
    let names = sql_builder::qualified_table_names(&work.tables, &ddl.schema);
    let mut tables = Vec::new();
    for names in names.rchunks(BATCH_TABLES_MAX) {
        tables.push(format!("DROP TABLE IF EXISTS {}", names.join(", ")));
    }
    let all = undo(ObjectStage::AfterData).chain(views).chain(tables);
    let all: Vec<String> = all.chain(undo(ObjectStage::BeforeTables)).collect();
    // CASCADE is required because no order always works: a column default may call a function that
    // takes another table's row type.
    let all = Vec::from_iter(all.into_iter().map(|statement| statement + " CASCADE"));
    Ok(ddl.execute_each(&all).await?)
}

/// Returns the target's versions of the `planned` objects that must be dropped together with
/// `tables`, an SQL array of OIDs.
///
/// # Errors
///
/// Fails with [`Code::TargetNotEmpty`] if an object outside the job would also be dropped.
pub(crate) async fn objects_to_drop(
    session: &mut PgSession,
    spec: &JobSpec,
    tables: &str,
    planned: &[SchemaObject],
) -> Result<Vec<SchemaObject>> {
    let tables: &str = &format!("({tables} || {})", chunks_of(tables));
    let planned: BTreeMap<_, _> = planned
        .iter()
        .map(|entry| (object_key(entry), entry))
        .collect();
    let mut own = match planned.len() {
        0 => Vec::new(),
        _ => objects::read_objects(session).await?,
    };
    own.retain(|entry| {
        !entry.object.undo.is_empty() && planned.contains_key(&object_key(&entry.object))
    });
    let used = objects_used_by_selection(session, spec, tables).await?;
    let is_replaced = |entry: &CatalogObject| {
        let object = &entry.object;
        let planned = planned[&object_key(object)];
        let is_due = object.stage == ObjectStage::AfterData
            || !is_same_definition(&object.statements, &planned.statements);
        let is_used = used.contains(&entry.oid().to_string()) && !planned.is_administrative();
        is_due && (is_used || !spec.leaves_alone(planned))
    };
    let replaced = own.iter().filter(|entry| is_replaced(entry));
    let replaced: Vec<String> = replaced.map(|entry| entry.oid().to_string()).collect();
    let roots = format!("({tables} || '{{{}}}'::oid[])", replaced.join(","));
    let cascaded: Vec<CascadedObject> = query_as(session, &cascaded_objects_query(&roots)).await?;
    let oids: BTreeSet<u32> = own.iter().map(CatalogObject::oid).collect();
    let (in_job, others): (Vec<_>, Vec<_>) =
        cascaded.iter().partition(|entry| oids.contains(&entry.id));
    if !others.is_empty() {
        return Err(dependents_error(session, spec, &roots, &others).await?);
    }
    let in_job: BTreeSet<u32> = in_job.iter().map(|entry| entry.id).collect();
    own.retain(|entry| is_replaced(entry) || in_job.contains(&entry.oid()));
    Ok(own.into_iter().map(|entry| entry.object).collect())
}

/// Returns the OIDs of the types and routines that the selected `tables` of a copy use, also indirectly.
/// They are replaced with the tables, whose new rows may not fit the old definitions.
async fn objects_used_by_selection(
    session: &mut PgSession,
    spec: &JobSpec,
    tables: &str,
) -> Result<BTreeSet<String>> {
    if !spec.recreates_some() || spec.restores_some() {
        return Ok(BTreeSet::new());
    }
    // An array type is an internal part of its element type, and a trigger or default a part of its table.
    let sql = format!(
        "WITH RECURSIVE used(id) AS (SELECT unnest({tables}) UNION SELECT objid FROM pg_depend WHERE refobjid = \
         ANY ({tables}) AND deptype IN ('a', 'i') UNION SELECT d.refobjid FROM used u JOIN pg_depend d ON \
         d.objid = u.id AND d.refclassid IN ('pg_type'::regclass, 'pg_proc'::regclass)) SELECT id::text FROM used"
    );
    Ok(BTreeSet::from_iter(
        query_first_column(session, &sql).await?,
    ))
}

/// Returns the recursive CTE `goes`: the `roots`, their dependents, and the objects reached from
/// those through the condition `up`. A table loses only the dependent column (`sub`), whereas a
/// view or composite type is dropped entirely.
fn dependency_closure_cte(roots: &str, up: &str) -> String {
    format!(
        "WITH RECURSIVE goes(class, id, sub) AS (SELECT refclassid, refobjid, 0 FROM pg_depend WHERE refobjid = ANY \
         ({roots}) UNION SELECT n.class, n.id, CASE WHEN n.class = 'pg_class'::regclass AND (SELECT relkind FROM \
         pg_class WHERE oid = n.id) IN ('r', 'p', 'f') AND NOT n.up THEN n.sub ELSE 0 END FROM goes g CROSS JOIN \
         LATERAL (SELECT d.classid, d.objid, d.objsubid, false FROM pg_depend d WHERE d.refclassid = g.class AND \
         d.refobjid = g.id AND g.sub IN (0, d.refobjsubid) UNION ALL SELECT d.refclassid, d.refobjid, 0, true FROM \
         pg_depend d WHERE d.classid = g.class AND d.objid = g.id AND d.objsubid = g.sub AND {up}) n(class, id, sub, up))"
    )
}

/// Returns the query that lists each [`CascadedObject`] for the OID array `roots`. It omits the
/// views that an earlier job translated from just these tables.
fn cascaded_objects_query(roots: &str) -> String {
    let removal = "CASE g.class WHEN 'pg_constraint'::regclass THEN (SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', \
         conrelid::regclass, conname) FROM pg_constraint WHERE oid = g.id AND conrelid <> 0) ELSE (SELECT format('DROP \
         %s IF EXISTS %s CASCADE', upper(o.type), o.identity) FROM pg_identify_object(g.class, g.id, g.sub) o WHERE \
         o.type IN ('view', 'materialized view', 'policy', 'rule', 'trigger')) END";
    format!(
        "{}, parts AS (SELECT d.classid, d.objid, d.objsubid FROM goes g JOIN pg_depend d ON d.refclassid = g.class AND \
         d.refobjid = g.id AND g.sub IN (0, d.refobjsubid) AND d.deptype <> 'n' UNION SELECT class, id, sub FROM goes \
         WHERE id = ANY ({roots}) OR sub <> 0 AND id IN (SELECT id FROM goes WHERE sub = 0)) SELECT g.id::int8, \
         pg_describe_object(g.class, g.id, g.sub) AS title, {removal} AS removal FROM (TABLE goes EXCEPT TABLE parts) g \
         WHERE NOT (g.class = 'pg_class'::regclass AND {} AND NOT {READS_OTHER_TABLES}) ORDER BY 2",
        dependency_closure_cte(roots, TO_OWNER),
        object_editor::is_translated_view_sql("g.id")
    )
}

async fn dependents_error(
    session: &mut PgSession,
    spec: &JobSpec,
    roots: &str,
    dependents: &[&CascadedObject],
) -> Result<Error> {
    let titles: Vec<String> = dependents
        .iter()
        .map(|object| object.title.clone())
        .collect();
    let what = format!(
        "cannot drop the job's tables and objects, because objects outside the job depend on \
         them: {}",
        format_name_list(&titles)
    );
    let mut error = Error::permanent(Code::TargetNotEmpty, what);
    if !spec.include.is_empty() || !spec.exclude.is_empty() {
        let together = format!(
            "{} SELECT DISTINCT CASE WHEN n.nspname = current_schema() THEN '' ELSE n.nspname || '.' END || c.relname \
             FROM goes g JOIN pg_class c ON g.class = 'pg_class'::regclass AND c.oid = g.id AND c.relkind IN ('r', 'p') \
             JOIN pg_namespace n ON n.oid = c.relnamespace ORDER BY 1",
            dependency_closure_cte(roots, TO_TABLES)
        );
        let together = query_first_column(session, &together).await?.join(",");
        let together = schema_drift_and_failures::recopy_remedy(&together, spec, false);
        let steps = [
            format!("-- if the dependent objects were also copied from the source, run {together}"),
            "-- or copy the whole database with --target-mode recreate".to_owned(),
        ];
        error
            .failure
            .add_remedies(steps.map(|step| Remedy::new(StepKind::RecreateTables, step)));
    }
    let fixes = &mut error.failure.fixes;
    let removals = dependents.iter().map(|object| object.removal.as_deref());
    fixes.push(match removals.collect::<Option<Vec<&str>>>() {
        Some(all) => format!(
            "-- if the dependent objects are not needed, run on the target: {}",
            all.join("; ")
        ),
        None => "-- drop the dependent objects on the target if they are not needed, or copy to \
             another database or schema"
            .to_owned(),
    });
    Ok(error)
}
