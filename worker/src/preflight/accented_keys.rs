//! The check `accents`: a unique key that ignores accents or trailing spaces only on the source needs
//! acceptance if its first rows have any.

use common::base::error_code::Code;
use common::plan::preflight_result::{Check, CheckScope};
use common::plan::{Plan, mapping::case_insensitive};
use common::schema::Column;
use common::schema::inventory::{Consequence, Item, Reason};
use connector_base::Connector;
use connector_base::shared::preflight::check_result_builders::format_name_list;

use super::first_rows;

const NAME: &str = "accents";
const EFFECT: &str =
    "the target tells 'Rene' from 'René' and 'Rene ', in lookups and in these keys";

/// Returns `None` if no such value was found in time.
pub(super) async fn check(source: &dyn Connector, plan: &Plan) -> Option<Check> {
    let dialect = plan.source.engine.dialect();
    let depends_on_collation = |column: &Column, cell: &[u8]| {
        (cell.ends_with(b" ") && dialect.pads(column))
            || (has_accent(cell) && dialect.ignores_accents(column))
    };
    let keys = case_insensitive::stricter_key_columns;
    let found = first_rows::find_columns(source, plan, keys, &depends_on_collation).await;
    if found.is_empty() {
        return None;
    }
    let names = Vec::from_iter(found.iter().map(|(table, key)| format!("{table}.{key}")));
    let found = format!(
        "these keys hold accents or trailing spaces, which only the source ignores: {}",
        format_name_list(&names)
    );
    let item = Item::omitted("text", NAME, Reason::NoEquivalent, Consequence::Results)
        .with_note(format!("{found}; {EFFECT}"));
    let check = Check::warning(NAME, CheckScope::Source, Code::CheckFound, found).means(EFFECT);
    Some(check.with_items([item]))
}

/// Returns whether text has a Latin or Greek letter with an accent, a combining accent, or `ё`.
fn has_accent(cell: &[u8]) -> bool {
    String::from_utf8_lossy(cell).chars().any(|letter| {
        matches!(letter, 'À'..='ɏ' | 'Ḁ'..='ῼ' | '\u{300}'..='\u{36f}' | 'Ά'..='ΐ' | 'Ϊ'..='ΰ' | 'ϊ'..='ώ' | 'ё' | 'Ё')
    })
}
