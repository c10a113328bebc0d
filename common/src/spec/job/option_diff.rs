//! Compares two specifications of a job and determines which options may change after planning. The
//! plan fixes the source, target, table selection and partitioning.

use std::fmt;

use super::{Endpoint, FollowMode, JobPurpose, JobSpec};
use crate::engine::url_encoding::equal_ignoring_tls;

/// The key under which changes to throttling settings and windows are reported. Only the leader
/// uses these settings.
pub const THROTTLE_KEY: &str = "throttle";

/// An option that differs between two specifications of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OptionChange {
    /// The option's key in a job file.
    pub key: &'static str,
    /// The option's command-line flag; empty if it has none.
    pub flag: &'static str,
    /// Whether the option may still change after the job is planned.
    pub at_any_time: bool,
}

impl fmt::Display for OptionChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.flag {
            "" => f.write_str(self.key),
            flag => write!(f, "{} ({flag})", self.key),
        }
    }
}

/// An option's key, its flag, and whether its value differs.
type OptionComparison = (&'static str, &'static str, bool);

/// Returns all options that differ between two specifications.
pub fn diff_specs(before: &JobSpec, after: &JobSpec) -> Vec<OptionChange> {
    let change = |at_any_time: bool| {
        move |(key, flag, _): OptionComparison| OptionChange {
            key,
            flag,
            at_any_time,
        }
    };
    let differs = |(.., differs): &OptionComparison| *differs;
    let fixed = compare_fixed_options(before, after)
        .into_iter()
        .filter(differs);
    let free = compare_mutable_options(before, after)
        .into_iter()
        .filter(differs);
    fixed
        .map(change(false))
        .chain(free.map(change(true)))
        .collect()
}

fn compare_fixed_options(one: &JobSpec, two: &JobSpec) -> [OptionComparison; 18] {
    let sizes = |spec: &JobSpec| {
        (
            spec.partition_bytes,
            spec.bucket_bytes,
            spec.split_bytes_min,
        )
    };
    let follow = if [one.follow, two.follow].contains(&FollowMode::Off) {
        "--no-replay"
    } else {
        "--follow"
    };
    [
        ("name", "", one.name != two.name),
        ("purpose", "", one.purpose != two.purpose),
        (
            "source.url",
            "",
            !equal_ignoring_tls(&one.source.url, &two.source.url),
        ),
        (
            "target.url",
            "",
            !equal_ignoring_tls(&one.target.url, &two.target.url),
        ),
        (
            "target.mode",
            "--target-mode",
            one.target_mode != two.target_mode,
        ),
        ("tables.include", "--table", one.include != two.include),
        ("tables.exclude", "--exclude", one.exclude != two.exclude),
        ("follow.mode", follow, one.follow != two.follow),
        (
            "snapshot.always",
            "--snapshot",
            one.snapshot.always != two.snapshot.always,
        ),
        ("follow.from", "--from", one.from != two.from),
        ("chain", "--since, --keep-log", one.chain != two.chain),
        ("chunk", "--partition-size", sizes(one) != sizes(two)),
        ("casts", "--cast", one.casts != two.casts),
        (
            "schema_map",
            "--map-schema",
            one.schema_map != two.schema_map,
        ),
        (
            "large_objects",
            "--large-objects",
            one.large_objects != two.large_objects,
        ),
        (
            "follow.set_replica_identity",
            "--set-replica-identity",
            one.set_replica_identity != two.set_replica_identity,
        ),
        ("table", "", one.rules != two.rules),
        ("reload", "", one.reload != two.reload),
    ]
}

