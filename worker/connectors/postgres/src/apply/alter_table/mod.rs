//! Alters target tables in place. The statements come from the typed difference and the target's
//! current catalog, and change all tables in one transaction.

mod column_statements;
mod dependent_objects;
mod existing_table;
mod native_definition;
mod required_objects;
mod script;
mod sequence_statements;
mod table_statements;

use std::collections::BTreeMap;

use common::base::error_code::{ErrorClass, ServerCode};
use common::base::limits;
use common::plan::TablePlan;
use common::schema::{TableRef, TableSchema};
use connector_base::Result;
use connector_base::api::table_alteration::SchemaAlteration;
use connector_base::shared::pending_changes::{PendingColumns, PendingTables, ordered_renames};

use self::existing_table::ExistingTable;
use self::native_definition::NativeDefinition;
use self::required_objects::RequiredObjects;
use self::script::{AlteredTable, Phase, Script};
use crate::connection::quote::{ident, qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgSession};
use crate::connection::version::ServerVersion;
use crate::ddl::initial_privileges::Created;
use crate::ddl::rename_replaced_types::drop_outdated_types;
use crate::ddl::{self, DdlSession, required_types, sql_builder};

/// Returns the statements of an alteration, and runs them unless `is_preview`. The result omits the
/// statements that drop and restore dependent objects. `plans` lists all tables of the job.
pub(super) async fn alter_tables(
    ddl: &mut DdlSession,
    host: &PgEndpoint,
    (alteration, plans): (&SchemaAlteration, &[TablePlan]),
    is_preview: bool,
) -> Result<Vec<String>> {
    // The names in native DDL are relative to the default schema alone.
    let search_path = ddl
        .session
        .scalar("SHOW search_path")
        .await?
        .unwrap_or_default();
    let settings = format!(
        "SET check_function_bodies = off; SET search_path = {}",
        ident(&ddl.schema)
    );
    ddl.session.run(&settings).await?;
    let types = required_types::prepare_alteration(&mut ddl.session, alteration).await?;
    let names = PendingTables::candidates(alteration);
    let mut existing = existing_table::read_tables(ddl, names).await?;
    let mut required = RequiredObjects::read(&mut ddl.session, alteration).await?;
    required.statements.extend(types);
    for table in existing.values_mut() {
        table.rename_types(&required.renamed_types);
    }
    let mut script = build_script(host, ddl.session.server.version_num, alteration, &existing)?;
    required
        .missing
        .retain(|object| !script.kept_sequences.contains(&object.name));
    let mut statements = Vec::new();
    for schema in missing_schemas(&mut ddl.session, alteration).await? {
        let schema = ident(&schema);
        let create = format!("CREATE SCHEMA IF NOT EXISTS {schema}");
        if !is_preview {
            ddl.create_restricted(create.clone(), &[Created::Schema(&schema)])
                .await?;
        }
        statements.push(create);
    }
    if !is_preview {
        Box::pin(create_objects(ddl, &required)).await?;
        Box::pin(run_with_fallback(ddl, alteration, &mut script, plans)).await?;
        if !script.changed_columns.is_empty() {
            drop_outdated_types(&mut ddl.session).await?;
        }
    }
    ddl.session
        .run(&format!("SET search_path = {search_path}"))
        .await?;
    statements.extend(required.statements);
    statements.extend(
        required
            .missing
            .into_iter()
            .flat_map(|object| object.statements.clone()),
    );
    statements.extend(script.phases.into_values().flatten());
    Ok(statements)
}

/// Returns the schemas that tables move to and that the target lacks.
async fn missing_schemas(
    session: &mut PgSession,
    alteration: &SchemaAlteration,
) -> Result<Vec<String>> {
    let mut schemas: Vec<String> = Vec::new();
    for table in &alteration.tables {
        let schema = &table.after.target.schema;
        schemas.extend(
            schema
                .clone()
                .filter(|_| *schema != table.before.target.schema),
        );
    }
    if !schemas.is_empty() {
        let sql = "SELECT nspname::text FROM pg_catalog.pg_namespace";
        let found = ddl::query_first_column(session, sql).await?;
        schemas.retain(|schema| !found.contains(schema));
    }
    Ok(schemas)
}

