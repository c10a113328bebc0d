//! Validates a job's throttling settings and reports all problems together.

use super::{CHECKS_MAX, MonitoredSide, Replica, ThrottleSettings, is_file_database};
use crate::schema::Engine;
use crate::spec::endpoint::Endpoint;
use crate::spec::job::{JobSpec, SpecProblem};

impl Replica {
    /// Returns the reason why this replica's lag cannot be measured, if there is one.
    fn problem(&self, spec: &JobSpec) -> Option<String> {
        match self {
            Replica::At(endpoint) => is_file_database(&endpoint.url).then(|| {
                "is a database file, not a replica server: specify the replica's URL".to_owned()
            }),
            Replica::Listed { end, .. } => {
                let engine = endpoint_for(spec, *end).engine().map(Engine::facts);
                let title = engine.map_or("an archive", |facts| facts.title);
                let lists = engine.is_some_and(|facts| facts.lists_lags);
                let what = format!(
                    "{title} does not report the lag of its replicas: specify the \
                         replica's URL instead of its name"
                );
                (!lists).then_some(what)
            }
        }
    }
}

impl ThrottleSettings {
    /// Returns all errors in these throttling settings for the job `spec`.
    pub fn problems(&self, spec: &JobSpec) -> Vec<SpecProblem> {
        let mut problems = Vec::new();
        let mut add = |path: String, message: &str| {
            let message = message.to_owned();
            problems.push(SpecProblem { path, message });
        };
        for (kind, loads) in [
            ("max_load", &self.max_load),
            ("critical_load", &self.critical_load),
        ] {
            for (side, name, _) in loads.all() {
                if is_file_database(&endpoint_for(spec, side).url) {
                    let path = format!("throttle.{kind}.{side}.{name}");
                    add(
                        path,
                        "load limits are not supported for a file-based database, which has \
                         no load metrics",
                    );
                }
            }
        }
        for (side, name, critical) in self.critical_load.all() {
            if self
                .max_load
                .of(side)
                .get(name)
                .is_some_and(|max| *max > critical)
            {
                let path = format!("throttle.critical_load.{side}.{name}");
                add(
                    path,
                    "is below max_load: the job would pause before it slows down",
                );
            }
        }
        for (no, replica) in (1..).zip(&self.replicas) {
            if let Some(wrong) = replica.problem(spec) {
                add(format!("throttle.replicas[{no}]"), &wrong);
            }
        }
        match (self.max_replica_lag_ms, self.replicas.is_empty()) {
            (Some(_), true) => {
                let path = "throttle.max_replica_lag".to_owned();
                add(path, "requires `replicas`, the list of replicas to monitor");
            }
            (None, false) => {
                let path = "throttle.replicas".to_owned();
                add(
                    path,
                    "requires `max_replica_lag`, the maximum lag allowed for these replicas",
                );
            }
            _ => {}
        }
        if self.subjects().len() > CHECKS_MAX {
            add(
                "throttle".to_owned(),
                "has more than 32 load metrics, replicas and checks; remove some",
            );
        }
        problems
    }
}

/// Returns the job's source or target endpoint.
fn endpoint_for(spec: &JobSpec, end: MonitoredSide) -> &Endpoint {
    match end {
        MonitoredSide::Source => &spec.source,
        MonitoredSide::Target => &spec.target,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::throttle::{LoadLimits, MetricValue};

    fn spec(source: &str) -> JobSpec {
        JobSpec::new("j", Endpoint::new(source), Endpoint::new("mysql://u@h/b"))
    }

    #[test]
    fn contradictory_limits_are_reported() {
        let mut throttle = ThrottleSettings::default();
        assert_eq!(throttle.problems(&spec("mysql://u@h/a")), []);
        let level = |text: &str| text.parse::<MetricValue>().expect("a number");
        throttle
            .max_load
            .source
            .insert("Threads_running".to_owned(), level("60"));
        throttle
            .critical_load
            .source
            .insert("Threads_running".to_owned(), level("50"));
        throttle.max_replica_lag_ms = Some(1);
        let paths = |throttle: &ThrottleSettings, source: &str| -> Vec<String> {
            let problems = throttle.problems(&spec(source)).into_iter();
            problems.map(|problem| problem.path).collect()
        };
        let critical = "throttle.critical_load.source.Threads_running";
        assert_eq!(
            paths(&throttle, "mysql://u@h/a"),
            [critical, "throttle.max_replica_lag"]
        );
        assert_eq!(paths(&throttle, "sqlite:a").len(), 4);
        // A server that does not report replica lag, and a replica that is a file.
        let (end, name) = (MonitoredSide::Source, "r1".to_owned());
        throttle.critical_load = LoadLimits::default();
        throttle.replicas = vec![Replica::Listed { end, name }];
        assert_eq!(paths(&throttle, "mysql://u@h/a"), ["throttle.replicas[1]"]);
        assert!(paths(&throttle, "postgres://u@h/a").is_empty());
        let (url, password) = ("sqlite:b".to_owned(), None);
        throttle
            .replicas
            .push(Replica::At(Endpoint { url, password }));
        assert_eq!(
            paths(&throttle, "postgres://u@h/a"),
            ["throttle.replicas[2]"]
        );
    }
}
