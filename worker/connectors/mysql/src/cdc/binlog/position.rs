//! Parses, formats and orders binlog positions.
//!
//! The text form is `bin.000003:1234`, followed by optional parts needed to resume:
//!
//! - `failovers 1`: the generation, which is the number of servers that the job followed before the
//!   one that these coordinates belong to.
//! - `from bin.000002:88`: the start of the oldest unresolved prepared XA transaction, where
//!   reading must begin.
//! - `xa 0-1-7`: the GTIDs of those XA transactions, which locate them on another server.
//! - `at 1763851234`: the Unix time of the last transaction.
//! - `gtid 0-1-18`: exactly the transactions before the position, or `none`.
//! - `skip 0-1-18`: those of them that this server logged after the coordinates.
//! - `given`: the user supplied the position.
//! - `committed 0-1-18`, after a tab: the transactions that were visible when the end of the binlog
//!   was queried. They need not match the coordinates.
//! - The creation time of the file, after a tab; see `reset_detection`.

use std::collections::BTreeSet;
use std::fmt;

use common::base::error_code::Code;
use common::cdc::{LogOrder, Position};
use connector_base::{Error, Result};

use super::gtid_set::{Gtid, GtidSet};

/// The position of the generation in a [`LogOrder`]. Binlog file numbers are below 2^31.
const GENERATION_SHIFT: u32 = 32;
/// The offset of a binlog file's first event, which follows the magic number.
pub(crate) const FIRST_EVENT_OFFSET: u64 = 4;
const EMPTY_SET: &str = "none";

/// A binlog file name and a byte offset in that file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BinlogCoordinates {
    pub file: String,
    pub offset: u64,
}

/// A parsed [`Position`]: binlog coordinates and the state needed to resume there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BinlogPosition {
    pub point: BinlogCoordinates,
    /// The start of the oldest unresolved prepared XA transaction, or `None` if reading resumes at
    /// `point`.
    pub from: Option<BinlogCoordinates>,
    /// The time of the last transaction, in Unix seconds, or 0 if unknown.
    pub at: u64,
    /// The executed GTID set, or `None` if the server does not use GTIDs.
    pub executed: Option<GtidSet>,
    /// Whether the user supplied the start position, in which case Sterna did not wait for
    /// transactions open at that position.
    pub given: bool,
    /// The number of failovers before the job reached the server that `point` belongs to.
    pub generation: u32,
    /// The GTIDs of the unresolved prepared XA transactions.
    pub prepared: BTreeSet<Gtid>,
    /// The transactions of `executed` that follow `point`, because the position was taken on
    /// another server. See [`GtidSet::pass`].
    pub skip: GtidSet,
    /// The transactions that readers could see, if the position is the end of the binlog.
    pub committed: Option<GtidSet>,
}

impl BinlogCoordinates {
    pub fn new(file: impl Into<String>, offset: u64) -> BinlogCoordinates {
        BinlogCoordinates {
            file: file.into(),
            offset,
        }
    }

    /// Parses coordinates such as `bin.000003:1234`.
    pub fn parse(text: &str) -> Option<BinlogCoordinates> {
        let (file, offset) = text.rsplit_once(':')?;
        file_number(file)?;
        Some(BinlogCoordinates::new(file, offset.parse().ok()?))
    }

    /// Returns the sort key among the coordinates of one server.
    pub fn order(&self) -> LogOrder {
        self.order_in(0)
    }

    /// Returns the sort key among all positions of a job, on the server of `generation`.
    pub(crate) fn order_in(&self, generation: u32) -> LogOrder {
        let file = file_number(&self.file).unwrap_or(0);
        LogOrder(
            u64::from(generation) << GENERATION_SHIFT | file,
            self.offset,
        )
    }
}

impl fmt::Display for BinlogCoordinates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.offset)
    }
}

/// Returns the sort key of a position, given its full text or only `file:offset`.
pub(crate) fn parse_position_order(text: &str) -> Option<LogOrder> {
    let mut words = text.split_whitespace();
    let point = words.next().and_then(BinlogCoordinates::parse)?;
    let generation = match words.next() {
        Some("failovers") => words.next()?.parse().ok()?,
        _ => 0,
    };
    Some(point.order_in(generation))
}

/// Returns the generation of the server that `order` belongs to.
pub(crate) fn generation_of(order: LogOrder) -> u32 {
    (order.0 >> GENERATION_SHIFT) as u32
}

/// Returns the sequence number of a binlog file, such as 3 for `bin.000003`.
pub(crate) fn file_number(file: &str) -> Option<u64> {
    file.rsplit_once('.')?.1.parse().ok()
}

