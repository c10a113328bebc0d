//! Truncates the job's tables. Those linked by foreign keys must share one statement.
//! PostgreSQL also requires referencing tables outside the job to be truncated, which is done only
//! if they are empty.

use common::base::error_code::Code;
use common::base::limits::BATCH_TABLES_MAX;
use connector_base::{Error, Result};

use super::{DdlSession, query_each_relation};
use crate::catalog::table_queries::is_chunk;
use crate::connection::quote::quote_literal;
use crate::connection::session::PgSession;

/// A table to truncate: its quoted name and its entry in the TRUNCATE list, such as `ONLY x`.
pub(crate) struct TruncateItem {
    pub name: String,
    pub clause: String,
}

pub(crate) async fn truncate_tables(ddl: &mut DdlSession, tables: &[TruncateItem]) -> Result<()> {
    if tables.is_empty() {
        return Ok(());
    }
    let all = tables.iter();
    let all = all.map(|table| format!("{}::regclass", quote_literal(&table.name)));
    let all = format!("ARRAY[{}]::oid[]", all.collect::<Vec<_>>().join(", "));
    let others = find_referencing_tables(&mut ddl.session, &all).await?;
    let statements = truncate_statements(&mut ddl.session, tables, &others).await?;
    let is_replica = ddl.session.server.has_event_triggers
        && ddl
            .session
            .scalar("SHOW session_replication_role")
            .await?
            .as_deref()
            == Some("replica");
    // Disable TRUNCATE triggers. If the role lacks that privilege, preflight has confirmed that
    // there are none.
    let triggers_off = ddl
        .session
        .run("SET session_replication_role = replica")
        .await;
    ddl.execute_each(&statements).await?;
    if triggers_off.is_ok() && !is_replica {
        let restore = "SET session_replication_role = origin";
        ddl.session.run(restore).await?;
    }
    Ok(())
}

/// Returns one statement for the first tables and all that may be linked by foreign keys, and more
/// for the rest, because the server's lock table cannot hold thousands of tables.
async fn truncate_statements(
    session: &mut PgSession,
    tables: &[TruncateItem],
    others: &[ReferencingTable],
) -> Result<Vec<String>> {
    let (first, rest) = tables.split_at(tables.len().min(BATCH_TABLES_MAX));
    let names = Vec::from_iter(rest.iter().map(|table| table.name.clone()));
    // Both ends of a foreign key have triggers.
    let query = "SELECT 1 FROM pg_catalog.pg_class c WHERE c.oid = t.oid AND (c.relhastriggers OR \
                 c.relkind = 'p')";
    let links = query_each_relation(session, &names, query).await?;
    let mut together = Vec::from_iter(first.iter().map(|table| table.clause.as_str()));
    let mut separate = Vec::new();
    for (table, links) in rest.iter().zip(links) {
        if links.is_empty() {
            separate.push(table.clause.as_str());
        } else {
            together.push(&table.clause);
        }
    }
    together.extend(others.iter().map(|other| other.name.as_str()));
    let truncate = |clauses: &[&str]| format!("TRUNCATE TABLE {}", clauses.join(", "));
    let mut statements = vec![with_emptiness_check(&truncate(&together), others)];
    statements.extend(separate.chunks(BATCH_TABLES_MAX).map(truncate));
    Ok(statements)
}

/// Fails if a non-empty table outside `all` references a table in it. `all` is an SQL array of
/// table OIDs.
pub(crate) async fn ensure_referencing_tables_empty(
    session: &mut PgSession,
    all: &str,
) -> Result<()> {
    find_referencing_tables(session, all).await.map(drop)
}

