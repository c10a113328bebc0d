//! Computes a [`TableDifference`]. Size estimates, counters, and types that were inferred from values
//! are not part of a definition.

use super::{Backfill, ColumnOrigin, ColumnOrigins, TableChange, TableDifference};
use crate::engine::table_definitions::{NativeProperties, Property};
use crate::schema::{
    CanonicalType, CheckConstraint, Column, ColumnDefault, Engine, ForeignKey, Index, IndexColumn,
    TableSchema,
};
use crate::sql::lexer::{Token, TokenKind};

/// Matches columns by name, for lack of better evidence. Added columns have unknown values.
pub fn origins_by_name(before: &TableSchema, after: &TableSchema) -> ColumnOrigins {
    let origin = |name: &String| match before.column(name) {
        Some(_) => ColumnOrigin::Kept(name.clone()),
        None => ColumnOrigin::Added(Backfill::Unknown),
    };
    after
        .columns
        .iter()
        .map(|column| (column.name.clone(), origin(&column.name)))
        .collect()
}

/// Returns whether every value of `old` is valid in `new` and has the same text there: the types are
/// equal, or the engine lists the change as a widening. The binary form of a value may differ.
pub fn widens(engine: Engine, old: &Column, new: &Column) -> bool {
    has_same_type(old, new)
        || ((&old.charset, &old.collation) == (&new.charset, &new.collation)
            && engine.table_definitions().widens(old, new))
}

/// A text column that stands for another engine's enum has labels in its plan, but not when inspected.
fn has_same_type(old: &Column, new: &Column) -> bool {
    let is_enum = |column: &Column| matches!(column.canonical, CanonicalType::Enum { .. });
    (&old.native_type, &old.charset, &old.collation)
        == (&new.native_type, &new.charset, &new.collation)
        && (!is_enum(new) || old.canonical == new.canonical)
}

/// Returns `table` with its foreign keys and parent tables adjusted to the renames of other tables,
/// each given as its definitions before and after, and its column origins. The result serves as the
/// older side of a comparison; the native text of its foreign keys is not adjusted.
pub fn with_renamed_references(
    engine: Engine,
    table: &TableSchema,
    renamed: &[(&TableSchema, &TableSchema, &ColumnOrigins)],
) -> TableSchema {
    let mut adjusted = table.clone();
    let others = || {
        renamed
            .iter()
            .filter(|(before, ..)| before.place() != table.place())
    };
    for key in &mut adjusted.foreign_keys {
        if let Some((_, after, origins)) = others().find(|(before, ..)| references(key, before)) {
            key.references_schema.clone_from(&after.schema);
            key.references_table.clone_from(&after.name);
            for column in &mut key.references_columns {
                let kept = ColumnOrigin::Kept(column.clone());
                let new = origins.iter().find(|(_, origin)| **origin == kept);
                // A key on a dropped column must not match the key on a new column of that name.
                *column = new.map(|(name, _)| name.clone()).unwrap_or_default();
            }
        }
    }
    let dialect = engine.dialect();
    let moved = others().filter(|(before, after, _)| before.place() != after.place());
    let names = Vec::from_iter(moved.filter_map(|(before, after, _)| {
        Some((dialect.kin(before)?.name, dialect.kin(after)?.name))
    }));
    if let (Some(ddl), false) = (&mut adjusted.native_ddl, names.is_empty()) {
        *ddl = with_table_names(engine, ddl, &names);
    }
    adjusted
}

/// Replaces each whole occurrence of an old table name by the new one.
fn with_table_names(engine: Engine, mut sql: &str, names: &[(&str, &str)]) -> String {
    let mut replaced = String::new();
    while !sql.is_empty() {
        let renamed = names.iter().find_map(|&(old, new)| {
            let rest = sql.strip_prefix(old)?;
            rest.starts_with([' ', ',', ')']).then_some((new, rest))
        });
        let (text, rest) = renamed.unwrap_or_else(|| engine.syntax().split_first(sql));
        replaced.push_str(text);
        sql = rest;
    }
    replaced
}

fn references(key: &ForeignKey, table: &TableSchema) -> bool {
    key.references_schema == table.schema && key.references_table == table.name
}

