//! Follows catalog rows through the WAL. With `wal_level = logical`, a `NEW_CID` record precedes each
//! insertion and deletion of a catalog row; an update has one of each.

use std::collections::{BTreeMap, BTreeSet};

use common::base::id::Millis;
use serde::Deserialize;

use super::wal_reader::{RECORD_HEADER_BYTES, RM_XACT, u16_at, u32_at, u64_at};
use crate::cdc::unix_time;

const RM_STORAGE: u8 = 2;
const RM_HEAP2: u8 = 9;
const RM_HEAP: u8 = 10;
/// Flags of a block reference.
const HAS_IMAGE: u8 = 0x10;
const SAME_FILE: u8 = 0x80;
/// The type of a relation cache invalidation message.
const RELATION_MESSAGE: u8 = 0xfe;
/// The number of commits and rows at which the history is abandoned.
const ITEMS_MAX: usize = 1_000_000;

/// The catalogs that hold definitions. A change of `pg_attrdef` also writes `pg_attribute`.
pub(crate) const CATALOGS: &str = "class attribute type enum index constraint description sequence rewrite \
    proc trigger policy namespace extension statistic_ext";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Catalog {
    Class,
    Attribute,
    Type,
    Enum,
    Index,
    Constraint,
    Description,
    Sequence,
    Rewrite,
    Proc,
    Trigger,
    Policy,
    Namespace,
    Extension,
    StatisticExt,
}

/// The catalog, block and offset of a row.
type RowAddress = (Catalog, u32, u16);
/// An address and the `xmin` of the row version there.
pub(super) type RowVersion = (RowAddress, u32);

