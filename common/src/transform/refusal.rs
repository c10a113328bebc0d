//! Builds the errors and remedies for values that do not fit their target column.

use super::guard::Guard;
use super::{Output, Transform};
use crate::code::{Code, Failure};
use crate::naming;
use crate::pattern;
use crate::remedy::{Action, Remedy};

/// Maximum number of characters of a value shown in a message.
const VALUE_CHARS_SHOWN: usize = 60;

/// The way to make a NOT NULL target column nullable after the user accepts a loss that produces
/// NULL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freed {
    /// The job reloads only that table.
    Alone,
    /// The job must start over.
    Anew,
    /// There is none, because the job did not create the table.
    Never,
}

impl Transform {
    pub(super) fn unfit(
        &self,
        output: &Output,
        guard: &Guard,
        cell: &[u8],
        row: &[Option<&[u8]>],
        helps: bool,
    ) -> Failure {
        let (table, name) = (&self.table, &output.name);
        let what = format!(
            "{table}.{name} contains {}{}, which the target cannot store: {}",
            self.shown(output, cell),
            self.named(row),
            guard.loss.title()
        );
        let failure = Failure::new(Code::NotRepresentable, what);
        if !helps || guard.accepted {
            return failure;
        }
        let loss = naming::as_typed(&pattern::escape(&format!("{}:{table}.{name}", guard.loss)));
        let becomes = guard.loss.accepted();
        let frees = output.required && guard.loss.leaves_null();
        match frees.then(|| self.freed_of(output)) {
            None => failure.fix(format!("--accept {loss}: such a value {becomes}")),
            Some(Freed::Alone) => failure.fix(format!(
                "--accept {loss}: such a value {becomes}; the table is then reloaded with a \
                 nullable column"
            )),
            Some(Freed::Anew) => {
let effect = format!("such a value {becomes}; the job restarts with a nullable column");
let accept = Remedy::step(format!("add --accept {loss}"));
failure.remedy(accept.then(Action::Recreate).effect(effect))
}
            Some(Freed::Never) => failure,
        }
    }

    fn freed_of(&self, output: &Output) -> Freed {
        if output.in_key {
            Freed::Never
        } else {
            self.freed
        }
    }

    /// Builds the error for a value that becomes NULL in a column that was created as NOT NULL
    /// before the loss was accepted.
    pub(super) fn accepted_late(
        &self,
        output: &Output,
        cell: &[u8],
        row: &[Option<&[u8]>],
    ) -> Failure {
        let what = format!("{} becomes NULL", self.shown(output, cell));
        let mut failure = self.null(output, row, &what);
        match self.freed_of(output) {
            Freed::Alone => failure.table = Some(self.table.clone()),
            Freed::Anew => {
                let restart = Remedy::step("cancel the job").then(Action::Recreate);
                failure = failure.remedy(restart.effect("creates the column as nullable"));
            }
            Freed::Never => {}
        }
        failure
    }

    pub(super) fn null(&self, output: &Output, row: &[Option<&[u8]>], what: &str) -> Failure {
        let (table, name) = (&self.table, &output.name);
        let what = format!(
            "{table}.{name}: {what}{}, but the target column is NOT NULL",
            self.named(row)
        );
        Failure::new(Code::NotRepresentable, what)
    }

    fn shown(&self, output: &Output, cell: &[u8]) -> String {
        if output.hidden {
            "a masked value".to_owned()
        } else {
            format!("the value {}", shortened(cell))
        }
    }

    /// Returns a suffix that identifies the row, such as ` (row id = "5")`, or an empty string if
    /// it has no visible key.
    pub(super) fn named(&self, row: &[Option<&[u8]>]) -> String {
        let parts = self.key.iter().map(|key| {
            let value = match row.get(key.place).copied().flatten() {
                Some(cell) => shortened(cell),
                None => "NULL".to_owned(),
            };
            format!("{} = {value}", key.name)
        });
        let parts: Vec<String> = parts.collect();
        if parts.is_empty() {
            String::new()
        } else {
            format!(" (row {})", parts.join(", "))
        }
    }
}

/// Quotes and truncates a value for a message.
fn shortened(cell: &[u8]) -> String {
    let head = &cell[..cell.len().min(VALUE_CHARS_SHOWN * 4)];
    let text = String::from_utf8_lossy(head);
    let short: String = text.chars().take(VALUE_CHARS_SHOWN).collect();
    if short.len() < text.len() || head.len() < cell.len() {
        format!("{:?}…", short)
    } else {
        format!("{short:?}")
    }
}
