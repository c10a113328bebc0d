//! Reads a database's non-table schema objects with their DDL. On the source, these are the objects
//! to migrate; on the target, the objects that already exist.

mod database_wide_queries;
pub(super) mod hypertable_internals;
pub(super) mod missing_deps;
mod post_data_queries;
mod pre_data_queries;
mod server_extension_queries;

use std::collections::{BTreeMap, BTreeSet};

use common::base::limits;
use common::schema::inventory::Notes;
use common::schema::object_dependencies::unselected_table_item;
use common::schema::{ObjectStage, SchemaObject};
use common::spec::job::JobSpec;
use connector_base::Result;
use serde::Deserialize;

use self::missing_deps::MissingDependencies;
pub(crate) use self::post_data_queries::CREATE_POLICY;
use self::pre_data_queries::ObjectQuery;
use super::sequence_privileges::IS_READABLE;
use super::table_queries::{CatalogQueries, USER_SCHEMAS, not_in_extension, query_listed};
use super::tables::CatalogTable;
use crate::connection::quote::quote_literal;
use crate::connection::session::PgSession;

#[derive(Debug, Deserialize)]
struct ObjectRow {
    kind: String,
    name: String,
    relation: Option<u32>,
    own: Option<u32>,
    at: Option<u32>,
    needs: Option<Vec<u32>>,
    statements: Vec<String>,
    undo: Vec<String>,
}

/// A schema object with the OIDs of the relations on which it depends.
#[derive(Debug)]
pub(crate) struct CatalogObject {
    pub object: SchemaObject,
    /// OID of the table or view to which the object belongs.
    relation: Option<u32>,
    /// The object's own OID, if it is a view.
    view_oid: Option<u32>,
    /// For a view, the OIDs of the relations that it reads.
    reads: Vec<u32>,
    /// The object's OID, which reflects creation order, or 0 if the query does not return it.
    catalog_oid: u32,
}

impl CatalogObject {
    /// Returns the OID under which the object appears in `pg_depend`, or 0 if unknown.
    pub(crate) fn oid(&self) -> u32 {
        self.view_oid.unwrap_or(self.catalog_oid)
    }
}

#[derive(Debug, Deserialize)]
struct SequenceRow {
    name: String,
    relation: Option<u32>,
    identity: bool,
}

#[derive(Debug, Deserialize)]
struct SequenceStateRow {
    last_value: i64,
    is_called: bool,
    /// Set only if the server has no catalog that reports the cache size.
    cache_value: Option<i64>,
}

/// Reads all non-table objects in approximate dependency order. Retries during creation resolve the
/// remaining dependencies.
pub(crate) async fn read_objects(session: &mut PgSession) -> Result<Vec<CatalogObject>> {
    let mut found = Vec::new();
    let mut groups = pre_data_queries::pre_data_queries();
    if let Some(items) = groups.last_mut() {
        items.push(ObjectQuery::new(
            "pg_operator",
            pre_data_queries::operators_query(),
        ));
        items.push(ObjectQuery::new("pg_cast", pre_data_queries::casts_query()));
        items.extend(server_extension_queries::queries());
    }
    // These precede the dictionaries, configurations and other definitions.
    groups.insert(
        groups.len() - 3,
        server_extension_queries::text_search_queries(),
    );
    let mut after_data = database_wide_queries::foreign_data_queries();
    after_data.extend(post_data_queries::post_data_queries());
    after_data.push(ObjectQuery {
        precheck: "pg_extension WHERE extconfig IS NOT NULL".to_owned(),
        sql: super::extension_tables::objects_query(),
    });
    after_data.extend(database_wide_queries::final_queries());
    let matched = matching_prechecks(session, groups.iter().flatten().chain(&after_data)).await?;
    let is_due = |query: &&ObjectQuery| matched.contains(query.precheck.as_str());
    let mut due = Vec::from_iter(
        groups
            .iter()
            .flatten()
            .filter(is_due)
            .map(|query| query.sql.clone()),
    );
    due.push(sequences_query());
    due.extend(
        after_data
            .iter()
            .filter(is_due)
            .map(|query| query.sql.clone()),
    );
    let queries = &mut CatalogQueries::new(due);
    for group in &groups {
        let mut items = Vec::new();
        for _ in group.iter().filter(is_due) {
            read_into(&mut items, session, queries, ObjectStage::BeforeTables).await?;
        }
        items.sort_by_key(|found| found.catalog_oid);
        found.append(&mut items);
    }
    read_sequence_values(&mut found, session, queries).await?;
    for _ in after_data.iter().filter(is_due) {
        read_into(&mut found, session, queries, ObjectStage::AfterData).await?;
    }
    Ok(found)
}

/// Implements `ServerObjects::object_secrets`.
pub(crate) async fn read_secrets(session: &mut PgSession) -> Result<BTreeMap<String, String>> {
    let any = format!(
        "SELECT 1::text FROM {} LIMIT 1",
        database_wide_queries::READABLE_SUBSCRIPTIONS
    );
    let sql = database_wide_queries::secrets_query(session.scalar(&any).await?.is_some());
    let rows = session.rows(&sql).await?.into_iter();
    Ok(rows
        .filter_map(|row| row.first()?.clone().zip(row.get(1)?.clone()))
        .collect())
}

