//! Types for transferring PostgreSQL large objects, which are stored outside tables and referenced
//! by OID.
//!
//! Large objects are transferred in chunks, so an object of any size needs no more memory than a
//! row batch.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use async_trait::async_trait;
use common::schema::inventory::{Consequence, Item, Reason};
use common::schema::restricted_objects::{ALL_LARGE_OBJECTS, LARGE_OBJECT};
use serde::{Deserialize, Serialize};

use super::error::Result;

/// The number of objects after which a list ends.
pub const LISTED_MAX: usize = 500;

/// A large object without its contents. Roles are quoted for SQL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeObject {
    pub number: u32,
    /// The server's hash of the contents; `None` if the account may not read them.
    pub digest: Option<String>,
    pub owner: String,
    /// Each privilege of another role than the owner: the role, the name and the grant option.
    pub privileges: Vec<(String, String, bool)>,
    pub comment: Option<String>,
}

/// Changes the large objects of a target, under the lease of one task.
#[async_trait]
pub trait LargeObjectWriter: Send {
    /// Like `LargeObjectSource::list_objects`, including what this writer has changed.
    async fn list(&mut self, range: RangeInclusive<u32>) -> Result<Vec<LargeObject>>;

    /// Stores chunks of `objects`. The chunks of one object arrive in order, starting at offset 0.
    async fn write(
        &mut self,
        chunks: &[LargeObjectChunk],
        objects: &BTreeMap<u32, LargeObject>,
    ) -> Result<()>;

    /// Sets the comments of the `changed` objects, and their owners and privileges if the job migrates
    /// those. Removes the `deleted` objects.
    async fn update(&mut self, changed: &[LargeObject], deleted: &[u32]) -> Result<()>;

    /// Makes all changes durable.
    async fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}

/// Returns the omission of the large objects that the source's account may not read.
pub fn unreadable_item() -> Item {
    Item::omitted(LARGE_OBJECT, ALL_LARGE_OBJECTS, Reason::MissingPrivilege, Consequence::Rows).with_note(
        "large objects that the source's account may not read are not migrated: make it a member of \
         their owners",
    )
}

/// A chunk of a large object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LargeObjectChunk {
    pub number: u32,
    pub offset: u64,
    pub bytes: Vec<u8>,
    /// Whether this is the object's last chunk.
    pub last: bool,
}

/// The position up to which large objects have been read. Objects are read in OID order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LargeObjectCursor {
    pub number: u32,
    /// Bytes read of the current object, or 0 if it was read completely.
    pub bytes: u64,
}

impl LargeObjectChunk {
    pub fn end(&self) -> u64 {
        self.offset + self.bytes.len() as u64
    }

    /// Returns the read position just after this chunk.
    pub fn read(&self) -> LargeObjectCursor {
        LargeObjectCursor {
            number: self.number,
            bytes: if self.last { 0 } else { self.end() },
        }
    }
}
