//! The check `visibility`: tables and objects that may exist although the catalog does not list them.
//! It only warns, so that an account with nothing but `SELECT` can still copy what it sees.

use common::plan::preflight_result::{Check, CheckScope, visibility_note};
use common::schema::inventory::{Consequence, HIDDEN_KIND, Item, Reason};
use common::schema::{Catalog, TableSchema};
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
    let hidden = match connector.hidden(spec, tables).await {
        Ok(hidden) => hidden,
        Err(error) => return Some(check_not_run(NAME, scope, error)),
    };
    let subjects = Vec::from_iter(hidden.iter().map(|item| item.subject.as_str())).join(", ");
    let mut fixes = hidden.into_iter().map(|item| item.fix);
    let impact = "objects that the account cannot see are neither copied nor compared";
    let check = NotVisible::new(subjects, fixes.next()?).warning(NAME, scope, impact);
    Some(with_fixes(check, fixes))
}

/// Adds what `checks` found to be hidden to the inventory of `catalog`.
pub(crate) fn record(checks: &[Check], catalog: &mut Catalog) {
    catalog
        .findings
        .inventory
        .extend(
            checks
                .iter()
                .filter(|it| it.name == NAME)
                .filter_map(|check| {
                    let name = format!("of the {}", check.end.word());
                    let item = Item::omitted(
                        HIDDEN_KIND,
                        &name,
                        Reason::MissingPrivilege,
                        Consequence::Unknown,
                    );
                    visibility_note(check).map(|note| item.with_note(note))
                }),
        );
}
