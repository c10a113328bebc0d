//! Validates the parts of a job that cost the coordinator time for every table or at every tick.

use super::{JobSpec, Problem, Purpose};
use crate::pattern::{PATTERN_BYTES_MAX, Pattern, is_literal};

/// Patterns of one job, plain names included.
const PATTERNS_MAX: usize = 100_000;
/// Patterns with wildcards: each is compiled, and all must fit in the pattern cache.
const WILDCARD_PATTERNS_MAX: usize = 1_000;
/// The leader checks every window at the start and end of every other. One for each hour of the week is 168.
const WINDOWS_MAX: usize = 256;

impl JobSpec {
    /// Every pattern of the job, with the path of its key in a job file.
    pub(crate) fn patterns(&self) -> Vec<(&'static str, &String)> {
        let mut all = Vec::new();
        all.extend(self.exclude.iter().map(|text| ("tables.exclude", text)));
        all.extend(self.accept.iter().map(|one| ("accept", &one.column)));
        all.extend(self.casts.iter().map(|cast| ("casts", &cast.from)));
        if let Purpose::Verify(options) = &self.purpose {
            all.extend(options.columns.iter().map(|text| ("verify.columns", text)));
        }
        let include = self.include.iter().map(|text| ("tables.include", text));
        include.chain(all).collect()
    }

    /// Invalid patterns and exceeded bounds.
    pub(super) fn bound_problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut add = |path: &str, message| {
            problems.push(Problem {
                path: path.to_owned(),
                message,
            })
        };
        let (mut wildcards, mut wildcard_bytes) = (0, 0);
        for (count, (path, text)) in (1..).zip(self.patterns()) {
            if !is_literal(text) {
                wildcards += 1;
                wildcard_bytes += text.len();
            }
            if count > PATTERNS_MAX
                || wildcards > WILDCARD_PATTERNS_MAX
                || wildcard_bytes > PATTERN_BYTES_MAX
            {
                let message = format!(
                    "exceeds a job's limit of {PATTERNS_MAX} patterns, of which {WILDCARD_PATTERNS_MAX} with \
                     {PATTERN_BYTES_MAX} bytes in total may have wildcards; use broader patterns or several jobs"
                );
                add(path, message);
                break;
            }
            if let Err(error) = Pattern::parse(text) {
                add(path, error.to_string());
            }
        }
        if self.throttle.windows.len() > WINDOWS_MAX {
            add("windows", format!("has more than {WINDOWS_MAX} entries"));
        }
        problems
    }
}
