//! CDC positions: LSNs with the catalog state stored alongside them, the identity of the server and
//! replication slot to which they belong, and transaction visibility in snapshots.

use std::collections::BTreeMap;
use std::fmt::Write;

use common::base::error_code::Code;
use common::base::id::JobUid;
use common::cdc::{LogOrder, Position};
use connector_base::{Error, Result, SourceTransaction};

/// Room for the usual catalog state and mark, which are formatted for every source transaction.
const STATE_TEXT_BYTES: usize = 128;

/// The state of the source catalog at the last schema poll, stored with a position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PolledCatalogState {
    /// The snapshot of the last poll in the server's text format, or empty before the first poll.
    pub snapshot: String,
    /// An LSN after every transaction that had ended in the snapshot, or 0 if it is unknown.
    pub lsn: u64,
    /// Hash of the OIDs of the job's tables.
    pub tables_hash: String,
    /// Hash of the leaf partition OIDs of each partitioned table that is copied as one table, keyed
    /// by table number.
    pub partitions: BTreeMap<u32, String>,
    /// Hash of all table definitions when their metadata changes were last reported, or 0.
    pub metadata_hash: u64,
}

/// Identifies the history that led to a position. No commit lies between the mark and the position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HistoryMark {
    /// The start time of the server that is known to have this history, or 0 if it is hidden.
    pub server_run: u64,
    /// The start of the last commit record that a stream has received, or else of the first stream.
    pub lsn: u64,
    /// The time in that record, or 0.
    pub commit_time_us: i64,
}

impl HistoryMark {
    pub(crate) fn without_commit(server_run: u64, lsn: u64) -> HistoryMark {
        HistoryMark {
            server_run,
            lsn,
            commit_time_us: 0,
        }
    }

    pub(crate) fn commit(self) -> Option<(u64, i64)> {
        (self.commit_time_us != 0).then_some((self.lsn, self.commit_time_us))
    }

    /// Extracts the mark from a position's text. Positions of older Sterna versions have none.
    pub(crate) fn parse(text: &str) -> Option<HistoryMark> {
        let mut numbers = text.rsplit_once(" !")?.1.split('.').map(parse_hex);
        Some(HistoryMark {
            server_run: numbers.next()??,
            lsn: numbers.next()??,
            commit_time_us: numbers.next()?? as i64,
        })
    }
}

/// Appends `!RUN.LSN.TIME` to a position that has a catalog state.
pub(crate) fn with_mark(mut position: Position, mark: Option<HistoryMark>) -> Position {
    if let Some(mark) = mark.filter(|_| position.text.contains('\t')) {
        let (run, lsn, time) = (mark.server_run, mark.lsn, mark.commit_time_us);
        let _ = write!(position.text, " !{run:X}.{lsn:X}.{time:X}");
    }
    position
}

/// Returns the position that follows all WAL before `lsn`.
pub(crate) fn lsn_position(lsn: u64) -> Position {
    Position {
        order: LogOrder(0, lsn),
        text: format_lsn(lsn),
    }
}

/// Returns the position for `lsn` with the catalog state appended after a tab: `LSN SNAPSHOT
/// OBJECTS TABLE:PARTITIONS … #METADATA @SNAPSHOT_LSN`.
pub(crate) fn with_catalog_state(lsn: u64, known: &PolledCatalogState) -> Position {
    let mut position = lsn_position(lsn);
    if !known.snapshot.is_empty() {
        let (seen, objects) = (&known.snapshot, &known.tables_hash);
        position.text.reserve(STATE_TEXT_BYTES);
        let _ = write!(position.text, "\t{seen} {objects}");
        for (table, partitions) in &known.partitions {
            let _ = write!(position.text, " {table}:{partitions}");
        }
        if known.metadata_hash != 0 {
            let _ = write!(position.text, " #{:X}", known.metadata_hash);
        }
        if known.lsn > 0 {
            let _ = write!(position.text, " @{:X}", known.lsn);
        }
    }
    position
}

