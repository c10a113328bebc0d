//! Parses the transformation settings of a job file: `accept`, `casts`, `schema_map` and table
//! rules. Table and column names are validated later, during planning.

use std::collections::{BTreeMap, BTreeSet};

use super::{ConfigNode, ConfigValue, Fields, JobFileParser, accepted_keys, join_path};
use crate::base::glob_pattern::Pattern;
use crate::row::conversion::{CastClause, Zone};
use crate::schema::StoredForm;
use crate::spec::cast::Cast;
use crate::spec::job::JobSpec;
use crate::spec::name_rule::NameRule;
use crate::spec::sequence_tie::SequenceTie;
use crate::spec::transform_rules::{ColumnRule, ComputedColumn, Mask, TableRule, TypeCast};

impl JobFileParser {
    /// Reads the accepted losses, casts, schema map and table rules into `spec`.
    pub(super) fn read_transformations(&mut self, fields: &Fields<'_>, spec: &mut JobSpec) {
        for (line, text) in self.read_strings(fields, "accept") {
            match text.parse() {
                Ok(acceptance) => spec.accept.push(acceptance),
                Err(message) => self.report(line, "accept", message),
            }
        }
        for (path, node) in self.read_items(fields, "casts") {
            let cast = self.read_fields(node, &path, &accepted_keys::CAST);
            let from = self.read_string(&cast, &join_path(&path, "from"), true);
            let to = self.read_string(&cast, &join_path(&path, "to"), true);
            if let Some(error) = from.as_deref().and_then(|from| Pattern::parse(from).err()) {
                let message = format!("is not a pattern: {}", error.reason);
                self.report_at(&join_path(&path, "from"), message);
            } else if let (Some(from), Some(to)) = (from, to) {
                spec.casts.push(TypeCast { from, to });
            }
        }
        if let Some(zone) = self.read_time_zone(fields, "time_zone") {
            spec.set_time_zone(zone);
        }
        if let Some(type_name) = self.read_optional_name(fields, "case_insensitive") {
            spec.set_case_insensitive_type(&type_name);
        }
        spec.source_encoding = self.read_optional_name(fields, "source_encoding");
        spec.infinite_zero_dates =
            self.read_choice(fields, "zero_dates", &accepted_keys::ZERO_DATES) == Some(true);
        if let Some(node) = fields.get("schema_map") {
            let expected = [
                "a table that maps source schemas to target schemas",
                "a schema name",
            ];
            spec.schema_map = self.read_name_map(node, "schema_map", expected);
        }
        spec.name_rule = self.read_choice(fields, "name_rule", &NameRule::ALL);
        self.read_sequence_ties(fields, spec);
        let mut seen = BTreeMap::new();
        for (path, node) in self.read_items(fields, "table") {
            let rule = self.read_table_rule(node, &path);
            if let Some(first) = seen.insert(rule.table.clone(), node.line)
                && !rule.table.is_empty()
            {
                let message = format!("{:?} already has a rule on line {first}", rule.table);
                self.report_at(&join_path(&path, "name"), message);
            }
            // A written job file lists a table even if all its column rules are commented out.
            let is_placeholder = ["column", "computed"]
                .iter()
                .any(|key| self.lines.contains_key(&join_path(&path, key)))
                && rule
                    == TableRule {
                        table: rule.table.clone(),
                        ..TableRule::default()
                    };
            if !is_placeholder {
                spec.rules.push(rule);
            }
        }
    }

    fn read_sequence_ties(&mut self, fields: &Fields<'_>, spec: &mut JobSpec) {
        for (path, node) in self.read_items(fields, "sequences") {
            let fields = self.read_fields(node, &path, &accepted_keys::SEQUENCE);
            let name = self.read_name(&fields, &join_path(&path, "name"), true);
            let (path, known) = (join_path(&path, "columns"), self.problems.len());
            let columns = self.read_strings(&fields, &path);
            if columns.is_empty() && self.problems.len() == known {
                self.report(node.line, &path, "is missing");
            }
            for (_, column) in columns {
                spec.sequences.push(SequenceTie {
                    sequence: name.clone(),
                    is_negated: column.starts_with('-'),
                    column: column.strip_prefix('-').unwrap_or(&column).to_owned(),
                });
            }
        }
    }

    /// Reads a table of non-empty strings. The array describes the table and a value, for errors.
    pub(super) fn read_name_map(
        &mut self,
        node: &ConfigNode,
        path: &str,
        [table, value]: [&str; 2],
    ) -> Vec<(String, String)> {
        let ConfigValue::Map(entries) = &node.value else {
            self.wrong_type(node, path, table);
            return Vec::new();
        };
        let (mut map, mut seen) = (Vec::new(), BTreeSet::new());
        for entry in entries {
            let path = join_path(path, &entry.key);
            match &entry.node.value {
                ConfigValue::Text(_) if !seen.insert(&entry.key) => {
                    self.report(entry.line, &path, "is specified twice");
                }
                ConfigValue::Text(to) if !to.is_empty() => {
                    map.push((entry.key.clone(), to.clone()))
                }
                ConfigValue::Text(_) => self.report(entry.line, &path, "is empty"),
                _ => self.wrong_type(&entry.node, &path, value),
            }
        }
        map
    }

