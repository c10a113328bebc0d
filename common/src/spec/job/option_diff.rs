//! Compares two specifications of a job and determines which options may change after planning. The
//! plan fixes the databases, table selection and partitioning, but not the way to connect.

use std::fmt;

use super::{Endpoint, FollowMode, JobSpec};
use crate::engine::server_url::names_same_database;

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

impl OptionChange {
    /// Returns whether only the leader uses the option, so that a change need not interrupt work.
    pub fn is_leader_only(&self) -> bool {
        [
            THROTTLE_KEY,
            "stall_after",
            "max_outage",
            "notify",
            "follow.auto_resync",
        ]
        .contains(&self.key)
    }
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

/// Returns all options that differ between two specifications. Fields that the coordinator sets,
/// such as `source_failovers`, and the inputs of a run are not options.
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
        .chain(compare_conversions(before, after))
        .filter(differs);
    let free = compare_mutable_options(before, after)
        .into_iter()
        .filter(differs);
    fixed
        .map(change(false))
        .chain(free.map(change(true)))
        .collect()
}

fn compare_conversions(left: &JobSpec, right: &JobSpec) -> [OptionComparison; 6] {
    let zero_dates = |spec: &JobSpec| spec.infinite_zero_dates;
    [
        (
            "casts",
            "--cast",
            left.listed_casts().ne(right.listed_casts()),
        ),
        (
            "time_zone",
            "--time-zone",
            left.time_zone() != right.time_zone(),
        ),
        (
            "case_insensitive",
            "--case-insensitive",
            left.case_insensitive_type() != right.case_insensitive_type(),
        ),
        (
            "source_encoding",
            "--source-encoding",
            left.source_encoding != right.source_encoding,
        ),
        ("zero_dates", "", zero_dates(left) != zero_dates(right)),
        (
            "name_rule",
            "--name-rule",
            left.name_rule != right.name_rule,
        ),
    ]
}

fn compare_fixed_options(left: &JobSpec, right: &JobSpec) -> [OptionComparison; 18] {
    let sizes = |job: &JobSpec| (job.partition_bytes, job.bucket_bytes, job.split_bytes_min);
    let follow = if [left.follow, right.follow].contains(&FollowMode::Off) {
        "--no-replay"
    } else {
        "--follow"
    };
    [
        ("name", "", left.name != right.name),
        ("purpose", "", left.purpose != right.purpose),
        (
            "source.url",
            "",
            !names_same_database(&left.source.url, &right.source.url),
        ),
        (
            "target.url",
            "",
            !names_same_database(&left.target.url, &right.target.url),
        ),
        (
            "target.mode",
            "--target-mode",
            left.target_mode != right.target_mode,
        ),
        ("tables.include", "--table", left.include != right.include),
        ("tables.exclude", "--exclude", left.exclude != right.exclude),
        ("follow.mode", follow, left.follow != right.follow),
        (
            "snapshot.always",
            "--snapshot",
            left.snapshot.always != right.snapshot.always,
        ),
        ("follow.from", "--from", left.from != right.from),
        ("follow.adopt", "--resync", left.adopt != right.adopt),
        ("chain", "--since, --keep-log", left.chain != right.chain),
        ("chunk", "--partition-size", sizes(left) != sizes(right)),
        (
            "schema_map",
            "--map-schema",
            left.schema_map != right.schema_map,
        ),
        (
            "large_objects",
            "--large-objects",
            left.large_objects != right.large_objects,
        ),
        (
            "follow.set_replica_identity",
            "--set-replica-identity",
            left.set_replica_identity != right.set_replica_identity,
        ),
        (
            "follow.publication",
            "--publication",
            left.publication != right.publication,
        ),
        (
            changed_rules_key(left, right),
            "",
            left.rules != right.rules,
        ),
    ]
}

fn changed_rules_key(left: &JobSpec, right: &JobSpec) -> &'static str {
    let [old, new] =
        [left, right].map(|spec| spec.rules.first().filter(|rule| rule.is_shard_rule()));
    if old == new { "table" } else { "sharding" }
}

fn compare_mutable_options(left: &JobSpec, right: &JobSpec) -> [OptionComparison; 22] {
    let connection = |left: &Endpoint, right: &Endpoint| {
        left.url != right.url && names_same_database(&left.url, &right.url)
    };
    let changing = left.allow_changing_source != right.allow_changing_source;
    [
        ("source.url", "", connection(&left.source, &right.source)),
        ("target.url", "", connection(&left.target, &right.target)),
        ("grants", "--grants", left.grants != right.grants),
        (
            "source.password",
            "",
            left.source.password != right.source.password,
        ),
        (
            "target.password",
            "",
            left.target.password != right.target.password,
        ),
        (
            "target.overwrite_active",
            "--overwrite-active-target",
            left.overwrite_active_target != right.overwrite_active_target,
        ),
        (
            "snapshot.lock",
            "--snapshot-lock",
            left.snapshot.lock != right.snapshot.lock,
        ),
        (
            "start_scheduled_jobs",
            "--start-scheduled-jobs",
            left.start_scheduled_jobs != right.start_scheduled_jobs,
        ),
        ("verify", "--verify", left.verify != right.verify),
        ("allow_changing_source", "--allow-changing-source", changing),
        ("follow.drift", "--drift", left.drift != right.drift),
        ("follow.dropped", "--dropped", left.dropped != right.dropped),
        ("accept", "--accept", left.accept != right.accept),
        ("cutover", "", left.cutover != right.cutover),
        (
            "parallel",
            "--max-source-connections, --max-target-connections",
            left.parallel != right.parallel,
        ),
        (
            "stall_after",
            "",
            left.stall_after_ms != right.stall_after_ms,
        ),
        ("max_outage", "", left.max_outage_ms != right.max_outage_ms),
        ("follow.spool", "", left.spool != right.spool),
        (
            "follow.auto_resync",
            "--auto-resync",
            left.auto_resync != right.auto_resync,
        ),
        ("sequences", "", left.sequences != right.sequences),
        ("notify", "", left.notify != right.notify),
        (THROTTLE_KEY, "--set", left.throttle != right.throttle),
    ]
}

/// Returns whether both jobs are migrations between the same databases, at any addresses.
pub fn is_same_migration(before: &JobSpec, after: &JobSpec) -> bool {
    before.moves_rows()
        && after.moves_rows()
        && names_same_database(&before.source.url, &after.source.url)
        && names_same_database(&before.target.url, &after.target.url)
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
            "start_scheduled_jobs": true, "cutover": {"max_lag_ms": 1}, "grants": true,
            "name": "k", "source": Endpoint::new("sqlite:c"),
            "target": Endpoint::new("sqlite:d"), "include": ["x"],
            "exclude": ["x"], "target_mode": "append", "verify": "none",
            "allow_changing_source": true, "partition_bytes": 1, "bucket_bytes": 1,
            "split_bytes_min": 1, "parallel": {"max_source_connections": 3}, "set_replica_identity": true,
            "accept": [{"loss": "zero-date", "column": "*"}], "casts": [{"from": "a", "to": "b"}],
            "schema_map": [["a", "b"]], "large_objects": true, "follow": "live", "drift": "apply",
            "dropped": "drop", "overwrite_active_target": true,
            "snapshot": {"lock": true}, "stall_after_ms": 1, "max_outage_ms": 1, "spool": false,
            "notify": {"url": "http://chat.example", "events": []},
            "adopt": true, "auto_resync": true, "name_rule": "lower",
            "publication": "p", "from": "1", "chain": "begins", "throttle": {"governor": false}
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
