//! Inspects a source or target database: verifies that it can serve in that role, and reads its
//! tables and other objects from the system catalogs. Inspection changes nothing.

use std::collections::BTreeSet;

use common::code::Code;
use common::job::JobSpec;
use common::naming;
use common::schema::{EndpointFacts, Engine, TableSchema};

use super::evidence;
use super::inspect_tables::{self, Catalogued};
use super::objects;
use super::quote::{ident, text};
use super::sequences;
use super::session::{Duty, Host, Session};
use super::unlogged;
use super::wanting::{self, Wanting};
use crate::connector::{Error, Inspection, Result, Role, listed};

/// Oldest supported server version, as `server_version_num`.
const VERSION_MIN: u32 = 140_000;
/// Maximum number of concurrent load transactions. More would rarely help, because the disks are
/// the limit.
const WRITERS_MAX: u32 = 32;
/// Number of connections and prepared transactions reserved for other applications.
const SPARE: u32 = 5;

/// Reads the server's properties, tables and schema objects for planning. Implements
/// `Connector::inspect`.
pub async fn inspect(host: &Host, role: Role, spec: &JobSpec) -> Result<Inspection> {
    let mut session = host.open(role, Duty::Read).await?;
    session.search_path(&[&host.schema]).await?;
    if session.facts.version_num < VERSION_MIN {
        let what = format!(
            "{}: PostgreSQL {} is not supported; version 14 or newer is required",
            host.name, session.facts.version
        );
        return Err(Error::permanent(Code::NotBuilt, what));
    }
    match role {
        Role::Source => source(&mut session, host, spec).await,
        Role::Target => target(&mut session, host).await,
    }
}

fn facts(session: &Session, writers_max: u32) -> EndpointFacts {
    EndpointFacts {
        archive: None,
        folds_names: false,
        engine: Engine::Postgres,
        version: session.facts.version.clone(),
        durable_prepare: session.facts.max_prepared_transactions > 0,
        writers_max,
        schema: None,
    }
}

async fn source(session: &mut Session, host: &Host, spec: &JobSpec) -> Result<Inspection> {
    // A missing `public` schema is normal: many databases drop it and use other schemas.
    if host.schema != "public" {
        check_schema(session, host).await?;
    }
    // Take the write detection marker before reading anything else.
    let mark = evidence::mark(session).await?;
    let mut notes = Vec::new();
    let same_engine = spec.target.engine() == Some(Engine::Postgres);
    let mut found = inspect_tables::tables(session, &host.schema, !same_engine, &mut notes).await?;
    match same_engine {
        true => naming::refuse_moves(spec, Engine::Postgres).map_err(Error::refused)?,
        false if spec.large_objects => {
            let what =
                "large objects can be copied only to a PostgreSQL target";
            let mut error = Error::permanent(Code::Usage, what);
            let fix = "remove --large-objects (large_objects in the job file)";
            error.failure.fixes.push(fix.to_owned());
            return Err(error);
        }
        false => {}
    }
    let mut left_out = left_out(spec, &found);
    if session.facts.in_recovery {
        unlogged::leave_out(&mut found, &mut left_out, spec, same_engine)?;
    }
    admit_unreadable(session, &found, &left_out, same_engine, &mut notes).await?;
    let mut all = objects::read(session).await?;
    if spec.target.is_archive() {
        objects::name_needs(session, &mut all, &found).await?;
    }
    let wanting = if same_engine {
        wanting::read(session, &left_out).await?
    } else {
        Wanting::new()
    };
    let objects = objects::without(all, &left_out, &wanting, &mut notes);
    for found in &found {
        if let Some(needs) = wanting.get(&found.oid) {
            let table = found.table.full_name();
            notes.push(format!(
                "table {table} depends on {needs}, which is not migrated: create the \
                 dependency on the target, or exclude the table with -x"
            ));
        }
    }
    objects::not_carried(session, spec, &mut notes).await?;
    Ok(Inspection {
        facts: facts(session, WRITERS_MAX),
        tables: found.into_iter().map(|found| found.table).collect(),
        mark,
        objects,
        notes,
    })
}

/// Fails if the job needs the value of a sequence that the user cannot read. If `carried` is set,
/// meaning that standalone sequences are migrated, adds a note about the other unreadable
/// sequences.
async fn admit_unreadable(
    session: &mut Session,
    found: &[Catalogued],
    left_out: &[u32],
    carried: bool,
    notes: &mut Vec<String>,
) -> Result<()> {
    let mut chosen: BTreeSet<u32> = found.iter().map(|found| found.oid).collect();
    left_out.iter().for_each(|oid| _ = chosen.remove(oid));
    let unreadable = sequences::unreadable(session).await?.into_iter();
    let (absent, denied): (Vec<_>, _) = unreadable.partition(|one| one.is_absent);
    for sequence in absent.iter().filter(|one| one.is_needed(&chosen, carried)) {
        let name = &sequence.name;
        notes.push(format!(
            "not migrated: value of unlogged sequence {name}, which is not available on a \
             standby"
        ));
    }
    let (needed, others): (Vec<_>, _) = denied
        .into_iter()
        .partition(|one| one.is_needed(&chosen, carried));
    if carried && !others.is_empty() {
        let names: Vec<String> = others.into_iter().map(|one| one.name).collect();
        notes.push(format!(
            "not migrated: value of sequence {}, which the user cannot read and no table of \
             the job uses",
            listed(&names)
        ));
    }
    sequences::refuse(&needed)
}

