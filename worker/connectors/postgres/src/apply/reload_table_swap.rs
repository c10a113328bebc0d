//! Swaps reloaded staging tables into the place of the live target tables, in one transaction.
//!
//! The old tables move to another schema. The new tables take over their privileges, views,
//! triggers, routines and referencing foreign keys. The old tables are dropped immediately, or
//! later by [`drop_staging_schemas`].
//!
//! Foreign keys are added as NOT VALID and validated when the job ends: until the other tables
//! reach the position of the new copy, its rows may reference rows that have not been replicated
//! yet. A foreign key whose referenced table or key is still missing is created when the job ends.

use std::sync::Arc;

use common::base::error_code::{Code, ErrorClass};
use common::base::fault_injection::Fault;
use common::base::remedy::Remedy;
use common::plan::TablePlan;
use common::schema::{PartitionRole, TableSchema};
use connector_base::api::change_stream_and_applier::SwapGuard;
use connector_base::shared::fault_injection;
use connector_base::shared::target_only::Replacement;
use connector_base::{Error, Result, TableSwap};

use crate::catalog::default_privileges::DEFAULT_GRANTEES_QUERY;
use crate::catalog::objects::CREATE_POLICY;
use crate::catalog::table_queries::{is_chunk, options_sql};
use crate::connection::quote::{ident, quote_literal};
use crate::connection::session::PgSession;
use crate::ddl::column_sequences::ownership_statements;
use crate::ddl::foreign_keys::recreate_key_sql;
use crate::ddl::reload_staging_tables::{
    BOUNDS_CONSTRAINT, attach_statement, inheritance_parents, sequence_ownership_statements,
};
use crate::ddl::{DdlSession, query_first_column, rename_replaced_types, sql_builder, target_only};
use crate::error::INVALID_REFERENCE_SQLSTATES;

/// Name suffix of the schema that holds replaced tables until they are dropped.
const OLD_SCHEMA_SUFFIX: &str = "_old";
/// Message prefix for errors that occur while dependent objects are transferred.
const DEPENDENTS_ERROR_PREFIX: &str = "cannot transfer dependent objects to the reloaded table";

/// Statements to run after all tables have been moved, in field order.
#[derive(Default)]
struct PostSwapStatements {
    /// Statements that give the sequences of each old table to the new table of the same name.
    inherited_sequences: Vec<String>,
    /// Statements that give sequences to their planned columns. They override the former, because a
    /// name may now denote another table, and precede the owners, which the sequences then follow.
    planned_sequences: Vec<String>,
    /// Statements that restore the privileges, views and triggers of the old tables.
    dependents: Vec<String>,
    /// Like `dependents`, for objects that the caller recreates if they no longer fit their table.
    optional_dependents: Vec<String>,
    routines: Vec<String>,
    /// The OID and name of each old table that is dropped with its dependents, and the views that
    /// may be among those.
    cascading: Vec<(String, String, Arc<[String]>)>,
    drops: Vec<String>,
    /// Statements that attach table partitions and child tables, which requires the old tables to
    /// be gone.
    attachments: Vec<String>,
    /// Foreign keys that reference the swapped tables. These follow the attachments, because a key
    /// depends on every partition of the referenced table.
    referencing_keys: Vec<String>,
    /// Referencing foreign keys of suspended tables, or of tables from another engine. Each is
    /// added only if possible; see [`try_add_foreign_key`].
    optional_keys: Vec<String>,
    /// Foreign keys of the new tables, each added only if the referenced table and key exist.
    new_table_keys: Vec<String>,
}

