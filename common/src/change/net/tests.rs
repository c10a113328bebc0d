//! Tests that net changes have the same effect as the individual changes, using a simple map as the
//! reference model.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

/// A model table. Maps each key to a value that is always logged and a value that the log may omit.
type Rows = BTreeMap<u8, (u8, u8)>;

#[derive(Clone, Copy, Debug)]
enum Act {
    Insert(u8, u8, u8),
    /// Old key, new key, the first value, and the second value (`None` if unchanged).
    Update(u8, u8, u8, Option<u8>),
    Delete(u8),
    Truncate,
}

fn act() -> impl Strategy<Value = Act> {
    let key = 0..6u8;
    prop_oneof![
        6 => (key.clone(), any::<u8>(), any::<u8>()).prop_map(|(k, a, b)| Act::Insert(k, a, b)),
        9 => (key.clone(), 0..12u8, any::<u8>(), any::<Option<u8>>()).prop_map(|(k, to, a, b)| {
            // Many updates keep the key.
            Act::Update(k, if to < 6 { to } else { k }, a, b)
        }),
        4 => key.prop_map(Act::Delete),
        1 => Just(Act::Truncate),
    ]
}

fn cell(value: u8) -> Option<Box<[u8]>> {
    Some(Box::from([value]))
}

fn row(key: u8, a: u8, b: u8) -> Row {
    vec![cell(key), cell(a), cell(b)]
}

/// The change log record of an operation.
type Logged = (Op, Option<Row>, Option<Row>, Vec<u32>);

/// Applies the operation to `rows` and returns its change log record, or `None` if it is not valid
/// for `rows`.
fn happen(rows: &mut Rows, act: Act) -> Option<Logged> {
    match act {
        Act::Truncate => {
            rows.clear();
            Some((Op::Truncate, None, None, Vec::new()))
        }
        Act::Insert(key, a, b) if !rows.contains_key(&key) => {
            rows.insert(key, (a, b));
            Some((Op::Insert, None, Some(row(key, a, b)), Vec::new()))
        }
        Act::Delete(key) => {
            let (a, b) = rows.remove(&key)?;
            Some((Op::Delete, Some(row(key, a, b)), None, Vec::new()))
        }
        Act::Update(key, to, a, b) if key == to || !rows.contains_key(&to) => {
            let (old_a, old_b) = rows.remove(&key)?;
            rows.insert(to, (a, b.unwrap_or(old_b)));
            let (new, unchanged) = match b {
                Some(b) => (row(to, a, b), vec![]),
                None => (vec![cell(to), cell(a), None], vec![2]),
            };
            Some((
                Op::Update,
                Some(row(key, old_a, old_b)),
                Some(new),
                unchanged,
            ))
        }
        _ => None,
    }
}

fn first(cell: &Option<Vec<u8>>) -> u8 {
    cell.as_ref().map_or(0, |cell| cell[0])
}

/// Applies net changes as a target would. Returns the keys of patches that matched no row.
fn apply(rows: &mut Rows, net: &NetChanges) -> Vec<u8> {
    if net.truncate {
        rows.clear();
    }
    for key in net.deletes.cells() {
        let gone = rows.remove(&key.expect("a key")[0]);
        assert!(gone.is_some() || !net.strict, "a deleted row must exist");
    }
    let cells: Vec<u8> = net.inserts.cells().map(|c| c.expect("a cell")[0]).collect();
    for new in cells.chunks(3) {
        let was = rows.insert(new[0], (new[1], new[2]));
        assert!(
            was.is_none(),
            "an inserted key must have been deleted first"
        );
    }
    let mut missed = Vec::new();
    for patch in &net.patches {
        let Some((mut a, mut b)) = rows.remove(&patch.key[0][0]) else {
            assert!(!net.strict, "a patched row must exist");
            missed.push(patch.key[0][0]);
            continue;
        };
        let mut key = patch.key[0][0];
        for (column, cell) in &patch.cells {
            match column {
                0 => key = first(cell),
                1 => a = first(cell),
                _ => b = first(cell),
            }
        }
        let was = rows.insert(key, (a, b));
        assert!(was.is_none(), "the new key of a patch must be unused");
    }
    missed
}

