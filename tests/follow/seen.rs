//! Statistics of a CDC test run and their text format.

use std::fmt;
use std::time::Duration;

/// Transaction count, audit counts and timings of a CDC test run.
#[derive(Clone, Debug)]
pub struct Seen {
    pub committed: u64,
    pub looks: u64,
    pub unanswered: u64,
    pub until_arrived: Duration,
    pub wall: Duration,
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} transactions, all there {:.1} s after the last; {} looks, {} unanswered; {:.1} s",
            self.committed,
            self.until_arrived.as_secs_f64(),
            self.looks,
            self.unanswered,
            self.wall.as_secs_f64()
        )
    }
}
