//! Tests the effect of compacted changes on copied rows.

use common::id::TableNo;
use common::schema::{CanonicalType, CellForm};

use super::*;

fn columns() -> Vec<DigestColumn> {
    let text = CanonicalType::Int {
        bits: 64,
        unsigned: false,
    };
    vec![DigestColumn::new(&text, CellForm::Canonical); 2]
}

fn batch(columns: usize, rows: &[&[&str]]) -> RowBatch {
    let mut batch = RowBatch::new(columns);
    for cell in rows.iter().copied().flatten() {
        batch.push(cell.as_bytes());
    }
    batch
}

fn net(columns: usize, deletes: &[&[&str]], inserts: &[&[&str]]) -> NetChanges {
    NetChanges {
        table: TableNo(0),
        truncate: false,
        deletes: batch(columns, deletes),
        inserts: batch(2, inserts),
        patches: Vec::new(),
        strict: false,
    }
}

fn patched(key: &str, cells: &[(u32, &str)]) -> NetChanges {
    let cells = cells
        .iter()
        .map(|(at, cell)| (*at, Some(cell.as_bytes().to_vec())));
    NetChanges {
        patches: vec![Patch {
            key: vec![key.as_bytes().to_vec()],
            cells: cells.collect(),
            came: false,
        }],
        ..net(1, &[], &[])
    }
}

/// Applies `changes` to the rows (1, 10) to (4, 40) and returns the sorted result.
fn after(key: Vec<usize>, share: Share, changes: &[NetChanges]) -> Vec<String> {
    let key_is_first = !key.is_empty();
    let mut fold = Fold::new(columns(), key, share);
    changes.iter().for_each(|net| fold.take(net));
    let mut found = Vec::new();
    let copy: [[&str; 2]; 4] = [["1", "10"], ["2", "20"], ["3", "30"], ["4", "40"]];
    for row in copy {
        let cells: Vec<Option<&[u8]>> = row.iter().map(|c| Some(c.as_bytes())).collect();
        let own = if key_is_first {
            &cells[..1]
        } else {
            &cells[..]
        };
        let touched = fold.touches_key(own);
        let fate = fold.fate(&cells);
        assert_eq!(touched, fate != Fate::Stays);
        let mut row = row.map(str::to_owned);
        match fate {
            Fate::Goes => continue,
            Fate::Stays => {}
            Fate::Changes(cells) => {
                for (at, cell) in cells {
                    let cell = cell.expect("no NULL here");
                    row[at as usize] = String::from_utf8(cell).expect("digits");
                }
            }
        }
        found.push(row.join("="));
    }
    let text = |cell: Option<Box<[u8]>>| {
        String::from_utf8(cell.expect("no NULL here").into()).expect("digits")
    };
    found.extend(
        fold.come()
            .map(|row| row.into_iter().map(text).collect::<Vec<_>>().join("=")),
    );
    found.sort();
    found
}

#[test]
fn the_last_change_of_a_key_wins() {
    let changes = [
        net(1, &[&["1"], &["5"]], &[&["1", "11"], &["5", "50"]]),
        net(1, &[&["2"], &["5"], &["1"]], &[&["1", "12"]]),
    ];
    assert_eq!(
        after(vec![0], Share::ALL, &changes),
        ["1=12", "3=30", "4=40"]
    );
}

#[test]
fn shares_come_to_the_same_one_after_another() {
    let changes = [net(
        1,
        &[&["1"], &["2"], &["3"]],
        &[&["1", "11"], &["7", "70"]],
    )];
    let mut whole: Vec<String> = Vec::new();
    for no in 0..3 {
        let share = Share { no, of: 3 };
        let others = after(vec![0], share, &[]);
        whole.extend(after(vec![0], share, &changes).into_iter().filter(|row| {
            // Keep only the rows of this shard.
            let key = row.split('=').next().expect("a key").to_owned();
            let mut hashes = Fold::new(columns(), vec![0], share).hashes;
            share.has(hashes.of(std::iter::once(Some(key.as_bytes()))))
        }));
        assert_eq!(others.len(), 4);
    }
    whole.sort();
    assert_eq!(whole, after(vec![0], Share::ALL, &changes));
    let mut halved = Fold::new(columns(), vec![0], Share::ALL);
    let mut half = Fold::new(columns(), vec![0], Share { no: 0, of: 2 });
    halved.take(&changes[0]);
    half.take(&changes[0]);
    halved.halve();
    assert!(halved.now.keys().eq(half.now.keys()));
}

#[test]
fn a_patched_row_of_the_copy_is_found_under_its_new_key() {
    let moved = [patched("2", &[(0, "9")]), patched("9", &[(1, "99")])];
    assert_eq!(
        after(vec![0], Share::ALL, &moved),
        ["1=10", "3=30", "4=40", "9=99"]
    );
    let mut gone = moved.to_vec();
    gone.push(net(1, &[&["9"]], &[&["2", "22"]]));
    assert_eq!(
        after(vec![0], Share::ALL, &gone),
        ["1=10", "2=22", "3=30", "4=40"]
    );
    // Partial updates of a newly inserted row and of a deleted row.
    let fresh = [
        net(1, &[&["3"]], &[&["5", "50"]]),
        patched("5", &[(1, "51")]),
        patched("3", &[(1, "31")]),
    ];
    assert_eq!(
        after(vec![0], Share::ALL, &fresh),
        ["1=10", "2=20", "4=40", "5=51"]
    );
}

#[test]
fn truncation_leaves_what_came_after() {
    let mut truncated = net(1, &[], &[&["1", "1"]]);
    truncated.truncate = true;
    let changes = [
        net(1, &[], &[&["8", "80"]]),
        truncated,
        patched("2", &[(1, "21")]),
    ];
    assert_eq!(after(vec![0], Share::ALL, &changes), ["1=1"]);
}

#[test]
fn without_a_key_rows_are_counted() {
    let changes = [
        net(2, &[], &[&["1", "10"], &["6", "60"], &["6", "60"]]),
        net(2, &[&["1", "10"], &["1", "10"], &["6", "60"]], &[]),
    ];
    let rows = after(Vec::new(), Share::ALL, &changes);
    assert_eq!(rows, ["2=20", "3=30", "4=40", "6=60"]);
}

#[test]
fn without_a_key_a_row_that_goes_must_be_there() {
    let missing = |strict| {
        let mut fold = Fold::new(columns(), Vec::new(), Share::ALL);
        fold.take(&NetChanges {
            strict,
            ..net(2, &[&["1", "10"], &["1", "10"]], &[&["6", "60"]])
        });
        let there: [Option<&[u8]>; 2] = [Some(b"1"), Some(b"10")];
        assert_eq!(fold.fate(&there), Fate::Goes);
        fold.missing()
    };
    assert_eq!((missing(true), missing(false)), (1, 0));
}
