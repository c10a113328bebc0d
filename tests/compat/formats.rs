//! Checks the serialized formats of `common` against the files in `golden/`.
//!
//! Other crates check their private formats in unit tests. [`test_support::golden`] has the rules.

use common::archive::{DataObject, GivenUp, Manifest, Stored};
use common::change::{FollowProgress, Mark, Op};
use common::check::Check;
use common::code::{Code, Failure};
use common::cut::Cut;
use common::cutover::{HookCall, Number, Side, Stop};
use common::digest::Digest;
use common::directive::{Directives, JobContext, Report};
use common::epoch::TxnId;
use common::fidelity::Loss;
use common::job::{Dropped, JobSpec, Problem, Purpose};
use common::limits::Limits;
use common::partition::Split;
use common::plan::Plan;
use common::schema::{CanonicalType, TableSchema};
use common::state::{Applied, Entry, EventKind, Phase, Rejected, State, Step};
use common::status::{
    DifferingStatus, JobStatus, JobsStatus, PeersStatus, SpecStatus, TransactionsStatus,
    WorkersStatus,
};
use common::task::{TaskKind, TaskResult};
use common::throttle::{Obeyed, Orders};
use common::verify::TableRange;
use test_support::golden::GoldenFiles;

#[test]
fn serialized_formats_match_golden_files() {
    GoldenFiles::default()
        .json::<Code>("values/error_code")
        .json::<Loss>("values/loss_code")
        .json::<Dropped>("values/dropped_mode")
        .json::<Purpose>("values/job_purpose")
        .json::<Side>("values/cutover_side")
        .json::<Stop>("values/write_block")
        .json::<Phase>("values/job_phase")
        .json::<Step>("values/cutover_step")
        .tagged::<CanonicalType>("values/column_type", "type")
        .tagged::<Cut>("values/partitioning", "kind")
        .tagged::<Split>("values/table_split", "kind")
        .json::<TableSchema>("values/table_schema")
        .json::<TableRange>("values/table_range")
        .json::<JobSpec>("values/job_spec")
        .json::<Plan>("values/plan")
        .json::<Limits>("values/limits")
        .json::<Op>("values/change_operation")
        .json::<Number>("values/sequence_value")
        .json::<TxnId>("values/transaction_id")
        .json::<Problem>("values/job_problem")
        .json::<Mark>("database/checkpoint")
        .json::<Check>("output/check")
        .json::<EventKind>("output/event")
        .json::<Failure>("protocol/failure")
        .message_pack::<TaskKind>("protocol/task")
        .message_pack::<TaskResult>("protocol/task_result")
        .json::<JobContext>("protocol/job_context")
        .json::<FollowProgress>("protocol/cdc_progress")
        .json::<Orders>("protocol/throttle_directives")
        .json::<Obeyed>("protocol/throttle_report")
        .json::<Directives>("protocol/directives")
        .json::<Report>("protocol/worker_report")
        .json::<HookCall>("protocol/hook_call")
        .message_pack::<Entry>("raft/commands")
        .message_pack::<State>("raft/state")
        .message_pack::<Applied>("raft/command_result")
        .message_pack::<Rejected>("raft/command_rejection")
        .json::<Stored>("archive/object")
        .json::<Manifest>("archive/manifest")
        .json::<GivenUp>("archive/aborted_backup")
        .json::<JobStatus>("output/job_status")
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
const _: fn(DataObject, DifferingStatus, SpecStatus) = |object, differing, spec| {
    let DataObject {
        stored: _,
        rows: _,
        digest: _,
        exact: _,
    } = object;
    let DifferingStatus {
        range: _,
        counts: _,
        listed: _,
    } = differing;
    let SpecStatus {
        spec: _,
        declared_throttle: _,
    } = spec;
};
const _: fn(Cut, Split, CanonicalType) = |cut, split, column_type| {
    use CanonicalType::*;

    let (Cut::ByKey { columns: _ } | Cut::Small | Cut::NoKey | Cut::Elsewhere) = cut;
    let (Split::Whole
    | Split::Elsewhere
    | Split::Bucketed {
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