impl TableDifference {
    /// Compares two definitions from one engine. A column that `origins` lacks counts as added. The
    /// order of the changes is not an order of execution.
    pub fn between(
        engine: Engine,
        before: &TableSchema,
        after: &TableSchema,
        origins: &ColumnOrigins,
    ) -> Self {
        let [old_native, new_native] = native_properties(engine, before, after);
        let comparison = Comparison {
            engine,
            before,
            after,
            origins,
            old_native,
            new_native,
        };
        let mut changes = Vec::new();
        comparison.compare_table(&mut changes);
        comparison.compare_columns(&mut changes);
        comparison.compare_constraints(&mut changes);
        comparison.compare_indexes(&mut changes);
        Self { changes }
    }

    /// Compares two definitions with [`origins_by_name`].
    pub fn by_name(engine: Engine, before: &TableSchema, after: &TableSchema) -> Self {
        Self::between(engine, before, after, &origins_by_name(before, after))
    }
}

/// Returns the properties of the native texts that both definitions have, unless these are equal.
fn native_properties(
    engine: Engine,
    before: &TableSchema,
    after: &TableSchema,
) -> [NativeProperties; 2] {
    if (
        &before.native_ddl,
        &before.native_key,
        &before.native_options,
    ) == (&after.native_ddl, &after.native_key, &after.native_options)
    {
        return Default::default();
    }
    let definitions = engine.table_definitions();
    [before, after].map(|table| {
        if before.native_ddl.is_some() && after.native_ddl.is_some() {
            return definitions.native_properties(table);
        }
        let native_options = table.native_options.clone();
        definitions.native_properties(&TableSchema {
            native_options,
            ..TableSchema::default()
        })
    })
}

struct Comparison<'a> {
    engine: Engine,
    before: &'a TableSchema,
    after: &'a TableSchema,
    origins: &'a ColumnOrigins,
    old_native: NativeProperties,
    new_native: NativeProperties,
}