/// Adds a change to the compactor, flushing first if necessary.
fn gather(net: &mut Net, (op, old, new, unchanged): Logged, mut hand_on: impl FnMut(NetChanges)) {
    if !net.has_room(old.as_ref(), new.as_ref(), &unchanged) {
        hand_on(net.take());
        assert!(net.has_room(old.as_ref(), new.as_ref(), &unchanged));
    }
    net.add(op, old, new, &unchanged).expect("valid");
}

/// A replay scenario. Each row was copied at its own time, before the snapshot from which missing
/// rows are read. The replay ends `end` changes after the snapshot; later changes are applied in
/// strict mode.
#[derive(Clone, Debug)]
struct Replay {
    acts: Vec<Act>,
    moments: Vec<usize>,
    kept: usize,
    end: usize,
    cut: usize,
}

/// Selects the source state from which omitted values are read, given all states and the index of
/// the snapshot.
type Reads = fn(&[Rows], usize) -> Option<&Rows>;

const KEPT: Reads = |states, kept| states.get(kept);

fn replay() -> impl Strategy<Value = Replay> {
    let acts = prop::collection::vec(act(), 1..90);
    let moments = prop::collection::vec(0..60usize, 12);
    (acts, moments, 0..60usize, 0..20usize, 1..20usize).prop_map(
        |(acts, moments, kept, end, cut)| Replay {
            acts,
            moments,
            kept,
            end,
            cut,
        },
    )
}

impl Replay {
    fn run(&self, reads: Reads) -> Result<(), TestCaseError> {
        let (mut source, mut log, mut states) = (Rows::new(), Vec::new(), vec![Rows::new()]);
        for act in &self.acts {
            log.extend(happen(&mut source, *act));
            states.resize(log.len() + 1, source.clone());
        }
        let kept = self.kept.min(log.len());
        let end = (kept + self.end).min(log.len());
        let mut target = Rows::new();
        for (key, moment) in (0u8..).zip(&self.moments) {
            let row = states[*moment.min(&kept)].get(&key);
            target.extend(row.map(|row| (key, *row)));
        }
        let hand_on = |target: &mut Rows, set: &NetChanges| {
            for key in apply(target, set) {
                let came = { set.patches.iter() }.any(|patch| patch.came && patch.key[0][0] == key);
                let row = reads(&states, kept).and_then(|rows| rows.get(&key));
                target.extend(row.filter(|_| came).map(|row| (key, *row)));
            }
        };
        let mut net = Net::new(TableNo(0), 3, vec![0], false);
        for (at, logged) in log.into_iter().enumerate() {
            if at == kept {
                hand_on(&mut target, &net.take());
                net = Net::new(TableNo(0), 3, vec![0], true);
            }
            gather(&mut net, logged, |set| hand_on(&mut target, &set));
            if at % self.cut == 0 || at + 1 == end {
                hand_on(&mut target, &net.take());
            }
            if at + 1 >= end {
                hand_on(&mut target, &net.take());
                prop_assert_eq!(&target, &states[at + 1]);
            }
        }
        hand_on(&mut target, &net.take());
        prop_assert_eq!(target, source);
        Ok(())
    }
}

/// Injects bugs into the reading of omitted values and expects the property test to detect them.
#[test]
fn a_value_read_at_another_moment_is_noticed() {
    let planted: [(&str, Reads); 3] = [
        ("from the latest state", |states, _| {
            states.last()
        }),
        ("from an earlier state", |states, kept| states.get(kept / 2)),
        ("not at all", |_, _| None),
    ];
    for (bug, reads) in planted {
        let config = ProptestConfig {
            cases: 20_000,
            failure_persistence: None,
            max_shrink_iters: 0,
            ..ProptestConfig::default()
        };
        let mut runner = proptest::test_runner::TestRunner::new(config);
        let found = runner.run(&replay(), |replay| replay.run(reads));
        assert!(found.is_err(), "undetected bug: row read {bug}");
    }
}

