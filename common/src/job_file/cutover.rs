//! Parses the `[cutover]` section of a job file: limits, the write block method and hooks.

use super::text::parse_time;
use super::{Check, Fields, Node, Value, join};
use crate::cutover::{CutoverOptions, Hook, HookKind, HookRun, Stop};

/// The default timeout of a hook.
const HOOK_TIMEOUT_MS: u64 = 10_000;

impl Check {
    pub(super) fn cutover(&mut self, node: &Node) -> CutoverOptions {
        const KEYS: [&str; 8] = [
            "max_lag",
            "max_write_stop",
            "max_proof_age",
            "reverse",
            "stop",
            "hold",
            "switch",
            "release",
        ];
        let fields = self.fields(node, "cutover", &KEYS);
        let mut options = CutoverOptions::default();
        if let Some(ms) = self.time(&fields, "cutover.max_lag") {
            options.max_lag_ms = ms;
        }
        if let Some(ms) = self.time(&fields, "cutover.max_write_stop") {
            options.max_write_stop_ms = ms;
        }
        let is_none = |node: &&Node| node.value == Value::Text("none".to_owned());
        match fields.get("max_proof_age").copied().filter(is_none) {
            Some(_) => options.max_proof_age_ms = None,
            None => {
                if let Some(ms) = self.time(&fields, "cutover.max_proof_age") {
                    options.max_proof_age_ms = Some(ms);
                }
            }
        }
        if fields.contains_key("reverse") {
            options.reverse = self.flag(&fields, "cutover.reverse");
        }
        options.stop = self.stop(&fields);
        options.hold = self.hook(&fields, HookKind::Hold.name());
        options.switch = self.hook(&fields, HookKind::Switch.name());
        options.release = self.hook(&fields, HookKind::Release.name());
        if options.hold.is_some() && options.release.is_none() {
            let message = "is required when `hold` is set; otherwise paused clients would never be \
                 resumed";
            self.add_at("cutover.release", message);
        }
        options
    }

    fn time(&mut self, fields: &Fields<'_>, path: &str) -> Option<u64> {
        let text = self.text(fields, path, false)?;
        parse_time(&text)
            .map_err(|message| self.add_at(path, message))
            .ok()
    }

    /// Reads `cutover.stop`, which is either a method name or a hook.
    fn stop(&mut self, fields: &Fields<'_>) -> Stop {
        let key = "stop";
        let Some(node) = fields.get(key) else {
            return Stop::Triggers;
        };
        if matches!(node.value, Value::Map(_)) {
            return self.hook(fields, key).map_or(Stop::Triggers, Stop::Hook);
        }
        let [triggers, read_only, by_hand] = [Stop::Triggers, Stop::ReadOnly, Stop::ByHand];
        let words = [
            ("triggers", &triggers),
            ("read-only", &read_only),
            ("by-hand", &by_hand),
        ];
        let word = self.choice(fields, &join("cutover", key), &words);
        word.cloned().unwrap_or_default()
    }

    fn hook(&mut self, fields: &Fields<'_>, key: &str) -> Option<Hook> {
        let node = fields.get(key).copied()?;
        let path = join("cutover", key);
        let hook = self.fields(node, &path, &["exec", "http", "timeout"]);
        let timeout_ms = self.time(&hook, &join(&path, "timeout"));
        let http = self.text(&hook, &join(&path, "http"), false);
        let exec = { hook.get("exec") }.map(|node| self.words(node, &join(&path, "exec")));
        let run = match (exec, http) {
            (Some(words), None) if !words.is_empty() => HookRun::Exec(words),
            (None, Some(url)) if super::has_password(&url) => {
                let message = "contains a password, which would be stored in the Raft log; remove it \
                     from the URL";
                self.add_at(&join(&path, "http"), message);
                return None;
            }
            (None, Some(url)) => HookRun::Http(url),
            _ => {
                let message =
                    "needs exactly one of `exec` (a program and its arguments) and `http` (a \
                     URL)";
                self.add(node.line, &path, message);
                return None;
            }
        };
        Some(Hook {
            run,
            timeout_ms: timeout_ms.unwrap_or(HOOK_TIMEOUT_MS),
        })
    }

    fn words(&mut self, node: &Node, path: &str) -> Vec<String> {
        let Value::List(items) = &node.value else {
            self.wrong_type(node, path, "a list of strings");
            return Vec::new();
        };
        let mut words = Vec::new();
        for item in items {
            match &item.value {
                Value::Text(word) => words.push(word.clone()),
                _ => self.wrong_type(item, path, "a quoted string"),
            }
        }
        words
    }
}
