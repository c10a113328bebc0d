//! The [`Privileges`] part of [`Connector`](super::Connector).

use async_trait::async_trait;
use common::schema::{SchemaObject, TableRef, TableSchema};
use common::spec::job::JobSpec;

use crate::api::endpoint_role_and_diagnostics::Role;
use crate::api::error::Result;
use crate::api::unsupported::Unsupported;
use crate::shared::preflight::privileged_query_result::NotVisible;

/// Tells what the privileges of a server's accounts allow and hide.
#[async_trait]
pub trait Privileges: Send + Sync {
    /// Describes objects that may exist although the account's privileges hide them from
    /// [`CatalogReader::inspect`]. `tables` are the visible tables that the job selected.
    async fn hidden_objects(
        &self,
        spec: &JobSpec,
        tables: &[TableSchema],
    ) -> Result<Vec<NotVisible>>;

    /// Confirms that a source table which [`CatalogReader::inspect`] does not list no longer exists.
    /// Fails if the table may exist but be invisible to the account.
    async fn confirm_gone(&self, table: &TableRef) -> Result<()>;

    /// Returns the other accounts that get access to new objects without a `GRANT` on each, through
    /// default privileges or privileges on the whole database.
    async fn automatic_grantees(&self, role: Role) -> Result<Vec<String>>;

    /// Returns the privileges of `PUBLIC` that this account could not revoke after it has created the
    /// extensions among `objects`, as pairs such as `ROUTINE public.f()` and `EXECUTE`. Changes nothing.
    async fn irrevocable_privileges(
        &self,
        objects: &[SchemaObject],
    ) -> Result<Vec<(String, String)>>;

    /// Returns the grants and settings that this account lacks to see the sessions that wait for its
    /// row locks or DDL.
    async fn lock_visibility_fixes(&self) -> Result<Vec<String>>;
}

#[async_trait]
impl Privileges for Unsupported {
    async fn hidden_objects(&self, _: &JobSpec, _: &[TableSchema]) -> Result<Vec<NotVisible>> {
        Ok(Vec::new())
    }

    async fn confirm_gone(&self, _: &TableRef) -> Result<()> {
        Ok(())
    }

    async fn automatic_grantees(&self, _: Role) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    async fn irrevocable_privileges(&self, _: &[SchemaObject]) -> Result<Vec<(String, String)>> {
        Ok(Vec::new())
    }

    async fn lock_visibility_fixes(&self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
}
