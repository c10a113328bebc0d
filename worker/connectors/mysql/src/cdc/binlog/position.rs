//! Parses, formats and orders binlog positions.
//!
//! The text form is `bin.000003:1234`, followed by optional parts needed to resume:
//!
//! - `from bin.000002:88`: the start of the oldest unresolved prepared XA transaction, where
//!   reading must begin.
//! - `at 1763851234`: the Unix time of the last transaction.
//! - `gtid 0-1-18`: the executed GTID set.
//! - `given`: the user supplied the position.

use std::fmt;

use common::base::error_code::Code;
use common::cdc::{LogOrder, Position};
use connector_base::{Error, Result};

use super::gtid_set::GtidSet;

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
    /// The time of the last transaction in Unix seconds, or 0 if unknown.
    pub at: u64,
    /// The executed GTID set, or `None` if the server does not use GTIDs.
    pub executed: Option<GtidSet>,
    /// Whether the user supplied the start position, in which case Sterna did not wait for
    /// transactions open at that position.
    pub given: bool,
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

    pub fn order(&self) -> LogOrder {
        LogOrder(file_number(&self.file).unwrap_or(0), self.offset)
    }
}

impl fmt::Display for BinlogCoordinates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.offset)
    }
}

/// Returns the sort key of a position, given its full text or only `file:offset`.
pub fn parse_position_order(text: &str) -> Option<LogOrder> {
    let point = text.split(' ').next().and_then(BinlogCoordinates::parse)?;
    Some(point.order())
}

/// Returns the sequence number of a binlog file, such as 3 for `bin.000003`.
pub fn file_number(file: &str) -> Option<u64> {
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
        let mut words = text.split(' ');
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
                "gtid" => position.executed = Some(GtidSet::parse(value).ok_or_else(bad)?),
                _ => return Err(bad()),
            }
        }
        Ok(position)
    }

    /// Returns the coordinates from which the binlog must be read to resume at this position.
    pub fn start(&self) -> &BinlogCoordinates {
        self.from.as_ref().unwrap_or(&self.point)
    }

    pub fn position(&self) -> Position {
        Position {
            order: self.point.order(),
            text: self.to_string(),
        }
    }
}

impl fmt::Display for BinlogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.point)?;
        if let Some(from) = &self.from {
            write!(f, " from {from}")?;
        }
        if self.at > 0 {
            write!(f, " at {}", self.at)?;
        }
        if let Some(executed) = &self.executed
            && !executed.is_empty()
        {
            write!(f, " gtid {executed}")?;
        }
        if self.given {
            f.write_str(" given")?;
        }
        Ok(())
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
    fn files_are_ordered_by_number_not_by_name() {
        let [old, new] = ["bin.999999:500", "bin.1000000:4"].map(BinlogCoordinates::parse);
        assert!(old.expect("valid").order() < new.expect("valid").order());
    }
}
