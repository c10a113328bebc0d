//! The operations on a server as a whole, which a connection to any of its databases can perform.

use async_trait::async_trait;
use common::schema::locale::DatabaseLocale;
use common::spec::job::JobSpec;

use super::error::Result;
use super::inspection::Inspection;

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
