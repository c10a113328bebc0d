//! Compares load metrics, replica lag and external checks with the configured limits, to decide
//! whether a job must slow down or pause, and describes why.

use std::collections::BTreeMap;

use super::note::{Kind, Reason, Throttled};
use super::word::{Answer, Subject};
use super::{Level, Throttle, time};
use crate::id::Millis;
use crate::legacy;

/// A metric or check, polled every second, counts as unavailable after this long without a result.
const SILENT_MS: u64 = 5_000;
/// Minimum interval between independent readings. Metrics are polled once per second but reported
/// more often, so a report that arrives sooner may repeat the same reading.
const LOOK_MS: u64 = 1_250;
/// The last reading of an unavailable metric or check stays in effect for this long. After that, a
/// paused job resumes at reduced speed.
const HELD_MS: u64 = 60_000;

/// The latest reading of one metric or check.
#[derive(Clone, Debug)]
struct Figure {
    /// The latest successful result, or `None` if there has been none.
    said: Option<Answer>,
    /// Time of the latest result, or the time at which polling began if there is none.
    at: Millis,
    /// The error of the latest poll, if that poll failed.
    why: Option<String>,
    /// Time since which the value has been at or above its critical limit.
    critical: Option<Millis>,
}

/// The latest readings of all metrics and checks of a job.
#[derive(Clone, Debug, Default)]
pub struct Figures(BTreeMap<Subject, Figure>);

/// The result of comparing a job's load readings with its limits.
#[derive(Clone, Debug, Default)]
pub struct Pressure {
    /// The highest ratio of any metric to its limit, in thousandths.
    pub strain: u64,
    /// Kind and description of the metric with the highest ratio to its limit.
    pub highest: Option<(Kind, String)>,
    /// Conditions that require the job to pause.
    pub waits: Vec<(Kind, String)>,
    /// Description of an unavailable metric or check, because of which the job must run slowly.
    pub unknown: Option<String>,
    /// The measurements behind `highest` and `waits`.
    pub measurements: BTreeMap<Kind, Vec<(Subject, Answer)>>,
}

impl Figures {
    /// Restores readings from the throttle reasons that the previous leader recorded in the Raft
    /// log.
    pub fn go_on(&mut self, now: Millis, settings: &Throttle, known: &Throttled) {
        for subject in settings.subjects() {
            let found = { known.reasons.iter() }.find_map(|reason| {
                let said = recorded_answer(reason, &subject)?;
                let critical = reason.reason == Kind::CriticalLoad;
                // The previous leader already rechecked the critical load.
                Some((said, critical.then_some(Millis(0))))
            });
            if let Some((said, critical)) = found {
                let figure = Figure {
                    said: Some(said),
                    at: now,
                    why: None,
                    critical,
                };
                self.0.insert(subject, figure);
            }
        }
    }

    pub fn hear(&mut self, now: Millis, answers: &[(Subject, Answer)]) {
        for (subject, answer) in answers {
            let figure = self.0.entry(subject.clone()).or_insert(Figure {
                said: None,
                at: now,
                why: None,
                critical: None,
            });
            match answer {
                Answer::None(why) => figure.why = Some(why.clone()),
                said => {
                    figure.said = Some(said.clone());
                    figure.at = now;
                    figure.why = None;
                }
            }
        }
    }

    /// Compares the readings with the limits in `settings`, and discards readings that are no
    /// longer configured.
    pub fn press(&mut self, now: Millis, settings: &Throttle) -> Pressure {
        let subjects = settings.subjects();
        self.0.retain(|subject, _| subjects.contains(subject));
        let mut pressure = Pressure::default();
        for subject in subjects {
            let figure = self.0.entry(subject.clone()).or_insert(Figure {
                said: None,
                at: now,
                why: None,
                critical: None,
            });
            let silent = now.since(figure.at);
            if silent >= SILENT_MS {
                let why = figure
                    .why
                    .as_deref()
                    .unwrap_or("no worker has reported a result");
                let what = format!("{subject} is unavailable ({why}), so the job runs at reduced speed");
                pressure.unknown.get_or_insert(what);
            }
            if silent < HELD_MS {
                pressure.add(&subject, figure, settings);
            }
        }
        pressure
    }
}

/// The measurement of `subject` that an earlier leader recorded in `reason`.
fn recorded_answer(reason: &Reason, subject: &Subject) -> Option<Answer> {
    if !reason.measurements.is_empty() {
        let found = reason
            .measurements
            .iter()
            .find(|(measured, _)| measured == subject);
        return found.map(|(_, answer)| answer.clone());
    }
    let level = |name: &str| legacy::throttle_level(&reason.what, name).map(Answer::Level);
    let refusal = |key: &str| {
        legacy::throttle_names(&reason.what, key)
            .then(|| Answer::No("last known result".to_owned()))
    };
    match (reason.reason, subject) {
        (Kind::CriticalLoad | Kind::MaxLoad, Subject::Load { end, name }) => {
            level(&format!("{end}: {name}"))
        }
        (Kind::ReplicaLag, Subject::Lag { replica }) => level(replica),
        (Kind::Check, Subject::Http) => refusal("throttle.http"),
        (Kind::Check, Subject::Command) => refusal("throttle.command"),
        _ => None,
    }
}