/// Replaces target tables with their staging tables. `plans` lists all tables of the job. Implements
/// `ApplierDdl::swap_tables`.
pub(super) async fn swap_tables(
    ddl: &mut DdlSession,
    tables: &[TableSwap],
    plans: &[TablePlan],
    guard: &dyn SwapGuard,
) -> Result<()> {
    let mut pending = Vec::new();
    for swap in tables {
        let staging = sql_builder::qualified_table_name(&swap.beside.target, &ddl.schema);
        if relation_oid(&mut ddl.session, &staging).await?.is_some() {
            pending.push(swap);
        }
    }
    fault_injection::point(Fault::JoinMidway).await?;
    if pending.is_empty() {
        return Ok(());
    }
    begin_and_cancel_autovacuum(ddl, &pending).await?;
    for swap in &pending {
        let live = sql_builder::qualified_table_name(&swap.table.target, &ddl.schema);
        if guard.covers(swap) && relation_oid(&mut ddl.session, &live).await?.is_some() {
            ddl.execute(&format!("LOCK TABLE {live} IN SHARE MODE"))
                .await?;
            guard.check_locked(swap).await?;
        }
    }
    let kept = detach_target_only(ddl, &pending, plans).await?;
    let mut post_swap = PostSwapStatements::default();
    let copied = pending
        .iter()
        .flat_map(|swap| [&swap.table.target, &swap.beside.target]);
    let copied = sql_builder::oid_array(copied, &ddl.schema);
    // Other engines allow foreign key references that PostgreSQL rejects. Such keys are reported
    // when the job ends.
    let loose = if ddl.same_engine { &[] } else { plans };
    let planned = planned_keys(plans, &ddl.schema);
    // Read the dependent objects before any table moves, so that definitions that span several
    // tables use the final names.
    for swap in &pending {
        rename_conflicting_relations(ddl, swap, plans).await?;
        detach_dependents(ddl, swap, (&copied, loose, &planned), &mut post_swap).await?;
    }
    // Recreate routines unchanged, even if their bodies no longer match the tables.
    ddl.execute("SET LOCAL check_function_bodies = off").await?;
    for swap in &pending {
        swap_table(ddl, swap, &mut post_swap).await?;
        post_swap
            .attachments
            .extend(reattach_statements(swap, &ddl.schema));
        let is_root = swap.table.target.member == Some(PartitionRole::Root);
        for (_, key) in
            sql_builder::foreign_key_statements(&swap.table, ddl.same_engine, &ddl.schema)
        {
            post_swap.new_table_keys.push(with_not_valid(&key, is_root));
        }
    }
    run_post_swap_statements(ddl, &post_swap).await?;
    for (table, item, restore) in kept {
        let restored = ddl.execute(&restore).await;
        restored.map_err(|failed| table.rejection(&item, failed.error))?;
    }
    ddl.execute("COMMIT").await?;
    Ok(())
}

/// Returns a query for the table OID and the name of each planned foreign key.
fn planned_keys(plans: &[TablePlan], default_schema: &str) -> String {
    let (mut tables, mut names) = (Vec::new(), Vec::new());
    for plan in plans {
        for (key, _) in sql_builder::foreign_key_statements(plan, false, default_schema) {
            tables.push(&plan.target);
            names.push(key);
        }
    }
    format!(
        "SELECT * FROM unnest({}, {})",
        sql_builder::oid_array(tables, default_schema),
        sql_builder::text_array(&names)
    )
}

/// Completes the staging tables, and returns the target-only items to restore after the swap, each
/// with its description and statement.
async fn detach_target_only<'a>(
    ddl: &mut DdlSession,
    swaps: &[&'a TableSwap],
    plans: &'a [TablePlan],
) -> Result<Vec<(Replacement<'a>, String, String)>> {
    let mut kept = Vec::new();
    for &swap in swaps {
        let Some(table) = Replacement::of_swap(plans, swap) else {
            continue;
        };
        target_only::ensure_replaceable(ddl, table).await?;
        target_only::complete_staging_table(ddl, table).await?;
        let mut obsolete = Vec::from_iter(swap.left.iter());
        obsolete.retain(|old| {
            swaps
                .iter()
                .all(|new| new.table.target.place() != old.place())
        });
        let obsolete = sql_builder::oid_array(obsolete, &ddl.schema);
        // Make the server print schema-qualified names.
        ddl.execute("SET LOCAL search_path = pg_catalog").await?;
        for (item, restore) in target_only::detach(ddl, table, &obsolete).await? {
            kept.push((table, item, restore));
        }
        let reset = format!("SET LOCAL search_path = {}", ident(&ddl.schema));
        ddl.execute(&reset).await?;
    }
    Ok(kept)
}

/// Restores dependent objects, partition attachments and foreign keys after all tables have moved.
async fn run_post_swap_statements(
    at: &mut DdlSession,
    statements: &PostSwapStatements,
) -> Result<()> {
    let PostSwapStatements {
        inherited_sequences,
        planned_sequences,
        dependents,
        optional_dependents,
        routines,
        cascading,
        drops,
        attachments,
        referencing_keys,
        optional_keys,
        new_table_keys,
    } = statements;
    for statements in [inherited_sequences, planned_sequences, dependents] {
        run_statements(at, statements, false).await?;
    }
    run_statements(at, optional_dependents, true).await?;
    run_statements(at, routines, false).await?;
    // A view that fits the new table has left the old one by now.
    for (old, name, recreated) in cascading {
        ensure_swappable(&mut at.session, old, name, Some(&recreated[..])).await?;
    }
    for statements in [drops, attachments, referencing_keys] {
        run_statements(at, statements, false).await?;
    }
    for key in optional_keys {
        if !try_add_foreign_key(at, key).await? {
            tracing::warn!(%key, "dropping a foreign key that is incompatible with the reloaded table");
        }
    }
    for key in new_table_keys {
        try_add_foreign_key(at, key).await?;
    }
    Ok(())
}

