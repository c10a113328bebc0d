//! Converts a parsed job file into a [`JobSpec`], or reports all its errors at once with line
//! numbers. The input is a generic value tree, so this module is independent of the syntax (TOML,
//! YAML or JSON).

mod cutover;
mod rules;
mod text;
mod throttle;
mod told;

use std::collections::{BTreeMap, BTreeSet};

pub use self::throttle::{read_throttle, unknown_keys};
pub use self::told::{differences, flat, merge, remove, tree};
use crate::engine::theirs;
use crate::engine::url::{decoded, encoded};
use crate::job::{
    DriftMode, Dropped, Endpoint, FollowMode, JobSpec, Parallel, TargetMode, VerifyMode,
};
use crate::nearest::nearest;
use crate::pattern::Pattern;
use crate::rules::SecretRef;
use crate::size::parse_bytes;

/// The supported version of the job file format.
pub const VERSION: i64 = 1;

/// A job file value with its 1-based line number.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub line: u32,
    pub value: Value,
}

/// A value in the data model that TOML, YAML and JSON share.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(String),
    List(Vec<Node>),
    Map(Vec<Entry>),
}

impl Value {
    fn kind(&self) -> &'static str {
        match self {
            Value::Null => "null",
            Value::Bool(_) => "a boolean",
            Value::Int(_) | Value::Float(_) => "a number",
            Value::Text(_) => "a string",
            Value::List(_) => "a list",
            Value::Map(_) => "a table of key-value pairs",
        }
    }
}

