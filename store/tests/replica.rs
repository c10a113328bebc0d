//! Tests of log entries and snapshots: changes in several parts, overtaken changes, and the step from
//! format 1.

use common::base::id::Millis;
use common::protocol::messages::WorkerHello;
use control::record::Record;
use control::state::{Command, Entry, State};
use serde_json::{Value, json};
use store::{FORMAT, LogRecord, PreparedChange, Replica, StoreError, document};

/// Prepares the registration of a worker on a replica that has applied the entry at `after`.
fn register(replica: &Replica, after: u64, name: &str) -> PreparedChange {
    let mut draft = replica.draft().expect("a readable state");
    let commands = vec![Command::RegisterWorker(WorkerHello {
        name: name.to_owned(),
        incarnation: 1,
        slots: 1,
        version: String::new(),
    })];
    let at = Millis(after);
    assert!(draft.state.apply_entry(Entry { at, commands })[0].is_ok());
    draft.prepare(after)
}

fn format1_registration(name: &str) -> LogRecord {
    let hello = json!({"name": name, "incarnation": 1, "slots": 1, "version": ""});
    decode(&json!({"at": 1, "commands": [{"RegisterWorker": hello}]}))
}

fn decode(entry: &impl serde::Serialize) -> LogRecord {
    let stored = rmp_serde::to_vec_named(entry).expect("an entry");
    rmp_serde::from_slice(&stored).expect("a log record")
}

/// Applies an entry as it is stored, and then restarts from a snapshot.
fn apply(replica: &mut Replica, index: u64, record: &LogRecord) -> bool {
    let is_applied = replica.apply(index, decode(record), None);
    *replica = Replica::from_snapshot(&replica.to_snapshot()).expect("a snapshot");
    is_applied.expect("a valid entry")
}

fn apply_all(replica: &mut Replica, first: u64, change: &PreparedChange) {
    for (index, record) in (first..).zip(change.records()) {
        assert!(apply(replica, index, &record));
    }
}

/// Returns the first letter of each worker's name.
fn workers(replica: &Replica) -> String {
    let workers = replica.state().expect("a readable state").workers();
    workers.map(|(_, worker)| &worker.hello.name[..1]).collect()
}

/// Returns a name that needs several log entries even when it is compressed.
fn long_name() -> String {
    let mut random = 1u64;
    let letters = (0..3_000_000).map(|_| {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        char::from(b'0' + (random >> 58) as u8)
    });
    format!("L{}", String::from_iter(letters))
}

#[test]
fn a_large_change_takes_effect_with_its_last_part() {
    let mut follower = Replica::default();
    let mut leader = follower.clone();
    let change = register(&leader, 0, &long_name());
    let records = Vec::from_iter(change.records());
    assert!(records.len() > 1);
    for (index, record) in (1..).zip(records) {
        assert_eq!(workers(&follower), "");
        assert!(apply(&mut follower, index, &record));
        assert_eq!(leader.apply(index, record, Some(&change)), Ok(true));
    }
    assert_eq!(workers(&follower), "L");
    assert!(follower.state() == leader.state());
}

#[test]
fn an_interrupted_or_overtaken_change_has_no_effect() {
    let mut replica = Replica::default();
    let interrupted = Vec::from_iter(register(&replica, 0, &long_name()).records());
    assert!(apply(&mut replica, 1, &interrupted[0]));
    let (first, overtaken) = (register(&replica, 1, "a"), register(&replica, 1, "b"));
    let record = first.records().next().expect("one entry");
    // The deposed leader's own change has the index of another leader's entry.
    assert_eq!(replica.apply(2, record, Some(&overtaken)), Ok(true));
    for (index, record) in (3..).zip(overtaken.records().chain([interrupted[1].clone()])) {
        assert!(!apply(&mut replica, index, &record));
    }
    assert_eq!(workers(&replica), "a");
}

#[test]
fn old_entries_apply_until_a_conversion_is_complete() {
    let mut replica = Replica::default();
    assert!(apply(&mut replica, 1, &format1_registration("a")));
    assert_eq!(workers(&replica), "a");
    // A new leader converts the state before it has applied an uncommitted old entry.
    let early = register(&replica, 1, "x")
        .records()
        .next()
        .expect("one entry");
    assert!(apply(&mut replica, 2, &format1_registration("b")));
    assert!(!apply(&mut replica, 3, &early));
    // The next one is killed in the middle of its conversion.
    let killed = register(&replica, 3, &long_name()).records().next();
    assert!(apply(&mut replica, 4, &killed.expect("a first part")));
    assert_eq!(workers(&replica), "ab");

    let conversion = register(&replica, 4, "c");
    apply_all(&mut replica, 5, &conversion);
    let change = register(&replica, 5, "d");
    apply_all(&mut replica, 6, &change);
    assert_eq!(workers(&replica), "abcd");
    assert!(replica.apply(7, format1_registration("e"), None).is_err());
}

#[test]
fn a_newer_format_is_refused() {
    let refusal = Some(StoreError::NewerFormat(FORMAT + 1));
    let entry = decode(&json!([FORMAT + 1, 0, true, true, [0]]));
    assert_eq!(Replica::default().apply(1, entry, None).err(), refusal);
    let snapshot = rmp_serde::to_vec(&json!([FORMAT + 1, []])).expect("a header");
    assert_eq!(Replica::from_snapshot(&snapshot).err(), refusal);
}

/// The samples set every stored field, so this also checks that changes name fields as serde does.
#[test]
fn changes_apply_to_live_types_and_to_documents_alike() {
    let golden = include_str!("../../tests/compat/golden/raft/state.json");
    let golden: Value = serde_json::from_str(golden).expect("JSON");
    let samples = ["round_trip", "read_only"].map(|list| golden[list].as_array().expect("samples"));
    let samples = samples.into_iter().flatten();
    let mut states = Vec::from_iter(
        samples.map(|sample| serde_json::from_value(sample.clone()).expect("a state")),
    );
    states.push(State::default());
    for (old, new) in states
        .iter()
        .flat_map(|old| states.iter().map(move |new| (old, new)))
    {
        let change = new.change_since(old);
        let mut typed = old.clone();
        typed.merge_change(change.clone()).expect("the change fits");
        assert!(typed == *new);

        let stored = rmp_serde::to_vec_named(old).expect("a state");
        let mut untyped = document::decode(&stored).expect("a document");
        document::merge(&mut untyped, change).expect("the change fits");
        let decoded: State = rmp_serde::from_slice(&document::encode(&untyped)).expect("a state");
        assert!(decoded == *new);
    }
}
