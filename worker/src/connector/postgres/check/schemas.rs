//! Whether the job's user may make things in the schemas that they go to. Others don't count: since PostgreSQL 15
//! few users may make anything in `public`.

use std::collections::{BTreeMap, BTreeSet};

use common::check::Check;
use common::code::Code;
use common::schema::SchemaObject;

use super::super::define::objects::{key, there};
use super::super::quote::{ident, qualified, text};
use super::ask::Asker;
use crate::connector::Result;
use crate::connector::answers::{listed, with_fixes};

const NAME: &str = "privileges";
/// A name nobody has: what is made under it never outlives its transaction.
const PROBE: &str = "sterna_check_probe";
/// Kinds of objects whose names begin with their schema's, unless that is the default one.
const IN_SCHEMAS: [&str; 8] = [
    "type",
    "domain",
    "sequence",
    "function",
    "procedure",
    "aggregate",
    "view",
    "materialized view",
];

pub async fn privileges(ask: &mut Asker<'_>) -> Result<Check> {
    if !ask.request.writes() || ask.session.facts.in_recovery {
        return Ok(ask.passed(NAME, "the job creates nothing on the target"));
    }
    let sql = "SELECT nspname::text, (has_schema_privilege(oid, 'CREATE') AND has_schema_privilege(oid, \
               'USAGE'))::text FROM pg_catalog.pg_namespace";
    let rows = ask.texts(sql).await?.into_iter();
    let is_open: BTreeMap<String, bool> =
        rows.map(|row| (row[0].clone(), row[1] == "true")).collect();
    let mut wanted = of_tables(ask).await?;
    wanted.extend(closed_to_objects(ask, &is_open).await?);
    // One stands for all that are open, and one for all that aren't there.
    let first = |state| wanted.iter().find(|one| is_open.get(*one) == state);
    let closed = wanted
        .iter()
        .filter(|one| is_open.get(*one) == Some(&false));
    let user = ident(&ask.host.link.user);
    let (mut found, mut fixes) = (Vec::new(), Vec::new());
    for schema in closed.chain(first(Some(&true))).chain(first(None)) {
        let (make, right) = if is_open.contains_key(schema) {
            let make = format!("CREATE TABLE {} (x int)", qualified(schema, PROBE));
            (make, format!("CREATE, USAGE ON SCHEMA {}", ident(schema)))
        } else {
            let right = format!("CREATE ON DATABASE {}", ident(&ask.host.database));
            (format!("CREATE SCHEMA {}", ident(schema)), right)
        };
        if let Some(why) = refusal(ask, &make).await? {
            found.push(why);
            fixes.push(format!("GRANT {right} TO {user}"));
        }
    }
    if !found.is_empty() {
        let check = ask.failed(NAME, Code::Privileges, listed(&found));
        let check = check.means("the job must create tables or other objects in these schemas");
        return Ok(with_fixes(check, fixes));
    }
    let found = match listed(&Vec::from_iter(wanted)) {
        none if none.is_empty() => "the job creates no tables on the target".to_owned(),
        some => format!("tables can be created in schema {some} (tested and rolled back)"),
    };
    Ok(ask.passed(NAME, found))
}

/// What the server says against a statement, for want of a right. It is rolled back.
async fn refusal(ask: &mut Asker<'_>, make: &str) -> Result<Option<String>> {
    // A default of reading only is another check's to tell.
    ask.session.run("BEGIN READ WRITE").await?;
    let made = ask.session.run(make).await;
    ask.session.run("ROLLBACK").await?;
    match made {
        Ok(_) => Ok(None),
        Err(failed) if failed.error.failure.code == Code::Privileges => {
            Ok(Some(failed.error.failure.what))
        }
        Err(failed) => Err(failed.into()),
    }
}

/// The schemas of the tables that are made; the default one too where it isn't known what goes there.
async fn of_tables(ask: &mut Asker<'_>) -> Result<BTreeSet<String>> {
    let (request, host) = (ask.request, ask.host);
    let mut filled = BTreeSet::new();
    if request.fills() {
        let sql = "SELECT n.nspname::text, c.relname::text FROM pg_catalog.pg_class c JOIN \
                   pg_catalog.pg_namespace n ON n.oid = c.relnamespace WHERE c.relkind IN ('r', 'p', 'f')";
        filled.extend(ask.texts(sql).await?);
    }
    let places = request.tables.iter().map(|table| {
        let schema = host.schema_of(table.schema.as_deref());
        vec![schema.to_owned(), table.name.clone()]
    });
    let made = places.filter(|place| !filled.contains(place));
    let mut schemas: BTreeSet<String> = made.map(|place| place[0].clone()).collect();
    if request.tables.is_empty() {
        schemas.insert(host.schema.clone());
    }
    Ok(schemas)
}

/// Closed schemas that lack one of the job's objects. Some are made after the rows: it would show only then.
async fn closed_to_objects(
    ask: &mut Asker<'_>,
    is_open: &BTreeMap<String, bool>,
) -> Result<Vec<String>> {
    let is_placed = |one: &&SchemaObject| !one.optional && IN_SCHEMAS.contains(&one.kind.as_str());
    let objects: Vec<&SchemaObject> = ask.request.objects.iter().filter(is_placed).collect();
    let names: Vec<String> = objects.iter().map(|one| text(&one.name)).collect();
    let sql = format!(
        "SELECT CASE cardinality(p) WHEN 1 THEN {} ELSE p[1] END FROM unnest(ARRAY[{}]::text[]) WITH ORDINALITY \
         AS o (name, at), pg_catalog.parse_ident(name, false) p ORDER BY at",
        text(&ask.host.schema),
        names.join(", ")
    );
    let schemas = ask.texts(&sql).await?.into_iter().flatten();
    let mut closed: Vec<_> = objects.into_iter().zip(schemas).collect();
    closed.retain(|(_, schema)| is_open.get(schema) == Some(&false));
    if !closed.is_empty() {
        let there = there(&mut ask.session, &ask.request.objects).await?;
        closed.retain(|(object, _)| !there.contains_key(&key(object)));
    }
    Ok(closed.into_iter().map(|(_, schema)| schema).collect())
}
