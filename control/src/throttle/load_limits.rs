//! Compares load metrics, replica lag and external checks with the configured limits, to decide
//! whether a job must slow down or pause, and describes why.

use std::collections::BTreeMap;

use common::base::id::Millis;
use common::throttle::{Kind, ThrottleReason, ThrottleRecord};
use common::throttle::{MetricValue, ThrottleSettings, format_duration_ms};
use common::throttle::{PollResult, ThrottleCheck};

/// A metric or check, polled every second, counts as unavailable after this long without a result.
const UNAVAILABLE_AFTER_MS: u64 = 5_000;
/// Minimum interval between independent readings. Metrics are polled once per second but reported
/// more often, so a report that arrives sooner may repeat the same reading.
const RECHECK_MIN_MS: u64 = 1_250;
/// The last reading of an unavailable metric or check stays in effect for this long. After that, a
/// paused job resumes at reduced speed.
const READING_EXPIRY_MS: u64 = 60_000;

/// The latest reading of one metric or check.
#[derive(Clone, Debug)]
struct LoadReading {
    /// The latest successful result, or `None` if there has been none.
    result: Option<PollResult>,
    /// Time of the latest result, or the time at which polling began if there is none.
    updated_at: Millis,
    /// The error of the latest poll, if that poll failed.
    error: Option<String>,
    /// Time since which the value has been at or above its critical limit.
    critical_since: Option<Millis>,
}

/// The latest readings of all metrics and checks of a job.
#[derive(Clone, Debug, Default)]
pub(super) struct LoadReadings(BTreeMap<ThrottleCheck, LoadReading>);

/// The result of comparing a job's load readings with its limits.
#[derive(Clone, Debug, Default)]
pub(super) struct LoadAssessment {
    /// The highest ratio of any metric to its limit, in thousandths.
    pub strain: u64,
    /// Kind and description of the metric with the highest ratio to its limit.
    pub highest: Option<(Kind, String)>,
    /// Conditions that require the job to pause.
    pub waits: Vec<(Kind, String)>,
    /// Description of an unavailable metric or check, because of which the job must run slowly.
    pub unknown: Option<String>,
    /// The measurements behind `highest` and `waits`.
    pub measurements: BTreeMap<Kind, Vec<(ThrottleCheck, PollResult)>>,
}

impl LoadReadings {
    /// Restores readings from the throttle reasons that the previous leader recorded in the Raft
    /// log.
    pub(crate) fn go_on(
        &mut self,
        now: Millis,
        settings: &ThrottleSettings,
        known: &ThrottleRecord,
    ) {
        for subject in settings.subjects() {
            let found = { known.reasons.iter() }.find_map(|reason| {
                let result = recorded_answer(reason, &subject)?;
                let critical = reason.reason == Kind::CriticalLoad;
                // The previous leader already rechecked the critical load.
                Some((result, critical.then_some(Millis(0))))
            });
            if let Some((result, critical)) = found {
                let reading = LoadReading {
                    result: Some(result),
                    updated_at: now,
                    error: None,
                    critical_since: critical,
                };
                self.0.insert(subject, reading);
            }
        }
    }

    pub(super) fn hear(&mut self, now: Millis, answers: &[(ThrottleCheck, PollResult)]) {
        for (subject, answer) in answers {
            let reading = self.0.entry(subject.clone()).or_insert(LoadReading {
                result: None,
                updated_at: now,
                error: None,
                critical_since: None,
            });
            match answer {
                PollResult::None(why) => reading.error = Some(why.clone()),
                result => {
                    reading.result = Some(result.clone());
                    reading.updated_at = now;
                    reading.error = None;
                }
            }
        }
    }

    /// Compares the readings with the limits in `settings`, and discards readings that are no
    /// longer configured.
    pub(crate) fn press(&mut self, now: Millis, settings: &ThrottleSettings) -> LoadAssessment {
        let subjects = settings.subjects();
        self.0.retain(|subject, _| subjects.contains(subject));
        let mut pressure = LoadAssessment::default();
        for subject in subjects {
            let figure = self.0.entry(subject.clone()).or_insert(LoadReading {
                result: None,
                updated_at: now,
                error: None,
                critical_since: None,
            });
            let silent = now.since(figure.updated_at);
            if silent >= UNAVAILABLE_AFTER_MS {
                let why = figure
                    .error
                    .as_deref()
                    .unwrap_or("no worker has reported a result");
                let what =
                    format!("{subject} is unavailable ({why}), so the job runs at reduced speed");
                pressure.unknown.get_or_insert(what);
            }
            if silent < READING_EXPIRY_MS {
                pressure.add_reading(&subject, figure, settings);
            }
        }
        pressure
    }
}

/// The measurement of `subject` that an earlier leader recorded in `reason`.
fn recorded_answer(reason: &ThrottleReason, subject: &ThrottleCheck) -> Option<PollResult> {
    let mut measurements = reason.measurements.iter();
    let (_, answer) = measurements.find(|(measured, _)| measured == subject)?;
    Some(answer.clone())
}

