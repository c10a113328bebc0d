//! A column's cells in its engine's own form and in the canonical one, without a server at hand: rows of an
//! archive are as their engine wrote them, and may go to another.
//!
//! Canonical is here what the engine's own reader yields in that form, letter by letter.

use common::change::LogOrder;
use common::job::JobSpec;
use common::schema::{Column, SchemaObject, TableSchema};
use common::value::RowBatch;

use super::{ReadRequest, Result as Read};

/// What one engine does to the cells of one column.
pub trait Spelling: Send + Sync {
    /// Whether every cell of the column is the same in both forms. `free`: any character may be in one, not only
    /// those that numbers, days and times are made of.
    fn is_plain(&self, free: bool) -> bool;

    /// Whether this cell is the same in both forms. False where that would take long to tell.
    fn is_same(&self, native: &[u8]) -> bool;

    /// Appends the canonical cell; an error says why there is none.
    fn canonical(&self, native: &[u8], out: &mut Vec<u8>) -> Result<(), String>;

    /// Appends the bytes, or the text in UTF-8, of which `native` makes just this cell, with no other copy of what may
    /// be huge. False, and nothing is appended, where there is none, or where that takes the way there and back to tell.
    fn unpack(&self, _native: &[u8], _out: &mut Vec<u8>) -> bool {
        false
    }

    /// Appends a native cell of which `canonical` makes this one; an error says why there is none.
    fn native(&self, canonical: &[u8], out: &mut Vec<u8>) -> Result<(), String>;

    fn style(&self) -> Style;
}

/// What canonical texts of an engine's reader look like where there is a choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Style {
    /// `1.5` in a column with two digits after the point, not `1.50`.
    pub bare_decimals: bool,
    /// `12:00:00.5` in a column with six, not `12:00:00.500000`.
    pub bare_fractions: bool,
}

/// What an engine's folder knows of rows and tables that lie in an archive.
pub struct Archived {
    /// Of a column's cells; the objects are those of its database.
    pub spelling: fn(&Column, &[SchemaObject]) -> Box<dyn Spelling>,
    /// Where columns take values of any kind.
    pub dynamic: Option<Dynamic>,
    /// Where a position lies in its source's log, by what the server calls it.
    pub order: fn(&str) -> Option<LogOrder>,
    /// What there is to say to whoever asks for a moment, where the log of a server of this version has no times of
    /// commits.
    pub moments: fn(&str) -> Option<&'static str>,
}

/// Types follow from the values there: for another engine and under rules both are looked at.
pub struct Dynamic {
    /// Gives a table the types that another engine or the job's rules need, by some of its native rows; returns notes.
    pub survey: fn(&mut TableSchema, &[RowBatch], &JobSpec) -> Vec<String>,
    /// What makes the canonical batches of a request of native ones.
    pub canonical: fn(&ReadRequest) -> Read<Reshape>,
}

pub type Reshape = Box<dyn FnMut(RowBatch) -> Read<RowBatch> + Send>;
