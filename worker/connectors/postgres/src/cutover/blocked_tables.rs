//! Determines the write-blocking triggers of each table.
//!
//! A statement trigger blocks a whole table at almost no cost. Row triggers take its place where a
//! statement may be harmless: in a table with a row filter, and for the cascades of a writable
//! parent, which run even if they find no row. They are AFTER triggers, which see the stored values.

use std::collections::{BTreeMap, BTreeSet};

use common::cutover::block_scope::{BlockScope, trigger_condition};
use common::plan::scope::RowPredicate;
use connector_base::{Result, WriteBlockRequest};
use serde::Deserialize;

use super::{block_trigger_name, table_names_array};
use crate::catalog::table_queries::{partition_tree_sql, query_as};
use crate::connection::quote::{ident, quote_literal};
use crate::connection::session::{PgEndpoint, PgSession};
use crate::connection::version::Feature;

/// A table that needs write-blocking triggers.
#[derive(Debug)]
pub(super) struct BlockedTable {
    pub name: String,
    pub oid: u32,
    /// Whether all rows are blocked.
    pub is_whole: bool,
    /// Whether all of `triggers` exist and are enabled.
    pub has_guard: bool,
    /// The name of each trigger, and its definition up to `EXECUTE`.
    triggers: Vec<(String, String)>,
}

