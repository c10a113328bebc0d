//! Validates a shard map, and stores it in the rules of each member.
//!
//! In a valid map, every key value and NULL belong to exactly one shard. The map is a rule, so every
//! job that is derived from a member has it.

use std::collections::BTreeSet;

use super::{GroupKind, GroupMember, ShardBounds, ShardMap, ShardMethod, ShardValue};
use crate::base::error_code::{Code, Failure};
use crate::base::glob_pattern::{Pattern, PatternSet};
use crate::spec::job::{JobSpec, VerifyMode};
use crate::spec::transform_rules::TableRule;

/// Limits the job of a split's or merge's member to its rows.
///
/// # Errors
///
/// Fails if the map is invalid, or the job has an option that shards do not support.
pub(crate) fn configure_member(spec: &mut JobSpec, member: &GroupMember) -> Result<(), Failure> {
    spec.rules.retain(|rule| !rule.is_shard_rule());
    let rule = TableRule {
        shards: Some(Box::new(member.clone())),
        ..TableRule::default()
    };
    spec.rules.insert(0, rule);
    if spec.fills_shard() && spec.shares_tables() {
        let failure = invalid_map("a shard owns all rows of its tables, so a split cannot append");
        return Err(failure.fix("to load tables that exist, use --target-mode truncate"));
    }
    spec.shard_member().map(drop)
}

fn invalid_map(what: impl std::fmt::Display) -> Failure {
    Failure::new(Code::JobFile, format!("sharding: {what}"))
}

impl TableRule {
    /// Returns whether the rule holds a shard map, from which planning derives each table's filter.
    pub fn is_shard_rule(&self) -> bool {
        self.shards.is_some()
    }
}

impl JobSpec {
    /// Returns the job's place in its split or merge.
    pub fn placement(&self) -> Option<&GroupMember> {
        self.rules.first()?.shards.as_deref()
    }

    /// Returns whether a shard map selects the job's rows.
    pub fn is_sharded(&self) -> bool {
        self.fills_shard()
            || self
                .placement()
                .and_then(GroupMember::shard_map)
                .is_some_and(|map| map.method.is_some())
    }

    /// Returns whether the job's target is a shard of its source, and has no rows of other writers.
    pub fn fills_shard(&self) -> bool {
        self.placement()
            .is_some_and(|member| matches!(member.kind, GroupKind::Split(_)))
    }

    /// Returns whether the final verification requires that no row has entered or left the shard. Members
    /// that end without a cutover stop at different moments, between which a row could change its shard.
    pub fn verifies_placement(&self) -> bool {
        self.is_sharded() && self.loads_live_database() && self.verify == VerifyMode::Full
    }

    /// Fails for a shard whose final verification is turned off, so that only a cutover may end it.
    pub fn require_placement_check(&self) -> Result<(), Failure> {
        if !self.is_sharded() || !self.loads_live_database() || self.verifies_placement() {
            return Ok(());
        }
        let what = "without a cutover, a row that changes its shard can be lost or doubled, and \
                    `--verify none` would not detect that";
        let fix = "repeat the clone or apply command with `--verify full`, or use --follow and `sterna cutover`";
        Err(Failure::new(Code::WrongState, what).fix(fix))
    }

    /// Returns the validated contents of the job's shard rule.
    pub fn shard_member(&self) -> Result<Option<GroupMember>, Failure> {
        let Some(member) = self.placement().filter(|_| self.is_sharded()) else {
            return Ok(None);
        };
        let count = member.members.len();
        let map = member
            .shard_map()
            .filter(|map| map.shards.len() == count && member.index < count);
        let map = map.ok_or_else(|| invalid_map("every member needs one shard"))?;
        map.validate(&member.members).map_err(invalid_map)?;
        Ok(Some(member.clone()))
    }
}

impl GroupMember {
    /// Returns the map of a split or merge.
    pub fn shard_map(&self) -> Option<&ShardMap> {
        match &self.kind {
            GroupKind::Split(map) | GroupKind::Merge(map) => Some(map),
            GroupKind::Server(_) => None,
        }
    }
}

impl ShardValue {
    /// Formats the value as a CEL literal.
    pub(crate) fn literal(&self) -> String {
        match self {
            ShardValue::Integer(value) => value.to_string(),
            ShardValue::Text(text) => serde_json::Value::from(text.as_str()).to_string(),
        }
    }
}

impl ShardMap {
    /// Returns whether a `reference` pattern matches the table's own name.
    pub fn is_reference(&self, table: &str) -> bool {
        PatternSet::stored(&self.reference).is_match(table)
    }

    /// Returns the shard of NULL: the one that asks for it, else the default shard, else the first.
    pub fn null_shard(&self) -> usize {
        let stated = self.shards.iter().position(|shard| shard.nulls);
        stated
            .or(self.shards.iter().position(|shard| shard.default))
            .unwrap_or(0)
    }

