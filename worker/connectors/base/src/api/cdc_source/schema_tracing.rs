//! The [`SchemaTracing`] part of [`CdcSource`](super::CdcSource).

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use common::archive::ddl_log::DdlLog;
use common::cdc::{Position, StartPosition};
use common::schema::history::{SchemaHistory, SchemaTrace, TableHistory};
use common::spec::job::JobSpec;

use crate::api::change_stream_and_applier::StreamRequest;
use crate::api::databases::Inspection;
use crate::api::error::Result;
use crate::api::unsupported::Unsupported;

/// Finds out from server identifiers or logged DDL how tables have changed.
#[async_trait]
pub trait SchemaTracing: Send + Sync {
    /// Traces the tables of `request`, except suspended ones, from their plans to the current
    /// catalog, which it also returns. A table that is being altered meanwhile may be left to the
    /// next call. Returns `None` if the source has no evidence other than names.
    async fn trace_schema(
        &self,
        request: &StreamRequest,
        history: &SchemaHistory,
        spec: &JobSpec,
    ) -> Result<Option<(SchemaTrace, Inspection)>>;

    /// Returns whether reading the catalog would wait for a table that is being altered.
    async fn is_catalog_locked(&self) -> Result<bool>;

    /// Returns the first history of each table that `history` lacks and that still has its planned
    /// definition. Unlike a trace, it reads neither the whole catalog nor the change log.
    async fn identify_tables(
        &self,
        request: &StreamRequest,
        history: &SchemaHistory,
    ) -> Result<SchemaHistory>;

    /// Lists the database's DDL between `from` and `end`. `tables` has the identities at `from`, by full
    /// name. The job's stream must be closed.
    async fn read_ddl_log(
        &self,
        from: &StartPosition,
        end: &Position,
        tables: &BTreeMap<String, TableHistory>,
    ) -> Result<DdlLog>;

    /// Returns the server's identifiers of the tables that were created after `from`, and whose rows are
    /// all in the change log although it shows no DDL.
    async fn find_logged_new_tables(&self, from: &StartPosition) -> Result<BTreeSet<u64>>;
}

#[async_trait]
impl SchemaTracing for Unsupported {
    async fn is_catalog_locked(&self) -> Result<bool> {
        Ok(false)
    }

    async fn trace_schema(
        &self,
        _: &StreamRequest,
        _: &SchemaHistory,
        _: &JobSpec,
    ) -> Result<Option<(SchemaTrace, Inspection)>> {
        Ok(None)
    }

    async fn identify_tables(&self, _: &StreamRequest, _: &SchemaHistory) -> Result<SchemaHistory> {
        Ok(SchemaHistory::new())
    }

    async fn read_ddl_log(
        &self,
        _: &StartPosition,
        _: &Position,
        _: &BTreeMap<String, TableHistory>,
    ) -> Result<DdlLog> {
        Ok(DdlLog {
            incomplete: Some("the source does not log DDL".to_owned()),
            ..DdlLog::default()
        })
    }

    async fn find_logged_new_tables(&self, _: &StartPosition) -> Result<BTreeSet<u64>> {
        Ok(BTreeSet::new())
    }
}
