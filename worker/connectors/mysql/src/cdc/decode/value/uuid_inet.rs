//! Formats MariaDB's `UUID`, `INET4` and `INET6` values as the server does. The input must be
//! padded to the type's full length.

use super::numeric::write_unsigned;

const HEX: &[u8; 16] = b"0123456789abcdef";

/// Appends a UUID as text. MariaDB stores the segments in reverse order so that UUIDs sort by time.
/// Since 10.11.5 this applies only to time-based UUIDs; `always` is for the older type
/// `uuid /* old */`, which reverses all.
pub(crate) fn write_uuid(out: &mut Vec<u8>, raw: &[u8], always: bool) {
    let swapped = always || (raw[6] & 0x80 != 0 && raw[8] > 0 && raw[8] < 0x60);
    let order: [usize; 16] = if swapped {
        [12, 13, 14, 15, 10, 11, 8, 9, 6, 7, 0, 1, 2, 3, 4, 5]
    } else {
        [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15]
    };
    for (index, from) in order.into_iter().enumerate() {
        if matches!(index, 4 | 6 | 8 | 10) {
            out.push(b'-');
        }
        out.push(HEX[usize::from(raw[from] >> 4)]);
        out.push(HEX[usize::from(raw[from] & 15)]);
    }
}

pub(crate) fn write_inet4(out: &mut Vec<u8>, raw: &[u8]) {
    for (index, byte) in raw.iter().enumerate() {
        if index > 0 {
            out.push(b'.');
        }
        write_unsigned(out, u64::from(*byte));
    }
}

/// Appends an IPv6 address as text. The first longest run of zero groups becomes `::`, even if it
/// is a single group.
pub(crate) fn write_inet6(out: &mut Vec<u8>, raw: &[u8]) {
    let mut words = [0_u16; 8];
    for (word, pair) in words.iter_mut().zip(raw.chunks_exact(2)) {
        *word = u16::from(pair[0]) << 8 | u16::from(pair[1]);
    }
    let (mut gap, mut length) = (8, 0);
    let mut at = 0;
    while at < 8 {
        let run = words[at..].iter().take_while(|word| **word == 0).count();
        if run > length {
            (gap, length) = (at, run);
        }
        at += run.max(1);
    }
    let holds_inet4 = gap == 0 && (length == 6 || (length == 5 && words[5] == 0xffff));
    let mut at = 0;
    while at < 8 {
        if at == gap {
            out.extend_from_slice(if at == 0 { b"::" } else { b":" });
            at += length;
        } else if at == 6 && holds_inet4 {
            return write_inet4(out, &raw[12..16]);
        } else {
            let mut started = false;
            for shift in [12, 8, 4, 0] {
                let digit = usize::from(words[at] >> shift & 15);
                started |= digit != 0 || shift == 0;
                if started {
                    out.push(HEX[digit]);
                }
            }
            if at < 7 {
                out.push(b':');
            }
            at += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_print_as_the_server_prints_them() {
        for text in [
            "::",
            "::1",
            "1::8",
            "::ffff:1.2.3.4",
            "1:0:3::",
            "fe80::1:0:0:2",
        ] {
            let address: std::net::Ipv6Addr = text.parse().expect("valid");
            let mut out = Vec::new();
            write_inet6(&mut out, &address.octets());
            assert_eq!(String::from_utf8_lossy(&out), text);
        }
    }
}
