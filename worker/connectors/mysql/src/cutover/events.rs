//! Stops scheduled events on the inactive side, where their DDL would bypass the write block.
//!
//! The status `DISABLE ON SLAVE` marks the stopped events, so those that the user disabled stay
//! disabled when the side becomes active again. Migrated events are created with that status too.
//!
//! A replica gives the same status to every replicated event, even a disabled one. It keeps the
//! primary's server ID as the originator, whereas a local `ALTER EVENT` stores the server's own.

use std::collections::BTreeMap;

use common::base::error_code::{Code, ErrorClass};
use common::cutover::block_scope::BlockScope;
use common::plan::preflight_result::Check;
use common::schema::SchemaObject;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Error, LeaseCheck, Result, Role, WriteBlockRequest};

use crate::catalog::roles_and_grants::{account_name, own_account};
use crate::connection::privileges::Grants;
use crate::connection::quote::{quote_ident, text_literal};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse, SqlSession};
use crate::ddl::create_objects::restore_session_settings;

const EVENTS_PER_REQUEST: usize = 100;
const ENABLED: &str = "status = 'ENABLED'";
/// MySQL 8.4 calls the status `REPLICA_SIDE_DISABLED`.
const STOPPED: &str = "status LIKE '%SIDE_DISABLED'";
const LOCAL: &str = "originator = @@global.server_id";

struct Event {
    database: String,
    /// The name in the job.
    full_name: String,
    /// Quoted, like the definer.
    name: String,
    definer: String,
    charset: String,
    collation: String,
}

impl Event {
    /// Returns whether a session with the event's character set would misread its names in UTF-8.
    fn has_foreign_names(&self) -> bool {
        let is_ascii = self.name.is_ascii() && self.definer.is_ascii() && self.database.is_ascii();
        !is_ascii && !self.charset.starts_with("utf8")
    }

    /// Without `DEFINER`, the event would run with the privileges of the account that alters it.
    fn alter_sql(&self, status: &str) -> String {
        let database = quote_ident(&self.database);
        format!(
            "ALTER DEFINER = {} EVENT {database}.{} {status}",
            self.definer, self.name
        )
    }

    /// `ALTER EVENT` stores the session's character set and collation, but keeps the bytes of the body.
    fn alter_statements(&self, status: &str) -> Vec<String> {
        let alter = self.alter_sql(status);
        let settings = format!(
            "SET character_set_client = {}, collation_connection = {}",
            text_literal(&self.charset),
            text_literal(&self.collation)
        );
        if !self.has_foreign_names() {
            return vec![settings, alter];
        }
        vec![
            "SET NAMES utf8mb4".to_owned(),
            format!("SET @sterna_event = {}", text_literal(&alter)),
            "PREPARE sterna_event FROM @sterna_event".to_owned(),
            settings,
            "EXECUTE sterna_event".to_owned(),
            "DEALLOCATE PREPARE sterna_event".to_owned(),
        ]
    }
}

/// Returns the events that satisfy `condition`, in the databases of `scope` if it names any.
async fn list(
    session: &mut MysqlSession,
    host: &MysqlHost,
    scope: &BlockScope,
    condition: &str,
) -> Result<Vec<Event>> {
    let sql = |database: &str| {
        format!(
            "SELECT event_name, definer, character_set_client, collation_connection, event_definition FROM \
             information_schema.events WHERE event_schema = {database} AND {condition}"
        )
    };
    let mut rows = session.query_databases(&sql).await?;
    rows.retain(|(database, _)| scope.databases.is_empty() || scope.databases.contains(database));
    let event = |(database, row): (String, Vec<Option<String>>)| {
        let mut cells = row.into_iter().flatten();
        let (name, definer) = (cells.next()?, cells.next()?);
        let (user, from) = definer.rsplit_once('@')?;
        let mut event = Event {
            full_name: host.object_name(&database, &name),
            database,
            name: quote_ident(&name),
            definer: account_name(user, from),
            charset: cells.next()?,
            collation: cells.next()?,
        };
        // An ASCII body means the same in UTF-8.
        if event.has_foreign_names() && cells.next().is_some_and(|body| body.is_ascii()) {
            "utf8mb4".clone_into(&mut event.charset);
        }
        Some(event)
    };
    Ok(rows.into_iter().filter_map(event).collect())
}

/// Stops the enabled events, or starts those that were stopped on this server. An event that the
/// account cannot alter is left as it is; the readiness check names it.
pub(super) async fn set_running(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
    scope: &BlockScope,
    is_running: bool,
) -> Result<()> {
    let (condition, status) = match is_running {
        true => (format!("{STOPPED} AND {LOCAL}"), "ENABLE"),
        false => (ENABLED.to_owned(), "DISABLE ON SLAVE"),
    };
    let events = list(session, host, scope, &condition).await?;
    alter(session, &work.current, &events, status)
        .await
        .map(drop)
}

