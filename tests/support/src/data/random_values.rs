//! Seeded generation of random SQL literals for every column type. Tests print the seed so that
//! failures can be replayed.

use crate::data::sql_literal;
use crate::test_env::Kind;

/// A splitmix64 generator, which gives the same sequence on every platform.
pub struct Random(pub u64);

impl Random {
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a random number below `n`.
    pub fn below(&mut self, n: u64) -> u64 {
        self.next_u64() % n.max(1)
    }

    fn between(&mut self, low: i128, high: i128) -> i128 {
        let wide = (u128::from(self.next_u64()) << 64) | u128::from(self.next_u64());
        low + (wide % ((high - low) as u128 + 1)) as i128
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    fn digits(&mut self, n: u64) -> String {
        (0..n)
            .map(|_| char::from(b'0' + self.below(10) as u8))
            .collect()
    }
}

/// The kind and range of values to generate for a column.
#[derive(Clone, Copy, Debug)]
pub enum ValueGenerator {
    /// An integer in the inclusive range, biased toward small values and the bounds.
    Int(i128, i128),
    /// A decimal with up to `whole` integer digits and `scale` fractional digits.
    Decimal {
        whole: u64,
        scale: u64,
        unsigned: bool,
    },
    Float32,
    Float64,
    /// Text of at most this many characters, from various scripts and without NUL.
    Text(u64),
    /// Latin-1 text of at most this many characters.
    Latin(u64),
    Bytes {
        min: u64,
        max: u64,
    },
    /// A date in the years 1 to 9999.
    Date,
    /// A timestamp with this many fractional digits.
    Moment(u32),
    /// A timestamp between 1970 and 2038, with this many fractional digits.
    Instant(u32),
    /// A time below `hours` hours with `fraction` fractional digits, possibly negative if `signed`.
    Time {
        hours: u64,
        fraction: u32,
        signed: bool,
    },
    Json,
    Uuid,
    Inet4,
    Inet6,
    /// A bit string of exactly this width.
    Bits(u64),
    /// One of the given literals.
    One(&'static [&'static str]),
}

const WORDS: &[&str] = &[
    "a", "Z", "0", " ", "é", "ß", "ñ", "中", "表", "ソ", "😀", "🐦", "\\", "'", "\"", "`", "%",
    "_", "\t", "\n", "\r", ";", "--", "/*", "\u{1a}", "\u{7f}", "\u{301}", "\u{200d}", "\u{feff}",
    "\u{fffd}", "שלום", "NULL", "\\N", "\\.", ",", "{", "}", "$1", "?", ":p", "true", "\u{8}",
    "\u{1}",
];

const LATIN: &[&str] = &[
    "a", "Z", "é", "ß", "ÿ", "¤", "\\", "'", "\"", " ", "€", "£", "þ", "0",
];

impl ValueGenerator {
    /// Returns a random value as a SQL literal for `kind`.
    pub fn literal(self, kind: Kind, random: &mut Random) -> String {
        match self {
            ValueGenerator::Int(low, high) => int(random, low, high).to_string(),
            ValueGenerator::Decimal {
                whole,
                scale,
                unsigned,
            } => decimal(random, whole, scale, unsigned),
            ValueGenerator::Float32 => float32(random),
            ValueGenerator::Float64 => float64(random),
            ValueGenerator::Text(max) => sql_literal::text(kind, &random_text(random, WORDS, max)),
            ValueGenerator::Latin(max) => sql_literal::text(kind, &latin_text(random, max)),
            ValueGenerator::Bytes { min, max } => {
                let length = min + random.below(max - min + 1);
                let special = [0, 0, 0x5c, 0x27, 0x22, 0x0a, 0x1a, 0xff];
                let bytes: Vec<u8> = (0..length)
                    .map(|_| match random.below(3) {
                        0 => random.pick(&special),
                        _ => random.next_u64() as u8,
                    })
                    .collect();
                sql_literal::bytes(kind, &bytes)
            }
            ValueGenerator::Date => format!("'{}'", date(random, 1, 9999)),
            ValueGenerator::Moment(digits) => timestamp_literal(random, 1, 9998, digits),
            ValueGenerator::Instant(digits) => timestamp_literal(random, 1971, 2037, digits),
            ValueGenerator::Time {
                hours,
                fraction,
                signed,
            } => time(random, hours, fraction, signed),
            ValueGenerator::Json => sql_literal::text(kind, &json(random, 3)),
            ValueGenerator::Uuid => format!("'{}'", uuid(random)),
            ValueGenerator::Inet4 => {
                let [a, b, c, d, ..] = random.next_u64().to_be_bytes();
                format!("'{a}.{b}.{c}.{d}'")
            }
            ValueGenerator::Inet6 => {
                let part = |random: &mut Random| u128::from(random.next_u64());
                let address = (part(random) << 64) | part(random);
                let address = address >> (random.below(8) * 16);
                format!("'{}'", std::net::Ipv6Addr::from(address))
            }
            ValueGenerator::Bits(width) => {
                let bits: String = (0..width)
                    .map(|_| if random.below(2) == 1 { '1' } else { '0' })
                    .collect();
                format!("b'{bits}'")
            }
            ValueGenerator::One(choices) => random.pick(choices).to_owned(),
        }
    }
}

