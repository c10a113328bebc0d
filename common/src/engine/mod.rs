//! What an engine is: a folder for each, behind one trait. Everybody else asks the trait, names no
//! engine, and compares no type or statement in an engine's own words (`tests/tidy.rs` sees to it).
//!
//! What an engine can't do is a fact it states in [`Facts`]; what takes more than a word is a method
//! of [`Dialect`]. Nothing here knows jobs, plans or connections.

pub mod archive;
pub mod catalogue;
pub(crate) mod defaults;
mod dialect;
mod facts;
pub mod keys;
mod mysql;
pub mod names;
mod postgres;
pub mod spelling;
mod sqlite;
pub mod theirs;
pub mod url;
mod widths;

use std::fmt;

pub use self::dialect::{Dialect, Ends, Kin, Mapping, Renamed};
pub use self::facts::{Comments, Facts, Flavour, Fold, Keys, Lexis, Longest, Names, Objects};
pub use self::sqlite::HIDDEN_ROWID;
use crate::schema::{EndpointFacts, Engine};
use crate::sql::lexer::{CommentStyle, Syntax};

impl Engine {
    /// The engine's folder.
    pub fn dialect(self) -> &'static dyn Dialect {
        match self {
            Engine::Sqlite => &sqlite::Sqlite,
            Engine::Mysql => &mysql::Mysql,
            Engine::Postgres => &postgres::Postgres,
        }
    }

    /// The engine by a URL's scheme; of an archive, what a plan knows of it.
    pub fn of_url(url: &str) -> Option<Engine> {
        if crate::archive::is_archive(url) {
            return archive::planned(url).map(|planned| planned.engine);
        }
        let (scheme, _) = url.split_once(':')?;
        let known = |engine: &Engine| engine.facts().schemes.contains(&scheme);
        Engine::ALL.into_iter().find(known)
    }

    pub fn facts(self) -> &'static Facts {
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

    /// As people write it.
    pub fn title(self) -> &'static str {
        self.facts().title
    }
}

/// Whether two servers of one engine have types, collations or clauses that the other lacks.
pub fn other_flavour(source: &EndpointFacts, target: &EndpointFacts) -> bool {
    let flavour = |facts: &EndpointFacts| facts.engine.dialect().flavour(&facts.version);
    source.engine == target.engine && flavour(source) != flavour(target)
}

/// As people know it.
impl fmt::Display for EndpointFacts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (title, version) = (self.engine.title(), &self.version);
        match self.archive.as_deref() {
            None => write!(f, "{title} {version}"),
            Some("") => f.write_str("an archive"),
            Some(backup) => write!(f, "{} of {title} {version}", archive::shown(backup)),
        }
    }
}

impl EndpointFacts {
    /// What is known of a target once the source is: an archive is what is put into it. One of which a
    /// backup was chosen is what that holds.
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
