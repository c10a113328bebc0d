//! Warns about the ROW START and ROW END columns of system-versioned tables, which no other engine
//! maintains.

use common::base::error_code::Code;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::TableSchema;
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::format_name_list;

pub fn check(spec: &JobSpec, tables: &[TableSchema]) -> Option<Check> {
    let (from, to) = spec.source.engine().zip(spec.target.engine())?;
    if from == to || !spec.purpose.is_migration() || spec.reverse.is_some() {
        return None;
    }
    let has_period = |table: &&TableSchema| {
        table
            .native_ddl
            .iter()
            .any(|sql| sql.contains("PERIOD FOR SYSTEM_TIME"))
    };
    let names = Vec::from_iter(tables.iter().filter(has_period).map(TableSchema::full_name));
    (!names.is_empty()).then(|| {
        let found = format!(
            "the target does not maintain the ROW START and ROW END columns of {}",
            format_name_list(&names)
        );
        Check::warning(
            "versioning-columns",
            CheckScope::Both,
            Code::CheckFound,
            found,
        )
        .means("they get defaults there, but an UPDATE keeps their values, and a cutover needs --no-reverse")
        .fix("-- add a trigger on the target if applications read these columns")
    })
}
