//! The recent throughput and lag of each job, for charts and estimates.
//!
//! Every coordinator samples the leader and keeps its own history in memory, so a leader change
//! leaves only a gap.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use common::base::id::{JobId, Millis};
use control::state::{Intent, Phase};
use control::status::progress::RateMeter;
use serde::{Deserialize, Serialize};

use super::queries::{JobSummary, Sample, Samples};

pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// 15 minutes of samples.
const RECENT_POINTS_MAX: usize = 450;
const SAMPLES_PER_DAY_POINT: usize = 60;
/// 24 hours of combined samples.
const DAY_POINTS_MAX: usize = 720;
/// Number of jobs, ended ones included, above which the oldest ended job's history is dropped.
const JOBS_MAX: usize = 64;
/// Number of recent samples from which the trend of the lag is taken.
const TREND_POINTS: usize = 15;

/// The period that a chart covers.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(super) enum Range {
    #[default]
    #[serde(rename = "15m")]
    Recent,
    #[serde(rename = "24h")]
    Day,
}

/// The measurements at one time. `None` is unknown or does not apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(super) struct Point {
    pub at_ms: Millis,
    pub rows_per_second: Option<f64>,
    pub changes_per_second: Option<f64>,
    pub lag_ms: Option<u64>,
}

/// What the recent samples predict.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Forecast {
    pub rows_per_second: Option<f64>,
    /// The shortest and longest time until the copy, index build, comparison or catch-up ends.
    pub eta_ms: Option<(u64, u64)>,
}

#[derive(Debug, Default)]
pub(super) struct History {
    jobs: BTreeMap<JobId, JobHistory>,
    /// The jobs of the latest sample.
    active: Vec<JobId>,
}

#[derive(Debug, Default)]
struct JobHistory {
    /// The phase and intent whose rate `meter` measures.
    measured: Option<(Phase, Intent)>,
    meter: RateMeter,
    recent: VecDeque<Point>,
    day: VecDeque<Point>,
    /// Number of recent points that no point of `day` covers yet.
    uncombined: usize,
}

impl History {
    pub(super) fn record(&mut self, samples: &Samples) {
        self.active = samples.jobs.iter().map(|sample| sample.id).collect();
        for sample in &samples.jobs {
            let job = self.jobs.entry(sample.id).or_default();
            job.record(samples.at, sample);
        }
        let oldest_ended = self.jobs.keys().find(|id| !self.active.contains(id));
        if let Some(id) = oldest_ended.copied().filter(|_| self.jobs.len() > JOBS_MAX) {
            self.jobs.remove(&id);
        }
    }

    /// Records that the leader could not be sampled.
    pub(crate) fn record_gap(&mut self) {
        let jobs = self.jobs.iter_mut();
        for (_, job) in jobs.filter(|(id, _)| self.active.contains(id)) {
            let last = job.recent.back().map_or(Millis(0), |point| point.at_ms);
            job.push(Point {
                at_ms: last.plus(1),
                ..Point::default()
            });
        }
    }

    pub(super) fn points(&self, id: JobId, range: Range) -> Vec<Point> {
        let Some(job) = self.jobs.get(&id) else {
            return Vec::new();
        };
        match range {
            Range::Recent => job.recent.iter().copied().collect(),
            Range::Day => job.day.iter().copied().chain(job.combined()).collect(),
        }
    }

    /// Returns the total rates and the highest lag of the members of a group.
    pub(crate) fn group_points(&self, members: &[JobId], range: Range) -> Vec<Point> {
        let add = |a: Option<f64>, b: Option<f64>| a.into_iter().chain(b).reduce(|a, b| a + b);
        let mut points = Vec::from_iter(members.iter().flat_map(|id| self.points(*id, range)));
        points.sort_by_key(|point| point.at_ms);
        points.dedup_by(|point, total| {
            if point.at_ms == total.at_ms {
                total.rows_per_second = add(total.rows_per_second, point.rows_per_second);
                total.changes_per_second = add(total.changes_per_second, point.changes_per_second);
                total.lag_ms = total.lag_ms.max(point.lag_ms);
            }
            point.at_ms == total.at_ms
        });
        points
    }

    pub(crate) fn forecast(&self, summary: &JobSummary) -> Forecast {
        let JobSummary {
            status, progress, ..
        } = summary;
        let is_current = |job: &&JobHistory| job.measured == Some((status.phase, Intent::Run));
        let job = self.jobs.get(&status.id).filter(is_current);
        let Some(job) = job.filter(|_| status.intent == Intent::Run) else {
            return Forecast::default();
        };
        let remaining = progress.rows_estimated - progress.rows;
        let is_behind = summary
            .replication
            .as_ref()
            .is_some_and(|stream| !stream.in_sync);
        let eta_ms = if status.stalled.is_some() {
            None
        } else if let Some(step) = summary.current_step() {
            step.eta_ms.map(|ms| (ms, ms))
        } else if progress.percent < 100 && remaining > 0 {
            let band = job.meter.eta(status, remaining, progress.row_bytes);
            band.map(|(low, high)| (low.as_millis() as u64, high.as_millis() as u64))
        } else {
            job.catch_up_ms().filter(|_| is_behind).map(|ms| (ms, ms))
        };
        Forecast {
            rows_per_second: job.meter.rate().filter(|_| progress.percent < 100),
            eta_ms,
        }
    }
}

