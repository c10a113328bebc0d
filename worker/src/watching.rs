//! Monitors throttling inputs on behalf of all workers of a job: database load, replica lag, and
//! external HTTP or command checks.
//!
//! The latest measurements are kept for the next report. The leader decides how to throttle.

mod ask;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::id::JobId;
use common::throttle::{Answer, Probe, Seen, Subject, Watch};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::Asks;
use crate::meter::locked;
use crate::secret::Secrets;

/// Age after which a measurement is treated as unavailable.
const STALE: Duration = Duration::from_secs(4);

/// Measures throttling inputs for the jobs that the leader assigned to this worker.
pub struct Watching {
    asks: Asks,
    jobs: Mutex<BTreeMap<JobId, Watched>>,
    news: Arc<Notify>,
}

/// The polling tasks and measurements of one job. Dropping it stops the polling.
struct Watched {
    watch: Watch,
    answers: Arc<Answers>,
    _asking: JoinSet<()>,
}

/// The latest measurements for one job, with their timestamps.
#[derive(Default)]
pub struct Answers {
    said: Mutex<BTreeMap<Subject, (Answer, Instant)>>,
    probe: Mutex<Option<(Probe, Instant)>>,
    /// The address of the server whose read latency is being measured.
    timed: Mutex<Option<String>>,
    also: Mutex<Option<String>>,
    news: Arc<Notify>,
}

impl Answers {
    pub fn say(&self, subject: &Subject, answer: Answer) {
        locked(&self.said).insert(subject.clone(), (answer, Instant::now()));
    }

    pub fn probed(&self, probe: Probe) {
        let before = locked(&self.probe).replace((probe, Instant::now()));
        if before.is_none() {
            self.news.notify_one();
        }
    }

    pub fn times(&self, server: Option<&str>) {
        *locked(&self.timed) = server.map(str::to_owned);
    }

    /// Records a second address of the source server, under which the job uses it as the target.
    pub fn is_also(&self, server: Option<String>) {
        *locked(&self.also) = server;
    }
}

impl Watching {
    pub fn new(asks: Asks) -> Watching {
        Watching {
            asks,
            jobs: Mutex::default(),
            news: Arc::default(),
        }
    }

    /// Waits for the first latency measurement of a job's source, which the job needs before it
    /// proceeds.
    pub async fn news(&self) {
        self.news.notified().await;
    }

    /// Replaces the set of monitored jobs. Polling stops for jobs that are not listed and restarts
    /// for jobs whose settings changed.
    pub fn take(&self, watches: Vec<Watch>, secrets: &Secrets) {
        let mut jobs = locked(&self.jobs);
        jobs.retain(|job, watched| {
            watches
                .iter()
                .any(|watch| watch.job == *job && *watch == watched.watch)
        });
        for watch in watches {
            jobs.entry(watch.job).or_insert_with(|| {
                let answers = Arc::new(Answers {
                    news: Arc::clone(&self.news),
                    ..Answers::default()
                });
                let asking = ask::begin(&watch, self.asks, secrets, &answers);
                Watched {
                    watch,
                    answers,
                    _asking: asking,
                }
            });
        }
    }

    pub fn seen(&self) -> Vec<Seen> {
        let jobs = locked(&self.jobs);
        let seen = jobs.iter().map(|(job, watched)| {
            let said = locked(&watched.answers.said);
            let answers = said.iter().map(|(subject, (answer, at))| {
                let answer = if at.elapsed() < STALE {
                    answer.clone()
                } else {
                    Answer::None("no response for several seconds".to_owned())
                };
                (subject.clone(), answer)
            });
            let probe = *locked(&watched.answers.probe);
            let probe = probe.filter(|(_, at)| at.elapsed() < STALE);
            Seen {
                job: *job,
                answers: answers.collect(),
                probe: probe.map(|(probe, _)| probe),
                timed: locked(&watched.answers.timed).clone(),
                also: locked(&watched.answers.also).clone(),
            }
        });
        seen.collect()
    }
}
