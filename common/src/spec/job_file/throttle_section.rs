//! Parses the `throttle` and `windows` sections of a job file. `sterna set` also uses this to
//! change the settings of a running job.

use std::collections::BTreeMap;

use super::accepted_keys::{self, Section};
use super::{ConfigNode, ConfigValue, Fields, FileProblem, JobFileParser, has_password, join_path};
use crate::base::duration::parse_duration_ms;
use crate::engine::driver_url_conversion;
use crate::spec::job::Endpoint;
use crate::throttle::{
    LoadLimits, MetricValue, MonitoredSide, RateLimit, Replica, ThrottleSettings, TimeOfDay,
    TimeWindow, Weekdays, is_time_zone, parse_bytes_rate, parse_rows_rate,
};

/// Parses a value tree that contains only the `throttle` and `windows` keys.
pub fn read_throttle(root: &ConfigNode) -> Result<ThrottleSettings, Vec<FileProblem>> {
    let (throttle, check) = check_throttle(root);
    if check.problems.is_empty() {
        Ok(throttle)
    } else {
        Err(check.problems)
    }
}

/// Returns the errors for unknown keys in a tree of throttling settings, ignoring invalid values.
pub fn unknown_throttle_keys(root: &ConfigNode) -> Vec<FileProblem> {
    let (_, mut check) = check_throttle(root);
    check
        .problems
        .retain(|problem| check.unknown_paths.contains(&problem.path));
    check.problems
}

fn check_throttle(root: &ConfigNode) -> (ThrottleSettings, JobFileParser) {
    let mut check = JobFileParser::default();
    check.lines.insert(String::new(), root.line);
    let fields = check.read_named_fields(root, "", &["throttle", "windows"]);
    let throttle = check.read_throttle_sections(&fields);
    check.problems.sort();
    (throttle, check)
}

fn parse_percent(text: &str) -> Result<u8, String> {
    let percent = text
        .strip_suffix('%')
        .and_then(|number| number.trim().parse().ok());
    percent
        .filter(|percent| (1..=100).contains(percent))
        .ok_or_else(|| format!("{text:?} is not a whole percentage from 1% to 100%"))
}

impl JobFileParser {
    pub(super) fn read_throttle_sections(&mut self, root: &Fields<'_>) -> ThrottleSettings {
        let mut throttle = ThrottleSettings::default();
        if let Some(node) = root.get("throttle") {
            let fields = self.read_fields(node, "throttle", &accepted_keys::THROTTLE);
            throttle.max_rate = self.read_rate(&fields, "throttle.max_rate");
            (throttle.max_load, _) =
                self.read_load_limits(&fields, "throttle.max_load", &accepted_keys::MAX_LOAD);
            let path = "throttle.critical_load";
            let (critical, more) =
                self.read_load_limits(&fields, path, &accepted_keys::CRITICAL_LOAD);
            throttle.critical_load = critical;
            if let Some(ms) =
                self.read_parsed(&more, &join_path(path, "recheck"), parse_duration_ms)
            {
                throttle.recheck_ms = ms;
            }
            let lag = self.read_parsed(&fields, "throttle.max_replica_lag", parse_duration_ms);
            throttle.max_replica_lag_ms = lag;
            throttle.replicas = self.read_replicas(&fields);
            throttle.http = self.read_http_url(&fields);
            throttle.command = self.read_string(&fields, "throttle.command", false);
            if fields.contains_key("governor") {
                throttle.governor = self.read_bool(&fields, "throttle.governor");
            }
            if let Some(percent) = self.read_parsed(&fields, "throttle.min_speed", parse_percent) {
                throttle.min_speed_percent = percent;
            }
        }
        for (path, node) in self.read_items(root, "windows") {
            throttle.windows.extend(self.read_window(node, &path));
        }
        throttle
    }

    /// Reads a key and converts its value with `parse`.
    fn read_parsed<T>(
        &mut self,
        fields: &Fields<'_>,
        path: &str,
        parse: fn(&str) -> Result<T, String>,
    ) -> Option<T> {
        let text = match &fields.get(path.rsplit('.').next().unwrap_or(path))?.value {
            // Pass a bare number on as text, so that the parser's message shows the missing unit.
            ConfigValue::Int(number) => number.to_string(),
            _ => self.read_string(fields, path, false)?,
        };
        match parse(&text) {
            Ok(amount) => Some(amount),
            Err(message) => {
                self.report_at(path, message);
                None
            }
        }
    }

