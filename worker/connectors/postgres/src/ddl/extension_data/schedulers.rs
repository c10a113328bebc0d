//! The extensions that act by themselves: pg_cron and pg_partman.
//!
//! A job that Sterna has paused is switched off and has a marker in its own row. Resuming therefore
//! needs no job state, and leaves the jobs alone that the user has switched off.

use connector_base::Result;
use connector_base::api::extension_data::Contents;

use super::WITH_TRIGGERS;
use crate::catalog::extension_tables::{self, ConfigTable};
use crate::connection::quote::{ident, quote_literal};
use crate::connection::session::PgSession;

pub(super) const CRON: &str = "pg_cron";
const CRON_JOBS: &str = "job of pg_cron";
const CRON_LOG: &str = "job_run_details of pg_cron";

/// How the rows of a table are paused. All values are SQL.
struct Switch {
    table: &'static str,
    column: &'static str,
    on: &'static str,
    off: &'static str,
    /// A text column, and a suffix that does not change its meaning.
    marked: &'static str,
    marker: &'static str,
    /// The jobs that work on this database. The others are never started or stopped.
    is_local: &'static str,
}

static SWITCHES: [Switch; 2] = [
    Switch {
        table: CRON_JOBS,
        column: "active",
        on: "true",
        off: "false",
        marked: "command",
        marker: "' -- paused by Sterna'",
        is_local: "t.database = current_database()",
    },
    Switch {
        table: "part_config of pg_partman",
        column: "automatic_maintenance",
        on: "'on'",
        off: "'off'",
        marked: "partition_interval",
        marker: "'   '",
        // A missing table would make the maintenance of the others fail.
        is_local: "t.parent_table IN (SELECT nspname || '.' || relname FROM pg_class c JOIN pg_namespace n \
                  ON n.oid = c.relnamespace WHERE c.relkind IN ('r', 'p'))",
    },
];

/// The columns of `cron.job` that can point to the job's own database: the name, the value on this
/// server, and the rows concerned. Such a value travels as NULL.
const CRON_ADDRESS: [(&str, &str, &str); 2] = [
    ("database", "current_database()::text", "true"),
    (
        "nodeport",
        "current_setting('port')::int",
        "t.nodename ~ '^(localhost|127.0.0.1|::1|/.*|)$'",
    ),
];

impl Switch {
    fn find(table: &ConfigTable) -> Option<&'static Switch> {
        SWITCHES.iter().find(|switch| switch.table == table.name)
    }

    fn is_paused(&self) -> String {
        let Switch {
            column,
            off,
            marked,
            marker,
            ..
        } = self;
        format!("t.{column} = {off} AND right(t.{marked}, length({marker})) = {marker}")
    }

    fn unmarked(&self) -> String {
        format!("left(t.{}, -length({}))", self.marked, self.marker)
    }
}

pub(super) fn contents(table: &ConfigTable) -> Contents {
    if table.is_sequence {
        Contents::Sequence
    } else if table.name == CRON_LOG {
        Contents::Log
    } else if Switch::find(table).is_some() {
        Contents::Jobs
    } else {
        Contents::Settings
    }
}

/// Returns the value that a column of the row `t` has while the row is not paused.
pub(super) fn running_value(table: &ConfigTable, column: &str) -> String {
    let stored = format!("t.{}", ident(column));
    let (switch, value) = match Switch::find(table) {
        Some(switch) if switch.column == column => (switch, switch.on.to_owned()),
        Some(switch) if switch.marked == column => (switch, switch.unmarked()),
        _ => return stored,
    };
    format!(
        "CASE WHEN {} THEN {value} ELSE {stored} END",
        switch.is_paused()
    )
}

/// Returns the value to write for a column of the staged row `s`.
pub(super) fn paused_value(table: &ConfigTable, column: &str) -> String {
    match Switch::find(table) {
        Some(switch) if switch.column == column => switch.off.to_owned(),
        Some(switch) if switch.marked == column => format!(
            "s.{column} || CASE WHEN s.{} = {} THEN {} ELSE '' END",
            switch.column, switch.on, switch.marker
        ),
        _ => format!("s.{}", ident(column)),
    }
}

fn address(table: &ConfigTable, column: &str) -> Option<(&'static str, &'static str)> {
    let (_, own, rows) = CRON_ADDRESS
        .into_iter()
        .find(|address| address.0 == column)?;
    (table.name == CRON_JOBS).then_some((own, rows))
}

