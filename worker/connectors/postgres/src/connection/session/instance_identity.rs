//! Identifies the PostgreSQL server behind a connection. Standbys share the system identifier of
//! their primary, so running servers are distinguished by the postmaster's start time.

use connector_base::shared::connection::server_instance_pin::{
    InstanceObservation, number_column, text_column,
};

use super::{PgEndpoint, PgSession, TextRow};
use crate::error::{PgError, is_unavailable};

/// Query for the server's runtime identifier (port and start time) and its current time.
pub(crate) const RUNTIME_ID_QUERY: &str = "SELECT 'port ' || pg_catalog.current_setting('port') || ', started ' || \
    pg_catalog.to_char(pg_catalog.pg_postmaster_start_time() AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS.US'), \
    (extract(epoch FROM pg_catalog.now()) * 1000)::int8";

const DETAILS_QUERY: &str = "SELECT (extract(epoch FROM pg_catalog.pg_postmaster_start_time()) * 1000)::int8, \
    pg_catalog.current_setting('port')";

/// Fails if the session is connected to a different server than the one that the job is pinned to.
/// `runtime_id` is the result of [`RUNTIME_ID_QUERY`], if the session has already run it.
pub(crate) async fn confirm_instance(
    host: &PgEndpoint,
    session: &mut PgSession,
    runtime_id: Option<TextRow>,
) -> Result<(), PgError> {
    let Some(pin) = &host.instance else {
        return Ok(());
    };
    let runtime_id = match runtime_id {
        None => session.row(RUNTIME_ID_QUERY).await,
        row => Ok(row),
    };
    let sighting = match runtime_id {
        // EXECUTE is granted to PUBLIC unless an administrator revoked it. The job's report then has a note.
        Err(failed) if is_unavailable(&failed.error) && pin.instance().is_none() => {
            pin.set_unidentified();
            return Ok(());
        }
        row => InstanceObservation::parse(&row?.unwrap_or_default()),
    };
    if pin.recognizes(&sighting) {
        return Ok(());
    }
    let details = session.row(DETAILS_QUERY).await?.unwrap_or_default();
    let system_id = session.system_identifier().await?.unwrap_or_default();
    let persistent_id = format!("{system_id}:{}", text_column(&details, 1));
    let found = sighting.into_instance(persistent_id, number_column(&details, 0));
    pin.confirm(&host.name, found).map_err(|error| PgError {
        sqlstate: String::new(),
        error,
    })
}
