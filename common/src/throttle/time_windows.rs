//! Weekly time windows in which a job is rate-limited or paused.
//!
//! Windows use the wall-clock time of their time zone. At a daylight saving change, a skipped hour
//! belongs to no window, and a repeated hour belongs to its window twice.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use serde::{Deserialize, Serialize};

use super::RateLimit;
use crate::base::id::Millis;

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
const WEEK_MS: u64 = 7 * 24 * 3_600_000;

/// A set of weekdays, stored as a bit mask with Monday in bit 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TimeOfDay(u16);

impl TimeOfDay {
    pub(crate) const MIDNIGHT: TimeOfDay = TimeOfDay(0);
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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

impl fmt::Display for TimeWindow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}-{} {}", self.days, self.from, self.to, self.tz)
    }
}

/// Looks up a time zone in the database bundled with the binary.
fn find_time_zone(name: &str) -> Option<TimeZone> {
    TimeZoneDatabase::bundled().get(name).ok()
}

pub fn is_time_zone(name: &str) -> bool {
    find_time_zone(name).is_some()
}

/// The limits that time windows impose at one instant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WindowLimits<'a> {
    pub rate: RateLimit,
    /// The window that imposes the rate limit.
    pub by: Option<&'a TimeWindow>,
    pub paused: Option<&'a TimeWindow>,
}

/// A job's time windows with their resolved time zones.
pub struct WeeklySchedule<'a>(Vec<(&'a TimeWindow, TimeZone)>);

impl<'a> WeeklySchedule<'a> {
    /// Resolves the windows' time zones. Skips unknown zones, which job validation has already
    /// rejected.
    pub fn of(windows: &'a [TimeWindow]) -> WeeklySchedule<'a> {
        let zoned = windows
            .iter()
            .map(|window| Some((window, find_time_zone(&window.tz)?)));
        WeeklySchedule(zoned.flatten().collect())
    }

    pub fn at(&self, now: Millis) -> WindowLimits<'a> {
        let mut allowed = WindowLimits::default();
        let open =
            { self.0.iter() }.filter(|(window, zone)| window.contains(local_time(zone, now)));
        for (window, _) in open {
            let window: &'a TimeWindow = window;
            if window.pause {
                allowed.paused = allowed.paused.or(Some(window));
            }
            let rate = allowed.rate.and(window.max_rate);
            if rate != allowed.rate {
                (allowed.rate, allowed.by) = (rate, Some(window));
            }
        }
        allowed
    }

    /// Returns, in order, the instants in the next week at which a window may start or end.
    /// Includes daylight saving transitions and both occurrences of a repeated time.
    pub fn edges(&self, now: Millis) -> Vec<Millis> {
        let mut edges = Vec::new();
        for (window, zone) in &self.0 {
            let mut day = Some(local_time(zone, now).date());
            for _ in 0..8 {
                let Some(date) = day else { break };
                for clock in [window.from, window.to] {
                    edges.extend(resolve_local_time(zone, date, clock));
                }
                day = date.tomorrow().ok();
            }
            let changes = zone.following(to_timestamp(now));
            let changes = changes.filter_map(|change| to_millis(change.timestamp()));
            edges.extend(changes.take_while(|at| at.since(now) < WEEK_MS));
        }
        edges.retain(|at| *at > now);
        edges.sort_unstable();
        edges.dedup();
        edges
    }
}

fn to_timestamp(at: Millis) -> Timestamp {
    let ms = i64::try_from(at.0).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX)
}

fn to_millis(at: Timestamp) -> Option<Millis> {
    u64::try_from(at.as_millisecond()).ok().map(Millis)
}

fn local_time(zone: &TimeZone, now: Millis) -> DateTime {
    zone.to_datetime(to_timestamp(now))
}

/// Returns the instants that a local date and time can denote in a time zone. They differ only at a
/// daylight saving change.
fn resolve_local_time(
    zone: &TimeZone,
    date: Date,
    clock: TimeOfDay,
) -> impl Iterator<Item = Millis> {
    let date = match clock {
        TimeOfDay::END => date.tomorrow().unwrap_or(date),
        _ => date,
    };
    let (hour, minute) = (clock.0 / 60 % 24, clock.0 % 60);
    let time = zone.to_ambiguous_timestamp(date.at(hour as i8, minute as i8, 0, 0));
    let moments = [time.earlier().ok(), time.later().ok()];
    moments.into_iter().flatten().filter_map(to_millis)
}