/// Runs `statements`, and skips optional ones that the server rejects.
async fn run_statements(
    at: &mut DdlSession,
    statements: &[String],
    is_optional: bool,
) -> Result<()> {
    for statement in statements {
        let sql = format!("SAVEPOINT restored; {statement};\nRELEASE restored");
        match at.execute(&sql).await {
            Err(failed) if is_optional && failed.error.class == ErrorClass::Permanent => {
                at.execute("ROLLBACK TO restored; RELEASE restored").await?;
            }
            outcome => outcome.map_err(|failed| failed.context(DEPENDENTS_ERROR_PREFIX))?,
        }
    }
    Ok(())
}

/// Begins the transaction and locks the old and new tables in a mode that cancels autovacuum
/// without blocking readers. A newly loaded table is probably being vacuumed, and autovacuum yields
/// only after `deadlock_timeout`. The timeout is lowered, because its default would stall
/// replication for one second per table.
async fn begin_and_cancel_autovacuum(at: &mut DdlSession, exchanges: &[&TableSwap]) -> Result<()> {
    let tables = { exchanges.iter() }.flat_map(|one| [&one.table.target, &one.beside.target]);
    let sql = format!(
        "SELECT format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE', oid::regclass) FROM pg_class WHERE \
         relkind = 'r' AND oid = ANY ({})",
        sql_builder::oid_array(tables, &at.schema)
    );
    let locks = query_first_column(&mut at.session, &sql).await?;
    // The user may lack the privilege to change this setting.
    let is_impatient = at.session.run("SET deadlock_timeout = 20").await.is_ok();
    at.execute("BEGIN").await?;
    for lock in &locks {
        at.execute(lock).await?;
    }
    if is_impatient {
        // If this session ran its deadlock check too early, a reader would detect the deadlock
        // instead and be aborted.
        at.execute("RESET deadlock_timeout").await?;
    }
    Ok(())
}

/// Returns the statements that make a swapped-in table a table partition or child table, as it is
/// on the source.
fn reattach_statements(swap: &TableSwap, default_schema: &str) -> Vec<String> {
    let (table, staging_parents) = (&swap.table.target, inheritance_parents(&swap.beside.target));
    let alter = |what: String| {
        format!(
            "ALTER TABLE {} {what}",
            sql_builder::qualified_table_name(table, default_schema)
        )
    };
    if let Some(attach) = attach_statement(&swap.table) {
        let unbound = alter(format!("DROP CONSTRAINT IF EXISTS {BOUNDS_CONSTRAINT}"));
        return vec![attach.to_owned(), unbound];
    }
    // Add the real parents before removing the placeholders: a column left without a parent would
    // become local to the table.
    let joined = inheritance_parents(table)
        .into_iter()
        .map(|parent| format!("INHERIT {parent}"));
    let left = staging_parents
        .into_iter()
        .map(|parent| format!("NO INHERIT {parent}"));
    joined.chain(left).map(alter).collect()
}

/// Adds a foreign key inside a savepoint. Returns `false` if the referenced table, column or unique
/// key is missing or incompatible.
///
/// A reloaded table has the source's current foreign keys, which may reference objects created or
/// renamed after the initial copy. A suspended table has outdated keys, and will be dropped or
/// reloaded.
async fn try_add_foreign_key(at: &mut DdlSession, key: &str) -> Result<bool> {
    let tried = format!("SAVEPOINT tried; {key}; RELEASE tried");
    let Err(failed) = at.execute(&tried).await else {
        return Ok(true);
    };
    if !INVALID_REFERENCE_SQLSTATES.contains(&failed.sqlstate.as_str()) {
        return Err(failed
            .context("cannot add a foreign key after reloading a table")
            .into());
    }
    at.execute("ROLLBACK TO tried; RELEASE tried").await?;
    Ok(false)
}

/// Appends NOT VALID to a foreign key statement, so that existing rows are not scanned. Partitioned
/// tables are exempt, because they do not support NOT VALID foreign keys before PostgreSQL 18.
fn with_not_valid(key: &str, is_root: bool) -> String {
    if is_root || key.ends_with("NOT VALID") || key.ends_with("NOT ENFORCED") {
        key.to_owned()
    } else {
        format!("{key} NOT VALID")
    }
}

async fn relation_oid(session: &mut PgSession, name: &str) -> Result<Option<String>> {
    let sql = format!("SELECT to_regclass({})::oid::text", quote_literal(name));
    Ok(session.scalar(&sql).await?)
}