impl JobHistory {
    fn record(&mut self, at: Millis, sample: &Sample) {
        let measured = Some((sample.phase, sample.intent));
        let last = self.recent.back().map(|point| point.at_ms);
        // A new leader's clock may be behind that of the old one.
        if last.is_some_and(|last| at <= last) {
            return;
        }
        if std::mem::replace(&mut self.measured, measured) != measured {
            self.meter = RateMeter::default();
        }
        if let Some(rows) = sample.rows {
            self.meter.record(Duration::from_millis(at.0), rows);
        }
        self.push(Point {
            at_ms: at,
            rows_per_second: self.meter.rate(),
            changes_per_second: sample.changes_per_second,
            lag_ms: sample.lag_ms,
        });
    }

    fn push(&mut self, point: Point) {
        push_bounded(&mut self.recent, point, RECENT_POINTS_MAX);
        self.uncombined += 1;
        if let Some(point) =
            { self.combined() }.filter(|_| self.uncombined == SAMPLES_PER_DAY_POINT)
        {
            push_bounded(&mut self.day, point, DAY_POINTS_MAX);
            self.uncombined = 0;
        }
    }

    /// Combines the points that `day` lacks: the mean rates and the highest lag.
    fn combined(&self) -> Option<Point> {
        let points = || self.recent.iter().rev().take(self.uncombined);
        let mean = |field: fn(&Point) -> Option<f64>| {
            let known: Vec<f64> = points().filter_map(field).collect();
            (!known.is_empty()).then(|| known.iter().sum::<f64>() / known.len() as f64)
        };
        Some(Point {
            at_ms: points().next()?.at_ms,
            rows_per_second: mean(|point| point.rows_per_second),
            changes_per_second: mean(|point| point.changes_per_second),
            lag_ms: points().filter_map(|point| point.lag_ms).max(),
        })
    }

    /// Returns the time until the lag reaches zero, if it is shrinking.
    fn catch_up_ms(&self) -> Option<u64> {
        let points = self.recent.iter().rev().take(TREND_POINTS);
        let mut lags = points.map_while(|point| Some((point.at_ms, point.lag_ms?)));
        let (now, lag) = lags.next()?;
        // A lag that shrank earlier says nothing once it grows again.
        let (then, earlier_lag) = lags.take_while(|(_, earlier)| *earlier >= lag).last()?;
        let gained = earlier_lag - lag;
        lag.saturating_mul(now.since(then)).checked_div(gained)
    }
}

fn push_bounded(points: &mut VecDeque<Point>, point: Point, max: usize) {
    if points.len() == max {
        points.pop_front();
    }
    points.push_back(point);
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: JobId = JobId(1);

    fn record(history: &mut History, id: JobId, second: u64, lag_ms: u64) {
        history.record(&Samples {
            at: Millis(second * 1_000),
            jobs: vec![Sample {
                id,
                phase: Phase::Copying,
                intent: Intent::Run,
                rows: Some(second * 100),
                changes_per_second: None,
                lag_ms: Some(lag_ms),
            }],
        });
    }

    #[test]
    fn days_of_samples_stay_bounded_and_keep_a_spike() {
        let mut history = History::default();
        for second in (2..200_000).step_by(2) {
            let lag_ms = if second == 150_000 { 9_000 } else { 5 };
            record(&mut history, JOB, second, lag_ms);
        }
        assert_eq!(history.points(JOB, Range::Recent).len(), RECENT_POINTS_MAX);
        let day = history.points(JOB, Range::Day);
        assert_eq!(day.len(), DAY_POINTS_MAX + 1);
        assert_eq!(
            day.iter().filter_map(|point| point.lag_ms).max(),
            Some(9_000)
        );
        assert_eq!(day[0].rows_per_second, Some(100.0));
        for id in 2..500 {
            record(&mut history, JobId(id), 1, 0);
        }
        assert_eq!(history.jobs.len(), JOBS_MAX);
    }

    #[test]
    fn a_leader_change_leaves_a_gap_and_time_never_goes_back() {
        let mut history = History::default();
        record(&mut history, JOB, 10, 5);
        history.record_gap();
        record(&mut history, JOB, 8, 6);
        record(&mut history, JOB, 12, 7);
        let points = history.points(JOB, Range::Recent);
        let lags = Vec::from_iter(points.iter().map(|point| point.lag_ms));
        assert_eq!(lags, [Some(5), None, Some(7)]);
    }

    #[test]
    fn only_a_shrinking_lag_has_a_catch_up_time() {
        let mut history = History::default();
        record(&mut history, JOB, 10, 60_000);
        record(&mut history, JOB, 20, 40_000);
        assert_eq!(history.jobs[&JOB].catch_up_ms(), Some(20_000));
        record(&mut history, JOB, 30, 45_000);
        assert_eq!(history.jobs[&JOB].catch_up_ms(), None);
    }
}
