//! Keeps the unconfirmed events of a replication connection, so that it can deliver them once more as if
//! it had been opened again.
//!
//! The server defines each relation once per connection, before its first change. A replay therefore
//! repeats the definition before the relation's next change.

use std::collections::{BTreeMap, VecDeque};

use pgwire_replication::client::ReplicationEvent;

use super::decode::pgoutput::{self, PgOutputMessage};

/// The size at which the kept events are discarded, because they would take too much memory.
const KEPT_BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub(super) struct ReplayableEvents {
    /// Set while `events` has every transaction whose commit record starts at or after this LSN.
    start: Option<u64>,
    events: VecDeque<ReplicationEvent>,
    bytes: usize,
    /// The number of `events` that have been delivered since the last rewind.
    delivered: usize,
    /// The last definition of each relation and type before `events`, by OID.
    relations: BTreeMap<u32, ReplicationEvent>,
    types: BTreeMap<u32, ReplicationEvent>,
    /// The definitions that the consumer has not received since the last rewind.
    unsent_relations: BTreeMap<u32, ReplicationEvent>,
    /// The events that precede the remaining `events`.
    ready: VecDeque<ReplicationEvent>,
    is_in_transaction: bool,
}

fn message(event: &ReplicationEvent) -> Option<PgOutputMessage<'_>> {
    match event {
        ReplicationEvent::XLogData { data, .. } => pgoutput::parse(data).ok(),
        _ => None,
    }
}

fn size(event: &ReplicationEvent) -> usize {
    size_of::<ReplicationEvent>()
        + match event {
            ReplicationEvent::XLogData { data, .. } => data.len(),
            _ => 0,
        }
}

impl ReplayableEvents {
    /// Takes an event from the server, once [`Self::next`] has returned `None`. The events after a
    /// transaction are kept if `keeps` is true for the LSN that the server has reached.
    pub(super) fn push(&mut self, event: ReplicationEvent, keeps: impl Fn(u64) -> bool) {
        let reached = match &event {
            ReplicationEvent::Commit { end_lsn, .. } => Some(end_lsn.as_u64()),
            ReplicationEvent::KeepAlive { wal_end, .. } if !self.is_in_transaction => {
                Some(wal_end.as_u64())
            }
            _ => None,
        };
        self.is_in_transaction = reached.is_none();
        self.bytes += size(&event);
        self.events.push_back(event);
        if self.bytes > KEPT_BYTES_MAX {
            self.start = None;
        }
        if let Some(lsn) = reached {
            self.start = keeps(lsn).then(|| self.start.unwrap_or(lsn));
        }
    }

    pub(super) fn next(&mut self) -> Option<ReplicationEvent> {
        if let Some(event) = self.ready.pop_front() {
            return Some(event);
        }
        let event = self.events.get(self.delivered)?.clone();
        self.delivered += 1;
        if self.start.is_none() {
            self.discard(self.delivered);
        }
        if self.unsent_relations.is_empty() {
            return Some(event);
        }
        let changed = match message(&event) {
            Some(PgOutputMessage::Relation(relation)) => {
                self.unsent_relations.remove(&relation.oid);
                Vec::new()
            }
            Some(
                PgOutputMessage::Insert { relation, .. }
                | PgOutputMessage::Update { relation, .. }
                | PgOutputMessage::Delete { relation, .. },
            ) => vec![relation],
            Some(PgOutputMessage::Truncate { relations }) => relations,
            _ => Vec::new(),
        };
        for oid in changed {
            self.ready.extend(self.unsent_relations.remove(&oid));
        }
        self.ready.push_back(event);
        self.ready.pop_front()
    }

    /// Discards the delivered transactions that a connection from `lsn` would not send.
    pub(super) fn discard_before(&mut self, lsn: u64) {
        let Some(start) = &mut self.start else {
            return;
        };
        *start = lsn.max(*start);
        let (mut count, mut is_in_transaction) = (0, false);
        for (at, event) in self.events.iter().take(self.delivered).enumerate() {
            match event {
                ReplicationEvent::Begin { final_lsn, .. } if final_lsn.as_u64() >= *start => break,
                ReplicationEvent::Begin { .. } => is_in_transaction = true,
                ReplicationEvent::Commit { .. } => (count, is_in_transaction) = (at + 1, false),
                ReplicationEvent::KeepAlive { wal_end, .. } if !is_in_transaction => {
                    if wal_end.as_u64() > *start {
                        break;
                    }
                    count = at + 1;
                }
                // The rest of a transaction whose beginning was not kept.
                _ => is_in_transaction = true,
            }
        }
        self.discard(count);
    }

    pub(super) fn can_rewind(&self) -> bool {
        self.start.is_some()
    }

