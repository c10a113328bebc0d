//! Compares the order of an enum's labels with the order of their text.

/// Returns whether sorting the labels as text keeps their order, under a collation that compares code
/// points or else under any collation.
pub(crate) fn is_alphabetical(labels: &[String], sorts_by_code_point: bool) -> bool {
    labels.is_sorted_by(|left, right| {
        left < right && (sorts_by_code_point || precedes_in_any_locale(left, right))
    })
}

/// Returns whether a linguistic collation also puts `left` first. Such collations disagree with code
/// points about letter case, punctuation and accents.
fn precedes_in_any_locale(left: &str, right: &str) -> bool {
    let mut pairs = left.chars().zip(right.chars());
    let difference = pairs.find(|(left, right)| left != right);
    difference.is_none_or(|(left, right)| {
        let [left, right] = [left, right].map(|character| character.to_ascii_lowercase());
        left.is_ascii_alphanumeric() && right.is_ascii_alphanumeric() && left < right
    })
}
