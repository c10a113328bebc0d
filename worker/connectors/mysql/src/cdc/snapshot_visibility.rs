//! Decides whether the snapshot of a table contains a transaction, also across a failover.
//!
//! On one server, binlog order decides. A snapshot on a later server contains every transaction
//! that was read from an earlier one. Only a snapshot from an earlier server needs the GTID of the
//! transaction, which [`SourceTransaction::xid`] holds as a hash of its sequence and its number.

use std::collections::BTreeMap;

use common::base::error_code::Code;
use connector_base::{Error, Result, SourceTransaction};

use super::binlog::gtid_set::{Gtid, GtidSet};
use super::binlog::position::{BinlogPosition, generation_of, parse_position_order};

const NUMBER_BITS: u32 = 44;
const NUMBER_MASK: u64 = (1 << NUMBER_BITS) - 1;
/// The ID of a transaction whose GTID is unknown or cannot be encoded unambiguously.
pub(crate) const UNKNOWN_ID: u64 = 0;

/// Returns the high bits of the IDs in a sequence. Spooled changes depend on this function.
fn sequence_hash(sequence: &str) -> u64 {
    let mut crc = flate2::Crc::new();
    crc.update(sequence.as_bytes());
    u64::from(crc.sum()) << NUMBER_BITS
}

/// Encodes GTIDs as transaction IDs.
pub(super) struct TransactionIds {
    /// The sequence that each hash stands for, or `None` if several sequences share the hash.
    sequences: BTreeMap<u64, Option<String>>,
}

impl TransactionIds {
    /// `committed` must include the transactions of every snapshot from an earlier server.
    pub(super) fn new(committed: &GtidSet) -> TransactionIds {
        let mut sequences = BTreeMap::new();
        for sequence in committed.latest().iter().map(Gtid::sequence) {
            sequences
                .entry(sequence_hash(&sequence))
                .and_modify(|shared| *shared = None)
                .or_insert(Some(sequence));
        }
        TransactionIds { sequences }
    }

    pub(super) fn encode(&self, gtid: &Gtid) -> u64 {
        let sequence = gtid.sequence();
        let hash = sequence_hash(&sequence);
        let known = self.sequences.get(&hash);
        if gtid.number() > NUMBER_MASK || known.is_some_and(|known| *known != Some(sequence)) {
            return UNKNOWN_ID;
        }
        hash | gtid.number()
    }
}

/// Returns whether a transaction is visible in a snapshot, which is identified by its binlog
/// position.
pub fn is_in_snapshot(origin: &SourceTransaction, snapshot: &str) -> Result<bool> {
    let Some(order) = parse_position_order(snapshot) else {
        let what = format!("snapshot position {snapshot:?} is not a valid binlog position");
        return Err(Error::permanent(Code::Internal, what));
    };
    if generation_of(origin.order) <= generation_of(order) {
        return Ok(origin.order <= order);
    }
    // A failover is refused until the job has passed every snapshot without GTIDs.
    let Some(visible) = BinlogPosition::parse(snapshot)?.executed else {
        return Ok(false);
    };
    if origin.xid == UNKNOWN_ID {
        let what = "a transaction without a usable GTID changed a table that has no key and was \
                    copied before a failover";
        return Err(Error::permanent(Code::LogLost, what));
    }
    let is_same_sequence =
        |gtid: &Gtid| sequence_hash(&gtid.sequence()) == origin.xid & !NUMBER_MASK;
    let latest = visible.latest().into_iter().find(is_same_sequence);
    Ok(latest.is_some_and(|gtid| visible.contains(&gtid.with_number(origin.xid & NUMBER_MASK))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_visible(gtid: &str, position: &str, snapshot: &str) -> bool {
        let ids = TransactionIds::new(&GtidSet::parse("0-1-9,1-1-9").expect("valid"));
        let origin = SourceTransaction {
            xid: ids.encode(&Gtid::parse(gtid).expect("valid")),
            order: parse_position_order(position).expect("valid"),
        };
        is_in_snapshot(&origin, snapshot).expect("known")
    }

    #[test]
    fn a_snapshot_from_an_earlier_server_is_compared_by_gtid() {
        let (position, snapshot) = ("bin.000001:300 failovers 1", "bin.000007:90 gtid 0-1-5");
        assert!(is_visible("0-1-5", position, snapshot));
        assert!(!is_visible("0-1-6", position, snapshot));
        assert!(!is_visible("1-1-2", position, snapshot));
        assert!(is_visible("0-1-6", "bin.000007:200", position));
    }

    #[test]
    fn an_ambiguous_gtid_has_no_id() {
        let mut domains = BTreeMap::new();
        let (first, second) = (0_u32..)
            .find_map(|domain| {
                let other = domains.insert(sequence_hash(&domain.to_string()), domain);
                other.zip(Some(domain))
            })
            .expect("the hash is short");
        let ids = TransactionIds::new(&GtidSet::parse(&format!("{first}-1-9")).expect("valid"));
        assert_ne!(ids.encode(&Gtid::Mariadb(first, 1, 5)), UNKNOWN_ID);
        assert_eq!(ids.encode(&Gtid::Mariadb(second, 1, 5)), UNKNOWN_ID);
        assert_eq!(ids.encode(&Gtid::Mariadb(first, 1, 1 << 50)), UNKNOWN_ID);
    }
}
