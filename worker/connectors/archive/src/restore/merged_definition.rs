//! Builds a table definition from parts of its definitions in two backups.
//!
//! SQL is never rewritten. The merge fails if a part exists only with a table or column name that is
//! not valid at the recovery point.

use std::collections::BTreeMap;

use common::schema::{CheckConstraint, Engine, ForeignKey, Index, TableSchema};
use common::sql::lexer::TokenKind;

use crate::store::schema_timeline::mentions;

/// A column's names in the earlier and the later definition.
pub(super) type ColumnPair = [Option<String>; 2];

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Version {
    /// The definitions differ at most in the names that the part refers to.
    #[default]
    Either,
    Earlier,
    Later,
}

/// The version of each part of a table.
#[derive(Default)]
pub(super) struct Selection {
    pub name: Version,
    pub options: Version,
    pub columns: Vec<(ColumnPair, Version)>,
    pub keys: BTreeMap<String, Version>,
}

pub(super) fn key_names(table: &TableSchema) -> impl Iterator<Item = &str> {
    let indexes = table.indexes.iter().map(|index| index.name.as_str());
    let checks = table.checks.iter().map(|check| check.name.as_str());
    indexes
        .chain(checks)
        .chain(table.foreign_keys.iter().map(|key| key.name.as_str()))
}

/// Returns a text with all names that the keys called `name` refer to, if the table has such a key.
pub(super) fn key_text(table: &TableSchema, name: &str) -> Option<String> {
    let mut words: Vec<String> = Vec::new();
    for index in table.indexes.iter().filter(|index| index.name == name) {
        words.extend(index.key_clause(|column| column.name.clone()));
        words.push(index.native.clone().unwrap_or_default());
    }
    for key in table.foreign_keys.iter().filter(|key| key.name == name) {
        words.push(key.columns.join(" "));
        if key.references_table == table.name {
            words.extend([table.name.clone(), key.references_columns.join(" ")]);
        }
    }
    let checks = table.checks.iter().filter(|check| check.name == name);
    words.extend(checks.map(|check| check.expression.clone()));
    (!words.is_empty()).then(|| words.join(" "))
}

/// The items of CREATE TABLE, and the statements after it, that define one part.
#[derive(Clone, Default)]
struct Fragments<'a> {
    items: Vec<&'a str>,
    statements: Vec<&'a str>,
}

impl Fragments<'_> {
    fn text(&self) -> String {
        format!("{} {}", self.items.join(" "), self.statements.join(" "))
    }
}

/// A table's native DDL, split by part.
#[derive(Default)]
struct NativeDdl<'a> {
    /// The text of CREATE TABLE before and after its items.
    head: &'a str,
    tail: &'a str,
    columns: BTreeMap<String, Fragments<'a>>,
    checks: BTreeMap<String, Fragments<'a>>,
    rest: Fragments<'a>,
}

impl<'a> NativeDdl<'a> {
    fn split(engine: Engine, table: &'a TableSchema) -> Option<Self> {
        let syntax = engine.syntax();
        let mut statements = syntax
            .split(table.native_ddl.as_deref()?, ";\n")
            .into_iter();
        let create = statements.next()?;
        let range = syntax.parenthesized(create)?;
        let mut ddl = NativeDdl {
            head: &create[..range.start],
            tail: &create[range.end..],
            ..NativeDdl::default()
        };
        let names = |sql: &str| {
            let quoted = syntax
                .tokens(sql)
                .filter(|token| token.kind == TokenKind::QuotedIdentifier);
            Vec::from_iter(quoted.map(|token| token.value()))
        };
        let body = &create[range];
        for range in syntax.split_top_level(body, &[',']) {
            let item = body[range].trim();
            let name = names(item).into_iter().next().unwrap_or_default();
            let part = if syntax.first_token(item)?.kind == TokenKind::QuotedIdentifier {
                ddl.columns.entry(name).or_default()
            } else if item.starts_with("CONSTRAINT")
                && table.checks.iter().any(|check| check.name == name)
            {
                ddl.checks.entry(name).or_default()
            } else {
                &mut ddl.rest
            };
            part.items.push(item);
        }
        for statement in statements {
            let part = match names(statement)
                .into_iter()
                .rfind(|name| table.column(name).is_some())
            {
                Some(name) => ddl.columns.entry(name).or_default(),
                None => &mut ddl.rest,
            };
            part.statements.push(statement);
        }
        Some(ddl)
    }