/// Renames indexes and sequences whose names the new table needs; such names are unique per schema.
/// Only these are renamed: objects of the job's suspended tables, sequences that the old table leaves
/// behind (see [`owned_sequences_query`]), and the primary keys and identity sequences of those
/// `plans` for which the server chose the names.
async fn rename_conflicting_relations(
    ddl: &mut DdlSession,
    swap: &TableSwap,
    plans: &[TablePlan],
) -> Result<()> {
    let (new, table) = (&swap.beside.target, &swap.table.target);
    let (staging, name) = (
        sql_builder::qualified_table_name(new, &ddl.schema),
        sql_builder::qualified_table_name(table, &ddl.schema),
    );
    let namespace = table.schema.as_deref().unwrap_or(&ddl.schema);
    let sql = format!(
        "WITH part AS (SELECT indexrelid AS oid, indrelid AS holder, true AS goes, indisprimary AS implicit \
         FROM pg_index UNION ALL SELECT s.seqrelid, d.refobjid, d.deptype = 'i', d.deptype = 'i' \
         FROM pg_sequence s JOIN pg_depend d ON d.objid = \
         s.seqrelid AND d.classid = 'pg_class'::regclass AND d.refclassid = 'pg_class'::regclass AND \
         d.refobjsubid > 0 AND d.deptype IN ('a', 'i')) SELECT n.nspname::text, t.relname::text, p.implicit::text, \
         format('ALTER %s %s RENAME TO %I', CASE c.relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'INDEX' END, \
         c.oid::regclass, format('old_%s_%s', c.oid, c.relname)) FROM part p JOIN pg_class c ON c.oid = \
         p.oid JOIN pg_class t ON t.oid = p.holder JOIN pg_namespace n ON n.oid = t.relnamespace WHERE \
         c.relnamespace = {}::regnamespace AND (NOT p.goes OR p.holder IS DISTINCT FROM to_regclass({})) \
         AND c.relname IN (SELECT m.relname FROM part q JOIN pg_class m ON m.oid = q.oid WHERE q.holder = \
         to_regclass({}))",
        quote_literal(&ident(namespace)),
        quote_literal(&name),
        quote_literal(&staging)
    );
    let mut renames = Vec::new();
    for row in ddl.session.rows(&sql).await? {
        let cells: Vec<String> = row.into_iter().flatten().collect();
        let [schema, holder, is_implicit, rename] = cells.as_slice() else {
            continue;
        };
        let unnamed = plans
            .iter()
            .filter(|plan| is_implicit == "true" && !sql_builder::uses_native_ddl(plan));
        let mut left = swap
            .left
            .iter()
            .chain([table])
            .chain(unnamed.map(|plan| &plan.target));
        let is_own = left.any(|old| {
            let namespace = old.schema.as_deref().unwrap_or(&ddl.schema);
            old.name == *holder && namespace == schema
        });
        // Objects outside the job are not renamed; the server reports the name conflict.
        renames.extend(is_own.then(|| rename.clone()));
    }
    for rename in renames {
        ddl.execute(&rename).await?;
    }
    Ok(())
}

/// Detaches dependent objects from the old table, if that table exists. Foreign keys of the `plans`
/// tables are restored only if they are still compatible.
async fn detach_dependents(
    ddl: &mut DdlSession,
    swap: &TableSwap,
    (copied, plans, planned): (&str, &[TablePlan], &str),
    post_swap: &mut PostSwapStatements,
) -> Result<()> {
    let (new, table) = (&swap.beside.target, &swap.table.target);
    let (staging, name) = (
        sql_builder::qualified_table_name(new, &ddl.schema),
        sql_builder::qualified_table_name(table, &ddl.schema),
    );
    post_swap
        .planned_sequences
        .extend(if sql_builder::uses_native_ddl(&swap.table) {
            sequence_ownership_statements(&swap.table)
        } else {
            let release = ["OWNED BY NONE", "OWNER TO CURRENT_USER"];
            ownership_statements(&swap.table, &name, &release)
        });
    let Some(old) = relation_oid(&mut ddl.session, &name).await? else {
        return Ok(());
    };
    remove_inheritance(ddl, &old, &swap.left).await?;
    match swap.recreated.clone() {
        Some(views) => post_swap.cascading.push((old.clone(), name.clone(), views)),
        None => ensure_swappable(&mut ddl.session, &old, &name, None).await?,
    }
    let loose = { swap.left.iter() }.chain(plans.iter().map(|plan| &plan.target));
    let loose = sql_builder::oid_array(loose, &ddl.schema);
    let (names, is_recreated) = ((&*old, &*name, &*staging), swap.recreated.is_some());
    for statement in plan_dependent_transfer(
        ddl,
        names,
        (copied, &loose, planned),
        is_recreated,
        post_swap,
    )
    .await?
    {
        let changed = ddl.execute(&statement).await;
        changed.map_err(|failed| failed.context(DEPENDENTS_ERROR_PREFIX))?;
    }
    Ok(())
}

