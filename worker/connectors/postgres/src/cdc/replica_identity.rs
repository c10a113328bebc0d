//! Sets REPLICA IDENTITY FULL on published tables whose changes would not identify their rows, and
//! restores the previous setting when the job ends. This requires `--set-replica-identity`.
//!
//! The previous settings are stored in the comment of the job's publication, so any process that
//! drops the publication can restore them. Concurrent jobs on the same table all copy that record,
//! even without the option, and the last one to end restores the setting.

use std::collections::BTreeSet;

use common::base::id::JobUid;
use common::plan::TablePlan;
use common::schema::TableSchema;
use connector_base::{Error, Result, Role};

use super::schema_poll::includes_partitions;
use super::{position, prerequisites};
use crate::catalog::table_queries::{SAVED_IDENTITIES, partition_tree_sql};
use crate::connection::quote::{ident, qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::connection::version::Feature;

/// First element of the publication comment of a job that may change replica identities. The next
/// constant marks a job that only restores the changes of other jobs.
const MAY_CHANGE: &str = "[0]";
const RESTORE_ONLY: &str = "[-1]";

/// Key of the advisory lock that serializes saving and restoring replica identities across jobs.
const IDENTITY_LOCK_KEY: i64 = 0x7374_6572_6e61;

/// Acquires or releases the session-level advisory lock for replica identity changes.
pub(crate) async fn set_identity_lock(session: &mut PgSession, take: bool) -> Result<()> {
    let verb = if take { "lock" } else { "unlock" };
    let sql = format!("SELECT pg_catalog.pg_advisory_{verb}({IDENTITY_LOCK_KEY})");
    session.run(&sql).await?;
    Ok(())
}

/// Returns the statements that save the current replica identities and, if `may_change` is set, switch
/// insufficient ones to FULL. They must run in the transaction that publishes the tables, because a
/// published table without a replica identity rejects updates.
pub(crate) async fn set_identity_statements(
    session: &mut PgSession,
    host: &PgEndpoint,
    publication: &str,
    tables: &[TableSchema],
    may_change: bool,
) -> Result<Vec<String>> {
    let (mut lacking, mut all) = (BTreeSet::new(), BTreeSet::new());
    for relation in prerequisites::leaf_relations(session, host, tables).await? {
        let lacks = |table| prerequisites::identity_problem(table, &relation).is_some();
        if may_change
            && tables.get(relation.at).is_some_and(lacks)
            && relation.can_set_full_identity()
        {
            lacking.insert(relation.name.clone());
        }
        all.insert(relation.name);
    }
    let mut entries = saved_by_other_jobs(session, publication, &all).await?;
    if !may_change && entries.is_empty() {
        return Ok(Vec::new());
    }
    entries.extend(current_identities(session, &lacking).await?);
    let header = if may_change { MAY_CHANGE } else { RESTORE_ONLY };
    let note = saved_identities(session, publication).await?;
    let mut note = note.map_or_else(
        || format!("[{header}]"),
        |note| note.replacen(RESTORE_ONLY, header, 1),
    );
    for entry in entries {
        note.truncate(note.len() - 1);
        note.push_str(&format!(", {entry}]"));
    }
    let comment = format!(
        "COMMENT ON PUBLICATION {} IS {}",
        ident(publication),
        quote_literal(&note)
    );
    let all =
        { lacking.iter() }.map(|table| format!("ALTER TABLE ONLY {table} REPLICA IDENTITY FULL"));
    Ok(std::iter::once(comment).chain(all).collect())
}

/// Returns the replica identities saved in a publication's comment, if any.
async fn saved_identities(session: &mut PgSession, publication: &str) -> Result<Option<String>> {
    let sql = format!(
        "SELECT btrim(obj_description(oid, 'pg_publication')) FROM pg_catalog.pg_publication WHERE pubname \
         = {} AND obj_description(oid, 'pg_publication') ~ '^\\[\\['",
        quote_literal(publication)
    );
    Ok(session.scalar(&sql).await?)
}

/// Returns an SQL condition that matches `c.oid` against `tables`. An empty set matches nothing.
fn oid_filter(tables: &BTreeSet<String>) -> String {
    let named = tables.iter();
    let named = named.map(|table| format!("{}::regclass", quote_literal(table)));
    let named: Vec<String> = named.collect();
    format!("c.oid = ANY (ARRAY[{}]::oid[])", named.join(", "))
}

/// Returns the current replica identity of each table, as JSON entries for the publication comment.
async fn current_identities(
    session: &mut PgSession,
    tables: &BTreeSet<String>,
) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT json_build_array(c.oid::int8, c.relreplident, (SELECT x.relname FROM pg_index i JOIN pg_class \
         x ON x.oid = i.indexrelid WHERE i.indrelid = c.oid AND i.indisreplident))::text FROM pg_class c WHERE {}",
        oid_filter(tables)
    );
    let rows = session.rows(&sql).await?;
    Ok(rows.into_iter().flatten().flatten().collect())
}

