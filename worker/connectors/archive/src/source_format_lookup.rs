//! Selects the value and position formats of the engine from which a backup was taken.

use common::schema::Engine;
use connector_base::api::native_value_conversion::ArchiveSupport;

/// Returns the functions that interpret archived rows of `engine` without a server.
pub(crate) fn engine_formats(engine: Engine) -> &'static ArchiveSupport {
    match engine {
        Engine::Sqlite => &connector_sqlite::KIND.archive_support,
        Engine::Mysql => &connector_mysql::KIND.archive_support,
        Engine::Postgres => &connector_postgres::KIND.archive_support,
    }
}
