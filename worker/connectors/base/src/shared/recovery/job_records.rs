//! Reads a job's fence and ledger rows into [`JobRecords`].

use common::base::error_code::Code;
use common::base::id::{JobUid, PartitionNo, TaskNo};
use common::plan::LoadSummary;
use common::protocol::job_records::{CommittedPartition, JobRecords};
use common::protocol::lease::Epoch;
use common::row::digest::Digest;

use super::RecoverySession;
use super::metadata_tables::MetadataTables;
use crate::{Error, Result};

type TextRow = Vec<Option<String>>;

/// Returns the queries whose results [`parse`] expects.
pub fn queries(fence: &str, ledger: &str, job: &JobUid) -> [String; 2] {
    [
        format!("SELECT unit, epoch FROM {fence} WHERE job = '{job}'"),
        format!(
            "SELECT part, epoch, row_count, byte_count, digest FROM {ledger} WHERE job = '{job}'"
        ),
    ]
}

pub async fn read<S: RecoverySession>(
    server: &mut S,
    metadata: Option<MetadataTables>,
    job: &JobUid,
) -> Result<JobRecords> {
    let Some(metadata) = metadata else {
        return Ok(JobRecords::default());
    };
    let [fence, ledger] = queries(&metadata.fence, &metadata.ledger, job);
    parse(&server.query(&fence).await?, &server.query(&ledger).await?)
}

/// Returns the jobs that have fence rows.
pub async fn fenced_jobs<S: RecoverySession>(
    server: &mut S,
    metadata: Option<MetadataTables>,
) -> Result<Vec<JobUid>> {
    let Some(metadata) = metadata else {
        return Ok(Vec::new());
    };
    let sql = format!("SELECT DISTINCT job FROM {}", metadata.fence);
    let rows = server.query(&sql).await?;
    let jobs = rows.iter().filter_map(|row| text(row, 0));
    Ok(jobs.map(|job| JobUid(job.to_owned())).collect())
}

pub fn parse(fence: &[TextRow], ledger: &[TextRow]) -> Result<JobRecords> {
    let mut records = JobRecords {
        has_fence: !fence.is_empty(),
        ..JobRecords::default()
    };
    let parsed = fence
        .iter()
        .try_for_each(|row| add_fence_row(&mut records, row));
    parsed
        .and_then(|()| {
            ledger
                .iter()
                .try_for_each(|row| add_ledger_row(&mut records, row))
        })
        .ok_or_else(|| {
            Error::permanent(
                Code::TargetRejected,
                "the job's fence or ledger has an unreadable row",
            )
        })?;
    Ok(records)
}

fn text(row: &TextRow, at: usize) -> Option<&str> {
    Some(row.get(at)?.as_deref()?.trim())
}

/// The units `tf`, `tn` and `te` are described at `ApplierRequest::fence_rows`.
fn add_fence_row(records: &mut JobRecords, row: &TextRow) -> Option<()> {
    let unit = text(row, 0)?;
    let epoch: u32 = text(row, 1)?.parse().ok()?;
    let (kind, number) = unit.split_at(
        unit.find(|c: char| c.is_ascii_digit())
            .unwrap_or(unit.len()),
    );
    match kind {
        "p" => records.add_partition(PartitionNo(number.parse().ok()?), Epoch(epoch)),
        "t" | "te" => records.add_task(TaskNo(number.parse().ok()?)),
        "tf" | "tn" => {
            let task = TaskNo(if kind == "tf" { epoch >> 16 } else { epoch });
            records.add_task(task);
            records.cdc_task = records.cdc_task.max(Some(task));
        }
        _ => {}
    }
    Some(())
}

fn add_ledger_row(records: &mut JobRecords, row: &TextRow) -> Option<()> {
    let (partition, epoch) = (
        PartitionNo(text(row, 0)?.parse().ok()?),
        Epoch(text(row, 1)?.parse().ok()?),
    );
    let digest = Digest {
        rows: text(row, 2)?.parse().ok()?,
        sum: u128::from_str_radix(text(row, 4)?, 16).ok()?,
    };
    let loaded = LoadSummary {
        bytes: text(row, 3)?.parse().ok()?,
        digest,
    };
    records.add_partition(partition, epoch);
    records.ledger.push(CommittedPartition {
        partition,
        epoch,
        loaded,
    });
    Some(())
}