/// Returns the entries that other jobs have saved for those `tables` that they switched to REPLICA
/// IDENTITY FULL.
async fn saved_by_other_jobs(
    session: &mut PgSession,
    publication: &str,
    tables: &BTreeSet<String>,
) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT DISTINCT ON (c.oid) noted::text FROM {SAVED_IDENTITIES} JOIN pg_class c ON c.oid::int8 = (noted ->> 0)::int8 \
         WHERE p.pubname <> {} AND c.relreplident = 'f' AND {}",
        quote_literal(publication),
        oid_filter(tables)
    );
    let rows = session.rows(&sql).await?;
    Ok(rows.into_iter().flatten().flatten().collect())
}

/// Returns the statements that restore the saved replica identities. Tables in another publication
/// are skipped, because their updates would fail. If the identity index was dropped, NOTHING is
/// used, which matches the server's behavior.
pub(crate) async fn restore_identity_statements(
    session: &mut PgSession,
    publication: &str,
) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT format('ALTER TABLE ONLY %I.%I REPLICA IDENTITY %s', n.nspname, c.relname, CASE noted ->> 1 \
         WHEN 'i' THEN coalesce('USING INDEX ' || quote_ident(x.relname), 'NOTHING') WHEN 'n' THEN 'NOTHING' \
         ELSE 'DEFAULT' END) FROM {SAVED_IDENTITIES} JOIN pg_class c ON c.oid::int8 = (noted ->> 0)::int8 JOIN pg_namespace n \
         ON n.oid = c.relnamespace LEFT JOIN (pg_index i JOIN pg_class x ON x.oid = i.indexrelid) ON \
         i.indrelid = c.oid AND x.relname = (noted ->> 2) WHERE p.pubname = {} AND c.relreplident = 'f' AND \
         NOT EXISTS (SELECT FROM pg_publication_tables o WHERE o.pubname <> p.pubname AND o.schemaname = \
         n.nspname AND o.tablename = c.relname)",
        quote_literal(publication)
    );
    let rows = session.rows(&sql).await?;
    Ok(rows.into_iter().flatten().flatten().collect())
}

/// Adds new or recreated tables to the job's publication, and sets their replica identity if
/// allowed. Implements `Publications::publish`.
pub(crate) async fn add_to_publication(
    host: &PgEndpoint,
    job: &JobUid,
    tables: &[TablePlan],
    may_change: bool,
) -> Result<()> {
    let mut session = host.open(Role::Source, PgPurpose::Ddl).await?;
    let name = position::slot_name(job);
    let oid_query = format!(
        "SELECT oid::text FROM pg_catalog.pg_publication WHERE pubname = {}",
        quote_literal(&name)
    );
    let Some(publication) = session.scalar(&oid_query).await? else {
        // The job uses a replication slot and publication that the user manages.
        return Ok(());
    };
    set_identity_lock(&mut session, true).await?;
    for plan in tables
        .iter()
        .filter(|plan| prerequisites::is_logged(&plan.source))
    {
        // An already published table may have lost its key, so its replica identity is checked too.
        let schemas = std::slice::from_ref(&plan.source);
        let mut add =
            set_identity_statements(&mut session, host, &name, schemas, may_change).await?;
        for table in publishable_relations(&mut session, host, plan).await? {
            let member_query = format!(
                "SELECT 1::text FROM pg_catalog.pg_publication_rel WHERE prpubid = {publication} AND \
                 prrelid = {}::regclass",
                quote_literal(&table)
            );
            if session.scalar(&member_query).await?.is_none() {
                add.push(format!(
                    "ALTER PUBLICATION {} ADD TABLE ONLY {table}",
                    ident(&name)
                ));
            }
        }
        if !add.is_empty() {
            session.run(&add.join("; ")).await?;
        }
    }
    Ok(())
}

