//! Checks that `output_plugin_libraries` allows `pgoutput`, as it does by default.
//!
//! The setting exists since PostgreSQL 15.19. Only members of `pg_read_all_settings` can read it;
//! other roles learn of it when the server refuses to create their replication slot.

use connector_base::{Error, Result};

use crate::connection::managed_services::{Activation, Hosting};
use crate::connection::quote::quote_literal;
use crate::connection::session::PgSession;
use crate::error::{INSUFFICIENT_PRIVILEGE, PgError};

const PLUGIN: &str = "pgoutput";

/// Returns the problem and its remedy if the setting is visible and omits `pgoutput`.
pub(crate) async fn find_restriction(session: &mut PgSession) -> Result<Option<(String, String)>> {
    let sql = "SELECT setting FROM pg_catalog.pg_settings WHERE name = 'output_plugin_libraries'";
    let Some(setting) = session.scalar(sql).await? else {
        return Ok(None);
    };
    let names = setting.split(',').map(|name| name.trim().trim_matches('"'));
    let allowed = Vec::from_iter(names.filter(|name| !name.is_empty()));
    if allowed.contains(&PLUGIN) {
        return Ok(None);
    }
    let list = Vec::from_iter(allowed.into_iter().chain([PLUGIN]).map(quote_literal)).join(", ");
    let hosting = Hosting::detect(session).await;
    Ok(Some((
        format!("output_plugin_libraries is '{setting}', but CDC requires {PLUGIN}"),
        hosting.set_parameter("output_plugin_libraries", list, Activation::Reload),
    )))
}

/// Adds a remedy to a denied slot creation. The role's privileges have been checked before.
pub(crate) fn add_remedy_if_denied(mut failed: PgError) -> Error {
    if failed.sqlstate == INSUFFICIENT_PRIVILEGE {
        failed.error.failure.fixes.push(format!(
            "if output_plugin_libraries does not list {PLUGIN}, add it and reload the server"
        ));
    }
    failed.error
}
