//! Gives a reloaded table what its live table has only on the target.
//!
//! Indexes and CHECK constraints need a scan, so the staging table gets them before the swap blocks
//! any reader. Foreign keys, publications and settings follow in the swap's transaction.

use common::plan::TablePlan;
use common::protocol::task::TaskKind;
use common::schema::CanonicalType;
use connector_base::shared::target_only::Replacement;
use connector_base::{DdlRequest, Result};

use super::foreign_keys::recreate_key_sql;
use super::reload_staging_tables::{BOUNDS_CONSTRAINT, rewrite_statement};
use super::{DdlSession, query_first_column, sql_builder};
use crate::connection::quote::{ident, quote_literal};
use crate::connection::version::Feature;

/// The memberships `r` in publications `p`, except those of Sterna's jobs, which maintain their own.
const MEMBERSHIPS: &str = "pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid AND \
     p.pubname !~ '^sterna_[0-9a-f]{32}$'";

/// Implements `TargetSchema::keep_target_only`.
pub(crate) async fn run_task(
    ddl: &mut DdlSession,
    work: &DdlRequest,
    live: &[TablePlan],
) -> Result<()> {
    for staging in &work.tables {
        match Replacement::find(live, staging) {
            Some(table) if work.kind == TaskKind::Create => ensure_replaceable(ddl, table).await?,
            Some(table) => complete_staging_table(ddl, table).await?,
            None => {}
        }
    }
    Ok(())
}

/// Returns the SQL name of a target table, and an expression for its OID.
fn name_and_oid(ddl: &DdlSession, table: &TablePlan) -> (String, String) {
    let name = sql_builder::qualified_table_name(&table.target, &ddl.schema);
    let oid = format!("to_regclass({})", quote_literal(&name));
    (name, oid)
}

async fn query_pairs(ddl: &mut DdlSession, sql: &str) -> Result<Vec<(String, String)>> {
    let rows = ddl.session.rows(sql).await?;
    let pairs = rows.into_iter().filter_map(|row| {
        let mut cells = row.into_iter().flatten();
        cells.next().zip(cells.next())
    });
    Ok(pairs.collect())
}

/// Fails if the live table has target-only columns, or a publication that the role cannot alter.
pub(crate) async fn ensure_replaceable(ddl: &mut DdlSession, table: Replacement<'_>) -> Result<()> {
    let (_, old) = name_and_oid(ddl, table.live);
    let sql = format!(
        "SELECT attname::text FROM pg_attribute WHERE attrelid = {old} AND attnum > 0 AND NOT \
         attisdropped ORDER BY attnum"
    );
    table.ensure_columns_planned(query_first_column(&mut ddl.session, &sql).await?)?;
    let sql = format!(
        "SELECT format('its membership in publication %I', p.pubname), format('run ALTER PUBLICATION \
         %I OWNER TO %I', p.pubname, current_user) FROM {MEMBERSHIPS} WHERE r.prrelid = {old} AND NOT \
         pg_has_role(p.pubowner, 'USAGE')"
    );
    match query_pairs(ddl, &sql).await?.first() {
        Some((item, step)) => Err(table.refusal(item, step)),
        None => Ok(()),
    }
}

/// Creates the target-only indexes and valid constraints that the staging table lacks.
pub(crate) async fn complete_staging_table(
    ddl: &mut DdlSession,
    table: Replacement<'_>,
) -> Result<()> {
    let (_, old) = name_and_oid(ddl, table.live);
    let (staging, new) = name_and_oid(ddl, table.staging);
    let add = format!(
        "'ALTER TABLE ' || {} || ' ADD CONSTRAINT ' || quote_ident(k.conname) || ' ' || \
         pg_get_constraintdef(k.oid)",
        quote_literal(&staging)
    );
    let sql = format!(
        "SELECT x.relname::text, coalesce({add}, pg_get_indexdef(x.oid)) FROM pg_index i JOIN pg_class x \
         ON x.oid = i.indexrelid LEFT JOIN pg_constraint k ON k.conindid = x.oid AND k.contype IN ('p', \
         'u', 'x') WHERE i.indrelid = {old} AND i.indisvalid AND (NOT i.indisprimary OR {}) ORDER BY x.oid",
        table
            .planned()
            .all(|planned| planned.primary_key.is_empty())
    );
    let mut items = query_pairs(ddl, &sql).await?;
    items.retain(|(name, _)| !table.plans_index(name));
    // A text column that stands for another engine's enum has an unnamed CHECK.
    let enums = table.live.target.columns.iter().filter(|column| {
        matches!(column.canonical, CanonicalType::Enum { .. }) && column.native_type == "text"
    });
    let enums = sql_builder::text_array(&Vec::from_iter(enums.map(|column| column.name.clone())));
    let sql = format!(
        "SELECT k.conname::text, {add} FROM pg_constraint k WHERE k.conrelid = {old} AND k.contype = 'c' \
         AND k.convalidated AND k.conname <> '{BOUNDS_CONSTRAINT}' AND NOT EXISTS (SELECT FROM \
         pg_attribute a WHERE a.attrelid = k.conrelid AND k.conkey = ARRAY[a.attnum] AND a.attname::text \
         = ANY ({enums}) AND k.conname ~ '_check[0-9]*$') ORDER BY k.oid"
    );
    let mut checks = query_pairs(ddl, &sql).await?;
    table.remove_planned_checks(&mut checks, |name| {
        name.trim_end_matches(char::is_numeric).ends_with("_check")
    });
    items.extend(checks);
    if items.is_empty() {
        return Ok(());
    }
    let sql = format!(
        "SELECT conname::text FROM pg_constraint WHERE conrelid = {new} UNION SELECT x.relname::text FROM \
         pg_index i JOIN pg_class x ON x.oid = i.indexrelid WHERE i.indrelid = {new}"
    );
    let existing = query_first_column(&mut ddl.session, &sql).await?;
    items.retain(|(name, _)| !existing.contains(name));
    let schema = table.staging.target.schema.as_deref().unwrap_or_default();
    for (name, create) in items {
        let created = ddl
            .execute(&rewrite_statement(&create, schema, &staging))
            .await;
        let item = format!("index or constraint {}", ident(&name));
        created.map_err(|failed| table.rejection(&item, failed.error))?;
    }
    Ok(())
}

