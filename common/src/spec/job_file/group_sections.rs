//! Parses the keys that describe a job group: `databases`, `shards`, `sources` and `sharding`.
//! The coverage of a shard map is validated when the group is expanded.

use std::collections::BTreeMap;

use super::accepted_keys::{self, Section};
use super::{ConfigNode, ConfigValue, Fields, JobFileParser, join_path};
use crate::base::glob_pattern::Pattern;
use crate::engine::server_url::ServerUrl;
use crate::spec::group::expansion::GroupSpec;
use crate::spec::group::{DatabaseSelection, GroupKind, ShardBounds, ShardMap, ShardValue};
use crate::spec::job::Endpoint;

/// The keys that each select one kind of group.
const GROUP_KEYS: [&str; 3] = ["databases", "shards", "sources"];
/// Maximum number of shards or sources. Every member stores the whole shard map.
const ENDPOINTS_MAX: usize = 256;

impl JobFileParser {
    pub(super) fn read_group(&mut self, root: &Fields<'_>) -> Option<GroupSpec> {
        let mut present = GROUP_KEYS.into_iter().filter(|key| root.contains_key(key));
        let key = present.next();
        if root.contains_key("sharding") && matches!(key, None | Some("databases")) {
            self.report_at("sharding", "requires `shards` or `sources`");
        }
        let key = key?;
        for other in present {
            self.report_at(other, format!("cannot be combined with `{key}`"));
        }
        if key == "databases" {
            let fields = self.read_fields(root.get(key)?, key, &accepted_keys::DATABASES);
            let selection = DatabaseSelection {
                include: self.read_globs(&fields, "databases.include"),
                exclude: self.read_globs(&fields, "databases.exclude"),
                ..DatabaseSelection::default()
            };
            return Some(GroupSpec::new(GroupKind::Server(selection), Vec::new()));
        }
        let mut map = self.read_sharding(root);
        let endpoints = self.read_members(root, key, &mut map);
        let is_split = key == "shards";
        let needs_method = is_split
            || map.key.is_some()
            || !map.keys.is_empty()
            || map
                .shards
                .iter()
                .any(|bounds| *bounds != ShardBounds::default());
        if needs_method && map.method.is_none() && !self.has_problem_within("sharding") {
            self.report_at("sharding.method", "is missing");
        }
        let kind = if is_split {
            GroupKind::Split(map)
        } else {
            GroupKind::Merge(map)
        };
        Some(GroupSpec::new(kind, endpoints))
    }