/// Alters and creates the required objects. A failed creation is left to the statement that needs the
/// object, because the selection by name may include objects that no table needs.
async fn create_objects(ddl: &mut DdlSession, required: &RequiredObjects<'_>) -> Result<()> {
    for statement in &required.statements {
        ddl.execute(statement).await?;
    }
    let mut missing = required.missing.clone();
    loop {
        let count = missing.len();
        for object in std::mem::take(&mut missing) {
            match ddl
                .create_restricted(
                    sql_builder::object_script(object),
                    &[Created::Object(object)],
                )
                .await
            {
                Err(failed) if failed.error.class == ErrorClass::Permanent => {
                    tracing::info!(object = object.title(), error = %failed.error, "cannot create an object for an altered table");
                    missing.push(object);
                }
                outcome => outcome?,
            }
        }
        if missing.len() == count {
            return Ok(());
        }
    }
}

/// Runs the script, and again with placeholders if a value cannot be cast. The source may have
/// corrected such values first, or used another expression. A failback target keeps its values.
async fn run_with_fallback(
    ddl: &mut DdlSession,
    alteration: &SchemaAlteration,
    script: &mut Script,
    plans: &[TablePlan],
) -> Result<()> {
    const DATA_EXCEPTION_CLASS: &str = "22";
    const CANNOT_COERCE: &str = "42846";
    while let Err(error) = Box::pin(run_script(ddl, alteration, script, plans)).await {
        // This fails only if the connection is lost, which the first error reports.
        let _ = ddl.session.run("ROLLBACK").await;
        let is_cast = error.failure.server_error().is_some_and(|server| {
            matches!(&server.code, ServerCode::SqlState(state) if state.starts_with(DATA_EXCEPTION_CLASS) || state == CANNOT_COERCE)
        });
        let conversions = script.phases.entry(Phase::ChangeTypes).or_default();
        if !is_cast
            || alteration.recreated.is_some()
            || *conversions == script.placeholder_conversions
        {
            return Err(error);
        }
        conversions.clone_from(&script.placeholder_conversions);
    }
    Ok(())
}

async fn run_script(
    ddl: &mut DdlSession,
    alteration: &SchemaAlteration,
    script: &Script,
    plans: &[TablePlan],
) -> Result<()> {
    let [mut preparation, mut changes, mut end] = ["BEGIN", "", "COMMIT"].map(str::to_owned);
    for (phase, statements) in &script.phases {
        let part = match phase {
            Phase::Validate => &mut end,
            _ if *phase < Phase::DropColumns => &mut preparation,
            _ => &mut changes,
        };
        *part += &format!(";\n{}", statements.join(";\n"));
    }
    ddl.execute(&preparation).await?;
    let dependents =
        dependent_objects::drop_dependents(ddl, alteration, &script.changed_columns, plans).await?;
    if !changes.is_empty() {
        ddl.execute(&changes).await?;
    }
    dependents.restore(ddl, alteration).await?;
    Ok(ddl.execute(&end).await?)
}

