//! Summarizes randomized runs: outcomes by engine pair and job mode, and the time spent in each
//! stage.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::run::RunOutcome;
use super::script::RunScript;

#[derive(Default)]
pub struct RunSummary {
    /// The number of runs by run label, then by outcome.
    counts: BTreeMap<String, BTreeMap<String, u64>>,
    pub failures: Vec<String>,
}

/// The time spent in each stage, summed over all runs of this process, which may overlap.
static STAGE_DURATIONS: Mutex<BTreeMap<&str, Duration>> = Mutex::new(BTreeMap::new());

/// Awaits `work` and adds its duration to the total for the named stage.
pub async fn timed<T>(part: &'static str, work: impl Future<Output = T>) -> T {
    let started = Instant::now();
    let done = work.await;
    let mut spent = STAGE_DURATIONS.lock().expect("the mutex is not poisoned");
    *spent.entry(part).or_default() += started.elapsed();
    done
}

impl RunSummary {
    pub fn add(&mut self, script: &RunScript, verdict: Option<RunOutcome>) {
        let (seed, pair) = (script.seed, script.label());
        let what = match verdict {
            None => "off".to_owned(),
            Some(RunOutcome::Unsure) => "unsure".to_owned(),
            Some(RunOutcome::Equal(stops)) if stops.is_empty() => "equal".to_owned(),
            Some(RunOutcome::Equal(stops)) => stops.join(", "),
            Some(RunOutcome::Wrong(what, details)) => {
                let first: String = details.lines().take(3).collect::<Vec<_>>().join(" / ");
                let first: String = first.chars().take(300).collect();
                let line = format!("SEED={seed} {pair}: {what}: {first}");
                println!("{line}");
                self.failures.push(line);
                format!("WRONG {what}")
            }
        };
        let counts = self.counts.entry(pair).or_default();
        *counts.entry(what).or_default() += 1;
    }

    pub fn count(&self) -> u64 {
        self.counts.values().flat_map(BTreeMap::values).sum()
    }

    pub fn print(&self) {
        for (pair, counts) in &self.counts {
            println!("{pair:30} {counts:?}");
        }
        let spent = STAGE_DURATIONS.lock().expect("the mutex is not poisoned");
        let spent = spent
            .iter()
            .map(|(part, spent)| format!("{part} {} s", spent.as_secs()));
        println!("time of all runs: {}", spent.collect::<Vec<_>>().join(", "));
    }
}
