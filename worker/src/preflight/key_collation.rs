//! The check `key-collation`: a key whose first rows hold a value that only the source equates with
//! others needs acceptance.

use common::base::error_code::Code;
use common::plan::mapping::key_collation::{self, AsciiLocales, EFFECT, NAME};
use common::plan::preflight_result::{Check, CheckScope};
use common::plan::{Plan, TablePlan};
use common::spec::job::JobSpec;
use connector_base::Connector;
use connector_base::shared::preflight::check_result_builders::format_name_list;

use super::first_rows;

/// Returns `None` if no such value was found.
pub(super) async fn check(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    plan: &Plan,
) -> Option<Check> {
    let locales = read_locales(source, target, spec).await;
    let tests = |table: &TablePlan| key_collation::column_tests(plan, table, locales);
    let found = first_rows::find_columns(source, plan, &tests).await;
    if found.is_empty() {
        return None;
    }
    let names = Vec::from_iter(found.iter().map(|(table, key)| format!("{table}.{key}")));
    let names = format_name_list(&names);
    let found = key_collation::describe(&names);
    let check = Check::warning(NAME, CheckScope::Source, Code::CheckFound, found).means(EFFECT);
    Some(check.with_items([key_collation::item(&names)]))
}

pub(crate) async fn read_locales(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
) -> AsciiLocales {
    AsciiLocales {
        source: has_ascii_locale(source, spec).await,
        target: has_ascii_locale(target, spec).await,
    }
}

/// Other checks report a database that cannot be read.
async fn has_ascii_locale(database: &dyn Connector, spec: &JobSpec) -> bool {
    let locale = database.locale(spec).await.ok().flatten();
    locale.is_some_and(|locale| locale.converts_only_ascii())
}
