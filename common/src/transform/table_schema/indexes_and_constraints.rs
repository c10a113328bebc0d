//! Adjusts keys, indexes, constraints and table partitioning to a table's rule. Renames are
//! propagated, and anything that cannot be preserved is omitted with a note.

use crate::engine::type_name_parser::contains_word;
use crate::plan::naming::ParentTableIndex;
use crate::schema::inventory::{Consequence, Item, Notes, Reason};
use crate::schema::{CanonicalType, Engine, ForeignKey, Index, TableSchema};
use crate::spec::job::JobSpec;
use crate::spec::transform_rules::{ColumnRule, Mask, TableRule};
use crate::sql::condition;
use crate::sql::lexer::TokenKind;

/// Adjusts the primary key and indexes of a table to its rule.
pub(crate) fn adjust_indexes(
    rule: &TableRule,
    table: &mut TableSchema,
    engine: Engine,
    notes: &mut Notes,
) {
    let full_name = table.full_name();
    let dropped = |name: &String| rule.of(name).is_some_and(|change| change.drop);
    if let Some(column) = table.primary_key.iter().find(|name| dropped(name)) {
        let item = omitted("primary key", "", &full_name)
            .implied_if(table.primary_key.iter().all(dropped));
        notes.list(item.with_note(format!(
            "{full_name}: the primary key is omitted because its column {column} is dropped"
        )));
        table.primary_key.clear();
        engine.dialect().without_key(&mut table.native_options);
    }
    for name in &mut table.primary_key {
        rename_column(rule, name, engine);
    }
    let all: Vec<String> = table.columns.iter().map(|c| c.name.clone()).collect();
    table.indexes.retain_mut(|index| {
        if let Some(column) = index.columns.iter().find(|column| dropped(&column.name)) {
            let is_empty = index.columns.iter().all(|column| dropped(&column.name));
            notes.list(omitted_index(index, &full_name).implied_if(is_empty).with_note(format!(
                "{full_name}: index {} is omitted because its column {} is dropped",
                index.name, column.name
            )));
            return false;
        }
        if let Some(native) = &index.native {
            let mut named = all.iter().filter(|name| contains_word(native, name));
            let followed = match &rule.rename {
                _ if named.any(|name| changes_name_or_type(rule, name)) => None,
                _ if rule.renames_in_expressions => Some(native.clone()),
                Some(table) if engine.facts().keys.index_names_table => {
                    condition::retarget_index(native, engine, table)
                }
                _ => Some(native.clone()),
            };
            if followed.is_none() && !engine.dialect().is_plain_index(index) {
                notes.list(omitted_index(index, &full_name).with_note(format!(
                    "{full_name}: index {} is omitted: its definition ({native}) references a \
                     table or column that the rule changes",
                    index.name
                )));
                return false;
            }
            if followed.is_none() && native.contains(" ADD CONSTRAINT ") {
                notes.push(format!(
                    "{full_name}: constraint {} becomes a unique index, which ON CONFLICT ON CONSTRAINT \
                     cannot name",
                    index.name
                ));
            }
            index.native = followed;
        }
        for column in &mut index.columns {
            if rule
                .of(&column.name)
                .is_some_and(|change| change.mask.is_some())
            {
                column.prefix = None;
            }
            rename_column(rule, &mut column.name, engine);
        }
        true
    });
}

/// Gives the new column names to the SQL from which indexes, collations and column clauses are
/// mapped to another engine.
pub(crate) fn rename_in_definitions(rule: &TableRule, table: &mut TableSchema, engine: Engine) {
    let mut definitions = Vec::from_iter(table.native_ddl.as_mut());
    for index in &mut table.indexes {
        definitions.extend(index.native.as_mut());
        if let Some(partial) = &mut index.partial {
            definitions.push(&mut partial.condition);
            for column in &mut partial.columns {
                rename_column(rule, &mut column.name, engine);
            }
        }
    }
    for sql in definitions {
        *sql = with_new_names(rule, &table.name, sql, engine);
    }
}

/// Removes the table's partitioning clause if the rule drops, masks or renames one of its columns.
pub(crate) fn adjust_partitioning(
    rule: &TableRule,
    table: &mut TableSchema,
    engine: Engine,
    notes: &mut Notes,
) {
    let Some(at) = engine.dialect().partitions_in(&table.native_options) else {
        return;
    };
    let mut changed = rule
        .columns
        .iter()
        .filter(|column| column.drop || column.rename.is_some() || column.mask.is_some());
    if let Some(change) =
        changed.find(|column| contains_word(&table.native_options[at..], &column.column))
    {
        notes.list(
            omitted("partitioning", "", &table.full_name()).with_note(format!(
                "{}: table partitioning is omitted: the rule changes the partitioning column {}",
                table.full_name(),
                change.column
            )),
        );
        table.native_options.truncate(at);
    }
}

