//! Converts dates and times between ISO text and the day and microsecond counts that Parquet and
//! PostgreSQL use.
//!
//! With a date library, these conversions took a fifth of the time to read an archive with two such
//! values per row (measured).

/// The dates from 0001-01-01 to 9999-12-31, as days since 1970-01-01.
const SUPPORTED_DAYS: std::ops::RangeInclusive<i64> = -719_162..=2_932_896;
/// Number of days from 0000-03-01 to 1970-01-01.
const EPOCH_OFFSET_DAYS: i64 = 719_468;

/// Number of days in each month of a non-leap year, indexed by month number.
const DAYS_IN_MONTH: [u8; 13] = [0, 31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];

/// Parses two ASCII digits as a number.
#[inline(always)]
fn parse_two_digits(tens: u8, ones: u8) -> Option<i64> {
    let (tens, ones) = (tens.wrapping_sub(b'0'), ones.wrapping_sub(b'0'));
    (tens < 10 && ones < 10).then(|| i64::from(tens) * 10 + i64::from(ones))
}

/// Formats a number below 100 as two ASCII digits.
#[inline]
pub fn format_two_digits(number: i64) -> [u8; 2] {
    const PAIRS: [[u8; 2]; 100] = {
        let (mut pairs, mut number) = ([[0; 2]; 100], 0);
        while number < 100 {
            pairs[number as usize] = [b'0' + number / 10, b'0' + number % 10];
            number += 1;
        }
        pairs
    };
    PAIRS[number as usize % PAIRS.len()]
}

/// Parses `YYYY-MM-DD` into year, month and day. Returns `None` unless it is a valid date in the
/// years 1 to 9999.
#[inline(always)]
pub fn parse_ymd(cell: &[u8]) -> Option<(u16, u8, u8)> {
    let [y1, y2, y3, y4, b'-', m1, m2, b'-', d1, d2] = cell else {
        return None;
    };
    let year = parse_two_digits(*y1, *y2)? * 100 + parse_two_digits(*y3, *y4)?;
    let (month, day) = (parse_two_digits(*m1, *m2)?, parse_two_digits(*d1, *d2)?);
    let is_leap = || year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    // A table lookup avoids an unpredictable branch on the month.
    let days = *DAYS_IN_MONTH.get(month as usize)?;
    let is_valid = day <= i64::from(days) || ((month, day) == (2, 29) && is_leap());
    (year > 0 && day > 0 && is_valid).then_some((year as u16, month as u8, day as u8))
}

/// Parses `YYYY-MM-DD` into days since 1970-01-01.
#[inline(always)]
pub fn parse_epoch_days(cell: &[u8]) -> Option<i64> {
    let (year, month, of_month) = parse_ymd(cell)?;
    let (year, month) = (u32::from(year), u32::from(month));
    // Start the year in March, so that the leap day is its last day.
    let (year, month) = if month > 2 {
        (year, month - 3)
    } else {
        (year - 1, month + 9)
    };
    let before = year * 365 + year / 4 - year / 100 + year / 400;
    Some(i64::from(before + (153 * month + 2) / 5 + u32::from(of_month)) - 1 - EPOCH_OFFSET_DAYS)
}

/// Parses `HH:MM:SS[.ffffff]` below 24:00. Returns the microseconds since midnight and the number
/// of fractional digits.
pub fn parse_time_of_day(cell: &[u8]) -> Option<(i64, usize)> {
    let [h1, h2, b':', m1, m2, b':', s1, s2, rest @ ..] = cell else {
        return None;
    };
    let (hour, minute, second) = (
        parse_two_digits(*h1, *h2)?,
        parse_two_digits(*m1, *m2)?,
        parse_two_digits(*s1, *s2)?,
    );
    if hour > 23 || minute > 59 || second > 59 {
        return None;
    }
    let part = match rest {
        [] => rest,
        [b'.', part @ ..] if (1..=6).contains(&part.len()) => part,
        _ => return None,
    };
    let mut us = ((hour * 60 + minute) * 60 + second) * 1_000_000;
    let mut worth = 100_000;
    for digit in part {
        us += digit
            .is_ascii_digit()
            .then(|| i64::from(digit - b'0') * worth)?;
        worth /= 10;
    }
    Some((us, part.len()))
}

/// Converts days since 1970-01-01 to year, month and day. `day` must be within years 1 to 9999.
#[inline(always)]
pub fn date_from_unix_days(day: i64) -> (u32, u32, u32) {
    // Measured in quarter days, centuries and years have integer lengths (Neri and Schneider).
    let quarters = 4 * (day + EPOCH_OFFSET_DAYS) as u32 + 3;
    let (centuries, rest) = (quarters / 146_097, (quarters % 146_097) | 3);
    let (year, of_year) = (centuries * 100 + rest / 1_461, rest % 1_461 / 4);
    let month = (5 * of_year + 2) / 153;
    let of_month = of_year - (153 * month + 2) / 5 + 1;
    let (year, month) = if month < 10 {
        (year, month + 3)
    } else {
        (year + 1, month - 9)
    };
    (year, month, of_month)
}

/// Appends a number of days since 1970-01-01 as `YYYY-MM-DD`.
#[inline(always)]
pub fn format_epoch_days(out: &mut Vec<u8>, day: i64) -> Result<(), String> {
    if !SUPPORTED_DAYS.contains(&day) {
        return Err(format!(
            "has a date outside the years 1 to 9999 ({day} days from 1970-01-01)"
        ));
    }
    let (year, month, of_month) = date_from_unix_days(day);
    let ([y1, y2], [y3, y4]) = (
        format_two_digits((year / 100).into()),
        format_two_digits((year % 100).into()),
    );
    let ([m1, m2], [d1, d2]) = (
        format_two_digits(month.into()),
        format_two_digits(of_month.into()),
    );
    out.extend_from_slice(&[y1, y2, y3, y4, b'-', m1, m2, b'-', d1, d2]);
    Ok(())
}

#[cfg(test)]
mod tests {
    use jiff::ToSpan;
    use jiff::civil::Date;

    use super::*;

    #[test]
    fn date_conversion_matches_the_calendar() {
        // Every second day of one 400-year cycle, then a sample of all years.
        let near = (0..73_050).map(|no| -20_000 + 2 * no);
        let far = (0..3_000).map(|no| SUPPORTED_DAYS.start() + 1_217 * no);
        for no in near
            .chain(far)
            .chain([*SUPPORTED_DAYS.start(), *SUPPORTED_DAYS.end()])
        {
            let date = Date::constant(1970, 1, 1) + no.days();
            let mut text = Vec::new();
            format_epoch_days(&mut text, no).expect("the date is in the supported range");
            assert_eq!(String::from_utf8_lossy(&text), date.to_string());
            assert_eq!(parse_epoch_days(&text), Some(no));
        }
    }

    /// MySQL and SQLite can store invalid dates.
    #[test]
    fn invalid_dates_are_rejected() {
        for year in [1900_i16, 2000, 2023, 2024] {
            for month in 0..=13_i8 {
                for of_month in 0..=32_i8 {
                    let text = format!("{year}-{month:02}-{of_month:02}");
                    let is_one = Date::new(year, month, of_month).is_ok();
                    assert_eq!(
                        parse_epoch_days(text.as_bytes()).is_some(),
                        is_one,
                        "{text}"
                    );
                }
            }
        }
    }
}
