//! Converts a parsed job file into a [`JobSpec`], or reports all its errors at once with line
//! numbers. The input is a generic value tree, so this module is independent of the syntax (TOML,
//! YAML or JSON).

mod accepted_keys;
mod cutover_section;
mod group_sections;
mod json_schema;
mod notify_section;
mod reference_page;
mod throttle_export_and_edit;
mod throttle_section;
mod transform_rule_sections;

use std::collections::{BTreeMap, BTreeSet};

use self::accepted_keys::Section;
pub use self::json_schema::render_json_schema;
pub use self::reference_page::render_job_file_page;
pub use self::throttle_export_and_edit::{
    diff_throttle, flatten_tree, merge_tree, remove_key, throttle_to_tree,
};
pub use self::throttle_section::{read_throttle, unknown_throttle_keys};
use super::group::expansion::GroupSpec;
use super::job::{
    ConnectionLimits, DriftMode, DroppedTablePolicy, Endpoint, FollowMode, JobSpec, TargetMode,
};
use super::transform_rules::SecretRef;
use crate::base::byte_size::parse_bytes;
use crate::base::did_you_mean::closest_match;
use crate::base::glob_pattern::Pattern;
use crate::engine::driver_url_conversion;
use crate::engine::url_encoding::{decode_component, encode_component};

/// The supported version of the job file format.
pub const JOB_FILE_VERSION: i64 = 1;

/// A job file value with its 1-based line number.
#[derive(Clone, Debug, PartialEq)]
pub struct ConfigNode {
    pub line: u32,
    pub value: ConfigValue,
}

/// A value in the data model that TOML, YAML and JSON share.
#[derive(Clone, Debug, PartialEq)]
pub enum ConfigValue {
    Null,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(String),
    List(Vec<ConfigNode>),
    Map(Vec<ConfigEntry>),
}

impl ConfigValue {
    fn type_name(&self) -> &'static str {
        match self {
            ConfigValue::Null => "null",
            ConfigValue::Bool(_) => "a boolean",
            ConfigValue::Int(_) | ConfigValue::Float(_) => "a number",
            ConfigValue::Text(_) => "a string",
            ConfigValue::List(_) => "a list",
            ConfigValue::Map(_) => "a table of key-value pairs",
        }
    }
}

/// A key-value pair in a job file.
#[derive(Clone, Debug, PartialEq)]
pub struct ConfigEntry {
    pub key: String,
    pub line: u32,
    pub node: ConfigNode,
}

/// An error in a job file, with its line and key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileProblem {
    pub line: u32,
    /// The key's path, as in `target.mode`.
    pub path: String,
    pub message: String,
}

/// Converts a job file's value tree into a specification, or returns all errors in line order.
/// A file that describes a group is an error.
pub fn parse_job_file(root: &ConfigNode) -> Result<JobSpec, Vec<FileProblem>> {
    match parse_definition(root)? {
        (spec, None) => Ok(spec),
        (_, Some(_)) => Err(vec![FileProblem {
            line: root.line,
            path: String::new(),
            message: "the file describes a job group instead of one job".to_owned(),
        }]),
    }
}

/// A job, or the template of a group with that group.
pub type JobDefinition = (JobSpec, Option<GroupSpec>);

/// Like [`parse_job_file`], for a file that may describe a group.
pub fn parse_definition(root: &ConfigNode) -> Result<JobDefinition, Vec<FileProblem>> {
    let mut check = JobFileParser::default();
    check.lines.insert(String::new(), root.line);
    let (spec, group) = check.read_job(root);
    let known = check.problem_paths.clone();
    for problem in spec.problems() {
        // Skip keys already reported as missing or invalid, which now hold placeholder values.
        if !enclosing_paths(&problem.path).any(|path| known.contains(path)) {
            check.report_at(&problem.path, problem.message);
        }
    }
    check.problems.sort();
    if check.problems.is_empty() {
        Ok((spec, group))
    } else {
        Err(check.problems)
    }
}

/// Returns each prefix of a key path, such as `source` and `source.url` for `source.url`.
fn enclosing_paths(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('.')
        .map(|(end, _)| &path[..end])
        .chain([path])
}

type Fields<'a> = BTreeMap<&'a str, &'a ConfigNode>;

#[derive(Default)]
struct JobFileParser {
    problems: Vec<FileProblem>,
    /// The key paths for which an error has been reported.
    problem_paths: BTreeSet<String>,
    /// The paths in `problems` that are not valid keys.
    unknown_paths: BTreeSet<String>,
    lines: BTreeMap<String, u32>,
}

