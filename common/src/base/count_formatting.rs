//! Formats counts for messages: digit grouping and plurals.

/// Formats a count with thousands separators, such as `1 234 567`.
pub fn format_count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(' ');
        }
        text.push(digit);
    }
    text
}

/// A count with its noun: `1 table`, `3 tables`.
pub fn plural(number: u64, noun: &str) -> String {
    let suffix = if number == 1 { "" } else { "s" };
    format!("{} {noun}{suffix}", format_count(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        assert_eq!(
            [0, 1, 1_001].map(|count| plural(count, "row")),
            ["0 rows", "1 row", "1 001 rows"]
        );
    }
}
