//! Parses the `throttle` and `windows` sections of a job file. `sterna set` also uses this to
//! change the settings of a running job.

use std::collections::BTreeMap;

use super::{Check, Fields, FileProblem, Node, Value, has_password, join};
use crate::engine::theirs;
use crate::job::Endpoint;
use crate::throttle::{
    Clock, Days, End, Level, Loads, Rate, Replica, Throttle, Window, is_zone, parse_bytes_rate,
    parse_rows_rate, parse_time,
};

const KEYS: [&str; 8] = [
    "max_rate",
    "max_load",
    "critical_load",
    "max_replica_lag",
    "replicas",
    "http",
    "command",
    "governor",
];

/// Parses a value tree that contains only the `throttle` and `windows` keys.
pub fn read_throttle(root: &Node) -> Result<Throttle, Vec<FileProblem>> {
    let (throttle, check) = check_throttle(root);
    if check.problems.is_empty() {
        Ok(throttle)
    } else {
        Err(check.problems)
    }
}

/// Returns the errors for unknown keys in a tree of throttling settings, ignoring invalid values.
pub fn unknown_keys(root: &Node) -> Vec<FileProblem> {
    let (_, mut check) = check_throttle(root);
    check
        .problems
        .retain(|problem| check.unknown_paths.contains(&problem.path));
    check.problems
}

fn check_throttle(root: &Node) -> (Throttle, Check) {
    let mut check = Check::default();
    check.lines.insert(String::new(), root.line);
    let fields = check.fields(root, "", &["throttle", "windows"]);
    let throttle = check.throttle(&fields);
    check.problems.sort();
    (throttle, check)
}

impl Check {
    pub(super) fn throttle(&mut self, root: &Fields<'_>) -> Throttle {
        let mut throttle = Throttle::default();
        if let Some(node) = root.get("throttle") {
            let fields = self.fields(node, "throttle", &KEYS);
            throttle.max_rate = self.rate(&fields, "throttle.max_rate");
            (throttle.max_load, _) = self.loads(&fields, "throttle.max_load", &[]);
            let path = "throttle.critical_load";
            let (critical, more) = self.loads(&fields, path, &["recheck"]);
            throttle.critical_load = critical;
            if let Some(ms) = self.amount(&more, &join(path, "recheck"), parse_time) {
                throttle.recheck_ms = ms;
            }
            let lag = self.amount(&fields, "throttle.max_replica_lag", parse_time);
            throttle.max_replica_lag_ms = lag;
            throttle.replicas = self.replicas(&fields);
            throttle.http = self.address(&fields);
            throttle.command = self.text(&fields, "throttle.command", false);
            if fields.contains_key("governor") {
                throttle.governor = self.flag(&fields, "throttle.governor");
            }
        }
        for (path, node) in self.items(root, "windows") {
            throttle.windows.extend(self.window(node, &path));
        }
        throttle
    }

    /// Reads a key and converts its value with `parse`.
    fn amount<T>(
        &mut self,
        fields: &Fields<'_>,
        path: &str,
        parse: fn(&str) -> Result<T, String>,
    ) -> Option<T> {
        let text = match &fields.get(path.rsplit('.').next().unwrap_or(path))?.value {
            // Pass a bare number on as text, so that the parser's message shows the missing unit.
            Value::Int(number) => number.to_string(),
            _ => self.text(fields, path, false)?,
        };
        match parse(&text) {
            Ok(amount) => Some(amount),
            Err(message) => {
                self.add_at(path, message);
                None
            }
        }
    }

    fn rate(&mut self, fields: &Fields<'_>, path: &str) -> Rate {
        let Some(node) = fields.get("max_rate") else {
            return Rate::default();
        };
        let fields = self.fields(node, path, &["rows", "bytes"]);
        Rate {
            rows: self.amount(&fields, &join(path, "rows"), parse_rows_rate),
            bytes: self.amount(&fields, &join(path, "bytes"), parse_bytes_rate),
        }
    }

