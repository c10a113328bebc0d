//! Inspects a source or target database: verifies that it can serve in that role, and reads its
//! tables and other objects from the system catalogs. Inspection changes nothing.

use std::collections::BTreeSet;

use common::base::error_code::{Code, Failure};
use common::plan::naming;
use common::schema::inventory::{Consequence, Item, Notes, Reason};
use common::schema::{
    EndpointFacts, Engine, ObjectStage, PartitionRole, SchemaObject, TableSchema,
    partition_definitions,
};
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Error, Inspection, Result, Role};

use super::objects;
use super::objects::hypertable_internals::omit_internals;
use super::objects::missing_deps::{self, MissingDependencies};
use super::tables::{self, CatalogTable};
use super::{sequence_privileges, standby_unlogged_tables};
use crate::connection::capacity;
use crate::connection::quote::{ident, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::read::source_write_detection;

/// Number of prepared transactions reserved for other applications.
const RESERVED_FOR_OTHERS: u32 = 5;

/// Reads the server's properties, tables and schema objects for planning. Implements
/// `CatalogReader::inspect`.
pub(crate) async fn inspect(host: &PgEndpoint, role: Role, spec: &JobSpec) -> Result<Inspection> {
    Ok(inspect_with_items(host, role, spec).await?.0)
}

/// Also returns the items that the inspection has left out.
pub(crate) async fn inspect_with_items(
    host: &PgEndpoint,
    role: Role,
    spec: &JobSpec,
) -> Result<(Inspection, Vec<Item>)> {
    if role == Role::Target {
        // Only a new session shows whether the database is read-only now.
        host.pool.close_idle();
    }
    let mut session = host.open(role, PgPurpose::Read).await?;
    session.set_search_path(&[&host.schema]).await?;
    session
        .server
        .version_num
        .ensure_supported(role, spec)
        .map_err(Error::refused)?;
    match role {
        Role::Source => inspect_source(&mut session, host, spec).await,
        Role::Target => Ok((inspect_target(&mut session, host).await?, Vec::new())),
    }
}

/// Reads only the table definitions of a source. Implements `CatalogReader::source_tables`.
pub(crate) async fn source_tables(host: &PgEndpoint, spec: &JobSpec) -> Result<Vec<TableSchema>> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    session.set_search_path(&[&host.schema]).await?;
    let other_engine = spec.target.engine() != Some(Engine::Postgres);
    let mut found = tables::read_tables(
        &mut session,
        &host.schema,
        other_engine,
        &mut Notes::default(),
    )
    .await?;
    if other_engine {
        merge_partitions(&mut found, &[], &mut Vec::new());
    }
    Ok(found.into_iter().map(|found| found.table).collect())
}

fn endpoint_facts(session: &PgSession, writers_max: u32) -> EndpointFacts {
    EndpointFacts {
        archive: None,
        folds_names: false,
        engine: Engine::Postgres,
        version: session.server.version.clone(),
        durable_prepare: session.server.max_prepared_transactions > 0,
        writers_max,
        has_unknown_encoding: session.server.server_encoding == "SQL_ASCII",
        schema: None,
    }
}

