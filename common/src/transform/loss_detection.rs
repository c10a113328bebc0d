//! Runs a column's rule and value checks without stopping, to find every loss of a value.

use std::borrow::Cow;

use super::target_value_checks::ValueFit;
use super::value_errors::quote_truncated;
use super::{OutputOrigin, Transform};
use crate::base::error_code::Failure;
use crate::plan::data_loss::Loss;

/// What a migration that accepts every loss would do with one value.
pub(crate) struct CheckedValue<'a> {
    /// The value that would be written; `None` for NULL.
    pub written: Option<Cow<'a, [u8]>>,
    pub losses: Vec<Loss>,
    /// Whether the value stops the job even if its losses are accepted.
    pub is_out_of_range: bool,
}

impl Transform {
    /// Checks the output column `no` of a row. Fails if the column's expression fails.
    pub(crate) fn detect_losses<'a>(
        &self,
        no: usize,
        row: &[Option<&'a [u8]>],
    ) -> Result<CheckedValue<'a>, Failure> {
        let output = &self.outputs[no];
        let mut found = CheckedValue {
            written: self.unchecked_value(output, row)?,
            losses: Vec::new(),
            is_out_of_range: false,
        };
        if output.latin1.iter().any(|check| check.find(row).is_some()) {
            found.losses.push(Loss::Utf8InLatin1);
        }
        for check in &output.value_checks {
            let Some(cell) = &found.written else { break };
            match check.look(cell) {
                ValueFit::Fits => {}
                ValueFit::Never => found.is_out_of_range = true,
                ValueFit::Is(same) => found.written = Some(same.into_owned().into()),
                ValueFit::Becomes(changed) => {
                    found.losses.push(check.loss);
                    found.written = changed.map(|cell| cell.into_owned().into());
                }
            }
        }
        Ok(found)
    }

    /// Returns the index of the source column of the output column `no`, unless it is computed.
    pub(crate) fn source_index(&self, no: usize) -> Option<usize> {
        match self.outputs[no].from {
            OutputOrigin::Source(index, _) => Some(index),
            OutputOrigin::Computed(..) => None,
        }
    }

    /// Quotes a value of the output column `no`, or returns `None` if the column is masked.
    pub(crate) fn quote_value(&self, no: usize, cell: &[u8]) -> Option<String> {
        (!self.outputs[no].hidden).then(|| quote_truncated(cell))
    }
}
