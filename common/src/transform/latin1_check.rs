//! Finds UTF-8 in `latin1` columns. Unlike a value check, this one reads the source's cells, because a
//! rule or an expression can destroy the evidence.

use super::{NotNullRemedy, OutputColumn, OutputOrigin, Transform};
use crate::base::error_code::{Code, Failure};
use crate::base::glob_pattern;
use crate::base::remedy::{Remedy, StepKind};
use crate::plan::data_loss::{ColumnVerdict, Loss};
use crate::plan::naming;
use crate::row::conversion::encoding::looks_like_utf8_in_latin1;
use crate::schema::{CanonicalType, Column};

const DECODE: &str = "--source-encoding utf-8,latin1";

/// The check of one output column.
#[derive(Debug)]
pub(super) struct Latin1Check {
    /// The indexes of the source columns from which the value is made.
    inputs: Vec<usize>,
    is_accepted: bool,
    /// Whether a source encoding would apply to the column.
    can_decode: bool,
}

impl Latin1Check {
    /// Returns `None` if the column `row` cannot have the loss.
    pub(super) fn new(
        verdict: &ColumnVerdict,
        row: &Column,
        origin: &OutputOrigin,
    ) -> Option<Latin1Check> {
        let mut losses = verdict.losses.iter();
        let possible = losses.find(|possible| possible.loss == Loss::Utf8InLatin1)?;
        let is_text = matches!(row.canonical, CanonicalType::Text { .. });
        let (inputs, can_decode) = match origin {
            OutputOrigin::Source(index, _) => (vec![*index], is_text),
            OutputOrigin::Computed(expression, _) => (expression.uses().collect(), false),
        };
        Some(Latin1Check {
            inputs,
            is_accepted: possible.accepted,
            can_decode,
        })
    }

    /// Returns the first input that looks like UTF-8.
    pub(super) fn find<'a>(&self, row: &[Option<&'a [u8]>]) -> Option<&'a [u8]> {
        let mut cells = self.inputs.iter().filter_map(|index| *row.get(*index)?);
        cells.find(|cell| looks_like_utf8_in_latin1(cell))
    }
}

impl Transform {
    /// Fails if the output would be garbled, unless the user has accepted that.
    pub(super) fn check_latin1(
        &self,
        output: &OutputColumn,
        row: &[Option<&[u8]>],
    ) -> Result<(), Failure> {
        let check = output.latin1.as_ref().filter(|check| !check.is_accepted);
        let Some((check, cell)) = check.and_then(|check| check.find(row).map(|cell| (check, cell)))
        else {
            return Ok(());
        };
        let column = format!("{}.{}", self.table, output.name);
        let value = match output.from {
            OutputOrigin::Source(..) => self.describe_value(output, cell),
            // A rule may have dropped the input in order to hide it.
            OutputOrigin::Computed(..) => "a value".to_owned(),
        };
        let what = format!(
            "{column} is made from {value}{}, which looks like UTF-8 that the source has read as latin1",
            self.describe_row(row)
        );
        let failure = Failure::new(Code::NotRepresentable, what);
        let failure = match (check.can_decode, self.null_remedy) {
            (false, _) => failure.fix("if the text is garbled, correct it on the source"),
            (true, NotNullRemedy::Never) => failure.fix(format!(
                "if the text is garbled, cancel the job and start another with {DECODE}"
            )),
            (true, _) => {
                let options = format!("{DECODE} --target-mode recreate");
                let effect = "restarts the job and decodes such values, which prevents failback";
                failure.remedy(Remedy::new(StepKind::RecreateTables, options).effect(effect))
            }
        };
        let loss = format!("{}:{column}", Loss::Utf8InLatin1);
        let loss = naming::shell_word(&glob_pattern::escape(&loss));
        Err(failure.fix(format!(
            "--accept {loss}: such a value is copied as it was read"
        )))
    }
}
