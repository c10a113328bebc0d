//! What this worker asks on behalf of all workers of a job: how busy its databases are, how far replicas
//! are behind, whoever else may say no. Keeps the newest answers for the next report; what they mean
//! is decided by the leader.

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

/// An answer older than this is none.
const STALE: Duration = Duration::from_secs(4);

/// All jobs this worker watches for.
pub struct Watching {
    asks: Asks,
    jobs: Mutex<BTreeMap<JobId, Watched>>,
    news: Arc<Notify>,
}

/// What is dropped asks no more.
struct Watched {
    watch: Watch,
    answers: Arc<Answers>,
    _asking: JoinSet<()>,
}

/// The newest answers, and when they came.
#[derive(Default)]
pub struct Answers {
    said: Mutex<BTreeMap<Subject, (Answer, Instant)>>,
    probe: Mutex<Option<(Probe, Instant)>>,
    /// The server at which reads are timed now.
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

    /// The same server's other name.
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

    /// Returns once there is an answer that a job waits for: the first look at its source.
    pub async fn news(&self) {
        self.news.notified().await;
    }

    /// Takes the whole set: what isn't in it is asked no more, what is another one is asked anew.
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