/// Removes the live table from its publications. Returns a description of each remaining target-only
/// item, with the statement that restores it after the swap. Foreign keys to the tables of the OID
/// array `obsolete` are omitted.
pub(crate) async fn detach(
    ddl: &mut DdlSession,
    table: Replacement<'_>,
    obsolete: &str,
) -> Result<Vec<(String, String)>> {
    let (name, old) = name_and_oid(ddl, table.live);
    let name = quote_literal(&name);
    let keys = [table.live, table.staging]
        .map(|plan| sql_builder::foreign_key_statements(plan, false, &ddl.schema));
    let keys = sql_builder::text_array(&Vec::from_iter(
        keys.into_iter().flatten().map(|(key, _)| key),
    ));
    let filters = if ddl.session.server.has(Feature::PublicationFilters) {
        "concat((SELECT ' (' || string_agg(quote_ident(a.attname), ', ') || ')' FROM pg_attribute a WHERE \
         a.attrelid = r.prrelid AND a.attnum = ANY (r.prattrs)), ' WHERE (' || pg_get_expr(r.prqual, \
         r.prrelid) || ')')"
    } else {
        "''"
    };
    let sql = format!(
        "SELECT format('foreign key %I', k.conname), {} \
         FROM pg_constraint k JOIN pg_class c ON c.oid = k.conrelid WHERE c.oid = {old} \
         AND k.contype = 'f' AND k.conparentid = 0 AND k.conname <> ALL ({keys}::name[]) AND \
         (k.confrelid = ANY ({obsolete})) IS NOT TRUE \
         UNION ALL SELECT format('its membership in publication %I', p.pubname), format('ALTER PUBLICATION \
         %I ADD TABLE ONLY %s%s', p.pubname, {name}, {filters}) FROM {MEMBERSHIPS} WHERE r.prrelid = {old} \
         UNION ALL {}",
        recreate_key_sql("false"),
        settings_query(ddl, table)
    );
    let items = query_pairs(ddl, &sql).await?;
    let sql = format!(
        "SELECT format('ALTER PUBLICATION %I DROP TABLE ONLY %s', p.pubname, {name}) FROM {MEMBERSHIPS} \
         WHERE r.prrelid = {old}"
    );
    for statement in query_first_column(&mut ddl.session, &sql).await? {
        ddl.execute(&statement).await?;
    }
    Ok(items)
}

/// Returns the query for the settings that the old plan does not explain. A published table always
/// keeps its replica identity, on which subscribers, row filters and column lists depend.
fn settings_query(ddl: &DdlSession, table: Replacement<'_>) -> String {
    let (name, old) = name_and_oid(ddl, table.live);
    let (_, new) = name_and_oid(ddl, table.staging);
    let name = quote_literal(&name);
    let planned = quote_literal(table.live.target.native_ddl.as_deref().unwrap_or_default());
    let kept_index = |flag: &str| {
        format!(
            "(SELECT quote_ident(x.relname) FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid JOIN \
             pg_class y ON y.relname = x.relname JOIN pg_index j ON j.indexrelid = y.oid WHERE i.indrelid \
             = c.oid AND i.{flag} AND j.indrelid = {new})"
        )
    };
    format!(
        "SELECT s.item, format('ALTER TABLE {only}%s %s', {name}, s.action) FROM pg_class c, LATERAL (\
         SELECT 'its replica identity', 'REPLICA IDENTITY ' || CASE c.relreplident WHEN 'f' THEN 'FULL' WHEN \
         'n' THEN 'NOTHING' WHEN 'i' THEN 'USING INDEX ' || {identity} ELSE 'DEFAULT' END WHERE \
         (c.relreplident <> 'd' AND strpos({planned}, ' REPLICA IDENTITY ') = 0) OR ((c.relreplident <> 'd' \
         OR {has_key}) AND EXISTS (SELECT FROM {MEMBERSHIPS} WHERE r.prrelid = c.oid)) \
         UNION ALL SELECT 'its cluster order', 'CLUSTER ON ' || {cluster} \
         UNION ALL SELECT 'storage parameter ' || o.option_name, format('SET (%I = %L)', o.option_name, \
         o.option_value) FROM pg_options_to_table(c.reloptions) o WHERE strpos({planned}, format('%I=%L', \
         o.option_name, o.option_value)) = 0) s(item, action) WHERE c.oid = {old} AND s.action IS NOT NULL",
        only = if table.staging.target.is_hypertable() {
            ""
        } else {
            "ONLY "
        },
        identity = kept_index("indisreplident"),
        cluster = kept_index("indisclustered"),
        has_key = !table.staging.target.primary_key.is_empty()
    )
}