fn int(random: &mut Random, low: i128, high: i128) -> i128 {
    match random.below(4) {
        0 if low <= 0 && high >= 0 => random.between(low.max(-100), high.min(100)),
        1 => high - random.between(0, 3),
        2 => low + random.between(0, 3),
        _ => random.between(low, high),
    }
}

fn decimal(random: &mut Random, whole: u64, scale: u64, unsigned: bool) -> String {
    let sign = if !unsigned && random.below(2) == 0 {
        "-"
    } else {
        ""
    };
    let n = random.below(whole + 1);
    let before = if n == 0 {
        "0".to_owned()
    } else {
        random.digits(n)
    };
    match random.below(scale + 1) {
        0 => format!("{sign}{before}"),
        n => format!("{sign}{before}.{}", random.digits(n)),
    }
}

/// Returns any finite double except -0, for which MariaDB has no literal. Most values are of
/// moderate size.
fn float64(random: &mut Random) -> String {
    loop {
        let value = match random.below(3) {
            0 => f64::from_bits(random.next_u64()),
            1 => random.next_u64() as i64 as f64 / 1000.0,
            _ => random.below(1000) as f64 / 8.0,
        };
        if value.is_finite() && !(value == 0.0 && value.is_sign_negative()) {
            return format!("{value:e}");
        }
    }
}

/// Returns a normal float, because servers parse the literals of other values differently.
fn float32(random: &mut Random) -> String {
    loop {
        let value = match random.below(2) {
            0 => f32::from_bits(random.next_u64() as u32),
            _ => random.next_u64() as i32 as f32 / 1000.0,
        };
        if value.is_normal() {
            return format!("{value:e}");
        }
    }
}

fn random_text(random: &mut Random, words: &[&str], max: u64) -> String {
    let mut text = String::new();
    for _ in 0..random.below(max + 1) {
        let word = random.pick(words);
        if (text.chars().count() + word.chars().count()) as u64 <= max {
            text.push_str(word);
        }
    }
    text
}

/// Returns text whose latin1 bytes are not multibyte UTF-8, for which a job needs a source encoding.
fn latin_text(random: &mut Random, max: u64) -> String {
    let mut text = random_text(random, LATIN, max);
    for lead in ['é', 'ß'] {
        for continuation in ['¤', '€', '£'] {
            text = text.replace(&format!("{lead}{continuation}"), &format!("{lead}þ"));
        }
    }
    text
}

fn date(random: &mut Random, from: u64, to: u64) -> String {
    let year = from + random.below(to - from + 1);
    let (month, day) = (1 + random.below(12), 1 + random.below(28));
    format!("{year:04}-{month:02}-{day:02}")
}

fn time_of_day(random: &mut Random, hours: u64, digits: u32) -> String {
    let (h, m, s) = (random.below(hours), random.below(60), random.below(60));
    match digits {
        0 => format!("{h:02}:{m:02}:{s:02}"),
        n => format!("{h:02}:{m:02}:{s:02}.{}", random.digits(u64::from(n))),
    }
}

fn timestamp_literal(random: &mut Random, from: u64, to: u64, digits: u32) -> String {
    format!(
        "'{} {}'",
        date(random, from, to),
        time_of_day(random, 24, digits)
    )
}

fn time(random: &mut Random, hours: u64, digits: u32, signed: bool) -> String {
    let sign = if signed && random.below(2) == 0 {
        "-"
    } else {
        ""
    };
    format!("'{sign}{}'", time_of_day(random, hours, digits))
}

/// Returns a version 4 UUID, because MariaDB accepts only standard UUIDs.
fn uuid(random: &mut Random) -> String {
    let hex = format!("{:016x}{:016x}", random.next_u64(), random.next_u64());
    let (a, b, c, d, e) = (
        &hex[..8],
        &hex[8..12],
        &hex[13..16],
        &hex[17..20],
        &hex[20..],
    );
    format!("{a}-{b}-4{c}-8{d}-{e}")
}

fn json(random: &mut Random, depth: u32) -> String {
    let string = |random: &mut Random| {
        let text = random_text(random, WORDS, 6);
        serde_json::to_string(&text).expect("a string")
    };
    match random.below(if depth == 0 { 4 } else { 6 }) {
        0 => "null".to_owned(),
        1 => random
            .pick(&["true", "false", "0", "-1", "1.5", "12345678901"])
            .to_owned(),
        2 | 3 => string(random),
        4 => {
            let n = random.below(4);
            let items: Vec<String> = (0..n).map(|_| json(random, depth - 1)).collect();
            format!("[{}]", items.join(", "))
        }
        _ => {
            let n = random.below(4);
            let items: Vec<String> = (0..n)
                .map(|i| format!("\"k{i}\": {}", json(random, depth - 1)))
                .collect();
            format!("{{{}}}", items.join(", "))
        }
    }
}
