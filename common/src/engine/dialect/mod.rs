//! The [`Dialect`] trait, which every engine implements. Most methods have a default that suits an
//! engine without the feature in question, so a new engine can start with the required methods.

mod collations;
mod rewriting;
mod server;
mod tables;
mod types;
mod values;

pub use self::collations::Collations;
pub use self::rewriting::DdlRewriting;
pub use self::server::ServerBehavior;
pub use self::tables::TableFeatures;
pub use self::types::TypeMapping;
pub use self::values::ValueRules;
use super::capabilities::EngineFacts;
use super::object_syntax::{ObjectSyntax, StandardObjectSyntax};
use super::split_syntax::SplitSyntax;
use super::value_storage::{PlainStorage, ValueStorage};
use crate::schema::{Engine, Omission};
use crate::sql::translate::{Server, Translator};

/// Engine-specific knowledge of types, identifiers and DDL, as needed for planning.
pub trait Dialect:
    TypeMapping + ValueRules + Collations + TableFeatures + DdlRewriting + ServerBehavior
{
    fn facts(&self) -> &'static EngineFacts;

    /// Returns the product name for a version string, such as MySQL or MariaDB. Flavors share a
    /// dialect but differ in some types.
    fn flavour(&self, version: &str) -> &'static str {
        let _ = version;
        self.facts().title
    }

    /// Returns the SQL of the views and triggers that come from another engine.
    fn object_syntax(&self) -> &dyn ObjectSyntax {
        &StandardObjectSyntax
    }

    /// Returns what the engine knows about values beyond their canonical types.
    fn values(&self) -> &dyn ValueStorage {
        &PlainStorage
    }

    /// Returns the SQL with which a comparison selects a part of a table.
    fn split_syntax(&self) -> Option<&dyn SplitSyntax> {
        None
    }
}

/// A table's position in an inheritance or partition hierarchy. Names are quoted as in SQL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableInheritance<'a> {
    pub name: &'a str,
    /// The parent tables, in declaration order.
    pub parents: Vec<&'a str>,
    /// For a table partition, its bounds clause: `FOR VALUES …` or `DEFAULT`.
    pub bounds: Option<&'a str>,
}

/// The result of renaming schemas in an object's definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenameOutcome {
    Whole,
    /// The function body, which is never rewritten, still contains an old schema name.
    ButTheBody,
    /// The definition is ambiguous, because a table in it has the same name as a schema.
    Unclear,
}

/// The properties of source and target that affect type mapping.
#[derive(Clone, Copy, Debug)]
pub struct MappingContext<'a> {
    pub from: Engine,
    pub to: Engine,
    /// The version string reported by the target server.
    pub version: &'a str,
    /// Whether table names are case-insensitive on the target.
    pub folds_names: bool,
    /// Whether the target table already exists and keeps its own column types.
    pub onto: bool,
}

impl<'a> MappingContext<'a> {
    /// Returns the translator for table definitions, which does not need the source's version.
    pub fn translator(&self) -> Translator<'a> {
        Translator::new(
            Server {
                engine: self.from,
                version: "",
            },
            Server {
                engine: self.to,
                version: self.version,
            },
        )
    }
}

/// The errors, remedies and notes collected while tables are mapped.
#[derive(Debug, Default)]
pub struct MappingDiagnostics {
    /// Errors about columns without a suitable target type and about invalid casts.
    pub types: Vec<String>,
    /// Errors about tables that cannot be created and about invalid names.
    pub tables: Vec<String>,
    /// Errors about existing target tables that cannot store the source's rows.
    pub differing: Vec<String>,
    /// Errors about data losses that the user has not accepted.
    pub losses: Vec<String>,
    /// Errors about job options that match nothing or cannot be applied.
    pub spec: Vec<String>,
    pub fixes: std::collections::BTreeSet<String>,
    pub notes: Vec<String>,
    pub omissions: Vec<Omission>,
}

impl MappingDiagnostics {
    /// Records a definition that is not migrated, and adds its reason to the notes.
    pub fn omit(&mut self, omission: Omission) {
        self.notes.push(omission.reason.clone());
        self.omissions.push(omission);
    }

    /// Records that the table cannot be created on the target and suggests excluding it. `why`
    /// completes a sentence that starts with the table name.
    pub(crate) fn refuse_table(&mut self, table: &str, why: &str) {
        self.tables.push(format!("{table} {why}"));
        self.fixes.insert(format!("exclude {table} with -x"));
    }
}
