//! Tests the net effect of a chain's changes on each key.

use common::schema::{CanonicalType, Column};

use super::*;

fn table(key: &[&str]) -> TableSchema {
    let column = |name: &str| Column {
        name: name.to_owned(),
        native_type: "text".to_owned(),
        canonical: CanonicalType::Text { max_chars: None },
        nullable: true,
        default: None,
        auto_increment: false,
        charset: None,
        collation: None,
        updates_itself: false,
        generated: None,
        comment: String::new(),
    };
    TableSchema {
        schema: None,
        member: None,
        name: "t".to_owned(),
        columns: ["id", "body", "n"].map(column).to_vec(),
        primary_key: key.iter().map(|name| (*name).to_owned()).collect(),
        indexes: Vec::new(),
        foreign_keys: Vec::new(),
        auto_increment: None,
        native_options: String::new(),
        native_ddl: None,
        native_key: None,
        non_transactional: false,
        checks: Vec::new(),
        comment: String::new(),
        rows_estimate: 0,
        bytes_estimate: 0,
    }
}

/// Builds a batch from rows of space-separated cells, where `-` is NULL.
fn batch(columns: usize, rows: &[&str]) -> RowBatch {
    let mut batch = RowBatch::new(columns);
    for word in rows.iter().flat_map(|row| row.split(' ')) {
        match word {
            "-" => batch.push_null(),
            word => batch.push(word.as_bytes()),
        }
    }
    batch
}

/// Builds net changes from records that give the transaction number, operation, unchanged columns
/// and cells.
fn made(table: &TableSchema, changes: &[&str], until: Option<u64>) -> Upshot {
    let mut making = Making::new(table, CellForm::Canonical, 100).expect("opened");
    making.take(&batch(6, changes), until).expect("taken");
    making.finish().expect("whole")
}

/// Returns the inserted rows as sorted strings.
fn came(upshot: &Upshot) -> Vec<String> {
    let (found, rest) = upshot.come(0, u128::MAX).expect("readable");
    assert_eq!(rest, None);
    let mut rows: Vec<String> = Vec::new();
    for (copies, row) in found {
        let cells = row.into_iter().map(|cell| match cell {
            Some(Some(cell)) => String::from_utf8(cell).expect("a word"),
            Some(None) => "-".to_owned(),
            None => "?".to_owned(),
        });
        let row = cells.collect::<Vec<_>>().join(" ");
        rows.extend((0..copies).map(|_| row.clone()));
    }
    rows.sort();
    rows
}

fn hashed(upshot: &Upshot, rows: &[&str]) -> Vec<u128> {
    let mut hashes = upshot.rows.hashes();
    let columns = upshot.rows.key.len();
    super::rows(&batch(columns, rows))
        .map(|row| hashes.of(row.into_iter()))
        .collect()
}

fn word(text: &str) -> Known {
    Some(Some(text.as_bytes().to_vec()))
}

#[test]
fn changes_come_to_what_stands_at_the_end() {
    let changes = [
        "0 d - 1 - -",
        "0 i - 2 new x",
        // The change log omits unchanged TOAST values.
        "1 k - 3 - -",
        r#"1 p ["body"] 30 - y"#,
        "2 i - 3 again z",
        "3 k - 30 - -",
        r#"3 p ["id","body"] - - w"#,
        "3 k - 2 - -",
        r#"3 p ["id","body"] - - v"#,
        // An update of a row that was already deleted.
        "3 k - 1 - -",
        r#"3 p ["body"] 7 - v"#,
        "4 i - 9 nine q",
        "5 d - 9 - -",
    ];
    let upshot = made(&table(&["id"]), &changes, Some(5));
    assert_eq!(came(&upshot), ["2 new v", "3 again z", "9 nine q"]);
    let keys = hashed(&upshot, &["1", "2", "3", "4", "9"]);
    let fates = upshot.fates(&keys, &mut Gone::default()).expect("known");
    let moved = vec![word("30"), None, word("w")];
    let expected = [
        (0, Fate::Goes),
        (1, Fate::Goes),
        (2, Fate::Changes(moved)),
        (4, Fate::Goes),
    ];
    assert_eq!(fates, expected);
    let upshot = made(&table(&["id"]), &changes, None);
    assert_eq!(came(&upshot), ["2 new v", "3 again z"]);
    // Finally, delete the row whose key changed.
    let mut changes = changes.to_vec();
    changes.push("6 d - 30 - -");
    let upshot = made(&table(&["id"]), &changes, None);
    let keys = hashed(&upshot, &["3"]);
    let fates = upshot.fates(&keys, &mut Gone::default()).expect("known");
    assert_eq!(fates, [(0, Fate::Goes)]);
}

#[test]
fn equal_rows_are_counted_where_there_is_no_key() {
    let changes = ["0 d - a b -", "0 d - a b -", "1 i - c d -", "1 i - c d -"];
    let upshot = made(&table(&[]), &changes, None);
    assert_eq!(came(&upshot), ["c d -", "c d -"]);
    let mut gone = Gone::default();
    let keys = hashed(&upshot, &["a b -", "x y -"]);
    assert_eq!(upshot.fates(&keys, &mut gone).expect("known").len(), 1);
    upshot.check(&gone).expect_err("one delete is still unmatched");
    let keys = hashed(&upshot, &["a b -", "a b -"]);
    assert_eq!(upshot.fates(&keys, &mut gone).expect("known").len(), 1);
    upshot.check(&gone).expect("both went");
}

#[test]
fn nothing_is_left_of_a_table_that_was_emptied() {
    let changes = [
        "0 i - 1 old -",
        "1 t - - - -",
        "1 i - 2 new -",
        "2 k - 5 - -",
        r#"2 p ["body"] 6 - -"#,
    ];
    let upshot = made(&table(&["id"]), &changes, None);
    assert!(upshot.emptied);
    assert_eq!(came(&upshot), ["2 new -"]);
}
