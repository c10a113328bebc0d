//! Checks the serialized formats of `common` against the files in `golden/`.
//!
//! Other crates check their private formats in unit tests. [`golden`] has the rules.

use common::archive::{AbandonedMarker, DataObject, Manifest, StoredObject};
use common::assessment::scan_result::ColumnProblems;
use common::base::error_code::{Code, Failure};
use common::base::limits::Limits;
use common::cdc::lineage::SourceOrigin;
use common::cdc::{ChangeOp, Checkpoint};
use common::cutover::{HookCall, SequenceValue, Side, WriteBlockMethod};
use common::plan::Plan;
use common::plan::data_loss::Loss;
use common::plan::partitioner::TableSplit;
use common::plan::preflight_result::Check;
use common::plan::split_and_loss_summary::SplitSummary;
use common::protocol::lease::TxnId;
use common::protocol::table_sync::SyncContext;
use common::protocol::task::TaskKind;
use common::row::conversion::{Conversion, Converter};
use common::row::digest::Digest;
use common::schema::{CanonicalType, Catalog, StoredForm, TableSchema};
use common::spec::group::GroupMember;
use common::spec::job::{DroppedTablePolicy, JobPurpose, JobSpec, SpecProblem};
use common::verify::TableRange;
use control::state::{Applied, CutoverStep, Ending, EventKind, Phase, Rejected, Stage, State};
use control::status::{
    DifferingRangeStatus, JobStatus, JobsStatus, PeersStatus, QueueStatus, SpecStatus,
    TransactionsStatus, WorkersStatus,
};
use test_support::golden::GoldenFiles;

#[test]
fn serialized_formats_match_golden_files() {
    GoldenFiles::default()
        .json::<Code>("values/error_code")
        .json::<Loss>("values/loss_code")
        .json::<Conversion>("values/conversion")
        .message_pack::<Converter>("values/converter")
        .json::<StoredForm>("values/stored_form")
        .json::<ColumnProblems>("values/column_problems")
        .json::<DroppedTablePolicy>("values/dropped_mode")
        .json::<JobPurpose>("values/job_purpose")
        .json::<Side>("values/cutover_side")
        .json::<WriteBlockMethod>("values/write_block")
        .json::<Phase>("values/job_phase")
        .json::<Stage>("values/job_stage")
        .json::<Ending>("values/job_ending")
        .json::<CutoverStep>("values/cutover_step")
        .tagged::<CanonicalType>("values/column_type", "type")
        .tagged::<SplitSummary>("values/partitioning", "kind")
        .tagged::<TableSplit>("values/table_split", "kind")
        .json::<TableSchema>("values/table_schema")
        .json::<TableRange>("values/table_range")
        .json::<JobSpec>("values/job_spec")
        .message_pack::<Catalog>("values/catalog")
        .json::<Plan>("values/plan")
        .message_pack::<SyncContext>("values/table_sync")
        .message_pack::<SourceOrigin>("values/source_origin")
        .message_pack::<GroupMember>("values/group_member")
        .json::<Limits>("values/limits")
        .json::<ChangeOp>("values/change_operation")
        .json::<SequenceValue>("values/sequence_value")
        .json::<TxnId>("values/transaction_id")
        .json::<SpecProblem>("values/job_problem")
        .json::<Checkpoint>("database/checkpoint")
        .json::<Check>("output/check")
        .json::<EventKind>("output/event")
        .json::<Failure>("values/failure")
        .message_pack::<TaskKind>("values/task")
        .json::<HookCall>("output/hook_call")
        .message_pack::<State>("raft/state")
        .message_pack::<Applied>("raft/command_result")
        .message_pack::<Rejected>("raft/command_rejection")
        .json::<StoredObject>("archive/object")
        .json::<Manifest>("archive/manifest")
        .json::<AbandonedMarker>("archive/aborted_backup")
        .json::<JobStatus>("output/job_status")
        .json::<QueueStatus>("output/queue")
        .json::<JobsStatus>("output/jobs")
        .json::<WorkersStatus>("output/workers")
        .json::<PeersStatus>("output/peers")
        .json::<TransactionsStatus>("output/transactions")
        .json::<SpecStatus>("output/job_spec")
        .verify();
}

/// The digest is the only type with a separate binary encoding, which JSON samples cannot show.
#[test]
fn message_pack_stores_a_digest_as_16_big_endian_bytes() {
    let digest = Digest {
        sum: u128::from_be_bytes(*b"0123456789abcdef"),
        ..Digest::default()
    };
    let encoded = rmp_serde::to_vec_named(&digest).expect("the digest serializes");
    let field = b"\xa3sum\xc4\x100123456789abcdef";
    assert!(encoded.windows(field.len()).any(|bytes| bytes == field));
}

// Serde cannot list the fields of these types. When a new field breaks one of the patterns, add
// the field to the golden files too.
const _: fn(DataObject, DifferingRangeStatus, SpecStatus) = |object, differing, spec| {
    let DataObject {
        stored: _,
        rows: _,
        digest: _,
        exact: _,
    } = object;
    let DifferingRangeStatus {
        range: _,
        counts: _,
        listed: _,
    } = differing;
    let SpecStatus {
        spec: _,
        declared_throttle: _,
        found_shared_tables: _,
    } = spec;
};
const _: fn(SplitSummary, TableSplit, CanonicalType) = |cut, split, column_type| {
    use CanonicalType::*;

    let (SplitSummary::ByKey { columns: _ }
    | SplitSummary::ByPages
    | SplitSummary::Small
    | SplitSummary::ByHash
    | SplitSummary::NoKey
    | SplitSummary::Elsewhere) = cut;
    let (TableSplit::Whole
    | TableSplit::Elsewhere
    | TableSplit::Hashed(common::row::row_hash::RowHash {
        columns: _,
        classes: _,
    })
    | TableSplit::Pages(common::plan::page_ranges::PageSplit {
        pages: _,
        buckets: _,
        n: _,
        file: _,
    })
    | TableSplit::Bucketed {
        columns: _,
        bounds: _,
        n: _,
        seed: _,
        dealt: _,
    }) = split;
    match column_type {
        Bool | Numeric | Float32 | Float64 | Date | Year | Json | Uuid | Inet | Any => {}
        Int {
            bits: _,
            unsigned: _,
        }
        | Decimal {
            precision: _,
            scale: _,
        } => {}
        Text { max_chars: _ } | Bytes { max_len: _ } | Bit { width: _ } => {}
        Time { fraction: _ } | DateTime { fraction: _ } | Timestamp { fraction: _ } => {}
        Enum { values: _ } | Set { values: _ } => {}
    }
};
