//! Passes the rules that hide data on to the other tables that hold the same data.
//!
//! An inheritance child gets the filters and hidden columns of its ancestors. A referencing column is
//! masked or dropped like the column that it references. A table's own filter, mask or `drop` takes
//! precedence, and so does a column rule that has only a name. A filter that does so needs acceptance.

use std::collections::BTreeMap;

use crate::plan::naming::ParentTableIndex;
use crate::schema::inventory::{Consequence, Item, Reason};
use crate::schema::table_hierarchy::TableHierarchy;
use crate::schema::{Engine, ForeignKey, TableSchema};
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::{ColumnRule, InheritedRule, TableRule};

impl JobSpec {
    /// Returns what each of `tables` inherits from the rules of the others, for [`JobSpec::inherit`].
    pub fn inherited_rules<'a>(
        &self,
        engine: Engine,
        tables: impl IntoIterator<Item = &'a TableSchema>,
    ) -> Vec<InheritedRule> {
        if !self.hides_related_data() || self.tables_with_hidden_data().is_empty() {
            return Vec::new();
        }
        let tables = Vec::from_iter(tables);
        let hierarchy = TableHierarchy::new(engine, tables.iter().copied());
        let (parents, stated) = (ParentTableIndex::among(&tables), self.rules_by_table());
        let names = Vec::from_iter(tables.iter().map(|table| table.full_name()));
        let positions = BTreeMap::from_iter(names.iter().zip(0..));
        let stated_rule = |name: &String| stated.get(name.as_str()).copied();
        let mut rules = BTreeMap::from_iter(names.iter().map(|name| {
            let rule = stated_rule(name).cloned();
            (name, rule.unwrap_or_default())
        }));
        let (mut inherited, mut has_changed) = (BTreeMap::<usize, TableRule>::new(), true);
        // A rule only gains parts, so this ends even if foreign keys form a cycle.
        while std::mem::take(&mut has_changed) {
            for (at, table) in tables.iter().enumerate() {
                let mut offer = TableRule::default();
                let ancestors = Vec::from_iter(hierarchy.ancestors(at));
                for ancestor in ancestors.iter().rev() {
                    offer.inherit(&rules[&names[*ancestor]]);
                }
                let above = ancestors.iter().filter_map(|at| stated_rule(&names[*at]));
                offer.filter = conjunction(above.filter_map(TableRule::own_filter));
                for key in &table.foreign_keys {
                    let Some(parent) = parents.of(key, table) else {
                        continue;
                    };
                    // A table partition holds the values that the rule of its root hides.
                    for holder in hierarchy.line(positions[&parent.full_name()]) {
                        let rule = &rules[&names[holder]];
                        offer.columns.extend(follow_key(table, key, parent, rule));
                    }
                }
                // Between engines, the rows of a table partition are read through its root.
                for receiver in hierarchy.line(at) {
                    let rule = rules.entry(&names[receiver]).or_default();
                    if rule.inherit(&offer) {
                        inherited.entry(receiver).or_default().inherit(&offer);
                        has_changed = true;
                    }
                }
            }
        }
        let named = |(at, rule): (usize, TableRule)| InheritedRule {
            table: names[at].clone(),
            filter: rule.filter,
            columns: rule.columns,
        };
        inherited.into_iter().map(named).collect()
    }

    /// Returns an item for each inheritance child whose own filter replaces that of an ancestor.
    pub fn overridden_filters(&self, engine: Engine, tables: &[TableSchema]) -> Vec<Item> {
        if !self.hides_related_data() || !self.has_filters() {
            return Vec::new();
        }
        let (hierarchy, stated) = (TableHierarchy::new(engine, tables), self.rules_by_table());
        let filter = |at: usize| stated.get(tables[at].full_name().as_str())?.own_filter();
        let item = |child: usize| {
            let own = filter(child)?;
            let mut ancestors = hierarchy.ancestors(child).into_iter();
            let parent = ancestors.find(|at| filter(*at).is_some_and(|other| other != own))?;
            let (child, parent) = (tables[child].full_name(), tables[parent].full_name());
            let note = format!(
                "the filter of {child} replaces that of {parent}, whose queries return its rows: \
                 remove it, or make sure that it includes the condition of {parent}"
            );
            let item = Item::omitted(
                "inherited filter of",
                &child,
                Reason::NotRequested,
                Consequence::Protection,
            );
            Some(item.with_parent(child).with_note(note))
        };
        (0..tables.len()).filter_map(item).collect()
    }

    /// Returns the job with the `inherited` rules added to its own.
    pub fn inherit<'a>(&self, inherited: impl IntoIterator<Item = &'a InheritedRule>) -> JobSpec {
        let mut spec = self.clone();
        for rule in inherited {
            spec.rule_mut(&rule.table).inherit(&TableRule {
                filter: rule.filter.clone(),
                columns: rule.columns.clone(),
                ..TableRule::default()
            });
        }
        spec
    }

    /// Returns the job with the rules that `tables` inherit from each other.
    pub fn with_inherited_rules(&self, engine: Engine, tables: &[TableSchema]) -> JobSpec {
        self.inherit(&self.inherited_rules(engine, tables))
    }
}