/// Extracts the catalog state from a position's text. The state is empty for positions written by
/// older Sterna versions.
pub(crate) fn parse_catalog_state(text: &str) -> PolledCatalogState {
    let (_, known) = text.split_once('\t').unwrap_or_default();
    let mut words = known.split(' ');
    let mut word = || words.next().unwrap_or_default().to_owned();
    let (seen, objects) = (word(), word());
    let partitions = words.filter_map(|word| {
        let (table, partitions) = word.split_once(':')?;
        Some((table.parse().ok()?, partitions.to_owned()))
    });
    let number = |prefix: char| {
        known
            .split(' ')
            .find_map(|word| parse_hex(word.strip_prefix(prefix)?))
    };
    PolledCatalogState {
        snapshot: seen,
        lsn: number('@').unwrap_or(0),
        metadata_hash: number('#').unwrap_or(0),
        tables_hash: objects,
        partitions: partitions.collect(),
    }
}

fn parse_hex(digits: &str) -> Option<u64> {
    u64::from_str_radix(digits, 16).ok()
}

/// Formats an LSN as the server does, for example `16/B374D848`.
pub(crate) fn format_lsn(lsn: u64) -> String {
    format!("{:X}/{:X}", lsn >> 32, lsn & 0xffff_ffff)
}

/// Parses an LSN such as `16/B374D848`.
pub(crate) fn parse_lsn(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    let half = |digits: &str| match digits.len() {
        1..=8 => parse_hex(digits),
        _ => None,
    };
    Some(half(high)? << 32 | half(low)?)
}

/// Parses the text of a position into its sort key.
pub(crate) fn parse_order(text: &str) -> Option<LogOrder> {
    let lsn = text.split('\t').next().and_then(parse_lsn)?;
    Some(LogOrder(0, lsn))
}

/// Parses an LSN from a query result, and fails if it is missing or invalid.
pub(crate) fn require_lsn(cell: Option<String>) -> Result<u64> {
    cell.as_deref().and_then(parse_lsn).ok_or_else(|| {
        let what = "the server did not return a valid LSN";
        Error::permanent(Code::Internal, what)
    })
}

/// The cluster, timeline, database and replication slot to which a position belongs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SlotIdentity {
    pub system: String,
    pub timeline: u32,
    /// The LSN at which the timeline begins, if the job has followed a failover to it.
    pub timeline_start: Option<u64>,
    pub slot: String,
    /// The publication that a DBA created, or `None` for the one that has the slot's name.
    pub publication: Option<String>,
    pub database: String,
}

impl SlotIdentity {
    /// Formats the identity as `system/timeline/slot/database`. The database is last, because its
    /// name can contain any character. A DBA's publication follows the slot after a colon, and the
    /// start of the timeline follows its number after `@`.
    pub(crate) fn encode(&self) -> String {
        let SlotIdentity {
            system,
            timeline,
            timeline_start,
            slot,
            publication,
            database,
        } = self;
        let timeline = match timeline_start {
            Some(lsn) => format!("{timeline}@{lsn:X}"),
            None => timeline.to_string(),
        };
        match publication {
            Some(name) => format!("{system}/{timeline}/{slot}:{name}/{database}"),
            None => format!("{system}/{timeline}/{slot}/{database}"),
        }
    }

    pub(crate) fn publication_name(&self) -> &str {
        self.publication.as_deref().unwrap_or(&self.slot)
    }

    pub(crate) fn parse(text: &str) -> Result<SlotIdentity> {
        let read = || {
            let mut parts = text.splitn(4, '/');
            let (system, timeline, slot) = (parts.next()?, parts.next()?, parts.next()?);
            let (mut timeline, mut slot) = (timeline.splitn(2, '@'), slot.splitn(2, ':'));
            Some(SlotIdentity {
                system: system.to_owned(),
                timeline: timeline.next()?.parse().ok()?,
                timeline_start: timeline.next().and_then(parse_hex),
                slot: slot.next()?.to_owned(),
                publication: slot.next().map(str::to_owned),
                database: parts.next()?.to_owned(),
            })
        };
        read().ok_or_else(|| {
            let what = format!("{text:?} is not a valid PostgreSQL server identity");
            Error::permanent(Code::SourceOther, what)
        })
    }

