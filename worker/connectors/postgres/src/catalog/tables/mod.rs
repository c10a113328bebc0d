//! Reads table definitions from the system catalogs into [`TableSchema`]s. Tables are returned in
//! creation order: parents before their child tables and table partitions.

pub(crate) mod catalog_rows;
mod native_ddl;

use std::collections::{BTreeMap, BTreeSet};

use common::schema::inventory::Notes;
use common::schema::log_gap::{NO_REPLICA_IDENTITY, UNLOGGED_PARTITIONS};
use common::schema::{
    CanonicalType, CheckConstraint, Column, ForeignKey, GeneratedExpression, Index, IndexColumn,
    PartialIndex, PartitionRole, TableSchema,
};
use connector_base::Result;
use serde::Deserialize;

use self::catalog_rows::{ColumnRow, ConstraintRow, RelationRow};
use self::native_ddl::TableCatalogRows;
use super::hypertables;
use super::sequence_links::key_sequence_values;
use super::sequence_privileges::{self, UnreadableSequence};
use super::table_queries::{self, CatalogQueries, ENUM_VALUES_QUERY, query_as, query_listed};
use super::type_mapping::{PgBaseType, canonical_type, parse_default};
use crate::connection::session::PgSession;

/// Number of tables whose columns are read together. A column's catalog row takes six times the
/// memory of its definition.
const TABLES_PER_COLUMN_QUERY: usize = 500;
/// Separator in native DDL between CREATE INDEX and the statement that attaches the index to its
/// parent index.
pub(crate) const ATTACH_SEPARATOR: &str = ";\n/* once both are there */ ";

#[derive(Debug, Deserialize)]
struct IndexRow {
    relation: u32,
    name: String,
    sql: String,
    unique: bool,
    valid: bool,
    definition: String,
    constraint: Option<String>,
    options: Option<String>,
    parent: Option<String>,
    columns: Option<Vec<IndexColumnRow>>,
    /// The predicate of a partial index.
    condition: Option<String>,
}

#[derive(Debug, Deserialize)]
struct IndexColumnRow {
    name: String,
    descending: bool,
}

