//! Applies CDC changes to a PostgreSQL target in batches. Rows are deleted by key list and inserted
//! with COPY, or with INSERT if there are only a few. The shared [`Applier`] handles step order,
//! fencing and checkpoints.
//!
//! The session uses `session_replication_role = replica`, which disables triggers and foreign key
//! checks, so tables can be changed in any order. That setting also disables deferrable unique
//! constraints; on tables that have one, duplicates are detected by counting the rows with the
//! inserted keys.

mod alter;
mod exchange;
mod rows;
mod search;
mod table;

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use common::change::net::NetChanges;
use common::code::Code;
use common::id::TableNo;
use common::limits;
use common::plan::TablePlan;
use common::value::RowBatch;

pub use self::exchange::discard;
use self::table::{Table, open_transaction};
use super::define::Target;
use super::error::Failed;
use super::gate::others;
use super::quote::text;
use super::session::{Host, Session};
use super::writer;
use crate::connector::guard::GUARDS;
use crate::connector::recovery::applier::{Applier, Engine, Keys};
use crate::connector::recovery::books::Books;
use crate::connector::recovery::{self};
use crate::connector::search::Search;
use crate::connector::{ApplyWork, Error, Exchange, Result, TargetApplier};

pub fn open(host: &Host, work: ApplyWork) -> Result<Box<dyn TargetApplier>> {
    let sets = Sets {
        host: host.clone(),
        work: work.clone(),
        tables: BTreeMap::new(),
        changed: BTreeSet::new(),
    };
    Ok(Box::new(Applier::new(sets, work)))
}

struct Sets {
    host: Host,
    work: ApplyWork,
    tables: BTreeMap<TableNo, Table>,
    /// Tables modified in the open transaction.
    changed: BTreeSet<TableNo>,
}

/// Fails if a job table has an enabled trigger or foreign key. Called when the role is not allowed
/// to set `session_replication_role`.
async fn refuse_triggers(session: &mut Session, host: &Host, work: &ApplyWork) -> Result<()> {
    let names = work.tables.iter().map(|plan| {
        let table = &plan.target;
        let schema = host.schema_of(table.schema.as_deref());
        text(&super::quote::qualified(schema, &table.name))
    });
    let names = names.collect::<Vec<_>>().join(", ");
    let sql = format!(
        "SELECT g.tgrelid::regclass::text FROM pg_catalog.pg_trigger g JOIN pg_catalog.pg_proc p \
         ON p.oid = g.tgfoid WHERE g.tgenabled IN ('O', 'R') AND p.proname <> 'unique_key_recheck' \
         AND g.tgname !~ '^{GUARDS}' AND g.tgrelid = ANY (ARRAY(SELECT to_regclass(n) FROM unnest(ARRAY[{names}]::text[]) n)) \
         LIMIT 1"
    );
    let Some(table) = session.cell(&sql).await? else {
        return Ok(());
    };
    let what = format!(
        "table {table} has foreign keys or triggers that would fire again for replicated \
         changes, and the target user lacks the privilege to disable them with \
         session_replication_role"
    );
    let mut error = Error::permanent(Code::Privileges, what);
    let fix = "GRANT SET ON PARAMETER session_replication_role TO <user>, for the user in the \
         target URL (before PostgreSQL 15: ALTER ROLE <user> SUPERUSER)";
    error.failure.fixes.push(fix.to_owned());
    Err(error)
}

#[async_trait]
impl Engine for Sets {
    type Session = Session;

    const BEGIN: &'static str = "BEGIN";

    async fn connect(&self) -> Result<(Session, Option<Books>)> {
        writer::connect(&self.host).await
    }

    async fn settle(&mut self, session: &mut Session) -> Result<()> {
        let quiet: std::result::Result<u64, Failed> =
            session.run("SET session_replication_role = replica").await;
        match quiet {
            Ok(_) => Ok(()),
            Err(failed) if failed.error.failure.code == Code::Privileges => {
                refuse_triggers(session, &self.host, &self.work).await
            }
            Err(failed) => Err(failed.into()),
        }
    }

    async fn apply(
        &mut self,
        session: &mut Session,
        begin: &str,
        changes: NetChanges,
    ) -> Result<Keys> {
        let mut begin = begin.to_owned();
        let no = changes.table;
        if !self.tables.contains_key(&no) {
            let Some(plan) = self.work.tables.get(no.0 as usize) else {
                let what = format!("the plan has no table {}", no.0);
                return Err(Error::permanent(Code::Internal, what));
            };
            let table = Table::new(session, &self.host, plan).await?;
            self.tables.insert(no, table);
        }
        self.changed.insert(no);
        let table = &self.tables[&no];
        if changes.truncate {
            let sql = format!("{begin}DELETE FROM {}", table.relation);
            session.run_all(&sql, limits::TRANSFER_DEADLINE_MS).await?;
            begin.clear();
        }
        if !changes.deletes.is_empty() {
            table.delete(session, &mut begin, &changes).await?;
        }
        if !changes.inserts.is_empty() {
            table.insert(session, &mut begin, &changes).await?;
        }
        let missed = table.patch(session, &mut begin, &changes).await?;
        open_transaction(session, &mut begin).await?;
        Ok(missed)
    }

    async fn search(&self, session: &mut Session, search: &Search) -> Result<RowBatch> {
        search::run(session, &self.host, &self.work.tables, search).await
    }

    fn counted(&mut self, session: &Session) -> String {
        let changed = std::mem::take(&mut self.changed);
        let tables = changed.iter().filter_map(|no| self.tables.get(no));
        others::counted(session, tables.map(Table::name))
    }

    async fn run_all(
        &self,
        session: &mut Session,
        sql: &str,
    ) -> std::result::Result<Vec<u64>, recovery::Failed> {
        Ok(session.run_all(sql, limits::BEGIN_DEADLINE_MS).await?)
    }

    async fn alter(
        &mut self,
        session: Session,
        before: Option<&TablePlan>,
        table: &TablePlan,
    ) -> Result<Session> {
        let name = before.unwrap_or(table).target.full_name();
        let known = |plan: &TablePlan| plan.target.full_name() == name;
        match self.work.tables.iter().position(known) {
            Some(place) => self.work.tables[place] = table.clone(),
            None => self.work.tables.push(table.clone()),
        }
        self.tables.clear();
        let mut at = Target {
            session,
            current: self.work.current.clone(),
            schema: self.host.schema.clone(),
            same_engine: ddl_is_own(table),
        };
        alter::run(&mut at, before, table, &self.work.tables).await?;
        Ok(at.session)
    }

    async fn exchange(&mut self, session: Session, tables: &[Exchange]) -> Result<Session> {
        let mut at = Target {
            session,
            current: self.work.current.clone(),
            schema: self.host.schema.clone(),
            same_engine: tables.iter().any(|exchange| ddl_is_own(&exchange.table)),
        };
        exchange::run(&mut at, tables, &self.work.tables).await?;
        Ok(at.session)
    }

    async fn detach(&mut self, session: &mut Session, partition: &TablePlan) -> Result<()> {
        alter::detach(session, &partition.target, &self.host.schema).await
    }
}

/// Returns whether the table is transferred in native form, in which case the source's DDL is valid
/// PostgreSQL.
fn ddl_is_own(table: &TablePlan) -> bool {
    table.form == common::schema::CellForm::Native
}