    /// Fails unless `found` has the same system identifier, timeline and database. The slot is not
    /// compared.
    pub(crate) fn ensure_same_server(&self, found: &SlotIdentity, name: &str) -> Result<()> {
        let server = |identity: &SlotIdentity| {
            format!(
                "system {} on timeline {}, database {}",
                identity.system, identity.timeline, identity.database
            )
        };
        let (expected, found) = (server(self), server(found));
        if expected == found {
            return Ok(());
        }
        let what = format!("{name} is now {found}, but the data was copied from {expected}");
        Err(Error::permanent(Code::SourceOther, what))
    }
}

/// A transaction snapshot, parsed from the output of `pg_current_snapshot()`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct XidSnapshot {
    /// All transactions below this ID have ended.
    xmin: u64,
    /// Transactions with this ID or higher are not visible.
    xmax: u64,
    /// The transactions between the two bounds that were in progress.
    pub in_progress: Vec<u64>,
}

impl XidSnapshot {
    pub(crate) fn parse(text: &str) -> Result<XidSnapshot> {
        let read = || {
            let mut parts = text.splitn(3, ':');
            let from = parts.next()?.parse().ok()?;
            let until = parts.next()?.parse().ok()?;
            let open: Option<Vec<u64>> = match parts.next()? {
                "" => Some(Vec::new()),
                list => list.split(',').map(|xid| xid.parse().ok()).collect(),
            };
            let open = open?;
            Some(XidSnapshot {
                xmin: from,
                xmax: until,
                in_progress: open,
            })
        };
        read().ok_or_else(|| {
            let what = format!("{text:?} is not a valid PostgreSQL snapshot");
            Error::permanent(Code::Internal, what)
        })
    }

    /// Returns whether a transaction's changes are visible in this snapshot. The WAL has only the
    /// low 32 bits of the ID, which is widened to the 64-bit value nearest to the snapshot.
    pub(crate) fn is_visible(&self, xid: u32) -> bool {
        let distance = xid.wrapping_sub(self.xmax as u32) as i32;
        let full = self.xmax.saturating_add_signed(i64::from(distance));
        full < self.xmax && (full < self.xmin || !self.in_progress.contains(&full))
    }

    /// Returns whether the snapshot shows a transaction as ended or in progress.
    pub(crate) fn had_started(&self, xid: u32) -> bool {
        (xid.wrapping_sub(self.xmax as u32) as i32) < 0
    }
}

/// Returns whether `snapshot` includes more transactions than `other`, which may be empty.
pub(crate) fn is_later_snapshot(snapshot: &str, other: &str) -> bool {
    let ended = |text: &str| {
        let parsed = XidSnapshot::parse(text).ok();
        parsed.map(|snapshot| {
            snapshot
                .xmax
                .saturating_sub(snapshot.in_progress.len() as u64)
        })
    };
    ended(snapshot) > ended(other)
}

/// Returns an SQL expression for the age of the oldest transaction that `snapshot` may exclude, or -1
/// if it is empty.
pub(crate) fn snapshot_age_sql(snapshot: &str) -> String {
    match XidSnapshot::parse(snapshot) {
        Ok(parsed) => format!("age('{}'::xid)", parsed.xmin as u32),
        Err(_) => "-1".to_owned(),
    }
}

/// Returns whether a replicated transaction is visible in `snapshot`. Implements
/// `LogPositions::is_in_snapshot`.
pub(crate) fn snapshot_contains(origin: &SourceTransaction, snapshot: &str) -> Result<bool> {
    let snapshot = XidSnapshot::parse(snapshot)?;
    match u32::try_from(origin.xid) {
        Ok(xid) => Ok(snapshot.is_visible(xid)),
        Err(_) => {
            let what = format!("{} is not a valid 32-bit transaction ID", origin.xid);
            Err(Error::permanent(Code::Internal, what))
        }
    }
}