async fn inspect_source(
    session: &mut PgSession,
    host: &PgEndpoint,
    spec: &JobSpec,
) -> Result<(Inspection, Vec<Item>)> {
    // A missing `public` schema is normal: many databases drop it and use other schemas.
    if host.schema != "public" {
        check_schema(session, host).await?;
    }
    // Take the write detection marker before reading anything else.
    let marker = source_write_detection::read_write_marker(session).await?;
    let mut notes = Notes::default();
    let same_engine = spec.target.engine() == Some(Engine::Postgres);
    let mut found = tables::read_tables(session, &host.schema, !same_engine, &mut notes).await?;
    match same_engine {
        true => naming::check_schema_renames(spec, Engine::Postgres).map_err(Error::refused)?,
        false if spec.large_objects => {
            let what = "large objects can be copied only to a PostgreSQL target";
            let fix = "remove --large-objects (large_objects in the job file)";
            return Err(Error::refused(Failure::new(Code::Usage, what).fix(fix)));
        }
        false => {}
    }
    let mut excluded = excluded_table_oids(spec, &found);
    if session.server.in_recovery {
        standby_unlogged_tables::exclude_unlogged(
            &mut found,
            &mut excluded,
            spec,
            same_engine,
            &mut notes,
        )?;
    }
    check_unreadable_sequences(session, &found, &excluded, spec, &mut notes).await?;
    let mut all = objects::read_objects(session).await?;
    omit_internals(session, &mut all, &mut excluded, &mut notes).await?;
    if spec.target.is_archive() {
        objects::record_dependencies(session, &mut all, &found).await?;
    }
    let missing = if same_engine {
        missing_deps::find_missing_dependencies(session, &excluded).await?
    } else {
        MissingDependencies::new()
    };
    let mut objects = objects::filter_by_dependencies(all, &excluded, &missing, &mut notes);
    if !same_engine {
        objects.extend(merge_partitions(&mut found, &excluded, &mut notes));
    }
    for found in &found {
        if let Some(needs) = missing.get(&found.oid) {
            let table = found.table.full_name();
            notes.push(format!(
                "table {table} depends on {needs}, which is not migrated: create the \
                 dependency on the target, or exclude the table with -x"
            ));
        }
    }
    objects::add_role_notes(session, spec, &mut notes).await?;
    super::large_objects::add_notes(session, spec, &objects, &mut notes).await?;
    let writers_max = capacity::connections_max(session).await?;
    let inspection = Inspection {
        facts: endpoint_facts(session, writers_max),
        tables: found.into_iter().map(|found| found.table).collect(),
        mark: marker,
        objects,
        notes: notes.texts,
    };
    Ok((inspection, notes.items))
}

/// Moves the definitions of table partitions to their partitioned tables, and returns those that are
/// left behind as objects, which the plan lists among its omissions.
fn merge_partitions(
    found: &mut [CatalogTable],
    excluded: &[u32],
    notes: &mut Vec<String>,
) -> Vec<SchemaObject> {
    let is_excluded_root = |found: &CatalogTable| {
        found.table.member == Some(PartitionRole::Root) && excluded.contains(&found.oid)
    };
    let tables = found
        .iter_mut()
        .filter(|found| !is_excluded_root(found))
        .map(|found| &mut found.table);
    let omitted = partition_definitions::merge_into_roots(Engine::Postgres, tables.collect());
    notes.extend(omitted.iter().map(|omission| omission.reason.clone()));
    let objects = omitted.into_iter().map(|omission| SchemaObject {
        kind: omission.kind,
        name: omission.name,
        stage: ObjectStage::AfterData,
        statements: vec![omission.definition],
        undo: Vec::new(),
        optional: true,
        needs: Vec::new(),
    });
    objects.collect()
}

/// Fails if the job needs the value of a sequence that the user cannot read. If standalone sequences
/// are migrated, adds a note about the other unreadable ones.
async fn check_unreadable_sequences(
    session: &mut PgSession,
    found: &[CatalogTable],
    excluded: &[u32],
    spec: &JobSpec,
    notes: &mut Notes,
) -> Result<()> {
    let mut chosen: BTreeSet<u32> = found.iter().map(|found| found.oid).collect();
    excluded.iter().for_each(|oid| _ = chosen.remove(oid));
    let unreadable = sequence_privileges::find_unreadable(session)
        .await?
        .into_iter();
    let (absent, denied): (Vec<_>, _) = unreadable.partition(|item| item.is_absent);
    for sequence in absent.iter().filter(|item| item.is_needed(&chosen, spec)) {
        let name = &sequence.name;
        notes.list(
            Item::omitted(
                "value of sequence",
                name,
                Reason::Invalid,
                Consequence::Behavior,
            )
            .with_note(format!(
                "not migrated: value of unlogged sequence {name}, which is not available on a \
             standby"
            )),
        );
    }
    let (needed, others): (Vec<_>, _) = denied
        .into_iter()
        .partition(|item| item.is_needed(&chosen, spec));
    if spec.target.engine() == Some(Engine::Postgres) && !others.is_empty() {
        let names: Vec<String> = others.into_iter().map(|item| item.name).collect();
        let note = format!(
            "not migrated: value of sequence {}, which the user cannot read and no table of \
             the job uses",
            format_name_list(&names)
        );
        for name in &names {
            let item = Item::omitted(
                "value of sequence",
                name,
                Reason::MissingPrivilege,
                Consequence::Behavior,
            );
            notes.list(item.with_note(&note));
        }
    }
    sequence_privileges::require_readable(&needed)
}