impl JobFileParser {
    fn report(&mut self, line: u32, path: &str, message: impl Into<String>) {
        let (path, message) = (path.to_owned(), message.into());
        self.problem_paths.insert(path.clone());
        self.problems.push(FileProblem {
            line,
            path,
            message,
        });
    }

    /// Whether a problem was reported for `path` or for a key below it.
    fn has_problem_within(&self, path: &str) -> bool {
        // `/` is the character after `.`.
        let mut below = self
            .problem_paths
            .range(format!("{path}.")..format!("{path}/"));
        self.problem_paths.contains(path) || below.next().is_some()
    }

    /// Reports an error at the line of `path`, or of its closest enclosing table if the key is
    /// absent.
    fn report_at(&mut self, path: &str, message: impl Into<String>) {
        let mut enclosing = path;
        let line = loop {
            if let Some(line) = self.lines.get(enclosing) {
                break *line;
            }
            enclosing = enclosing.rsplit_once('.').map_or("", |(outer, _)| outer);
        };
        self.report(line, path, message);
    }

    fn wrong_type(&mut self, node: &ConfigNode, path: &str, expected: &str) {
        let message = format!("is {}, but must be {expected}", node.value.type_name());
        self.report(node.line, path, message);
    }

    /// Returns the entries of a table and reports unknown and duplicate keys.
    fn read_fields<'a>(
        &mut self,
        node: &'a ConfigNode,
        path: &str,
        section: &Section,
    ) -> Fields<'a> {
        self.read_named_fields(node, path, &section.key_names())
    }

    /// Like [`Self::read_fields`], but accepts only the keys in `known`.
    fn read_named_fields<'a>(
        &mut self,
        node: &'a ConfigNode,
        path: &str,
        known: &[&str],
    ) -> Fields<'a> {
        let ConfigValue::Map(entries) = &node.value else {
            self.wrong_type(node, path, "a table of key-value pairs");
            return Fields::new();
        };
        let mut fields = Fields::new();
        for entry in entries {
            let path = join_path(path, &entry.key);
            self.lines.insert(path.clone(), entry.line);
            if !known.contains(&entry.key.as_str()) {
                let hint = match closest_match(&entry.key, known) {
                    Some(near) => format!("did you mean `{near}`?"),
                    None => format!("valid keys: {}", known.join(", ")),
                };
                self.report(entry.line, &path, format!("is not a known key; {hint}"));
                self.unknown_paths.insert(path);
            } else if fields.insert(entry.key.as_str(), &entry.node).is_some() {
                self.report(entry.line, &path, "is specified twice");
            }
        }
        fields
    }

    fn read_string(&mut self, fields: &Fields<'_>, path: &str, needed: bool) -> Option<String> {
        let key = path.rsplit('.').next().unwrap_or(path);
        match fields.get(key) {
            None if needed => {
                self.report_at(path, "is missing");
                None
            }
            None => None,
            Some(node) => match &node.value {
                ConfigValue::Text(text) => Some(text.clone()),
                _ => {
                    self.wrong_type(node, path, "a string");
                    None
                }
            },
        }
    }

    /// Reads a Boolean key, which defaults to false.
    fn read_bool(&mut self, fields: &Fields<'_>, path: &str) -> bool {
        let key = path.rsplit('.').next().unwrap_or(path);
        match fields.get(key) {
            None => false,
            Some(node) => match node.value {
                ConfigValue::Bool(flag) => flag,
                _ => {
                    self.wrong_type(node, path, "true or false");
                    false
                }
            },
        }
    }

    fn read_choice<T: Copy>(
        &mut self,
        fields: &Fields<'_>,
        path: &str,
        all: &[(&str, T)],
    ) -> Option<T> {
        let text = self.read_string(fields, path, false)?;
        let found = all.iter().find(|(name, _)| *name == text);
        if found.is_none() {
            let names: Vec<&str> = all.iter().map(|(name, _)| *name).collect();
            let hint = match closest_match(&text, &names) {
                Some(near) => format!("did you mean {near:?}?"),
                None => format!("use one of {}", names.join(", ")),
            };
            self.report_at(path, format!("cannot be {text:?}; {hint}"));
        }
        found.map(|(_, value)| *value)
    }

    fn read_job(&mut self, root: &ConfigNode) -> JobDefinition {
        let fields = self.read_fields(root, "", &accepted_keys::JOB);
        if let Some(node) = fields.get("version")
            && node.value != ConfigValue::Int(JOB_FILE_VERSION)
        {
            match node.value {
                ConfigValue::Int(_) => self.report(
                    node.line,
                    "version",
                    "must be the number 1, without quotes; no other version is supported",
                ),
                _ => self.wrong_type(node, "version", "the unquoted integer 1"),
            }
        }
        let name = self.read_string(&fields, "name", true).unwrap_or_default();
        let mut group = self.read_group(&fields);
        let sides = [
            ("source", &accepted_keys::SOURCE),
            ("target", &accepted_keys::TARGET),
        ];
        let [(source, _), (target, more)] =
            sides.map(|side| self.read_side(&fields, side, group.as_mut()));
        let mut spec = JobSpec::new(name, source, target);
        if let Some(mode) = self.read_choice(&more, "target.mode", &TargetMode::ALL) {
            spec.target_mode = mode;
        }
        spec.overwrite_active_target = self.read_bool(&more, "target.overwrite_active");

        if let Some(verify) = self.read_choice(&fields, "verify", &accepted_keys::VERIFY_MODES) {
            spec.verify = verify;
        }
        spec.allow_changing_source = self.read_bool(&fields, "allow_changing_source");
        spec.start_scheduled_jobs = self.read_bool(&fields, "start_scheduled_jobs");
        spec.large_objects = self.read_bool(&fields, "large_objects");
        spec.grants = self.read_bool(&fields, "grants");
        if let Some(node) = fields.get("tables") {
            let tables = self.read_fields(node, "tables", &accepted_keys::TABLES);
            spec.include = self.read_globs(&tables, "tables.include");
            spec.exclude = self.read_globs(&tables, "tables.exclude");
        }
        if let Some(node) = fields.get("follow") {
            let follow = self.read_fields(node, "follow", &accepted_keys::FOLLOW);
            self.read_follow(&follow, more.contains_key("mode"), &mut spec);
        }
        if let Some(node) = fields.get("cutover") {
            spec.cutover = self.read_cutover(node);
        }
        if let Some(node) = fields.get("snapshot") {
            self.read_snapshot(node, &mut spec);
        }
        if let Some(node) = fields.get("chunk") {
            self.read_chunk(node, &mut spec);
        }
        if let Some(node) = fields.get("parallel") {
            let parallel = self.read_fields(node, "parallel", &accepted_keys::PARALLEL);
            spec.parallel = ConnectionLimits {
                max_source_connections: self
                    .read_count(&parallel, "parallel.max_source_connections"),
                max_target_connections: self
                    .read_count(&parallel, "parallel.max_target_connections"),
            };
        }
        *spec.throttle = self.read_throttle_sections(&fields);
        self.read_monitoring(&fields, &mut spec);
        self.read_transformations(&fields, &mut spec);
        (spec, group)
    }

    fn read_follow(&mut self, follow: &Fields<'_>, has_target_mode: bool, spec: &mut JobSpec) {
        if let Some(mode) = self.read_choice(follow, "follow.mode", &FollowMode::ALL) {
            spec.follow = mode;
        }
        if let Some(drift) = self.read_choice(follow, "follow.drift", &DriftMode::ALL) {
            spec.drift = drift;
        }
        if let Some(dropped) = self.read_choice(follow, "follow.dropped", &DroppedTablePolicy::ALL)
        {
            spec.dropped = dropped;
        }
        spec.set_replica_identity = self.read_bool(follow, "follow.set_replica_identity");
        spec.spool = follow.get("spool").is_none() || self.read_bool(follow, "follow.spool");
        spec.publication = self.read_string(follow, "follow.publication", false);
        spec.from = self.read_string(follow, "follow.from", false);
        if spec.from.is_some() && !has_target_mode {
            spec.target_mode = TargetMode::Append;
        }
        spec.auto_resync = self.read_bool(follow, "follow.auto_resync");
        if self.read_bool(follow, "follow.adopt") {
            let stated_mode = has_target_mode.then_some(spec.target_mode);
            spec.adopt_target();
            spec.target_mode = stated_mode.unwrap_or(spec.target_mode);
        }
    }

    fn read_snapshot(&mut self, node: &ConfigNode, spec: &mut JobSpec) {
        let snapshot = self.read_fields(node, "snapshot", &accepted_keys::SNAPSHOT);
        spec.snapshot.always = self.read_bool(&snapshot, "snapshot.always");
        spec.snapshot.lock = self.read_bool(&snapshot, "snapshot.lock");
    }

    fn read_chunk(&mut self, node: &ConfigNode, spec: &mut JobSpec) {
        let chunk = self.read_fields(node, "chunk", &accepted_keys::CHUNK);
        let set = |value: Option<u64>, to: &mut u64| *to = value.unwrap_or(*to);
        set(
            self.read_size(&chunk, "chunk.partition_bytes"),
            &mut spec.partition_bytes,
        );
        let bucket = self.read_size(&chunk, "chunk.bucket_bytes");
        // A partition consists of whole buckets, so the default bucket size shrinks with the
        // partition size.
        spec.bucket_bytes = bucket.unwrap_or(spec.bucket_bytes.min(spec.partition_bytes));
        let split = self.read_size(&chunk, "chunk.split_bytes_min");
        spec.split_bytes_min = split.unwrap_or(spec.split_bytes_min.min(spec.partition_bytes));
    }

    fn read_count(&mut self, fields: &Fields<'_>, path: &str) -> Option<u32> {
        let node = fields.get(path.rsplit('.').next().unwrap_or(path))?;
        match node.value {
            ConfigValue::Int(count) if u32::try_from(count).is_ok() => u32::try_from(count).ok(),
            _ => {
                self.wrong_type(node, path, "an integer of at least 2");
                None
            }
        }
    }

    fn read_globs(&mut self, fields: &Fields<'_>, path: &str) -> Vec<String> {
        let key = path.rsplit('.').next().unwrap_or(path);
        let Some(node) = fields.get(key) else {
            return Vec::new();
        };
        let ConfigValue::List(items) = &node.value else {
            self.wrong_type(node, path, "a list of patterns");
            return Vec::new();
        };
        let mut globs = Vec::new();
        for item in items {
            match &item.value {
                ConfigValue::Text(glob) => match Pattern::parse(glob) {
                    Ok(_) => globs.push(glob.clone()),
                    Err(error) => self.report(item.line, path, error.to_string()),
                },
                _ => self.wrong_type(item, path, "a pattern in quotes"),
            }
        }
        globs
    }

    fn read_size(&mut self, fields: &Fields<'_>, path: &str) -> Option<u64> {
        let key = path.rsplit('.').next().unwrap_or(path);
        let node = fields.get(key)?;
        let read = match &node.value {
            ConfigValue::Text(text) => parse_bytes(text),
            ConfigValue::Int(n) => Err(format!("needs a unit, as in \"{n}B\"")),
            _ => Err("must be a size such as \"64MiB\"".to_owned()),
        };
        read.map_err(|message| self.report(node.line, path, message))
            .ok()
    }

    /// Reads a source, target or replica section. Returns the endpoint and all fields of the
    /// section.
    fn read_endpoint<'a>(
        &mut self,
        root: &Fields<'a>,
        path: &str,
        section: &Section,
    ) -> (Endpoint, Fields<'a>) {
        let mut endpoint = Endpoint {
            url: String::new(),
            password: None,
        };
        let Some(node) = root.get(path) else {
            self.report_at(path, "is missing");
            return (endpoint, Fields::new());
        };
        let fields = self.read_fields(node, path, section);
        if !matches!(node.value, ConfigValue::Map(_)) {
            return (endpoint, fields);
        }
        let url_path = join_path(path, "url");
        let url = self
            .read_string(&fields, &url_path, true)
            .unwrap_or_default();
        if has_password(&url) {
            let message = "contains a password, which would be stored in the Raft log; remove it and \
                 use `password = { file = \"…\" }` or `{ env = \"…\" }`";
            self.report_at(&url_path, message);
        } else {
            endpoint.url = driver_url_conversion::normalize_url(&url);
        }
        if let Some(user) = self.read_string(&fields, &join_path(path, "user"), false) {
            match with_user(&endpoint.url, &user) {
                Ok(url) => endpoint.url = url,
                Err(message) => self.report_at(&join_path(path, "user"), message),
            }
        }
        if let Some(node) = fields.get("password") {
            endpoint.password = self.read_secret(node, &join_path(path, "password"));
        }
        (endpoint, fields)
    }

    fn read_secret(&mut self, node: &ConfigNode, path: &str) -> Option<SecretRef> {
        if !matches!(node.value, ConfigValue::Map(_)) {
            // The value may be the password itself, so the message must not include it.
            let message = "must be a reference that the worker resolves: { file = \"/path\" } or \
                           { env = \"NAME\" }";
            self.report(node.line, path, message);
            return None;
        }
        let fields = self.read_fields(node, path, &accepted_keys::SECRET);
        let file = self.read_string(&fields, &join_path(path, "file"), false);
        let env = self.read_string(&fields, &join_path(path, "env"), false);
        let command = { fields.get("command") }
            .map(|node| self.read_command_line(node, &join_path(path, "command")));
        let ttl_ms = self.read_duration(&fields, &join_path(path, "ttl"));
        match (file, env, command) {
            (Some(file), None, None) if ttl_ms.is_none() => Some(SecretRef::File(file)),
            (None, Some(env), None) if ttl_ms.is_none() => Some(SecretRef::Env(env)),
            (None, None, Some(argv)) if !argv.is_empty() => {
                let ttl_ms = ttl_ms.unwrap_or(crate::base::limits::SECRET_TTL_MS);
                Some(SecretRef::Command { argv, ttl_ms })
            }
            _ => {
                if !self.has_problem_within(path) {
                    let message = "needs exactly one of `file`, `env` and `command`; `ttl` applies only to `command`";
                    self.report(node.line, path, message);
                }
                None
            }
        }
    }
}

