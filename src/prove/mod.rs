//! The report of a verification, in text, JSON and HTML. Derives the overall outcome, exit status
//! and next steps from the differences that the job found.

mod json;
mod page;
mod progress;
mod text;

use std::path::Path;
use std::time::Duration;

use common::code::{Code, Failure};
use common::status::{DifferingStatus, JobStatus, VerifyStatus};
use common::verify::{Counts, Difference};

pub use self::json::json;
pub use self::page::page;
pub use self::progress::{compared, parts, percent};
pub use self::text::{lines, tables, text};
use crate::endpoint;
use crate::error::Result;
use crate::output::{self, plural};

/// The results of a finished verification, and the path of its repair plan if one was written.
pub struct Proof<'a> {
    pub status: &'a JobStatus,
    pub verify: &'a VerifyStatus,
    pub plan: Option<&'a Path>,
}

/// The overall result of a verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Equal,
    /// Rows differ. The schema may differ as well.
    Rows,
    Schema,
    /// No difference was found, but some rows kept changing or some key ranges were not compared.
    Open,
}

impl<'a> Proof<'a> {
    /// Creates the report. Fails if the job's status contains no verification results.
    pub fn of(status: &'a JobStatus, plan: Option<&'a Path>) -> Result<Proof<'a>> {
        let Some(verify) = &status.verify else {
            let what = format!("the coordinator returned no verification results for job {}", status.job);
            return Err(Failure::new(Code::NotVerified, what));
        };
        Ok(Proof {
            status,
            verify,
            plan,
        })
    }

    pub fn outcome(&self) -> Outcome {
        let counts = self.counts();
        // A confirmed difference takes precedence over inconclusive rows.
        match (counts.differing(), self.verify.schema.len()) {
            (1.., _) => Outcome::Rows,
            (0, 1..) => Outcome::Schema,
            (0, 0) if counts.in_flight > 0 || !self.is_whole() => Outcome::Open,
            (0, 0) => Outcome::Equal,
        }
    }

    /// Returns the job's exit status, but never 0 unless source and target were found equal.
    pub fn exit(&self) -> u8 {
        match (self.status.exit_code, self.outcome()) {
            (0, Outcome::Equal) => 0,
            (0, Outcome::Rows | Outcome::Schema) => Code::Differences.exit(),
            (0, Outcome::Open) => Code::Inconclusive.exit(),
            (code, _) => code,
        }
    }

    pub fn counts(&self) -> Counts {
        total(self.verify)
    }

    /// Returns the numbers of rows read from the source and from the target.
    pub fn rows(&self) -> (u64, u64) {
        let tables = || self.verify.tables.iter();
        (
            tables().map(|table| table.at_source.rows).sum(),
            tables().map(|table| table.at_target.rows).sum(),
        )
    }

    fn is_whole(&self) -> bool {
        let mut tables = self.verify.tables.iter();
        tables.all(|table| table.ranges_done >= table.ranges)
    }

    fn took(&self) -> Duration {
        let end = self.status.ended_at_ms.unwrap_or(self.status.now_ms);
        Duration::from_millis(end.since(self.status.submitted_at_ms))
    }

    /// Returns every listed row difference with its table name.
    fn listed(&self) -> impl Iterator<Item = (&'a str, &'a Difference)> + use<'a> {
        let of_range = |range: &'a DifferingStatus| {
            let table = range.range.table.as_str();
            range.listed.iter().map(move |one| (table, one))
        };
        self.verify.differing.iter().flat_map(of_range)
    }

    /// Returns the error that corresponds to the outcome, or `None` if source and target are equal.
    pub fn failure(&self) -> Option<Failure> {
        let code = match self.outcome() {
            Outcome::Equal => return None,
            Outcome::Rows => Code::Differences,
            Outcome::Schema => Code::SchemaDiffers,
            Outcome::Open => Code::Inconclusive,
        };
        let failure = Failure::new(code, self.sentence());
        Some(self.next().into_iter().fold(failure, Failure::fix))
    }

    /// Summarizes the outcome in one sentence.
    pub fn sentence(&self) -> String {
        let counts = self.counts();
        let (rows, tables) = (output::count(self.rows().0), self.verify.tables.len());
        let of = if self.verify.sampled {
            " of the sample"
        } else {
            ""
        };
        let left_out = crate::report::uncompared(self.status);
        let limit = left_out.map_or_else(String::new, |left_out| {
            format!(" in the compared columns; {left_out}")
        });
        match self.outcome() {
            Outcome::Equal => format!(
                "equal: {rows} rows{of} in {} match on source and target{limit}",
                plural(tables as u64, "table")
            ),
            Outcome::Rows | Outcome::Schema => {
                let rows = [
                    (counts.missing, "missing"),
                    (counts.extra, "extra"),
                    (counts.different, "different"),
                    (counts.in_flight, "in flight"),
                ];
                let told = { rows.into_iter() }.filter(|(number, _)| *number > 0);
                let mut parts: Vec<String> = told
                    .map(|(number, word)| format!("{} {word}", output::count(number)))
                    .collect();
                if let [first, ..] = parts.as_mut_slice() {
                    *first = format!("rows{of}: {first}");
                }
                let schema = self.verify.schema.len() as u64;
                if schema > 0 {
                    parts.push(format!("schema: {}", plural(schema, "difference")));
                }
                format!("different: {}", parts.join(", "))
            }
            Outcome::Open if counts.in_flight > 0 => format!(
                "inconclusive: {} kept changing during the comparison; all other rows{of} are \
                 equal{limit}",
                plural(counts.in_flight, "row")
            ),
            Outcome::Open => "inconclusive: not every key range was compared".to_owned(),
        }
    }

    /// Returns the recommended next steps, as commands where possible.
    pub fn next(&self) -> Vec<String> {
        let mut steps = Vec::new();
        let outcome = self.outcome();
        if !self.verify.schema.is_empty() {
            let what = "fix the listed schema differences on the target (`sterna plan --ddl \
                 --target-mode recreate` prints the expected DDL without running it)";
            steps.push(what.to_owned());
        }
        match (outcome, self.plan) {
            (Outcome::Rows, Some(plan)) => {
                let plan = endpoint::quote(&plan.to_string_lossy());
                steps.push(format!("sterna repair --plan {plan} --dry-run"));
                steps.push(format!("sterna repair --plan {plan}"));
            }
            (Outcome::Rows, None) => {
                steps.push(format!("{} --plan repair.json", self.again()));
                steps.push("sterna repair --plan repair.json".to_owned());
            }
            (Outcome::Open, _) => {
                let what = "stop writes to the databases and run the same command again, or verify a \
                     running CDC job with `sterna verify -j JOB`";
                steps.push(what.to_owned());
            }
            (Outcome::Equal | Outcome::Schema, _) => {}
        }
        steps
    }

    /// Returns a command that repeats this report: the current command line if it is
    /// `sterna verify`, otherwise `sterna verify -j JOB`.
    fn again(&self) -> String {
        let verify = std::env::args().any(|word| word == "verify");
        if verify {
            endpoint::command_line()
        } else {
            format!("sterna verify -j {}", endpoint::quote(&self.status.job))
        }
    }
}

/// Sums the row counts of each class of difference over all tables.
pub fn total(verify: &VerifyStatus) -> Counts {
    let mut sum = Counts::default();
    for table in &verify.tables {
        sum.merge(&table.counts);
    }
    sum
}

#[cfg(test)]
mod tests;
