//! Selects the rows of a hash class during a scan.
//!
//! Only CDC on a table without a key needs classes: a logged change carries no rowid by which the
//! replay could find its partition. The scan and the change log share one decoder.

use std::ops::Range;

use common::base::error_code::Code;
use common::plan::hash_split::propose_classes;
use common::row::row_hash::RowHash;
use common::schema::{CanonicalType, KeySample, TableSchema};
use connector_base::{Error, ReadRequest, Result};

use super::row_decoder::SqliteRowDecoder;
use crate::catalog::type_mapping::Affinity;
use crate::connection::value_types::SqliteRowAccess;

/// Proposes classes by all columns but floating-point ones, in which a trigger can see `-0.0` where
/// the table stores `0`.
pub(crate) fn sample(table: &TableSchema, buckets: u32) -> KeySample {
    propose_classes(table, buckets, |column| {
        let is_float = matches!(
            column.canonical,
            CanonicalType::Float32 | CanonicalType::Float64
        );
        !is_float && Affinity::from_declared(&column.native_type) != Affinity::Real
    })
}

/// The classes that a read request selects.
pub(crate) struct ClassFilter {
    hash: RowHash,
    /// Indexes of the hashed columns among the copied ones.
    hashed: Vec<usize>,
    classes: Vec<Range<u32>>,
}

impl ClassFilter {
    /// Returns `None` if the request selects key ranges or the whole table.
    pub(crate) fn from_request(request: &ReadRequest) -> Result<Option<ClassFilter>> {
        let Some(hash) = request
            .key
            .row_hash()
            .filter(|_| !request.ranges.is_empty())
        else {
            return Ok(None);
        };
        let names = request.table.copied_columns().map(|column| &column.name);
        let Some(hashed) = hash.indexes_in(names) else {
            let what = format!(
                "table {}: a hashed column is not copied",
                request.table.name
            );
            return Err(Error::permanent(Code::Internal, what));
        };
        let classes = request
            .ranges
            .iter()
            .map(|range| hash.classes_in(range))
            .collect();
        Ok(Some(ClassFilter {
            hash,
            hashed,
            classes,
        }))
    }

    pub(crate) fn selects(
        &self,
        decoder: &SqliteRowDecoder,
        row: &impl SqliteRowAccess,
    ) -> Result<bool> {
        let class = self
            .hash
            .class_of(decoder.decode_columns(row, &self.hashed)?.cells());
        Ok(self.classes.iter().any(|classes| classes.contains(&class)))
    }
}
