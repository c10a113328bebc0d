//! Formats date and time values from binlog row images as the server does. Invalid dates are
//! preserved. The caller must validate the input length.

use connector_base::shared::date_conversion::date_from_unix_days;

use super::numeric::write_padded;

fn read_be(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0, |number, b| number << 8 | u64::from(*b))
}

fn read_le(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .rev()
        .fold(0, |number, b| number << 8 | u64::from(*b))
}

fn write_ymd(out: &mut Vec<u8>, year: u64, month: u64, day: u64) {
    write_padded(out, year, 4);
    out.push(b'-');
    write_padded(out, month, 2);
    out.push(b'-');
    write_padded(out, day, 2);
}

fn write_hms(out: &mut Vec<u8>, hour: u64, minute: u64, second: u64) {
    write_padded(out, hour, 2);
    out.push(b':');
    write_padded(out, minute, 2);
    out.push(b':');
    write_padded(out, second, 2);
}

/// Appends `fraction` digits of fractional seconds. `stored` holds that number of digits rounded up
/// to an even count.
fn write_fraction(out: &mut Vec<u8>, stored: u64, fraction: u8) {
    if fraction > 0 {
        out.push(b'.');
        let shown = stored / if fraction.is_multiple_of(2) { 1 } else { 10 };
        write_padded(out, shown, usize::from(fraction));
    }
}

pub(crate) fn write_year(out: &mut Vec<u8>, raw: &[u8], two_digits: bool) {
    let year = match u64::from(raw[0]) {
        0 => 0,
        after => 1900 + after,
    };
    if two_digits {
        write_padded(out, year % 100, 2)
    } else {
        write_padded(out, year, 4)
    }
}

pub(crate) fn write_date(out: &mut Vec<u8>, raw: &[u8]) {
    let packed = read_le(raw);
    write_ymd(out, packed >> 9, packed >> 5 & 15, packed & 31);
}

/// Returns the storage size of fractional seconds with the given precision.
pub(crate) fn fraction_bytes(fraction: u8) -> usize {
    usize::from(fraction.div_ceil(2))
}

pub(crate) fn write_datetime(out: &mut Vec<u8>, raw: &[u8], fraction: u8) {
    let (whole, rest) = raw.split_at(5);
    let packed = read_be(whole) & 0x7f_ffff_ffff;
    let (days, seconds) = (packed >> 17, packed & 0x1_ffff);
    let months = days >> 5;
    write_ymd(out, months / 13, months % 13, days & 31);
    out.push(b' ');
    write_hms(out, seconds >> 12, seconds >> 6 & 63, seconds & 63);
    write_fraction(out, read_be(rest), fraction);
}

pub(crate) fn write_time(out: &mut Vec<u8>, raw: &[u8], fraction: u8) {
    // The value is stored as an offset from the middle of the range, with the fraction in the last
    // bytes.
    let middle = 1_i64 << (raw.len() * 8 - 1);
    let packed = read_be(raw) as i64 - middle;
    if packed < 0 {
        out.push(b'-');
    }
    let packed = packed.unsigned_abs();
    let bits = fraction_bytes(fraction) * 8;
    let whole = packed >> bits;
    write_hms(out, whole >> 12 & 0x3ff, whole >> 6 & 63, whole & 63);
    write_fraction(out, packed & ((1 << bits) - 1), fraction);
}

pub(crate) fn write_timestamp(out: &mut Vec<u8>, raw: &[u8], fraction: u8) {
    let (whole, rest) = raw.split_at(4);
    write_unix_time(out, read_be(whole), read_be(rest), fraction);
}

fn write_unix_time(out: &mut Vec<u8>, seconds: u64, stored: u64, fraction: u8) {
    // Zero represents the zero date, not the Unix epoch.
    if seconds == 0 && stored == 0 {
        write_ymd(out, 0, 0, 0);
    } else {
        write_unix_date(out, seconds);
    }
    out.push(b' ');
    let of_day = seconds % 86_400;
    write_hms(out, of_day / 3_600, of_day / 60 % 60, of_day % 60);
    write_fraction(out, stored, fraction);
}

/// Appends the UTC date of a 32-bit Unix timestamp.
fn write_unix_date(out: &mut Vec<u8>, seconds: u64) {
    let (year, month, day) = date_from_unix_days((seconds / 86_400) as i64);
    write_ymd(out, year.into(), month.into(), day.into());
}

