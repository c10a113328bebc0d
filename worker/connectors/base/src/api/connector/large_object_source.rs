//! The [`LargeObjectSource`] part of [`Connector`](super::Connector).

use async_trait::async_trait;

use crate::api::error::Result;
use crate::api::large_objects::{LargeObject, LargeObjectChunk, LargeObjectCursor};
use crate::api::unsupported::Unsupported;

/// Reads large objects.
#[async_trait]
pub trait LargeObjectSource: Send + Sync {
    /// Lists the first [`LISTED_MAX`](super::large_objects::LISTED_MAX) large objects in a range of OIDs.
    async fn list_objects(&self, oids: std::ops::RangeInclusive<u32>) -> Result<Vec<LargeObject>>;

    /// Returns those of the OIDs under which a job has written large objects in this database, each
    /// with the digest that it copied.
    async fn copied_large_objects(
        &self,
        job: &common::base::id::JobUid,
        oids: &[u32],
    ) -> Result<std::collections::BTreeMap<u32, String>>;

    /// Reads the next chunks of large objects, starting at the given cursor. Returns an empty list
    /// at the end.
    async fn read_chunks(&self, read: LargeObjectCursor) -> Result<Vec<LargeObjectChunk>>;
}

#[async_trait]
impl LargeObjectSource for Unsupported {
    async fn list_objects(&self, _: std::ops::RangeInclusive<u32>) -> Result<Vec<LargeObject>> {
        Ok(Vec::new())
    }

    async fn copied_large_objects(
        &self,
        _: &common::base::id::JobUid,
        _: &[u32],
    ) -> Result<std::collections::BTreeMap<u32, String>> {
        Ok(Default::default())
    }

    async fn read_chunks(&self, _: LargeObjectCursor) -> Result<Vec<LargeObjectChunk>> {
        Ok(Vec::new())
    }
}
