//! The check `locale`: compares the encoding and locale of two databases of one product. A job does
//! not alter an existing target database, so it cannot migrate them.

use common::base::error_code::Code;
use common::plan::objects::is_other_product;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::EndpointFacts;
use common::spec::job::JobSpec;
use connector_base::Connector;
use connector_base::shared::preflight::check_result_builders::check_not_run;

const NAME: &str = "locale";

/// Returns `None` if the locales are equal, or if one side has none.
pub(super) async fn check(
    (source, from): (&dyn Connector, &EndpointFacts),
    (target, to): (&dyn Connector, &EndpointFacts),
    spec: &JobSpec,
) -> Option<Check> {
    let has_parent_job = spec.reload.is_some() || spec.reverse.is_some();
    if has_parent_job || spec.target.is_archive() || is_other_product(from, to) {
        return None;
    }
    let (from, to) = match tokio::join!(source.locale(spec), target.locale(spec)) {
        (Ok(from), Ok(to)) => from.zip(to)?,
        (Err(error), _) | (_, Err(error)) => {
            return Some(check_not_run(NAME, CheckScope::Both, error));
        }
    };
    let unlike = [from.options_unlike(&to), to.options_unlike(&from)];
    if unlike.iter().all(Vec::is_empty) {
        return None;
    }
    let [from, to] = unlike.map(|options| match options.as_slice() {
        [] => "the default".to_owned(),
        options => options.join(" "),
    });
    let found = format!("the source database has {from}, but the target database has {to}");
    let check = Check::warning(NAME, CheckScope::Both, Code::CheckFound, found).means(
        "text that uses the database's default may sort, compare and change case differently, \
         also in generated columns, indexes and routines",
    );
    Some(check.fix(format!("-- create the target database with {from}")))
}