/// Returns the names of the tables that lack row-level security, among an SQL array of OIDs. Fails if
/// the role may not enable it.
pub(crate) async fn tables_to_secure(session: &mut PgSession, oids: &str) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT oid::regclass::text, CASE WHEN NOT pg_has_role(relowner, 'USAGE') THEN format('ALTER TABLE %s OWNER TO %I', \
         oid::regclass, current_user) END FROM pg_catalog.pg_class WHERE NOT relrowsecurity AND oid = ANY ({oids})"
    );
    let mut names = Vec::new();
    for row in session.rows(&sql).await? {
        if let [Some(name), Some(fix)] = row.as_slice() {
            let what =
                format!("only the owner of {name} can enable the source's row-level security");
            let mut error = Error::permanent(Code::Privileges, what);
            error.failure.fixes.push(fix.clone());
            return Err(error);
        }
        names.extend(row.into_iter().flatten());
    }
    Ok(names)
}

struct ReferencingTable {
    name: String,
    /// True for a partitioned table. Its partitions hold the rows and are listed separately.
    is_partitioned: bool,
}

/// Returns the other tables that reference the tables in `all`, directly or indirectly, excluding
/// partitions of those tables. Fails if any of them contains rows.
async fn find_referencing_tables(
    session: &mut PgSession,
    all: &str,
) -> Result<Vec<ReferencingTable>> {
    let sql = format!(
        "WITH RECURSIVE r(oid) AS (SELECT unnest({all}) UNION SELECT c.conrelid FROM r JOIN pg_catalog.pg_constraint \
         c ON c.confrelid = r.oid AND c.contype = 'f') SELECT format('%I.%I', n.nspname, t.relname), (t.relkind = 'p')::text FROM r JOIN \
         pg_catalog.pg_class t ON t.oid = r.oid JOIN pg_catalog.pg_namespace n ON n.oid = t.relnamespace WHERE r.oid \
         <> ALL ({all}) AND NOT EXISTS (SELECT FROM pg_catalog.pg_partition_ancestors(r.oid) a(relid) WHERE \
         a.relid::oid = ANY ({all})) AND NOT {} ORDER BY 1",
        is_chunk("r.oid")
    );
    let rows = session.rows(&sql).await?;
    let other = |row: Vec<Option<String>>| {
        let mut cells = row.into_iter().flatten();
        let name = cells.next()?;
        let is_root = cells.next()? == "true";
        Some(ReferencingTable {
            name,
            is_partitioned: is_root,
        })
    };
    let others: Vec<ReferencingTable> = rows.into_iter().filter_map(other).collect();
    let mut filled = Vec::new();
    for ReferencingTable { name, .. } in others.iter().filter(|other| !other.is_partitioned) {
        let holds = format!("SELECT EXISTS (SELECT FROM {name})::text");
        if session.scalar(&holds).await?.as_deref() == Some("true") {
            filled.push(name.clone());
        }
    }
    if filled.is_empty() {
        return Ok(others);
    }
    let names = filled.join(", ");
    let what = format!(
        "cannot truncate the job's tables, because non-empty tables outside the job reference \
         them: {names}"
    );
    let mut error = Error::permanent(Code::TargetNotEmpty, what);
    error.failure.fixes = vec![
        format!("if their rows are not needed, run on the target: TRUNCATE TABLE {names}"),
        "or include the referencing tables in the job: remove them from -x, or add them with -t"
            .to_owned(),
    ];
    Err(error)
}

/// Wraps TRUNCATE in a block that locks the referencing tables and confirms that they are still
/// empty.
fn with_emptiness_check(truncate: &str, others: &[ReferencingTable]) -> String {
    if others.is_empty() {
        return truncate.to_owned();
    }
    let checks: String = { others.iter() }
        .filter(|other| !other.is_partitioned)
        .map(|ReferencingTable { name, .. }| {
            let what = quote_literal(&format!("cannot truncate: referencing table {name} is no longer empty"));
            format!(
                "LOCK TABLE {name} IN ACCESS EXCLUSIVE MODE; IF EXISTS (SELECT FROM {name}) THEN RAISE EXCEPTION USING \
                 MESSAGE = {what}; END IF; "
            )
        })
        .collect();
    let body = format!("BEGIN {checks}{truncate}; END");
    format!("DO {}", quote_literal(&body))
}
