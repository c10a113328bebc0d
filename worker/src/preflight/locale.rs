//! The check `locale`: compares the encoding, locale and time zone of two databases of one product.
//! A job does not alter an existing target database, so it cannot migrate them.

use common::assessment::behavior::server_zones::{TIME_ZONE_CHECK, is_same_zone};
use common::base::error_code::Code;
use common::plan::objects::is_other_product;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::inventory::{Consequence, Item, Reason};
use common::schema::locale::DatabaseLocale;
use common::schema::{CanonicalType, EndpointFacts, Engine, TableSchema};
use common::spec::job::JobSpec;
use connector_base::Connector;
use connector_base::shared::preflight::check_result_builders::check_not_run;

const NAME: &str = "locale";
/// The calls as PostgreSQL prints them in a definition.
const CASE_CALLS: [&str; 4] = ["lower(", "upper(", "initcap(", "casefold("];

/// Returns nothing if the locales are equal, or if one side has none.
pub(super) async fn check(
    (source, from): (&dyn Connector, &EndpointFacts),
    (target, to): (&dyn Connector, &EndpointFacts),
    spec: &JobSpec,
    tables: &[TableSchema],
) -> Vec<Check> {
    if spec.has_parent() || spec.target.is_archive() || is_other_product(from, to) {
        return Vec::new();
    }
    let engine = from.engine;
    match tokio::join!(source.locale(spec), target.locale(spec)) {
        (Ok(Some(from)), Ok(Some(to))) => {
            let text = compare_text_rules(&from, &to, tables, engine);
            Vec::from_iter(text.into_iter().chain(compare_zones(&from, &to, tables)))
        }
        (Err(error), _) | (_, Err(error)) => vec![check_not_run(NAME, CheckScope::Both, error)],
        _ => Vec::new(),
    }
}

/// Asks for acceptance if the job's dates and times would be computed in another zone.
fn compare_zones(
    from: &DatabaseLocale,
    to: &DatabaseLocale,
    tables: &[TableSchema],
) -> Option<Check> {
    let (from, to) = (from.time_zone.as_deref()?, to.time_zone.as_deref()?);
    let mut columns = tables.iter().flat_map(|table| &table.columns);
    let has_times = columns.any(|column| {
        column.canonical.is_dated() || matches!(column.canonical, CanonicalType::Time { .. })
    });
    if !has_times || is_same_zone(from, to) {
        return None;
    }
    let found = format!("the source database has the time zone {from}, but the target has {to}");
    let fix = format!("run ALTER DATABASE ... SET TimeZone = '{from}' on the target");
    let (reason, consequence) = (Reason::NoEquivalent, Consequence::Results);
    let item = Item::omitted("session default", "TimeZone", reason, consequence)
        .with_note(format!("{found}: {fix}"));
    let check = Check::warning(TIME_ZONE_CHECK, CheckScope::Both, Code::CheckFound, found).means(
        "defaults, constraints, materialized views and the application's sessions would compute \
         other local times",
    );
    Some(check.with_items([item]).fix(format!("-- {fix}")))
}

fn compare_text_rules(
    from: &DatabaseLocale,
    to: &DatabaseLocale,
    tables: &[TableSchema],
    engine: Engine,
) -> Option<Check> {
    let unlike = [from.options_unlike(to), to.options_unlike(from)];
    if unlike.iter().all(Vec::is_empty) {
        return None;
    }
    let changes_case = from.converts_case_unlike(to);
    let [from, to] = unlike.map(|options| match options.as_slice() {
        [] => "the default".to_owned(),
        options => options.join(" "),
    });
    let found = format!("the source database has {from}, but the target database has {to}");
    let check = Check::warning(NAME, CheckScope::Both, Code::CheckFound, found).means(
        "text that uses the database's default may sort, compare and change case differently, \
         also in generated columns, indexes and routines",
    );
    let fix = format!("create the target database with {from}");
    let affected = tables
        .iter()
        .filter(|table| changes_case && converts_case(table, engine));
    let items = affected.map(|table| {
        let note = format!(
            "the target's locale converts the case of other letters, which changes unique keys or \
             generated columns: {fix}"
        );
        let (name, reason) = (table.full_name(), Reason::NoEquivalent);
        Item::omitted("case rules of", &name, reason, Consequence::Results)
            .with_parent(name)
            .with_note(note)
    });
    Some(check.with_items(items).fix(format!("-- {fix}")))
}

/// Returns whether a unique key or a generated column of `table` depends on the case of letters.
fn converts_case(table: &TableSchema, engine: Engine) -> bool {
    let unique = || table.indexes.iter().filter(|index| index.unique);
    let generated = table
        .columns
        .iter()
        .filter_map(|column| column.generated.as_ref());
    let mut expressions = unique()
        .filter_map(|index| index.native.as_ref())
        .chain(generated.map(|generated| &generated.expression));
    let mut keys = unique()
        .flat_map(|index| &index.columns)
        .map(|column| &column.name)
        .chain(&table.primary_key)
        .filter_map(|name| table.column(name));
    expressions.any(|sql| CASE_CALLS.iter().any(|call| sql.contains(call)))
        || keys.any(|column| engine.dialect().folds_case(column))
}