/// Moves the old table out of the target schema and the staging table into it.
async fn swap_table(
    ddl: &mut DdlSession,
    swap: &TableSwap,
    post_swap: &mut PostSwapStatements,
) -> Result<()> {
    let (new, table) = (&swap.beside.target, &swap.table.target);
    let (staging, name) = (
        sql_builder::qualified_table_name(new, &ddl.schema),
        sql_builder::qualified_table_name(table, &ddl.schema),
    );
    let schema = table.schema.clone().unwrap_or_else(|| ddl.schema.clone());
    if let Some(old) = relation_oid(&mut ddl.session, &name).await? {
        let is_deferred = table.member.is_none()
            && swap.recreated.is_none()
            && prepare_deferred_drop(ddl, &old, &name).await?;
        let old_schema = format!(
            "{}{OLD_SCHEMA_SUFFIX}",
            new.schema.as_deref().unwrap_or_default()
        );
        let old_schema = ident(&old_schema);
        ddl.execute(&format!("CREATE SCHEMA IF NOT EXISTS {old_schema}"))
            .await?;
        ddl.execute(&format!("ALTER TABLE {name} SET SCHEMA {old_schema}"))
            .await?;
        // A table partition may already have been dropped with its partitioned table.
        let old = format!("{old_schema}.{}", ident(&table.name));
        let cascade = if swap.recreated.is_some() {
            " CASCADE"
        } else {
            ""
        };
        let drop = format!("DROP TABLE IF EXISTS {old}{cascade}");
        post_swap.drops.push(if is_deferred {
            // The trial drop proves that no dependent object remains, because
            // `drop_staging_schemas` later drops with CASCADE.
            format!("SAVEPOINT tried; {drop}; ROLLBACK TO tried")
        } else {
            drop
        });
    }
    ddl.execute(&format!(
        "ALTER TABLE {staging} SET SCHEMA {}",
        ident(&schema)
    ))
    .await?;
    Ok(())
}

/// Detaches the old table from its inheritance parents, and from those child tables that are in
/// `left`, which includes all tables being swapped.
async fn remove_inheritance(at: &mut DdlSession, old: &str, left: &[TableSchema]) -> Result<()> {
    let sql = format!(
        "SELECT format('ALTER TABLE %s NO INHERIT %s', h.oid::regclass, i.inhparent::regclass) FROM pg_inherits i \
         JOIN pg_class h ON h.oid = i.inhrelid WHERE NOT h.relispartition AND (h.oid = {old} OR (i.inhparent = \
         {old} AND h.oid = ANY ({})))",
        sql_builder::oid_array(left, &at.schema)
    );
    for statement in query_first_column(&mut at.session, &sql).await? {
        at.execute(&statement).await?;
    }
    Ok(())
}

/// Returns whether dropping the old table can wait until the reload ends, and if so drops its
/// foreign keys now. A commit that removes the table's files would stall replication for seconds.
/// The drop cannot wait in a table hierarchy, where the old rows would remain visible.
async fn prepare_deferred_drop(at: &mut DdlSession, old: &str, name: &str) -> Result<bool> {
    let parent =
        format!("SELECT 'yes' FROM pg_inherits WHERE {old} IN (inhrelid, inhparent) LIMIT 1");
    if at.session.scalar(&parent).await?.is_some() {
        return Ok(false);
    }
    let keys = format!(
        "SELECT conname::text FROM pg_constraint WHERE conrelid = {old} AND contype = 'f' AND conparentid = 0"
    );
    for key in at
        .session
        .rows(&keys)
        .await?
        .into_iter()
        .flatten()
        .flatten()
    {
        at.execute(&format!(
            "ALTER TABLE {name} DROP CONSTRAINT {}",
            ident(&key)
        ))
        .await?;
    }
    Ok(true)
}

