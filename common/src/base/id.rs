//! Newtypes for identifiers and timestamps, so that one kind of id cannot be passed in place of
//! another.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Milliseconds since the Unix epoch. Times are always passed in, because this crate never reads a
/// clock.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Millis(pub u64);

impl Millis {
    /// Returns the milliseconds from `earlier` to `self`, or 0 if the clock went backward.
    pub fn since(self, earlier: Millis) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the time `ms` milliseconds later.
    pub fn plus(self, ms: u64) -> Millis {
        Millis(self.0.saturating_add(ms))
    }
}

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident, $inner:ty, $prefix:literal) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

number_id!(
    /// The id of a job within a cluster, assigned in order of submission.
    JobId, u64, "job"
);
number_id!(
    /// The index of a partition within its job.
    PartitionNo, u32, "p"
);
number_id!(
    /// The index of a task within its job.
    TaskNo, u32, "t"
);
number_id!(
    /// The id of a worker process. It is assigned at registration and never reused, even after a
    /// restart.
    WorkerId, u32, "w"
);
number_id!(
    /// The index of a table in `Plan::tables`.
    TableNo, u32, "table"
);

/// A job's globally unique id, used in the target's ledger, fence and transaction ids. It has 32
/// hex digits and includes random bits, so it is not repeated by another cluster or after the state
/// directory is deleted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JobUid(pub String);

impl JobUid {
    /// Parses exactly 32 lower-case hex digits. The check is strict because the id is embedded in
    /// SQL and XA ids.
    pub fn parse(text: &str) -> Option<JobUid> {
        let hex = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
        (text.len() == 32 && text.bytes().all(hex)).then(|| JobUid(text.to_owned()))
    }
}

impl fmt::Display for JobUid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
