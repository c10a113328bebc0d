//! The [`TargetDdl`] part of [`TargetConnector`](super::TargetConnector).

use async_trait::async_trait;
use common::plan::Plan;
use common::schema::TableRef;
use common::schema::access_limits::AccessLimits;
use common::schema::locale::DatabaseLocale;
use common::schema::object_owners::TargetAccounts;

use super::{DdlRequest, TargetTableState};
use crate::api::access_control::{AccessGap, AccessRequest};
use crate::api::error::Result;
use crate::api::foreign_keys::KeyOperation;

/// Creates definitions and privileges on a target, or stores them in a backup.
#[async_trait]
pub trait TargetDdl: Send + Sync {
    /// Returns, for each of `tables`, whether it is absent, is empty or contains rows.
    async fn occupied(&self, tables: &[TableRef]) -> Result<Vec<TargetTableState>>;

    /// Returns the DDL that the plan would run on an empty target, excluding Sterna's metadata
    /// tables.
    fn ddl(&self, plan: &Plan) -> Vec<String>;

    /// Runs a DDL task that creates tables, indexes, foreign keys or other objects. Idempotent.
    ///
    /// First registers its session in the fence and terminates sessions of older epochs, so that a
    /// stale worker cannot run DDL later.
    async fn define(&self, work: DdlRequest) -> Result<()> {
        self.define_restricted(work, AccessLimits::default()).await
    }

    /// Like [`Self::define`]. If the target [enforces](Self::enforces_access_limits) `limits`, the
    /// objects that the task creates never exceed them.
    async fn define_restricted(&self, work: DdlRequest, limits: AccessLimits) -> Result<()>;

    /// Returns whether the target has row-level security and can withhold privileges on new objects.
    fn enforces_access_limits(&self) -> bool;

    /// Applies `operation` to the tables of a batch of foreign key tasks.
    async fn alter_foreign_keys(&self, work: DdlRequest, operation: KeyOperation) -> Result<()>;

    /// Returns whether the account lacks the privilege to disable foreign keys and triggers.
    async fn fires_triggers(&self) -> Result<bool>;

    /// Compares the target's accounts, owners and privileges with the request's, and by its mode
    /// applies the difference. Idempotent. An engine without accounts has no gaps.
    async fn sync_access(&self, request: AccessRequest) -> Result<Vec<AccessGap>>;

    /// Lists the server's accounts. An engine without accounts has none.
    async fn accounts(&self) -> Result<TargetAccounts>;

    /// Stores the source's locale in a backup, for the comparison before a restore.
    async fn record_locale(&self, locale: &DatabaseLocale) -> Result<()>;

    /// Drops a reload's leftover staging tables, whose names or schemas start with `staging`.
    async fn drop_staging_tables(&self, staging: &str) -> Result<()>;
}