/// Fails if the swap would lose an object or change row visibility. Without `recreated`, the old table
/// can have no materialized view or policy. With it, every view above the table must be listed there,
/// and no column can have the table's row type. It can never have a child table.
async fn ensure_swappable(
    session: &mut PgSession,
    old: &str,
    name: &str,
    recreated: Option<&[String]>,
) -> Result<()> {
    let is_lost = match recreated {
        Some(views) => format!(
            "v.oid::regclass::text <> ALL ({})",
            sql_builder::text_array(views)
        ),
        None => "v.relkind = 'm' AND above.depth = 1".to_owned(),
    };
    let sql = format!(
        "WITH RECURSIVE above(oid, depth) AS (SELECT {old}::oid, 0 UNION SELECT r.ev_class, least(depth + 1, 2) \
         FROM above JOIN pg_depend d ON d.classid = 'pg_rewrite'::regclass AND d.refobjid = above.oid \
         JOIN pg_rewrite r ON r.oid = d.objid) \
         SELECT v.relkind::text, v.oid::regclass::text FROM above JOIN pg_class v ON v.oid = above.oid \
         WHERE v.relkind IN ('v', 'm') AND {is_lost} \
         UNION ALL SELECT 'p', polname::text FROM pg_policy WHERE polrelid = {old} AND NOT {cascades} \
         UNION ALL SELECT 't', a.attrelid::regclass::text FROM pg_type y JOIN pg_attribute a ON a.atttypid IN \
         (y.oid, y.typarray) JOIN pg_class c ON c.oid = a.attrelid WHERE y.typrelid = {old} AND c.relkind IN \
         ('r', 'p', 'c') AND {cascades} \
         UNION ALL SELECT 'r', h.oid::regclass::text FROM pg_inherits JOIN pg_class h ON h.oid = inhrelid \
         WHERE inhparent = {old} AND NOT h.relispartition AND NOT {is_chunk} ORDER BY 1 LIMIT 1",
        is_chunk = is_chunk("h.oid"),
        cascades = recreated.is_some()
    );
    let row = session.row(&sql).await?;
    let Some([Some(kind), Some(dependent)]) = row.as_deref() else {
        return Ok(());
    };
    let (kind, step) = match kind.as_str() {
        "m" => (
            "materialized view",
            format!("drop the materialized view {dependent}"),
        ),
        "v" => ("view", format!("drop the view {dependent}")),
        "t" => (
            "a column of",
            format!("change the column type in {dependent}"),
        ),
        "p" => ("policy", format!("drop the policy {dependent}")),
        _ => (
            "child table",
            format!("ALTER TABLE {dependent} NO INHERIT {name}"),
        ),
    };
    let what =
        format!("cannot replace {name} with its reloaded copy: {kind} {dependent} depends on it");
    let mut error = Error::permanent(Code::UnsupportedTable, what);
    let step = format!("{step} on the target, then reload the table again");
    error.failure = error.failure.remedy(Remedy::on_target(step));
    Err(error)
}

/// Returns the statements that detach dependent objects before the old table moves, and adds the
/// statements that restore them to `post_swap`. `copied` is an OID array of all swapped
/// tables. `loose` is an OID array of the tables whose foreign keys are restored only if possible.
async fn plan_dependent_transfer(
    ddl: &mut DdlSession,
    (old, name, new): (&str, &str, &str),
    (copied, loose, planned): (&str, &str, &str),
    is_recreated: bool,
    post_swap: &mut PostSwapStatements,
) -> Result<Vec<String>> {
    // Make the server print schema-qualified names.
    ddl.execute("SET LOCAL search_path = pg_catalog").await?;
    // A foreign key that references a partitioned table also references each of its partitions.
    let keys = format!(
        "SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', k.conrelid::regclass, k.conname), {}, \
         CASE WHEN c.oid = ANY ({copied}) THEN 'own' ELSE 'other' END, (c.oid = ANY ({loose}))::text \
         FROM pg_constraint k JOIN pg_class c ON c.oid = k.conrelid WHERE k.contype = 'f' AND \
         (k.confrelid = {old} OR k.confrelid IN (SELECT relid FROM pg_partition_ancestors({old}))) AND \
         k.conrelid <> {old} AND k.conparentid = 0",
        recreate_key_sql(&format!("(c.oid, k.conname::text) IN ({planned})"))
    );
    let mut before = Vec::new();
    for row in ddl.session.rows(&keys).await? {
        let mut cells = row.into_iter().flatten();
        before.extend(cells.next());
        let (key, kind) = (cells.next(), cells.next().unwrap_or_default());
        // A table that was also reloaded has its own foreign keys.
        let key = key.filter(|_| kind != "own");
        let is_loose = cells.next().is_some_and(|cell| cell == "true");
        let keys = if is_loose {
            &mut post_swap.optional_keys
        } else {
            &mut post_swap.referencing_keys
        };
        keys.extend(key);
    }
    let privileges = query_first_column(&mut ddl.session, &privileges_query(old, name)).await?;
    post_swap.dependents.extend(privileges);
    let objects =
        query_first_column(&mut ddl.session, &dependent_objects_query(old, name, new)).await?;
    match is_recreated {
        true => post_swap.optional_dependents.extend(objects),
        false => post_swap.dependents.extend(objects),
    }
    for (sql, list) in [
        (
            owned_sequences_query(old, name, new),
            &mut post_swap.inherited_sequences,
        ),
        (dependent_routines_query(old), &mut post_swap.routines),
        (
            retained_partitions_query(old, name, copied),
            &mut post_swap.attachments,
        ),
    ] {
        for row in ddl.session.rows(&sql).await? {
            let mut cells = row.into_iter().flatten();
            before.extend(cells.next());
            list.extend(cells.next());
        }
    }
    ddl.execute(&format!(
        "SET LOCAL search_path = {}",
        ident(&ddl.schema.clone())
    ))
    .await?;
    Ok(before)
}