/// Returns the value of a column of the row `t` that is sent to another server.
pub(super) fn portable_value(table: &ConfigTable, column: &str) -> String {
    match address(table, column) {
        Some((own, rows)) => {
            format!("CASE WHEN NOT (t.{column} = {own} AND {rows}) THEN t.{column} END")
        }
        None => running_value(table, column),
    }
}

/// Returns what a NULL from [`portable_value`] means on this server.
pub(super) fn null_value(table: &ConfigTable, column: &str) -> &'static str {
    address(table, column).map_or("NULL", |(own, _)| own)
}

/// Returns the values that tell whose the row `t` is, if its key does not. Every server numbers its
/// jobs from 1, and a run belongs to its job.
pub(super) fn owner_values(table: &ConfigTable) -> Option<String> {
    match table.name.as_str() {
        CRON_JOBS => Some(format!(
            "t.jobid, coalesce(to_jsonb(t) ->> 'jobname', {})",
            running_value(table, "command")
        )),
        CRON_LOG => Some("t.jobid".to_owned()),
        _ => None,
    }
}

pub(super) async fn has_foreign_jobs(session: &mut PgSession, table: &ConfigTable) -> Result<bool> {
    let any =
        "SELECT 1::text FROM cron.job WHERE active AND database <> current_database() LIMIT 1";
    Ok(table.name == CRON_JOBS && session.scalar(any).await?.is_some())
}

/// Pauses the running jobs of this database in the tables `names`.
pub(super) async fn pause(session: &mut PgSession, names: &[String]) -> Result<()> {
    for table in extension_tables::read(session).await? {
        let Some(switch) = Switch::find(&table).filter(|_| names.contains(&table.name)) else {
            continue;
        };
        let Switch {
            column,
            on,
            off,
            marked,
            marker,
            is_local,
            ..
        } = switch;
        let set = format!("{column} = {off}, {marked} = t.{marked} || {marker}");
        update(
            session,
            &table,
            &set,
            &format!("t.{column} = {on} AND {is_local}"),
        )
        .await?;
    }
    Ok(())
}

/// Returns a statement that changes nothing, but fails if the account could not resume the table's jobs.
pub(super) fn resume_trial(table: &ConfigTable) -> String {
    Switch::find(table).map_or_else(String::new, |Switch { column, marked, .. }| {
        format!(
            "UPDATE {} SET {column} = {column}, {marked} = {marked} WHERE false;",
            table.relation
        )
    })
}

/// Resumes the jobs that Sterna has paused. With `only_passive`, these are only pg_partman's partition
/// sets, whose maintenance runs only if something else calls it. Returns the statements that start the rest.
pub(crate) async fn resume(session: &mut PgSession, only_passive: bool) -> Result<Vec<String>> {
    let any = "SELECT 1::text FROM pg_extension WHERE extname IN ('pg_cron', 'pg_partman') LIMIT 1";
    if session.scalar(any).await?.is_none() {
        return Ok(Vec::new());
    }
    let mut paused = Vec::new();
    for table in extension_tables::read(session).await? {
        let Some(switch) = Switch::find(&table).filter(|_| table.is_readable) else {
            continue;
        };
        let Switch {
            column,
            on,
            marked,
            is_local,
            ..
        } = switch;
        let rows = format!("{} AND {is_local}", switch.is_paused());
        if only_passive && table.name == CRON_JOBS {
            let sql = format!(
                "SELECT format('SELECT cron.alter_job(%s, active := true)%s', jobid, \
                 ' /* ' || translate(to_jsonb(t) ->> 'jobname', '*', '_') || ' */') \
                 FROM {} t WHERE {rows} ORDER BY jobid",
                table.relation
            );
            paused.extend(session.rows(&sql).await?.into_iter().flatten().flatten());
            continue;
        }
        let set = format!("{column} = {on}, {marked} = {}", switch.unmarked());
        update(session, &table, &set, &rows).await?;
    }
    Ok(paused)
}

/// Needs the UPDATE privilege only if a row matches.
async fn update(session: &mut PgSession, table: &ConfigTable, set: &str, rows: &str) -> Result<()> {
    let relation = &table.relation;
    let any = format!("SELECT 1::text FROM {relation} t WHERE {rows} LIMIT 1");
    if session.scalar(&any).await?.is_some() {
        // pg_cron notices a change through a trigger, which a DDL session may have disabled.
        let block =
            format!("BEGIN {WITH_TRIGGERS} UPDATE {relation} t SET {set} WHERE {rows}; END");
        session
            .run(&format!("DO {}", quote_literal(&block)))
            .await?;
    }
    Ok(())
}
