//! Reads a database's non-table schema objects with their DDL. On the source, these are the objects
//! to migrate; on the target, the objects that already exist.

use std::collections::{BTreeMap, BTreeSet};

use common::job::JobSpec;
use common::limits;
use common::schema::{ObjectStage, SchemaObject};
use serde::Deserialize;

use super::inspect_sql::{SCHEMAS, ask, own};
use super::inspect_tables::Catalogued;
use super::objects_after;
use super::objects_operators::{self, OF_OTHERS};
use super::objects_sql::{self, PLAIN, Query};
use super::quote::text;
use super::sequences::READABLE;
use super::session::Session;
use super::wanting::{self, Wanting};
use crate::connector::Result;

/// Maximum number of object names that a note lists per kind.
const NAMES_SHOWN_MAX: i64 = 10;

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
pub struct Dependent {
    pub object: SchemaObject,
    /// OID of the table or view to which the object belongs.
    relation: Option<u32>,
    /// The object's own OID, if it is a view.
    own: Option<u32>,
    /// For a view, the OIDs of the relations that it reads.
    needs: Vec<u32>,
    /// The object's OID, which reflects creation order, or 0 if the query does not return it.
    at: u32,
}

impl Dependent {
    /// Returns the OID under which the object appears in `pg_depend`, or 0 if unknown.
    pub fn number(&self) -> u32 {
        self.own.unwrap_or(self.at)
    }
}

#[derive(Debug, Deserialize)]
struct SequenceRow {
    name: String,
    relation: Option<u32>,
    identity: bool,
}

#[derive(Debug, Deserialize)]
struct ValueRow {
    last_value: i64,
    is_called: bool,
}

#[derive(Debug, Deserialize)]
struct NoteRow {
    kind: String,
    count: u64,
    names: String,
}

/// Reads all non-table objects in approximate dependency order. Retries during creation resolve the
/// remaining dependencies.
pub async fn read(session: &mut Session) -> Result<Vec<Dependent>> {
    let mut found = Vec::new();
    let mut groups = objects_sql::before_tables();
    if let Some(made) = groups.last_mut() {
        made.push(Query::of("pg_operator", objects_operators::operators()));
        made.push(Query::of("pg_cast", objects_operators::casts()));
    }
    let after_data = objects_after::after_data();
    let there = which_are_there(session, groups.iter().flatten().chain(&after_data)).await?;
    let is_due = |query: &&Query| there.contains(query.if_any.as_str());
    for group in &groups {
        let mut made = Vec::new();
        for query in group.iter().filter(is_due) {
            read_into(&mut made, session, &query.sql, ObjectStage::BeforeTables).await?;
        }
        made.sort_by_key(|found| found.at);
        found.append(&mut made);
    }
    values(&mut found, session).await?;
    for query in after_data.iter().filter(is_due) {
        read_into(&mut found, session, &query.sql, ObjectStage::AfterData).await?;
    }
    Ok(found)
}

/// Evaluates the [`Query::if_any`] of all queries in one statement, and returns those that match a
/// row.
async fn which_are_there<'a>(
    session: &mut Session,
    queries: impl Iterator<Item = &'a Query>,
) -> Result<BTreeSet<&'a str>> {
    let asked = BTreeSet::from_iter(queries.map(|query| query.if_any.as_str()));
    let each = { asked.iter() }.map(|rows| format!("EXISTS (SELECT FROM pg_catalog.{rows})::text"));
    let sql = format!("SELECT {}", Vec::from_iter(each).join(", "));
    let answer = session
        .rows_within(&sql, limits::CATALOG_DEADLINE_MS)
        .await?;
    let said = asked.into_iter().zip(answer.into_iter().flatten());
    let there = said.filter(|(_, said)| said.as_deref() == Some("true"));
    Ok(there.map(|(rows, _)| rows).collect())
}