    /// Returns all bounds and listed values.
    pub(crate) fn stated_values(&self) -> impl Iterator<Item = &ShardValue> {
        self.shards
            .iter()
            .flat_map(|shard| shard.values.iter().chain(&shard.from).chain(&shard.to))
    }

    fn validate(&self, names: &[String]) -> Result<(), String> {
        let method = self.method.ok_or("`method` is required")?;
        if self.shards.len() < 2 {
            return Err("at least two shards are required".to_owned());
        }
        if self.key.is_none() && self.keys.is_empty() {
            return Err("`key` or `keys` is required".to_owned());
        }
        for pattern in self.keys.keys().chain(&self.reference) {
            Pattern::parse(pattern).map_err(|error| error.to_string())?;
        }
        if self.shards.iter().filter(|shard| shard.nulls).count() > 1 {
            return Err("only one shard can have `nulls = true`".to_owned());
        }
        let is_text = |value: &ShardValue| matches!(value, ShardValue::Text(_));
        if self.stated_values().any(is_text) && !self.stated_values().all(is_text) {
            return Err("the values must be either all integers or all strings".to_owned());
        }
        let shards = Vec::from_iter(names.iter().zip(&self.shards));
        for (name, shard) in &shards {
            if method != ShardMethod::Range && (shard.from.is_some() || shard.to.is_some()) {
                return Err(format!(
                    "shard {name}: `from` and `to` need the method range"
                ));
            }
            if method != ShardMethod::List && (shard.default || !shard.values.is_empty()) {
                return Err(format!(
                    "shard {name}: `values` and `default` need the method list"
                ));
            }
        }
        match method {
            ShardMethod::Hash | ShardMethod::Modulo => Ok(()),
            ShardMethod::Range => validate_ranges(shards),
            ShardMethod::List => validate_lists(&shards),
        }
    }
}

fn validate_ranges(mut shards: Vec<(&String, &ShardBounds)>) -> Result<(), String> {
    shards.sort_by_key(|(_, shard)| shard.from.clone());
    for (at, (name, shard)) in shards.iter().enumerate() {
        if shard.to.is_some() && shard.to <= shard.from {
            return Err(format!("shard {name}: `from` must be less than `to`"));
        }
        if let (0, Some(from)) = (at, &shard.from) {
            return Err(format!(
                "no shard has the values below {}; omit `from` in shard {name}",
                from.literal()
            ));
        }
        return Err(match (&shard.to, shards.get(at + 1)) {
            (None, None) => continue,
            (Some(_), Some((_, next))) if shard.to == next.from => continue,
            (Some(to), next) if next.is_none_or(|(_, next)| shard.to < next.from) => {
                format!(
                    "no shard has the value {}; raise or omit `to` in shard {name}",
                    to.literal()
                )
            }
            _ => format!(
                "the ranges of shards {name} and {} overlap",
                shards[at + 1].0
            ),
        });
    }
    Ok(())
}

fn validate_lists(shards: &[(&String, &ShardBounds)]) -> Result<(), String> {
    let mut listed = BTreeSet::new();
    for (name, shard) in shards {
        if shard.values.is_empty() && !shard.default && !shard.nulls {
            return Err(format!("shard {name} has no `values`"));
        }
        if let Some(value) = shard.values.iter().find(|value| !listed.insert(*value)) {
            return Err(format!("the value {} is listed twice", value.literal()));
        }
    }
    if shards.iter().filter(|(_, shard)| shard.default).count() != 1 {
        return Err(
            "exactly one shard needs `default = true`, for the values that no list has".to_owned(),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_map_covers_every_value_once() {
        for (method, shards, is_valid) in [
            ("hash", json!([{}, {"nulls": true}]), true),
            ("hash", json!([{"nulls": true}, {"nulls": true}]), false),
            ("modulo", json!([{"to": 1}, {"from": 1}]), false),
            ("range", json!([{"from": 1}, {"to": 1}]), true),
            ("range", json!([{}, {}]), false),
            ("range", json!([{"to": 1}, {"from": 2}]), false),
            ("range", json!([{"to": 2}, {"from": 1}]), false),
            ("range", json!([{"from": 0, "to": 1}, {"from": 1}]), false),
            ("range", json!([{"to": 1}, {"from": 1, "to": 2}]), false),
            ("list", json!([{"values": [1]}, {"default": true}]), true),
            ("list", json!([{"values": [1]}, {"values": [2]}]), false),
            (
                "list",
                json!([{"values": [1, "1"]}, {"default": true}]),
                false,
            ),
            (
                "list",
                json!([{"values": [1]}, {"values": [1], "default": true}]),
                false,
            ),
        ] {
            let map = json!({"method": method, "key": "k", "shards": shards});
            let map: ShardMap = serde_json::from_value(map).expect("a map");
            let result = map.validate(&["a".to_owned(), "b".to_owned()]);
            assert_eq!(result.is_ok(), is_valid, "{map:?}: {result:?}");
        }
    }
}
