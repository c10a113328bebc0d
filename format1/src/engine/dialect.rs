//! The [`Dialect`] trait, which every engine implements. Most methods have a default that suits an
//! engine without the feature in question, so a new engine can start with the required methods.

use super::capabilities::EngineFacts;
use super::value_storage::{PlainStorage, ValueStorage};
use crate::schema::log_gap::LogGap;
use crate::schema::server_identity::ServerInstance;
use crate::schema::{CanonicalType, Column, Index, TableSchema};

/// Engine-specific knowledge of types, identifiers and DDL, as needed for planning.
pub trait Dialect: Sync {
    fn facts(&self) -> &'static EngineFacts;

    /// Chooses the canonical and native type for a column from another engine, or `None` if no type
    /// fits. `table` is the source table, and `referring` are the tables with a foreign key to it.
    fn column(
        &self,
        table: &TableSchema,
        referring: &[&TableSchema],
        column: &Column,
    ) -> Option<(CanonicalType, String)>;

    /// Returns whether transactions, and therefore one change stream, span all databases of a server.
    fn logs_whole_server(&self) -> bool {
        false
    }

    /// Returns the default schema of a connection, if the URL determines it.
    fn default_schema(&self, url: &str) -> Option<String>;

    /// Returns the identity by which a job recognizes its server at another address, or `None` if
    /// it cannot. A persistent id that unrelated servers may share is removed, so that such a server
    /// does not pass for a restart.
    fn pin_for_new_host(&self, pinned: &ServerInstance) -> Option<ServerInstance> {
        let _ = pinned;
        None
    }

    /// Returns the product name for a version string, such as MySQL or MariaDB. Flavors share a
    /// dialect but differ in some types.
    fn flavour(&self, version: &str) -> &'static str {
        let _ = version;
        self.facts().title
    }

    /// Returns whether the column's type has no equivalent in other engines, as with arrays,
    /// domains and geometry.
    fn is_own_kind(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Returns whether the column is an alias of the engine's internal row id.
    fn is_row_number(&self, table: &TableSchema, column: &str) -> bool {
        let _ = (table, column);
        false
    }

    /// Returns what the engine knows about values beyond their canonical types.
    fn values(&self) -> &dyn ValueStorage {
        &PlainStorage
    }

    /// Returns whether any two databases of this engine sort the column's values in the same order.
    fn orders_alike(&self, column: &Column) -> bool;

    /// Returns whether a query can tell which transaction wrote each row.
    fn has_row_versions(&self) -> bool {
        false
    }

    /// Returns the offset of the partitioning clause in a table's options, if there is one.
    fn partitions_in(&self, options: &str) -> Option<usize> {
        let _ = options;
        None
    }

    /// Returns, for each table, the index of the table of which it is a table partition, if any.
    fn parents(&self, tables: &[&TableSchema]) -> Vec<Option<usize>> {
        vec![None; tables.len()]
    }

    /// Returns a table's parents and partition bounds from its native DDL. Returns `None` if the
    /// table has no native DDL or the engine has no table hierarchies.
    fn kin<'a>(&self, table: &'a TableSchema) -> Option<TableInheritance<'a>> {
        let _ = table;
        None
    }

    /// Returns why the change log does not cover a source table or one of its table partitions.
    fn log_gap(&self, _table: &TableSchema) -> Option<LogGap> {
        None
    }

    /// Returns whether the server's write detection covers this table.
    fn marks(&self, table: &TableSchema) -> bool {
        let _ = table;
        true
    }

    /// Returns whether several index builds and readers can use one table at the same time.
    fn builds_indexes_concurrently(&self) -> bool {
        false
    }

    /// Returns whether an index is created as a constraint, which locks its table exclusively.
    fn is_constraint_index(&self, _: &Index) -> bool {
        false
    }

    /// Returns whether a table's partitions are separate tables with their own indexes.
    fn is_partitioned(&self, _: &TableSchema) -> bool {
        false
    }

    /// Returns whether a target table can be read back before the load ends. Its rows must survive
    /// a crash, and a stalled reader must not block the creation of its foreign keys.
    fn allows_early_read_back(&self, table: &TableSchema) -> bool {
        table.foreign_keys.is_empty()
    }
}

/// A table's position in an inheritance or partition hierarchy. Names are quoted as in SQL.
#[derive(Clone, PartialEq, Eq)]
pub struct TableInheritance<'a> {
    pub name: &'a str,
    /// The parent tables, in declaration order.
    pub parents: Vec<&'a str>,
    /// For a table partition, its bounds clause: `FOR VALUES …` or `DEFAULT`.
    pub bounds: Option<&'a str>,
}