/// Fails if the default schema does not exist, so that a misspelled name is not mistaken for an
/// empty database.
async fn check_schema(session: &mut PgSession, host: &PgEndpoint) -> Result<()> {
    let name = quote_literal(&host.schema);
    let sql = format!("SELECT nspname::text FROM pg_catalog.pg_namespace WHERE nspname = {name}");
    match session.scalar(&sql).await? {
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
fn excluded_table_oids(spec: &JobSpec, found: &[CatalogTable]) -> Vec<u32> {
    let chosen = spec.choose(Engine::Postgres, found.iter().map(|found| &found.table));
    let left = { found.iter() }.filter(|found| !chosen.contains(&found.table.full_name()));
    left.map(|found| found.oid).collect()
}

async fn inspect_target(session: &mut PgSession, host: &PgEndpoint) -> Result<Inspection> {
    check_writable(session, host).await?;
    let mut inspection = inspect_empty_target(session).await?;
    inspection.tables = existing_tables(session, &host.schema).await?;
    Ok(inspection)
}

pub(super) async fn inspect_empty_target(session: &mut PgSession) -> Result<Inspection> {
    let mut notes = Vec::new();
    let max_prepared = session.server.max_prepared_transactions;
    let mut writers_max = capacity::connections_max(session).await?;
    match max_prepared {
        0 => notes.push(
            "the target has max_prepared_transactions = 0: a partition is copied again if its \
             worker fails before the commit. To enable two-phase commit, run ALTER SYSTEM SET \
             max_prepared_transactions = 64; then restart the server"
                .to_owned(),
        ),
        some => {
            writers_max = writers_max.min(some.saturating_sub(RESERVED_FOR_OTHERS).max(some / 2))
        }
    }
    Ok(Inspection {
        facts: endpoint_facts(session, writers_max.max(1)),
        tables: Vec::new(),
        mark: None,
        objects: Vec::new(),
        notes,
    })
}

async fn check_writable(session: &mut PgSession, host: &PgEndpoint) -> Result<()> {
    // This session was explicitly made read-only, so read the role or database default from
    // `reset_val`.
    let read_only = "SELECT reset_val FROM pg_settings WHERE name = \
                     'default_transaction_read_only'";
    let read_only = session.scalar(read_only).await?;
    if session.server.in_recovery || read_only.as_deref() == Some("on") {
        let what = if session.server.in_recovery {
            format!(
                "{}: the server is a standby and cannot be a target",
                host.name
            )
        } else {
            format!(
                "{}: the target is read-only, because default_transaction_read_only is on",
                host.name
            )
        };
        return Err(Error::permanent(Code::TargetReadOnly, what));
    }
    let schema = quote_literal(&host.schema);
    let sql = format!(
        "SELECT has_database_privilege(current_database(), 'CREATE')::text, (SELECT \
         has_schema_privilege(oid, 'CREATE')::text FROM pg_namespace WHERE nspname = {schema}), \
         current_user::text"
    );
    let row = session.row(&sql).await?.unwrap_or_default();
    let cell = |at: usize| row.get(at).cloned().flatten();
    let (database, schema, user) = (cell(0), cell(1), cell(2).unwrap_or_default());
    let (what, fix) = match (database.as_deref(), schema.as_deref()) {
        // The metadata tables can be created. Preflight checks the schemas of the job's tables
        // separately.
        (_, Some("true")) | (Some("true"), _) => return Ok(()),
        (_, Some(_)) => (
            format!(
                "role {user} lacks the privilege to create tables in schema {}",
                host.schema
            ),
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
pub(crate) async fn existing_tables(
    session: &mut PgSession,
    default_schema: &str,
) -> Result<Vec<TableSchema>> {
    let mut notes = Notes::default();
    let found = tables::read_tables(session, default_schema, false, &mut notes).await?;
    Ok(found.into_iter().map(|found| found.table).collect())
}
