//! Moves the keys, indexes and CHECK constraints of table partitions to their partitioned table, for
//! a copy to another engine, where it becomes a single table.
//!
//! A constraint moves only if it holds for all rows of the table. Every other one is reported.

use std::collections::{BTreeMap, BTreeSet};

use super::table_hierarchy::TableHierarchy;
use super::{CheckConstraint, Engine, ForeignKey, Index, Omission, PartitionRole, TableSchema};
use crate::sql::lexer::Syntax;

/// A definition without its name, so that it compares equal between table partitions.
#[derive(Clone, PartialEq)]
enum Definition {
    PrimaryKey(Vec<String>),
    Index(Index),
    ForeignKey(ForeignKey),
    Check(String),
}

/// A definition and the table partitions that declare it, each with the record of its omission.
type Declarations = (Definition, BTreeMap<usize, Omission>);

/// Adds the definitions that hold for a whole partitioned table to it, and returns the rest.
pub fn merge_into_roots(engine: Engine, mut tables: Vec<&mut TableSchema>) -> Vec<Omission> {
    tables.retain(|table| table.member.is_some());
    let hierarchy = TableHierarchy::new(engine, tables.iter().map(|table| &**table));
    let mut trees: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for at in 0..tables.len() {
        let root = hierarchy.line(at).skip(1).last();
        if let Some(root) = root.filter(|root| tables[*root].member == Some(PartitionRole::Root)) {
            trees.entry(root).or_default().push(at);
        }
    }
    let mut omissions = Vec::new();
    for (root, partitions) in trees {
        let parents: BTreeSet<usize> = partitions
            .iter()
            .filter_map(|at| hierarchy.parent(*at))
            .collect();
        let keys = parents.iter().map(|at| partition_columns(tables[*at]));
        let partition_key = keys.collect::<Option<Vec<_>>>().map(|keys| keys.concat());
        for (definition, declared) in local_definitions(&tables, root, &partitions) {
            let mut leaves = partitions.iter().filter(|at| !parents.contains(at));
            let is_everywhere =
                leaves.all(|leaf| hierarchy.line(*leaf).any(|at| declared.contains_key(&at)));
            let Some(reason) = definition.obstacle(is_everywhere, partition_key.as_deref()) else {
                definition.add_to(tables[root]);
                continue;
            };
            let table = tables[root].full_name();
            omissions.extend(declared.into_values().map(|omission| Omission {
                reason: format!(
                    "{} {}: not created on {table}, because {reason}",
                    omission.kind, omission.name
                ),
                ..omission
            }));
        }
    }
    omissions
}

/// Returns the distinct definitions of `partitions` that their `root` does not have.
fn local_definitions(
    tables: &[&mut TableSchema],
    root: usize,
    partitions: &[usize],
) -> Vec<Declarations> {
    let inherited = definitions(tables[root]);
    let mut found: Vec<Declarations> = Vec::new();
    for at in partitions {
        for (definition, omission) in definitions(tables[*at]) {
            if inherited.iter().any(|(other, _)| *other == definition) {
                continue;
            }
            match found.iter_mut().find(|(other, _)| *other == definition) {
                Some((_, declared)) => _ = declared.insert(*at, omission),
                None => found.push((definition, BTreeMap::from([(*at, omission)]))),
            }
        }
    }
    found
}

