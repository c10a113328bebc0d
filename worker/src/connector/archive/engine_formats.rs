//! Selects the value and position formats of the engine from which a backup was taken.

use common::schema::Engine;

use crate::connector::spelling::Archived;
use crate::connector::{mysql, postgres, sqlite};

/// Returns the functions that interpret archived rows of `engine` without a server.
pub fn engine_formats(engine: Engine) -> &'static Archived {
    match engine {
        Engine::Sqlite => &sqlite::KIND.archived,
        Engine::Mysql => &mysql::KIND.archived,
        Engine::Postgres => &postgres::KIND.archived,
    }
}
