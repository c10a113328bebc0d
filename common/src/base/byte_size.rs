//! Parses byte sizes with units, as used in job files, command-line options and rate limits.

/// Parses a size such as `64MiB`, `500kB`, `1GiB` or `4096B` into bytes.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let wrong =
        || format!("{text:?} is not a valid size: use an integer with a unit, as in \"64MiB\"");
    let split = text
        .find(|c: char| !c.is_ascii_digit())
        .ok_or_else(|| format!("{text:?} needs a unit, as in \"{text}B\""))?;
    let (digits, unit) = text.split_at(split);
    let factor: u64 = match unit.trim() {
        "B" => 1,
        "kB" | "KB" => 1_000,
        "MB" => 1_000_000,
        "GB" => 1_000_000_000,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        _ => return Err(wrong()),
    };
    let number: u64 = digits.parse().map_err(|_| wrong())?;
    number.checked_mul(factor).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_units() {
        assert_eq!(parse_bytes("64MiB"), Ok(64 << 20));
        assert_eq!(parse_bytes("500 kB"), Ok(500_000));
        for wrong in ["64", "MiB", "1.5GiB", "", "99999999999GiB", "1XB"] {
            assert!(parse_bytes(wrong).is_err(), "{wrong}");
        }
    }
}
