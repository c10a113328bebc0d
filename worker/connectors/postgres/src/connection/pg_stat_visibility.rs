//! Determines whether `pg_stat_activity` and `pg_stat_replication` are fully visible to the current
//! role.
//!
//! Without `pg_read_all_stats`, sessions of other roles are listed with NULL as their state, type
//! and times, so a condition on those columns silently skips them.

use connector_base::{NotVisible, Probed, Result};

use super::managed_services::{Activation, Hosting};
use super::quote::ident;
use super::session::{PgEndpoint, PgSession};

/// Returns `Probed::Known` if the state of every client session that meets `condition` is visible.
/// The condition may use `pid`, `datname`, `usename` and `application_name`, which every role can
/// read.
pub(crate) async fn probe_session_visibility(
    session: &mut PgSession,
    host: &PgEndpoint,
    condition: &str,
    subject: &str,
) -> Result<Probed<()>> {
    // Background processes lack a database or a user.
    let sql = format!(
        "SELECT bool_or(backend_type IS NULL)::text FROM pg_catalog.pg_stat_activity WHERE datid IS NOT NULL \
         AND usesysid IS NOT NULL AND pid <> pg_backend_pid() AND (backend_type IS NULL OR state = 'disabled') \
         AND {condition}"
    );
    Ok(match session.scalar(&sql).await?.as_deref() {
        None => Probed::Known(()),
        Some("true") => Probed::Unknown(missing_stats_privilege(host, subject)),
        Some(_) => {
            let hosting = Hosting::detect(session).await;
            let fix = hosting.set_parameter("track_activities", "on", Activation::Reload);
            Probed::Unknown(NotVisible::new(subject, fix))
        }
    })
}

/// Reports that `subject` is hidden because the role lacks `pg_read_all_stats`, with the GRANT that
/// fixes it.
pub(crate) fn missing_stats_privilege(host: &PgEndpoint, subject: &str) -> NotVisible {
    let user = ident(&host.options.user);
    NotVisible::new(subject, format!("GRANT pg_read_all_stats TO {user}"))
}