/// Returns the name of a job's replication slot and publication.
pub(crate) fn slot_name(job: &JobUid) -> String {
    format!("sterna_{job}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lsn_text_round_trips() {
        for lsn_ in [0, 1, 0x0151_3b70_0000_00ff, u64::MAX] {
            assert_eq!(parse_lsn(&format_lsn(lsn_)), Some(lsn_));
        }
        for wrong in ["", "0", "0/", "0/123456789", "x/1", "+1/1x"] {
            assert_eq!(parse_lsn(wrong), None, "{wrong}");
        }
        assert!(lsn_position(0x1_0000_0000).order > lsn_position(0xffff_ffff).order);
    }

    #[test]
    fn catalog_state_round_trips_in_position() {
        let known = PolledCatalogState {
            snapshot: "730:735:731,733".to_owned(),
            lsn: 0x1_0000_0200,
            tables_hash: "c4".to_owned(),
            metadata_hash: 0x7b,
            partitions: [(3, "9f".to_owned()), (12, "a0".to_owned())].into(),
        };
        let position = with_catalog_state(0x1_0000_00ff, &known);
        assert_eq!(
            position.text,
            "1/FF\t730:735:731,733 c4 3:9f 12:a0 #7B @100000200"
        );
        assert_eq!(HistoryMark::parse(&position.text), None);
        let mark = Some(HistoryMark::without_commit(7, 0xf0));
        let position = with_mark(position, mark);
        assert_eq!(HistoryMark::parse(&position.text), mark);
        assert_eq!(
            (position.shown(), super::parse_catalog_state(&position.text)),
            ("1/FF", known)
        );
        assert_eq!(
            super::parse_catalog_state("1/FF"),
            PolledCatalogState::default()
        );
        assert_eq!(
            with_catalog_state(0xff, &PolledCatalogState::default()),
            super::lsn_position(0xff)
        );
    }

    #[test]
    fn snapshot_sees_only_finished_transactions() {
        let snapshot = XidSnapshot::parse("100:110:100,105").expect("valid");
        let visible: Vec<u32> = (98..113).filter(|xid| snapshot.is_visible(*xid)).collect();
        assert_eq!(visible, [98, 99, 101, 102, 103, 104, 106, 107, 108, 109]);
        assert!(XidSnapshot::parse("1:2").is_err() && XidSnapshot::parse("a:b:").is_err());
    }

    #[test]
    fn visibility_handles_xid_wraparound() {
        let epoch = 1u64 << 32;
        let text = format!("{}:{}:{}", epoch - 2, epoch + 5, epoch + 4);
        let snapshot = XidSnapshot::parse(&text).expect("valid");
        assert!(
            snapshot.is_visible(u32::MAX)
                && snapshot.is_visible(3)
                && snapshot.is_visible(3_000_000_000)
        );
        assert!(
            !snapshot.is_visible(4)
                && !snapshot.is_visible(5)
                && !snapshot.is_visible(2_000_000_000)
        );
    }

    #[test]
    fn identity_round_trips_and_detects_timeline_change() {
        let identity = SlotIdentity {
            system: "7".to_owned(),
            timeline: 2,
            timeline_start: Some(0xa0),
            slot: "s".to_owned(),
            publication: Some("p".to_owned()),
            database: "a/b".to_owned(),
        };
        let read = SlotIdentity::parse(&identity.encode()).expect("as written");
        assert_eq!(read, identity);
        let other = SlotIdentity {
            timeline: 3,
            ..identity.clone()
        };
        let error = identity
            .ensure_same_server(&other, "h")
            .expect_err("another timeline");
        assert_eq!(error.failure.code, Code::SourceOther);
        assert!(SlotIdentity::parse("7/1/s").is_err());
    }
}
