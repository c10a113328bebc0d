//! Engine-specific planning logic, with one submodule per engine. All other code uses [`Dialect`]
//! and must not name an engine or inspect its native types or SQL; `tests/tidy/main.rs` enforces this.
//!
//! Simple capabilities are fields of [`EngineFacts`], and behavior is in the methods of
//! [`Dialect`]. This module does not depend on jobs, plans or connections.

pub mod archive;
mod capabilities;
mod dialect;
pub mod identifiers;
pub mod mapping;
mod mysql;
mod postgres;
pub(crate) mod predicate_syntax;
pub mod server_url;
pub mod split_syntax;
mod sqlite;
pub(crate) mod table_definitions;
pub mod type_name_parser;
pub mod url_encoding;
pub mod value_storage;

use serde::{Deserialize, Deserializer};

pub use self::capabilities::{
    CaseFolding, ConstraintSupport, EngineFacts, IdentifierRules, ObjectBehavior, SyntaxRules,
};
pub use self::dialect::{Dialect, TableInheritance};
use crate::schema::{EndpointFacts, Engine};
use crate::sql::lexer::{CommentStyle, Syntax};

/// Reads a table's stored DDL in the form that inspecting the table gives in this version.
pub(crate) fn deserialize_native_ddl<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<String>, D::Error> {
    let ddl = Option::<String>::deserialize(deserializer)?;
    Ok(ddl.map(postgres::internal_options::remove_internal_options))
}

impl Engine {
    /// Returns the engine's [`Dialect`] implementation.
    pub fn dialect(self) -> &'static dyn Dialect {
        match self {
            Engine::Sqlite => &sqlite::SqliteDialect,
            Engine::Mysql => &mysql::MysqlDialect,
            Engine::Postgres => &postgres::PostgresDialect,
        }
    }

    /// Returns the engine's rules for comparing table definitions.
    pub(crate) fn table_definitions(self) -> &'static dyn table_definitions::TableDefinitions {
        match self {
            Engine::Sqlite => &sqlite::table_definitions::SqliteDefinitions,
            Engine::Mysql => &mysql::table_definitions::MysqlDefinitions,
            Engine::Postgres => &postgres::table_definitions::PostgresDefinitions,
        }
    }

    /// Returns the engine's notation for row predicates.
    pub(crate) fn predicate_syntax(self) -> &'static dyn predicate_syntax::PredicateSyntax {
        match self {
            Engine::Sqlite => &sqlite::SqliteDialect,
            Engine::Mysql => &mysql::MysqlDialect,
            Engine::Postgres => &postgres::PostgresDialect,
        }
    }

    /// Returns the engine that a URL's scheme selects. For an archive URL, returns the engine
    /// recorded in it by planning.
    pub fn of_url(url: &str) -> Option<Engine> {
        if crate::archive::is_archive(url) {
            return archive::parse_planned_url(url).map(|planned| planned.engine);
        }
        let (scheme, _) = url.split_once(':')?;
        let known = |engine: &Engine| engine.facts().schemes.contains(&scheme);
        Engine::ALL.into_iter().find(known)
    }

    pub fn facts(self) -> &'static EngineFacts {
        self.dialect().facts()
    }

    /// The lexical rules for table definitions and expressions from this engine's catalog.
    pub fn syntax(self) -> Syntax {
        let lexis = &self.facts().lexis;
        Syntax {
            backtick_identifiers: true,
            bracket_identifiers: lexis.bracketed_names,
            double_quoted_strings: lexis.double_quoted_texts,
            backslash_escapes: lexis.escapes,
            escape_strings: lexis.escaped_texts,
            // Catalogs use dollar quoting only for function bodies.
            dollar_strings: false,
            comments: if lexis.comments {
                CommentStyle::Standard
            } else {
                CommentStyle::None
            },
        }
    }
}

/// Returns whether source and target are different flavors of one engine, such as MySQL and
/// MariaDB.
pub fn flavors_differ(source: &EndpointFacts, target: &EndpointFacts) -> bool {
    let flavour = |facts: &EndpointFacts| facts.engine.dialect().flavour(&facts.version);
    source.engine == target.engine && flavour(source) != flavour(target)
}