/// Omits the CHECK constraints that reference a column with a rule. If `follows_renames` has their
/// engine, they take the new names unless a rule does more than rename the column.
pub(crate) fn adjust_checks(
    rule: &TableRule,
    table: &mut TableSchema,
    follows_renames: Option<Engine>,
    notes: &mut Notes,
) {
    let full_name = table.full_name();
    table.checks.retain(|check| {
        let mut columns = rule
            .columns
            .iter()
            .filter(|change| follows_renames.is_none() || !change.only_renames())
            .map(|change| &change.column);
        let changed = columns.find(|column| contains_word(&check.expression, column));
        notes.list_all(changed.map(|column| {
            let name = if check.name.is_empty() {
                &check.expression
            } else {
                &check.name
            };
            omitted("check constraint", name, &full_name).with_note(format!(
                "{full_name}: CHECK ({}) is omitted: the rule changes its column {column}",
                check.expression
            ))
        }));
        changed.is_none()
    });
    if let Some(engine) = follows_renames {
        for check in &mut table.checks {
            check.expression = with_new_names(rule, &table.name, &check.expression, engine);
        }
    }
}

/// Returns an expression on the columns of `table` with the names that `rule` gives them.
pub(crate) fn with_new_names(rule: &TableRule, table: &str, sql: &str, engine: Engine) -> String {
    let names = &engine.facts().names;
    let tokens = engine.syntax().tokens(sql);
    let tokens = Vec::from_iter(
        tokens.filter(|token| !matches!(token.kind, TokenKind::Whitespace | TokenKind::Comment)),
    );
    let (mut renamed, mut copied) = (String::new(), 0);
    for (at, token) in tokens.iter().enumerate() {
        let precedes = |symbol: char| {
            tokens
                .get(at + 1)
                .is_some_and(|next| next.is_symbol(symbol))
        };
        let follows = |word: &str| {
            tokens[..at]
                .last()
                .is_some_and(|previous| previous.is_keyword(word))
        };
        let is_name = matches!(token.kind, TokenKind::Word | TokenKind::QuotedIdentifier);
        // Functions, types and collations may be named like a column.
        if !is_name || precedes('(') || follows("AS") || follows("COLLATE") {
            continue;
        }
        let name = token.value();
        let new_name = if precedes('.') {
            rule.rename
                .as_ref()
                .filter(|_| table.eq_ignore_ascii_case(&name))
        } else {
            let change = rule
                .columns
                .iter()
                .find(|column| names.alike(&column.column, &name));
            change.and_then(|change| change.rename.as_ref())
        };
        // A word such as END may be a keyword. As a name, it still matches in another letter case.
        let may_stay = rule.renames_in_expressions && token.kind == TokenKind::Word;
        if let Some(new_name) = new_name.filter(|new| !(may_stay && names.alike(new, &name))) {
            renamed.push_str(&sql[copied..token.start]);
            renamed.push_str(&engine.facts().lexis.quoted(new_name));
            copied = token.end();
        }
    }
    renamed.push_str(&sql[copied..]);
    renamed
}

fn omitted(kind: &str, name: &str, table: &str) -> Item {
    let name = format!("{name} on {table}");
    Item::omitted_definition(kind, name.trim_start(), Reason::MissingDependency).with_parent(table)
}

fn omitted_index(index: &Index, table: &str) -> Item {
    let consequence = if index.unique {
        Consequence::Integrity
    } else {
        Consequence::Performance
    };
    let name = format!("{} on {table}", index.name);
    Item::omitted("index", &name, Reason::MissingDependency, consequence).with_parent(table)
}

/// Returns whether `rule` changes a column in a way that the SQL of an index does not follow.
fn changes_name_or_type(rule: &TableRule, column: &str) -> bool {
    rule.of(column).is_some_and(|change| {
        let loses_name = change.rename.is_some() && !rule.renames_in_expressions;
        change.drop || loses_name || change.mask.is_some() || change.cast_type().is_some()
    })
}

fn rename_column(rule: &TableRule, name: &mut String, engine: Engine) {
    // SQLite reports the columns of a foreign key as the statement spells them.
    let is_alike = |change: &&ColumnRule| {
        rule.renames_in_expressions && engine.facts().names.alike(&change.column, name)
    };
    let found = rule.of(name).or(rule.columns.iter().find(is_alike));
    if let Some(change) = found {
        *name = change.name().to_owned();
    }
}

