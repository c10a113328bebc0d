//! The source-side entry points of CDC: prerequisites, creating and releasing the replication slot,
//! WAL positions and lag, opening the change stream, and rereading state that logical decoding
//! omits.

use common::change::{LogFacts, LogState, Position, Secured};
use common::code::Code;
use common::id::JobUid;
use common::job::JobSpec;
use common::schema::{SchemaObject, TableSchema};
use common::shape;

use super::quote::{qualified, text};
use super::session::{Duty, Host};
use super::stream::{self, catalog, facts, place, slot};
use super::{inspect_tables, objects, sequences};
use crate::connector::{
    ChangeStream, Error, Machine, Origin, Result, Role, SecureWork, StreamRequest,
};

/// Margin subtracted from the flush LSN. An idle server can leave its last WAL record partly
/// written for a while, and no stream can advance past that record.
const HALF_WRITTEN: u64 = 16 << 10;

pub async fn log_facts(host: &Host, tables: &[TableSchema], sets: bool) -> Result<LogFacts> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    Ok(
        match facts::in_the_way(&mut session, host, tables, sets).await? {
            Some(failure) => LogFacts::Unusable(failure),
            None => LogFacts::Usable,
        },
    )
}

pub async fn secure(host: &Host, work: SecureWork) -> Result<Secured> {
    slot::secure(host, work).await
}

pub async fn release(host: &Host, job: &JobUid) -> Result<()> {
    slot::release(host, job).await
}

pub async fn machine(host: &Host) -> Result<Machine> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    // Most roles cannot read `data_directory`.
    let sql = "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint::text, CASE WHEN \
               pg_has_role('pg_read_all_settings', 'MEMBER') THEN current_setting('data_directory') \
               END";
    let mut cells = session.row(sql).await?.unwrap_or_default().into_iter();
    let clock = cells.next().flatten();
    Ok(Machine {
        clock_us: clock.and_then(|text| text.parse().ok()),
        directory: cells.next().flatten(),
    })
}

pub async fn log_state(host: &Host, job: &JobUid, position: &Position) -> Result<LogState> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    let slot = slot::name(job);
    let sql = format!(
        "SELECT pg_catalog.pg_current_wal_insert_lsn()::text, (SELECT CASE WHEN \
         safe_wal_size < 0 THEN 0 ELSE safe_wal_size END::text FROM pg_catalog.pg_replication_slots \
         WHERE slot_name = {}), pg_catalog.pg_current_wal_flush_lsn()::text",
        text(&slot)
    );
    let row = session.row(&sql).await?.unwrap_or_default();
    let mut cells = row.into_iter();
    let end = place::answered(cells.next().flatten())?;
    let headroom = cells.next().flatten();
    let flushed = place::answered(cells.next().flatten())?;
    Ok(LogState {
        behind_bytes: end.saturating_sub(position.order.1),
        headroom_bytes: headroom.and_then(|bytes| bytes.parse().ok()),
        headroom_ms: None,
        end: place::position(flushed.saturating_sub(HALF_WRITTEN)).order,
    })
}

/// Parses a `--from` position of the form `slot@LSN`, and verifies that the replication slot and a
/// publication with the same name exist.
pub async fn log_position(host: &Host, wanted: &str) -> Result<Secured> {
    let usage = |why: String| {
        let mut error = Error::permanent(Code::Usage, format!("--from {wanted:?}: {why}"));
        let fix = "SELECT slot_name || '@' || confirmed_flush_lsn FROM pg_replication_slots";
        error.failure.fixes.push(fix.to_owned());
        error
    };
    let Some((slot, lsn)) = wanted.rsplit_once('@') else {
        let why = "a PostgreSQL position must have the form SLOT@LSN, for example \
             `orders@16/B374D848`";
        return Err(usage(why.to_owned()));
    };
    let Some(lsn) = place::lsn(lsn) else {
        return Err(usage(format!(
            "{lsn:?} is not a valid LSN; expected a value such as 16/B374D848"
        )));
    };
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    if slot.is_empty() || !slot.bytes().all(plain) {
        return Err(usage(format!("{slot:?} is not a valid replication slot name; only lower-case letters, digits \
             and underscores are allowed")));
    }
    let mut session = host.open(Role::Source, Duty::Read).await?;
    slot::check(&mut session, slot, lsn).await?;
    let there = format!(
        "SELECT 1::text FROM pg_catalog.pg_publication WHERE pubname = {}",
        text(slot)
    );
    if session.cell(&there).await?.is_none() {
        let why = format!("publication {slot} does not exist; the replication slot needs a publication with \
             the same name");
        return Err(usage(why));
    }
    Ok(Secured {
        position: place::position(lsn),
        identity: slot::identity(&mut session, host, slot).await?.text(),
    })
}

pub async fn changes(host: &Host, request: StreamRequest) -> Result<Box<dyn ChangeStream>> {
    stream::open(host, request).await
}

/// Moves a position back to `lsn` but keeps its catalog snapshot. With an older snapshot, the DDL
/// that caused a reload would be reported again.
pub fn rewind(position: &Position, lsn: u64) -> Position {
    place::with_known(lsn, &place::known(&position.text))
}

pub fn is_in(origin: &Origin, snapshot: &str) -> Result<bool> {
    place::is_in(origin, snapshot)
}

/// Updates `objects` with the source's current enum and sequence values, which logical decoding
/// does not deliver.
pub async fn refresh(host: &Host, objects: &mut [SchemaObject], spec: &JobSpec) -> Result<()> {
    let mut session = catalog::open(host).await?;
    // Fail if a privilege has been revoked, instead of keeping a stale sequence value.
    let mut unreadable = sequences::unreadable(&mut session).await?;
    unreadable.retain(|one| {
        objects
            .iter()
            .any(|object| object.is_value() && object.name == one.name)
    });
    sequences::refuse(&unreadable)?;
    let now = objects::current(&mut session).await?;
    let now = shape::renamed(now, spec, &mut Vec::new());
    for object in objects {
        let same = |other: &&SchemaObject| other.kind == object.kind && other.name == object.name;
        if let Some(found) = now.iter().find(same) {
            object.statements.clone_from(&found.statements);
        }
    }
    Ok(())
}

pub async fn next_value(host: &Host, table: &TableSchema) -> Result<Option<u64>> {
    let mut session = catalog::open(host).await?;
    let schema = host.schema_of(table.schema.as_deref());
    let relation = qualified(schema, &table.name);
    inspect_tables::next_value(&mut session, &relation).await
}
