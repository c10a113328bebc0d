//! Detects whether two endpoints are the same database, or a standby and its primary.
//!
//! An advisory lock distinguishes a database from its clones, regardless of the address used to
//! reach it. A standby is recognized by the system identifier and timeline that it shares with its
//! primary.

use connector_base::api::database_identity::{DatabaseIdentity, IdentityMarker, random_lock_id};
use connector_base::{Result, Role};

use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};

/// Query for the cluster's system identifier, the database OID and the latest timeline known to the
/// server.
const LINEAGE_QUERY: &str = "SELECT (pg_catalog.pg_control_system()).system_identifier::text, \
    (SELECT oid::text FROM pg_catalog.pg_database WHERE datname = current_database()), \
    greatest((pg_catalog.pg_control_checkpoint()).timeline_id, \
    (pg_catalog.pg_control_recovery()).min_recovery_end_timeline, \
    (SELECT received_tli FROM pg_catalog.pg_stat_wal_receiver))::text";

pub async fn identity_markers(host: &PgEndpoint) -> Result<DatabaseIdentity> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let upstream = if session.server.in_recovery {
        vec![read_lineage(&mut session).await?]
    } else {
        Vec::new()
    };
    let name = random_lock_id();
    // An open transaction keeps a connection pooler from reassigning the server session.
    let lock = format!("BEGIN; SELECT pg_catalog.pg_advisory_xact_lock({name})");
    session.run(&lock).await?;
    Ok(DatabaseIdentity {
        own: vec![IdentityMarker::Lock(name)],
        upstream,
        folds_names: false,
        held: Some(Box::new(session)),
    })
}

async fn read_lineage(session: &mut PgSession) -> Result<IdentityMarker> {
    let row = session.row(LINEAGE_QUERY).await?.unwrap_or_default();
    let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
    Ok(IdentityMarker::Primary {
        system: cell(0),
        database: cell(1),
        timeline: cell(2).parse().unwrap_or(0),
    })
}

pub async fn matches_marker(host: &PgEndpoint, marker: &IdentityMarker) -> Result<bool> {
    let mut session = host.open(Role::Target, PgPurpose::Read).await?;
    match marker {
        IdentityMarker::Lock(name) => {
            let sql = format!(
                "SELECT count(*)::text FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND \
                 classid::int8 = {} AND objid::int8 = {} AND objsubid = 1 AND database = (SELECT \
                 oid FROM pg_catalog.pg_database WHERE datname = current_database())",
                name >> 32,
                name & 0xffff_ffff
            );
            Ok(session
                .scalar(&sql)
                .await?
                .is_some_and(|count| count != "0"))
        }
        // Only a primary can match: two standbys of one primary do not replicate to each other.
        IdentityMarker::Primary { .. } if !session.server.in_recovery => {
            Ok(read_lineage(&mut session).await? == *marker)
        }
        _ => Ok(false),
    }
}