impl BinlogPosition {
    pub fn at(point: BinlogCoordinates) -> BinlogPosition {
        BinlogPosition {
            point,
            ..BinlogPosition::default()
        }
    }

    pub fn parse(text: &str) -> Result<BinlogPosition> {
        let bad = || {
            let what = format!("{text:?} is not a valid binlog position");
            Error::permanent(Code::Internal, what)
        };
        let parse_set = |text| match text {
            EMPTY_SET => Ok(GtidSet::default()),
            _ => GtidSet::parse(text).ok_or_else(bad),
        };
        let mut words = text.split_whitespace();
        let point = words
            .next()
            .and_then(BinlogCoordinates::parse)
            .ok_or_else(bad)?;
        let mut position = BinlogPosition::at(point);
        while let Some(word) = words.next() {
            if word == "given" {
                position.given = true;
                continue;
            }
            let value = words.next().ok_or_else(bad)?;
            match word {
                "from" => position.from = Some(BinlogCoordinates::parse(value).ok_or_else(bad)?),
                "at" => position.at = value.parse().map_err(|_| bad())?,
                "failovers" => position.generation = value.parse().map_err(|_| bad())?,
                "xa" => {
                    let gtids: Option<_> = value.split(',').map(Gtid::parse).collect();
                    position.prepared = gtids.ok_or_else(bad)?;
                }
                "gtid" => position.executed = Some(parse_set(value)?),
                "skip" => position.skip = parse_set(value)?,
                "committed" => position.committed = Some(parse_set(value)?),
                _ => return Err(bad()),
            }
        }
        Ok(position)
    }

    /// Returns the coordinates from which the binlog must be read to resume at this position.
    pub fn start(&self) -> &BinlogCoordinates {
        self.from.as_ref().unwrap_or(&self.point)
    }

    pub fn order(&self) -> LogOrder {
        self.point.order_in(self.generation)
    }

    pub fn position(&self) -> Position {
        Position {
            order: self.order(),
            text: self.to_string(),
        }
    }
}

impl fmt::Display for BinlogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.point)?;
        if self.generation > 0 {
            write!(f, " failovers {}", self.generation)?;
        }
        if let Some(from) = &self.from {
            write!(f, " from {from}")?;
        }
        for (index, gtid) in self.prepared.iter().enumerate() {
            write!(f, "{}{gtid}", if index == 0 { " xa " } else { "," })?;
        }
        if self.at > 0 {
            write!(f, " at {}", self.at)?;
        }
        write_set(f, " gtid", self.executed.as_ref())?;
        write_set(f, " skip", Some(&self.skip).filter(|set| !set.is_empty()))?;
        if self.given {
            f.write_str(" given")?;
        }
        write_set(f, "\tcommitted", self.committed.as_ref())
    }
}

fn write_set(f: &mut fmt::Formatter<'_>, label: &str, set: Option<&GtidSet>) -> fmt::Result {
    match set {
        Some(set) if set.is_empty() => write!(f, "{label} {EMPTY_SET}"),
        Some(set) => write!(f, "{label} {set}"),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_round_trips_through_text() {
        for text in [
            "bin.000003:1234",
            "bin.000003:1234 from bin.000001:4",
            "my-bin.log.000003:1234 at 1763851234 gtid 0-1-18,1-7-3",
            "bin.1000000:4 gtid 3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5:7 given",
            "bin.000003:4 failovers 2 from bin.000001:4 xa 0-1-7,0-1-9 gtid 0-1-18 skip 0-1-18",
            "bin.000003:4 gtid none",
            "bin.000003:4\tcommitted 0-1-18",
        ] {
            assert_eq!(
                BinlogPosition::parse(text).expect("valid").to_string(),
                text
            );
        }
        for text in [
            "",
            "bin:4",
            "bin.000003",
            "bin.000003:x",
            "bin.000003:4 from",
        ] {
            assert!(BinlogPosition::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn positions_of_a_later_server_sort_last() {
        let [old, new] = ["bin.999999:500", "bin.000001:4 failovers 1 gtid 0-1-18"]
            .map(|text| parse_position_order(text).expect("valid"));
        assert_eq!(old, LogOrder(999_999, 500));
        assert!(old < new);
        assert_eq!(generation_of(new), 1);
    }

    #[test]
    fn files_are_ordered_by_number_not_by_name() {
        let [old, new] = ["bin.999999:500", "bin.1000000:4"].map(BinlogCoordinates::parse);
        assert!(old.expect("valid").order() < new.expect("valid").order());
    }
}