impl Pressure {
    fn add(&mut self, subject: &Subject, figure: &mut Figure, settings: &Throttle) {
        let Some(answer) = &figure.said else {
            return;
        };
        let measurement = || (subject.clone(), answer.clone());
        match (answer, subject) {
            (Answer::Level(level), Subject::Load { end, name }) => {
                if let Some(most) = settings.max_load.of(*end).get(name) {
                    let what = format!("{subject} is {level} (limit {most})");
                    self.strain(Kind::MaxLoad, level.of(*most), what, measurement());
                }
                let critical = settings.critical_load.of(*end).get(name);
                let Some(critical) = critical.filter(|critical| *level >= **critical) else {
                    figure.critical = None;
                    return;
                };
                let since = *figure.critical.get_or_insert(figure.at);
                // Pause only if a later reading confirms the load, so that a single spike is
                // ignored.
                if figure.at.since(since) >= settings.recheck_ms.max(LOOK_MS) {
                    let what = format!("{subject} is {level} (critical limit {critical})");
                    self.pause(Kind::CriticalLoad, what, measurement());
                }
            }
            (Answer::Level(lag), Subject::Lag { .. }) => {
                // The lag is in thousandths of a second, that is, in milliseconds.
                let most = settings.max_replica_lag_ms.unwrap_or(u64::MAX);
                let what = format!("{subject} is {lag} s behind (limit {})", time(most));
                self.strain(Kind::ReplicaLag, lag.of(Level(most)), what, measurement());
            }
            (Answer::No(said), _) => {
                let what = format!("{subject} requests a pause ({said})");
                self.pause(Kind::Check, what, measurement());
            }
            _ => {}
        }
    }

    fn pause(&mut self, kind: Kind, what: String, measurement: (Subject, Answer)) {
        self.waits.push((kind, what));
        self.measurements.entry(kind).or_default().push(measurement);
    }

    fn strain(&mut self, kind: Kind, strain: u64, what: String, measurement: (Subject, Answer)) {
        if self.highest.is_none() || strain > self.strain {
            self.strain = strain;
            self.highest = Some((kind, what));
            self.measurements.insert(kind, vec![measurement]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::throttle::End;

    fn load(name: &str) -> Subject {
        Subject::Load {
            end: End::Source,
            name: name.to_owned(),
        }
    }

    fn level(level: u64) -> Answer {
        Answer::Level(Level(level * 1_000))
    }

    fn settings() -> Throttle {
        let mut settings = Throttle::default();
        let running = || "Threads_running".to_owned();
        settings.max_load.source.insert(running(), Level(60_000));
        settings
            .critical_load
            .source
            .insert(running(), Level(200_000));
        settings
    }

    #[test]
    fn the_reason_has_its_figures() {
        let mut figures = Figures::default();
        figures.hear(Millis(1_000), &[(load("Threads_running"), level(61))]);
        let pressure = figures.press(Millis(1_100), &settings());
        assert_eq!(pressure.strain, 1_016);
        let what = "source: Threads_running 61 of 60".to_owned();
        assert_eq!(pressure.highest, Some((Kind::MaxLoad, what)));
        assert!(pressure.waits.is_empty() && pressure.unknown.is_none());
    }

    #[test]
    fn a_new_leader_restores_typed_and_legacy_measurements() {
        let measured = vec![(load("Threads_running"), level(61))];
        for (what, measurements) in [
            ("", measured.clone()),
            ("source: Threads_running 61 of 60", Vec::new()),
        ] {
            let reason = Reason {
                reason: Kind::MaxLoad,
                what: what.to_owned(),
                since_ms: Millis(0),
                pauses: false,
                measurements,
            };
            let known = Throttled {
                reasons: vec![reason],
                noted_at: Millis(0),
            };
            let mut figures = Figures::default();
            figures.go_on(Millis(1), &settings(), &known);
            let pressure = figures.press(Millis(2), &settings());
            assert_eq!(pressure.measurements[&Kind::MaxLoad], measured);
        }
    }

    #[test]
    fn one_spike_isn_t_critical() {
        let mut figures = Figures::default();
        let mut waits = Vec::new();
        for (second, running) in [
            (1, 300),
            (2, 10),
            (3, 300),
            (4, 300),
            (5, 300),
            (6, 300),
            (7, 9),
        ] {
            let now = Millis(second * 1_000);
            figures.hear(now, &[(load("Threads_running"), level(running))]);
            waits.push(!figures.press(now, &settings()).waits.is_empty());
        }
        assert_eq!(waits, [false, false, false, false, false, true, false]);
        // Repeated reports of the same reading do not count as a recheck.
        let (mut figures, mut settings) = (Figures::default(), settings());
        settings.recheck_ms = 100;
        let waits = [1_000, 1_250, 2_000, 2_250].map(|ms| {
            figures.hear(Millis(ms), &[(load("Threads_running"), level(300))]);
            !figures.press(Millis(ms), &settings).waits.is_empty()
        });
        assert_eq!(waits, [false, false, false, true]);
    }

    #[test]
    fn who_doesn_t_answer_keeps_a_job_slow_and_not_for_ever() {
        let settings = Throttle {
            http: Some("http://127.0.0.1:1/ok".to_owned()),
            ..Throttle::default()
        };
        let mut figures = Figures::default();
        figures.hear(Millis(0), &[(Subject::Http, Answer::No("503".to_owned()))]);
        let refused = || Answer::None("refused".to_owned());
        let at = |figures: &mut Figures, second: u64| {
            let now = Millis(second * 1_000);
            figures.hear(now, &[(Subject::Http, refused())]);
            let pressure = figures.press(now, &settings);
            (pressure.waits.len(), pressure.unknown.is_some())
        };
        assert_eq!(at(&mut figures, 1), (1, false));
        assert_eq!(at(&mut figures, 30), (1, true));
        assert_eq!(at(&mut figures, 61), (0, true));
    }
}
