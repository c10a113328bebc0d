//! Refuses a job that has more tables than a coordinator can plan.

use common::base::error_code::Code;
use common::base::limits::TABLES_MAX;
use common::plan::preflight_result::{Check, CheckScope};

const NAME: &str = "table-count";

/// Returns a failed check if a job of this many tables exceeds the limit.
pub(crate) fn check(tables: usize) -> Option<Check> {
    (tables > TABLES_MAX).then(|| {
        let found = format!("the job selects {tables} tables, but the limit is {TABLES_MAX}");
        Check::failed(NAME, CheckScope::Source, Code::CheckFound, found)
            .means("every coordinator holds the plan of all tables in memory")
            .fix("-- divide the tables among several jobs with -t or -x")
    })
}

#[cfg(test)]
mod tests {
    use common::base::error_code::ErrorClass;

    use super::*;
    use crate::preflight::blocking_error;

    #[test]
    fn only_a_job_beyond_the_limit_is_refused() {
        assert!(check(TABLES_MAX).is_none());
        let error = blocking_error(check(TABLES_MAX + 1).as_slice()).expect("the job is refused");
        assert_eq!(error.class, ErrorClass::Permanent);
    }
}
