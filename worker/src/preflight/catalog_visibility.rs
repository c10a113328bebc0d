//! The check `visibility`: tables and objects that may exist although the catalog does not list them.

use common::base::glob_pattern::is_literal;
use common::plan::preflight_result::{Check, CheckScope, visibility_note};
use common::schema::TableSchema;
use common::schema::inventory::{Consequence, HIDDEN_KIND, Item, Reason};
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::{check_not_run, with_fixes};
use connector_base::{Connector, NotVisible};

const NAME: &str = "visibility";

/// Warns about objects that the account cannot see in one database. Returns `None` if nothing is
/// hidden.
pub(crate) async fn check(
    connector: &dyn Connector,
    scope: CheckScope,
    spec: &JobSpec,
    tables: &[TableSchema],
) -> Option<Check> {
    let hidden = match connector.privileges().hidden_objects(spec, tables).await {
        Ok(hidden) => hidden,
        Err(error) => return Some(check_not_run(NAME, scope, error)),
    };
    let subjects = Vec::from_iter(hidden.iter().map(|item| item.subject.as_str())).join(", ");
    let is_itemized = spec.moves_rows() && hidden.iter().all(|item| item.is_itemized);
    let mut fixes = hidden.into_iter().map(|item| item.fix);
    let impact = "objects that the account cannot see are neither copied nor compared";
    let check = NotVisible::new(subjects, fixes.next()?).warning(NAME, scope, impact);
    let check = with_fixes(check, fixes);
    let is_named = !spec.include.is_empty() && spec.include.iter().all(|name| is_literal(name));
    // An object that only the target hides shows up as a difference.
    let consequence = if is_named || is_itemized || scope == CheckScope::Target {
        Consequence::Behavior
    } else {
        Consequence::Unknown
    };
    let name = format!("of the {}", scope.word());
    let item = Item::omitted(HIDDEN_KIND, &name, Reason::MissingPrivilege, consequence);
    let item = visibility_note(&check).map(|note| item.with_note(note));
    Some(check.with_items(item))
}
