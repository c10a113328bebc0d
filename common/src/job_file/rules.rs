//! Parses the transformation settings of a job file: `accept`, `casts`, `schema_map` and table
//! rules. Table and column names are validated later, during planning.

use std::collections::{BTreeMap, BTreeSet};

use super::{Check, Fields, Node, Value, join};
use crate::job::JobSpec;
use crate::pattern::Pattern;
use crate::rules::{ColumnRule, ComputedColumn, Mask, TableRule, Trim, TypeCast};

const TRIMS: [(&str, Trim); 3] = [
    ("both", Trim::Both),
    ("left", Trim::Left),
    ("right", Trim::Right),
];

impl Check {
    /// Reads the accepted losses, casts, schema map and table rules into `spec`.
    pub(super) fn changes(&mut self, fields: &Fields<'_>, spec: &mut JobSpec) {
        for (line, text) in self.texts(fields, "accept") {
            match text.parse() {
                Ok(acceptance) => spec.accept.push(acceptance),
                Err(message) => self.add(line, "accept", message),
            }
        }
        for (path, node) in self.items(fields, "casts") {
            let keys = self.fields(node, &path, &["from", "to"]);
            let from = self.text(&keys, &join(&path, "from"), true);
            let to = self.text(&keys, &join(&path, "to"), true);
            if let Some(error) = from.as_deref().and_then(|from| Pattern::parse(from).err()) {
                let message = format!("is not a pattern: {}", error.reason);
                self.add_at(&join(&path, "from"), message);
            } else if let (Some(from), Some(to)) = (from, to) {
                spec.casts.push(TypeCast { from, to });
            }
        }
        if let Some(node) = fields.get("schema_map") {
            spec.schema_map = self.schema_map(node);
        }
        let mut seen = BTreeMap::new();
        for (path, node) in self.items(fields, "table") {
            let rule = self.table(node, &path);
            if let Some(first) = seen.insert(rule.table.clone(), node.line)
                && !rule.table.is_empty()
            {
                let message = format!("{:?} already has a rule on line {first}", rule.table);
                self.add_at(&join(&path, "name"), message);
            }
            spec.rules.push(rule);
        }
    }

    fn schema_map(&mut self, node: &Node) -> Vec<(String, String)> {
        let Value::Map(entries) = &node.value else {
            self.wrong_type(node, "schema_map", "a table that maps source schemas to target schemas");
            return Vec::new();
        };
        let (mut map, mut seen) = (Vec::new(), BTreeSet::new());
        for entry in entries {
            let path = join("schema_map", &entry.key);
            match &entry.node.value {
                Value::Text(_) if !seen.insert(&entry.key) => {
                    self.add(entry.line, &path, "is specified twice");
                }
                Value::Text(to) if !to.is_empty() => map.push((entry.key.clone(), to.clone())),
                Value::Text(_) => self.add(entry.line, &path, "is empty"),
                _ => self.wrong_type(&entry.node, &path, "a schema name"),
            }
        }
        map
    }

    fn table(&mut self, node: &Node, path: &str) -> TableRule {
        let keys = ["name", "rename", "filter", "column", "computed"];
        let fields = self.fields(node, path, &keys);
        let mut rule = TableRule {
            table: self.name(&fields, &join(path, "name"), true),
            rename: self.new_name(&fields, &join(path, "rename")),
            filter: self.text(&fields, &join(path, "filter"), false),
            ..TableRule::default()
        };
        let mut seen = BTreeSet::new();
        for (path, node) in self.items(&fields, &join(path, "column")) {
            let column = self.column(node, &path);
            if !column.column.is_empty() && !seen.insert(column.column.clone()) {
                let message = format!("column {:?} has more than one rule", column.column);
                self.add_at(&join(&path, "name"), message);
            }
            rule.columns.push(column);
        }
        for (path, node) in self.items(&fields, &join(path, "computed")) {
            let fields = self.fields(node, &path, &["name", "type", "expression"]);
            rule.computed.push(ComputedColumn {
                column: self.name(&fields, &join(&path, "name"), true),
                ty: self.name(&fields, &join(&path, "type"), true),
                expression: self.name(&fields, &join(&path, "expression"), true),
            });
        }
        rule
    }