    fn read_table_rule(&mut self, node: &ConfigNode, path: &str) -> TableRule {
        let fields = self.read_fields(node, path, &accepted_keys::TABLE);
        let mut rule = TableRule {
            table: self.read_name(&fields, &join_path(path, "name"), true),
            rename: self.read_optional_name(&fields, &join_path(path, "rename")),
            filter: self.read_string(&fields, &join_path(path, "filter"), false),
            ..TableRule::default()
        };
        let mut seen = BTreeSet::new();
        for (path, node) in self.read_items(&fields, &join_path(path, "column")) {
            let column = self.read_column_rule(node, &path);
            if !column.column.is_empty() && !seen.insert(column.column.clone()) {
                let message = format!("column {:?} has more than one rule", column.column);
                self.report_at(&join_path(&path, "name"), message);
            }
            rule.columns.push(column);
        }
        for (path, node) in self.read_items(&fields, &join_path(path, "computed")) {
            let fields = self.read_fields(node, &path, &accepted_keys::COMPUTED);
            rule.computed.push(ComputedColumn {
                column: self.read_name(&fields, &join_path(&path, "name"), true),
                ty: self.read_name(&fields, &join_path(&path, "type"), true),
                expression: self.read_name(&fields, &join_path(&path, "expression"), true),
            });
        }
        rule
    }

    fn read_column_rule(&mut self, node: &ConfigNode, path: &str) -> ColumnRule {
        let fields = self.read_fields(node, path, &accepted_keys::COLUMN);
        let null_if = self.read_strings(&fields, &join_path(path, "null_if"));
        let mut rule = ColumnRule {
            column: self.read_name(&fields, &join_path(path, "name"), true),
            rename: self.read_optional_name(&fields, &join_path(path, "rename")),
            drop: self.read_bool(&fields, &join_path(path, "drop")),
            trim: self.read_choice(&fields, &join_path(path, "trim"), &accepted_keys::TRIMS),
            null_if: null_if.into_iter().map(|(_, text)| text).collect(),
            mask: fields
                .get("mask")
                .and_then(|node| self.read_mask(node, &join_path(path, "mask"))),
            cast: self.read_optional_name(&fields, &join_path(path, "cast")),
            stored_as: self.read_choice(&fields, &join_path(path, "stored_as"), &StoredForm::ALL),
            encoding: self.read_optional_name(&fields, &join_path(path, "encoding")),
        };
        let zone_path = join_path(path, "time_zone");
        if let Some(zone) = self.read_time_zone(&fields, &zone_path) {
            let cast = Cast::parse(rule.cast.as_deref().unwrap_or_default());
            if cast.is_ok_and(|cast| cast.clause.is_none()) {
                rule.set_cast_clause(CastClause::TimeZone(zone));
            } else {
                self.report_at(&zone_path, "cannot be combined with `using` in the cast");
            }
        }
        if rule.drop && (rule.rename.is_some() || rule.cast.is_some() || rule.changes_values()) {
            let message = "cannot be combined with rename, cast, trim, null_if or mask";
            self.report_at(&join_path(path, "drop"), message);
        }
        rule
    }

    fn read_time_zone(&mut self, fields: &Fields<'_>, path: &str) -> Option<Zone> {
        let name = self.read_optional_name(fields, path)?;
        Zone::parse(&name)
            .map_err(|why| self.report_at(path, why))
            .ok()
    }

    fn read_mask(&mut self, node: &ConfigNode, path: &str) -> Option<Mask> {
        let fields = self.read_fields(node, path, &accepted_keys::MASK);
        if !matches!(node.value, ConfigValue::Map(_)) {
            return None;
        }
        let known = self.problems.len();
        let redact = self.read_string(&fields, &join_path(path, "redact"), false);
        let hash = fields.get("hash").map(|node| {
            let path = join_path(path, "hash");
            let fields = self.read_fields(node, &path, &accepted_keys::HASH_MASK);
            let path = join_path(&path, "salt");
            match fields.get("salt") {
                Some(node) => self.read_secret(node, &path),
                None => {
                    if matches!(node.value, ConfigValue::Map(_)) {
                        self.report_at(&path, "is missing");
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
                    self.report(node.line, path, "needs exactly one of `hash` and `redact`");
                }
                None
            }
        }
    }

    /// Reads a non-empty string. Returns an empty string if the key is absent or invalid.
    fn read_name(&mut self, fields: &Fields<'_>, path: &str, needed: bool) -> String {
        let text = self.read_string(fields, path, needed);
        if text.as_deref() == Some("") {
            self.report_at(path, "is empty");
        }
        text.unwrap_or_default()
    }

    pub(super) fn read_optional_name(&mut self, fields: &Fields<'_>, path: &str) -> Option<String> {
        let name = self.read_name(fields, path, false);
        (!name.is_empty()).then_some(name)
    }

    /// Returns the items of a list of tables, with paths such as `table[1]`.
    pub(super) fn read_items<'a>(
        &mut self,
        fields: &Fields<'a>,
        path: &str,
    ) -> Vec<(String, &'a ConfigNode)> {
        let key = path.rsplit('.').next().unwrap_or(path);
        let Some(node) = fields.get(key) else {
            return Vec::new();
        };
        let ConfigValue::List(items) = &node.value else {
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
    fn read_strings(&mut self, fields: &Fields<'_>, path: &str) -> Vec<(u32, String)> {
        let key = path.rsplit('.').next().unwrap_or(path);
        let Some(node) = fields.get(key) else {
            return Vec::new();
        };
        let ConfigValue::List(items) = &node.value else {
            self.wrong_type(node, path, "a list of strings");
            return Vec::new();
        };
        let mut texts = Vec::new();
        for item in items {
            match &item.value {
                ConfigValue::Text(text) => texts.push((item.line, text.clone())),
                _ => self.wrong_type(item, path, "a quoted string"),
            }
        }
        texts
    }
}
