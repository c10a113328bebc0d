//! Adapts source table definitions to the job's target engine and rules.
//!
//! - For a SQLite target without rules, everything is preserved, including implicit rowids.
//! - With a rule, the columns that it uses get inferred types, and the others stay dynamically
//!   typed.
//! - For another engine, all columns get inferred types, and a primary key that contains NULL
//!   becomes a unique index.

use common::cdc::FollowMode;
use common::schema::{CanonicalType, Column, Engine, Index, IndexColumn, TableSchema};
use common::spec::job::{JobSpec, TargetMode};
use connector_base::Result;

use super::rowid::rowid_name;
use super::type_inference::infer_types;
use crate::connection::session::{SqliteSession, args, cell, quote};

/// Returns notes about rows that violate a foreign key. SQLite enforces foreign keys only if a
/// connection enables them.
async fn orphan_row_notes(
    session: &mut SqliteSession,
    table: &TableSchema,
    spec: &JobSpec,
) -> Result<Vec<String>> {
    if table.foreign_keys.is_empty() {
        return Ok(Vec::new());
    }
    let sql = "SELECT parent, count(*) FROM pragma_foreign_key_check(?1) GROUP BY parent";
    // The pragma fails if a foreign key references columns that are not unique.
    let Ok(rows) = session.query(sql, args([&table.name])).await else {
        return Ok(Vec::new());
    };
    let mut notes = Vec::new();
    for row in rows {
        let (parent, count): (String, i64) = (cell(&row, 0)?, cell(&row, 1)?);
        if !spec.select(&[&parent]).0.is_empty() {
            notes.push(format!(
                "{}: orphaned rows are copied, and the foreign key is enforced only for new \
             rows",
                describe_orphans(count, &table.name, &parent)
            ));
        }
    }
    Ok(notes)
}

/// Describes the `count` rows of `table` that violate a foreign key to `parent`.
pub(crate) fn describe_orphans(count: i64, table: &str, parent: &str) -> String {
    match count {
        1 => format!("1 row of {table} has no parent row in {parent}"),
        _ => format!("{count} rows of {table} have no parent row in {parent}"),
    }
}

/// Adapts the definitions of the tables that the job selects. Returns notes for the user.
pub(crate) async fn adapt_tables(
    session: &mut SqliteSession,
    tables: &mut [TableSchema],
    spec: &JobSpec,
) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    let spec = &spec.with_inherited_rules(Engine::Sqlite, tables);
    let mut renumbered = Vec::new();
    let same_engine = spec.target.engine() == Some(Engine::Sqlite);
    for table in tables {
        if spec.select(&[&table.name]).0.is_empty() {
            continue;
        }
        let has_rule = spec.rules.iter().any(|rule| rule.table == table.name)
            || spec.expected_filter(table).is_some();
        let hidden = has_implicit_rowid(table)
            .then(|| rowid_name(table))
            .flatten();
        let is_renumbered = |table: &TableSchema| hidden.is_some() && table.primary_key.is_empty();
        match (same_engine, has_rule) {
            (true, false) if !spec.has_type_casts() => {
                // Clearing the key loses nothing, because the target table is created from the
                // source's statement. SQLite uses CDC only on explicit request.
                let follows = !matches!(spec.follow, FollowMode::Off | FollowMode::Auto);
                if follows && key_contains_null(session, table).await? {
                    table.primary_key.clear();
                    notes.push(format!(
                        "the primary key of {} has NULL values: CDC matches rows by all \
                         columns, as for a table without a key",
                        table.name
                    ));
                }
                match hidden
                    .clone()
                    .filter(|_| spec.target_mode != TargetMode::Append)
                {
                    Some(name) => table.columns.push(rowid_column(name)),
                    None if has_implicit_rowid(table) => renumbered.push(table.name.clone()),
                    None => {}
                }
            }
            (true, _) => {
                notes.extend(infer_types(session, table).await?);
                restore_dynamic_types(table, spec);
                if is_renumbered(table) {
                    renumbered.push(table.name.clone());
                }
            }
            (false, _) => {
                notes.extend(infer_types(session, table).await?);
                notes.extend(collation_note(session, table).await?);
                notes.extend(demote_key_if_null(session, table).await?);
                notes.extend(orphan_row_notes(session, table, spec).await?);
                if is_renumbered(table) {
                    renumbered.push(table.name.clone());
                }
            }
        }
    }
    if !renumbered.is_empty() {
        let names = renumbered.join(", ");
        notes.push(format!(
            "implicit rowids are not preserved for these tables: {names}"
        ));
    }
    Ok(notes)
}

