//! The PostgreSQL dialect: its capabilities, type rules and DDL handling.

pub(super) mod internal_options;
mod predicate_syntax;
pub mod table_definitions;
mod table_hierarchy;
mod target_table_mapping;
mod types;
mod value_storage;

use super::type_name_parser::ParsedTypeName;
use super::url_encoding::decode_component;
use super::{
    CaseFolding, ConstraintSupport, Dialect, EngineFacts, IdentifierRules, ObjectBehavior,
    SyntaxRules, TableInheritance,
};
use crate::schema::log_gap::{HYPERTABLE, LogGap, NO_REPLICA_IDENTITY, UNLOGGED_PARTITIONS};
use crate::schema::server_identity::ServerInstance;
use crate::schema::{CanonicalType, Column, Index, TableSchema};

pub struct PostgresDialect;

const FACTS: EngineFacts = EngineFacts {
    title: "PostgreSQL",
    schemes: &["postgres", "postgresql"],
    is_file: false,
    has_schemas: true,
    lexis: SyntaxRules {
        quote: '"',
        comments: false,
        escapes: false,
        escaped_texts: true,
        double_quoted_texts: false,
        bracketed_names: false,
    },
    names: IdentifierRules {
        fold: CaseFolding::Exact,
        folds_tables: false,
    },
    keys: ConstraintSupport {
        after_rows: true,
        in_definition: false,
        are_checked: true,
    },
    objects: ObjectBehavior {
        triggers_see_applied: false,
    },
    takes_any_value: false,
};

impl Dialect for PostgresDialect {
    fn facts(&self) -> &'static EngineFacts {
        &FACTS
    }

    fn column(
        &self,
        table: &TableSchema,
        _: &[&TableSchema],
        column: &Column,
    ) -> Option<(CanonicalType, String)> {
        if value_storage::is_indexed_json(table, column) {
            return Some((CanonicalType::Json, "jsonb".to_owned()));
        }
        target_table_mapping::map_column_type(column)
    }

    fn values(&self) -> &dyn super::value_storage::ValueStorage {
        self
    }

    fn default_schema(&self, url: &str) -> Option<String> {
        let query = url.split_once('?').map_or("", |(_, query)| query);
        let named = query
            .split('&')
            .find_map(|pair| pair.strip_prefix("schema="));
        Some(named.map_or_else(|| "public".to_owned(), decode_component))
    }

    fn pin_for_new_host(&self, pinned: &ServerInstance) -> Option<ServerInstance> {
        // Only the port remains of the id if the account cannot read the system identifier.
        let mut pinned = pinned.clone();
        if pinned.persistent_id.starts_with(':') {
            pinned.persistent_id.clear();
        }
        Some(pinned)
    }

    fn is_own_kind(&self, column: &Column) -> bool {
        let kind = std::mem::discriminant::<CanonicalType>;
        let plain =
            ParsedTypeName::of(&column.native_type).and_then(|parsed| types::to_canonical(&parsed));
        let same = plain.is_some_and(|plain| kind(&plain) == kind(&column.canonical));
        !same && !matches!(column.canonical, CanonicalType::Enum { .. })
    }

    /// False for text, whose sort order depends on the host's collation library and on a column
    /// collation that is unknown here.
    fn orders_alike(&self, column: &Column) -> bool {
        !matches!(
            column.canonical,
            CanonicalType::Text { .. } | CanonicalType::Enum { .. } | CanonicalType::Json
        )
    }

    fn parents(&self, tables: &[&TableSchema]) -> Vec<Option<usize>> {
        table_hierarchy::partition_parents(tables)
    }

    fn kin<'a>(&self, table: &'a TableSchema) -> Option<TableInheritance<'a>> {
        table_hierarchy::parse_inheritance(table)
    }

    fn builds_indexes_concurrently(&self) -> bool {
        true
    }

    fn is_constraint_index(&self, index: &Index) -> bool {
        { index.native.iter() }.any(|ddl| ddl.starts_with("ALTER TABLE"))
    }

    fn is_partitioned(&self, table: &TableSchema) -> bool {
        table.member.is_some() && { table.native_ddl.iter() }
            .any(|ddl| ddl.contains(") PARTITION BY "))
    }

    fn partitions_in(&self, options: &str) -> Option<usize> {
        options.starts_with(HYPERTABLE).then_some(0)
    }

    fn allows_early_read_back(&self, table: &TableSchema) -> bool {
        !is_created_unlogged(table)
    }

    fn has_row_versions(&self) -> bool {
        true
    }

    fn log_gap(&self, table: &TableSchema) -> Option<LogGap> {
        if table.is_hypertable() {
            return Some(LogGap::Hypertable);
        }
        let is_unlogged = is_created_unlogged(table) && !self.is_partitioned(table);
        if is_unlogged || table.native_options == UNLOGGED_PARTITIONS {
            return Some(LogGap::Unlogged);
        }
        (table.native_options == NO_REPLICA_IDENTITY).then_some(LogGap::NoReplicaIdentity)
    }
}

fn is_created_unlogged(table: &TableSchema) -> bool {
    { table.native_ddl.iter() }.any(|ddl| ddl.starts_with("CREATE UNLOGGED"))
}