    /// Reads the load thresholds for source and target. Also returns the section's fields, which
    /// may include the keys in `more`.
    fn loads<'a>(&mut self, fields: &Fields<'a>, path: &str, more: &[&str]) -> (Loads, Fields<'a>) {
        let key = path.rsplit('.').next().unwrap_or(path);
        let mut loads = Loads::default();
        let Some(node) = fields.get(key) else {
            return (loads, Fields::new());
        };
        let known: Vec<&str> = ["source", "target"].iter().chain(more).copied().collect();
        let fields = self.fields(node, path, &known);
        for end in End::ALL {
            let name = end.to_string();
            if let Some(node) = fields.get(name.as_str()) {
                let levels = self.levels(node, &join(path, &name));
                match end {
                    End::Source => loads.source = levels,
                    End::Target => loads.target = levels,
                }
            }
        }
        (loads, fields)
    }

    /// Reads load thresholds written as `{ Threads_running = 60 }` or, as in gh-ost,
    /// `"Threads_running=60,Threads_connected=500"`.
    fn levels(&mut self, node: &Node, path: &str) -> BTreeMap<String, Level> {
        let mut levels = BTreeMap::new();
        let mut add = |check: &mut Check, line: u32, name: &str, text: &str| {
            let place = join(path, name);
            match text.parse::<Level>() {
                _ if name.is_empty() => check.add(line, path, "has a threshold without a metric name"),
                Err(message) => check.add(line, &place, message),
                Ok(level) => {
                    if levels.insert(name.to_owned(), level).is_some() {
                        check.add(line, &place, "is specified twice");
                    }
                }
            }
        };
        match &node.value {
            Value::Text(text) => {
                for part in text.split(',') {
                    let (name, level) = part.rsplit_once('=').unwrap_or((part, ""));
                    add(self, node.line, name.trim(), level);
                }
            }
            Value::Map(entries) => {
                for entry in entries {
                    let text = match &entry.node.value {
                        Value::Int(number) => number.to_string(),
                        Value::Float(number) => number.to_string(),
                        Value::Text(text) => text.clone(),
                        other => other.kind().to_owned(),
                    };
                    add(self, entry.line, &entry.key, &text);
                }
            }
            _ => self.wrong_type(
                node,
                path,
                "a table of thresholds such as { Threads_running = 60 }",
            ),
        }
        levels
    }

    fn replicas(&mut self, fields: &Fields<'_>) -> Vec<Replica> {
        let path = "throttle.replicas";
        let Some(node) = fields.get("replicas") else {
            return Vec::new();
        };
        let Value::List(items) = &node.value else {
            self.wrong_type(node, path, "a list of URLs or names");
            return Vec::new();
        };
        let mut replicas = Vec::new();
        for (no, item) in (1..).zip(items) {
            let path = format!("{path}[{no}]");
            self.lines.insert(path.clone(), item.line);
            replicas.extend(match &item.value {
                Value::Text(text) => self.replica(text, &path),
                _ => {
                    let alone = Fields::from([(path.as_str(), item)]);
                    let (endpoint, _) = self.endpoint(&alone, &path, &["url", "user", "password"]);
                    self.known_engine(endpoint, &path)
                }
            });
        }
        replicas
    }

    fn replica(&mut self, text: &str, path: &str) -> Option<Replica> {
        for end in End::ALL {
            let listed = text.strip_prefix(&format!("{end}:"));
            if let Some(name) = listed.filter(|name| !name.is_empty()) {
                let name = name.to_owned();
                return Some(Replica::Listed { end, name });
            }
        }
        if has_password(text) {
            let message = "contains a password, which would be stored in the Raft log; use { url = \
                 \"…\", password = { env = \"…\" } }";
            self.add_at(path, message);
            return None;
        }
        let endpoint = Endpoint {
            url: theirs::ours(text),
            password: None,
        };
        self.known_engine(endpoint, path)
    }

    fn known_engine(&mut self, endpoint: Endpoint, path: &str) -> Option<Replica> {
        if endpoint.engine().is_some() {
            return Some(Replica::At(endpoint));
        }
        if !self.has_problem_within(path) {
            let message = "is not a valid replica: use its URL, or source:NAME or target:NAME with the \
                 name that its primary reports";
            self.add_at(path, message);
        }
        None
    }

    fn address(&mut self, fields: &Fields<'_>) -> Option<String> {
        let path = "throttle.http";
        let address = self.text(fields, path, false)?;
        let known = ["http://", "https://"];
        let rest = known.iter().find_map(|scheme| address.strip_prefix(scheme));
        let message = match rest {
            None | Some("") => "must be an HTTP URL such as \"http://oncall.internal/ok-to-copy\"",
            Some(_) if has_password(&address) => {
                "contains a password, which would be stored in the Raft log; remove it from \
                 the URL"
            }
            Some(_) => return Some(address),
        };
        self.add_at(path, message);
        None
    }

    fn window(&mut self, node: &Node, path: &str) -> Option<Window> {
        let keys = ["days", "from", "to", "tz", "max_rate", "pause"];
        let known = self.problems.len();
        let fields = self.fields(node, path, &keys);
        let days = self.amount(&fields, &join(path, "days"), str::parse::<Days>);
        let from = self.amount(&fields, &join(path, "from"), str::parse::<Clock>);
        let to = self.amount(&fields, &join(path, "to"), str::parse::<Clock>);
        let window = Window {
            days: days.unwrap_or(Days::ALL),
            from: from.unwrap_or(Clock::MIDNIGHT),
            to: to.unwrap_or(Clock::END),
            tz: self
                .text(&fields, &join(path, "tz"), true)
                .unwrap_or_default(),
            max_rate: self.rate(&fields, &join(path, "max_rate")),
            pause: self.flag(&fields, &join(path, "pause")),
        };
        if self.problems.len() > known {
            return None;
        }
        if !is_zone(&window.tz) {
            let message = format!(
                "{:?} is not a known time zone: use a name such as \"Europe/Paris\" or \"UTC\"",
                window.tz
            );
            self.add_at(&join(path, "tz"), message);
        } else if !window.pause && window.max_rate.is_free() {
            self.add_at(path, "has no effect: set `pause = true` or `max_rate`");
        }
        Some(window)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Entry, differences, flat, merge, remove, tree};
    use super::*;

    fn text(text: &str) -> Node {
        let value = Value::Text(text.to_owned());
        Node { line: 1, value }
    }

    /// Sets the value at a dotted key path.
    fn set(root: &mut Node, path: &str, node: Node) {
        let nested = path.rsplit('.').fold(node, |node, key| {
            let (key, line) = (key.to_owned(), 1);
            let value = Value::Map(vec![Entry { key, line, node }]);
            Node { line, value }
        });
        merge(root, nested);
    }

    fn empty() -> Node {
        Node {
            line: 1,
            value: Value::Map(Vec::new()),
        }
    }

    #[test]
    fn what_is_read_is_told_as_it_was_written() {
        let mut root = empty();
        set(&mut root, "throttle.max_rate.rows", text("50k/s"));
        set(
            &mut root,
            "throttle.max_load.source",
            text("Threads_running=60,x=1.5"),
        );
        set(
            &mut root,
            "throttle.critical_load.target.active_sessions",
            text("200"),
        );
        set(&mut root, "throttle.max_replica_lag", text("5s"));
        let value = Value::List(vec![text("target:standby1"), text("mysql://m@r1/shop")]);
        set(&mut root, "throttle.replicas", Node { line: 1, value });
        let mut window = empty();
        for (key, value) in [
            ("days", "mon-fri"),
            ("from", "08:00"),
            ("to", "19:00"),
            ("tz", "Europe/Paris"),
        ] {
            set(&mut window, key, text(value));
        }
        set(&mut window, "max_rate.rows", text("5k/s"));
        let value = Value::List(vec![window]);
        set(&mut root, "windows", Node { line: 1, value });
        let throttle = read_throttle(&root).expect("the settings are valid");
        assert_eq!(throttle.max_rate.rows, Some(50_000));
        assert_eq!(throttle.max_load.source["x"], Level(1_500));
        let told = tree(&throttle);
        assert_eq!(read_throttle(&told), Ok(throttle.clone()));
        let lines = flat(&told);
        assert_eq!(lines["throttle.max_rate.rows"], "50k/s");
        assert_eq!(lines["throttle.max_load.source.Threads_running"], "60");
        assert!(lines["windows"].contains("days = \"mon-fri\""), "{lines:?}");
        let mut less = told;
        let path = ["throttle", "max_rate"].map(str::to_owned);
        assert!(remove(&mut less, &path) && !remove(&mut less, &path));
        let less = read_throttle(&less).expect("the settings are valid");
        assert_eq!(
            differences(&throttle, &less),
            ["throttle.max_rate.rows unset"]
        );
        assert_eq!(
            differences(&less, &throttle),
            ["throttle.max_rate.rows=50k/s"]
        );
    }

    #[test]
    fn slips_are_told_by_their_place() {
        let said = |path: &str, value: &str| -> String {
            let mut root = empty();
            set(&mut root, path, text(value));
            let problems = read_throttle(&root).expect_err("the value is invalid");
            format!("{} {}", problems[0].path, problems[0].message)
        };
        for (path, value, part) in [
            (
                "throttle.max_rate.rows",
                "fast",
                "throttle.max_rate.rows \"fast\" is not a rate",
            ),
            ("throttle.max_rat", "1", "did you mean `max_rate`?"),
            (
                "throttle.max_load.source",
                "Threads_running",
                "is not a number",
            ),
            ("throttle.http", "ftp://x", "must be an HTTP URL"),
            ("throttle.http", "http://a:b@x/y", "contains a password"),
            ("throttle.governor", "no", "true or false"),
            ("windows", "mon", "a list of tables"),
        ] {
            let told = said(path, value);
            assert!(told.contains(part), "{path}: {told}");
        }
    }
}
