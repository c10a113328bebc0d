//! The final report of a migration, in text and JSON: the rows per table, and how the copy
//! was verified.

use std::io::IsTerminal;
use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::cutover::Side;
use common::plan::split_and_loss_summary::{AcceptedLoss, SplitSummary};
use common::schema::ported_object::PortState;
use common::spec::job::VerifyMode;
use control::state::CopyConsistency;
use control::status::completion::describe_retired;
use control::status::{JobStatus, TableStatus, VerificationBasis};
use serde_json::json;

use super::{cdc_status, note_merging};
use crate::output;

/// Renders the final report as text.
pub fn render_text(status: &JobStatus, verify: VerifyMode) -> String {
    let mut lines = vec![render_tables(status), String::new()];
    let time = job_duration(status);
    let mut sum = format!(
        "{}, {}, {} in {}",
        output::plural(status.tables.len() as u64, "table"),
        describe_rows(status, verified_total(status), status.rows_copied, |rows| {
            output::plural(rows, "row")
        }),
        output::format_bytes(status.bytes_copied),
        output::format_duration(time),
    );
    if time.as_secs_f64() > 0.5 {
        let rate = status.rows_copied as f64 / time.as_secs_f64();
        sum.push_str(&format!(" ({} rows/s)", output::format_compact(rate)));
    }
    lines.push(sum);
    if let Some(position) = cdc_status::final_position(status).filter(|_| !is_as_copied(status)) {
        lines.push(format!("position  target = source as of {position}"));
    }
    lines.push(format!(
        "target    {}",
        verification_summary(status, verify)
    ));
    lines.extend(omission_lines(status));
    lines.extend(verification_legend(status).map(|legend| format!("legend    {legend}")));
    lines.push(format!(
        "source    {}",
        describe_source_consistency(status.source_proof)
    ));
    lines.extend(retired_side(status).map(|side| format!("retired   {}", describe_retired(side))));
    lines.extend(objects_summary(status).map(|summary| format!("objects   {summary}")));
    let recoveries = cdc_status::recovery_fields(status).into_iter();
    lines.extend(recoveries.map(|(label, text)| format!("{label:<10}{text}")));
    if status.partitions.redone > 0 {
        let redone = output::plural(status.partitions.redone, "partition");
        lines.push(format!(
            "retried   {redone} copied again after a worker loss or failure"
        ));
    }
    lines.extend(
        { accepted_loss_lines(status).into_iter() }.map(|loss| format!("accepted  {loss}")),
    );
    for note in note_merging::merge_similar(status.notes.iter().map(String::as_str)) {
        lines.push(format!("note      {note}"));
    }
    lines.join("\n")
}

/// Returns the inactive side of a job that was cut over, even if it has failed back since.
fn retired_side(status: &JobStatus) -> Option<Side> {
    let active = status.authority?;
    let has_failed_back = status.cutover.as_deref().is_some_and(|cutover| {
        let attempt = cutover.last.as_deref().unwrap_or(cutover);
        attempt.to == Side::Source
    });
    (active == Side::Target || has_failed_back || status.has_failed_back).then(|| active.other())
}

/// Returns the lines that name the omitted items.
pub fn omission_lines(status: &JobStatus) -> Vec<String> {
    let groups = status.inventory.describe_omissions().into_iter();
    groups.map(|group| format!("omitted   {group}")).collect()
}

/// Counts the ported objects in each state. Returns `None` if the job has none.
pub fn objects_summary(status: &JobStatus) -> Option<String> {
    let labels = [
        (PortState::Planned, "planned"),
        (PortState::Verified, "verified by comparing rows"),
        (PortState::Created, "created"),
        (PortState::Kept, "kept as the target had them"),
        (PortState::Unverified, "NOT verified"),
        (PortState::Different, "with DIFFERENT rows"),
        (PortState::Omitted, "NOT migrated"),
    ];
    let counts = labels.into_iter().filter_map(|(state, label)| {
        let count = status
            .objects
            .iter()
            .filter(|object| object.state == state)
            .count();
        (count > 0).then(|| format!("{count} {label}"))
    });
    (!status.objects.is_empty()).then(|| Vec::from_iter(counts).join(", "))
}

/// Returns the final row count of the tables that the source still has, if all are verified.
fn verified_total(status: &JobStatus) -> Option<u64> {
    let present = status.tables.iter().filter(|table| !table.gone);
    present
        .map(|table| status.state_of(table)?.rows_verified)
        .sum()
}