    /// Reads `[source]` or `[target]`. If the group lists the databases of that side, the section
    /// holds only their shared settings, and the first database stands for all.
    pub(super) fn read_side<'a>(
        &mut self,
        root: &Fields<'a>,
        (role, section): (&str, &Section),
        group: Option<&mut GroupSpec>,
    ) -> (Endpoint, Fields<'a>) {
        let Some(group) = group.filter(|group| group.endpoint_role() == Some(role)) else {
            return self.read_endpoint(root, role, section);
        };
        let fields = root
            .get(role)
            .map(|node| self.read_fields(node, role, section))
            .unwrap_or_default();
        if fields.contains_key("url") {
            self.report_at(
                &join_path(role, "url"),
                "cannot be set, because each member of the group has its own URL",
            );
        }
        // The members' URLs are validated under their own keys.
        self.problem_paths.insert(join_path(role, "url"));
        let user = self.read_string(&fields, &join_path(role, "user"), false);
        let password = fields
            .get("password")
            .and_then(|node| self.read_secret(node, &join_path(role, "password")));
        for (_, endpoint) in &mut group.endpoints {
            if let Some(Ok(url)) = user
                .as_ref()
                .map(|user| super::with_user(&endpoint.url, user))
            {
                endpoint.url = url;
            }
            if endpoint.password.is_none() {
                endpoint.password.clone_from(&password);
            }
        }
        let first = group
            .endpoints
            .first()
            .map(|(_, endpoint)| endpoint.clone());
        (first.unwrap_or_else(|| Endpoint::new("")), fields)
    }

    fn read_sharding(&mut self, root: &Fields<'_>) -> ShardMap {
        let Some(node) = root.get("sharding") else {
            return ShardMap::default();
        };
        let fields = self.read_fields(node, "sharding", &accepted_keys::SHARDING);
        ShardMap {
            method: self.read_choice(&fields, "sharding.method", &accepted_keys::SHARD_METHODS),
            key: self.read_optional_name(&fields, "sharding.key"),
            keys: fields
                .get("keys")
                .map(|node| self.read_shard_keys(node))
                .unwrap_or_default(),
            reference: self.read_globs(&fields, "sharding.reference"),
            ignore_auto_increment: self.read_bool(&fields, "sharding.ignore_auto_increment"),
            ..ShardMap::default()
        }
    }

    fn read_shard_keys(&mut self, node: &ConfigNode) -> BTreeMap<String, String> {
        let expected = [
            "a table that maps table patterns to columns",
            "a column name",
        ];
        let keys = self.read_name_map(node, "sharding.keys", expected);
        for (pattern, _) in &keys {
            if let Err(error) = Pattern::parse(pattern) {
                self.report_at("sharding.keys", error.to_string());
            }
        }
        keys.into_iter().collect()
    }

    /// Reads the list of shards or sources, and adds their bounds to `map`.
    fn read_members(
        &mut self,
        root: &Fields<'_>,
        key: &str,
        map: &mut ShardMap,
    ) -> Vec<(String, Endpoint)> {
        let items = self.read_items(root, key);
        if !(2..=ENDPOINTS_MAX).contains(&items.len()) && !self.has_problem_within(key) {
            self.report_at(key, format!("must have 2 to {ENDPOINTS_MAX} entries"));
        }
        let mut members: Vec<(String, Endpoint)> = Vec::new();
        for (path, node) in items.into_iter().take(ENDPOINTS_MAX) {
            let item = Fields::from([(path.as_str(), node)]);
            let (endpoint, fields) = self.read_endpoint(&item, &path, &accepted_keys::MEMBER);
            if !self.has_problem_within(&path)
                && let Some(message) = url_problem(&endpoint, &members)
            {
                self.report_at(&join_path(&path, "url"), message);
            }
            let name_path = join_path(&path, "name");
            let name = self
                .read_optional_name(&fields, &name_path)
                .unwrap_or_else(|| members.len().to_string());
            if members.iter().any(|(other, _)| *other == name) {
                self.report_at(&name_path, format!("{name:?} is used twice"));
            }
            map.shards.push(self.read_bounds(&fields, &path));
            members.push((name, endpoint));
        }
        members
    }

    fn read_bounds(&mut self, fields: &Fields<'_>, path: &str) -> ShardBounds {
        let [from, to] = ["from", "to"]
            .map(|key| self.read_shard_value(fields.get(key)?, &join_path(path, key)));
        let (mut values, list) = (Vec::new(), join_path(path, "values"));
        if let Some(node) = fields.get("values") {
            match &node.value {
                ConfigValue::List(items) => values.extend(
                    items
                        .iter()
                        .filter_map(|item| self.read_shard_value(item, &list)),
                ),
                _ => self.wrong_type(node, &list, "a list of integers or strings"),
            }
        }
        ShardBounds {
            from,
            to,
            values,
            default: self.read_bool(fields, &join_path(path, "default")),
            nulls: self.read_bool(fields, &join_path(path, "nulls")),
        }
    }

    fn read_shard_value(&mut self, node: &ConfigNode, path: &str) -> Option<ShardValue> {
        match &node.value {
            ConfigValue::Int(number) => Some(ShardValue::Integer(*number)),
            ConfigValue::Text(text) => Some(ShardValue::Text(text.clone())),
            _ => {
                self.wrong_type(node, path, "an integer or a string");
                None
            }
        }
    }
}

/// Returns why `endpoint` cannot follow the `earlier` members of its list.
fn url_problem(endpoint: &Endpoint, earlier: &[(String, Endpoint)]) -> Option<String> {
    if endpoint.engine().is_none() {
        return Some("is not the URL of a database".to_owned());
    }
    if ServerUrl::parse(&endpoint.url).is_some_and(|url| url.database().is_empty()) {
        return Some("has no database name: add /DATABASE".to_owned());
    }
    let (name, _) = earlier
        .iter()
        .find(|(_, other)| other.is_same_database(endpoint))?;
    Some(format!("names the same database as member {name:?}"))
}
