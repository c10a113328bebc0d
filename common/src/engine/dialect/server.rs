//! The [`ServerBehavior`] part of [`Dialect`](super::Dialect).

use crate::engine::driver_url_conversion::{OptionTranslation, RawUrlOption};
use crate::schema::TableSchema;
use crate::schema::log_gap::LogGap;
use crate::schema::server_identity::ServerInstance;

/// What an engine's URLs, servers and change log can do.
pub trait ServerBehavior: Sync {
    /// Returns the database that every server has, or an empty name for an engine without a server.
    fn maintenance_database(&self) -> &'static str {
        ""
    }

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

    /// Rewrites the options of a `jdbc:` URL whose meaning depends on the driver that `scheme` selects.
    fn jdbc_query(&self, scheme: &str, query: &str) -> String {
        let _ = scheme;
        query.to_owned()
    }

    /// Translates a URL option of another driver or framework into Sterna's equivalent.
    fn url_option(&self, option: &RawUrlOption<'_>) -> OptionTranslation {
        let _ = option;
        OptionTranslation::Unknown
    }

    /// Returns whether CDC delivers each changed row once per transaction, in no particular order.
    /// Keys change only in consecutive batches of updates, all but the last of which are full. These
    /// updates take effect together, so that rows may exchange keys.
    fn logs_net_changes(&self) -> bool {
        false
    }

    /// Returns whether a query can tell which transaction wrote each row.
    fn has_row_versions(&self) -> bool {
        false
    }

    /// Returns whether the change log normally has the whole old row of an update or a delete.
    fn logs_old_rows(&self) -> bool {
        false
    }

    /// Returns whether the change log of this server version never has the effects of cascades.
    fn omits_cascades(&self, _version: &str) -> bool {
        false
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

    /// Returns whether a target table can be read back before the load ends. Its rows must survive
    /// a crash, and a stalled reader must not block the creation of its foreign keys.
    fn allows_early_read_back(&self, table: &TableSchema) -> bool {
        table.foreign_keys.is_empty()
    }

    /// Returns whether this server version can read a range of a table's pages without the others.
    fn scans_page_ranges(&self, _version: &str) -> bool {
        false
    }

    /// Describes the impact of snapshot mode on a source of this engine, for `sterna plan`.
    fn snapshot_cost(&self) -> &'static str {
        "a read transaction stays open during the copy"
    }
}