proptest! {
    #[test]
    fn a_strict_set_is_its_changes_one_by_one(
        acts in prop::collection::vec(act(), 1..60),
        cut in 1..20usize,
        in_order: bool,
    ) {
        let (mut source, mut target) = (Rows::new(), Rows::new());
        let mut net = Net::new(TableNo(0), 3, vec![0], true);
        if in_order {
            net = net.in_order();
        }
        for (no, act) in acts.into_iter().enumerate() {
            let Some(logged) = happen(&mut source, act) else {
                continue;
            };
            gather(&mut net, logged, |set| drop(apply(&mut target, &set)));
            if no % cut == 0 {
                apply(&mut target, &net.take());
                prop_assert_eq!(&target, &source);
            }
        }
        apply(&mut target, &net.take());
        prop_assert!(net.is_empty());
        prop_assert_eq!(target, source);
    }

    #[test]
    fn a_replay_over_newer_rows_ends_as_the_source_was_there(replay in replay()) {
        replay.run(KEPT)?;
    }

    /// The second column is unique, so no two rows may share its value at any time.
    #[test]
    fn values_of_a_unique_key_change_hands_in_order(
        acts in prop::collection::vec(act(), 1..90),
        cut in 1..20usize,
    ) {
        let (mut source, mut target) = (Rows::new(), Rows::new());
        let mut net = Net::new(TableNo(0), 3, vec![0], true).in_order();
        for (no, act) in acts.into_iter().enumerate() {
            let act = match act {
                Act::Insert(key, a, b) => Act::Insert(key, a % 8, b),
                Act::Update(key, to, a, b) => Act::Update(key, to, a % 8, b),
                other => other,
            };
            let taken = |key: u8, a: u8| source.iter().any(|(k, row)| *k != key && row.0 == a);
            if matches!(act, Act::Insert(key, a, _) | Act::Update(key, _, a, _) if taken(key, a)) {
                continue;
            }
            let Some(logged) = happen(&mut source, act) else {
                continue;
            };
            gather(&mut net, logged, |set| apply_uniquely(&mut target, set));
            if no % cut == 0 {
                apply_uniquely(&mut target, net.take());
            }
        }
        apply_uniquely(&mut target, net.take());
        prop_assert_eq!(target, source);
    }
}

/// Applies net changes one statement at a time and checks the unique column after each.
fn apply_uniquely(rows: &mut Rows, mut set: NetChanges) {
    let patches = std::mem::take(&mut set.patches);
    let mut check = |set: &NetChanges| {
        apply(rows, set);
        let values: std::collections::BTreeSet<u8> = rows.values().map(|row| row.0).collect();
        assert_eq!(values.len(), rows.len(), "duplicate value in the unique column");
    };
    check(&set);
    for patch in patches {
        let mut one = Net::new(TableNo(0), 3, vec![0], true).take();
        one.patches.push(patch);
        check(&one);
    }
}

#[test]
fn what_can_not_follow_is_a_contradiction() {
    let mut net = Net::new(TableNo(0), 3, vec![0], true);
    net.add(Op::Insert, None, Some(row(1, 1, 1)), &[])
        .expect("the first");
    let twice = net.add(Op::Insert, None, Some(row(1, 2, 2)), &[]);
    assert_eq!(twice.expect_err("there already").what, "a second insert");
    net.add(Op::Delete, Some(row(1, 1, 1)), None, &[])
        .expect("the row exists");
    let gone = net.add(Op::Delete, Some(row(1, 1, 1)), None, &[]);
    assert_eq!(gone.expect_err("gone already").what, "a second delete");
}

#[test]
fn rows_without_a_key_are_counted() {
    let mut net = Net::new(TableNo(0), 3, Vec::new(), true);
    for _ in 0..3 {
        net.add(Op::Insert, None, Some(row(1, 1, 1)), &[])
            .expect("valid");
    }
    net.add(Op::Delete, Some(row(1, 1, 1)), None, &[])
        .expect("valid");
    net.add(Op::Delete, Some(row(2, 2, 2)), None, &[])
        .expect("valid");
    net.add(Op::Update, Some(row(3, 3, 3)), Some(row(3, 3, 3)), &[])
        .expect("valid");
    let taken = net.take();
    assert_eq!((taken.inserts.rows(), taken.deletes.rows()), (2, 1));
    assert!(taken.deletes.cells().all(|cell| cell == Some(&[2][..])));
}