    fn read_rate(&mut self, fields: &Fields<'_>, path: &str) -> RateLimit {
        let Some(node) = fields.get("max_rate") else {
            return RateLimit::default();
        };
        let fields = self.read_fields(node, path, &accepted_keys::RATE);
        RateLimit {
            rows: self.read_parsed(&fields, &join_path(path, "rows"), parse_rows_rate),
            bytes: self.read_parsed(&fields, &join_path(path, "bytes"), parse_bytes_rate),
        }
    }

    /// Reads the load thresholds for source and target. Also returns the section's fields.
    fn read_load_limits<'a>(
        &mut self,
        fields: &Fields<'a>,
        path: &str,
        section: &Section,
    ) -> (LoadLimits, Fields<'a>) {
        let key = path.rsplit('.').next().unwrap_or(path);
        let mut loads = LoadLimits::default();
        let Some(node) = fields.get(key) else {
            return (loads, Fields::new());
        };
        let fields = self.read_fields(node, path, section);
        for end in MonitoredSide::ALL {
            let name = end.to_string();
            if let Some(node) = fields.get(name.as_str()) {
                let levels = self.read_thresholds(node, &join_path(path, &name));
                match end {
                    MonitoredSide::Source => loads.source = levels,
                    MonitoredSide::Target => loads.target = levels,
                }
            }
        }
        (loads, fields)
    }

    /// Reads load thresholds written as `{ Threads_running = 60 }` or, as in gh-ost,
    /// `"Threads_running=60,Threads_connected=500"`.
    fn read_thresholds(&mut self, node: &ConfigNode, path: &str) -> BTreeMap<String, MetricValue> {
        let mut levels = BTreeMap::new();
        let mut add = |parser: &mut JobFileParser, line: u32, name: &str, text: &str| {
            let key_path = join_path(path, name);
            match text.parse::<MetricValue>() {
                _ if name.is_empty() => {
                    parser.report(line, path, "has a threshold without a metric name")
                }
                Err(message) => parser.report(line, &key_path, message),
                Ok(level) => {
                    if levels.insert(name.to_owned(), level).is_some() {
                        parser.report(line, &key_path, "is specified twice");
                    }
                }
            }
        };
        match &node.value {
            ConfigValue::Text(text) => {
                for part in text.split(',') {
                    let (name, level) = part.rsplit_once('=').unwrap_or((part, ""));
                    add(self, node.line, name.trim(), level);
                }
            }
            ConfigValue::Map(entries) => {
                for entry in entries {
                    let text = match &entry.node.value {
                        ConfigValue::Int(number) => number.to_string(),
                        ConfigValue::Float(number) => number.to_string(),
                        ConfigValue::Text(text) => text.clone(),
                        other => other.type_name().to_owned(),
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

    fn read_replicas(&mut self, fields: &Fields<'_>) -> Vec<Replica> {
        let path = "throttle.replicas";
        let Some(node) = fields.get("replicas") else {
            return Vec::new();
        };
        let ConfigValue::List(items) = &node.value else {
            self.wrong_type(node, path, "a list of URLs or names");
            return Vec::new();
        };
        let mut replicas = Vec::new();
        for (no, item) in (1..).zip(items) {
            let path = format!("{path}[{no}]");
            self.lines.insert(path.clone(), item.line);
            replicas.extend(match &item.value {
                ConfigValue::Text(text) => self.read_replica(text, &path),
                _ => {
                    let alone = Fields::from([(path.as_str(), item)]);
                    let (endpoint, _) = self.read_endpoint(&alone, &path, &accepted_keys::SOURCE);
                    self.replica_from_endpoint(endpoint, &path)
                }
            });
        }
        replicas
    }

    fn read_replica(&mut self, text: &str, path: &str) -> Option<Replica> {
        for end in MonitoredSide::ALL {
            let listed = text.strip_prefix(&format!("{end}:"));
            if let Some(name) = listed.filter(|name| !name.is_empty()) {
                let name = name.to_owned();
                return Some(Replica::Listed { end, name });
            }
        }
        if has_password(text) {
            let message = "contains a password, which would be stored in the Raft log; use { url = \
                 \"…\", password = { env = \"…\" } }";
            self.report_at(path, message);
            return None;
        }
        let endpoint = Endpoint {
            url: driver_url_conversion::normalize_url(text),
            password: None,
        };
        self.replica_from_endpoint(endpoint, path)
    }

    fn replica_from_endpoint(&mut self, endpoint: Endpoint, path: &str) -> Option<Replica> {
        if endpoint.engine().is_some() {
            return Some(Replica::At(endpoint));
        }
        if !self.has_problem_within(path) {
            let message = "is not a valid replica: use its URL, or source:NAME or target:NAME with the \
                 name that its primary reports";
            self.report_at(path, message);
        }
        None
    }

    fn read_http_url(&mut self, fields: &Fields<'_>) -> Option<String> {
        let path = "throttle.http";
        let address = self.read_string(fields, path, false)?;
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
        self.report_at(path, message);
        None
    }

    fn read_window(&mut self, node: &ConfigNode, path: &str) -> Option<TimeWindow> {
        let known = self.problems.len();
        let fields = self.read_fields(node, path, &accepted_keys::WINDOW);
        let days = self.read_parsed(&fields, &join_path(path, "days"), str::parse::<Weekdays>);
        let from = self.read_parsed(&fields, &join_path(path, "from"), str::parse::<TimeOfDay>);
        let to = self.read_parsed(&fields, &join_path(path, "to"), str::parse::<TimeOfDay>);
        let window = TimeWindow {
            days: days.unwrap_or(Weekdays::ALL),
            from: from.unwrap_or(TimeOfDay::MIDNIGHT),
            to: to.unwrap_or(TimeOfDay::END),
            tz: self
                .read_string(&fields, &join_path(path, "tz"), true)
                .unwrap_or_default(),
            max_rate: self.read_rate(&fields, &join_path(path, "max_rate")),
            pause: self.read_bool(&fields, &join_path(path, "pause")),
        };
        if self.problems.len() > known {
            return None;
        }
        if !is_time_zone(&window.tz) {
            let message = format!(
                "{:?} is not a known time zone: use a name such as \"Europe/Paris\" or \"UTC\"",
                window.tz
            );
            self.report_at(&join_path(path, "tz"), message);
        } else if !window.pause && window.max_rate.is_free() {
            self.report_at(path, "has no effect: set `pause = true` or `max_rate`");
        }
        Some(window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::job_file::{
        ConfigEntry, diff_throttle, flatten_tree, merge_tree, remove_key, throttle_to_tree,
    };

    fn text(text: &str) -> ConfigNode {
        let value = ConfigValue::Text(text.to_owned());
        ConfigNode { line: 1, value }
    }

    /// Sets the value at a dotted key path.
    fn set(root: &mut ConfigNode, path: &str, node: ConfigNode) {
        let nested = path.rsplit('.').fold(node, |node, key| {
            let (key, line) = (key.to_owned(), 1);
            let value = ConfigValue::Map(vec![ConfigEntry { key, line, node }]);
            ConfigNode { line, value }
        });
        merge_tree(root, nested);
    }

    fn empty() -> ConfigNode {
        ConfigNode {
            line: 1,
            value: ConfigValue::Map(Vec::new()),
        }
    }

    #[test]
    fn throttle_settings_round_trip() {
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
        let value = ConfigValue::List(vec![text("target:standby1"), text("mysql://m@r1/shop")]);
        set(
            &mut root,
            "throttle.replicas",
            ConfigNode { line: 1, value },
        );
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
        let value = ConfigValue::List(vec![window]);
        set(&mut root, "windows", ConfigNode { line: 1, value });
        let throttle = read_throttle(&root).expect("the settings are valid");
        assert_eq!(throttle.max_rate.rows, Some(50_000));
        assert_eq!(throttle.max_load.source["x"], MetricValue(1_500));
        let tree = throttle_to_tree(&throttle);
        assert_eq!(read_throttle(&tree), Ok(throttle.clone()));
        let lines = flatten_tree(&tree);
        assert_eq!(lines["throttle.max_rate.rows"], "50k/s");
        assert_eq!(lines["throttle.max_load.source.Threads_running"], "60");
        assert!(lines["windows"].contains("days = \"mon-fri\""), "{lines:?}");
        let mut less = tree;
        let path = ["throttle", "max_rate"].map(str::to_owned);
        assert!(remove_key(&mut less, &path) && !remove_key(&mut less, &path));
        let less = read_throttle(&less).expect("the settings are valid");
        assert_eq!(
            diff_throttle(&throttle, &less),
            ["throttle.max_rate.rows unset"]
        );
        assert_eq!(
            diff_throttle(&less, &throttle),
            ["throttle.max_rate.rows=50k/s"]
        );
    }

    #[test]
    fn errors_name_the_key_path() {
        let first_error = |path: &str, value: &str| -> String {
            let mut root = empty();
            set(&mut root, path, text(value));
            let problems = read_throttle(&root).expect_err("the value is invalid");
            format!("{} {}", problems[0].path, problems[0].message)
        };
        for (path, value, part) in [
            (
                "throttle.max_rate.rows",
                "fast",
                "throttle.max_rate.rows \"fast\" is not a valid row rate",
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
            ("throttle.min_speed", "0%", "from 1% to 100%"),
            ("windows", "mon", "a list of tables"),
        ] {
            let message = first_error(path, value);
            assert!(message.contains(part), "{path}: {message}");
        }
    }
}
