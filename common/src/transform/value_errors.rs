//! Builds the errors and remedies for values that do not fit their target column.

use super::target_value_checks::ValueCheck;
use super::{OutputColumn, Transform};
use crate::base::error_code::{Code, Failure};
use crate::base::glob_pattern;
use crate::base::remedy::{Action, Remedy, StepKind};
use crate::plan::naming;

/// Maximum number of characters of a value shown in a message.
const VALUE_CHARS_SHOWN: usize = 60;

/// The way to make a NOT NULL target column nullable after the user accepts a loss that produces
/// NULL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotNullRemedy {
    /// The job reloads only that table.
    Alone,
    /// The job must start over.
    Anew,
    /// There is none, because the job did not create the table.
    Never,
}

impl Transform {
    pub(super) fn unfit_value_error(
        &self,
        output: &OutputColumn,
        guard: &ValueCheck,
        cell: &[u8],
        row: &[Option<&[u8]>],
        helps: bool,
    ) -> Failure {
        let (table, name) = (&self.table, &output.name);
        let what = format!(
            "{table}.{name} contains {}{}, which the target cannot store: {}",
            self.describe_value(output, cell),
            self.describe_row(row),
            guard.describe().0
        );
        let failure = Failure::new(Code::NotRepresentable, what);
        if !helps || guard.accepted {
            return failure;
        }
        let loss = naming::shell_word(&glob_pattern::escape(&format!(
            "{}:{table}.{name}",
            guard.loss
        )));
        let becomes = guard.describe().1;
        let frees = output.required && guard.loss.leaves_null();
        match frees.then(|| self.null_remedy_for(output)) {
            None => failure.fix(format!("--accept {loss}: such a value {becomes}")),
            Some(NotNullRemedy::Alone) => failure.fix(format!(
                "--accept {loss}: such a value {becomes}; the table is then reloaded with a \
                 nullable column"
            )),
            Some(NotNullRemedy::Anew) => {
                let effect =
                    format!("such a value {becomes}; the job restarts with a nullable column");
                let options = format!("--accept {loss} --target-mode recreate");
                failure.remedy(Remedy::new(StepKind::RecreateTables, options).effect(effect))
            }
            Some(NotNullRemedy::Never) => failure,
        }
    }

    fn null_remedy_for(&self, output: &OutputColumn) -> NotNullRemedy {
        if output.in_key {
            NotNullRemedy::Never
        } else {
            self.null_remedy
        }
    }

    /// Builds the error for a value that becomes NULL in a column that was created as NOT NULL
    /// before the loss was accepted.
    pub(super) fn late_acceptance_error(
        &self,
        output: &OutputColumn,
        cell: &[u8],
        row: &[Option<&[u8]>],
    ) -> Failure {
        let what = format!("{} becomes NULL", self.describe_value(output, cell));
        let mut failure = self.not_null_error(output, row, &what);
        match self.null_remedy_for(output) {
            NotNullRemedy::Alone => failure.table = Some(self.table.clone()),
            NotNullRemedy::Anew => {
                let restart = Remedy::step("cancel the job").then(Action::Recreate);
                failure = failure.remedy(restart.effect("creates the column as nullable"));
            }
            NotNullRemedy::Never => {}
        }
        failure
    }

    pub(super) fn not_null_error(
        &self,
        output: &OutputColumn,
        row: &[Option<&[u8]>],
        what: &str,
    ) -> Failure {
        let (table, name) = (&self.table, &output.name);
        let what = format!(
            "{table}.{name}: {what}{}, but the target column is NOT NULL",
            self.describe_row(row)
        );
        Failure::new(Code::NotRepresentable, what)
    }

    pub(super) fn describe_value(&self, output: &OutputColumn, cell: &[u8]) -> String {
        if output.hidden {
            "a masked value".to_owned()
        } else {
            format!("the value {}", quote_truncated(cell))
        }
    }

    /// Returns a suffix that identifies the row, such as ` (row id = "5")`, or an empty string if
    /// it has no visible key.
    pub(super) fn describe_row(&self, row: &[Option<&[u8]>]) -> String {
        match self.describe_key(row).as_str() {
            "" => String::new(),
            key => format!(" (row {key})"),
        }
    }

    /// Returns the visible key of a row, such as `id = "5"`.
    pub(crate) fn describe_key(&self, row: &[Option<&[u8]>]) -> String {
        let parts = self.key.iter().map(|key| {
            let value = match row.get(key.index).copied().flatten() {
                Some(cell) => quote_truncated(cell),
                None => "NULL".to_owned(),
            };
            format!("{} = {value}", key.name)
        });
        Vec::from_iter(parts).join(", ")
    }
}

/// Quotes and truncates a value for a message.
pub(crate) fn quote_truncated(cell: &[u8]) -> String {
    // Short binary values are keys and hashes, which the user needs in full.
    if cell.len() <= 32 && std::str::from_utf8(cell).is_err() {
        return format!("x'{}'", hex::encode_upper(cell));
    }
    let head = &cell[..cell.len().min(VALUE_CHARS_SHOWN * 4)];
    let text = String::from_utf8_lossy(head);
    let short: String = text.chars().take(VALUE_CHARS_SHOWN).collect();
    if short.len() < text.len() || head.len() < cell.len() {
        format!("{:?}…", short)
    } else {
        format!("{short:?}")
    }
}