fn join_path(path: &str, key: &str) -> String {
    match path {
        "" => key.to_owned(),
        _ => format!("{path}.{key}"),
    }
}

/// Returns whether a URL appears to contain a password, even if it is malformed.
pub fn has_password(url: &str) -> bool {
    let Some((_, rest)) = url.split_once("://") else {
        return false;
    };
    let in_user_info = rest.rsplit_once('@').is_some_and(|(u, _)| u.contains(':'));
    in_user_info || has_secret_option(url)
}

/// Returns whether a URL has an option whose name suggests a secret. Names are percent-decoded
/// first, as drivers do.
pub fn has_secret_option(url: &str) -> bool {
    const SECRET_KEYWORDS: [&str; 5] = ["pass", "pwd", "secret", "token", "credential"];
    let query = url.split_once('?').map_or("", |(_, query)| query);
    let mut keys = query.split(['&', ';', '?', '#']).map(|pair| {
        let key = pair.split('=').next().unwrap_or_default();
        decode_component(key).to_lowercase()
    });
    keys.any(|key| SECRET_KEYWORDS.iter().any(|word| key.contains(word)))
}

/// Inserts a user name into a URL that has none.
fn with_user(url: &str, user: &str) -> Result<String, String> {
    let Some((scheme, rest)) = url.split_once("://") else {
        return if url.is_empty() {
            // The missing or invalid URL has already been reported.
            Ok(String::new())
        } else {
            Err("cannot be set for a URL without a server".to_owned())
        };
    };
    if rest.contains('@') {
        return Err("is also specified in the URL; remove one of the two".to_owned());
    }
    Ok(format!("{scheme}://{}@{rest}", encode_component(user)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::job::VerifyMode;

    fn text(line: u32, text: &str) -> ConfigNode {
        let value = ConfigValue::Text(text.to_owned());
        ConfigNode { line, value }
    }

    fn map(line: u32, entries: Vec<(&str, ConfigNode)>) -> ConfigNode {
        let entries = entries.into_iter().map(|(key, node)| ConfigEntry {
            key: key.to_owned(),
            line: node.line,
            node,
        });
        let value = ConfigValue::Map(entries.collect());
        ConfigNode { line, value }
    }

    fn list(line: u32, items: &[&str]) -> ConfigNode {
        let items = items.iter().map(|item| text(line, item));
        let value = ConfigValue::List(items.collect());
        ConfigNode { line, value }
    }

    fn problems(root: &ConfigNode) -> Vec<(u32, String)> {
        let problems = parse_job_file(root).expect_err("the file is invalid");
        problems
            .into_iter()
            .map(|p| (p.line, format!("{} {}", p.path, p.message)))
            .collect()
    }

    #[test]
    fn complete_file_is_parsed() {
        let password = map(6, vec![("file", text(6, "/run/pw"))]);
        let root = map(
            1,
            vec![
                ("name", text(2, "shop")),
                (
                    "source",
                    map(
                        3,
                        vec![
                            ("url", text(4, "mysql://db1/shop")),
                            ("user", text(5, "a@b")),
                            ("password", password),
                        ],
                    ),
                ),
                (
                    "target",
                    map(
                        7,
                        vec![
                            ("url", text(8, "sqlite:/t.db")),
                            ("mode", text(9, "recreate")),
                        ],
                    ),
                ),
                (
                    "tables",
                    map(10, vec![("include", list(11, &["ord*", "users"]))]),
                ),
                ("verify", text(12, "none")),
                (
                    "chunk",
                    map(13, vec![("partition_bytes", text(14, "1MiB"))]),
                ),
            ],
        );
        let spec = parse_job_file(&root).expect("valid");
        assert_eq!(spec.source.url, "mysql://a%40b@db1/shop");
        assert_eq!(
            spec.source.password,
            Some(SecretRef::File("/run/pw".into()))
        );
        assert_eq!(spec.target_mode, TargetMode::Recreate);
        assert_eq!(spec.include, ["ord*", "users"]);
        assert_eq!(spec.verify, VerifyMode::None);
        assert_eq!(
            (spec.partition_bytes, spec.bucket_bytes),
            (1 << 20, 1 << 20)
        );
    }

    #[test]
    fn all_errors_are_reported_with_line_numbers() {
        let bare = ConfigNode {
            line: 12,
            value: ConfigValue::Int(5),
        };
        let root = map(
            1,
            vec![
                ("nmae", text(2, "shop")),
                (
                    "source",
                    map(
                        3,
                        vec![
                            ("url", text(4, "mysql://u:secret@h/db")),
                            ("password", text(5, "hunter2")),
                        ],
                    ),
                ),
                (
                    "target",
                    map(
                        6,
                        vec![("url", text(7, "oracle:x")), ("mode", text(8, "recreat"))],
                    ),
                ),
                ("tables", map(9, vec![("include", list(10, &["ok", "["]))])),
                ("chunk", map(11, vec![("bucket_bytes", bare)])),
            ],
        );
        let found = problems(&root);
        let lines: Vec<u32> = found.iter().map(|(line, _)| *line).collect();
        assert_eq!(lines, [1, 2, 4, 5, 7, 8, 10, 12], "{found:#?}");
        let all = found.iter().map(|(_, m)| m.as_str()).collect::<String>();
        for part in [
            "name is missing",
            "did you mean `name`?",
            "did you mean \"recreate\"?",
            "needs a unit, as in \"5B\"",
            "is not a pattern",
        ] {
            assert!(all.contains(part), "{part}: {all}");
        }
        assert!(!all.contains("hunter2") && !all.contains("secret"), "{all}");
    }

    #[test]
    fn password_is_detected_in_malformed_urls() {
        for url in [
            "mysql://u:p@h/d",
            "mysql://u:p/w@h/d",
            "mysql://u:p@w@h/d",
            "mysql://h/d?password=x",
        ] {
            assert!(has_password(url), "{url}");
        }
        for url in ["mysql://u@h:3306/d", "mysql://h:3306/d", "sqlite:a:b@c"] {
            assert!(!has_password(url), "{url}");
        }
    }

    #[test]
    fn follow_section_is_parsed() {
        let pair = |key: &str, value: &str| ConfigEntry {
            key: key.to_owned(),
            line: 9,
            node: ConfigNode {
                line: 9,
                value: ConfigValue::Text(value.to_owned()),
            },
        };
        let file = |follow: Vec<ConfigEntry>| {
            let table = |key: &str, entries| ConfigEntry {
                key: key.to_owned(),
                line: 8,
                node: ConfigNode {
                    line: 8,
                    value: ConfigValue::Map(entries),
                },
            };
            let root = ConfigNode {
                line: 1,
                value: ConfigValue::Map(vec![
                    pair("name", "shop"),
                    table("source", vec![pair("url", "sqlite:a")]),
                    table("target", vec![pair("url", "sqlite:b")]),
                    table("follow", follow),
                ]),
            };
            parse_job_file(&root)
        };
        let spec = file(vec![pair("mode", "live"), pair("drift", "apply")]).expect("valid");
        assert_eq!(
            (spec.follow, spec.drift),
            (FollowMode::Live, DriftMode::Apply)
        );
        let spec = file(vec![pair("mode", "live"), pair("from", "bin.000003:4")]).expect("valid");
        assert_eq!(spec.target_mode, TargetMode::Append);
        let problems = file(vec![pair("mode", "lve"), pair("from", "x")]).expect_err("not a mode");
        let paths: Vec<&str> = problems.iter().map(|p| p.path.as_str()).collect();
        assert_eq!(paths, ["follow.from", "follow.mode"]);
    }
}