/// Fails if the default schema does not exist, so that a misspelled name is not mistaken for an
/// empty database.
async fn check_schema(session: &mut Session, host: &Host) -> Result<()> {
    let name = text(&host.schema);
    let there = format!("SELECT nspname::text FROM pg_catalog.pg_namespace WHERE nspname = {name}");
    match session.cell(&there).await? {
        Some(_) => Ok(()),
        None => {
            let what = format!("{} has no schema {}", host.name, host.schema);
            let mut error = Error::permanent(Code::NoSuchDatabase, what);
            let fix = "select an existing schema by adding ?schema=NAME to the URL";
            error.failure.fixes.push(fix.to_owned());
            Err(error)
        }
    }
}

/// Returns the OIDs of the tables that the job does not select.
fn left_out(spec: &JobSpec, found: &[Catalogued]) -> Vec<u32> {
    let chosen = spec.choose(Engine::Postgres, found.iter().map(|found| &found.table));
    let left = { found.iter() }.filter(|found| !chosen.contains(&found.table.full_name()));
    left.map(|found| found.oid).collect()
}

async fn target(session: &mut Session, host: &Host) -> Result<Inspection> {
    let mut notes = Vec::new();
    check_writable(session, host).await?;
    let max_prepared = session.facts.max_prepared_transactions;
    let connections = "SELECT setting FROM pg_settings WHERE name = 'max_connections'";
    let connections = session.cell(connections).await?;
    let connections: u32 = connections.and_then(|c| c.parse().ok()).unwrap_or(100);
    let mut writers_max = WRITERS_MAX.min(connections.saturating_sub(SPARE) / 2);
    match max_prepared {
        0 => notes.push(
            "the target has max_prepared_transactions = 0: a partition is copied again if its \
             worker fails before the commit. To enable two-phase commit, run ALTER SYSTEM SET \
             max_prepared_transactions = 64; then restart the server"
                .to_owned(),
        ),
        some => writers_max = writers_max.min(some.saturating_sub(SPARE).max(some / 2)),
    }
    Ok(Inspection {
        facts: facts(session, writers_max.max(1)),
        tables: there(session, &host.schema).await?,
        mark: None,
        objects: Vec::new(),
        notes,
    })
}

async fn check_writable(session: &mut Session, host: &Host) -> Result<()> {
    // This session was explicitly made read-only, so read the role or database default from
    // `reset_val`.
    let read_only = "SELECT reset_val FROM pg_settings WHERE name = \
                     'default_transaction_read_only'";
    let read_only = session.cell(read_only).await?;
    if session.facts.in_recovery || read_only.as_deref() == Some("on") {
        let what = if session.facts.in_recovery {
            format!("{}: the server is a standby and cannot be a target", host.name)
        } else {
            format!("{}: the target is read-only, because default_transaction_read_only is on", host.name)
        };
        return Err(Error::permanent(Code::TargetReadOnly, what));
    }
    let schema = text(&host.schema);
    let rights = format!(
        "SELECT has_database_privilege(current_database(), 'CREATE')::text, (SELECT \
         has_schema_privilege(oid, 'CREATE')::text FROM pg_namespace WHERE nspname = {schema}), \
         current_user::text"
    );
    let row = session.row(&rights).await?.unwrap_or_default();
    let cell = |at: usize| row.get(at).cloned().flatten();
    let (database, schema, user) = (cell(0), cell(1), cell(2).unwrap_or_default());
    let (what, fix) = match (database.as_deref(), schema.as_deref()) {
        // The metadata tables can be created. Preflight checks the schemas of the job's tables
        // separately.
        (_, Some("true")) | (Some("true"), _) => return Ok(()),
        (_, Some(_)) => (
            format!("role {user} lacks the privilege to create tables in schema {}", host.schema),
            format!(
                "GRANT CREATE, USAGE ON SCHEMA {} TO {}",
                ident(&host.schema),
                ident(&user)
            ),
        ),
        (_, None) => (
            format!(
                "schema {} does not exist, and role {user} lacks the privilege to create it",
                host.schema
            ),
            format!(
                "GRANT CREATE ON DATABASE {} TO {}",
                ident(&host.database),
                ident(&user)
            ),
        ),
    };
    let mut error = Error::permanent(Code::Privileges, what);
    error.failure.fixes.push(fix);
    Err(error)
}

/// Returns the definitions of the tables that exist on a target.
pub async fn there(session: &mut Session, default_schema: &str) -> Result<Vec<TableSchema>> {
    let mut notes = Vec::new();
    let found = inspect_tables::tables(session, default_schema, false, &mut notes).await?;
    Ok(found.into_iter().map(|found| found.table).collect())
}
