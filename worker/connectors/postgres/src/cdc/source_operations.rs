//! The source-side entry points of CDC: prerequisites, creating and releasing the replication slot,
//! WAL positions and lag, and rereading state that logical decoding omits.

use std::collections::BTreeMap;

use common::base::error_code::Code;
use common::base::id::JobUid;
use common::cdc::{CdcAvailability, LogState, Position, StartPosition};
use common::schema::{SchemaObject, TableSchema};
use common::spec::job::JobSpec;
use common::transform::table_schema;
use connector_base::{CaptureSetupRequest, Error, HostInfo, Result, Role, SourceTransaction};

use super::{
    catalog_lookup, failover_slots, position, prerequisites, slot_and_publication, standby,
    timeline,
};
use crate::catalog::{objects, sequence_privileges, tables};
use crate::connection::quote::{qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose};

/// Margin subtracted from the flush LSN. An idle server can leave its last WAL record partly
/// written for a while, and no stream can advance past that record.
const PARTIAL_RECORD_BYTES: u64 = 16 << 10;

pub(crate) async fn cdc_availability(
    host: &PgEndpoint,
    tables: &[TableSchema],
    spec: &JobSpec,
) -> Result<CdcAvailability> {
    let options = prerequisites::CaptureOptions::from_spec(spec);
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    Ok(
        match prerequisites::unmet_prerequisites(&mut session, host, tables, options).await? {
            Some(failure) => CdcAvailability::Unusable(failure),
            None => CdcAvailability::Usable,
        },
    )
}

pub(crate) async fn full_row_logging_sql(
    host: &PgEndpoint,
    tables: &[TableSchema],
) -> Result<Vec<String>> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let relations = prerequisites::leaf_relations(&mut session, host, tables).await?;
    let lacking = relations
        .iter()
        .filter(|relation| relation.replica_identity != "f");
    let statements = lacking.map(|relation| match relation.can_set_full_identity() {
        true => prerequisites::identity_remedy(relation),
        false => format!(
            "-- exclude {}, whose virtual column rules out REPLICA IDENTITY FULL",
            relation.name
        ),
    });
    Ok(statements.collect())
}

pub(crate) async fn establish_start_position(
    host: &PgEndpoint,
    work: CaptureSetupRequest,
) -> Result<StartPosition> {
    slot_and_publication::set_up_replication(host, work).await
}

pub(crate) async fn release_slot(host: &PgEndpoint, job: &JobUid) -> Result<()> {
    slot_and_publication::tear_down_replication(host, job).await
}

pub(crate) async fn read_host_info(host: &PgEndpoint) -> Result<HostInfo> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    // Most roles cannot read `data_directory`.
    let sql = "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint::text, CASE WHEN \
               pg_has_role('pg_read_all_settings', 'MEMBER') THEN current_setting('data_directory') \
               END";
    let mut cells = session.row(sql).await?.unwrap_or_default().into_iter();
    let clock = cells.next().flatten();
    Ok(HostInfo {
        clock_us: clock.and_then(|text| text.parse().ok()),
        directory: cells.next().flatten(),
    })
}

pub(crate) async fn read_wal_state(
    host: &PgEndpoint,
    job: &JobUid,
    position: &Position,
) -> Result<LogState> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let slot = slot_and_publication::slot_name(job);
    let sql = format!(
        "SELECT {}::text, (SELECT CASE WHEN \
         safe_wal_size < 0 THEN 0 ELSE safe_wal_size END::text FROM pg_catalog.pg_replication_slots \
         WHERE slot_name = {}), {}::text",
        standby::wal_lsn_sql("pg_current_wal_insert_lsn"),
        quote_literal(&slot),
        standby::wal_lsn_sql("pg_current_wal_flush_lsn")
    );
    let row = session.row(&sql).await?.unwrap_or_default();
    let mut cells = row.into_iter();
    let end = position::require_lsn(cells.next().flatten())?;
    let headroom = cells.next().flatten();
    let flushed = position::require_lsn(cells.next().flatten())?;
    Ok(LogState {
        behind_bytes: end.saturating_sub(position.order.1),
        headroom_bytes: headroom.and_then(|bytes| bytes.parse().ok()),
        headroom_ms: None,
        end: position::lsn_position(flushed.saturating_sub(PARTIAL_RECORD_BYTES)).order,
    })
}

