//! The catalog of one database, and the list and creation of the databases on its server.

use async_trait::async_trait;
use common::schema::access_control::AccessRule;
use common::schema::locale::DatabaseLocale;
use common::schema::{EndpointFacts, SchemaObject, TableSchema, WriteCounters};
use common::spec::job::JobSpec;

use super::error::Result;

/// The result of inspecting one database.
#[derive(Clone, Debug)]
pub struct Inspection {
    pub facts: EndpointFacts,
    /// The full definitions of all base tables. For a target, only the parts needed to compare
    /// names.
    pub tables: Vec<TableSchema>,
    /// The current write counters, or `None` if the database has no usable write detection.
    pub mark: Option<WriteCounters>,
    /// Schema objects other than tables, such as views, triggers and types.
    pub objects: Vec<SchemaObject>,
    /// One note for each object that cannot be migrated, even to the same engine.
    pub notes: Vec<String>,
}

/// The operations that a connection to any database of a server can perform.
#[async_trait]
pub trait DatabaseServer: Send + Sync {
    /// Lists the databases, except those of the system, of a managed service and of Sterna.
    async fn list_databases(&self) -> Result<Vec<String>>;

    /// Returns the grant without which that list may be incomplete.
    async fn listing_grant(&self) -> Result<Option<String>> {
        Ok(None)
    }

    /// Returns whether the connected database holds any object of a user.
    async fn is_in_use(&self) -> Result<bool> {
        Ok(true)
    }

    /// Returns the server-wide rules of all roles, if the server moves with one job for each database.
    async fn roles(&self) -> Result<Vec<AccessRule>> {
        Ok(Vec::new())
    }

    /// Returns what inspection would find in a new target database.
    async fn inspect_new_database(&self, spec: &JobSpec) -> Result<Inspection>;

    /// Fails if the account could not create the database. Changes nothing.
    async fn check_creation(&self, name: &str, locale: Option<&DatabaseLocale>) -> Result<()>;

    /// Creates an empty database unless it exists. Without a locale, it stores any Unicode text.
    async fn create_database(&self, name: &str, locale: Option<&DatabaseLocale>) -> Result<()>;

    /// Returns a finding and a remedy for each setting that is too low for `count` more CDC jobs.
    async fn stream_shortages(&self, _count: u64) -> Result<Vec<(String, String)>> {
        Ok(Vec::new())
    }
}