/// Evaluates the [`ObjectQuery::precheck`] of all queries in one statement, and returns those that
/// match a row.
async fn matching_prechecks<'a>(
    session: &mut PgSession,
    queries: impl Iterator<Item = &'a ObjectQuery>,
) -> Result<BTreeSet<&'a str>> {
    let prechecks = BTreeSet::from_iter(queries.map(|query| query.precheck.as_str()));
    let each =
        { prechecks.iter() }.map(|rows| format!("EXISTS (SELECT FROM pg_catalog.{rows})::text"));
    let sql = format!("SELECT {}", Vec::from_iter(each).join(", "));
    let answer = session
        .rows_within(&sql, limits::CATALOG_DEADLINE_MS)
        .await?;
    let result = prechecks.into_iter().zip(answer.into_iter().flatten());
    let matched = result.filter(|(_, result)| result.as_deref() == Some("true"));
    Ok(matched.map(|(rows, _)| rows).collect())
}

/// Reads enum types and sequence values, which change without a row event, in the same format as
/// during inspection.
pub(crate) async fn read_enums_and_sequences(session: &mut PgSession) -> Result<Vec<SchemaObject>> {
    let mut found = Vec::new();
    let queries = &mut CatalogQueries::new([pre_data_queries::enums_query(), sequences_query()]);
    read_into(&mut found, session, queries, ObjectStage::BeforeTables).await?;
    read_sequence_values(&mut found, session, queries).await?;
    Ok(found.into_iter().map(|found| found.object).collect())
}

async fn read_into(
    found: &mut Vec<CatalogObject>,
    session: &mut PgSession,
    queries: &mut CatalogQueries,
    stage: ObjectStage,
) -> Result<()> {
    let rows: Vec<ObjectRow> = queries.next_as(session).await?;
    found.extend(rows.into_iter().map(|row| CatalogObject {
        object: SchemaObject {
            kind: row.kind,
            name: row.name,
            stage,
            statements: row.statements,
            undo: row.undo,
            optional: false,
            needs: Vec::new(),
        },
        relation: row.relation,
        view_oid: row.own,
        reads: row.needs.unwrap_or_default(),
        catalog_oid: row.at.unwrap_or(0),
    }));
    Ok(())
}

fn sequences_query() -> String {
    format!(
        "SELECT c.oid::regclass::text AS name, d.refobjid::int8 AS relation, coalesce(d.deptype = \
         'i', false) AS identity FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
         LEFT JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.objid = c.oid AND \
         d.refclassid = 'pg_class'::regclass AND d.refobjsubid > 0 AND d.deptype IN ('a', 'i') \
         WHERE c.relkind = 'S' AND {USER_SCHEMAS} AND {} AND {IS_READABLE} ORDER BY c.oid",
        not_in_extension("pg_class", "c.oid")
    )
}

/// Appends the value of every readable sequence to `found`, including the sequences of identity
/// columns.
async fn read_sequence_values(
    found: &mut Vec<CatalogObject>,
    session: &mut PgSession,
    queries: &mut CatalogQueries,
) -> Result<()> {
    let sequences: Vec<SequenceRow> = queries.next_as(session).await?;
    for some in sequences.chunks(100) {
        let each = some.iter().enumerate();
        let each = each.map(|(at, sequence)| {
            let name = &sequence.name;
            format!("SELECT {at} AS at, * FROM {name}")
        });
        let union: Vec<String> = each.collect();
        let sql = format!("{} ORDER BY at", union.join(" UNION ALL "));
        let rows: Vec<SequenceStateRow> = query_listed(session, &sql).await?;
        for (sequence, state) in some.iter().zip(rows) {
            if let Some(size @ 2..) = state.cache_value {
                set_cache_size(found, &sequence.name, size);
            }
            found.push(sequence_value_object(sequence, &state));
        }
    }
    Ok(())
}

/// Replaces the default cache size in the definition of the sequence `name`.
fn set_cache_size(found: &mut [CatalogObject], name: &str, size: i64) {
    let sequence = found
        .iter_mut()
        .map(|item| &mut item.object)
        .find(|object| object.kind == "sequence" && object.name == name);
    if let Some(create) = sequence.and_then(|object| object.statements.first_mut())
        && let Some((before, after)) = create.rsplit_once(" CACHE 1")
    {
        *create = format!("{before} CACHE {size}{after}");
    }
}

