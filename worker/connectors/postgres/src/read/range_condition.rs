//! Builds the SQL condition of a key range, such that the server reads only that range of the index.
//!
//! Invariant: the condition selects exactly the rows with `from <= key < until`. Literals are
//! untyped, so they take the column's type and the sort order of its index.

use common::schema::{KeyBound, KeyRange, RangeKey};
use common::verify::split::slice_condition;

use crate::connection::quote::{ident, idents};

/// Returns the condition for a range of `relation`, which is the text that follows FROM, or `None`
/// for an unbounded range. A bound may cover only a prefix of `key`.
pub(crate) fn range_condition(relation: &str, key: &RangeKey, range: &KeyRange) -> Option<String> {
    if let Some(condition) = slice_condition(key, range) {
        return Some(condition);
    }
    let key = key.columns.as_slice();
    let (from, until) = (values(key, &range.from), values(key, &range.until));
    if from.is_empty() && until.is_empty() {
        return None;
    }
    let mut scans = index_scans(key, from, until);
    if key[0] != "ctid" && (from.is_empty() || until.is_empty()) {
        scans[0].push(table_end(relation, &key[0], from.is_empty()));
    }
    let scans = Vec::from_iter(scans.iter().map(|terms| terms.join(" AND ")));
    if from.len() <= 1 && until.len() <= 1 && from != until {
        return Some(scans.concat());
    }
    if differ_in_an_integer(from, until) {
        return Some(format!("({})", scans.join(" OR ")));
    }
    // The scans cover too much if different literals, such as 1.0 and 1.00, are equal. IS TRUE keeps
    // the planner from using the exact comparison for the index scan.
    let compare = |(values, operator): (&[String], &str)| {
        let columns = idents(key[..values.len()].iter().map(String::as_str));
        (!values.is_empty()).then(|| format!("({columns}) {operator} ({})", values.join(", ")))
    };
    let exact = Vec::from_iter([(from, ">="), (until, "<")].into_iter().filter_map(compare));
    Some(format!(
        "({}) AND ({}) IS TRUE",
        scans.join(" OR "),
        exact.join(" AND ")
    ))
}

/// Returns whether the first literals in which the bounds differ are ascending integers. Such a
/// range needs no row comparison, which adds 7% to the server's CPU time. Negative numbers are
/// excluded, because the collation of a text key may ignore the sign.
fn differ_in_an_integer(from: &[String], until: &[String]) -> bool {
    let integer = |literal: &str| literal.trim_matches('\'').parse::<u64>().ok();
    let first = from.iter().zip(until).find(|(a, b)| a != b);
    let integers = first.and_then(|(a, b)| integer(a).zip(integer(b)));
    integers.is_some_and(|(a, b)| a < b)
}

fn values<'a>(key: &[String], bound: &'a Option<KeyBound>) -> &'a [String] {
    let values = bound.as_ref().map_or(&[][..], |bound| &bound.0);
    &values[..values.len().min(key.len())]
}

/// Divides a range into index scans, each with equal leading columns and an interval of the next
/// column. The first scan is the interval of the first column in which the bounds differ.
///
/// A row comparison would stop only where the first column changes, so every range of a large tenant
/// would read the index to the end of that tenant.
fn index_scans(key: &[String], from: &[String], until: &[String]) -> Vec<Vec<String>> {
    let term = |at: usize, operator: &str, values: &[String]| {
        format!("{} {operator} {}", ident(&key[at]), values[at])
    };
    let equal =
        |columns: usize, values| Vec::from_iter((0..columns).map(|at| term(at, "=", values)));
    let above = |at: usize| term(at, if at + 1 == from.len() { ">=" } else { ">" }, from);
    let below = |at: usize| term(at, "<", until);

    let shared = from.iter().zip(until).take_while(|(a, b)| a == b).count();
    let mut middle = equal(shared, from);
    middle.extend((shared < from.len()).then(|| above(shared)));
    middle.extend((shared < until.len()).then(|| below(shared)));
    let mut scans = vec![middle];
    scans.extend((shared + 1..from.len()).map(|at| [equal(at, from), vec![above(at)]].concat()));
    scans.extend((shared + 1..until.len()).map(|at| [equal(at, until), vec![below(at)]].concat()));
    scans
}

/// Returns a comparison with the lowest or highest value of a column, which holds for every row.
/// Without statistics, the planner expects a third of the rows in an open interval and scans the
/// whole table. Not every type has `min` and `max`.
fn table_end(relation: &str, column: &str, is_lowest: bool) -> String {
    let (operator, order) = if is_lowest { (">=", "<") } else { ("<=", ">") };
    let column = ident(column);
    format!(
        "{column} {operator} (SELECT {column} FROM {relation} WHERE {column} IS NOT NULL ORDER BY 1 \
         USING {order} LIMIT 1)"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn condition(key: &[&str], from: &[&str], until: &[&str]) -> Option<String> {
        let owned =
            |values: &[&str]| Vec::from_iter(values.iter().map(|value| (*value).to_owned()));
        let bound = |values: &[&str]| (!values.is_empty()).then(|| KeyBound(owned(values)));
        let range = KeyRange {
            from: bound(from),
            until: bound(until),
        };
        range_condition("t", &RangeKey::values(owned(key)), &range).map(|sql| sql.replace('"', ""))
    }

    #[test]
    fn ranges_are_half_open_and_may_name_a_prefix_of_the_key() {
        let key = ["a", "b"];
        assert_eq!(condition(&key, &[], &[]), None);
        assert_eq!(
            condition(&key, &["1"], &["3"]).expect("bounded"),
            "a >= 1 AND a < 3"
        );
        assert_eq!(
            condition(&key, &["1", "2"], &["3"]).expect("bounded"),
            "(a > 1 AND a < 3 OR a = 1 AND b >= 2)"
        );
        assert_eq!(
            condition(&key, &["1", "2"], &["1.0"]).expect("bounded"),
            "(a > 1 AND a < 1.0 OR a = 1 AND b >= 2) AND ((a, b) >= (1, 2) AND (a) < (1.0)) IS TRUE"
        );
        let signed = condition(&key, &["'-1'", "2"], &["'1'", "5"]);
        assert!(signed.expect("bounded").ends_with("IS TRUE"));
    }

    #[test]
    fn open_page_range_needs_no_table_end() {
        let open = condition(&["ctid"], &["'(9,0)'"], &[]);
        assert_eq!(open.expect("bounded"), "ctid >= '(9,0)'");
    }
}
