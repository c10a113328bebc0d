//! Migrates every prefix of recorded Raft logs of format 1, and runs each job to its end.
//!
//! `logs.msgpack.zst` holds logs that the simulations and transcripts of commit `8795778e` wrote:
//! copies, snapshots, CDC, reloads, resyncs, repairs, groups, cutovers, failbacks and restores.
//! A log's name starts with the release whose plans and commands it has. The file cannot be
//! recorded again. `LOG=text` runs only the logs whose names contain that text.

#[path = "../../../control/tests/support/mod.rs"]
mod support;
mod worker_model;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use common::stored::document::Edit;
use control::state::{Job, Phase, State};
use format1::{Proposal, Replay};
use rmpv::Value;
use serde::{Deserialize, Serialize};
use store::Replica;
use store::document;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use self::worker_model::run_to_end;

#[derive(Deserialize)]
struct RecordedLog {
    name: String,
    entries: Vec<Proposal>,
    /// The digest of all states that `8795778e` computed, one after each entry.
    digest: u64,
}

impl RecordedLog {
    /// Returns the snapshot after each entry.
    fn snapshots(&self) -> impl Iterator<Item = Value> {
        let mut replay = Replay::default();
        self.entries.iter().map(move |entry| {
            replay.apply(entry.clone());
            let mut snapshot = decoded(&replay.to_snapshot());
            if self.name.starts_with("354db363") {
                // That release stored no meaning for a `Seal` task.
                for job in snapshot.field("jobs").expect("jobs by id").items() {
                    job.field("resync")
                        .map(|resync| resync.take_field("step_task"));
                }
            }
            snapshot
        })
    }
}

fn recorded_logs() -> Vec<RecordedLog> {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/old_logs/logs.msgpack.zst"
    );
    let file = std::fs::File::open(path).expect("the recorded logs");
    let bytes = zstd::decode_all(file).expect("zstd data");
    let mut logs: Vec<RecordedLog> = rmp_serde::from_slice(&bytes).expect("logs of format 1");
    let filter = std::env::var("LOG").unwrap_or_default();
    logs.retain(|log| log.name.contains(&filter));
    assert!(!logs.is_empty());
    logs
}

fn decoded(message_pack: &[u8]) -> Value {
    document::decode(message_pack).expect("MessagePack")
}

fn encoded(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(value).expect("serializable")
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

#[test]
fn replay_computes_the_states_of_8795778e() {
    for log in recorded_logs() {
        let mut digest = Xxh3::new();
        let mut replay = Replay::default();
        for (index, entry) in log.entries.iter().enumerate() {
            // A leader encodes an old entry again when it replicates it.
            replay.apply(rmp_serde::from_slice(&encoded(entry)).expect("a proposal"));
            let snapshot = replay.to_snapshot();
            digest.update(&snapshot);
            if index % 7 == 0 {
                replay = Replay::from_snapshot(&snapshot).expect("a snapshot");
            }
        }
        assert_eq!(digest.digest(), log.digest, "{}", log.name);
    }
}

#[test]
fn jobs_of_8795778e_end_after_a_migration_at_any_entry() {
    migrate_every_prefix(|name| name.starts_with("8795778e"));
}

#[test]
fn jobs_of_earlier_releases_end_after_a_migration_at_any_entry() {
    migrate_every_prefix(|name| !name.starts_with("8795778e"));
}

fn migrate_every_prefix(is_selected: fn(&str) -> bool) {
    let (mut finished_jobs, mut failures) = (BTreeSet::new(), Vec::new());
    for log in recorded_logs().iter().filter(|log| is_selected(&log.name)) {
        for (index, old) in log.snapshots().enumerate() {
            let place = format!("LOG='{}', entry {index}", log.name);
            let replica = Replica::from_snapshot(&document::encode(&old)).expect(&place);
            let state = replica.state().expect(&place);
            assert_eq!(state.check(), [], "{place}");
            assert_history_is_kept(&old, state, &place);
            // Many entries change only the workers.
            if finished_jobs.insert(xxh3_64(&document::encode(&old["jobs"]))) {
                let run = catch_unwind(AssertUnwindSafe(|| run_to_end(state.clone())));
                failures.extend(run.is_err().then_some(place));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[track_caller]
fn assert_kept(old: &Value, new: &impl Serialize, place: &str) {
    assert_eq!(*old, decoded(&encoded(new)), "{place}");
}

fn assert_history_is_kept(old: &Value, state: &State, place: &str) {
    let events = Vec::from_iter(state.events_after(0).map(|event| (event.seq, event.at)));
    let old_events = items(&old["events"]).iter();
    let old_events = old_events.map(|event| vec![event["seq"].clone(), event["at"].clone()].into());
    assert_kept(&Value::Array(old_events.collect()), &events, place);
    let audit_log = Vec::from_iter(state.audit_records_after(0));
    assert_kept(&items(&old["audit_log"]).to_vec().into(), &audit_log, place);
    let old_jobs = old["jobs"].as_map().expect("jobs by id");
    assert_eq!(old_jobs.len(), state.jobs().count(), "{place}");
    for ((old_id, old_job), (id, job)) in old_jobs.iter().zip(state.jobs()) {
        assert_kept(old_id, &id, place);
        assert_job_is_kept(old_job, job, place);
    }
}

/// Fences, slots and staging names on the databases contain the uid, epochs and task numbers.
fn assert_job_is_kept(old: &Value, job: &Job, place: &str) {
    assert_kept(&old["uid"], &job.uid, place);
    assert_kept(&old["intent"], &job.intent, place);
    assert_kept(&old["ending"], &job.ending(), place);
    assert_kept(&old["failure"], &job.failure(), place);
    assert_kept(&old["totals"], &job.totals, place);
    assert_kept(&old["secured"], &job.cdc.start, place);
    // The range tasks of earlier releases wrote the rows, which a sync must do now.
    let is_old_repair = old["phase"] == "Repairing".into()
        && old["ending"].is_nil()
        && old["plan"]["strategy"]["syncs_tables"].is_nil()
        && old["spec"]["purpose"]["repair"]["dry_run"] == false.into();
    match is_old_repair {
        true => assert_eq!(job.phase(), Phase::Creating, "{place}"),
        false => assert_kept(&old["phase"], &job.phase(), place),
    }
    if job.phase() == Phase::Failed {
        assert_kept(&old["failed_in"], &job.stage, place);
    }
    let active_side = old["authority"].as_str().unwrap_or("source");
    assert_kept(&active_side.into(), &job.active_side(), place);
    let attempt = job.attempt();
    assert_kept(
        &old["cutover"]["round"],
        &attempt.map(|attempt| attempt.round),
        place,
    );
    assert_kept(
        &old["cutover"]["step"],
        &attempt.map(|attempt| attempt.step),
        place,
    );
    // A partition's stage includes its commit decision.
    assert_kept(
        &old["partitions"],
        &Vec::from_iter(job.units.partitions().iter()),
        place,
    );
    let mut tasks = job.units.tasks();
    for old_task in items(&old["tasks"]) {
        let (_, task) = tasks.next().expect("no task number is used again");
        assert_kept(&old_task["epoch"], &task.epoch, place);
    }
}
