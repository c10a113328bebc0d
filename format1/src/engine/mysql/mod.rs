//! The dialect of MySQL and MariaDB. The two flavors differ in some types and collations.

mod flavor;
mod normalize_definitions;
mod predicate_syntax;
pub mod table_definitions;
mod target_table_mapping;
mod types;
mod value_storage;

use self::flavor::is_mariadb;
use super::url_encoding::decode_component;
use super::{
    CaseFolding, ConstraintSupport, Dialect, EngineFacts, IdentifierRules, ObjectBehavior,
    SyntaxRules,
};
use crate::schema::log_gap::LogGap;
use crate::schema::server_identity::ServerInstance;
use crate::schema::{CanonicalType, Column, TableSchema};

pub struct MysqlDialect;

const FACTS: EngineFacts = EngineFacts {
    title: "MySQL",
    schemes: &["mysql", "mariadb"],
    is_file: false,
    has_schemas: false,
    lexis: SyntaxRules {
        quote: '`',
        comments: false,
        escapes: true,
        escaped_texts: false,
        double_quoted_texts: true,
        bracketed_names: false,
    },
    names: IdentifierRules {
        fold: CaseFolding::Unicode,
        folds_tables: false,
    },
    keys: ConstraintSupport {
        after_rows: false,
        in_definition: false,
        are_checked: false,
    },
    objects: ObjectBehavior {
        triggers_see_applied: true,
    },
    takes_any_value: false,
};

impl Dialect for MysqlDialect {
    fn facts(&self) -> &'static EngineFacts {
        &FACTS
    }

    fn column(
        &self,
        table: &TableSchema,
        referring: &[&TableSchema],
        column: &Column,
    ) -> Option<(CanonicalType, String)> {
        target_table_mapping::map_column_type(table, referring, column)
    }

    fn values(&self) -> &dyn super::value_storage::ValueStorage {
        self
    }

    fn logs_whole_server(&self) -> bool {
        true
    }

    fn default_schema(&self, url: &str) -> Option<String> {
        let path = url.split('?').next().unwrap_or_default();
        let (_, rest) = path.split_once("://")?;
        let (_, database) = rest.split_once('/')?;
        Some(decode_component(database)).filter(|name| !name.is_empty())
    }

    fn pin_for_new_host(&self, pinned: &ServerInstance) -> Option<ServerInstance> {
        // A Galera cluster is known only by its name, which is often the default.
        if pinned.runtime_id.contains(" wsrep_on ") {
            return None;
        }
        // MySQL has a UUID. MariaDB has only `server_id`, which defaults to 1.
        let mut pinned = pinned.clone();
        if pinned.persistent_id.parse::<u32>().is_ok() {
            pinned.persistent_id.clear();
        }
        Some(pinned)
    }

    fn flavour(&self, version: &str) -> &'static str {
        if is_mariadb(version) {
            "MariaDB"
        } else {
            "MySQL"
        }
    }

    /// The partitioning clause starts on its own line. The first line is skipped because it may
    /// contain the table comment.
    fn partitions_in(&self, options: &str) -> Option<usize> {
        let second = options.find('\n')?;
        let at = second + options[second..].find("PARTITION BY")?;
        options[..at].rfind('\n')
    }

    fn is_own_kind(&self, column: &Column) -> bool {
        let native = column.native_type.to_ascii_lowercase();
        matches!(column.canonical, CanonicalType::Bytes { .. })
            && !native.contains("blob")
            && !native.contains("binary")
    }

    fn orders_alike(&self, _: &Column) -> bool {
        true
    }

    /// Write detection covers only InnoDB tables.
    fn marks(&self, table: &TableSchema) -> bool {
        !table.non_transactional
    }

    fn log_gap(&self, table: &TableSchema) -> Option<LogGap> {
        if table.non_transactional {
            return Some(LogGap::NonTransactional);
        }
        // The words may also be part of the table's comment.
        let count = |text: &str| text.matches("WITH SYSTEM VERSIONING").count();
        (count(&table.native_options) > count(&table.comment)).then_some(LogGap::SystemVersioned)
    }
}