    /// Delivers the events from `lsn` on again. Returns false if some of them were not kept.
    pub(super) fn rewind(&mut self, lsn: u64) -> bool {
        if self.start.is_none_or(|start| start > lsn) {
            return false;
        }
        self.delivered = self.events.len();
        self.discard_before(lsn);
        self.delivered = 0;
        self.unsent_relations.clone_from(&self.relations);
        self.ready = self.types.values().cloned().collect();
        true
    }

    fn discard(&mut self, count: usize) {
        self.delivered -= count;
        for event in self.events.drain(..count) {
            self.bytes -= size(&event);
            // Only these two kinds are parsed, because every event passes through here.
            let is_definition = matches!(&event, ReplicationEvent::XLogData { data, .. }
                if matches!(data.first(), Some(b'R' | b'Y')));
            let (definitions, oid) = match is_definition.then(|| message(&event)).flatten() {
                Some(PgOutputMessage::Relation(relation)) => (&mut self.relations, relation.oid),
                Some(PgOutputMessage::Type(oid, _)) => (&mut self.types, oid),
                _ => continue,
            };
            definitions.insert(oid, event);
        }
    }
}

#[cfg(test)]
mod tests {
    use pgwire_replication::lsn::Lsn;

    use super::*;

    fn data(bytes: Vec<u8>) -> ReplicationEvent {
        ReplicationEvent::XLogData {
            wal_start: Lsn::from_u64(0),
            wal_end: Lsn::from_u64(0),
            server_time_micros: 0,
            data: bytes.into(),
        }
    }

    /// Defines relation 7 under a name of one letter, without columns.
    fn relation(name: u8) -> ReplicationEvent {
        data(vec![b'R', 0, 0, 0, 7, 0, name, 0, b'd', 0, 0])
    }

    fn insert(padding: usize) -> ReplicationEvent {
        data([vec![b'I', 0, 0, 0, 7, b'N', 0, 0], vec![0; padding]].concat())
    }

    /// Delivers a transaction whose commit record starts at `lsn`.
    fn receive(kept: &mut ReplayableEvents, lsn: u64, changes: Vec<ReplicationEvent>) {
        let begin = ReplicationEvent::Begin {
            final_lsn: Lsn::from_u64(lsn),
            xid: 1,
            commit_time_micros: 0,
        };
        let commit = ReplicationEvent::Commit {
            lsn: Lsn::from_u64(lsn),
            end_lsn: Lsn::from_u64(lsn + 1),
            commit_time_micros: 0,
        };
        for event in [vec![begin], changes, vec![commit]].concat() {
            kept.push(event, |_| true);
            while kept.next().is_some() {}
        }
    }

    fn replay(kept: &mut ReplayableEvents, lsn: u64) -> Option<String> {
        let describe = |event: ReplicationEvent| match (message(&event), &event) {
            (Some(PgOutputMessage::Relation(relation)), _) => relation.name,
            (_, ReplicationEvent::Begin { final_lsn, .. }) => format!("({}", final_lsn.as_u64()),
            (_, ReplicationEvent::Commit { .. }) => ")".to_owned(),
            _ => "+".to_owned(),
        };
        kept.rewind(lsn)
            .then(|| std::iter::from_fn(|| kept.next()).map(describe).collect())
    }

    #[test]
    fn a_replay_defines_each_relation_as_it_was_at_its_first_change() {
        let mut kept = ReplayableEvents::default();
        receive(&mut kept, 10, vec![relation(b'a'), insert(0)]);
        receive(&mut kept, 20, vec![insert(0), insert(0)]);
        receive(&mut kept, 30, vec![relation(b'b'), insert(0)]);
        receive(&mut kept, 40, vec![insert(0)]);
        assert_eq!(replay(&mut kept, 10), None);
        assert_eq!(replay(&mut kept, 11).unwrap(), "(20a++)(30b+)(40+)");
        assert_eq!(replay(&mut kept, 21).unwrap(), "(30b+)(40+)");
        assert_eq!(replay(&mut kept, 31).unwrap(), "(40b+)");
    }

    #[test]
    fn discarded_transactions_are_never_skipped() {
        let mut kept = ReplayableEvents::default();
        receive(&mut kept, 10, vec![relation(b'a'), insert(0)]);
        receive(&mut kept, 20, vec![insert(0)]);
        kept.discard_before(21);
        assert_eq!(replay(&mut kept, 11), None);
        receive(&mut kept, 30, vec![insert(KEPT_BYTES_MAX), insert(0)]);
        receive(&mut kept, 40, vec![insert(0)]);
        assert_eq!(replay(&mut kept, 21), None);
        assert_eq!(replay(&mut kept, 31).unwrap(), "(40a+)");
    }
}