/// Returns a table's definitions, each with an omission that lacks its reason.
fn definitions(table: &TableSchema) -> Vec<(Definition, Omission)> {
    let mut all = Vec::new();
    if !table.primary_key.is_empty() {
        let clause = format!("PRIMARY KEY ({})", table.primary_key.join(", "));
        all.push((
            Definition::PrimaryKey(table.primary_key.clone()),
            Omission::new("primary key of", &table.full_name(), &clause, String::new()),
        ));
    }
    for index in &table.indexes {
        // The text after the names distinguishes indexes that have no column list.
        let native = index.native.as_deref().filter(|_| index.columns.is_empty());
        let native = native.and_then(|sql| {
            let statement = *Syntax::STANDARD.split(sql, ";").first()?;
            Some(statement[Syntax::STANDARD.find(statement, "(")?..].to_owned())
        });
        let unnamed = Index {
            name: String::new(),
            native,
            ..index.clone()
        };
        all.push((
            Definition::Index(unnamed),
            Omission::index(table, index, String::new()),
        ));
    }
    for key in &table.foreign_keys {
        let unnamed = ForeignKey {
            name: String::new(),
            ..key.clone()
        };
        all.push((
            Definition::ForeignKey(unnamed),
            Omission::foreign_key(table, key, String::new()),
        ));
    }
    for check in &table.checks {
        all.push((
            Definition::Check(check.expression.clone()),
            Omission::check(table, check, String::new()),
        ));
    }
    all
}

/// Returns the columns of a table's PARTITION BY clause, or `None` if it has an expression.
fn partition_columns(table: &TableSchema) -> Option<Vec<String>> {
    let (syntax, ddl) = (Syntax::STANDARD, table.native_ddl.as_deref()?);
    let clause = &ddl[syntax.find(ddl, " PARTITION BY ")?..];
    let items = syntax.split(&clause[syntax.parenthesized(clause)?], ",");
    let column = |item: &str| Some(table.column(&syntax.unquote(item.trim()))?.name.clone());
    items.into_iter().map(column).collect()
}

impl Definition {
    /// Returns the reason why the definition cannot apply to the whole table, if there is one.
    fn obstacle(
        &self,
        is_everywhere: bool,
        partition_key: Option<&[String]>,
    ) -> Option<&'static str> {
        let unique_columns = match self {
            Definition::Index(index) if index.columns.is_empty() => {
                return Some("it is not an index on plain columns");
            }
            // Such an index rejects no row.
            Definition::Index(index) if !index.unique => return None,
            _ if !is_everywhere => return Some("not every table partition has it"),
            Definition::ForeignKey(_) | Definition::Check(_) => return None,
            Definition::PrimaryKey(columns) => columns.clone(),
            Definition::Index(index) => index_columns(index),
        };
        let is_unique = partition_key
            .is_some_and(|key| key.iter().all(|column| unique_columns.contains(column)));
        (!is_unique).then_some("it is unique only within each table partition")
    }

    /// Adds the definition under a name that does not change when table partitions come and go.
    fn add_to(self, table: &mut TableSchema) {
        match self {
            Definition::PrimaryKey(columns) => {
                for column in &mut table.columns {
                    column.nullable &= !columns.contains(&column.name);
                }
                table.primary_key = columns;
            }
            Definition::Index(index) => {
                let name = unused_name(table, &index_columns(&index), "idx");
                table.indexes.push(Index { name, ..index });
            }
            Definition::ForeignKey(key) => {
                let name = unused_name(table, &key.columns, "fkey");
                table.foreign_keys.push(ForeignKey { name, ..key });
            }
            Definition::Check(expression) => {
                let name = unused_name(table, &[], "check");
                table.checks.push(CheckConstraint { name, expression });
            }
        }
    }
}

fn index_columns(index: &Index) -> Vec<String> {
    index
        .columns
        .iter()
        .map(|column| column.name.clone())
        .collect()
}

/// Returns `table_columns_suffix`, shortened and numbered as necessary.
fn unused_name(table: &TableSchema, columns: &[String], suffix: &str) -> String {
    const STEM_BYTES_MAX: usize = 52;
    let mut stem = [std::slice::from_ref(&table.name), columns]
        .concat()
        .join("_");
    stem.truncate(stem.floor_char_boundary(STEM_BYTES_MAX));
    let used: BTreeSet<&String> = table
        .indexes
        .iter()
        .map(|index| &index.name)
        .chain(table.foreign_keys.iter().map(|key| &key.name))
        .chain(table.checks.iter().map(|check| &check.name))
        .collect();
    let (mut name, mut number) = (format!("{stem}_{suffix}"), 0);
    while used.contains(&name) {
        number += 1;
        name = format!("{stem}_{suffix}{number}");
    }
    name
}