    fn join(&self, parts: &[&Fragments<'_>]) -> String {
        let items = Vec::from_iter(parts.iter().flat_map(|part| part.items.clone())).join(",\n  ");
        let mut script = format!("{}\n  {items}\n{}", self.head, self.tail);
        for statement in parts.iter().flat_map(|part| &part.statements) {
            script.extend([";\n", *statement]);
        }
        script
    }
}

impl Selection {
    pub(super) fn has(&self, version: Version) -> bool {
        let columns = self.columns.iter().map(|(_, version)| version);
        let mut all = columns
            .chain(self.keys.values())
            .chain([&self.name, &self.options]);
        all.any(|other| *other == version)
    }

    /// Returns the index of the definition that supplies a part, given the part's text in each.
    fn side(
        &self,
        tables: [&TableSchema; 2],
        version: Version,
        texts: [Option<String>; 2],
    ) -> Option<usize> {
        let is_valid = |side: &usize| {
            let (text, other) = (
                texts[*side].as_deref().unwrap_or_default(),
                [Version::Later, Version::Earlier][*side],
            );
            let columns = self
                .columns
                .iter()
                .filter(|(pair, version)| *version == other && pair[0] != pair[1]);
            let table = (self.name == other).then_some(&tables[*side].name);
            let mut invalid = columns
                .filter_map(|(pair, _)| pair[*side].as_ref())
                .chain(table);
            // SQL doubles the quotes in a name.
            version != other
                && !invalid.any(|name| mentions(text, name) || name.contains(['"', '`']))
        };
        // A generated constraint name follows the table's name.
        let preferred = usize::from(self.name == Version::Later);
        let has_choice = version != Version::Either || texts.iter().all(Option::is_some);
        std::iter::once(preferred)
            .chain(has_choice.then_some(1 - preferred))
            .find(is_valid)
    }

    /// Returns the definition and the pair of each of its columns.
    pub(super) fn merge(
        &self,
        engine: Engine,
        before: &TableSchema,
        after: &TableSchema,
    ) -> Option<(TableSchema, Vec<ColumnPair>)> {
        let tables = [before, after];
        let ddl = [
            NativeDdl::split(engine, before)?,
            NativeDdl::split(engine, after)?,
        ];
        let frames = [0usize, 1].map(|side| {
            let (ddl, table) = (&ddl[side], tables[side]);
            let key = table.native_key.as_deref().unwrap_or_default();
            Some(
                [
                    ddl.head,
                    ddl.tail,
                    ddl.rest.text().as_str(),
                    key,
                    table.native_options.as_str(),
                ]
                .join(" "),
            )
        });
        let frame = self.side(tables, self.options, frames)?;
        let place = tables[usize::from(self.name == Version::Later)].place();
        let mut table = tables[frame].clone();
        (table.schema, table.name, table.columns) = (place.schema, place.name, Vec::new());
        let (mut parts, mut pairs) = (Vec::<&Fragments<'_>>::new(), Vec::new());
        for (pair, version) in &self.columns {
            let found = [0usize, 1].map(|side| ddl[side].columns.get(pair[side].as_ref()?));
            let side = self.side(
                tables,
                *version,
                found.map(|part| part.map(Fragments::text)),
            )?;
            if let Some(name) = &pair[side] {
                table.columns.push(tables[side].column(name)?.clone());
                parts.extend(found[side]);
                pairs.push(pair.clone());
            }
        }
        parts.push(&ddl[frame].rest);
        let mut sides = BTreeMap::new();
        for (name, version) in &self.keys {
            let side = self.side(tables, *version, tables.map(|table| key_text(table, name)))?;
            sides.insert(name.clone(), (side, *version));
        }
        table.indexes = merge_keys(
            &sides,
            [&before.indexes, &after.indexes],
            |index: &Index| &index.name,
        );
        table.checks = merge_keys(
            &sides,
            [&before.checks, &after.checks],
            |check: &CheckConstraint| &check.name,
        );
        table.foreign_keys = merge_keys(
            &sides,
            [&before.foreign_keys, &after.foreign_keys],
            |key: &ForeignKey| &key.name,
        );
        for check in &table.checks {
            parts.extend(ddl[sides.get(&check.name)?.0].checks.get(&check.name));
        }
        table.native_ddl = Some(ddl[frame].join(&parts));
        Some((table, pairs))
    }
}

/// Returns the selected version of each key, with the new keys last.
fn merge_keys<T: Clone>(
    sides: &BTreeMap<String, (usize, Version)>,
    keys: [&Vec<T>; 2],
    name: fn(&T) -> &String,
) -> Vec<T> {
    let mut merged = Vec::new();
    for (side, keys) in keys.iter().enumerate() {
        merged.extend(
            keys.iter()
                .filter(|key| sides[name(key)].0 == side)
                .cloned(),
        );
    }
    merged.sort_by_key(|key: &T| {
        let earlier = keys[0].iter().position(|other| name(other) == name(key));
        earlier
            .filter(|_| sides[name(key)].1 != Version::Later)
            .unwrap_or(usize::MAX)
    });
    merged
}