/// Returns the query that generates statements to transfer the sequences owned by the old table's
/// columns. Each sequence goes to the new column that uses it, even if renamed, or is left unowned
/// if there is no such column. A sequence must have the same owner as its table.
fn owned_sequences_query(old: &str, name: &str, new: &str) -> String {
    format!(
        "SELECT format('ALTER SEQUENCE %s OWNED BY NONE', d.objid::regclass), (SELECT format('ALTER \
         SEQUENCE %1$s OWNER TO CURRENT_USER; ALTER SEQUENCE %1$s OWNED BY %2$s.%3$I', \
         d.objid::regclass, {table}, n.attname) FROM pg_attribute n LEFT JOIN \
         pg_attrdef f ON f.adrelid = n.attrelid AND f.adnum = n.attnum LEFT JOIN pg_depend x ON x.classid \
         = 'pg_attrdef'::regclass AND x.objid = f.oid AND x.refobjid = d.objid WHERE n.attrelid = \
         to_regclass({new}) AND n.attnum > 0 AND (x.objid IS NOT NULL OR (n.attname = a.attname AND \
         n.attidentity = '')) ORDER BY x.objid IS NULL LIMIT 1) FROM pg_depend d JOIN pg_class s ON s.oid = \
         d.objid AND s.relkind = 'S' JOIN pg_attribute a ON a.attrelid = d.refobjid AND a.attnum = \
         d.refobjsubid WHERE d.refobjid = {old} AND d.refclassid = 'pg_class'::regclass AND d.deptype = \
         'a'",
        table = quote_literal(name),
        new = quote_literal(new)
    )
}

/// Returns the query that generates statements to drop and recreate the routines that depend on the
/// old table through its row type or a parsed body. Owners, privileges and comments are preserved.
fn dependent_routines_query(old: &str) -> String {
    format!(
        "SELECT format('DROP ROUTINE %s', p.oid::regprocedure), concat_ws('; ', pg_get_functiondef(p.oid), \
         (SELECT format('REVOKE ALL ON ROUTINE %s FROM PUBLIC%s', p.oid::regprocedure, string_agg(', ' || role, '')) \
         FROM ({DEFAULT_GRANTEES_QUERY}) defaults(role)), \
         (SELECT string_agg(format('GRANT EXECUTE ON ROUTINE %s TO %s%s', p.oid::regprocedure, CASE a.grantee WHEN \
         0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END, CASE WHEN a.is_grantable THEN ' WITH GRANT OPTION' END), \
         '; ') FROM aclexplode(nullif(coalesce(p.proacl, acldefault('f', p.proowner)), '{{}}')) a \
         WHERE a.grantee <> p.proowner), format('COMMENT ON ROUTINE %s IS %L', \
         p.oid::regprocedure, obj_description(p.oid, 'pg_proc')), format('ALTER ROUTINE %s OWNER TO %s', \
         p.oid::regprocedure, p.proowner::regrole)) FROM pg_proc p WHERE p.prokind IN ('f', 'p') AND p.oid IN \
         (SELECT d.objid FROM pg_depend d, pg_type y WHERE d.classid = 'pg_proc'::regclass AND y.typrelid = {old} \
         AND (d.refclassid, d.refobjid) IN (('pg_class'::regclass, y.typrelid), ('pg_type'::regclass, y.oid), \
         ('pg_type'::regclass, y.typarray))) ORDER BY p.oid"
    )
}

/// Returns the query that generates statements to move the table partitions that were not reloaded
/// from the old table to the new one.
fn retained_partitions_query(old: &str, name: &str, copied: &str) -> String {
    format!(
        "SELECT format('ALTER TABLE ONLY %s DETACH PARTITION %s', i.inhparent::regclass, \
         h.oid::regclass), format('ALTER TABLE ONLY %s ATTACH PARTITION %s %s', {}, h.oid::regclass, \
         pg_get_expr(h.relpartbound, h.oid)) FROM pg_inherits i JOIN pg_class h ON h.oid = i.inhrelid \
         WHERE i.inhparent = {old} AND h.relispartition AND (h.oid = ANY ({copied})) IS NOT TRUE",
        quote_literal(name)
    )
}

