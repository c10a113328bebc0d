//! Parses durations in job files.

/// Parses a duration such as `500ms`, `30s`, `10m`, `24h` or `7d` into milliseconds.
pub fn parse_time(text: &str) -> Result<u64, String> {
    let wrong = || format!("{text:?} is not a valid duration: use a number with ms, s, m, h or d, as in \"30s\"");
    let split = text.find(|c: char| !c.is_ascii_digit()).ok_or_else(wrong)?;
    let (digits, unit) = text.split_at(split);
    let factor: u64 = match unit.trim() {
        "ms" => 1,
        "s" => 1_000,
        "m" | "min" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return Err(wrong()),
    };
    let number: u64 = digits.parse().map_err(|_| wrong())?;
    number.checked_mul(factor).ok_or_else(wrong)
}