fn sequence_value_object(sequence: &SequenceRow, value: &SequenceStateRow) -> CatalogObject {
    let name = quote_literal(&sequence.name);
    let set = format!("{}, {}", value.last_value, value.is_called);
    // A table created without native DDL may have a differently named sequence, which the index
    // task sets.
    let statement = if sequence.identity {
        format!(
            "SELECT pg_catalog.setval(s, {set}) FROM pg_catalog.to_regclass({name}) AS s WHERE s \
             IS NOT NULL"
        )
    } else {
        format!("SELECT pg_catalog.setval({name}, {set})")
    };
    CatalogObject {
        object: SchemaObject {
            kind: "value of sequence".to_owned(),
            name: sequence.name.clone(),
            stage: ObjectStage::AfterData,
            statements: vec![statement],
            undo: Vec::new(),
            optional: false,
            needs: Vec::new(),
        },
        // A non-identity sequence is created even if its table is excluded.
        relation: sequence.relation.filter(|_| sequence.identity),
        view_oid: None,
        reads: Vec::new(),
        catalog_oid: 0,
    }
}

/// Sets [`SchemaObject::needs`] of each object to the names of the tables and views on which it
/// depends.
pub(crate) async fn record_dependencies(
    session: &mut PgSession,
    found: &mut [CatalogObject],
    tables: &[CatalogTable],
) -> Result<()> {
    let further = missing_deps::table_dependencies(session).await?;
    let views = found
        .iter()
        .filter_map(|item| Some((item.view_oid?, item.object.name.clone())));
    let tables = tables
        .iter()
        .map(|entry| (entry.oid, entry.table.full_name()));
    let names: BTreeMap<u32, String> = views.chain(tables).collect();
    for item in found {
        let further = further.get(&item.oid()).into_iter().flatten();
        let needed = item.relation.iter().chain(further);
        item.object.needs = needed.filter_map(|oid| names.get(oid).cloned()).collect();
    }
    Ok(())
}

/// Removes the objects that depend on excluded tables, directly or through views, with a note for
/// each. Objects with other unmigrated dependencies (`missing`) become optional, because the target
/// may already have those dependencies.
pub(crate) fn filter_by_dependencies(
    found: Vec<CatalogObject>,
    excluded: &[u32],
    missing: &MissingDependencies,
    notes: &mut Notes,
) -> Vec<SchemaObject> {
    let mut omitted: BTreeSet<u32> = excluded.iter().copied().collect();
    let touches = |item: &CatalogObject, omitted: &BTreeSet<u32>| {
        let mut relations = item.relation.iter().chain(&item.reads);
        relations.any(|oid| omitted.contains(oid))
    };
    // A view may read a view that comes later in the list.
    loop {
        let views = found.iter().filter(|item| touches(item, &omitted));
        let more: Vec<u32> = views
            .filter_map(|item| item.view_oid)
            .filter(|oid| !omitted.contains(oid))
            .collect();
        if more.is_empty() {
            break;
        }
        omitted.extend(more);
    }
    let mut retained = Vec::with_capacity(found.len());
    for mut item in found {
        let (kind, name) = (&item.object.kind, &item.object.name);
        if touches(&item, &omitted) {
            notes.list(unselected_table_item(kind, name));
            continue;
        }
        let mut oids = [Some(item.catalog_oid), item.view_oid, item.relation].into_iter();
        if let Some(needs) = oids.find_map(|oid| missing.get(&oid?)) {
            notes.push(format!(
                "{kind} {name} depends on {needs}, which is not migrated: the object is \
                 created only if the dependency already exists on the target"
            ));
            item.object.optional = true;
        }
        retained.push(item.object);
    }
    retained
}

/// Adds the notes about roles for a job without `--grants`.
pub(crate) async fn add_role_notes(
    session: &mut PgSession,
    spec: &JobSpec,
    notes: &mut Notes,
) -> Result<()> {
    if spec.moves_server() && spec.loads_live_database() {
        // On the target, these would also stop Sterna's own writes and sessions.
        let sql = "SELECT string_agg('ALTER ' || s, '; ' ORDER BY s) FROM pg_database d, LATERAL (SELECT \
                   concat_ws(' IN ', 'ROLE ' || CASE WHEN setrole <> 0 THEN setrole::regrole::text WHEN \
                   setdatabase = 0 THEN 'ALL' END, CASE WHEN setdatabase <> 0 THEN format('DATABASE %I', \
                   d.datname) END) || ' SET ' || c FROM pg_db_role_setting, unnest(setconfig) c WHERE \
                   setdatabase IN (0, d.oid) AND c ~ '^default_transaction_read_only=' UNION ALL SELECT \
                   format('DATABASE %I CONNECTION LIMIT 0', d.datname) WHERE d.datconnlimit = 0) v(s) WHERE \
                   d.datname = current_database()";
        if let Some(statements) = session.scalar(sql).await? {
            notes.push(format!(
                "settings that stop writes or connections are not migrated; to keep them, run this on \
                 the target after the job has completed: {statements}"
            ));
        }
    }
    if spec.grants {
        return Ok(());
    }
    let sql = "SELECT string_agg(DISTINCT quote_ident(r.rolname), ', ') FROM pg_policy p JOIN \
               pg_roles r ON r.oid = ANY (p.polroles)";
    if let Some(roles) = session.scalar(sql).await? {
        notes.push(format!(
            "row-level security policies refer to roles that must exist on the target: {roles}"
        ));
    }
    if !spec.target.is_archive() {
        notes.push(super::inventory::PRIVILEGES_NOTE.to_owned());
    }
    Ok(())
}