/// Reads enum types and sequence values, which change without a row event, in the same format as
/// during inspection.
pub async fn current(session: &mut Session) -> Result<Vec<SchemaObject>> {
    let mut found = Vec::new();
    let enums = objects_sql::enums();
    read_into(&mut found, session, &enums, ObjectStage::BeforeTables).await?;
    values(&mut found, session).await?;
    Ok(found.into_iter().map(|found| found.object).collect())
}

async fn read_into(
    found: &mut Vec<Dependent>,
    session: &mut Session,
    sql: &str,
    stage: ObjectStage,
) -> Result<()> {
    let rows: Vec<ObjectRow> = ask(session, sql).await?;
    found.extend(rows.into_iter().map(|row| Dependent {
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
        own: row.own,
        needs: row.needs.unwrap_or_default(),
        at: row.at.unwrap_or(0),
    }));
    Ok(())
}

/// Appends the value of every readable sequence to `found`, including the sequences of identity
/// columns.
async fn values(found: &mut Vec<Dependent>, session: &mut Session) -> Result<()> {
    let sql = format!(
        "SELECT c.oid::regclass::text AS name, d.refobjid::int8 AS relation, coalesce(d.deptype = \
         'i', false) AS identity FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
         LEFT JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.objid = c.oid AND \
         d.refclassid = 'pg_class'::regclass AND d.refobjsubid > 0 AND d.deptype IN ('a', 'i') \
         WHERE c.relkind = 'S' AND {SCHEMAS} AND {} AND {READABLE} ORDER BY c.oid",
        own("pg_class", "c.oid")
    );
    let sequences: Vec<SequenceRow> = ask(session, &sql).await?;
    for some in sequences.chunks(100) {
        let each = some.iter().enumerate();
        let each = each.map(|(at, sequence)| {
            let name = &sequence.name;
            format!("SELECT {at} AS at, last_value, is_called FROM {name}")
        });
        let union: Vec<String> = each.collect();
        let sql = format!("{} ORDER BY at", union.join(" UNION ALL "));
        let rows: Vec<ValueRow> = ask(session, &sql).await?;
        let both = some.iter().zip(rows);
        found.extend(both.map(|(sequence, value)| value_of(sequence, &value)));
    }
    Ok(())
}

fn value_of(sequence: &SequenceRow, value: &ValueRow) -> Dependent {
    let name = text(&sequence.name);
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
    Dependent {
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
        own: None,
        needs: Vec::new(),
        at: 0,
    }
}

/// Sets [`SchemaObject::needs`] of each object to the names of the tables and views on which it
/// depends.
pub async fn name_needs(
    session: &mut Session,
    found: &mut [Dependent],
    tables: &[Catalogued],
) -> Result<()> {
    let further = wanting::tables(session).await?;
    let views = found
        .iter()
        .filter_map(|item| Some((item.own?, item.object.name.clone())));
    let tables = tables.iter().map(|one| (one.oid, one.table.full_name()));
    let names: BTreeMap<u32, String> = views.chain(tables).collect();
    for item in found {
        let further = further.get(&item.number()).into_iter().flatten();
        let needed = item.relation.iter().chain(further);
        item.object.needs = needed.filter_map(|oid| names.get(oid).cloned()).collect();
    }
    Ok(())
}