#[derive(Debug, Deserialize)]
struct EnumValuesRow {
    r#type: u32,
    labels: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct SequenceNextRow {
    oid: u32,
    next: Option<i64>,
}

/// A table definition with its OID.
#[derive(Debug)]
pub(crate) struct CatalogTable {
    pub oid: u32,
    /// True for an unlogged table, whose changes are not written to the WAL.
    pub unlogged: bool,
    pub table: TableSchema,
}

/// Returns the queries whose results [`read_tables`] takes, in order.
fn definition_queries() -> CatalogQueries {
    CatalogQueries::new([
        table_queries::tables_query(),
        table_queries::constraints_query(),
        table_queries::indexes_query(),
        ENUM_VALUES_QUERY.to_owned(),
        sequence_privileges::unreadable_query(),
    ])
}

/// Reads all user tables. Set `flatten` for a copy to another engine, where a partitioned table is
/// one table whose size estimates include all its partitions.
pub(crate) async fn read_tables(
    session: &mut PgSession,
    default_schema: &str,
    flatten: bool,
    notes: &mut Notes,
) -> Result<Vec<CatalogTable>> {
    let mut queries = definition_queries();
    let relations: Vec<RelationRow> = queries.next_as(session).await?;
    let constraints: Vec<ConstraintRow> = queries.next_as(session).await?;
    let indexes: Vec<IndexRow> = queries.next_as(session).await?;
    let enum_values: Vec<EnumValuesRow> = queries.next_as(session).await?;
    let enum_values: EnumValuesByType = enum_values
        .into_iter()
        .map(|l| (l.r#type, l.labels))
        .collect();
    let unreadable: Vec<UnreadableSequence> = queries.next_as(session).await?;
    let mut constraints = group_by_relation(constraints, |constraint| constraint.relation);
    let mut indexes = group_by_relation(indexes, |index| index.relation);
    let names: BTreeMap<u32, String> = relations.iter().map(|r| (r.oid, r.sql.clone())).collect();
    let relations = sort_parents_first(relations);
    let parents = BTreeSet::from_iter(relations.iter().flat_map(|child| &child.parents).copied());
    let (mut found, mut columns) = (Vec::with_capacity(relations.len()), BTreeMap::new());
    for batch in relations.chunks(TABLES_PER_COLUMN_QUERY) {
        let rows = read_batch_columns(session, batch).await?;
        let values = sequence_values(session, &rows, &unreadable).await?;
        columns.append(&mut group_by_relation(rows, |column| column.relation));
        notes.extend(migration_notes(batch, &columns, &names, flatten));
        for relation in batch {
            let columns = columns.get(&relation.oid).map_or(&[][..], Vec::as_slice);
            let constraints = constraints.remove(&relation.oid).unwrap_or_default();
            let parents = relation.parents.iter().filter_map(|oid| names.get(oid));
            let parts = TableCatalogRows {
                relation,
                columns,
                constraints: &constraints,
                parents: parents.map(String::as_str).collect(),
                version: session.server.version_num,
            };
            let mut table = build_table(&parts, &enum_values, default_schema);
            if flatten {
                table
                    .foreign_keys
                    .retain(|key| native_ddl::is_enforced(key, &relation.sql, notes));
            }
            if flatten || !relation.root {
                let rows = relation.rows.max(relation.leaf_rows);
                set_estimates(&mut table, rows, relation.bytes);
            }
            table.auto_increment = next_auto_increment(columns, &values);
            table.indexes = valid_indexes(indexes.remove(&relation.oid).unwrap_or_default());
            found.push(CatalogTable {
                oid: relation.oid,
                unlogged: relation.unlogged && !relation.root,
                table,
            });
        }
        columns.retain(|oid, _| parents.contains(oid));
    }
    add_key_sequence_values(session, &mut found).await?;
    mark_unpublishable_tables(&relations, &mut found);
    if flatten {
        mark_unlogged_partitions(&relations, &mut found);
    }
    if relations.iter().any(|relation| relation.is_hypertable) {
        mark_hypertables(session, &mut found).await?;
    }
    Ok(found)
}

async fn add_key_sequence_values(
    session: &mut PgSession,
    found: &mut [CatalogTable],
) -> Result<()> {
    let tables = Vec::from_iter(found.iter().map(|found| &found.table));
    let values = key_sequence_values(session, &tables).await?;
    for (CatalogTable { table, .. }, next) in found.iter_mut().zip(values) {
        table.auto_increment = table.auto_increment.or(next);
    }
    Ok(())
}

async fn mark_hypertables(session: &mut PgSession, tables: &mut [CatalogTable]) -> Result<()> {
    let hypertables = hypertables::read_hypertables(session).await?;
    for found in tables {
        if let Some(hypertable) = hypertables.get(&found.oid) {
            found.table.native_options = hypertable.native_options();
            set_estimates(&mut found.table, hypertable.rows, hypertable.bytes);
        }
    }
    Ok(())
}

/// Marks each table with a virtual generated column whose replica identity is not a key, and the
/// partitioned tables through which it would be published. Both lists have parents first.
fn mark_unpublishable_tables(relations: &[RelationRow], tables: &mut [CatalogTable]) {
    let mut marked: BTreeSet<u32> = BTreeSet::new();
    for (relation, CatalogTable { table, .. }) in relations.iter().zip(tables).rev() {
        let mut generated = table
            .columns
            .iter()
            .filter_map(|column| column.generated.as_ref());
        let has_virtual = generated.any(|generation| !generation.stored);
        let has_identity =
            relation.identity == "i" || (relation.identity == "d" && !table.primary_key.is_empty());
        if marked.contains(&relation.oid) || (has_virtual && !has_identity && !relation.root) {
            NO_REPLICA_IDENTITY.clone_into(&mut table.native_options);
            if relation.partition {
                marked.extend(&relation.parents);
            }
        }
    }
}

/// Marks the partitioned tables above each unlogged table partition. Both lists have parents first.
fn mark_unlogged_partitions(relations: &[RelationRow], tables: &mut [CatalogTable]) {
    let mut marked: BTreeSet<u32> = BTreeSet::new();
    for (relation, found) in relations.iter().zip(tables).rev() {
        let is_marked = marked.contains(&relation.oid);
        if is_marked {
            UNLOGGED_PARTITIONS.clone_into(&mut found.table.native_options);
        }
        if relation.partition && (is_marked || found.unlogged) {
            marked.extend(&relation.parents);
        }
    }
}

async fn read_batch_columns(
    session: &mut PgSession,
    batch: &[RelationRow],
) -> Result<Vec<ColumnRow>> {
    let oids = Vec::from_iter(batch.iter().map(|relation| format!("'{}'", relation.oid)));
    let mut columns: Vec<ColumnRow> =
        query_as(session, &table_queries::columns_query(&oids.join(", "))).await?;
    if columns.iter().any(ColumnRow::is_money) {
        let digits = read_money_scale(session).await?;
        let money = columns.iter_mut().filter(|column| column.is_money());
        money.for_each(|column| column.typmod = digits.into());
    }
    Ok(columns)
}

/// Returns a table's valid indexes. The inventory lists the others.
fn valid_indexes(mut rows: Vec<IndexRow>) -> Vec<Index> {
    rows.retain(|index| index.valid);
    let mut indexes: Vec<Index> = rows.into_iter().map(build_index).collect();
    indexes.shrink_to_fit();
    indexes
}

/// Describes the table properties that will differ on the target. See [`read_tables`] for `flatten`.
fn migration_notes(
    relations: &[RelationRow],
    columns: &BTreeMap<u32, Vec<ColumnRow>>,
    names: &BTreeMap<u32, String>,
    flatten: bool,
) -> Vec<String> {
    let mut notes = Vec::new();
    if flatten {
        notes.extend(
            relations
                .iter()
                .filter_map(|child| inheritance_note(child, names)),
        );
        notes.extend(
            relations
                .iter()
                .filter(|r| r.is_hypertable || (r.root && !r.partition))
                .map(partitioning_note),
        );
        let all = relations
            .iter()
            .filter_map(|relation| columns.get(&relation.oid))
            .flatten();
        notes.extend(all.filter_map(|column| increment_note(column, names)));
    } else {
        notes.extend(
            relations
                .iter()
                .filter_map(|child| column_order_note(child, columns)),
        );
    }
    notes
}

/// Returns the number of fractional digits of `money` under the database's `lc_monetary`.
pub(crate) async fn read_money_scale(session: &mut PgSession) -> Result<u8> {
    session.run("RESET lc_monetary").await?;
    let digits = session
        .scalar("SELECT scale('0'::money::numeric)::text")
        .await?;
    session.run("SET lc_monetary = 'C'").await?;
    Ok(digits.and_then(|digits| digits.parse().ok()).unwrap_or(2))
}

/// Returns a note for a child table: other engines have no inheritance, so queries on its parents
/// will not include its rows.
fn inheritance_note(child: &RelationRow, names: &BTreeMap<u32, String>) -> Option<String> {
    let parents = child.parents.iter().filter_map(|oid| names.get(oid));
    let parents: Vec<&str> = parents.map(String::as_str).collect();
    let inherits = !child.partition && !parents.is_empty();
    inherits.then(|| {
        format!(
            "table {} inherits from {}: inheritance is not migrated to another engine, so \
             each target table contains only its own rows",
            child.sql,
            parents.join(", ")
        )
    })
}

/// Returns a note if a child table's column order cannot be reproduced. A column added later to a
/// parent comes last in existing children, but CREATE TABLE puts inherited columns first.
fn column_order_note(
    child: &RelationRow,
    columns: &BTreeMap<u32, Vec<ColumnRow>>,
) -> Option<String> {
    if child.partition || child.parents.is_empty() {
        return None;
    }
    let column_names = |oid: &u32| {
        columns
            .get(oid)
            .into_iter()
            .flatten()
            .map(|column| &column.name)
    };
    let mut seen = BTreeSet::new();
    let target_order = child
        .parents
        .iter()
        .chain([&child.oid])
        .flat_map(column_names);
    target_order
        .filter(|name| seen.insert(*name))
        .ne(column_names(&child.oid))
        .then(|| {
            format!(
                "table {} has a different column order on the target, with inherited columns \
             first: this affects SELECT * and INSERT without a column list",
                child.sql
            )
        })
}

fn partitioning_note(root: &RelationRow) -> String {
    format!(
        "table {} is partitioned: on another engine it becomes a single table with the rows \
         of all its partitions",
        root.sql
    )
}

/// Returns a note for a serial or identity column whose increment is not 1, the increment that
/// other engines use.
fn increment_note(column: &ColumnRow, names: &BTreeMap<u32, String>) -> Option<String> {
    let step = column.seq_increment.as_deref()?;
    let counts = is_auto_increment(column) && step != "1";
    let table = names.get(&column.relation).filter(|_| counts)?;
    Some(format!(
        "column {table}.{} has a sequence increment of {step}: on another engine the \
         increment becomes 1",
        column.name
    ))
}

/// Reads the columns of one table. Returns an empty list if the table does not exist.
pub(crate) async fn read_columns(
    session: &mut PgSession,
    relation: &str,
) -> Result<Vec<ColumnRow>> {
    let relation = format!(
        "to_regclass({})",
        crate::connection::quote::quote_literal(relation)
    );
    query_as(session, &table_queries::columns_query(&relation)).await
}

/// Reads the columns of several tables in one query, and returns them by OID.
pub(crate) async fn read_columns_by_oid(
    session: &mut PgSession,
    oids: &[u32],
) -> Result<BTreeMap<u32, Vec<ColumnRow>>> {
    if oids.is_empty() {
        return Ok(BTreeMap::new());
    }
    let list = Vec::from_iter(oids.iter().map(|oid| format!("{oid}::oid"))).join(", ");
    let columns: Vec<ColumnRow> = query_as(session, &table_queries::columns_query(&list)).await?;
    Ok(group_by_relation(columns, |column| column.relation))
}

/// Reads the next value of each table's first serial or identity column. Implements
/// `Counters::next_values`.
pub(crate) async fn read_next_values(
    session: &mut PgSession,
    relations: &[String],
) -> Result<Vec<Option<u64>>> {
    let mut lookups = Vec::new();
    for relation in relations {
        let name = crate::connection::quote::quote_literal(relation);
        lookups.push(format!("to_regclass({name})::oid"));
    }
    let array = format!("ARRAY[{}]::oid[]", lookups.join(", "));
    let oids = session
        .rows(&format!("SELECT unnest({array})::text"))
        .await?;
    let query = table_queries::columns_query(&lookups.join(", "));
    let columns: Vec<ColumnRow> = query_as(session, &query).await?;
    let values = sequence_values(session, &columns, &[]).await?;
    let columns = group_by_relation(columns, |column| column.relation);
    let next = |oid: Option<String>| {
        next_auto_increment(columns.get(&oid?.parse::<u32>().ok()?)?, &values)
    };
    Ok(oids.into_iter().flatten().map(next).collect())
}

/// Looks up the next value of the first serial or identity column in `values`.
fn next_auto_increment(columns: &[ColumnRow], values: &BTreeMap<u32, i64>) -> Option<u64> {
    let mut counting = columns.iter().filter(|column| is_auto_increment(column));
    let sequence = counting.find_map(|column| column.sequence)?;
    u64::try_from(*values.get(&sequence)?).ok()
}

type EnumValuesByType = BTreeMap<u32, Vec<String>>;

fn group_by_relation<T>(rows: Vec<T>, key: impl Fn(&T) -> u32) -> BTreeMap<u32, Vec<T>> {
    let mut map: BTreeMap<u32, Vec<T>> = BTreeMap::new();
    for row in rows {
        map.entry(key(&row)).or_default().push(row);
    }
    map
}

/// Sorts parents before their children, and otherwise preserves the order.
fn sort_parents_first(relations: Vec<RelationRow>) -> Vec<RelationRow> {
    let mut depth: BTreeMap<u32, u32> = relations.iter().map(|r| (r.oid, 0)).collect();
    // Inheritance has no cycles, so the loop ends after one pass per level.
    loop {
        let mut moved = false;
        for relation in &relations {
            let parent_depths = relation.parents.iter().filter_map(|oid| depth.get(oid));
            let new_depth = parent_depths.map(|depth| depth + 1).max().unwrap_or(0);
            if depth.get(&relation.oid) != Some(&new_depth) {
                depth.insert(relation.oid, new_depth);
                moved = true;
            }
        }
        if !moved {
            break;
        }
    }
    let mut relations = relations;
    relations.sort_by_key(|relation| depth.get(&relation.oid).copied());
    relations
}

fn build_table(
    parts: &TableCatalogRows<'_>,
    labels: &EnumValuesByType,
    default_schema: &str,
) -> TableSchema {
    let relation = parts.relation;
    let in_default = |schema: &String| schema == default_schema;
    let primary = parts.constraints.iter().find(|c| c.r#type == "p");
    let foreign = parts.constraints.iter().filter(|c| c.r#type == "f");
    let schema_of = |schema: &Option<String>| schema.clone().filter(|s| !in_default(s));
    TableSchema {
        name: relation.name.clone(),
        schema: schema_of(&Some(relation.schema.clone())),
        member: match (relation.partition, relation.root) {
            (true, _) => Some(PartitionRole::Leaf),
            (false, true) => Some(PartitionRole::Root),
            (false, false) => None,
        },
        columns: parts
            .columns
            .iter()
            .map(|c| build_column(c, labels))
            .collect(),
        primary_key: primary
            .and_then(|key| key.columns.clone())
            .unwrap_or_default(),
        indexes: Vec::new(),
        foreign_keys: foreign
            .map(|key| build_foreign_key(key, schema_of(&key.references_schema)))
            .collect(),
        auto_increment: None,
        native_options: String::new(),
        native_ddl: Some(native_ddl::native_create_table(parts)),
        native_key: native_ddl::native_primary_key(parts),
        non_transactional: false,
        admits_violations: false,
        sequence_ddl: Vec::new(),
        checks: build_checks(parts),
        comment: relation.comment.clone().unwrap_or_default(),
        rows_estimate: 0,
        bytes_estimate: 0,
    }
}

/// Sets a table's row and size estimates. For a table that was never analyzed, the row count is
/// derived from its size and column count.
fn set_estimates(table: &mut TableSchema, rows: u64, bytes: u64) {
    (table.rows_estimate, table.bytes_estimate) = (rows, bytes);
    if table.rows_estimate == 0 {
        let width = 28 + 8 * table.columns.len() as u64;
        table.rows_estimate = bytes / width;
    }
}

/// Returns whether the column is an identity or serial column.
fn is_auto_increment(column: &ColumnRow) -> bool {
    let expression = column.expression.as_deref().unwrap_or_default();
    let serial = column.sequence.is_some() && expression.starts_with("nextval(");
    !column.identity.is_empty() || serial
}

fn build_column(row: &ColumnRow, labels: &EnumValuesByType) -> Column {
    let raw = PgBaseType {
        name: &row.base_name,
        kind: &row.base_type,
        builtin: row.builtin,
        typmod: row.typmod,
    };
    let canonical: CanonicalType = canonical_type(&raw, labels.get(&row.base));
    let generated = row.expression.clone().filter(|_| !row.generated.is_empty());
    let default = row.expression.as_deref().filter(|_| generated.is_none());
    Column {
        always_has_fraction: false,
        is_implicit: false,
        updates_itself: false,
        stored_as: None,
        name: row.name.clone(),
        native_type: row.r#type.clone(),
        default: default.map(|expression| parse_default(expression, &canonical)),
        canonical,
        nullable: !row.not_null,
        auto_increment: is_auto_increment(row),
        charset: None,
        collation: row.collation.clone(),
        generated: generated.map(|expression| GeneratedExpression {
            expression,
            stored: row.generated == "s",
        }),
        comment: row.comment.clone().unwrap_or_default(),
    }
}

fn build_checks(parts: &TableCatalogRows<'_>) -> Vec<CheckConstraint> {
    let checks = parts
        .constraints
        .iter()
        .filter(|c| c.r#type == "c" && c.valid);
    let read = checks.filter_map(|check| {
        let definition = check.definition.strip_prefix("CHECK (")?;
        let (expression, _) = definition.rsplit_once(')')?;
        Some(CheckConstraint {
            name: check.name.clone(),
            expression: expression.to_owned(),
        })
    });
    read.collect()
}

fn build_foreign_key(row: &ConstraintRow, references_schema: Option<String>) -> ForeignKey {
    let rule = |letter: &str| {
        let rule = match letter {
            "c" => "CASCADE",
            "n" => "SET NULL",
            "d" => "SET DEFAULT",
            "r" => "RESTRICT",
            _ => "NO ACTION",
        };
        rule.to_owned()
    };
    ForeignKey {
        deferred: row.definition.contains("INITIALLY DEFERRED"),
        name: row.name.clone(),
        columns: row.columns.clone().unwrap_or_default(),
        references_schema,
        references_table: row.references_table.clone().unwrap_or_default(),
        references_columns: row.references_columns.clone().unwrap_or_default(),
        on_delete: rule(&row.on_delete),
        on_update: rule(&row.on_update),
        native: Some(row.definition.clone()),
    }
}

fn build_index(row: IndexRow) -> Index {
    let mut native = row.constraint.unwrap_or(row.definition);
    if let Some(options) = &row.options {
        native.push_str(&format!(";\nALTER INDEX {} SET ({options})", row.sql));
    }
    if let Some(parent) = &row.parent {
        let attach = format!("ALTER INDEX {parent} ATTACH PARTITION {}", row.sql);
        native.push_str(ATTACH_SEPARATOR);
        native.push_str(&attach);
    }
    let parts = row.columns.unwrap_or_default().into_iter();
    let parts: Vec<IndexColumn> = parts
        .map(|part| IndexColumn {
            name: part.name,
            prefix: None,
            descending: part.descending,
        })
        .collect();
    let (columns, partial) = match row.condition {
        Some(condition) => {
            let columns = parts;
            (
                Vec::new(),
                Some(PartialIndex {
                    columns,
                    condition,
                    keys: Vec::new(),
                }),
            )
        }
        None => (parts, None),
    };
    Index {
        name: row.name,
        unique: row.unique,
        columns,
        native: Some(native),
        partial,
    }
}

/// Returns the next values of the sequences owned by `columns`, keyed by sequence OID.
async fn sequence_values(
    session: &mut PgSession,
    columns: &[ColumnRow],
    except: &[UnreadableSequence],
) -> Result<BTreeMap<u32, i64>> {
    let except: BTreeSet<u32> = except.iter().map(|one| one.oid).collect();
    let sequences = columns.iter().filter(|column| is_auto_increment(column));
    let queries: Vec<String> = sequences
        .filter_map(|column| {
            let oid = column.sequence.filter(|oid| !except.contains(oid))?;
            let name = column.sequence_sql.as_ref()?;
            let step = column.seq_increment.as_deref().unwrap_or("1");
            Some(format!(
                "SELECT {oid}::int8 AS oid, CASE WHEN NOT is_called THEN last_value WHEN \
                 last_value::numeric + ({step}) BETWEEN 0 AND 9223372036854775807 THEN last_value \
                 + ({step}) END AS next FROM {name}"
            ))
        })
        .collect();
    let mut values = BTreeMap::new();
    for some in queries.chunks(100) {
        let rows: Vec<SequenceNextRow> = query_listed(session, &some.join(" UNION ALL ")).await?;
        let known = rows.into_iter();
        values.extend(known.filter_map(|row| Some((row.oid, row.next?))));
    }
    Ok(values)
}