/// Returns the query that generates statements to restore the old table's owner, privileges and
/// row-level security on the new table.
fn privileges_query(old: &str, name: &str) -> String {
    format!(
        "SELECT format('ALTER TABLE %s OWNER TO %I', {table}, pg_get_userbyid(relowner)) FROM pg_class \
         WHERE oid = {old} AND pg_get_userbyid(relowner) <> current_user UNION ALL SELECT format('ALTER TABLE \
         %s %s ROW LEVEL SECURITY', {table}, s.verb) FROM pg_class c, LATERAL (VALUES ('ENABLE', \
         c.relrowsecurity), ('DISABLE', NOT c.relrowsecurity), ('FORCE', c.relforcerowsecurity)) \
         s(verb, is_set) WHERE c.oid = {old} AND s.is_set \
         UNION ALL SELECT format('GRANT %s ON %s TO %s%s', a.privilege_type, {table}, {GRANTEE}) FROM pg_class c, \
         aclexplode(nullif(c.relacl, '{{}}')) a WHERE c.oid = {old} AND a.grantee <> c.relowner",
        table = quote_literal(name)
    )
}

/// The grantee and grant option of a row `a` of `aclexplode`, as arguments of `format`.
const GRANTEE: &str = "CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE quote_ident(pg_get_userbyid(a.grantee)) END, \
     CASE WHEN a.is_grantable THEN ' WITH GRANT OPTION' END";

/// Returns the query that generates statements to restore the old table's views, triggers, policies,
/// rules, extended statistics and NOT VALID checks on the new table, and the privileges on the
/// columns that `new` still has.
fn dependent_objects_query(old: &str, name: &str, new: &str) -> String {
    let options = options_sql("v.reloptions", "");
    format!(
        "SELECT format('CREATE OR REPLACE VIEW %s%s AS %s', v.oid::regclass, ' WITH (' || \
         {options} || ')', rtrim(pg_get_viewdef(v.oid), ';')) FROM pg_class v WHERE \
         v.relkind = 'v' AND v.oid IN (SELECT r.ev_class FROM pg_depend d JOIN pg_rewrite r ON r.oid = d.objid \
         WHERE d.classid = 'pg_rewrite'::regclass AND d.refobjid = {old}) UNION ALL SELECT \
         pg_get_triggerdef(oid) FROM pg_trigger WHERE tgrelid = {old} AND NOT tgisinternal AND tgparentid = 0 \
         UNION ALL SELECT rtrim(pg_get_ruledef(oid), ';') FROM pg_rewrite WHERE ev_class = {old} \
         UNION ALL SELECT format('ALTER TABLE %s %s %s %I', {table}, CASE e.mode WHEN 'D' THEN 'DISABLE' WHEN 'A' \
         THEN 'ENABLE ALWAYS' ELSE 'ENABLE REPLICA' END, e.kind, e.name) FROM (SELECT 'RULE', rulename, ev_enabled \
         FROM pg_rewrite WHERE ev_class = {old} UNION ALL SELECT 'TRIGGER', tgname, tgenabled FROM pg_trigger \
         WHERE tgrelid = {old} AND NOT tgisinternal AND tgparentid = 0) e(kind, name, mode) WHERE e.mode <> 'O' \
         UNION ALL SELECT format('DROP STATISTICS %s.%I; %s', stxnamespace::regnamespace, stxname, \
         pg_get_statisticsobjdef(oid)) FROM pg_statistic_ext WHERE stxrelid = {old} \
         UNION ALL SELECT format('ALTER TABLE %s ADD CONSTRAINT %I %s', {table}, conname, pg_get_constraintdef(oid)) \
         FROM pg_constraint WHERE conrelid = {old} AND contype = 'c' AND NOT convalidated AND conislocal AND \
         conname NOT IN (SELECT conname FROM pg_constraint WHERE conrelid = to_regclass({new})) \
         UNION ALL SELECT {CREATE_POLICY} FROM pg_policy p JOIN pg_class c ON c.oid = p.polrelid WHERE c.oid = {old} \
         UNION ALL SELECT format('GRANT %s (%I) ON %s TO %s%s', a.privilege_type, t.attname, {table}, {GRANTEE}) FROM \
         pg_attribute t JOIN pg_attribute n ON n.attrelid = to_regclass({new}) AND n.attname = t.attname, \
         aclexplode(t.attacl) a WHERE t.attrelid = {old}",
        table = quote_literal(name),
        new = quote_literal(new)
    )
}

/// Drops the staging schemas whose names start with `prefix`, and outdated types that are no longer
/// used. Implements `TargetDdl::drop_staging_tables`.
pub(crate) async fn drop_staging_schemas(session: &mut PgSession, prefix: &str) -> Result<()> {
    let sql = format!(
        "SELECT nspname::text FROM pg_catalog.pg_namespace WHERE starts_with(nspname::text, {})",
        quote_literal(prefix)
    );
    for row in session.rows(&sql).await? {
        for name in row.into_iter().flatten() {
            let drop = format!("DROP SCHEMA IF EXISTS {} CASCADE", ident(&name));
            session
                .run_within(&drop, common::base::limits::DDL_DEADLINE_MS)
                .await?;
        }
    }
    rename_replaced_types::drop_outdated_types(session).await
}