/// Removes from the publications of `jobs` the tables that reject UPDATE and DELETE for lack of a
/// replica identity, and the partitioned tables that publish them. Implements
/// `Publications::unpublish_blocked_tables`.
pub(crate) async fn unpublish_blocked_tables(
    host: &PgEndpoint,
    jobs: &BTreeSet<JobUid>,
) -> Result<Vec<String>> {
    let mut session = host.open(Role::Source, PgPurpose::Ddl).await?;
    if !session.server.has(Feature::Publications) {
        return Ok(Vec::new());
    }
    let names = Vec::from_iter(
        jobs.iter()
            .map(|job| quote_literal(&position::slot_name(job))),
    );
    let names = names.join(", ");
    let tree = partition_tree_sql("r.oid");
    let sql = format!(
        "SELECT b.pubname::text, r.oid::regclass::text FROM pg_publication b JOIN pg_publication_rel m \
         ON m.prpubid = b.oid JOIN pg_class r ON r.oid = m.prrelid WHERE b.pubname = ANY \
         (ARRAY[{names}]::name[]) AND (SELECT count(*) > 0 FROM pg_class c WHERE c.oid = ANY (CASE \
         r.relkind WHEN 'r' THEN ARRAY[r.oid] ELSE ARRAY(SELECT relid::oid FROM {tree} p WHERE isleaf) \
         END) AND c.relkind = 'r' AND CASE c.relreplident WHEN 'f' THEN EXISTS (SELECT FROM pg_attribute \
         g WHERE g.attrelid = c.oid AND g.attgenerated = 'v' AND NOT g.attisdropped) ELSE NOT EXISTS \
         (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisvalid AND i.indimmediate AND CASE \
         c.relreplident WHEN 'd' THEN i.indisprimary WHEN 'i' THEN i.indisreplident END) END) \
         ORDER BY 1, 2"
    );
    let mut warnings = Vec::new();
    for row in session.rows(&sql).await? {
        let mut cells = row.into_iter().flatten();
        let Some((publication, table)) = cells.next().zip(cells.next()) else {
            continue;
        };
        let statement = format!(
            "ALTER PUBLICATION {} DROP TABLE ONLY {table}",
            ident(&publication)
        );
        warnings.push(match session.run(&statement).await {
            Ok(_) => format!(
                "removed table {table} from publication {publication}, which made UPDATE and \
                 DELETE fail: the table or one of its partitions has no usable replica identity"
            ),
            Err(failed) => format!(
                "UPDATE and DELETE on table {table} are failing on the source, because it is \
                 published without a usable replica identity; run {statement}, which failed with: {}",
                Error::from(failed).failure.what
            ),
        });
    }
    Ok(warnings)
}

/// Returns the quoted names under which a publication lists a job table: its own, or those of its
/// leaf partitions if the server cannot publish a partitioned table.
pub(crate) async fn publishable_relations(
    session: &mut PgSession,
    host: &PgEndpoint,
    plan: &TablePlan,
) -> Result<Vec<String>> {
    let table = qualified(
        host.schema_of(plan.source.schema.as_deref()),
        &plan.source.name,
    );
    if plan.source.member.is_none() || session.server.has(Feature::PublishedPartitionedTables) {
        return Ok(vec![table]);
    }
    let sql = format!(
        "SELECT c.oid::regclass::text FROM pg_partition_tree({0}::regclass) t JOIN pg_class c ON \
         c.oid = t.relid WHERE c.relkind = 'r' AND ({1} OR c.oid = {0}::regclass)",
        quote_literal(&table),
        includes_partitions(plan)
    );
    Ok(session
        .rows(&sql)
        .await?
        .into_iter()
        .flatten()
        .flatten()
        .collect())
}