impl Comparison<'_> {
    fn compare_table(&self, changes: &mut Vec<TableChange>) {
        let (before, after, dialect) = (self.before, self.after, self.engine.dialect());
        let same = |property: Property| self.same_property(property.clone(), property);
        let same_key = self.same_columns(&before.primary_key, &after.primary_key)
            && same(Property::PrimaryKey);
        let same_structure = same(Property::Structure)
            && before.non_transactional == after.non_transactional
            && dialect.log_gap(before) == dialect.log_gap(after);
        let candidates = [
            (before.place() == after.place(), TableChange::RenameTable),
            (same_key, TableChange::PrimaryKey),
            (before.comment == after.comment, TableChange::Comment(None)),
            (
                before.member == after.member && same(Property::Partitioning),
                TableChange::Partitioning,
            ),
            (same(Property::Options), TableChange::Options),
            (same_structure, TableChange::Structure),
        ];
        changes.extend(
            candidates
                .into_iter()
                .filter_map(|(same, change)| (!same).then_some(change)),
        );
        let [from, to] = [&self.old_native, &self.new_native]
            .map(|native| native.get(Property::PrimaryKeyName).to_owned());
        if same_key && from != to {
            changes.push(TableChange::RenameIndex { from, to });
        }
    }

    fn compare_columns(&self, changes: &mut Vec<TableChange>) {
        let old_columns = &self.before.columns;
        let position = |new: &Column| match self.origins.get(&new.name)? {
            ColumnOrigin::Kept(name) => old_columns.iter().position(|old| old.name == *name),
            ColumnOrigin::Added(_) => None,
        };
        let positions = Vec::from_iter(self.after.columns.iter().map(position));
        for (position, old) in old_columns.iter().enumerate() {
            if !positions.contains(&Some(position)) {
                changes.push(TableChange::DropColumn(old.name.clone()));
            }
        }
        for (new, position) in self.after.columns.iter().zip(&positions) {
            if let Some(position) = position {
                self.compare_column(&old_columns[*position], new, changes);
                continue;
            }
            let backfill = match self.origins.get(&new.name) {
                Some(ColumnOrigin::Added(backfill)) => backfill.clone(),
                _ => Backfill::Unknown,
            };
            changes.push(TableChange::AddColumn {
                name: new.name.clone(),
                backfill,
            });
        }
        if !positions.iter().flatten().is_sorted() {
            changes.push(TableChange::ColumnOrder);
        }
    }

    fn compare_column(&self, old: &Column, new: &Column, changes: &mut Vec<TableChange>) {
        if old.name != new.name {
            changes.push(TableChange::RenameColumn {
                from: old.name.clone(),
                to: new.name.clone(),
            });
        }
        let same = |property: fn(String) -> Property| {
            self.same_property(property(old.name.clone()), property(new.name.clone()))
        };
        let mut unless = |is_same: bool, change: fn(String) -> TableChange| {
            changes.extend((!is_same).then(|| change(new.name.clone())));
        };
        let keeps_values = widens(self.engine, old, new);
        unless(keeps_values, TableChange::ChangeType);
        unless(
            !keeps_values || has_same_type(old, new),
            TableChange::WidenType,
        );
        unless(!old.nullable || new.nullable, TableChange::SetNotNull);
        unless(old.nullable || !new.nullable, TableChange::DropNotNull);
        let same_default = match (&old.default, &new.default) {
            (Some(ColumnDefault::Expression(old)), Some(ColumnDefault::Expression(new))) => {
                self.same_sql(old, new)
            }
            (old, new) => old == new,
        };
        let same_on_update = old.updates_itself == new.updates_itself && same(Property::OnUpdate);
        unless(same_default && same_on_update, TableChange::Default);
        let same_counter = old.auto_increment == new.auto_increment && same(Property::Identity);
        unless(same_counter, TableChange::AutoIncrement);
        let same_generation = pairwise(
            old.generated.as_slice(),
            new.generated.as_slice(),
            |old, new| old.stored == new.stored && self.same_sql(&old.expression, &new.expression),
        );
        unless(same_generation, TableChange::Generation);
        unless(same(Property::ColumnOptions), TableChange::ColumnOptions);
        unless(old.comment == new.comment, |name| {
            TableChange::Comment(Some(name))
        });
    }

    fn compare_constraints(&self, changes: &mut Vec<TableChange>) {
        let (before, after) = (self.before, self.after);
        let options = |check: &CheckConstraint| Property::CheckOptions(check.name.clone());
        let (dropped, added) = unmatched(&before.checks, &after.checks, |old, new| {
            self.same_constraint_name(&old.name, &new.name)
                && self.same_sql(&old.expression, &new.expression)
                && self.same_property(options(old), options(new))
        });
        changes.extend(dropped.into_iter().cloned().map(TableChange::DropCheck));
        changes.extend(added.into_iter().cloned().map(TableChange::AddCheck));
        let (dropped, added) = unmatched(&before.foreign_keys, &after.foreign_keys, |old, new| {
            self.same_foreign_key(old, new)
        });
        changes.extend(
            dropped
                .into_iter()
                .cloned()
                .map(TableChange::DropForeignKey),
        );
        changes.extend(added.into_iter().cloned().map(TableChange::AddForeignKey));
    }

    fn compare_indexes(&self, changes: &mut Vec<TableChange>) {
        let (dropped, mut added) =
            unmatched(&self.before.indexes, &self.after.indexes, |old, new| {
                old.name == new.name && self.same_index(old, new)
            });
        for old in dropped {
            let from = old.name.clone();
            let renamed = added.iter().position(|new| self.same_index(old, new));
            changes.push(match renamed {
                Some(position) => TableChange::RenameIndex {
                    from,
                    to: added.remove(position).name.clone(),
                },
                None => TableChange::DropIndex(from),
            });
        }
        changes.extend(
            added
                .iter()
                .map(|new| TableChange::AddIndex(new.name.clone())),
        );
    }

    fn same_index(&self, old: &Index, new: &Index) -> bool {
        let same_part = |old: &IndexColumn, new: &IndexColumn| {
            self.same_name(&old.name, &new.name)
                && (old.prefix, old.descending) == (new.prefix, new.descending)
        };
        let body = |native: &str| self.engine.table_definitions().index_body(native);
        old.unique == new.unique
            && pairwise(&old.columns, &new.columns, same_part)
            && match (&old.native, &new.native) {
                (Some(old), Some(new)) => self.same_sql(&body(old), &body(new)),
                (None, None) => pairwise(
                    old.partial.as_slice(),
                    new.partial.as_slice(),
                    |old, new| {
                        pairwise(&old.columns, &new.columns, same_part)
                            && self.same_sql(&old.condition, &new.condition)
                            && self.same_sql(&old.keys.join(","), &new.keys.join(","))
                    },
                ),
                _ => false,
            }
    }

    fn same_foreign_key(&self, old: &ForeignKey, new: &ForeignKey) -> bool {
        let same_parent = if references(old, self.before) && references(new, self.after) {
            self.same_columns(&old.references_columns, &new.references_columns)
        } else {
            (
                &old.references_schema,
                &old.references_table,
                &old.references_columns,
            ) == (
                &new.references_schema,
                &new.references_table,
                &new.references_columns,
            )
        };
        // The options follow the two column lists.
        let options = |native: &String| {
            let mut ends = self
                .engine
                .syntax()
                .tokens(native)
                .filter(|token| token.is_symbol(')'));
            native[ends.nth(1).map_or(0, |token| token.end())..].to_owned()
        };
        let natives = old.native.as_ref().zip(new.native.as_ref());
        same_parent
            && self.same_constraint_name(&old.name, &new.name)
            && self.same_columns(&old.columns, &new.columns)
            && (&old.on_delete, &old.on_update, old.deferred)
                == (&new.on_delete, &new.on_update, new.deferred)
            && natives.is_none_or(|(old, new)| self.same_sql(&options(old), &options(new)))
    }

    fn same_constraint_name(&self, old: &str, new: &str) -> bool {
        old == new
            || old.strip_prefix(&self.before.name).is_some_and(|suffix| {
                new.strip_prefix(&self.after.name) == Some(suffix)
                    && self
                        .engine
                        .table_definitions()
                        .is_renamed_with_table(suffix)
            })
    }

    fn same_columns(&self, old: &[String], new: &[String]) -> bool {
        pairwise(old, new, |old, new| self.same_name(old, new))
    }

    /// Returns whether two words name the same column, or are equal and do not name two columns.
    fn same_name(&self, old: &str, new: &str) -> bool {
        match self.origins.get(new) {
            Some(ColumnOrigin::Kept(name)) if name == old => true,
            _ => {
                old == new
                    && (self.before.column(old).is_none() || self.after.column(new).is_none())
            }
        }
    }

    fn same_property(&self, old: Property, new: Property) -> bool {
        self.same_sql(self.old_native.get(old), self.new_native.get(new))
    }

    /// Compares SQL apart from white space, the quoting of names and the renames of columns.
    fn same_sql(&self, old: &str, new: &str) -> bool {
        let [old, new] = [old, new].map(|sql| {
            let tokens = self.engine.syntax().tokens(sql);
            Vec::from_iter(tokens.filter(|token| token.kind != TokenKind::Whitespace))
        });
        let is_name =
            |token: &Token<'_>| matches!(token.kind, TokenKind::Word | TokenKind::QuotedIdentifier);
        pairwise(&old, &new, |old, new| {
            if is_name(old) && is_name(new) {
                self.same_name(&old.value(), &new.value())
            } else {
                old.text == new.text
            }
        })
    }
}

pub(super) fn pairwise<T>(old: &[T], new: &[T], same: impl Fn(&T, &T) -> bool) -> bool {
    old.len() == new.len() && old.iter().zip(new).all(|(old, new)| same(old, new))
}

/// Pairs equal items, and returns the remaining ones of each side.
fn unmatched<'a, T>(
    old: &'a [T],
    new: &'a [T],
    same: impl Fn(&T, &T) -> bool,
) -> (Vec<&'a T>, Vec<&'a T>) {
    let (mut dropped, mut added) = (Vec::new(), Vec::from_iter(new));
    for item in old {
        if let Some(position) = added.iter().position(|other| same(item, other)) {
            added.remove(position);
        } else {
            dropped.push(item);
        }
    }
    (dropped, added)
}