impl TimeWindow {
    fn contains(&self, now: DateTime) -> bool {
        let clock = TimeOfDay(now.hour() as u16 * 60 + now.minute() as u16);
        let day = now.weekday().to_monday_zero_offset() as usize;
        if self.from < self.to {
            return self.days.contains(day) && (self.from..self.to).contains(&clock);
        }
        let started_today = self.days.contains(day) && clock >= self.from;
        started_today || (self.days.contains(day + 6) && clock < self.to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(days: &str, from: &str, to: &str, tz: &str) -> TimeWindow {
        TimeWindow {
            days: days.parse().expect("days"),
            from: from.parse().expect("a time"),
            to: to.parse().expect("a time"),
            tz: tz.to_owned(),
            max_rate: RateLimit::default(),
            pause: true,
        }
    }

    /// Returns true if the window pauses the job at the given Unix time in seconds.
    fn is_paused(window: &TimeWindow, seconds: u64) -> bool {
        let windows = [window.clone()];
        WeeklySchedule::of(&windows)
            .at(Millis(seconds * 1_000))
            .paused
            .is_some()
    }

    #[test]
    fn weekdays_and_times_round_trip() {
        for text in ["mon-fri", "sat-sun", "mon,wed,fri-sun", "mon-sun"] {
            assert_eq!(text.parse::<Weekdays>().expect("days").to_string(), text);
        }
        assert_eq!(
            "Friday - monday"
                .parse::<Weekdays>()
                .expect("days")
                .to_string(),
            "mon,fri-sun"
        );
        for text in ["", "m", "mon-", "noday", "mon fri"] {
            assert!(text.parse::<Weekdays>().is_err(), "{text:?}");
        }
        assert_eq!(
            "8:05".parse::<TimeOfDay>().expect("a time").to_string(),
            "08:05"
        );
        assert_eq!("24:00".parse::<TimeOfDay>(), Ok(TimeOfDay::END));
        for text in ["", "8", "25:00", "24:01", "10:60", "1:2:3", "+1:00"] {
            assert!(text.parse::<TimeOfDay>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn overnight_window_belongs_to_its_start_day() {
        let night = window("fri", "22:00", "06:00", "UTC");
        // Friday 2026-12-18.
        let friday = 1_797_552_000;
        let hour = 3_600;
        assert!(!is_paused(&night, friday + 5 * hour));
        assert!(is_paused(&night, friday + 22 * hour));
        assert!(is_paused(&night, friday + 29 * hour));
        assert!(!is_paused(&night, friday + 30 * hour));
        assert!(!is_paused(&night, friday + 46 * hour));
    }

    #[test]
    fn windows_use_wall_clock_time_across_dst_changes() {
        let early = window("sun", "02:00", "03:00", "Europe/Paris");
        // Sunday 2026-03-29, 01:00 UTC: local time jumps from 02:00 to 03:00.
        let spring = 1_774_746_000;
        for minute in -90..90_i64 {
            let at = (spring + minute * 60) as u64;
            assert!(!is_paused(&early, at), "{minute}");
        }
        // Sunday 2026-10-25, 01:00 UTC: local time goes back from 03:00 to 02:00.
        let autumn = 1_792_890_000;
        let open = (-90..90_i64).filter(|minute| is_paused(&early, (autumn + minute * 60) as u64));
        assert_eq!(open.collect::<Vec<_>>(), (-60..60).collect::<Vec<_>>());
    }

    /// Returns the times at which the window starts or ends, in minutes relative to the daylight
    /// saving change.
    fn boundary_minutes(window: &TimeWindow, change: u64) -> Vec<i64> {
        let windows = [window.clone()];
        let week = WeeklySchedule::of(&windows);
        let now = Millis((change - 12 * 3_600) * 1_000);
        let edges = week.edges(now).into_iter();
        let turns = edges.filter(|at| week.at(*at).paused != week.at(Millis(at.0 - 1)).paused);
        let minutes = turns.map(|at| (at.0 as i64 / 1_000 - change as i64) / 60);
        minutes.collect()
    }

    #[test]
    fn window_can_start_or_end_at_a_dst_change() {
        // 02:30 does not exist, so the window starts when clocks jump from 02:00 to 03:00.
        let early = window("sun", "02:30", "04:00", "Europe/Paris");
        assert_eq!(boundary_minutes(&early, 1_774_746_000), [0, 60]);
        // The period from 02:00 to 02:30 occurs twice, an hour apart.
        let late = window("sun", "01:30", "02:30", "Europe/Paris");
        assert_eq!(boundary_minutes(&late, 1_792_890_000), [-90, -30, 0, 30]);
    }

    #[test]
    fn edges_include_every_window_start_and_end() {
        let windows = [window("mon-fri", "08:00", "19:00", "America/New_York")];
        let week = WeeklySchedule::of(&windows);
        let now = Millis(1_797_552_000_000);
        let edges = week.edges(now);
        assert!(edges.len() == 14 && edges.is_sorted(), "{edges:?}");
        let changes = { edges.iter() }.filter(|at| {
            let before = Millis(at.0 - 1);
            week.at(**at).paused != week.at(before).paused
        });
        assert_eq!(changes.count(), 10);
    }
}
