//! What a database holds besides its tables, with the statements that make it. Read at the source
//! to be carried, and at the target to know what is there.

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

/// Names of one kind that are shown.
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

/// An object with the relations it is about.
#[derive(Debug)]
pub struct Dependent {
    pub object: SchemaObject,
    /// The table or view it belongs to.
    relation: Option<u32>,
    /// The view it is.
    own: Option<u32>,
    /// What the view reads.
    needs: Vec<u32>,
    /// Its number in its catalogue, which grows with the time it was made; 0 = it isn't told.
    at: u32,
}

impl Dependent {
    /// What the server's list of dependencies knows it by; 0 = it isn't told.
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

/// All objects, in an order that mostly works; a few attempts find the rest of it.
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

/// The [`Query::if_any`] of those that may have an answer.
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

/// What changes without a row event, as [`read`] gives it: labels of enum types, values of sequences.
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

/// The value of every sequence that may be read, identity columns' too.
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
    // A table that isn't made as it was may have another sequence: the index task sets that one.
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
        // A sequence that isn't an identity's is made whether or not its table is.
        relation: sequence.relation.filter(|_| sequence.identity),
        own: None,
        needs: Vec::new(),
        at: 0,
    }
}

/// Tells each object which of `tables`, and which view, it [needs](SchemaObject::needs).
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

/// Takes out what is about tables that aren't copied, directly or through views, and says so.
/// What is `wanting` anything else is tried: the target may have that.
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

/// One line for each kind of thing that is there and isn't carried.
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

/// Some extensions keep rows for their user, as PostGIS its reference systems and pg_cron its jobs. At the target an
/// extension is made anew.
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
            // Nobody knows what isn't ours to read.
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

/// What belongs to no schema.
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
            // Ours.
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
