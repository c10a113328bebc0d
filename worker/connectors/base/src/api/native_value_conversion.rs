//! Converts values between an engine's native format and the canonical format without a server.
//! Archives store native values and may be restored to another engine.
//!
//! The canonical output must be byte for byte what the engine's own reader produces.

use common::assessment::scanner::DecoderFactory;
use common::cdc::LogOrder;
use common::row::batch::RowBatch;
use common::schema::{Column, SchemaObject, TableSchema};
use common::spec::job::JobSpec;

use crate::{ReadRequest, Result as Read};

/// Converts the values of one column between an engine's native format and the canonical format.
pub trait ValueFormat: Send + Sync {
    /// Returns whether every value of the column is identical in both formats. `free` means that
    /// values may contain any character, not only those of numbers, dates and times.
    fn is_always_identical(&self, free: bool) -> bool;

    /// Returns whether this value is identical in both formats. May return false if the test would
    /// be expensive.
    fn is_identical(&self, native: &[u8]) -> bool;

    /// Appends the canonical form of a native value, or returns the reason why it has none.
    fn write_canonical(&self, native: &[u8], out: &mut Vec<u8>) -> Result<(), String>;

    /// Appends the raw bytes or UTF-8 text that convert back to exactly this native value, without
    /// an intermediate copy of a possibly huge value. Returns false and appends nothing if there is
    /// no such form, or if only a round trip could confirm it.
    fn unpack(&self, _native: &[u8], _out: &mut Vec<u8>) -> bool {
        false
    }

    /// Appends the native form of a canonical value, or returns the reason why it has none.
    fn write_native(&self, canonical: &[u8], out: &mut Vec<u8>) -> Result<(), String>;

    fn style(&self) -> FormatStyle;
}

/// The treatment of trailing zeros in the canonical text that an engine's reader produces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FormatStyle {
    /// Whether decimals omit trailing zeros: `1.5` instead of `1.50` at scale 2.
    pub trim_decimals: bool,
    /// Whether fractional seconds omit trailing zeros: `12:00:00.5` instead of `12:00:00.500000` at
    /// precision 6.
    pub trim_fractions: bool,
}

/// The functions that an engine's connector provides for interpreting its rows and tables in an
/// archive.
pub struct ArchiveSupport {
    /// Returns the value converter for a column, given the schema objects of its database.
    pub value_format: fn(&Column, &[SchemaObject]) -> Box<dyn ValueFormat>,
    /// Type inference, for engines whose columns accept values of any type.
    pub dynamic_typing: Option<DynamicTyping>,
    /// Parses a log position in the server's notation into a comparable value.
    pub parse_position: fn(&str) -> Option<LogOrder>,
    /// Returns a caveat for point-in-time restores, if the change log of the given server version
    /// has no commit timestamps.
    pub point_in_time_caveat: fn(&str) -> Option<&'static str>,
}

/// Support for dynamically typed engines. Column types are inferred from the values when rows go to
/// another engine or through transformation rules.
pub struct DynamicTyping {
    /// Infers the column types that another engine or the job's rules need from a sample of native
    /// rows. Returns notes for the user.
    pub infer_types: fn(&mut TableSchema, &[RowBatch], &JobSpec) -> Vec<String>,
    /// Creates the function that converts a request's native batches to canonical batches.
    pub batch_converter: fn(&ReadRequest) -> Read<BatchConverter>,
    /// Creates the decoder with which an assessment reads the native cells of a column.
    pub cell_decoder: DecoderFactory,
}

pub type BatchConverter = Box<dyn FnMut(RowBatch) -> Read<RowBatch> + Send>;
