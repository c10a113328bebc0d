//! Creates and validates foreign keys after all tables are loaded, and reports the keys that the
//! copied rows violate.

use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::base::limits::DDL_DEADLINE_MS;
use common::plan::TablePlan;
use common::schema::inventory::Item;
use common::schema::{PartitionRole, TableRef, TableSchema};
use connector_base::api::foreign_keys::{KeyOperation, ParentTable};
use connector_base::shared::fault_injection;
use connector_base::{DdlRequest, Error, Result, Role};

use super::{
    DdlSession, existing_relations, indexed_validation, open_session, query_each_relation,
    query_first_column, sql_builder,
};
use crate::connection::quote::{ident, qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::error::FOREIGN_KEY_VIOLATION;

/// Suffix of a foreign key definition that skips the validation of existing rows. Validating
/// separately avoids long locks on both tables, so several keys can be validated in parallel.
const NOT_VALID: &str = " NOT VALID";

/// Starts the comment of a key that a reload has made NOT VALID, if no plan records that it was valid.
const AWAITS_VALIDATION: &str = "[Sterna validates this key at completion]";

/// Returns an SQL expression for the statement that recreates the `pg_constraint` row `k` of the
/// `pg_class` row `c` with its comment. Only a partitioned table is scanned, because it has no NOT VALID
/// keys before PostgreSQL 18. `is_planned` is an SQL condition.
pub(crate) fn recreate_key_sql(is_planned: &str) -> String {
    format!(
        "format('ALTER TABLE %1$s ADD CONSTRAINT %2$I %3$s%4$s; COMMENT ON CONSTRAINT %2$I ON %1$s IS %5$L', \
         c.oid::regclass, k.conname, pg_get_constraintdef(k.oid), CASE WHEN k.convalidated AND c.relkind = 'r' \
         THEN '{NOT_VALID}' END, concat(CASE WHEN k.convalidated AND c.relkind = 'r' AND ({is_planned}) IS NOT \
         TRUE THEN '{AWAITS_VALIDATION}' END, obj_description(k.oid, 'pg_constraint')))"
    )
}

/// A planned foreign key that is missing on the target or awaits validation.
struct PendingKey {
    /// The position of the key's table in the task.
    table: usize,
    name: String,
    references_table: String,
    /// The quoted, schema-qualified name of the referenced table.
    references: String,
    add: String,
    validate: String,
    /// See [`indexed_validation::is_indexed`].
    is_indexed: bool,
    state: KeyState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyState {
    Missing,
    NotValidated,
    /// The referenced table was created on the source during CDC and was never copied.
    LacksParent,
}

/// Adds the tables' missing foreign keys. Each is added as NOT VALID and then validated, so that
/// other tasks can use the referenced table meanwhile; a single step would lock both tables for the
/// whole scan.
pub(crate) async fn create_foreign_keys(ddl: &mut DdlSession, tables: &[TablePlan]) -> Result<()> {
    add_keys(ddl, tables, true).await
}

/// Implements `TargetDdl::alter_foreign_keys`.
pub(crate) async fn alter_foreign_keys(
    host: &PgEndpoint,
    work: &DdlRequest,
    operation: KeyOperation,
) -> Result<()> {
    let tables = work.task_tables()?;
    match operation {
        KeyOperation::Add => add_keys(&mut open_session(host, work).await?, tables, false).await,
        KeyOperation::Drop => drop_keys(&mut open_session(host, work).await?, tables).await,
        _ => validate_keys(host, tables).await,
    }
}

async fn drop_keys(ddl: &mut DdlSession, tables: &[TablePlan]) -> Result<()> {
    let names = sql_builder::qualified_table_names(tables, &ddl.schema);
    let query = "SELECT conname FROM pg_catalog.pg_constraint WHERE contype = 'f' AND conislocal \
                 AND conrelid = t.oid";
    let existing = query_each_relation(&mut ddl.session, &names, query).await?;
    let mut statements = Vec::new();
    for ((table, name), existing) in tables.iter().zip(&names).zip(existing) {
        for (key, _) in sql_builder::foreign_key_statements(table, false, &ddl.schema) {
            if existing.contains(&key) {
                statements.push(format!(
                    "ALTER TABLE {name} DROP CONSTRAINT {}",
                    ident(&key)
                ));
            }
        }
    }
    Ok(ddl.execute_each(&statements).await?)
}

/// Needs no fence, because a stale worker can do no harm by validating a key.
async fn validate_keys(host: &PgEndpoint, tables: &[TablePlan]) -> Result<()> {
    let mut session = host.open(Role::Target, PgPurpose::Ddl).await?;
    let keys = pending_keys(
        &mut session,
        tables,
        &host.schema,
        TablePlan::keeps_definition,
    )
    .await?;
    let keys = keys
        .into_iter()
        .filter(|key| key.state == KeyState::NotValidated);
    let mut statements = Vec::from_iter(keys.map(|key| key.validate));
    let oids = sql_builder::oid_array(tables.iter().map(|table| &table.target), &host.schema);
    let marked = format!(
        "SELECT format('ALTER TABLE %1$s VALIDATE CONSTRAINT %2$I; COMMENT ON CONSTRAINT %2$I ON %1$s IS %3$L', \
         conrelid::regclass, conname, replace(description, '{AWAITS_VALIDATION}', '')) FROM pg_constraint k JOIN \
         pg_description ON objoid = k.oid AND classoid = k.tableoid WHERE description LIKE \
         '{AWAITS_VALIDATION}%' AND EXISTS (SELECT FROM unnest({oids}) t WHERE t IN (conrelid, confrelid))"
    );
    statements.extend(query_first_column(&mut session, &marked).await?);
    let mut violated = Vec::new();
    for statement in &statements {
        match session.run_within(statement, DDL_DEADLINE_MS).await {
            Err(failed) if failed.sqlstate == FOREIGN_KEY_VIOLATION => {
                violated.push(statement.as_str())
            }
            validated => _ = validated?,
        }
    }
    if violated.is_empty() {
        return Ok(());
    }
    let what = format!(
        "correct the rows without a parent, then run {}",
        violated.join("; ")
    );
    Err(Error::permanent(Code::SchemaDiffers, what))
}

/// Implements `TargetDdl::fires_triggers`.
pub(crate) async fn fires_triggers(host: &PgEndpoint) -> Result<bool> {
    let mut session = host.open(Role::Target, PgPurpose::Read).await?;
    match session
        .run("SET session_replication_role = replica; RESET session_replication_role")
        .await
    {
        Ok(_) => Ok(false),
        Err(failed) if failed.error.failure.code == Code::Privileges => Ok(true),
        Err(failed) => Err(failed.into()),
    }
}

/// Implements `TargetSchema::parent_tables`.
pub(crate) async fn parent_tables(
    host: &PgEndpoint,
    names: &[TableRef],
    existing: &[TableSchema],
) -> Result<Vec<ParentTable>> {
    let mut session = host.open(Role::Target, PgPurpose::Read).await?;
    let mut parents = Vec::new();
    for name in names {
        let schema = host.schema_of(name.schema.as_deref());
        let is_named = |table: &&TableSchema| {
            table.name == name.name && host.schema_of(table.schema.as_deref()) == schema
        };
        let Some(table) = existing.iter().find(is_named) else {
            parents.push(ParentTable::Missing);
            continue;
        };
        let sql = format!(
            "SELECT 'yes' FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = \
             c.relnamespace WHERE nspname = {} AND relname = {} AND has_schema_privilege(n.oid, \
             'USAGE') AND has_any_column_privilege(c.oid, 'REFERENCES')",
            quote_literal(schema),
            quote_literal(&name.name)
        );
        parents.push(match session.scalar(&sql).await? {
            Some(_) => ParentTable::Found(Box::new(table.clone())),
            None => ParentTable::Denied,
        });
    }
    Ok(parents)
}

async fn add_keys(ddl: &mut DdlSession, tables: &[TablePlan], validates: bool) -> Result<()> {
    if tables.len() > 1 {
        let statements = pending_statements(ddl, tables, validates).await?;
        match ddl.execute_each(&statements).await {
            Ok(()) => return fault_injection::point(Fault::ForeignKeysMidway).await,
            Err(failed) if failed.sqlstate == FOREIGN_KEY_VIOLATION => {}
            Err(failed) => return Err(failed.into()),
        }
    }
    for statement in pending_statements(ddl, tables, validates).await? {
        match ddl.execute(&statement).await {
            // The source has the same violating rows, so the key is omitted or stays NOT VALID.
            Err(failed) if failed.sqlstate == FOREIGN_KEY_VIOLATION => {}
            result => result?,
        }
        fault_injection::point(Fault::ForeignKeysMidway).await?;
    }
    Ok(())
}

async fn pending_statements(
    ddl: &mut DdlSession,
    tables: &[TablePlan],
    validates: bool,
) -> Result<Vec<String>> {
    let same_engine = ddl.same_engine;
    let keys = pending_keys(&mut ddl.session, tables, &ddl.schema, |_| same_engine).await?;
    let mut statements = Vec::new();
    for key in keys {
        // Partitioned tables do not support NOT VALID foreign keys before PostgreSQL 18.
        let is_root = tables[key.table].target.member == Some(PartitionRole::Root);
        let validate_later = !is_root && !skips_validation(&key.add);
        let validate = if key.is_indexed {
            let name = sql_builder::qualified_table_name(&tables[key.table].target, &ddl.schema);
            indexed_validation::prefer_merge_join(&name, &key.validate)
        } else {
            key.validate
        };
        match key.state {
            KeyState::Missing if validate_later => {
                statements.push(key.add + NOT_VALID);
                statements.extend(validates.then_some(validate));
            }
            KeyState::Missing => statements.push(key.add),
            KeyState::NotValidated if validate_later && validates => statements.push(validate),
            KeyState::NotValidated | KeyState::LacksParent => {}
        }
    }
    Ok(statements)
}

/// Compares the tables' planned foreign keys with the target. `is_native` tells whether a table's
/// keys use the source's definitions.
async fn pending_keys(
    session: &mut PgSession,
    tables: &[TablePlan],
    default_schema: &str,
    is_native: impl Fn(&TablePlan) -> bool,
) -> Result<Vec<PendingKey>> {
    let names = sql_builder::qualified_table_names(tables, default_schema);
    let query = "SELECT convalidated::text || ' ' || conname FROM pg_catalog.pg_constraint WHERE \
                 contype = 'f' AND conrelid = t.oid";
    let existing = query_each_relation(session, &names, query).await?;
    let mut keys = Vec::new();
    for (table, plan) in tables.iter().enumerate() {
        let statements = sql_builder::foreign_key_statements(plan, is_native(plan), default_schema);
        for ((name, add), planned) in statements.into_iter().zip(&plan.target.foreign_keys) {
            let exists = |validated: bool| existing[table].contains(&format!("{validated} {name}"));
            let state = match (exists(true), exists(false)) {
                (false, false) => KeyState::Missing,
                (false, true) if !skips_validation(&add) => KeyState::NotValidated,
                _ => continue,
            };
            let schema = planned.references_schema.as_deref();
            keys.push(PendingKey {
                table,
                references_table: planned.references_table.clone(),
                references: qualified(schema.unwrap_or(default_schema), &planned.references_table),
                validate: format!(
                    "ALTER TABLE {} VALIDATE CONSTRAINT {}",
                    names[table],
                    ident(&name)
                ),
                is_indexed: indexed_validation::is_indexed(plan, planned),
                name,
                add,
                state,
            });
        }
    }
    let parents = keys.iter().map(|key| key.references.clone()).collect();
    let parents = existing_relations(session, parents).await?;
    for key in &mut keys {
        if key.state == KeyState::Missing && !parents.contains(&key.references) {
            key.state = KeyState::LacksParent;
        }
    }
    Ok(keys)
}

fn skips_validation(sql: &str) -> bool {
    sql.ends_with(NOT_VALID) || sql.ends_with("NOT ENFORCED")
}

/// Describes each planned foreign key that could not be created or validated. Implements
/// `TargetSchema::broken_keys`.
pub(crate) async fn describe_broken_keys(
    host: &PgEndpoint,
    tables: &[TablePlan],
) -> Result<Vec<Vec<Item>>> {
    let mut session = host.open(Role::Target, PgPurpose::Read).await?;
    let is_native = TablePlan::keeps_definition;
    let mut broken = vec![Vec::new(); tables.len()];
    for key in pending_keys(&mut session, tables, &host.schema, is_native).await? {
        let table = tables[key.table].target.full_name();
        let subject = format!("foreign key {} of table {table}", key.name);
        let what = format!("{subject} is violated by rows copied from the source");
        let note = match key.state {
            KeyState::LacksParent => format!(
                "{subject} was not created, because it references {}, which is not copied",
                key.references_table
            ),
            KeyState::Missing => format!(
                "{what}, so it was not created. After fixing the rows, run: {}",
                key.add
            ),
            KeyState::NotValidated => format!(
                "{what}, so it remains NOT VALID and is enforced only for new rows. After \
                 fixing the rows, run: {}",
                key.validate
            ),
        };
        let item = Item::rejected_foreign_key(&key.name, &table, note);
        broken[key.table].push(item.implied_if(key.state != KeyState::Missing));
    }
    Ok(broken)
}