fn compare_mutable_options(one: &JobSpec, two: &JobSpec) -> [OptionComparison; 15] {
    let tls = |one: &Endpoint, two: &Endpoint| {
        one.url != two.url && equal_ignoring_tls(&one.url, &two.url)
    };
    let changing = one.allow_changing_source != two.allow_changing_source;
    [
        ("source.url", "", tls(&one.source, &two.source)),
        ("target.url", "", tls(&one.target, &two.target)),
        ("grants", "--grants", one.grants != two.grants),
        (
            "source.password",
            "",
            one.source.password != two.source.password,
        ),
        (
            "target.password",
            "",
            one.target.password != two.target.password,
        ),
        (
            "target.overwrite_active",
            "--overwrite-active-target",
            one.overwrite_active_target != two.overwrite_active_target,
        ),
        (
            "snapshot.lock",
            "--snapshot-lock",
            one.snapshot.lock != two.snapshot.lock,
        ),
        ("verify", "--verify", one.verify != two.verify),
        ("allow_changing_source", "--allow-changing-source", changing),
        ("follow.drift", "--drift", one.drift != two.drift),
        ("follow.dropped", "--dropped", one.dropped != two.dropped),
        ("accept", "--accept", one.accept != two.accept),
        ("cutover", "", one.cutover != two.cutover),
        (
            "parallel",
            "--max-source-connections, --max-target-connections",
            one.parallel != two.parallel,
        ),
        (THROTTLE_KEY, "--set", one.throttle != two.throttle),
    ]
}

/// Returns whether both jobs are migrations from the same source to the same target.
pub fn is_same_migration(before: &JobSpec, after: &JobSpec) -> bool {
    before.purpose == JobPurpose::Migrate
        && after.purpose == JobPurpose::Migrate
        && equal_ignoring_tls(&before.source.url, &after.source.url)
        && equal_ignoring_tls(&before.target.url, &after.target.url)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::job::{DriftMode, SecretRef};

    #[test]
    fn changes_are_reported_by_key_and_flag() {
        let before = JobSpec::new("j", Endpoint::new("sqlite:a"), Endpoint::new("sqlite:b"));
        assert_eq!(diff_specs(&before, &before), []);
        let mut after = before.clone();
        after.drift = DriftMode::Apply;
        after.source.password = Some(SecretRef::Env("X".to_owned()));
        after.partition_bytes *= 2;
        let found = diff_specs(&before, &after);
        let names: Vec<_> = { found.iter() }
            .map(|change| (change.to_string(), change.at_any_time))
            .collect();
        assert_eq!(
            names,
            [
                ("chunk (--partition-size)".to_owned(), false),
                ("source.password".to_owned(), true),
                ("follow.drift (--drift)".to_owned(), true)
            ]
        );
    }

    /// Changes each option in turn and expects exactly one difference.
    #[test]
    fn every_option_is_compared() {
        let before = JobSpec::new("j", Endpoint::new("sqlite:a"), Endpoint::new("sqlite:b"));
        let text = serde_json::json!({
            "cutover": {"max_lag_ms": 1}, "grants": true,
            "name": "k", "source": Endpoint::new("sqlite:c"),
            "target": Endpoint::new("sqlite:d"), "include": ["x"],
            "exclude": ["x"], "target_mode": "append", "verify": "none",
            "allow_changing_source": true, "partition_bytes": 1, "bucket_bytes": 1,
            "split_bytes_min": 1, "parallel": {"max_source_connections": 3}, "set_replica_identity": true,
            "accept": [{"loss": "zero-date", "column": "*"}], "casts": [{"from": "a", "to": "b"}],
            "schema_map": [["a", "b"]], "large_objects": true, "follow": "live", "drift": "apply",
            "dropped": "drop", "overwrite_active_target": true,
            "snapshot": {"lock": true},
            "from": "1", "chain": "begins", "throttle": {"governor": false}
        });
        let all = text.as_object().expect("a map");
        for (key, value) in all {
            let mut changed = serde_json::to_value(&before).expect("JSON");
            changed[key] = value.clone();
            let after: JobSpec = serde_json::from_value(changed).expect("a job");
            assert_eq!(diff_specs(&before, &after).len(), 1, "{key}");
        }
    }
}