impl LoadAssessment {
    fn add_reading(
        &mut self,
        subject: &ThrottleCheck,
        reading: &mut LoadReading,
        settings: &ThrottleSettings,
    ) {
        let Some(answer) = &reading.result else {
            return;
        };
        let measurement = || (subject.clone(), answer.clone());
        match (answer, subject) {
            (PollResult::Level(level), ThrottleCheck::Load { end, name }) => {
                if let Some(max) = settings.max_load.of(*end).get(name) {
                    let what = format!("{subject} is {level} (limit {max})");
                    self.keep_highest(Kind::MaxLoad, level.of(*max), what, measurement());
                }
                let critical = settings.critical_load.of(*end).get(name);
                let Some(critical) = critical.filter(|critical| *level >= **critical) else {
                    reading.critical_since = None;
                    return;
                };
                let since = *reading.critical_since.get_or_insert(reading.updated_at);
                // Pause only if a later reading confirms the load, so that a single spike is
                // ignored.
                if reading.updated_at.since(since) >= settings.recheck_ms.max(RECHECK_MIN_MS) {
                    let what = format!("{subject} is {level} (critical limit {critical})");
                    self.pause(Kind::CriticalLoad, what, measurement());
                }
            }
            (PollResult::Level(lag), ThrottleCheck::Lag { .. }) => {
                // The lag is in thousandths of a second, that is, in milliseconds.
                let max = settings.max_replica_lag_ms.unwrap_or(u64::MAX);
                let what = format!(
                    "{subject} is {lag} s behind (limit {})",
                    format_duration_ms(max)
                );
                self.keep_highest(
                    Kind::ReplicaLag,
                    lag.of(MetricValue(max)),
                    what,
                    measurement(),
                );
            }
            (PollResult::No(reason), _) => {
                let what = format!("{subject} requests a pause ({reason})");
                self.pause(Kind::Check, what, measurement());
            }
            _ => {}
        }
    }

    fn pause(&mut self, kind: Kind, what: String, measurement: (ThrottleCheck, PollResult)) {
        self.waits.push((kind, what));
        self.measurements.entry(kind).or_default().push(measurement);
    }

    fn keep_highest(
        &mut self,
        kind: Kind,
        strain: u64,
        what: String,
        measurement: (ThrottleCheck, PollResult),
    ) {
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
    use common::throttle::MonitoredSide;

    fn source_metric(name: &str) -> ThrottleCheck {
        ThrottleCheck::Load {
            end: MonitoredSide::Source,
            name: name.to_owned(),
        }
    }

    fn metric_result(level: u64) -> PollResult {
        PollResult::Level(MetricValue(level * 1_000))
    }

    fn settings() -> ThrottleSettings {
        let mut settings = ThrottleSettings::default();
        let running = || "Threads_running".to_owned();
        settings
            .max_load
            .source
            .insert(running(), MetricValue(60_000));
        settings
            .critical_load
            .source
            .insert(running(), MetricValue(200_000));
        settings
    }

    #[test]
    fn reason_includes_value_and_limit() {
        let mut figures = LoadReadings::default();
        figures.hear(
            Millis(1_000),
            &[(source_metric("Threads_running"), metric_result(61))],
        );
        let pressure = figures.press(Millis(1_100), &settings());
        assert_eq!(pressure.strain, 1_016);
        let what = "source: Threads_running is 61 (limit 60)".to_owned();
        assert_eq!(pressure.highest, Some((Kind::MaxLoad, what)));
        assert!(pressure.waits.is_empty() && pressure.unknown.is_none());
    }

    #[test]
    fn a_new_leader_restores_the_measurements() {
        let measured = vec![(source_metric("Threads_running"), metric_result(61))];

        let reason = ThrottleReason {
            reason: Kind::MaxLoad,
            what: String::new(),
            since_ms: Millis(0),
            pauses: false,
            measurements: measured.clone(),
        };
        let known = ThrottleRecord {
            reasons: vec![reason],
            noted_at: Millis(0),
        };
        let mut figures = LoadReadings::default();
        figures.go_on(Millis(1), &settings(), &known);
        let pressure = figures.press(Millis(2), &settings());
        assert_eq!(pressure.measurements[&Kind::MaxLoad], measured);
    }

    #[test]
    fn single_spike_is_not_critical() {
        let mut figures = LoadReadings::default();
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
            figures.hear(
                now,
                &[(source_metric("Threads_running"), metric_result(running))],
            );
            waits.push(!figures.press(now, &settings()).waits.is_empty());
        }
        assert_eq!(waits, [false, false, false, false, false, true, false]);
        // Repeated reports of the same reading do not count as a recheck.
        let (mut figures, mut settings) = (LoadReadings::default(), settings());
        settings.recheck_ms = 100;
        let waits = [1_000, 1_250, 2_000, 2_250].map(|ms| {
            figures.hear(
                Millis(ms),
                &[(source_metric("Threads_running"), metric_result(300))],
            );
            !figures.press(Millis(ms), &settings).waits.is_empty()
        });
        assert_eq!(waits, [false, false, false, true]);
    }

    #[test]
    fn unavailable_check_slows_the_job_and_its_pause_expires() {
        let settings = ThrottleSettings {
            http: Some("http://127.0.0.1:1/ok".to_owned()),
            ..ThrottleSettings::default()
        };
        let mut figures = LoadReadings::default();
        figures.hear(
            Millis(0),
            &[(ThrottleCheck::Http, PollResult::No("503".to_owned()))],
        );
        let refused = || PollResult::None("refused".to_owned());
        let at = |figures: &mut LoadReadings, second: u64| {
            let now = Millis(second * 1_000);
            figures.hear(now, &[(ThrottleCheck::Http, refused())]);
            let pressure = figures.press(now, &settings);
            (pressure.waits.len(), pressure.unknown.is_some())
        };
        assert_eq!(at(&mut figures, 1), (1, false));
        assert_eq!(at(&mut figures, 30), (1, true));
        assert_eq!(at(&mut figures, 61), (0, true));
    }
}
