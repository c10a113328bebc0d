//! Change data capture (CDC) from a MySQL or MariaDB source: opens change streams and queries
//! binlog positions and current source state. Sterna reads the binlog as a replica and stores
//! nothing on the source for this purpose.

use std::sync::Arc;

use common::change::{LogFacts, LogState, Position, Secured};
use common::code::Code;
use common::id::JobUid;
use common::job::JobSpec;
use common::schema::{SchemaObject, TableRef, TableSchema};

use super::binlog::ddl::Names;
use super::binlog::position::{Place, Point};
use super::binlog::rows::Rows;
use super::binlog::source::Source;
use super::binlog::stream::Stream;
use super::binlog::{facts, log, secure as securing};
use super::error::NO_SUCH_TABLE;
use super::quote::{ident, text};
use super::session::{Duty, Host};
use super::variables::grantee;
use crate::connector::{
    ChangeStream, Error, Machine, Origin, Result, Role, SecureWork, StreamRequest,
};

pub async fn log_facts(host: &Host, tables: &[TableSchema], spec: &JobSpec) -> Result<LogFacts> {
    facts::log_facts(host, tables, spec).await
}

pub async fn logs_cascades(host: &Host) -> Result<bool> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    facts::logs_cascades(&mut session).await
}

pub async fn secure(host: &Host, work: SecureWork) -> Result<Secured> {
    securing::secure(host, work).await
}

pub async fn release(host: &Host, job: &JobUid) -> Result<()> {
    securing::release(host, job).await
}

pub async fn log_end(host: &Host) -> Result<Position> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    let status = log::status(&mut session).await?.ok_or_else(log::off)?;
    Ok(log::bare(&status.end))
}

pub async fn machine(host: &Host) -> Result<Machine> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    let sql = "SELECT CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED), @@datadir";
    let mut cells = session.row(sql).await?.unwrap_or_default().into_iter();
    let clock = cells.next().flatten();
    Ok(Machine {
        clock_us: clock.and_then(|text| text.parse().ok()),
        directory: cells.next().flatten(),
    })
}

pub async fn log_state(host: &Host, _job: &JobUid, position: &Position) -> Result<LogState> {
    securing::log_state(host, position).await
}

pub async fn log_position(host: &Host, text: &str) -> Result<Secured> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    let place = log::given(&mut session, text).await?;
    Ok(Secured {
        position: place.position(),
        identity: log::identity(&mut session).await?,
    })
}

pub async fn changes(host: &Host, request: StreamRequest) -> Result<Box<dyn ChangeStream>> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    let mut after = Place::parse(&request.after.text)?;
    log::check(&mut session, &after, &request.identity).await?;
    if after.executed.is_none() && session.facts.mariadb {
        after.executed = log::executed_at(&mut session, &after.point).await?;
    }
    let folded = session.cell("SELECT @@lower_case_table_names").await?;
    let folded = folded.as_deref() != Some("0");
    let mariadb = session.facts.mariadb;
    let database = &host.database;
    let mut names = Names::new(&request.tables, database, folded, request.choice);
    names.strangers = request.strangers;
    let names = Arc::new(names);
    let rows = Rows::new(Arc::new(request.tables), Arc::clone(&names), mariadb);
    let source = Source::open(host, session, &request.job, after.start()).await?;
    let identity = request.identity;
    let stream = Stream::new(host, identity, names, source, rows, after, request.since);
    Ok(Box::new(stream))
}

/// Returns whether a transaction is visible in a snapshot, which is identified by its binlog
/// position.
pub fn is_in(origin: &Origin, snapshot: &str) -> Result<bool> {
    let first = snapshot.split(' ').next().unwrap_or_default();
    let Some(point) = Point::parse(first) else {
        let what = format!("snapshot position {snapshot:?} is not a valid binlog position");
        return Err(Error::permanent(Code::Internal, what));
    };
    Ok(origin.order <= point.order())
}

pub async fn refresh(host: &Host, objects: &mut [SchemaObject]) -> Result<()> {
    if !objects.iter().any(SchemaObject::is_value) {
        return Ok(());
    }
    let mut session = host.open(Role::Source, Duty::Read).await?;
    super::objects::refresh(&mut session, &host.database, objects).await
}

/// Confirms that an unlisted table was dropped and is not merely hidden by missing privileges.
/// Grants outlive their table, so selecting from a dropped table reports that it does not exist.
pub async fn confirm_gone(host: &Host, table: &TableRef) -> Result<()> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    let database = table.schema.as_deref().unwrap_or(&host.database);
    let other = format!(
        "SELECT 1 FROM information_schema.tables WHERE table_schema = {} AND table_name = {} AND \
         table_type NOT IN ('BASE TABLE', 'SYSTEM VERSIONED')",
        text(database),
        text(&table.name)
    );
    if session.row(&other).await?.is_some() {
        // A view or sequence has replaced the table.
        return Ok(());
    }
    let name = format!("{}.{}", ident(database), ident(&table.name));
    let Err(failed) = session.row(&format!("SELECT 1 FROM {name} LIMIT 0")).await else {
        let what = format!("table {name} was created while Sterna was checking whether it had been dropped");
        return Err(Error::transient(Code::SourceFailed, what));
    };
    match failed.error.failure.code {
        _ if failed.number == NO_SUCH_TABLE => Ok(()),
        Code::Privileges => {
            let what = format!(
                "table {name} is no longer visible to the user; without the SELECT privilege, \
                 Sterna cannot determine whether it was dropped"
            );
            let mut error = Error::permanent(Code::Privileges, what);
            let user = grantee(&mut session).await?;
            let grant = format!("GRANT SELECT ON {}.* TO {user}", ident(database));
            error.failure.fixes.push(grant);
            Err(error)
        }
        _ => Err(failed.into()),
    }
}

pub async fn next_value(host: &Host, table: &TableSchema) -> Result<Option<u64>> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    super::define::next_value(&mut session, &host.database, table).await
}