/// Adjusts foreign keys to the rules of both their tables. `shaped` are the `sources` after
/// transformation.
pub(crate) fn adjust_foreign_keys<'a>(
    sources: &[&TableSchema],
    spec: &JobSpec,
    engine: Engine,
    shaped: impl Iterator<Item = &'a mut TableSchema>,
    notes: &mut Notes,
) {
    let none = TableRule::default();
    let (parents, rules) = (ParentTableIndex::among(sources), spec.rules_by_table());
    let rule_of = |table: &TableSchema| {
        let rule = rules.get(table.full_name().as_str());
        rule.copied().unwrap_or(&none)
    };
    for (source, shaped) in sources.iter().zip(shaped) {
        let own = rule_of(source);
        let mut touched = false;
        shaped.foreign_keys.retain_mut(|key| {
            let parent = parents.of(key, source);
            let in_chain = || {
                rules
                    .get(key.parent().to_string().as_str())
                    .copied()
                    .filter(|_| spec.copies_for_chain())
            };
            let other = parent.map(rule_of).or_else(in_chain).unwrap_or(&none);
            if let Some(why) = broken_foreign_key_reason(own, other, key) {
                notes.list(
                    omitted("foreign key", &key.name, &source.full_name()).with_note(format!(
                        "{}: foreign key {} is omitted: {why}",
                        source.full_name(),
                        key.name
                    )),
                );
                touched = true;
                return false;
            }
            notes.list_all(
                parent.and_then(|parent| hashed_spellings(engine, (source, key), (parent, other))),
            );
            let before = key.clone();
            for name in &mut key.columns {
                rename_column(own, name, engine);
            }
            for name in &mut key.references_columns {
                rename_column(other, name, engine);
            }
            if let Some(name) = &other.rename {
                key.references_table.clone_from(name);
            }
            // Another engine never runs the native SQL, and mapping reads collations from it.
            let is_translated = own.renames_in_expressions || other.renames_in_expressions;
            if !is_translated && (*key != before || own.rename.is_some()) {
                touched = true;
                if key.native.take().is_some() {
                    notes.push(format!(
                        "{}: foreign key {} is rebuilt from its column list, without \
                         engine-specific options",
                        source.full_name(),
                        key.name
                    ));
                }
            }
            true
        });
        let in_definition = engine.facts().keys.in_definition;
        if touched && in_definition {
            shaped.native_ddl = None;
        }
    }
}

/// Returns an item if `key` references a hashed column that ignores case. Two spellings of one value
/// get different hashes, and not every target validates a new foreign key.
fn hashed_spellings(
    engine: Engine,
    (table, key): (&TableSchema, &ForeignKey),
    (parent, rule): (&TableSchema, &TableRule),
) -> Option<Item> {
    let column = key.references_columns.iter().find(|name| {
        let mask = rule.of(name).and_then(|change| change.mask.as_ref());
        matches!(mask, Some(Mask::Hash { .. }))
            && parent.column(name).is_some_and(|column| {
                matches!(column.canonical, CanonicalType::Text { .. })
                    && engine.dialect().case_folding(parent, column).is_some()
            })
    })?;
    let (kind, table) = ("case-insensitive match of foreign key", table.full_name());
    let name = format!("{} on {table}", key.name);
    let note = format!(
        "{table}: foreign key {} references the hashed column {column}, which ignores case: a row \
         that spells the value differently loses its parent",
        key.name
    );
    let item = Item::omitted(kind, &name, Reason::Unsupported, Consequence::Integrity);
    Some(item.with_parent(table).with_note(note))
}

/// Returns the reason why the rules make a foreign key invalid, if they do.
fn broken_foreign_key_reason(
    own: &TableRule,
    other: &TableRule,
    key: &ForeignKey,
) -> Option<String> {
    for (name, to) in key.columns.iter().zip(&key.references_columns) {
        let (change, change_to) = (own.of(name), other.of(to));
        for (change, name) in [(change, name), (change_to, to)] {
            if change.is_some_and(|change| change.drop) {
                return Some(format!("column {name} is dropped"));
            }
        }
        if value_changes(change) != value_changes(change_to) {
            return Some(format!(
                "columns {name} and {to} are trimmed or masked differently"
            ));
        }
    }
    None
}

/// Returns the value changes that must be equal on both sides of a foreign key.
fn value_changes(
    change: Option<&ColumnRule>,
) -> (Option<crate::spec::transform_rules::Trim>, Option<&Mask>) {
    match change {
        // null_if is irrelevant, because NULL references nothing.
        Some(change) => (change.trim, change.mask.as_ref()),
        None => (None, None),
    }
}