fn build_script(
    host: &PgEndpoint,
    version: ServerVersion,
    alteration: &SchemaAlteration,
    existing: &BTreeMap<TableRef, ExistingTable>,
) -> Result<Script> {
    let names = PendingTables::new(alteration, &existing.keys().cloned().collect())?;
    let mut tables = Vec::new();
    for (position, change) in alteration.tables.iter().enumerate() {
        let existing = &existing[&names.current[position]];
        let columns = Vec::from_iter(existing.columns.iter().map(|column| column.name.as_str()));
        tables.push(AlteredTable {
            position,
            change,
            existing,
            pending: PendingColumns::new(change, &columns)?,
            before: NativeDefinition::new(&change.before),
            after: NativeDefinition::new(&change.after),
            parents: existing.parents.clone(),
            ancestors: Vec::new(),
            descendants: Vec::new(),
            objects: &alteration.objects,
            host,
            version,
        });
    }
    link_hierarchy(&mut tables);
    let mut script = Script::default();
    for table in &tables {
        table_statements::alter_table(&mut script, table)?;
        column_statements::alter_columns(&mut script, table)?;
    }
    let renames = std::mem::take(&mut script.relation_renames);
    let renames = ordered_renames(renames, |relation| &mut relation.name);
    for (phase, renames) in [
        (Phase::RenameTables, &names.renames),
        (Phase::RenameRelations, &renames),
    ] {
        for (from, to) in renames {
            push_rename(&mut script, phase, host, from, to);
        }
    }
    Ok(script)
}

/// Renames a relation. ALTER TABLE also accepts indexes and sequences.
fn push_rename(
    script: &mut Script,
    phase: Phase,
    host: &PgEndpoint,
    from: &TableRef,
    to: &TableRef,
) {
    let schema = host.schema_of(to.schema.as_deref());
    if from.schema != to.schema {
        let old = qualified(host.schema_of(from.schema.as_deref()), &from.name);
        script.push(
            phase,
            format!("ALTER TABLE {old} SET SCHEMA {}", ident(schema)),
        );
    }
    if from.name != to.name {
        script.push(
            phase,
            format!(
                "ALTER TABLE {} RENAME TO {}",
                qualified(schema, &from.name),
                ident(&to.name)
            ),
        );
    }
}

/// Records which tables inherit changes from which others, and sorts parents first.
fn link_hierarchy(tables: &mut [AlteredTable<'_>]) {
    let by_name = BTreeMap::from_iter(tables.iter().map(|table| {
        (
            table.existing.name.clone(),
            (table.position, table.after.table_option("TABLE")),
        )
    }));
    let mut kept_parents: Vec<Vec<usize>> = vec![Vec::new(); tables.len()];
    for table in tables.iter_mut() {
        for mut parent in std::mem::take(&mut table.parents) {
            if let Some(&(position, new_name)) = by_name.get(&parent) {
                parent = new_name.map_or(parent, str::to_owned);
                kept_parents[table.position]
                    .extend(table.keeps_parent(&parent).then_some(position));
            }
            table.parents.push(parent);
        }
    }
    for (child, mut next) in kept_parents.iter().cloned().enumerate() {
        while let Some(parent) = next.pop() {
            let (ancestor, descendant) = (tables[parent].change, tables[child].change);
            tables[child].ancestors.push(ancestor);
            if !tables[child].existing.is_partitioned {
                tables[parent].descendants.push(descendant);
            }
            next.extend_from_slice(&kept_parents[parent]);
        }
    }
    tables.sort_by_key(|table| table.ancestors.len());
}

/// Detaches a table partition or child table from its parents. Implements `ApplierDdl::detach`.
pub(crate) async fn detach_from_parents(
    session: &mut PgSession,
    partition: &TableSchema,
    default_schema: &str,
) -> Result<()> {
    let sql = format!(
        "SELECT string_agg(format(CASE WHEN relispartition THEN 'ALTER TABLE %1$s DETACH PARTITION %2$s' ELSE \
         'ALTER TABLE %2$s NO INHERIT %1$s' END, inhparent::regclass, inhrelid::regclass), '; ') FROM \
         pg_catalog.pg_inherits JOIN pg_catalog.pg_class c ON c.oid = inhrelid WHERE inhrelid = to_regclass({})",
        quote_literal(&sql_builder::qualified_table_name(
            partition,
            default_schema
        ))
    );
    if let Some(detach) = session.scalar(&sql).await? {
        let context = format!(
            "cannot detach {} from its parent table on the target after its removal from the \
             source",
            partition.full_name()
        );
        let detached = session.run_within(&detach, limits::DDL_DEADLINE_MS).await;
        detached.map_err(|failed| failed.context(&context))?;
    }
    Ok(())
}
