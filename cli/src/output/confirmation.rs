//! Confirmation prompts before destructive actions, such as dropping or truncating target tables.
//! Prompts appear only on a terminal, and `--yes` skips them.

use std::io::{BufRead as _, IsTerminal as _};

use common::base::error_code::{Code, Failure};
use common::spec::job::{JobSpec, TargetMode};
use connector_base::shared::connection::secrets::Secrets;
use control::status::JobStatus;
use control::status::completion::describe_dropped_tables;
use worker::preflight::{self, OverwrittenTable};

use super::error::Result;
use crate::output;

const TABLES_SHOWN_MAX: usize = 20;
const OVERWRITE_QUESTION: &str = "Their rows will be lost. Continue? Type yes:";

/// Lists the target tables that the jobs will drop or truncate, and asks for confirmation. Returns
/// an error if the user declines.
pub async fn confirm_overwrite(specs: &[JobSpec], secrets: &Secrets) -> Result<()> {
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Ok(());
    }
    let mut lists = String::new();
    for spec in specs.iter().filter(|spec| spec.is_destructive()) {
        let lookup = Box::pin(preflight::find_overwritten_tables(spec, secrets));
        let overwritten = lookup.await.map_err(|error| error.failure)?;
        if !overwritten.is_empty() {
            lists += &overwrite_prompt(spec, &overwritten);
        }
    }
    if lists.is_empty() {
        return Ok(());
    }
    output::print_note(false, &(lists + OVERWRITE_QUESTION));
    if is_yes(&read_answer().await) {
        return Ok(());
    }
    let what = "overwriting the existing target tables was not confirmed; their rows are unchanged";
    let failure = Failure::new(Code::TargetNotEmpty, what);
    Err(failure.fix("to overwrite the tables, answer yes or add --yes"))
}

fn overwrite_prompt(spec: &JobSpec, tables: &[OverwrittenTable]) -> String {
    let heading = match spec.target_mode {
        TargetMode::Truncate => "These tables will be truncated",
        _ => "These tables will be dropped and recreated",
    };
    let mut text = format!("{heading} in {}:\n", spec.target.url);
    let shown = &tables[..tables.len().min(TABLES_SHOWN_MAX)];
    let width = shown.iter().map(|table| table.name.chars().count()).max();
    let width = width.unwrap_or(0);
    for OverwrittenTable { name, rows, more } in shown {
        let rows = output::plural(*rows, "row");
        let rows = if *more {
            format!("more than {rows}")
        } else {
            rows
        };
        text.push_str(&format!("  {name:<width$}  {rows}\n"));
    }
    if tables.len() > shown.len() {
        let more = output::plural((tables.len() - shown.len()) as u64, "more table");
        text.push_str(&format!("  and {more}\n"));
    }
    text
}

/// Asks for confirmation if completing the job will drop target tables that no longer exist on the
/// source.
pub async fn confirm_completion(status: &JobStatus) -> Result<()> {
    let Some(effect) = describe_dropped_tables(status) else {
        return Ok(());
    };
    let answer = ask_confirmation(&format!("{effect} Continue? Type yes:")).await;
    let fix = "to drop the tables, answer yes or add --yes; to keep them, run the job with \
         `--dropped keep`";
    answer.map_err(|failure| failure.fix(fix))
}

/// Prints `question` and returns an error unless the user answers yes. Succeeds without asking if
/// there is no terminal.
pub async fn ask_confirmation(question: &str) -> Result<()> {
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Ok(());
    }
    output::print_note(false, question);
    if is_yes(&read_answer().await) {
        Ok(())
    } else {
        let what = "the operation was not confirmed";
        Err(Failure::new(Code::Usage, what))
    }
}

fn is_yes(answer: &str) -> bool {
    ["y", "yes"].contains(&answer.trim().to_lowercase().as_str())
}

/// Reads one line from stdin. Returns an empty string at the end of input.
async fn read_answer() -> String {
    let (sender, answer) = tokio::sync::oneshot::channel();
    // Use a detached thread, so that a blocked read does not delay the runtime's shutdown.
    std::thread::spawn(move || {
        let mut line = String::new();
        let read = std::io::stdin().lock().read_line(&mut line);
        let _ = sender.send(read.map_or_else(|_| String::new(), |_| line));
    });
    answer.await.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use common::spec::job::Endpoint;

    use super::*;

    #[test]
    fn prompt_lists_tables_and_row_counts() {
        let mut spec = JobSpec::new("j", Endpoint::new("sqlite:/a"), Endpoint::new("sqlite:/b"));
        spec.target_mode = TargetMode::Truncate;
        let table = |name: &str, rows, more| OverwrittenTable {
            name: name.to_owned(),
            rows,
            more,
        };
        let prompt = overwrite_prompt(
            &spec,
            &[table("a", 12_345, false), table("long", 100_000, true)],
        );
        let expected = "These tables will be truncated in sqlite:/b:\n  \
             a     12 345 rows\n  \
             long  more than 100 000 rows\n\
             Their rows will be lost. Continue? Type yes:";
        assert_eq!(prompt + OVERWRITE_QUESTION, expected);
        assert!(is_yes("Yes\n") && !is_yes("\n") && !is_yes("no\n"));
    }
}