/// A key-value pair in a job file.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    pub key: String,
    pub line: u32,
    pub node: Node,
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
pub fn read(root: &Node) -> Result<JobSpec, Vec<FileProblem>> {
    let mut check = Check::default();
    check.lines.insert(String::new(), root.line);
    let spec = check.job(root);
    let known = check.problem_paths.clone();
    for problem in spec.problems() {
        // Skip keys already reported as missing or invalid, which now hold placeholder values.
        if !enclosing_paths(&problem.path).any(|path| known.contains(path)) {
            check.add_at(&problem.path, problem.message);
        }
    }
    check.problems.sort();
    if check.problems.is_empty() {
        Ok(spec)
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

type Fields<'a> = BTreeMap<&'a str, &'a Node>;

#[derive(Default)]
struct Check {
    problems: Vec<FileProblem>,
    /// The key paths for which an error has been reported.
    problem_paths: BTreeSet<String>,
    /// The paths in `problems` that are not valid keys.
    unknown_paths: BTreeSet<String>,
    lines: BTreeMap<String, u32>,
}

/// The top-level keys of a job file.
const JOB_KEYS: [&str; 20] = [
    "version",
    "name",
    "source",
    "target",
    "tables",
    "verify",
    "allow_changing_source",
    "snapshot",
    "follow",
    "cutover",
    "chunk",
    "parallel",
    "throttle",
    "windows",
    "accept",
    "casts",
    "schema_map",
    "large_objects",
    "grants",
    "table",
];

impl Check {
    fn add(&mut self, line: u32, path: &str, message: impl Into<String>) {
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
    fn add_at(&mut self, path: &str, message: impl Into<String>) {
        let mut around = path;
        let line = loop {
            if let Some(line) = self.lines.get(around) {
                break *line;
            }
            around = around.rsplit_once('.').map_or("", |(outer, _)| outer);
        };
        self.add(line, path, message);
    }

    fn wrong_type(&mut self, node: &Node, path: &str, wanted: &str) {
        let message = format!("is {}, but must be {wanted}", node.value.kind());
        self.add(node.line, path, message);
    }

    /// Returns the entries of a table and reports unknown and duplicate keys.
    fn fields<'a>(&mut self, node: &'a Node, path: &str, known: &[&str]) -> Fields<'a> {
        let Value::Map(entries) = &node.value else {
            self.wrong_type(node, path, "a table of key-value pairs");
            return Fields::new();
        };
        let mut fields = Fields::new();
        for entry in entries {
            let path = join(path, &entry.key);
            self.lines.insert(path.clone(), entry.line);
            if !known.contains(&entry.key.as_str()) {
                let hint = match nearest(&entry.key, known) {
                    Some(near) => format!("did you mean `{near}`?"),
                    None => format!("valid keys: {}", known.join(", ")),
                };
                self.add(entry.line, &path, format!("is not a known key; {hint}"));
                self.unknown_paths.insert(path);
            } else if fields.insert(entry.key.as_str(), &entry.node).is_some() {
                self.add(entry.line, &path, "is specified twice");
            }
        }
        fields
    }

    fn text(&mut self, fields: &Fields<'_>, path: &str, needed: bool) -> Option<String> {
        let key = path.rsplit('.').next().unwrap_or(path);
        match fields.get(key) {
            None if needed => {
                self.add_at(path, "is missing");
                None
            }
            None => None,
            Some(node) => match &node.value {
                Value::Text(text) => Some(text.clone()),
                _ => {
                    self.wrong_type(node, path, "a string");
                    None
                }
            },
        }
    }

    /// Reads a Boolean key, which defaults to false.
    fn flag(&mut self, fields: &Fields<'_>, path: &str) -> bool {
        let key = path.rsplit('.').next().unwrap_or(path);
        match fields.get(key) {
            None => false,
            Some(node) => match node.value {
                Value::Bool(flag) => flag,
                _ => {
                    self.wrong_type(node, path, "true or false");
                    false
                }
            },
        }
    }

    fn choice<T: Copy>(&mut self, fields: &Fields<'_>, path: &str, all: &[(&str, T)]) -> Option<T> {
        let text = self.text(fields, path, false)?;
        let found = all.iter().find(|(name, _)| *name == text);
        if found.is_none() {
            let names: Vec<&str> = all.iter().map(|(name, _)| *name).collect();
            let hint = match nearest(&text, &names) {
                Some(near) => format!("did you mean {near:?}?"),
                None => format!("use one of {}", names.join(", ")),
            };
            self.add_at(path, format!("{text:?} is not a valid value; {hint}"));
        }
        found.map(|(_, value)| *value)
    }

    fn job(&mut self, root: &Node) -> JobSpec {
        let fields = self.fields(root, "", &JOB_KEYS);
        if let Some(node) = fields.get("version")
            && node.value != Value::Int(VERSION)
        {
            match node.value {
                Value::Int(_) => self.add(node.line, "version", "must be the number 1, without quotes; no other version is supported"),
                _ => self.wrong_type(node, "version", "the unquoted integer 1"),
            }
        }
        let name = self.text(&fields, "name", true).unwrap_or_default();
        let (source, _) = self.endpoint(&fields, "source", &["url", "user", "password"]);
        let keys = ["url", "user", "password", "mode", "overwrite_active"];
        let (target, more) = self.endpoint(&fields, "target", &keys);
        let mut spec = JobSpec::new(name, source, target);
        if let Some(mode) = self.choice(&more, "target.mode", &TargetMode::ALL) {
            spec.target_mode = mode;
        }
        spec.overwrite_active_target = self.flag(&more, "target.overwrite_active");
        let modes = [("full", VerifyMode::Full), ("none", VerifyMode::None)];
        if let Some(verify) = self.choice(&fields, "verify", &modes) {
            spec.verify = verify;
        }
        spec.allow_changing_source = self.flag(&fields, "allow_changing_source");
        spec.large_objects = self.flag(&fields, "large_objects");
        spec.grants = self.flag(&fields, "grants");
        if let Some(node) = fields.get("tables") {
            let tables = self.fields(node, "tables", &["include", "exclude"]);
            spec.include = self.globs(&tables, "tables.include");
            spec.exclude = self.globs(&tables, "tables.exclude");
        }
        if let Some(node) = fields.get("follow") {
            let follow = self.fields(
                node,
                "follow",
                &["mode", "drift", "dropped", "set_replica_identity", "from"],
            );
            self.follow(&follow, more.contains_key("mode"), &mut spec);
        }
        if let Some(node) = fields.get("cutover") {
            spec.cutover = self.cutover(node);
        }
        if let Some(node) = fields.get("snapshot") {
            self.snapshot(node, &mut spec);
        }
        if let Some(node) = fields.get("chunk") {
            self.chunk(node, &mut spec);
        }
        if let Some(node) = fields.get("parallel") {
            let keys = ["max_source_connections", "max_target_connections"];
            let parallel = self.fields(node, "parallel", &keys);
            spec.parallel = Parallel {
                max_source_connections: self.count(&parallel, "parallel.max_source_connections"),
                max_target_connections: self.count(&parallel, "parallel.max_target_connections"),
            };
        }
        *spec.throttle = self.throttle(&fields);
        self.changes(&fields, &mut spec);
        spec
    }

    fn follow(&mut self, follow: &Fields<'_>, has_target_mode: bool, spec: &mut JobSpec) {
        if let Some(mode) = self.choice(follow, "follow.mode", &FollowMode::ALL) {
            spec.follow = mode;
        }
        if let Some(drift) = self.choice(follow, "follow.drift", &DriftMode::ALL) {
            spec.drift = drift;
        }
        if let Some(dropped) = self.choice(follow, "follow.dropped", &Dropped::ALL) {
            spec.dropped = dropped;
        }
        spec.set_replica_identity = self.flag(follow, "follow.set_replica_identity");
        spec.from = self.text(follow, "follow.from", false);
        if spec.from.is_some() && !has_target_mode {
            spec.target_mode = TargetMode::Append;
        }
    }

    fn snapshot(&mut self, node: &Node, spec: &mut JobSpec) {
        let snapshot = self.fields(node, "snapshot", &["always", "lock"]);
        spec.snapshot.always = self.flag(&snapshot, "snapshot.always");
        spec.snapshot.lock = self.flag(&snapshot, "snapshot.lock");
    }

    fn chunk(&mut self, node: &Node, spec: &mut JobSpec) {
        let keys = ["partition_bytes", "bucket_bytes", "split_bytes_min"];
        let chunk = self.fields(node, "chunk", &keys);
        let set = |value: Option<u64>, to: &mut u64| *to = value.unwrap_or(*to);
        set(
            self.size(&chunk, "chunk.partition_bytes"),
            &mut spec.partition_bytes,
        );
        let bucket = self.size(&chunk, "chunk.bucket_bytes");
        // A partition consists of whole buckets, so the default bucket size shrinks with the
        // partition size.
        spec.bucket_bytes = bucket.unwrap_or(spec.bucket_bytes.min(spec.partition_bytes));
        let split = self.size(&chunk, "chunk.split_bytes_min");
        spec.split_bytes_min = split.unwrap_or(spec.split_bytes_min.min(spec.partition_bytes));
    }

    fn count(&mut self, fields: &Fields<'_>, path: &str) -> Option<u32> {
        let node = fields.get(path.rsplit('.').next().unwrap_or(path))?;
        match node.value {
            Value::Int(count) if u32::try_from(count).is_ok() => u32::try_from(count).ok(),
            _ => {
                self.wrong_type(node, path, "an integer of at least 2");
                None
            }
        }
    }

    fn globs(&mut self, fields: &Fields<'_>, path: &str) -> Vec<String> {
        let key = path.rsplit('.').next().unwrap_or(path);
        let Some(node) = fields.get(key) else {
            return Vec::new();
        };
        let Value::List(items) = &node.value else {
            self.wrong_type(node, path, "a list of patterns");
            return Vec::new();
        };
        let mut globs = Vec::new();
        for item in items {
            match &item.value {
                Value::Text(glob) => match Pattern::parse(glob) {
                    Ok(_) => globs.push(glob.clone()),
                    Err(error) => self.add(item.line, path, error.to_string()),
                },
                _ => self.wrong_type(item, path, "a pattern in quotes"),
            }
        }
        globs
    }

    fn size(&mut self, fields: &Fields<'_>, path: &str) -> Option<u64> {
        let key = path.rsplit('.').next().unwrap_or(path);
        let node = fields.get(key)?;
        let read = match &node.value {
            Value::Text(text) => parse_bytes(text),
            Value::Int(n) => Err(format!("needs a unit, as in \"{n}B\"")),
            _ => Err("must be a size such as \"64MiB\"".to_owned()),
        };
        read.map_err(|message| self.add(node.line, path, message))
            .ok()
    }

    /// Reads a source, target or replica section. Returns the endpoint and all fields of the
    /// section.
    fn endpoint<'a>(
        &mut self,
        root: &Fields<'a>,
        path: &str,
        keys: &[&str],
    ) -> (Endpoint, Fields<'a>) {
        let mut endpoint = Endpoint {
            url: String::new(),
            password: None,
        };
        let Some(node) = root.get(path) else {
            self.add_at(path, "is missing");
            return (endpoint, Fields::new());
        };
        let fields = self.fields(node, path, keys);
        if !matches!(node.value, Value::Map(_)) {
            return (endpoint, fields);
        }
        let url_path = join(path, "url");
        let url = self.text(&fields, &url_path, true).unwrap_or_default();
        if has_password(&url) {
            let message = "contains a password, which would be stored in the Raft log; remove it and \
                 use `password = { file = \"…\" }` or `{ env = \"…\" }`";
            self.add_at(&url_path, message);
        } else {
            endpoint.url = theirs::ours(&url);
        }
        if let Some(user) = self.text(&fields, &join(path, "user"), false) {
            match with_user(&endpoint.url, &user) {
                Ok(url) => endpoint.url = url,
                Err(message) => self.add_at(&join(path, "user"), message),
            }
        }
        if let Some(node) = fields.get("password") {
            endpoint.password = self.secret(node, &join(path, "password"));
        }
        (endpoint, fields)
    }

    fn secret(&mut self, node: &Node, path: &str) -> Option<SecretRef> {
        if !matches!(node.value, Value::Map(_)) {
            // The value may be the password itself, so the message must not include it.
            let message = "must be a reference that the worker resolves: { file = \"/path\" } or \
                           { env = \"NAME\" }";
            self.add(node.line, path, message);
            return None;
        }
        let fields = self.fields(node, path, &["file", "env"]);
        let file = self.text(&fields, &join(path, "file"), false);
        let env = self.text(&fields, &join(path, "env"), false);
        match (file, env) {
            (Some(file), None) => Some(SecretRef::File(file)),
            (None, Some(env)) => Some(SecretRef::Env(env)),
            _ => {
                if !self.has_problem_within(path) {
                    self.add(node.line, path, "needs exactly one of `file` and `env`");
                }
                None
            }
        }
    }
}

fn join(path: &str, key: &str) -> String {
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
    const WORDS: [&str; 5] = ["pass", "pwd", "secret", "token", "credential"];
    let query = url.split_once('?').map_or("", |(_, query)| query);
    let mut keys = query.split(['&', ';', '?', '#']).map(|pair| {
        let key = pair.split('=').next().unwrap_or_default();
        decoded(key).to_lowercase()
    });
    keys.any(|key| WORDS.iter().any(|word| key.contains(word)))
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
    Ok(format!("{scheme}://{}@{rest}", encoded(user)))
}

#[cfg(test)]
mod tests;
