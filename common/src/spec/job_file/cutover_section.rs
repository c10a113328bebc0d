//! Parses the `[cutover]` section of a job file: limits, the write block method and hooks.

use super::{ConfigNode, ConfigValue, Fields, JobFileParser, accepted_keys, join_path};
use crate::base::duration::parse_duration_ms;
use crate::cutover::{CutoverOptions, Hook, HookKind, HookRun, LoginProbe, WriteBlockMethod};

/// The default timeout of a hook.
const HOOK_TIMEOUT_MS: u64 = 10_000;

impl JobFileParser {
    pub(super) fn read_cutover(&mut self, node: &ConfigNode) -> CutoverOptions {
        let fields = self.read_fields(node, "cutover", &accepted_keys::CUTOVER);
        let mut options = CutoverOptions::default();
        if let Some(ms) = self.read_duration(&fields, "cutover.max_lag") {
            options.max_lag_ms = ms;
        }
        if let Some(ms) = self.read_duration(&fields, "cutover.max_write_stop") {
            options.max_write_stop_ms = ms;
        }
        let is_none = |node: &&ConfigNode| node.value == ConfigValue::Text("none".to_owned());
        match fields.get("max_proof_age").copied().filter(is_none) {
            Some(_) => options.max_proof_age_ms = None,
            None => {
                if let Some(ms) = self.read_duration(&fields, "cutover.max_proof_age") {
                    options.max_proof_age_ms = Some(ms);
                }
            }
        }
        if fields.contains_key("reverse") {
            options.reverse = self.read_bool(&fields, "cutover.reverse");
        }
        options.stop = self.read_write_block_method(&fields);
        options.hold = self.read_hook(&fields, HookKind::Hold.name());
        options.switch = self.read_hook(&fields, HookKind::Switch.name());
        options.release = self.read_hook(&fields, HookKind::Release.name());
        options.probe = fields.get("probe").and_then(|node| self.read_probe(node));
        if options.hold.is_some() && options.release.is_none() {
            let message = "is required when `hold` is set; otherwise paused clients would never be \
                 resumed";
            self.report_at("cutover.release", message);
        }
        options
    }

    fn read_probe(&mut self, node: &ConfigNode) -> Option<LoginProbe> {
        let fields = self.read_fields(node, "cutover.probe", &accepted_keys::PROBE);
        let password = { fields.get("password") }
            .and_then(|node| self.read_secret(node, "cutover.probe.password"));
        let user = self.read_string(&fields, "cutover.probe.user", true)?;
        Some(LoginProbe { user, password })
    }

    pub(super) fn read_duration(&mut self, fields: &Fields<'_>, path: &str) -> Option<u64> {
        let text = self.read_string(fields, path, false)?;
        parse_duration_ms(&text)
            .map_err(|message| self.report_at(path, message))
            .ok()
    }

    /// Reads `cutover.stop`, which is either a method name or a hook.
    fn read_write_block_method(&mut self, fields: &Fields<'_>) -> WriteBlockMethod {
        let key = "stop";
        let Some(node) = fields.get(key) else {
            return WriteBlockMethod::Triggers;
        };
        if matches!(node.value, ConfigValue::Map(_)) {
            return self
                .read_hook(fields, key)
                .map_or(WriteBlockMethod::Triggers, WriteBlockMethod::Hook);
        }
        let [triggers, read_only, by_hand] = [
            WriteBlockMethod::Triggers,
            WriteBlockMethod::ReadOnly,
            WriteBlockMethod::ByHand,
        ];
        let words = [
            ("triggers", &triggers),
            ("read-only", &read_only),
            ("by-hand", &by_hand),
        ];
        let word = self.read_choice(fields, &join_path("cutover", key), &words);
        word.cloned().unwrap_or_default()
    }

    fn read_hook(&mut self, fields: &Fields<'_>, key: &str) -> Option<Hook> {
        let node = fields.get(key).copied()?;
        let path = join_path("cutover", key);
        let hook = self.read_fields(node, &path, &accepted_keys::HOOK);
        let timeout_ms = self.read_duration(&hook, &join_path(&path, "timeout"));
        let http = self.read_string(&hook, &join_path(&path, "http"), false);
        let exec = { hook.get("exec") }
            .map(|node| self.read_command_line(node, &join_path(&path, "exec")));
        let run = match (exec, http) {
            (Some(words), None) if !words.is_empty() => HookRun::Exec(words),
            (None, Some(url)) if super::has_password(&url) => {
                let message = "contains a password, which would be stored in the Raft log; remove it \
                     from the URL";
                self.report_at(&join_path(&path, "http"), message);
                return None;
            }
            (None, Some(url)) => HookRun::Http(url),
            _ => {
                let message = "needs exactly one of `exec` (a program and its arguments) and `http` (a \
                     URL)";
                self.report(node.line, &path, message);
                return None;
            }
        };
        Some(Hook {
            run,
            timeout_ms: timeout_ms.unwrap_or(HOOK_TIMEOUT_MS),
        })
    }

    pub(super) fn read_command_line(&mut self, node: &ConfigNode, path: &str) -> Vec<String> {
        let ConfigValue::List(items) = &node.value else {
            self.wrong_type(node, path, "a list of strings");
            return Vec::new();
        };
        let mut words = Vec::new();
        for item in items {
            match &item.value {
                ConfigValue::Text(word) => words.push(word.clone()),
                _ => self.wrong_type(item, path, "a quoted string"),
            }
        }
        words
    }
}
