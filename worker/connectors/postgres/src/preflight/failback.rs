//! Warns before the copy if a cutover will refuse reverse replication into the source.

use common::base::error_code::Code;
use common::cdc::FollowMode;
use common::plan::preflight_result::Check;

use super::check_context::PostgresChecker;
use crate::connection::quote::ident;
use crate::connection::version::Feature;

/// Tries to disable triggers, as reverse replication does. A job with a DBA's publication is not
/// checked, because its account is meant only to read.
pub(crate) async fn predict_refusal(checker: &mut PostgresChecker<'_>) -> Option<Check> {
    let request = checker.request;
    let spec = &request.spec;
    let may_reverse = spec.follow == FollowMode::Live
        && spec.is_users_copy()
        && spec.cutover.reverse
        && spec.publication.is_none();
    let has_triggers = request
        .tables
        .iter()
        .any(|table| !table.foreign_keys.is_empty())
        || request
            .objects
            .iter()
            .any(|object| object.kind == "trigger");
    if !may_reverse || !has_triggers {
        return None;
    }
    let sql = "SELECT pg_catalog.set_config('session_replication_role', 'replica', true)";
    let refusal = checker.session.scalar(sql).await.err()?;
    if refusal.error.failure.code != Code::Privileges {
        return None;
    }
    let user = ident(&checker.host.options.user);
    let fix = if checker.session.server.has(Feature::ParameterPrivileges) {
        format!("GRANT SET ON PARAMETER session_replication_role TO {user}")
    } else {
        format!("ALTER ROLE {user} SUPERUSER")
    };
    let found = format!("role {user} lacks the privilege to set session_replication_role");
    let impact = "foreign keys and triggers would fire for reverse replication, so a cutover \
                  needs --no-reverse";
    let check = checker.warning("way-back-triggers", Code::Privileges, found);
    Some(check.means(impact).fix(fix))
}
