//! Detects whether two endpoints are the same database, or a standby and its primary.
//!
//! An advisory lock distinguishes a database from its clones, regardless of the address used to
//! reach it. A standby is recognized by the system identifier and timeline that it shares with its
//! primary. A property that a server hides never counts as a difference.

use common::base::error_code::ErrorClass;
use connector_base::api::database_identity::{DatabaseIdentity, IdentityMarker, random_lock_id};
use connector_base::{NotVisible, Result, Role};

use crate::cdc::timeline;
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};

const DATABASE_OID_QUERY: &str =
    "SELECT oid::text FROM pg_catalog.pg_database WHERE datname = current_database()";

pub(crate) async fn identity_markers(host: &PgEndpoint) -> Result<DatabaseIdentity> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let upstream = if session.server.in_recovery {
        vec![Lineage::read(&mut session, host).await?.into_marker()]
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

/// The properties that a standby shares with its primary. `None` means that the server hides one.
struct Lineage {
    system: Option<String>,
    database_oid: String,
    timeline: Option<u32>,
}

impl Lineage {
    async fn read(session: &mut PgSession, host: &PgEndpoint) -> Result<Lineage> {
        Ok(Lineage {
            // The role may lack both the function and the right to open a replication connection.
            system: match timeline::system_identifier(session, host).await {
                Err(error) if error.class == ErrorClass::Permanent => None,
                system => Some(system?),
            },
            database_oid: session
                .scalar(DATABASE_OID_QUERY)
                .await?
                .unwrap_or_default(),
            timeline: timeline::latest_known_timeline(session).await?,
        })
    }

    /// Encodes hidden properties as an empty identifier and timeline 0, which no server has.
    fn into_marker(self) -> IdentityMarker {
        IdentityMarker::Primary {
            system: self.system.unwrap_or_default(),
            database: self.database_oid,
            timeline: self.timeline.unwrap_or(0),
        }
    }

    /// Returns whether both belong to one cluster. Fails if only a hidden system identifier could
    /// tell, because unrelated servers often agree in everything else.
    fn matches(&self, other: &Lineage) -> Result<bool> {
        let timelines = self.timeline.zip(other.timeline);
        if self.database_oid != other.database_oid || timelines.is_some_and(|(a, b)| a != b) {
            return Ok(false);
        }
        if self.system.is_some() && other.system.is_some() {
            return Ok(self.system == other.system);
        }
        let subject = "whether one server is a standby of the other";
        let fix = "GRANT EXECUTE ON FUNCTION pg_control_system() TO PUBLIC; -- in both databases";
        Err(NotVisible::new(subject, fix).into())
    }
}

pub(crate) async fn matches_marker(host: &PgEndpoint, marker: &IdentityMarker) -> Result<bool> {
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
        IdentityMarker::Primary {
            system,
            database,
            timeline,
        } if !session.server.in_recovery => {
            let standby = Lineage {
                system: (!system.is_empty()).then(|| system.clone()),
                database_oid: database.clone(),
                timeline: (*timeline != 0).then_some(*timeline),
            };
            Lineage::read(&mut session, host).await?.matches(&standby)
        }
        _ => Ok(false),
    }
}