/// Removes the objects that depend on excluded tables, directly or through views, with a note for
/// each. Objects with other unmigrated dependencies (`wanting`) become optional, because the target
/// may already have those dependencies.
pub fn without(
    found: Vec<Dependent>,
    left_out: &[u32],
    wanting: &Wanting,
    notes: &mut Vec<String>,
) -> Vec<SchemaObject> {
    let mut gone: BTreeSet<u32> = left_out.iter().copied().collect();
    let touches = |item: &Dependent, gone: &BTreeSet<u32>| {
        let mut relations = item.relation.iter().chain(&item.needs);
        relations.any(|oid| gone.contains(oid))
    };
    // A view may read a view that comes later in the list.
    loop {
        let views = found.iter().filter(|item| touches(item, &gone));
        let more: Vec<u32> = views
            .filter_map(|item| item.own)
            .filter(|oid| !gone.contains(oid))
            .collect();
        if more.is_empty() {
            break;
        }
        gone.extend(more);
    }
    let mut kept = Vec::with_capacity(found.len());
    for mut item in found {
        let (kind, name) = (&item.object.kind, &item.object.name);
        if touches(&item, &gone) {
            notes.push(format!(
                "{kind} {name} is not migrated: it depends on a table that is not copied"
            ));
            continue;
        }
        let mut numbers = [Some(item.at), item.own, item.relation].into_iter();
        if let Some(needs) = numbers.find_map(|oid| wanting.get(&oid?)) {
            notes.push(format!(
                "{kind} {name} depends on {needs}, which is not migrated: the object is \
                 created only if the dependency already exists on the target"
            ));
            item.object.optional = true;
        }
        kept.push(item.object);
    }
    kept
}

/// Adds one note for each kind of object that exists on the source but is not migrated.
pub async fn not_carried(
    session: &mut Session,
    spec: &JobSpec,
    notes: &mut Vec<String>,
) -> Result<()> {
    let kinds: Vec<NoteRow> = ask(session, &kinds_not_carried()).await?;
    for NoteRow { kind, count, names } in kinds {
        let more = match u64::try_from(NAMES_SHOWN_MAX) {
            Ok(shown) if count > shown => format!(" and {} more", count - shown),
            _ => String::new(),
        };
        notes.push(format!("not migrated: {kind} {names}{more}"));
    }
    notes.extend(rows_of_extensions(session).await?);
    let objects = session
        .cell("SELECT count(*)::text FROM pg_largeobject_metadata")
        .await?;
    if let Some(count) = objects.filter(|count| count != "0") {
        let what = if spec.target.is_archive() {
            "not in the backup, which stores only the columns that hold their OIDs"
        } else if spec.large_objects {
            "copied separately from the tables: CDC does not include them"
        } else {
            "not copied without --large-objects: only the columns that hold their OIDs are \
             copied"
        };
        notes.push(format!("{count} large objects are {what}"));
    }
    let roles = "SELECT string_agg(DISTINCT quote_ident(r.rolname), ', ') FROM pg_policy p JOIN \
                 pg_roles r ON r.oid = ANY (p.polroles)";
    let roles = session.cell(roles).await?;
    if let Some(roles) = roles.filter(|_| !spec.grants) {
        notes.push(format!(
            "row-level security policies refer to roles that must exist on the target: {roles}"
        ));
    }
    let rights = if spec.grants {
        "owners, default privileges, privileges on types"
    } else {
        "roles, owners, privileges"
    };
    notes.push(format!(
        "{rights}, security labels, tablespaces, and the database's comment and settings are \
         not migrated: the target user owns all created objects"
    ));
    Ok(())
}

/// Returns a note about user data in extension configuration tables, such as PostGIS reference
/// systems or pg_cron jobs. Those rows are not copied, because the extension is newly created on
/// the target.
async fn rows_of_extensions(session: &mut Session) -> Result<Option<String>> {
    let kept = "SELECT x.extname::text, k.id::regclass::text, k.condition FROM pg_extension x CROSS JOIN LATERAL \
                unnest(x.extconfig, x.extcondition) AS k(id, condition) JOIN pg_class c ON c.oid = k.id AND \
                c.relkind IN ('r', 'p') ORDER BY 1, 2";
    let mut found = Vec::new();
    for row in session.rows(kept).await? {
        let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
        let (extension, table) = (cell(0), cell(1));
        let any = format!("SELECT EXISTS (SELECT FROM {table} {})::text", cell(2));
        let any = match session.cell(&any).await {
            // Assume that an unreadable table contains rows.
            Err(_) if session.is_alive() => true,
            any => any?.as_deref() == Some("true"),
        };
        if any {
            found.push(format!("{table} (extension {extension})"));
        }
    }
    let found = found.join(", ");
    Ok((!found.is_empty())
        .then(|| format!("not migrated: user data in extension configuration tables: {found}")))
}

