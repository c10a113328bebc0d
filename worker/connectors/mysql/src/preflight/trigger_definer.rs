//! Warns if writers outside the job will fire write-blocking triggers. A trigger always runs as its
//! definer and fails without that account, and only an administrator can name another definer.

use common::base::error_code::Code;
use common::cdc::FollowMode;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::ForeignKey;
use connector_base::{CheckRequest, Role};

/// Returns the warning for a side on which such writers exist.
pub(crate) fn warning(side: CheckScope) -> Check {
    let found = "a switch away from this side leaves triggers that run as Sterna's account on tables that stay in use";
    let check = Check::warning("write-stop-account", side, Code::CheckFound, found)
        .means("all writes to these tables fail if the account is dropped or loses its privileges, or if a column that the triggers read is renamed")
        .fix("-- end the job with `sterna complete --lift`; until then, disable the account only with ALTER USER ... ACCOUNT LOCK");
    if side == CheckScope::Target {
        return check;
    }
    check.fix("-- or avoid the triggers: set stop to a hook or \"by-hand\" under [cutover]")
}

/// Predicts the warning before the job starts.
pub(super) fn predict(request: &CheckRequest, side: CheckScope) -> Option<Check> {
    let spec = &request.spec;
    if spec.follow != FollowMode::Live || spec.has_parent() || spec.target.is_archive() {
        return None;
    }
    let cascades_into_job = |key: &ForeignKey| {
        let actions = [key.on_delete.as_str(), key.on_update.as_str()];
        (actions.contains(&"CASCADE") || actions.contains(&"SET NULL")) && !spec.chooses_parent(key)
    };
    let mut keys = request.tables.iter().flat_map(|table| &table.foreign_keys);
    let has_other_tenants = spec.has_filters() && !spec.is_sharded();
    let applies = match request.role {
        Role::Source => {
            spec.cutover.stop.is_triggers() && (has_other_tenants || keys.any(cascades_into_job))
        }
        Role::Target => spec.cutover.reverse && has_other_tenants && spec.shares_tables(),
    };
    applies.then(|| warning(side))
}
