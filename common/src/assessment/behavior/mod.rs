//! What an application would notice on the target although all values fit.
//!
//! Every function reads only a plan and the result of its scan, so that a job without a scan can
//! warn of the same things.

mod booleans;
pub(super) mod columns;
pub(super) mod definitions;
pub(super) mod evidence;
pub mod own_schema;
pub mod server_zones;
mod values;

use self::evidence::Scanned;
use self::server_zones::ServerZones;
use super::decision::Decision;
use crate::plan::Plan;
use crate::spec::job::JobSpec;

/// Returns the differences that a job setting could remove, as far as the schemas show them.
pub fn find_open_decisions(spec: &JobSpec, plan: &Plan) -> Vec<Decision> {
    let mut decisions = column_decisions(spec, plan, &Scanned::new(), None);
    decisions.retain(|decision| !decision.settings.is_empty());
    decisions
}

/// Without `zones`, the time zones are left to [`ServerZones::check`].
pub(super) fn column_decisions(
    spec: &JobSpec,
    plan: &Plan,
    scanned: &Scanned,
    zones: Option<&ServerZones>,
) -> Vec<Decision> {
    let decisions = [
        zones.and_then(|zones| server_zones::time_zone(spec, plan, zones)),
        zones.and_then(|zones| server_zones::session_time_zone(plan, zones)),
        booleans::numbers(spec, plan, scanned),
        booleans::words(spec, plan, scanned),
        values::letter_case(plan),
        values::added_case_folding(plan),
        values::declared_types(spec, plan, scanned),
        values::float_digits(plan),
        values::json_type(spec, plan),
        values::precision(plan),
    ];
    decisions.into_iter().flatten().collect()
}