/// Starts the events among `objects` that run on the source, unless they must `stay_paused`. Returns the
/// statements that start the paused rest.
pub(crate) async fn start_migrated(
    host: &MysqlHost,
    objects: &[SchemaObject],
    stay_paused: bool,
) -> Result<Vec<String>> {
    let is_due = |object: &SchemaObject| {
        !stay_paused
            && object
                .statements
                .iter()
                .any(|sql| sql.contains(" PRESERVE ENABLE "))
    };
    let migrated = objects.iter().filter(|object| object.kind == "event");
    let migrated =
        BTreeMap::from_iter(migrated.map(|object| (object.name.to_lowercase(), is_due(object))));
    if migrated.is_empty() {
        return Ok(Vec::new());
    }
    let mut session = host.open_new(Role::Target, SessionUse::Ddl).await?;
    let (mut due, mut paused) = (Vec::new(), Vec::new());
    for event in list(&mut session, host, &BlockScope::default(), STOPPED).await? {
        match migrated.get(&event.full_name.to_lowercase()) {
            Some(true) => due.push(event),
            Some(false) => paused.push(event.alter_sql("ENABLE")),
            None => {}
        }
    }
    let refused = alter(&mut session, &LeaseCheck::always(), &due, "ENABLE").await?;
    refused.map_or(Ok(paused), Err)
}

/// Returns the error of the last event that the server has refused to alter.
async fn alter(
    session: &mut MysqlSession,
    lease: &LeaseCheck,
    events: &[Event],
    status: &str,
) -> Result<Option<Error>> {
    let mut refused = None;
    for events in events.chunks(EVENTS_PER_REQUEST) {
        let statements = Vec::from_iter(
            events
                .iter()
                .flat_map(|event| event.alter_statements(status)),
        );
        lease.still_ours().await?;
        let outcomes = session.run_each(&statements).await?;
        for (outcome, statement) in outcomes.into_iter().zip(&statements) {
            match outcome {
                Err(failed) if failed.error.class == ErrorClass::Permanent => {
                    tracing::warn!(%statement, error = %failed.error, "cannot change the status of a scheduled event");
                    refused = Some(failed.error);
                }
                outcome => drop(outcome?),
            }
        }
        restore_session_settings(session).await?;
    }
    Ok(refused)
}

/// Fails if the server's own replication has stopped events, because nothing shows whether they
/// should run after the switch.
pub(super) async fn check_replicated(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
    scope: &BlockScope,
) -> Result<Check> {
    let name = "replicated-events";
    let condition = format!("{STOPPED} AND NOT ({LOCAL})");
    let events = list(session, host, scope, &condition).await?;
    let Some(first) = events.first() else {
        let found = "no event was disabled by the server's own replication";
        return Ok(Check::passed(name, work.end, found));
    };
    let names = Vec::from_iter(events.iter().map(|event| event.full_name.clone()));
    let found = format!(
        "this server disabled events when it received them as a replica: {}",
        format_name_list(&names)
    );
    let alter = format!(
        "ALTER DEFINER = {} EVENT {}.{}",
        first.definer,
        quote_ident(&first.database),
        first.name
    );
    Ok(Check::failed(name, work.end, Code::CutoverRefused, found)
        .means("their earlier status is unknown, so a switch could start one that must stay off")
        .fix(format!(
            "-- for each event that must stay off, run here: {alter} DISABLE"
        ))
        .fix(format!(
            "-- for each event that the switch should start: {alter} DISABLE ON SLAVE"
        )))
}

/// Warns about the enabled events that other tenants still need, or that the account cannot stop
/// without changing their definer.
pub(super) async fn check(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
    scope: &BlockScope,
) -> Result<Check> {
    let name = "write-stop-events";
    let mut events = list(session, host, scope, ENABLED).await?;
    if !events.is_empty() && !scope.is_shared() {
        let (grants, own) = (Grants::current(session).await?, own_account(session).await?);
        let sets_definer = ["SUPER", "SET USER", "SET_USER_ID", "SET_ANY_DEFINER"]
            .iter()
            .any(|privilege| grants.on_server(privilege));
        // Only MariaDB can prepare ALTER EVENT in every version.
        let is_misread = |event: &Event| !session.info.mariadb && event.has_foreign_names();
        events.retain(|event| (!sets_definer && event.definer != own) || is_misread(event));
    }
    if events.is_empty() {
        return Ok(Check::passed(
            name,
            work.end,
            "scheduled events run only on the active side",
        ));
    }
    let names = Vec::from_iter(
        events
            .into_iter()
            .map(|event| host.object_name(&event.database, &event.name)),
    );
    if scope.is_shared() {
        let found = format!(
            "events keep running for the rows outside the row filters: {}",
            format_name_list(&names)
        );
        return Ok(Check::warning(name, work.end, Code::CheckFound, found)
            .means("they may run on both sides, and fail here if they write to the job's rows")
            .fix("-- disable them after the cutover if no tenant stays on this side"));
    }
    let found = format!(
        "the user cannot stop the events of other definers, or with names that are not UTF-8: {}",
        format_name_list(&names)
    );
    Ok(Check::warning(name, work.end, Code::Privileges, found)
        .means("these events would run on both sides")
        .fix("-- disable them as their definer after the cutover"))
}