fn kinds_not_carried() -> String {
    let scoped = |kind: &str, class: &str, prefix: &str, rest: &str| {
        let own = own(class, "x.oid");
        format!(
            "SELECT '{kind}' AS kind, x.{prefix}name::text AS name FROM {class} x JOIN \
             pg_namespace n ON n.oid = x.{prefix}namespace WHERE {SCHEMAS} AND {own}{rest}"
        )
    };
    let aggregate = format!(
        " AND x.prokind = 'a' AND NOT EXISTS (SELECT FROM pg_aggregate g, pg_proc p WHERE \
         g.aggfnoid = x.oid AND p.oid = x.oid AND {PLAIN})"
    );
    let range = " AND x.typtype = 'r' AND EXISTS (SELECT FROM pg_range r WHERE r.rngtypid = x.oid \
                 AND r.rngcanonical <> 0)";
    let base = " AND x.typtype = 'b' AND x.typelem = 0";
    let mut queries = vec![
        scoped("foreign table", "pg_class", "rel", " AND x.relkind = 'f'"),
        scoped("base type", "pg_type", "typ", base),
        scoped(
            "range type with a canonical function",
            "pg_type",
            "typ",
            range,
        ),
        scoped("aggregate", "pg_proc", "pro", &aggregate),
        scoped("operator class", "pg_opclass", "opc", ""),
        scoped("operator family", "pg_opfamily", "opf", ""),
        scoped("conversion", "pg_conversion", "con", ""),
        scoped("text search parser", "pg_ts_parser", "prs", ""),
        scoped("text search template", "pg_ts_template", "tmpl", ""),
    ];
    queries.extend(global_kinds());
    format!(
        "SELECT kind, count(*) AS count, (array_to_string((array_agg(name ORDER BY name))\
         [1:{NAMES_SHOWN_MAX}], ', ')) AS names FROM ({}) AS things(kind, name) GROUP BY kind \
         ORDER BY kind",
        queries.join(" UNION ALL ")
    )
}

/// Returns the queries for unmigrated object kinds that do not belong to a schema.
fn global_kinds() -> Vec<String> {
    let global = |kind: &str, class: &str, name: &str, rest: &str| {
        let own = own(class, "x.oid");
        format!(
            "SELECT '{kind}', {name} FROM {class} x WHERE x.oid >= 16384 AND {own}{rest} AND NOT EXISTS \
             (SELECT FROM pg_depend i WHERE i.classid = '{class}'::regclass AND i.objid = x.oid \
             AND i.deptype = 'i')"
        )
    };
    vec![
        global(
            "cast",
            "pg_cast",
            "format('(%s AS %s)', format_type(x.castsource, NULL), format_type(x.casttarget, NULL))",
            &format!(" AND ({OF_OTHERS})"),
        ),
        global("language", "pg_language", "x.lanname::text", ""),
        global(
            "foreign data wrapper",
            "pg_foreign_data_wrapper",
            "x.fdwname::text",
            "",
        ),
        global("foreign server", "pg_foreign_server", "x.srvname::text", ""),
        global(
            "publication",
            "pg_publication",
            "x.pubname::text",
            // Exclude Sterna's own publications.
            " AND x.pubname !~ '^sterna_[0-9a-f]{32}$'",
        ),
        global(
            "subscription",
            "pg_subscription",
            "x.subname::text",
            " AND x.subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())",
        ),
        global("event trigger", "pg_event_trigger", "x.evtname::text", ""),
        global("access method", "pg_am", "x.amname::text", ""),
        global(
            "transform",
            "pg_transform",
            "format_type(x.trftype, NULL)",
            "",
        ),
    ]
}
