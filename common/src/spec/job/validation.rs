//! Validates a job's options: rejects conflicting and internal ones, and limits the patterns and
//! windows that cost the coordinator time for every table or tick.

use super::{DroppedTablePolicy, FollowMode, JobPurpose, JobSpec, SpecProblem, TargetMode};
use crate::base::glob_pattern::{PATTERN_BYTES_MAX, Pattern, is_literal};
use crate::row::conversion::encoding::parse_encodings;
use crate::spec::cast::Cast;

/// Maximum number of patterns in a job, including plain names.
const PATTERNS_MAX: usize = 100_000;
/// Maximum number of patterns with wildcards. Each is compiled, and all must fit in the pattern
/// cache.
const WILDCARD_PATTERNS_MAX: usize = 1_000;
/// Maximum number of throttling windows, which the leader compares pairwise. One per hour of the
/// week would be 168.
const WINDOWS_MAX: usize = 256;

impl JobSpec {
    /// The refusal of a name rule within one engine.
    pub(crate) const NAME_RULE_NEEDS_TWO_ENGINES: &'static str = "works only between different \
        engines, because within one engine and in a backup, views, triggers and routines keep their \
        SQL; remove --name-rule (`name_rule` in the job file)";

    /// Returns the conversion options that are invalid, each with its key.
    pub(super) fn conversion_problems(&self) -> Vec<(&'static str, String)> {
        let mut columns = self.rules.iter().flat_map(|rule| &rule.columns);
        let stated = columns
            .clone()
            .filter_map(|rule| Some(("table", rule.encoding.as_ref()?)));
        let stated = stated.chain(
            self.source_encoding
                .iter()
                .map(|names| ("source_encoding", names)),
        );
        let mut problems = Vec::from_iter(
            stated.filter_map(|(key, names)| Some((key, parse_encodings(names).err()?))),
        );
        let own = columns
            .clone()
            .filter_map(|rule| Some(("table", rule.cast.as_ref()?)));
        let mut has_clause = false;
        let casts = self.casts.iter();
        for (key, text) in own.chain(casts.map(|cast| ("casts", &cast.to))) {
            match Cast::parse(text) {
                Ok(cast) => has_clause |= cast.clause.is_some(),
                Err(why) => problems.push((key, why)),
            }
        }
        let converts = has_clause
            || self.source_encoding.is_some()
            || self.infinite_zero_dates
            || columns.any(|rule| rule.encoding.is_some() || rule.stored_as.is_some());
        if converts && self.target.is_archive() {
            let why = "is an archive, which stores unconverted values: set `source_encoding`, \
                       `zero_dates`, `time_zone`, `using`, `encoding` and `stored_as` in the job \
                       that restores it";
            problems.push(("target.url", why.to_owned()));
        }
        // Planning checks a restore, whose source engine is not known yet.
        let keeps_engine = self.target.is_archive() || self.source.engine() == self.target.engine();
        if self.name_rule.is_some() && keeps_engine {
            problems.push(("name_rule", Self::NAME_RULE_NEEDS_TWO_ENGINES.to_owned()));
        }
        problems
    }

    /// Every pattern of the job, with the path of its key in a job file.
    pub fn patterns(&self) -> Vec<(&'static str, &String)> {
        let mut all = Vec::new();
        all.extend(self.exclude.iter().map(|text| ("tables.exclude", text)));
        all.extend(self.accept.iter().map(|one| ("accept", &one.column)));
        all.extend(self.casts.iter().map(|cast| ("casts", &cast.from)));
        if let JobPurpose::Verify(options) = &self.purpose {
            all.extend(options.columns.iter().map(|text| ("verify.columns", text)));
        }
        let include = self.include.iter().map(|text| ("tables.include", text));
        include.chain(all).collect()
    }

    /// Returns the errors for invalid patterns and exceeded limits.
    pub(super) fn bound_problems(&self) -> Vec<SpecProblem> {
        let mut problems = Vec::new();
        let mut add = |path: &str, message| {
            problems.push(SpecProblem {
                path: path.to_owned(),
                message,
            })
        };
        let (mut wildcards, mut wildcard_bytes) = (0, 0);
        for (count, (path, text)) in (1..).zip(self.patterns()) {
            if !is_literal(text) {
                wildcards += 1;
                wildcard_bytes += text.len();
            }
            if count > PATTERNS_MAX
                || wildcards > WILDCARD_PATTERNS_MAX
                || wildcard_bytes > PATTERN_BYTES_MAX
            {
                let message = format!(
                    "exceeds a job's limit of {PATTERNS_MAX} patterns, of which {WILDCARD_PATTERNS_MAX} with \
                     {PATTERN_BYTES_MAX} bytes in total may have wildcards; use broader patterns or several jobs"
                );
                add(path, message);
                break;
            }
            if let Err(error) = Pattern::parse(text) {
                add(path, error.to_string());
            }
        }
        if self.throttle.windows.len() > WINDOWS_MAX {
            add("windows", format!("has more than {WINDOWS_MAX} entries"));
        }
        problems
    }
}

