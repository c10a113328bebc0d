//! Validates a job's options: rejects conflicting and internal ones, and limits the patterns and
//! windows that cost the coordinator time for every table or tick.

use super::{JobSpec, Problem, Purpose};
use crate::pattern::{PATTERN_BYTES_MAX, Pattern, is_literal};

/// Maximum number of patterns in a job, including plain names.
const PATTERNS_MAX: usize = 100_000;
/// Maximum number of patterns with wildcards. Each is compiled, and all must fit in the pattern
/// cache.
const WILDCARD_PATTERNS_MAX: usize = 1_000;
/// Maximum number of throttling windows, which the leader compares pairwise. One per hour of the
/// week would be 168.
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

    /// Returns the errors for invalid patterns and exceeded limits.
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