/// Parses a `--from` position of the form `slot@LSN`, and verifies that the replication slot and a
/// publication with the same name exist.
pub(crate) async fn resolve_start_position(
    host: &PgEndpoint,
    requested: &str,
) -> Result<StartPosition> {
    let usage = |why: String| {
        let mut error = Error::permanent(Code::Usage, format!("--from {requested:?}: {why}"));
        let fix = "SELECT slot_name || '@' || confirmed_flush_lsn FROM pg_replication_slots";
        error.failure.fixes.push(fix.to_owned());
        error
    };
    let Some((slot, lsn)) = requested.rsplit_once('@') else {
        let why = "a PostgreSQL position must have the form SLOT@LSN, for example \
             `orders@16/B374D848`";
        return Err(usage(why.to_owned()));
    };
    let Some(lsn) = position::parse_lsn(lsn) else {
        return Err(usage(format!(
            "{lsn:?} is not a valid LSN; expected a value such as 16/B374D848"
        )));
    };
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    if slot.is_empty() || !slot.bytes().all(plain) {
        return Err(usage(format!(
            "{slot:?} is not a valid replication slot name; only lower-case letters, digits \
             and underscores are allowed"
        )));
    }
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    slot_and_publication::check_slot(&mut session, slot, lsn).await?;
    let exists_sql = format!(
        "SELECT 1::text FROM pg_catalog.pg_publication WHERE pubname = {}",
        quote_literal(slot)
    );
    if session.scalar(&exists_sql).await?.is_none() {
        let why = format!(
            "publication {slot} does not exist; the replication slot needs a publication with \
             the same name"
        );
        return Err(usage(why));
    }
    Ok(StartPosition {
        position: position::lsn_position(lsn),
        identity: slot_and_publication::read_identity(&mut session, host, slot, None)
            .await?
            .encode(),
    })
}

pub(crate) async fn check_retained(host: &PgEndpoint, start: &StartPosition) -> Result<()> {
    let identity = position::SlotIdentity::parse(&start.identity)?;
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    timeline::ensure_unchanged(&mut session, host, &identity).await?;
    if session.server.in_recovery && identity.publication.is_none() {
        return Err(failover_slots::demoted_error(host));
    }
    // A reader of the slot may have confirmed any later position.
    slot_and_publication::check_slot(&mut session, &identity.slot, u64::MAX).await
}

/// Moves a position back to `lsn` but keeps its catalog snapshot. With an older snapshot, the DDL
/// that caused a reload would be reported again.
pub(crate) fn rewind(position: &Position, lsn: u64) -> Position {
    let rewound = position::with_catalog_state(lsn, &position::parse_catalog_state(&position.text));
    position::with_mark(rewound, position::HistoryMark::parse(&position.text))
}

pub(crate) fn is_visible_in_snapshot(origin: &SourceTransaction, snapshot: &str) -> Result<bool> {
    position::snapshot_contains(origin, snapshot)
}

/// Updates `objects` with the source's current enum and sequence values, which logical decoding
/// does not deliver.
pub(crate) async fn refresh_objects(
    host: &PgEndpoint,
    objects: &mut [SchemaObject],
    spec: &JobSpec,
) -> Result<()> {
    let mut session = catalog_lookup::open_catalog_session(host).await?;
    // Fail if a privilege has been revoked, instead of keeping a stale sequence value.
    let mut unreadable = sequence_privileges::find_unreadable(&mut session).await?;
    unreadable.retain(|one| {
        objects
            .iter()
            .any(|object| object.is_value() && object.name == one.name)
    });
    sequence_privileges::require_readable(&unreadable)?;
    let now = objects::read_enums_and_sequences(&mut session).await?;
    let now = table_schema::rename_object_schemas(now, spec, &mut Vec::new());
    let now: BTreeMap<_, _> = now
        .into_iter()
        .map(|object| ((object.kind, object.name), object.statements))
        .collect();
    for object in objects {
        if let Some(statements) = now.get(&(object.kind.clone(), object.name.clone())) {
            object.statements.clone_from(statements);
        }
    }
    Ok(())
}

pub(crate) async fn next_sequence_values(
    host: &PgEndpoint,
    planned: &[&TableSchema],
) -> Result<Vec<Option<u64>>> {
    let mut session = catalog_lookup::open_catalog_session(host).await?;
    let mut relations = Vec::new();
    for table in planned {
        relations.push(qualified(
            host.schema_of(table.schema.as_deref()),
            &table.name,
        ));
    }
    let owned = tables::read_next_values(&mut session, &relations).await?;
    let others = crate::catalog::sequence_links::key_sequence_values(&mut session, planned).await?;
    let values = owned.into_iter().zip(others);
    Ok(values.map(|(owned, other)| owned.or(other)).collect())
}

/// Returns whether a session holds or awaits an exclusive lock on a relation, without which the server
/// does not print its defaults and indexes.
pub(crate) async fn is_catalog_locked(host: &PgEndpoint) -> Result<bool> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let sql = "SELECT 1::text FROM pg_catalog.pg_locks l \
        JOIN pg_catalog.pg_class c ON c.oid = l.relation \
        JOIN pg_catalog.pg_database d ON d.oid = l.database \
        WHERE l.mode = 'AccessExclusiveLock' AND c.relpersistence <> 't' \
        AND d.datname = pg_catalog.current_database() LIMIT 1";
    Ok(session.scalar(sql).await?.is_some())
}