impl JobSpec {
    /// Returns the job file key and an error message if the job cannot use its publication.
    pub(super) fn publication_problem(&self) -> Option<(&'static str, &'static str)> {
        let name = self.publication.as_deref()?;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
        let job_uid = name.strip_prefix("sterna_").and_then(|rest| rest.get(..32));
        let message = if !(1..=63).contains(&name.len()) || !name.bytes().all(is_plain) {
            "must be a name of 1 to 63 characters from A-Z a-z 0-9 _ -"
        } else if job_uid.is_some_and(|uid| uid.bytes().all(|byte| byte.is_ascii_hexdigit())) {
            "names the publication of another job, which drops it when it ends"
        } else if self.set_replica_identity {
            "cannot be combined with --set-replica-identity; have the table owner set the replica \
             identities"
        } else if self.from.is_some() {
            "cannot be combined with --from, which reads the publication that has the name of the \
             replication slot"
        } else if self.chain.is_some() {
            "is not supported for incremental backups"
        } else {
            return None;
        };
        Some(("follow.publication", message))
    }

    /// Returns why a job with these options can never resync, if that is the case.
    pub fn resync_obstacle(&self) -> Option<&'static str> {
        Some(if !self.moves_rows() {
            "a verification or repair job cannot resync"
        } else if self.source.is_archive() || self.target.is_archive() {
            "a backup or restore cannot resync"
        } else if self.follow == FollowMode::Off || self.snapshot.always {
            "a resync needs the source's change log: omit --no-replay and --snapshot"
        } else if self.shares_tables() && !self.has_filters() {
            "a job with target mode append cannot resync, because a resync would delete rows from \
             other sources"
        } else {
            return None;
        })
    }

    /// Returns the job file key and an error message for each resync option that cannot take effect.
    pub(super) fn resync_problems(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let options = [
            (self.adopt, "follow.adopt"),
            (self.auto_resync, "follow.auto_resync"),
        ];
        let set = options.into_iter().filter(|(is_set, _)| *is_set);
        set.filter_map(|(_, path)| Some((path, self.resync_obstacle()?)))
    }

    /// Returns each conflicting option's job file key with an error message.
    pub(super) fn conflicting_options(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let from = self.from.is_some();
        let found = [
            (
                self.has_parent(),
                "purpose",
                "is reserved for the jobs that `sterna reload` and `sterna cutover` start",
            ),
            (
                from && !self.moves_rows(),
                "follow.from",
                "cannot be set for a verification or repair job",
            ),
            (
                from && self.follow != FollowMode::Live,
                "follow.from",
                "requires mode = \"live\"",
            ),
            (
                from && self.target_mode != TargetMode::Append,
                "target.mode",
                "must be append when follow.from is set, because the target must already hold \
                 the rows as of that position",
            ),
            (
                from && self.adopt,
                "follow.adopt",
                "a new job takes either --from or --resync, because a resync establishes its own \
                 position",
            ),
            (
                self.adopt && self.follow == FollowMode::Auto,
                "follow.adopt",
                "requires mode = \"live\" or \"point-in-time\"",
            ),
            (
                self.adopt && self.target_mode != TargetMode::Append,
                "target.mode",
                "must be append when follow.adopt is set, because the target's tables are kept",
            ),
            (
                self.dropped == DroppedTablePolicy::Drop && self.shares_tables(),
                "follow.dropped",
                "cannot be drop with target mode append, because the target tables may \
                 contain rows from other sources",
            ),
            (
                self.snapshot.always && self.follow != FollowMode::Auto,
                "snapshot.always",
                "--snapshot cannot be combined with a follow mode, --no-replay, --keep-log or --since",
            ),
            (
                self.grants
                    && self.source.engine() != self.target.engine()
                    && !(self.source.is_archive() || self.target.is_archive()),
                "grants",
                "works only between servers of the same engine; create the accounts on the \
                 target yourself",
            ),
        ];
        let found = found.into_iter().filter(|(is_found, ..)| *is_found);
        found.map(|(_, path, message)| (path, message))
    }
}
