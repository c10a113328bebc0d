//! Failover slots (PostgreSQL 17 and newer), of which standbys keep synchronized copies. The primary
//! withholds their changes until the standbys in `synchronized_standby_slots` have received them.

use common::base::error_code::Code;
use connector_base::{Error, Result};

use crate::connection::quote::quote_literal;
use crate::connection::session::{PgEndpoint, PgSession};
use crate::connection::version::Feature;

/// Condition on `pg_replication_slots s` for a failover slot. The column is read through JSON,
/// because older servers lack it.
const IS_FAILOVER_SLOT: &str = "coalesce(row_to_json(s) ->> 'failover' = 'true', false)";

/// Condition on `pg_replication_slots s` for a standby's copy of a slot, which only the server may
/// use or drop.
pub(crate) const IS_SYNCHRONIZED_COPY: &str =
    "(pg_catalog.pg_is_in_recovery() AND coalesce(row_to_json(s) ->> 'synced' = 'true', false))";

/// Query for the entries of `synchronized_standby_slots` that no standby is using.
pub(crate) const ABSENT_STANDBYS_QUERY: &str = "SELECT name FROM (SELECT lower(btrim(entry, ' \"')) AS name \
    FROM unnest(string_to_array(current_setting('synchronized_standby_slots', true), ',')) entry) \
    listed WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_replication_slots WHERE slot_name::text = \
    name AND slot_type = 'physical' AND active) ORDER BY 1";

/// The remedy for the rows of [`ABSENT_STANDBYS_QUERY`].
pub(crate) const ABSENT_STANDBYS_REMEDY: &str =
    "start the standby, or remove its slot from synchronized_standby_slots on the primary";

/// Returns whether a new slot can be a failover slot. A standby's own slots cannot.
pub(crate) fn supports_failover_slots(session: &PgSession) -> bool {
    session.server.has(Feature::FailoverSlots) && !session.server.in_recovery
}

pub(crate) async fn is_failover_slot(session: &mut PgSession, slot: &str) -> Result<bool> {
    let sql = format!(
        "SELECT 1::text FROM pg_catalog.pg_replication_slots s WHERE slot_name = {} AND \
         {IS_FAILOVER_SLOT}",
        quote_literal(slot)
    );
    Ok(session.scalar(&sql).await?.is_some())
}

/// Returns the error for a standby at the address of the primary that the job has read.
pub(crate) fn demoted_error(host: &PgEndpoint) -> Error {
    let what = format!(
        "{} has become a standby, and CDC requires a primary",
        host.name
    );
    Error::permanent(Code::SourceOther, what)
}

/// Fails on a standby on which every job's slot was created for a primary. Such a server may be
/// replaying a new timeline, and its positions would make the job seem to have read past the fork.
pub(crate) async fn ensure_not_demoted(host: &PgEndpoint, session: &mut PgSession) -> Result<()> {
    if !session.server.in_recovery {
        return Ok(());
    }
    let sql = format!(
        "SELECT bool_and({IS_FAILOVER_SLOT})::text FROM pg_catalog.pg_replication_slots s WHERE \
         database = current_database() AND slot_name ~ '^sterna_'"
    );
    if session.scalar(&sql).await?.as_deref() == Some("true") {
        return Err(demoted_error(host));
    }
    Ok(())
}

/// Fails if the server cannot stream from `slot` because it is a failover slot: the server has become
/// a standby, or it withholds changes until an absent standby has received them. The latter is an
/// outage, which the job reports and waits out.
pub(crate) async fn ensure_slot_can_stream(
    host: &PgEndpoint,
    session: &mut PgSession,
    slot: &str,
) -> Result<()> {
    if !session.server.has(Feature::FailoverSlots) || !is_failover_slot(session, slot).await? {
        return Ok(());
    }
    if session.server.in_recovery {
        return Err(demoted_error(host));
    }
    let Some(absent) = session.scalar(ABSENT_STANDBYS_QUERY).await? else {
        return Ok(());
    };
    let what = format!(
        "{} sends no changes until the standby of slot {absent}, which is listed in \
         synchronized_standby_slots, is connected",
        host.name
    );
    let mut error = Error::transient(Code::Unreachable, what);
    error.failure = error.failure.fix(ABSENT_STANDBYS_REMEDY);
    Err(error)
}