/// One of the job's tables, or one of its ancestors or partitions.
#[derive(Debug, Deserialize)]
struct Relative {
    /// Zero-based position of the job's table.
    table_index: usize,
    relation: Relation,
    name: String,
    oid: u32,
    is_partitioned: bool,
    enabled_triggers: Vec<String>,
    /// The tables whose updates or deletes cascade to this one.
    cascades_from: Vec<u32>,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
enum Relation {
    Itself,
    Ancestor,
    Partition,
}

impl BlockedTable {
    /// Returns the statements that create all triggers in one transaction.
    pub(super) fn create_triggers_sql(&self, function: &str, can_replace: bool) -> String {
        let create = |(name, definition): &(String, String)| {
            let name = ident(name);
            let create = if can_replace {
                "CREATE OR REPLACE".to_owned()
            } else {
                format!("DROP TRIGGER IF EXISTS {name} ON {}; CREATE", self.name)
            };
            format!("{create} TRIGGER {name} {definition} EXECUTE PROCEDURE {function}()")
        };
        Vec::from_iter(self.triggers.iter().map(create)).join("; ")
    }
}

/// Returns the job's tables with their partitions and ancestors. All need a trigger: a statement
/// can write to other tables in the hierarchy, but fires only the statement triggers of the table
/// that it names.
pub(super) async fn tables_to_block(
    session: &mut PgSession,
    host: &PgEndpoint,
    work: &WriteBlockRequest,
    scope: &BlockScope,
) -> Result<Vec<BlockedTable>> {
    let mut relatives = read_relatives(session, host, work).await?;
    relatives.retain(|relative| scope.blocks(&work.tables[relative.table_index]));
    let (mut whole, mut filtered) = (BTreeSet::new(), BTreeMap::new());
    let inherits_triggers = session.server.has(Feature::PartitionedRowTriggers);
    for relative in &relatives {
        match (
            scope.predicate(&work.tables[relative.table_index]),
            &relative.relation,
        ) {
            (None, _) => {
                whole.insert(relative.oid);
            }
            (Some(predicate), Relation::Itself | Relation::Partition) if !inherits_triggers => {
                filtered.insert(
                    relative.oid,
                    (!relative.is_partitioned).then_some(predicate),
                );
            }
            (Some(predicate), Relation::Itself) => {
                filtered.entry(relative.oid).or_insert(Some(predicate));
            }
            // A partition inherits the row triggers of its parent.
            (Some(_), Relation::Partition) => {
                filtered.insert(relative.oid, None);
            }
            (Some(_), Relation::Ancestor) => {}
        }
    }
    relatives.dedup_by_key(|relative| relative.oid);
    let prefix = block_trigger_name(work);
    let tables = relatives.into_iter().filter_map(|table| {
        let is_whole = whole.contains(&table.oid);
        let mut triggers = if is_whole {
            whole_table_triggers(
                &table,
                table.cascades_from.iter().any(|oid| !whole.contains(oid)),
            )
        } else {
            filtered_table_triggers(&table.name, *filtered.get(&table.oid)?)
        };
        for (suffix, _) in &mut triggers {
            suffix.insert_str(0, &prefix);
        }
        Some(BlockedTable {
            has_guard: triggers
                .iter()
                .all(|(name, _)| table.enabled_triggers.contains(name)),
            name: table.name,
            oid: table.oid,
            is_whole,
            triggers,
        })
    });
    Ok(tables.collect())
}

/// Returns the name suffix and definition of each trigger.
fn whole_table_triggers(table: &Relative, has_writable_parent: bool) -> Vec<(String, String)> {
    let name = &table.name;
    let statement = |events: &str| format!("BEFORE {events} ON {name} FOR EACH STATEMENT");
    if !has_writable_parent {
        return vec![(
            String::new(),
            statement("INSERT OR UPDATE OR DELETE OR TRUNCATE"),
        )];
    }
    let direct = statement("UPDATE OR DELETE") + " WHEN (pg_catalog.pg_trigger_depth() = 0)";
    let mut triggers = vec![
        (String::new(), statement("INSERT OR TRUNCATE")),
        ("_direct".to_owned(), direct),
    ];
    // Partitions have their parent's foreign keys, and thus get row triggers of their own.
    if !table.is_partitioned {
        let nested = format!(
            "AFTER UPDATE OR DELETE ON {name} FOR EACH ROW WHEN (pg_catalog.pg_trigger_depth() > 0)"
        );
        triggers.push(("_nested".to_owned(), nested));
    }
    triggers
}

/// Returns the name suffix and definition of each trigger.
fn filtered_table_triggers(name: &str, predicate: Option<&RowPredicate>) -> Vec<(String, String)> {
    let mut triggers = vec![(
        String::new(),
        format!("BEFORE TRUNCATE ON {name} FOR EACH STATEMENT"),
    )];
    if let Some(predicate) = predicate {
        triggers.extend(["INSERT", "UPDATE", "DELETE"].map(|event| {
            let condition = trigger_condition(predicate, event);
            let definition = format!("AFTER {event} ON {name} FOR EACH ROW WHEN ({condition})");
            (format!("_{}", event.to_lowercase()), definition)
        }));
    }
    triggers
}

/// Returns the relatives of the job's tables, ordered by OID.
async fn read_relatives(
    session: &mut PgSession,
    host: &PgEndpoint,
    work: &WriteBlockRequest,
) -> Result<Vec<Relative>> {
    let tree = partition_tree_sql("named.oid");
    let sql = format!(
        "WITH RECURSIVE named AS MATERIALIZED (SELECT to_regclass(name)::oid AS oid, no FROM unnest({}) \
         WITH ORDINALITY u(name, no)), above(oid, no, relation) AS (SELECT oid, no, 'Itself'::text FROM named \
         WHERE oid IS NOT NULL UNION SELECT i.inhparent, above.no, 'Ancestor'::text FROM above JOIN \
         pg_inherits i ON i.inhrelid = above.oid) SELECT t.no - 1 AS table_index, t.relation, \
         c.oid::regclass::text AS name, c.oid::int8 AS oid, c.relkind = 'p' AS is_partitioned, \
         ARRAY(SELECT g.tgname::text FROM pg_trigger g WHERE g.tgrelid = c.oid AND strpos(g.tgname, {}) = 1 \
         AND g.tgenabled = 'O') AS enabled_triggers, ARRAY(SELECT k.confrelid::int8 FROM pg_constraint k \
         WHERE k.conrelid = c.oid AND k.contype = 'f' AND (k.confdeltype IN ('c', 'n', 'd') OR \
         k.confupdtype IN ('c', 'n', 'd'))) AS cascades_from FROM (SELECT * FROM above UNION SELECT \
         p.relid::oid, named.no, 'Partition' FROM named, {tree} p WHERE p.relid <> named.oid) t \
         JOIN pg_class c ON c.oid = t.oid AND c.relkind IN ('r', 'p', 'f') ORDER BY c.oid",
        table_names_array(host, &work.tables),
        quote_literal(&block_trigger_name(work))
    );
    query_as(session, &sql).await
}