impl TableRule {
    /// Returns the filter unless planning has derived it from a shard map.
    fn own_filter(&self) -> Option<&String> {
        self.filter
            .as_ref()
            .filter(|_| self.derived_filter.is_none())
    }

    /// Adds the parts of `other` that hide data and are not overridden. Returns whether there are any.
    pub(crate) fn inherit(&mut self, other: &TableRule) -> bool {
        let before = self.clone();
        self.filter = self.filter.take().or(other.own_filter().cloned());
        for hidden in other.columns.iter().filter(|rule| rule.hides_values()) {
            let unchanged = ColumnRule {
                column: hidden.column.clone(),
                ..ColumnRule::default()
            };
            let is_stated = |own: &ColumnRule| own.drop || own.mask.is_some() || *own == unchanged;
            if self.of(&hidden.column).is_some_and(is_stated) {
                continue;
            }
            let own = self.column_mut(&hidden.column);
            if hidden.drop {
                *own = ColumnRule {
                    drop: true,
                    ..unchanged
                };
                continue;
            }
            own.mask.clone_from(&hidden.mask);
            own.trim = own.trim.or(hidden.trim);
            if own.null_if.is_empty() {
                own.null_if.clone_from(&hidden.null_if);
            }
        }
        *self != before
    }
}

fn conjunction<'a>(filters: impl Iterator<Item = &'a String>) -> Option<String> {
    let mut filters = Vec::from_iter(filters.cloned());
    filters.sort_unstable();
    filters.dedup();
    // The line break ends a trailing comment.
    { filters.into_iter() }.reduce(|left, right| format!("({left}\n) && ({right}\n)"))
}

/// Returns the rules for the columns of `key` that reference a column which `rule` masks or drops.
fn follow_key(
    table: &TableSchema,
    key: &ForeignKey,
    parent: &TableSchema,
    rule: &TableRule,
) -> Vec<ColumnRule> {
    // SQLite reports the names as the statement spells them.
    let resolve = |table: &TableSchema, name: &str| {
        let mut columns = table.columns.iter();
        let similar = || columns.find(|column| column.name.eq_ignore_ascii_case(name));
        Some(table.column(name).or_else(similar)?.name.clone())
    };
    let follow = |(own, referenced): (&String, &String)| {
        let hidden = rule.of(&resolve(parent, referenced)?)?;
        let column = resolve(table, own).filter(|_| hidden.drop || hidden.mask.is_some())?;
        Some(ColumnRule {
            column,
            ..hidden.clone()
        })
    };
    let pairs = key.columns.iter().zip(&key.references_columns);
    pairs.filter_map(follow).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::schema::{CanonicalType, Column};
    use crate::spec::job::Endpoint;

    /// Returns a table whose column `mail` references that of `parent`.
    fn table(name: &str, parent: &str) -> TableSchema {
        let key = json!({
            "name": "k", "columns": ["MAIL"], "references_table": parent,
            "references_columns": ["mail"], "on_delete": "NO ACTION", "on_update": "NO ACTION"
        });
        let text = CanonicalType::Text { max_chars: None };
        TableSchema {
            name: name.to_owned(),
            columns: vec![Column::new("mail", "text", text)],
            foreign_keys: vec![serde_json::from_value(key).expect("a key")],
            ..TableSchema::default()
        }
    }

    #[test]
    fn hiding_follows_a_cycle_of_keys_unless_it_is_overridden() {
        let tables = [table("c", "b"), table("b", "a"), table("a", "c")];
        let masked = json!({"column": "mail", "mask": {"hash": {"salt": {"env": "SALT"}}}});
        let dropped = json!({"column": "mail", "drop": true});
        let renamed = json!({"column": "mail", "rename": "address"});
        let mut both = masked.clone();
        both["rename"] = json!("address");
        let (bare, none) = (json!({"column": "mail"}), json!(null));
        let nullified = json!({"column": "mail", "null_if": [""]});
        // The stated rules of `a` and `b`, and the resulting ones of `b` and `c`.
        for (stated, expected) in [
            ([&masked, &none], [&masked, &masked]),
            ([&dropped, &renamed], [&dropped, &dropped]),
            ([&masked, &renamed], [&both, &masked]),
            ([&masked, &dropped], [&dropped, &dropped]),
            ([&masked, &bare], [&bare, &none]),
            ([&nullified, &none], [&none, &none]),
        ] {
            let mut spec = JobSpec::new("j", Endpoint::new("sqlite:a"), Endpoint::new("sqlite:b"));
            for (name, rule) in ["a", "b"].into_iter().zip(stated) {
                let rule = serde_json::from_value::<Option<ColumnRule>>(rule.clone());
                spec.rule_mut(name).columns.extend(rule.expect("a rule"));
            }
            let older = JobSpec {
                has_earlier_defaults: true,
                ..spec.clone()
            };
            assert!(older.inherited_rules(Engine::Sqlite, &tables).is_empty());
            let spec = spec.with_inherited_rules(Engine::Sqlite, &tables);
            let rule =
                |at: usize| json!(spec.rule_of(&tables[at]).and_then(|rule| rule.of("mail")));
            assert_eq!([&rule(1), &rule(0)], expected, "{stated:?}");
        }
    }
}