/// Formats the final row count, or else that of the copy, which CDC may have outdated.
fn describe_rows(
    status: &JobStatus,
    verified: Option<u64>,
    copied: u64,
    format: fn(u64) -> String,
) -> String {
    match verified {
        None if status.follow.is_some() => format!("{} copied", format(copied)),
        _ => format(verified.unwrap_or(copied)),
    }
}

fn render_tables(status: &JobStatus) -> String {
    let rows = status.tables.iter().map(|table| {
        let state = status.state_of(table).filter(|_| !table.gone);
        let verified = state.and_then(|state| state.rows_verified);
        vec![
            table.name.clone(),
            describe_rows(status, verified, table.rows_copied, output::format_count),
            output::format_bytes(table.bytes_copied),
            table.partitions.to_string(),
            verification_label(table).to_owned(),
            table
                .cut
                .as_ref()
                .map_or_else(String::new, SplitSummary::to_string),
        ]
    });
    let headers = [
        "TABLE",
        "#ROWS",
        "#BYTES",
        "#PARTITIONS",
        "VERIFIED",
        "SPLIT",
    ];
    let mut rows: Vec<Vec<String>> = rows.collect();
    let mut tables = output::render_table(&headers, rows.clone());
    let wide = |line: &str| line.chars().count() > output::terminal_width();
    if std::io::stdout().is_terminal() && tables.lines().any(wide) {
        // Drop the least important column, the split method, to fit the terminal.
        rows.iter_mut().for_each(|row| row.truncate(5));
        tables = output::render_table(&headers[..5], rows);
    }
    tables
}

/// Returns one line for each lossy conversion that the user accepted. The affected values are not
/// counted.
pub fn accepted_loss_lines(status: &JobStatus) -> Vec<String> {
    let of_table = |table: &TableStatus| {
        let name = table.target.clone();
        let losses = table.accepted.iter().map(move |one| {
            let AcceptedLoss { column, code } = one;
            format!("{code} in {name}.{column}: {}", code.accepted())
        });
        losses.collect::<Vec<String>>()
    };
    status.tables.iter().flat_map(of_table).collect()
}

/// Renders the final report as JSON: the job's status with an added summary object.
pub fn render_json(status: &JobStatus, verify: VerifyMode) -> serde_json::Value {
    let mut value = json!(status);
    value["inventory"] = json!(status.inventory);
    value["report"] = json!({
        "seconds": job_duration(status).as_secs_f64(),
        "tables": status.tables.len(),
        "rows": status.rows_copied,
        "rows_verified": verified_total(status),
        "bytes": status.bytes_copied,
        "partitions_redone": status.partitions.redone,
        "verified": status.verified,
        "proof": verification_summary(status, verify),
        "complete": status.inventory.omitted().next().is_none(),
        "source_proof": status.source_proof,
        "position": cdc_status::final_position(status),
        "retired_side": retired_side(status),
        "losses_accepted": accepted_loss_lines(status),
        "notes": status.notes,
    });
    value
}

/// Returns the error for a job in append mode whose requested verification was not possible.
pub fn unverified_append(status: &JobStatus) -> Failure {
    let tables = status
        .tables
        .iter()
        .filter(|table| !table.verified && !table.gone);
    let names = tables
        .map(|table| table.name.as_str())
        .collect::<Vec<_>>()
        .join(", ");
    let what = format!(
        "appended rows cannot be verified because they cannot be distinguished from the \
             target's existing rows, and the source has changed or is a backup: {names}"
    );
    Failure::new(Code::NotVerified, what)
        .fix(
            "run `sterna verify` with --target-mode append, which compares the source's rows and \
             ignores rows that exist only on the target",
        )
        .fix(
            "or, only if the tables were empty before the job, copy again with --target-mode \
             truncate, which deletes all their rows",
        )
        .fix("or use --verify none in future appends to skip verification and exit with status 0")
}

/// Describes the columns that verification skipped. Returns `None` if all columns were compared.
pub fn describe_uncompared(status: &JobStatus) -> Option<String> {
    let cast = status.tables.iter().flat_map(|table| {
        let columns = table.uncompared_columns.iter();
        columns.map(|column| format!("{}.{column}", table.target))
    });
    let mut left_out: Vec<String> = cast.collect();
    if let Some(verify) = &status.verify
        && !verify.selected_columns.is_empty()
    {
        left_out.push(format!(
            "columns other than the keys and {}",
            verify.selected_columns.join(", ")
        ));
    }
    (!left_out.is_empty()).then(|| format!("NOT compared: {}", left_out.join(", ")))
}