    fn column(&mut self, node: &Node, path: &str) -> ColumnRule {
        let keys = ["name", "rename", "drop", "trim", "null_if", "mask", "cast"];
        let fields = self.fields(node, path, &keys);
        let null_if = self.texts(&fields, &join(path, "null_if"));
        let rule = ColumnRule {
            column: self.name(&fields, &join(path, "name"), true),
            rename: self.new_name(&fields, &join(path, "rename")),
            drop: self.flag(&fields, &join(path, "drop")),
            trim: self.choice(&fields, &join(path, "trim"), &TRIMS),
            null_if: null_if.into_iter().map(|(_, text)| text).collect(),
            mask: fields
                .get("mask")
                .and_then(|node| self.mask(node, &join(path, "mask"))),
            cast: self.new_name(&fields, &join(path, "cast")),
        };
        if rule.drop && (rule.rename.is_some() || rule.cast.is_some() || rule.changes_values()) {
            let message = "cannot be combined with rename, cast, trim, null_if or mask";
            self.add_at(&join(path, "drop"), message);
        }
        rule
    }

    fn mask(&mut self, node: &Node, path: &str) -> Option<Mask> {
        let fields = self.fields(node, path, &["hash", "redact"]);
        if !matches!(node.value, Value::Map(_)) {
            return None;
        }
        let known = self.problems.len();
        let redact = self.text(&fields, &join(path, "redact"), false);
        let hash = fields.get("hash").map(|node| {
            let path = join(path, "hash");
            let fields = self.fields(node, &path, &["salt"]);
            let path = join(&path, "salt");
            match fields.get("salt") {
                Some(node) => self.secret(node, &path),
                None => {
                    if matches!(node.value, Value::Map(_)) {
                        self.add_at(&path, "is missing");
                    }
                    None
                }
            }
        });
        match (hash, redact) {
            (Some(salt), None) => salt.map(|salt| Mask::Hash { salt }),
            (None, Some(with)) => Some(Mask::Redact { with }),
            _ => {
                if self.problems.len() == known && !self.has_problem_within(path) {
                    self.add(node.line, path, "needs exactly one of `hash` and `redact`");
                }
                None
            }
        }
    }

    /// Reads a non-empty string. Returns an empty string if the key is absent or invalid.
    fn name(&mut self, fields: &Fields<'_>, path: &str, needed: bool) -> String {
        let text = self.text(fields, path, needed);
        if text.as_deref() == Some("") {
            self.add_at(path, "is empty");
        }
        text.unwrap_or_default()
    }

    fn new_name(&mut self, fields: &Fields<'_>, path: &str) -> Option<String> {
        let name = self.name(fields, path, false);
        (!name.is_empty()).then_some(name)
    }

    /// Returns the items of a list of tables, with paths such as `table[1]`.
    pub(super) fn items<'a>(&mut self, fields: &Fields<'a>, path: &str) -> Vec<(String, &'a Node)> {
        let key = path.rsplit('.').next().unwrap_or(path);
        let Some(node) = fields.get(key) else {
            return Vec::new();
        };
        let Value::List(items) = &node.value else {
            self.wrong_type(node, path, "a list of tables of key-value pairs");
            return Vec::new();
        };
        let mut found = Vec::new();
        for (no, item) in (1..).zip(items) {
            let path = format!("{path}[{no}]");
            self.lines.insert(path.clone(), item.line);
            found.push((path, item));
        }
        found
    }

    /// Reads a list of strings, with the line number of each.
    fn texts(&mut self, fields: &Fields<'_>, path: &str) -> Vec<(u32, String)> {
        let key = path.rsplit('.').next().unwrap_or(path);
        let Some(node) = fields.get(key) else {
            return Vec::new();
        };
        let Value::List(items) = &node.value else {
            self.wrong_type(node, path, "a list of strings");
            return Vec::new();
        };
        let mut texts = Vec::new();
        for item in items {
            match &item.value {
                Value::Text(text) => texts.push((item.line, text.clone())),
                _ => self.wrong_type(item, path, "a quoted string"),
            }
        }
        texts
    }
}
