//! Tables of which the log says too little to tell which row a change is about. A job that may has them log
//! whole rows for its time (REPLICA IDENTITY FULL) and puts back what they logged before. That is noted in the
//! comment of its publication: whoever drops the one does the other, whatever became of the job. Jobs that follow
//! a table at the same time all have the note, also those that may not do so themselves: the last to end puts back.

use std::collections::BTreeSet;

use common::id::JobUid;
use common::plan::TablePlan;
use common::schema::TableSchema;

use super::super::inspect_sql::NOTED;
use super::super::quote::{ident, qualified, text};
use super::super::session::{Duty, Host, Session};
use super::{facts, names};
use crate::connector::{Result, Role};

/// How the note of a job begins that may do it, and of one that only puts back what another one did.
const MAY: &str = "[0]";
const PUTS_BACK: &str = "[-1]";

/// The lock by which one job at a time notes what it finds, or puts it back.
const TURN: i64 = 0x7374_6572_6e61;

/// Takes the lock for this session, or lets go of it.
pub async fn turn(session: &mut Session, take: bool) -> Result<()> {
    let verb = if take { "lock" } else { "unlock" };
    let sql = format!("SELECT pg_catalog.pg_advisory_{verb}({TURN})");
    session.run(&sql).await?;
    Ok(())
}

/// Statements that have `tables` log whole rows where they log too little, if the job `may`, and note what they
/// logged; to be run in one transaction with those that publish the tables, after which such a table refuses updates.
pub async fn begin(
    session: &mut Session,
    host: &Host,
    publication: &str,
    tables: &[TableSchema],
    may: bool,
) -> Result<Vec<String>> {
    let (mut lacking, mut all) = (BTreeSet::new(), BTreeSet::new());
    for relation in facts::relations(session, host, tables).await? {
        let lacks = |table| facts::identity_lacks(table, &relation).is_some();
        if may && tables.get(relation.at).is_some_and(lacks) && relation.may_log_all() {
            lacking.insert(relation.name.clone());
        }
        all.insert(relation.name);
    }
    let mut entries = by_others(session, publication, &all).await?;
    if !may && entries.is_empty() {
        return Ok(Vec::new());
    }
    entries.extend(now(session, &lacking).await?);
    let begun = if may { MAY } else { PUTS_BACK };
    let note = noted(session, publication).await?;
    let mut note = note.map_or_else(
        || format!("[{begun}]"),
        |note| note.replacen(PUTS_BACK, begun, 1),
    );
    for entry in entries {
        note.truncate(note.len() - 1);
        note.push_str(&format!(", {entry}]"));
    }
    let comment = format!(
        "COMMENT ON PUBLICATION {} IS {}",
        ident(publication),
        text(&note)
    );
    let all =
        { lacking.iter() }.map(|table| format!("ALTER TABLE ONLY {table} REPLICA IDENTITY FULL"));
    Ok(std::iter::once(comment).chain(all).collect())
}

/// What a job has noted; None = nothing.
async fn noted(session: &mut Session, publication: &str) -> Result<Option<String>> {
    let sql = format!(
        "SELECT btrim(obj_description(oid, 'pg_publication')) FROM pg_catalog.pg_publication WHERE pubname \
         = {} AND obj_description(oid, 'pg_publication') ~ '^\\[\\['",
        text(publication)
    );
    Ok(session.cell(&sql).await?)
}

/// `c.oid IN …`; none = no table.
fn of(tables: &BTreeSet<String>) -> String {
    let named = tables.iter();
    let named = named.map(|table| format!("{}::regclass", text(table)));
    let named: Vec<String> = named.collect();
    format!("c.oid = ANY (ARRAY[{}]::oid[])", named.join(", "))
}

/// What tables log of an old row now, as it is noted.
async fn now(session: &mut Session, tables: &BTreeSet<String>) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT json_build_array(c.oid::int8, c.relreplident, (SELECT x.relname FROM pg_index i JOIN pg_class \
         x ON x.oid = i.indexrelid WHERE i.indrelid = c.oid AND i.indisreplident))::text FROM pg_class c WHERE {}",
        of(tables)
    );
    let rows = session.rows(&sql).await?;
    Ok(rows.into_iter().flatten().flatten().collect())
}

/// What other jobs have noted of tables that log whole rows for them.
async fn by_others(
    session: &mut Session,
    publication: &str,
    tables: &BTreeSet<String>,
) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT DISTINCT ON (c.oid) noted::text FROM {NOTED} JOIN pg_class c ON c.oid::int8 = (noted ->> 0)::int8 \
         WHERE p.pubname <> {} AND c.relreplident = 'f' AND {}",
        text(publication),
        of(tables)
    );
    let rows = session.rows(&sql).await?;
    Ok(rows.into_iter().flatten().flatten().collect())
}

/// Statements that put back what was noted, but of tables that others publish: their updates would fail.
/// Without its index a table logs nothing of an old row, as the server has it too.
pub async fn end(session: &mut Session, publication: &str) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT format('ALTER TABLE ONLY %I.%I REPLICA IDENTITY %s', n.nspname, c.relname, CASE noted ->> 1 \
         WHEN 'i' THEN coalesce('USING INDEX ' || quote_ident(x.relname), 'NOTHING') WHEN 'n' THEN 'NOTHING' \
         ELSE 'DEFAULT' END) FROM {NOTED} JOIN pg_class c ON c.oid::int8 = (noted ->> 0)::int8 JOIN pg_namespace n \
         ON n.oid = c.relnamespace LEFT JOIN (pg_index i JOIN pg_class x ON x.oid = i.indexrelid) ON \
         i.indrelid = c.oid AND x.relname = (noted ->> 2) WHERE p.pubname = {} AND c.relreplident = 'f' AND \
         NOT EXISTS (SELECT FROM pg_publication_tables o WHERE o.pubname <> p.pubname AND o.schemaname = \
         n.nspname AND o.tablename = c.relname)",
        text(publication)
    );
    let rows = session.rows(&sql).await?;
    Ok(rows.into_iter().flatten().flatten().collect())
}

/// See [`crate::connector::Followable::publish`]: tables that came, or were made again, aren't in the
/// publication.
pub async fn publish(host: &Host, job: &JobUid, tables: &[TablePlan], may: bool) -> Result<()> {
    let mut session = host.open(Role::Source, Duty::Define).await?;
    let name = names::name(job);
    let there = format!(
        "SELECT oid::text FROM pg_catalog.pg_publication WHERE pubname = {}",
        text(&name)
    );
    let Some(publication) = session.cell(&there).await? else {
        // A slot of the user's, with a publication of its name.
        return Ok(());
    };
    turn(&mut session, true).await?;
    for plan in tables {
        let table = qualified(
            host.schema_of(plan.source.schema.as_deref()),
            &plan.source.name,
        );
        let has = format!(
            "SELECT 1::text FROM pg_catalog.pg_publication_rel WHERE prpubid = {publication} AND prrelid \
             = {}::regclass",
            text(&table)
        );
        // One that is in it may have lost its key.
        let one = std::slice::from_ref(&plan.source);
        let mut add = begin(&mut session, host, &name, one, may).await?;
        if session.cell(&has).await?.is_none() {
            add.push(format!(
                "ALTER PUBLICATION {} ADD TABLE ONLY {table}",
                ident(&name)
            ));
        }
        if !add.is_empty() {
            session.run(&add.join("; ")).await?;
        }
    }
    Ok(())
}