/// Returns the label for how a table was verified.
fn verification_label(table: &TableStatus) -> &'static str {
    match (table.proof, table.written_since) {
        (VerificationBasis::Compared, _) => "compared",
        (VerificationBasis::Unchanged, _) => "unchanged",
        (VerificationBasis::AsCopied, _) => "as copied",
        (VerificationBasis::Snapshot, _) => "snapshot",
        (VerificationBasis::None, true) => "no, source changed",
        (VerificationBasis::None, false) => "no",
    }
}

/// Explains the verification labels that appear in this report.
fn verification_legend(status: &JobStatus) -> Option<String> {
    let legend = [
        (
            VerificationBasis::Compared,
            "compared: the target matches a second scan of the source",
        ),
        (
            VerificationBasis::Unchanged,
            "unchanged: the target matches the copied rows, and the source server reports no \
             writes since",
        ),
        (
            VerificationBasis::Snapshot,
            "snapshot: the target matches the rows and the row count of the source snapshot",
        ),
        (
            VerificationBasis::AsCopied,
            "as copied: the target matches the copied rows, but the source may have changed \
             since",
        ),
    ];
    let is_used = |basis: VerificationBasis| status.tables.iter().any(|table| table.proof == basis);
    let legend = legend.into_iter().filter(|(basis, _)| is_used(*basis));
    let legend: Vec<&str> = legend.map(|(_, text)| text).collect();
    (!legend.is_empty()).then(|| legend.join("; "))
}

fn job_duration(status: &JobStatus) -> Duration {
    let end = status.ended_at_ms.unwrap_or(status.now_ms);
    Duration::from_millis(end.since(status.submitted_at_ms))
}

/// Returns whether any table was compared only with the rows that were copied.
fn is_as_copied(status: &JobStatus) -> bool {
    let mut tables = status.tables.iter();
    tables.any(|table| table.proof == VerificationBasis::AsCopied)
}

fn verification_summary(status: &JobStatus, verify: VerifyMode) -> String {
    if !status.verified {
        return describe_unverified(status, verify).to_owned();
    }
    let suffix = status.inventory.verdict_suffix();
    if let Some(left_out) = describe_uncompared(status) {
        return format!("partly verified{suffix}: the compared columns are equal; {left_out}");
    }
    let (manner, basis) = match (is_as_copied(status), status.source_proof) {
        (true, CopyConsistency::Snapshot | CopyConsistency::Replayed) => {
            return format!(
                "consistency NOT verified{suffix}: every row matches the row that was copied, which \
                 may be of another moment than the other tables (see the notes)"
            );
        }
        (true, _) => (
            " as copied",
            "was read back and matches the row that was copied from the source",
        ),
        (false, CopyConsistency::Snapshot) => ("", "was read back and matches the source snapshot"),
        (false, _) => ("", "was read back and matches the source"),
    };
    format!("verified{manner}{suffix}: every row {basis}")
}

fn describe_unverified(status: &JobStatus, verify: VerifyMode) -> &'static str {
    match verify {
        _ if status.tables.iter().any(|table| table.written_since) => {
            "NOT verified for tables that changed on the source after the copy (see the \
             notes): run `sterna verify` to compare the current data"
        }
        VerifyMode::None => "NOT verified: verification was disabled",
        VerifyMode::Full => "NOT verified",
    }
}

fn describe_source_consistency(consistency: CopyConsistency) -> &'static str {
    match consistency {
        CopyConsistency::Unmoved => {
            "has not changed since its rows were last read: the copy is consistent"
        }
        CopyConsistency::Reread => "was read again and had not changed: the copy is consistent",
        CopyConsistency::Waived => {
            "may have been written to during the copy, as the job allows: the copy may be \
             inconsistent"
        }
        CopyConsistency::Replayed => "changes made during the copy were replayed on the target",
        CopyConsistency::Snapshot => {
            "was read in one consistent snapshot: changes committed after it are NOT in the copy"
        }
        CopyConsistency::Open => "not checked for changes",
    }
}