/// Legacy temporal formats, used by tables created before MySQL 5.6 or by MariaDB with
/// `mysql56_temporal_format` off.
pub(super) mod old {
    use super::{read_le, write_hms, write_unix_date, write_unix_time, write_ymd};
    use crate::cdc::decode::value::numeric::{digit_count, write_padded};

    /// Storage size of a legacy `TIME`, indexed by fractional precision. Only MariaDB has
    /// fractional seconds in the legacy formats.
    pub(crate) const TIME_BYTES: [usize; 7] = [3, 4, 4, 5, 5, 5, 6];
    pub(crate) const DATETIME_BYTES: [usize; 7] = [8, 6, 6, 7, 7, 7, 8];
    pub(crate) const TIMESTAMP_BYTES: [usize; 7] = [4, 5, 5, 6, 6, 7, 7];

    fn write_legacy_fraction(out: &mut Vec<u8>, part: u64, fraction: u8) {
        if fraction > 0 {
            out.push(b'.');
            write_padded(out, part, usize::from(fraction));
        }
    }

    pub(crate) fn write_legacy_time(out: &mut Vec<u8>, raw: &[u8], fraction: u8) {
        if fraction == 0 {
            let packed = ((read_le(raw) << 40) as i64) >> 40;
            if packed < 0 {
                out.push(b'-');
            }
            let packed = packed.unsigned_abs();
            return write_hms(out, packed / 10_000, packed / 100 % 100, packed % 100);
        }
        let unit = 10_u64.pow(u32::from(fraction));
        // TIME_MAX_VALUE_SECONDS + 1.
        let middle = (838 * 3_600 + 59 * 60 + 59 + 1) * unit;
        let packed = super::read_be(raw) as i64 - middle as i64;
        if packed < 0 {
            out.push(b'-');
        }
        let packed = packed.unsigned_abs();
        let seconds = packed / unit;
        write_hms(out, seconds / 3_600, seconds / 60 % 60, seconds % 60);
        write_legacy_fraction(out, packed % unit, fraction);
    }

    pub(crate) fn write_legacy_datetime(out: &mut Vec<u8>, raw: &[u8], fraction: u8) {
        if fraction == 0 {
            let packed = read_le(raw);
            let (day, time) = (packed / 1_000_000, packed % 1_000_000);
            write_ymd(out, day / 10_000, day / 100 % 100, day % 100);
            out.push(b' ');
            return write_hms(out, time / 10_000, time / 100 % 100, time % 100);
        }
        let unit = 10_u64.pow(u32::from(fraction));
        let packed = super::read_be(raw);
        let seconds = packed / unit;
        let days = seconds / 86_400;
        let months = days / 32;
        write_ymd(out, months / 13, months % 13, days % 32);
        out.push(b' ');
        let of_day = seconds % 86_400;
        write_hms(out, of_day / 3_600, of_day / 60 % 60, of_day % 60);
        write_legacy_fraction(out, packed % unit, fraction);
    }

    pub(crate) fn write_legacy_timestamp(out: &mut Vec<u8>, raw: &[u8], fraction: u8) {
        if fraction == 0 {
            return write_unix_time(out, read_le(raw), 0, 0);
        }
        let (whole, rest) = raw.split_at(4);
        let (seconds, part) = (super::read_be(whole), super::read_be(rest));
        if seconds == 0 && part == 0 {
            write_ymd(out, 0, 0, 0);
        } else {
            write_unix_date(out, seconds);
        }
        out.push(b' ');
        let of_day = seconds % 86_400;
        write_hms(out, of_day / 3_600, of_day / 60 % 60, of_day % 60);
        write_legacy_fraction(out, part, fraction);
    }

    /// Appends a packed date or time from a binary JSON document. Times have six fractional digits.
    pub(crate) fn write_json_temporal(
        out: &mut Vec<u8>,
        packed: i64,
        with_date: bool,
        with_time: bool,
    ) {
        if packed < 0 {
            out.push(b'-');
        }
        let packed = packed.unsigned_abs();
        let (whole, micros) = (packed >> 24, packed & 0xff_ffff);
        let (days, seconds) = (whole >> 17, whole & 0x1_ffff);
        if with_date {
            let months = days >> 5;
            write_ymd(out, months / 13, months % 13, days & 31);
        }
        if with_date && with_time {
            out.push(b' ');
        }
        if with_time {
            let hour = if with_date {
                seconds >> 12
            } else {
                whole >> 12 & 0x3ff
            };
            write_hms(out, hour, seconds >> 6 & 63, seconds & 63);
            out.push(b'.');
            write_padded(out, micros, 6);
        }
        debug_assert!(digit_count(micros) <= 8);
    }
}
