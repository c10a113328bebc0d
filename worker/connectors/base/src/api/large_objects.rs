//! Types for transferring PostgreSQL large objects, which are stored outside tables and referenced
//! by OID.
//!
//! Large objects are transferred in chunks, so an object of any size needs no more memory than a
//! row batch.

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
