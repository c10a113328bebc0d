//! Weekly time windows in which a job is rate-limited or paused.
//!
//! Windows use the wall-clock time of their time zone. At a daylight saving change, a skipped hour
//! belongs to no window, and a repeated hour belongs to its window twice.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::RateLimit;

const DAYS: [&str; 7] = [
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
    "sunday",
];
const MINUTES_PER_DAY: u16 = 24 * 60;

/// A set of weekdays, stored as a bit mask with Monday in bit 0.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Weekdays(u8);

impl Weekdays {
    pub const ALL: Weekdays = Weekdays(0b111_1111);

    fn contains(self, day: usize) -> bool {
        self.0 & (1 << (day % 7)) != 0
    }
}

impl FromStr for Weekdays {
    type Err = String;
    /// Parses lists and ranges of weekdays, such as `mon-fri`, `sat,sun` or `fri-mon`.
    fn from_str(text: &str) -> Result<Weekdays, String> {
        let day = |word: &str| {
            let word = word.trim().to_ascii_lowercase();
            let named = |name: &&str| word.len() >= 3 && name.starts_with(word.as_str());
            { DAYS.iter().position(named) }.ok_or_else(|| {
                format!(
                    "{word:?} is not a day of the week: use mon, tue, wed, thu, fri, sat or sun"
                )
            })
        };
        let mut days = 0;
        for part in text.split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let (mut at, last) = (day(first)?, day(last)?);
            days |= 1 << last;
            while at != last {
                days |= 1 << at;
                at = (at + 1) % 7;
            }
        }
        Ok(Weekdays(days))
    }
}

impl fmt::Display for Weekdays {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut runs: Vec<(usize, usize)> = Vec::new();
        for day in (0..7).filter(|day| self.contains(*day)) {
            match runs.last_mut() {
                Some((_, last)) if *last + 1 == day => *last = day,
                _ => runs.push((day, day)),
            }
        }
        for (at, (first, last)) in runs.iter().enumerate() {
            let comma = if at > 0 { "," } else { "" };
            write!(f, "{comma}{}", &DAYS[*first][..3])?;
            if last > first {
                write!(f, "-{}", &DAYS[*last][..3])?;
            }
        }
        Ok(())
    }
}

/// A time of day, in minutes since midnight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TimeOfDay(u16);

impl TimeOfDay {
    pub const MIDNIGHT: TimeOfDay = TimeOfDay(0);
    pub const END: TimeOfDay = TimeOfDay(MINUTES_PER_DAY);
}

impl FromStr for TimeOfDay {
    type Err = String;
    fn from_str(text: &str) -> Result<TimeOfDay, String> {
        let wrong = || format!("{text:?} is not a valid time of day; use HH:MM, such as \"08:30\"");
        let two = |part: &str| {
            let digits = (1..=2).contains(&part.len()) && part.bytes().all(|b| b.is_ascii_digit());
            part.parse::<u16>().ok().filter(|_| digits)
        };
        let (hour, minute) = text.trim().split_once(':').ok_or_else(wrong)?;
        // TOML time literals include seconds.
        let minute = minute.strip_suffix(":00").unwrap_or(minute);
        let (hour, minute) = (two(hour).ok_or_else(wrong)?, two(minute).ok_or_else(wrong)?);
        let clock = hour * 60 + minute;
        if minute < 60 && clock <= MINUTES_PER_DAY {
            Ok(TimeOfDay(clock))
        } else {
            Err(wrong())
        }
    }
}

impl fmt::Display for TimeOfDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02}:{:02}", self.0 / 60, self.0 % 60)
    }
}

macro_rules! as_text {
    ($($name:ident)*) => { $(
        impl TryFrom<String> for $name {
            type Error = String;
            fn try_from(text: String) -> Result<$name, String> {
                text.parse()
            }
        }
        impl From<$name> for String {
            fn from(value: $name) -> String {
                value.to_string()
            }
        }
    )* };
}
as_text!(Weekdays TimeOfDay);

/// A weekly recurring period during which a job is rate-limited or paused.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeWindow {
    /// Weekdays on which the window starts.
    pub days: Weekdays,
    pub from: TimeOfDay,
    /// End time. If it is not later than `from`, the window ends on the next day.
    pub to: TimeOfDay,
    /// IANA time zone name, such as `Europe/Paris`.
    pub tz: String,
    #[serde(default, skip_serializing_if = "RateLimit::is_free")]
    pub max_rate: RateLimit,
    #[serde(default)]
    pub pause: bool,
}