/// Returns whether the table has a rowid for which no column is an alias.
fn has_implicit_rowid(table: &TableSchema) -> bool {
    let alias = match table.primary_key.as_slice() {
        [key] => table.column(key),
        _ => None,
    };
    let alias = alias.is_some_and(|key| key.native_type.eq_ignore_ascii_case("INTEGER"));
    // `INTEGER PRIMARY KEY DESC` is not an alias: it has a separate index, and the catalog reports
    // it as nullable.
    let alias = alias
        && !table
            .primary_key
            .iter()
            .any(|key| table.column(key).is_some_and(|key| key.nullable));
    !alias && !table.native_options.contains("WITHOUT ROWID")
}

fn rowid_column(name: String) -> Column {
    let canonical = CanonicalType::Int {
        bits: 64,
        unsigned: false,
    };
    Column {
        nullable: false,
        is_implicit: true,
        ..Column::new(&name, "INTEGER", canonical)
    }
}

/// Restores dynamic typing for columns that the table's rule does not use. Does nothing if the job
/// has casts, which select columns by type.
pub(crate) fn restore_dynamic_types(table: &mut TableSchema, spec: &JobSpec) {
    let rule = spec.rules.iter().find(|rule| rule.table == table.name);
    let Some(rule) = rule.filter(|_| !spec.has_type_casts()) else {
        return;
    };
    let computed = rule.computed.iter().map(|column| &column.expression);
    let expressions: Vec<String> = rule
        .filter
        .iter()
        .chain(computed)
        .map(|expression| expression.to_lowercase())
        .collect();
    for column in &mut table.columns {
        let name = column.name.to_lowercase();
        let changed = rule.columns.iter().any(|rule| {
            let touches = rule.trim.is_some()
                || !rule.null_if.is_empty()
                || rule.mask.is_some()
                || rule.stored_as.is_some()
                || rule.cast.is_some();
            rule.column == column.name && touches
        });
        // A substring match may select extra columns, which is safer than missing one.
        let mentioned = expressions.iter().any(|text| text.contains(&name));
        if !changed && !mentioned {
            column.canonical = CanonicalType::Any;
        }
    }
}

/// Returns a note listing the columns with a non-binary collation, whose values another engine
/// compares differently. The planner reports NOCASE.
async fn collation_note(
    session: &mut SqliteSession,
    table: &TableSchema,
) -> Result<Option<String>> {
    let name = table.name.clone();
    let columns: Vec<String> = { table.columns.iter() }
        .map(|column| column.name.clone())
        .collect();
    let collated = session.call(move |conn| {
        let is_collated = |column: &String| {
            let known = conn.column_metadata(Some("main"), name.as_str(), column.as_str());
            known.is_ok_and(|known| {
                known.1.is_some_and(|name| {
                    name != c"BINARY" && !name.to_bytes().eq_ignore_ascii_case(b"nocase")
                })
            })
        };
        columns.into_iter().filter(is_collated).collect::<Vec<_>>()
    });
    let collated = collated.await?;
    Ok((!collated.is_empty()).then(|| {
        format!(
            "{}: SQLite compares {} with a non-binary collation such as RTRIM, but \
             the target compares byte by byte",
            table.name,
            collated.join(", ")
        )
    }))
}

/// Converts a primary key that contains NULL, which only SQLite allows, to a unique index. Returns
/// a note if it does so.
async fn demote_key_if_null(
    session: &mut SqliteSession,
    table: &mut TableSchema,
) -> Result<Option<String>> {
    let holds_null = key_contains_null(session, table).await?;
    Ok(holds_null.then(|| demote_primary_key(table)))
}

/// Replaces the primary key with a unique index and returns a note for the user.
pub(crate) fn demote_primary_key(table: &mut TableSchema) -> String {
    let columns = std::mem::take(&mut table.primary_key);
    let note = format!(
        "the primary key of {} has NULL values: it becomes a unique index on the target",
        table.name
    );
    table.indexes.push(Index {
        partial: None,
        name: format!("{}_key", table.name),
        unique: true,
        columns: columns
            .into_iter()
            .map(|name| IndexColumn {
                name,
                prefix: None,
                descending: false,
            })
            .collect(),
        native: None,
    });
    note
}

async fn key_contains_null(session: &mut SqliteSession, table: &TableSchema) -> Result<bool> {
    let nullable: Vec<String> = table
        .primary_key
        .iter()
        .filter(|key| table.column(key).is_some_and(|column| column.nullable))
        .map(|key| format!("s.{} IS NULL", quote(key)))
        .collect();
    if nullable.is_empty() {
        return Ok(false);
    }
    let sql = format!(
        "SELECT 1 FROM {} AS s WHERE {} LIMIT 1",
        quote(&table.name),
        nullable.join(" OR ")
    );
    Ok(session.query_row(&sql, args([])).await?.is_some())
}