/// A transaction that wrote catalog rows.
#[derive(Default)]
pub(super) struct Commit {
    pub at: Millis,
    pub catalogs: BTreeSet<Catalog>,
    /// The relations that the transaction altered, among others.
    pub invalidated: BTreeSet<u32>,
    pub drops_files: bool,
    pub creates_temporary: bool,
}

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RowHistory {
    /// The end LSNs of the commits that wrote or deleted the row, in order.
    pub commits: Vec<u64>,
    /// Whether the first commit created the row.
    pub is_new: bool,
    /// The contents of a new `pg_class` row, unless the WAL has them in a compressed page.
    pub relation: Option<NewRelation>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NewRelation {
    pub schema: u32,
    pub name: String,
    pub is_table: bool,
    pub is_temporary: bool,
}

#[derive(Default)]
pub(super) struct CatalogHistory {
    pub commits: BTreeMap<u64, Commit>,
    /// The history of each requested row version. It has no commits if the version is older.
    pub current: BTreeMap<RowVersion, RowHistory>,
    /// The deleted rows that were visible to other transactions.
    pub deleted: BTreeSet<(Catalog, RowHistory)>,
    /// Whether the history is from the WAL. Otherwise it has only the last write of each current row.
    pub is_complete: bool,
    /// The file number of a new relation is its OID. Temporary relations log no files.
    pub created_files: BTreeSet<u32>,
}

struct RowWrite {
    lsn: u64,
    old: Option<RowAddress>,
    new: Option<RowVersion>,
    relation: Option<NewRelation>,
    /// Whether the heap record has followed.
    is_complete: bool,
}

#[derive(Default)]
pub(super) struct HistoryBuilder {
    pub history: CatalogHistory,
    database: u32,
    /// The server's major version.
    version: u32,
    /// By file number.
    catalogs: BTreeMap<u32, Catalog>,
    /// Earlier commits are ignored.
    start: u64,
    /// By transaction or subtransaction.
    uncommitted: BTreeMap<u32, Vec<RowWrite>>,
    live: BTreeMap<RowAddress, RowHistory>,
}

impl HistoryBuilder {
    pub(super) fn new(database: u32, version: u32, files: &[(u32, Catalog)], start: u64) -> Self {
        Self {
            database,
            version,
            catalogs: files.iter().copied().collect(),
            start,
            ..Self::default()
        }
    }

    /// Returns `None` if the record, which ends at `lsn`, is malformed or exceeds [`ITEMS_MAX`].
    pub(crate) fn add_record(&mut self, record: &[u8], lsn: u64) -> Option<()> {
        let (xid, info) = (u32_at(record, 4)?, record[16]);
        match (record[17], info & 0x70) {
            // NEW_CID
            (RM_HEAP2, 0x70) => self.add_write(xid, lsn, payload(record)?)?,
            // INSERT, DELETE, UPDATE and HOT_UPDATE
            (RM_HEAP, 0x00 | 0x10 | 0x20 | 0x40) => {
                let last = self
                    .uncommitted
                    .get_mut(&xid)
                    .and_then(|writes| writes.last_mut());
                if let Some(write) = last.filter(|write| !write.is_complete) {
                    write.is_complete = true;
                    if let (None, Some(((Catalog::Class, _, offset), _))) = (write.old, write.new) {
                        write.relation = parse_relation(record, offset, self.version);
                    }
                }
            }
            // CREATE
            (RM_STORAGE, 0x10) => {
                let data = payload(record)?;
                if u32_at(data, 4)? == self.database {
                    self.history.created_files.insert(u32_at(data, 8)?);
                }
            }
            // COMMIT and COMMIT_PREPARED
            (RM_XACT, 0x00 | 0x30) if !self.uncommitted.is_empty() => {
                let (xids, commit) = parse_commit(xid, info, payload(record)?, self.version)?;
                let writes = xids.iter().filter_map(|xid| self.uncommitted.remove(xid));
                let writes = Vec::from_iter(writes.flatten());
                if !writes.is_empty() && lsn > self.start {
                    self.commit(lsn, commit, writes);
                }
            }
            // ABORT
            (RM_XACT, 0x20) => drop(self.uncommitted.remove(&xid)),
            _ => {}
        }
        let items = self.history.commits.len() + self.history.deleted.len();
        (items + self.live.len() + self.uncommitted.len() < ITEMS_MAX).then_some(())
    }

    /// `data` is an `xl_heap_new_cid`.
    fn add_write(&mut self, xid: u32, lsn: u64, data: &[u8]) -> Option<()> {
        let is_own = u32_at(data, 20)? == self.database;
        let Some(&catalog) = self.catalogs.get(&u32_at(data, 24)?).filter(|_| is_own) else {
            return Some(());
        };
        let block = u32_at(data, 28)?.rotate_left(16);
        let address = (catalog, block, u16_at(data, 32)?);
        let new = (u32_at(data, 8)? == u32::MAX).then_some((address, xid));
        let writes = self.uncommitted.entry(xid).or_default();
        match writes.last_mut() {
            Some(last) if new.is_some() && last.new.is_none() && !last.is_complete => {
                last.new = new
            }
            _ => writes.push(RowWrite {
                lsn,
                old: new.is_none().then_some(address),
                new,
                relation: None,
                is_complete: false,
            }),
        }
        Some(())
    }

    fn commit(&mut self, lsn: u64, mut commit: Commit, mut writes: Vec<RowWrite>) {
        writes.sort_by_key(|write| write.lsn);
        for write in writes {
            commit.creates_temporary |= write
                .relation
                .as_ref()
                .is_some_and(|relation| relation.is_temporary);
            let mut row = match write.old {
                Some(old) => self.live.remove(&old).unwrap_or_default(),
                None => RowHistory {
                    commits: Vec::new(),
                    is_new: true,
                    relation: write.relation,
                },
            };
            if row.commits.last() != Some(&lsn) {
                row.commits.push(lsn);
            }
            if let Some(version @ (address, _)) = write.new {
                commit.catalogs.insert(address.0);
                if let Some(requested) = self.history.current.get_mut(&version) {
                    requested.clone_from(&row);
                }
                self.live.insert(address, row);
            } else if let Some((catalog, ..)) = write.old {
                commit.catalogs.insert(catalog);
                if !row.is_new || row.commits.len() > 1 {
                    self.history.deleted.insert((catalog, row));
                }
            }
        }
        self.history.commits.insert(lsn, commit);
    }
}

/// Returns what follows the headers of a record: the image or data of its first block, or without
/// blocks, its main data.
fn payload(record: &[u8]) -> Option<&[u8]> {
    let mut bytes = record.get(RECORD_HEADER_BYTES..)?;
    loop {
        bytes = match *bytes.first()? {
            0..=32 => {
                let flags = *bytes.get(1)?;
                let image: usize = if flags & HAS_IMAGE == 0 { 0 } else { 5 };
                let file: usize = if flags & SAME_FILE == 0 { 12 } else { 0 };
                bytes.get(8 + image + file..)?
            }
            // The top-level transaction, the origin, and the length of the main data.
            252 => bytes.get(5..)?,
            253 => bytes.get(3..)?,
            254 => return bytes.get(5..),
            255 => return bytes.get(2..),
            _ => return None,
        };
    }
}

/// Parses an `xl_xact_commit`. Also returns the IDs of the transaction and its subtransactions.
fn parse_commit(xid: u32, info: u8, data: &[u8], version: u32) -> Option<(Vec<u32>, Commit)> {
    let flags = if info & 0x80 == 0 {
        0
    } else {
        u32_at(data, 8)?
    };
    let mut at: usize = if flags & 0x1 == 0 { 12 } else { 20 };
    let mut array = |flag: u32, item_bytes: usize| {
        if flags & flag == 0 {
            return data.get(..0);
        }
        let start = at + 4;
        at = start + u32_at(data, at)? as usize * item_bytes;
        data.get(start..at)
    };
    let (subtransactions, files) = (array(0x2, 4)?, array(0x4, 12)?);
    // Dropped statistics.
    array(0x100, if version < 18 { 12 } else { 16 })?;
    let messages = array(0x8, 16)?.chunks(16);
    let mut xids = Vec::from_iter(
        subtransactions
            .chunks(4)
            .filter_map(|bytes| u32_at(bytes, 0)),
    );
    xids.push(if flags & 0x10 == 0 {
        xid
    } else {
        u32_at(data, at)?
    });
    let relations = messages.filter(|message| message[0] == RELATION_MESSAGE);
    let commit = Commit {
        at: unix_time(u64_at(data, 0)? as i64),
        invalidated: relations.filter_map(|message| u32_at(message, 8)).collect(),
        drops_files: !files.is_empty(),
        ..Commit::default()
    };
    Some((xids, commit))
}

/// Reads the `pg_class` row at `offset` from its INSERT record, which holds the row or its page.
fn parse_relation(record: &[u8], offset: u16, version: u32) -> Option<NewRelation> {
    /// Before PostgreSQL 12, the OID is in the row's header.
    const HAS_OID: u16 = 0x8;
    let block = record.get(RECORD_HEADER_BYTES..)?;
    // The row from its `t_infomask2` on, which is at byte 18.
    let row = if *block.get(1)? & HAS_IMAGE == 0 {
        payload(record)?
    } else {
        let page = payload(record)?;
        let (lower, upper) = (u16_at(page, 12)?, u16_at(page, 14)?);
        let hole = upper.checked_sub(lower)?;
        // A compressed image does not have these lengths.
        if (lower, u16_at(page, 16)?.checked_sub(hole)?) != (u16_at(block, 6)?, u16_at(block, 4)?) {
            return None;
        }
        let start = u16_at(page, 20 + 4 * usize::from(offset))? & 0x7fff;
        page.get(usize::from(start.checked_sub(hole)?) + 18..)?
    };
    let oid_bytes = if u16_at(row, 2)? & HAS_OID == 0 { 4 } else { 0 };
    let columns = row.get(usize::from(*row.get(4)?).checked_sub(18)? + oid_bytes..)?;
    let name = columns.split(|byte| *byte == 0).next()?;
    // The offset of `relpersistence` from `relname`. `relkind` follows it.
    let persistence_offset: usize = if version < 18 { 110 } else { 114 };
    b"put"
        .contains(columns.get(persistence_offset)?)
        .then_some(NewRelation {
            schema: u32_at(columns, 64)?,
            name: std::str::from_utf8(name).ok()?.to_owned(),
            is_table: b"rp".contains(columns.get(persistence_offset + 1)?),
            is_temporary: *columns.get(persistence_offset)? == b't',
        })
}
