//! Engine-specific planning logic, with one submodule per engine. All other code uses [`Dialect`]
//! and must not name an engine or inspect its native types or SQL; `tests/tidy/main.rs` enforces this.
//!
//! Simple capabilities are fields of [`EngineFacts`], and behavior is in the methods of
//! [`Dialect`]. This module does not depend on jobs, plans or connections.

pub mod archive;
mod capabilities;
mod dialect;
pub mod driver_url_conversion;
pub(crate) mod identifiers;
pub mod mapping;
mod mysql;
pub(crate) mod object_syntax;
mod postgres;
pub(crate) mod predicate_syntax;
pub mod server_url;
pub(crate) mod split_syntax;
pub(crate) mod sql_dialect;
mod sqlite;
pub(crate) mod table_definitions;
pub mod type_name_parser;
pub mod url_encoding;
pub mod value_storage;

use std::fmt;

use serde::{Deserialize, Deserializer};

pub use self::capabilities::{
    CaseFolding, CommentSupport, ConstraintSupport, EngineFacts, IdentifierLimit, IdentifierRules,
    ObjectBehavior, ServerFlavor, SyntaxRules,
};
pub use self::dialect::{
    Collations, DdlRewriting, Dialect, MappingContext, MappingDiagnostics, RenameOutcome,
    ServerBehavior, TableFeatures, TableInheritance, TypeMapping, ValueRules,
};
pub use self::sql_dialect::CaseRules;
pub use self::table_definitions::top_level_words;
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

    /// Returns the engine's expression language, for the SQL translator.
    pub(crate) fn sql_dialect(self) -> &'static dyn sql_dialect::SqlDialect {
        match self {
            Engine::Sqlite => &sqlite::sql_dialect::SqliteSql,
            Engine::Mysql => &mysql::sql_dialect::MysqlSql,
            Engine::Postgres => &postgres::sql_dialect::PostgresSql,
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

    /// Returns the engine's display name.
    pub fn title(self) -> &'static str {
        self.facts().title
    }
}

/// Returns whether source and target are different flavors of one engine, such as MySQL and
/// MariaDB.
pub fn flavors_differ(source: &EndpointFacts, target: &EndpointFacts) -> bool {
    let flavour = |facts: &EndpointFacts| facts.engine.dialect().flavour(&facts.version);
    source.engine == target.engine && flavour(source) != flavour(target)
}

/// Shows the engine and version, and for an archive the backup.
impl fmt::Display for EndpointFacts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = &self.version;
        let title = self.engine.dialect().flavour(version);
        match self.archive.as_deref() {
            None => write!(f, "{title} {version}"),
            Some("") => f.write_str("an archive"),
            Some(backup) => write!(
                f,
                "{} of {title} {version}",
                archive::describe_backup_ref(backup)
            ),
        }
    }
}

impl EndpointFacts {
    /// Completes the target's facts from the source's. An archive that receives a new backup adopts
    /// the source's engine and version; all other targets are unchanged.
    pub fn after(self, source: &EndpointFacts) -> EndpointFacts {
        match self.archive.as_deref() {
            Some("") => EndpointFacts {
                engine: source.engine,
                version: source.version.clone(),
                folds_names: source.folds_names,
                ..self
            },
            _ => self,
        }
    }
}
