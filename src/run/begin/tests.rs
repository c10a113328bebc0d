//! Tests of how a new run handles the job of a previous run.

use common::change::DriftMode;
use common::id::{JobId, Millis};
use common::state::SourceProof;
use common::status::{PartitionCounts, TableStatus, TaskCounts};

use common::job::{Endpoint, Purpose};
use common::verify::VerifyOptions;

use super::*;

fn spec(mode: TargetMode) -> JobSpec {
    let mut spec = JobSpec::new("x", Endpoint::new("sqlite:/a"), Endpoint::new("sqlite:/b"));
    spec.target_mode = mode;
    spec
}

fn status(phase: Phase, intent: Intent, planned: bool) -> JobStatus {
    let table = TableStatus {
        name: "t".into(),
        target: "t".into(),
        cut: None,
        accepted: Vec::new(),
        rows_estimated: 1,
        bytes_estimated: 1,
        rows_copied: 0,
        bytes_copied: 0,
        rows_in_flight: 0,
        partitions: 1,
        partitions_committed: 0,
        indexed: false,
        verified: false,
        written_since: false,
        proof: common::status::TableProof::None,
        gone: false,
        goes: false,
        digest: String::new(),
        uncompared_columns: Vec::new(),
    };
    JobStatus {
        verify: None,
        api_version: "v1".into(),
        job: "x".into(),
        id: JobId(1),
        uid: "1".repeat(32),
        phase,
        intent,
        source: "sqlite:/a".into(),
        target: "sqlite:/b".into(),
        submitted_at_ms: Millis(0),
        phase_since_ms: Millis(0),
        ended_at_ms: None,
        now_ms: Millis(1),
        tables: if planned { vec![table] } else { Vec::new() },
        partitions: PartitionCounts::default(),
        tasks: TaskCounts::default(),
        rows_copied: 0,
        bytes_copied: 0,
        rows_in_flight: 0,
        rows_estimated: 0,
        bytes_estimated: 0,
        verified: false,
        source_proof: SourceProof::Open,
        follow: None,
        authority: None,
        cutover: None,
        limited_by: None,
        throttle: None,
        waits_for: None,
        notes: Vec::new(),
        failure: None,
        exit_code: 0,
    }
}

#[test]
fn the_same_command_again_resumes() {
    let mode = TargetMode::RequireEmpty;
    assert_eq!(decide(None, None, &spec(mode)), Next::Submit);
    let copying = status(Phase::Copying, Intent::Run, true);
    assert_eq!(
        decide(Some(&copying), Some(&spec(mode)), &spec(mode)),
        Next::Continue
    );
    let paused = status(Phase::Copying, Intent::Pause, true);
    assert_eq!(
        decide(Some(&paused), Some(&spec(mode)), &spec(mode)),
        Next::Resume
    );
    let failed = status(Phase::Failed, Intent::Run, true);
    assert_eq!(
        decide(Some(&failed), Some(&spec(mode)), &spec(mode)),
        Next::Resume
    );
    for ended in [Phase::Completed, Phase::Cancelled] {
        let ended = status(ended, Intent::Run, true);
        assert_eq!(
            decide(Some(&ended), Some(&spec(mode)), &spec(mode)),
            Next::Submit
        );
    }
    let cancelling = status(Phase::Copying, Intent::Cancel, true);
    assert_eq!(
        decide(Some(&cancelling), Some(&spec(mode)), &spec(mode)),
        Next::Replace
    );
}

#[test]
fn other_options_never_touch_a_half_done_target_unasked() {
    let failed = status(Phase::Failed, Intent::Run, false);
    let next = decide(Some(&failed), None, &spec(TargetMode::RequireEmpty));
    assert_eq!(next, Next::Replace, "the previous job did not change the target");
    let half = status(Phase::Copying, Intent::Run, true);
    let refused = decide(Some(&half), None, &spec(TargetMode::Append));
    assert!(matches!(refused, Next::Refuse(f) if f.code == Code::WrongState));
    let anew = decide(Some(&half), None, &spec(TargetMode::Recreate));
    assert_eq!(anew, Next::Replace);
}

/// Returns the action chosen when the original command is run again unchanged.
fn again(before: &JobStatus, mode: TargetMode) -> Next {
    decide(Some(before), Some(&spec(mode)), &spec(mode))
}

#[test]
fn options_that_changed_are_given_to_the_job() {
    let half = status(Phase::Failed, Intent::Run, true);
    let first = spec(TargetMode::Recreate);
    let mut now = spec(TargetMode::Recreate);
    now.drift = DriftMode::Apply;
    assert_eq!(decide(Some(&half), Some(&first), &now), Next::Amend);
    // `--target-mode` does not have to be repeated.
    let short = spec(TargetMode::RequireEmpty);
    assert_eq!(decide(Some(&half), Some(&first), &short), Next::Resume);
    // Adding `--target-mode recreate` starts over.
    assert_eq!(decide(Some(&half), Some(&short), &now), Next::Replace);
}

#[test]
fn wrong_rows_are_copied_again_when_asked() {
    let mut spoiled = status(Phase::Failed, Intent::Run, true);
    spoiled.failure = Some(Failure::new(Code::SourceChanged, "moved"));
    let anew = again(&spoiled, TargetMode::Recreate);
    assert_eq!(anew, Next::Replace);
    let again = again(&spoiled, TargetMode::RequireEmpty);
    assert_eq!(again, Next::Resume);
}

#[test]
fn a_half_done_comparison_with_other_options_is_begun_anew() {
    let mut verify = spec(TargetMode::RequireEmpty);
    verify.purpose = Purpose::Verify(VerifyOptions::default());
    let half = status(Phase::Verifying, Intent::Pause, true);
    assert_eq!(decide(Some(&half), None, &verify), Next::Replace);
    assert_eq!(decide(Some(&half), Some(&verify), &verify), Next::Resume);
}
